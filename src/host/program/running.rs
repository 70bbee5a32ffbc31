//! Waits for a started program and collects its output, on the calling thread.
//!
//! Invariant: a wait ends with the process, not with its pipes, which a background child may keep open.

use crate::wait::{FOREVER, Wait, detached};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::io::ioctl_fionread;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, kill_process_group, pidfd_open, waitpid,
};

use super::{Output, ProgramError};

/// How long a killed program is awaited. One that waits for a hung disk outlives SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_millis(100);

/// How often the process is checked where the kernel gives no descriptor for it.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

const REAPER_STACK_LEN: usize = 64 << 10;

/// A started program. [`Read`] streams its standard output, without a timeout. Dropping it does not kill the program.
#[derive(Debug)]
pub struct Running {
    child: Child,
    /// Becomes readable when the process ends; `None` if the kernel has no `pidfd_open`.
    pidfd: Option<OwnedFd>,
    status: Option<ExitStatus>,
    stdout: Capture,
    stderr: Capture,
    leads_group: bool,
}

impl Running {
    pub(super) fn new(child: Child, stdout: Capture, stderr: Capture, leads_group: bool) -> Self {
        Self {
            pidfd: pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).ok(),
            child,
            status: None,
            stdout,
            stderr,
            leads_group,
        }
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits at most `timeout`, and returns whether it has ended.
    pub fn ends_within(&mut self, timeout: Duration) -> bool {
        matches!(self.wait(timeout), Ok(Some(_)))
    }

    /// Waits for its end, or kills it after `timeout`.
    pub fn finish(mut self, timeout: Duration) -> Result<Output, ProgramError> {
        let waited = self.wait(timeout);
        if let Ok(Some(status)) = waited {
            return Ok(self.output(status));
        }
        self.kill();
        waited?;
        let output = Box::new(self.output(ExitStatus::from_raw(Signal::KILL.as_raw())));
        Err(ProgramError::TimedOut { timeout, output })
    }

    /// Kills the program, with its process group if it has its own, and waits briefly for its end.
    fn kill(&mut self) {
        // Until it is reaped, its id cannot belong to another process.
        if self.leads_group && self.status.is_none() {
            kill_process_group(Pid::from_child(&self.child), Signal::KILL).ok();
        }
        self.child.kill().ok();
        self.wait(KILL_TIMEOUT).ok();
    }

    fn output(&mut self, status: ExitStatus) -> Output {
        Output {
            status,
            stdout: std::mem::take(&mut self.stdout.bytes).into(),
            stderr: std::mem::take(&mut self.stderr.bytes).into(),
            is_truncated: self.stdout.is_truncated,
        }
    }

    /// Collects output until the process ends, or returns `None` after `timeout`. `detached` ignores the deadline that
    /// the thread has inherited, so that only `timeout` applies.
    fn wait(&mut self, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        let ended = detached(|| Wait::new(timeout)).on(|time| match self.status {
            Some(status) => Some(Ok(status)),
            None => self.poll(time).map(|()| self.status).transpose(),
        });
        ended.known().transpose()
    }

    /// Waits for output or the end of the process, at most `time`.
    fn poll(&mut self, time: Duration) -> io::Result<()> {
        let pidfd = self.pidfd.as_ref().map(AsFd::as_fd);
        let sources = [self.stdout.fd(), self.stderr.fd(), pidfd];
        let fds = sources.into_iter().flatten();
        let mut fds: Vec<_> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let time = pidfd.map_or(time.min(CHECK_INTERVAL), |_| time);
        let interval =
            PollTimeout::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(PollTimeout::MAX);
        match poll(&mut fds, interval) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let mut ready = fds.iter().map(|fd| fd.any() == Some(true));
        let [has_stdout, has_stderr, _] =
            sources.map(|source| source.is_some() && ready.next() == Some(true));
        // Checked before the pipes are read: all that an ended process has printed is in them.
        self.status = self.child.try_wait()?;
        for (capture, is_ready) in [
            (&mut self.stdout, has_stdout),
            (&mut self.stderr, has_stderr),
        ] {
            if is_ready || self.status.is_some() {
                capture.fill()?;
            }
        }
        Ok(())
    }
}

impl Read for Running {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.stdout.bytes.is_empty() && self.stdout.pipe.is_some() && self.status.is_none() {
            self.poll(FOREVER)?;
        }
        self.stdout.bytes.read(buffer)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The program still runs, so a thread waits for its exit status.
        if matches!(self.child.try_wait(), Ok(None)) {
            let pid = Pid::from_child(&self.child);
            let reaper = std::thread::Builder::new().name("reaper".to_owned());
            let reap = move || waitpid(Some(pid), WaitOptions::empty());
            // Without a thread it stays a zombie, which does no harm.
            reaper.stack_size(REAPER_STACK_LEN).spawn(reap).ok();
        }
    }
}

/// What happens to output beyond a length.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bound {
    /// The pipe is closed.
    Limit(usize),
    /// The oldest bytes are dropped.
    Tail(usize),
}

/// One output of a program.
#[derive(Debug)]
pub(super) struct Capture {
    pipe: Option<File>,
    bytes: VecDeque<u8>,
    bound: Bound,
    is_truncated: bool,
}

impl Capture {
    pub(super) fn new(pipe: Option<OwnedFd>, bound: Bound) -> Self {
        Self {
            pipe: pipe.map(File::from),
            bytes: VecDeque::new(),
            bound,
            is_truncated: false,
        }
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().map(AsFd::as_fd)
    }

    /// Takes what is in the pipe now, without blocking. The pipe is ready or its writer has ended, so it is closed if
    /// it is empty.
    fn fill(&mut self) -> io::Result<()> {
        let Some(pipe) = &self.pipe else {
            return Ok(());
        };
        let mut chunk = Vec::new();
        pipe.take(ioctl_fionread(pipe)?).read_to_end(&mut chunk)?;
        self.bytes.extend(&chunk);
        match self.bound {
            Bound::Limit(len) => {
                self.is_truncated = self.bytes.len() > len;
                self.bytes.truncate(len);
            }
            Bound::Tail(len) => drop(self.bytes.drain(..self.bytes.len().saturating_sub(len))),
        }
        if chunk.is_empty() || self.is_truncated {
            self.pipe = None;
        }
        Ok(())
    }
}
