//! Runs other programs, with a timeout and bounded output.
//!
//! A program inherits the signal mask, OOM score and priority of the calling thread, but no negative nice value. Where
//! that is wrong, the caller passes a [`Command`] that resets them.

mod running;
#[cfg(test)]
mod tests;

use crate::wait::Deadline;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, getpriority_process, setpriority_process};

pub use self::running::Running;
use self::running::{Bound, Capture};

/// For a program whose time depends on the amount of data, or that does harm if it is killed.
pub const NO_TIMEOUT: Duration = Duration::MAX;

/// Default bound of standard output: enough for the definitions of a thousand guests.
const STDOUT_LEN_MAX: usize = 16 << 20;

/// Bytes that are kept of the end of standard error.
const STDERR_LEN_MAX: usize = 64 << 10;

/// Most characters of [`Output::message`].
const MESSAGE_LEN_MAX: usize = 300;

/// A program to run. By default it has no input, and both of its outputs are captured.
#[derive(Debug)]
#[must_use]
pub struct Program {
    command: Command,
    input: Option<Vec<u8>>,
    /// The limit for captured standard output.
    bound: Bound,
    merges_stderr: bool,
    /// The program gets its own process group, which a timeout kills as a whole.
    leads_group: bool,
}

/// How a program ended, and what it printed.
#[derive(Debug)]
pub struct Output {
    /// Its exit code or signal.
    pub status: ExitStatus,
    /// Standard output, without what was already read from [`Running`].
    pub stdout: Vec<u8>,
    /// The end of standard error.
    pub stderr: Vec<u8>,
    /// Whether standard output was closed because it exceeded its limit.
    pub is_truncated: bool,
}

/// Why a program gave no result.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// There is no such executable.
    #[error("it is not installed, or not on PATH")]
    NotInstalled,
    /// It could not be started or awaited.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It was killed.
    #[error("it did not end within {} s", timeout.as_secs())]
    TimedOut {
        /// The time that it had.
        timeout: Duration,
        /// Its output until then.
        output: Box<Output>,
    },
    /// It ended with a signal, or an exit code other than 0.
    #[error("{}", .0.message())]
    Failed(Box<Output>),
    /// Its output exceeded this many bytes.
    #[error("its output is longer than {} MiB", *.0 as f64 / 1_048_576.0)]
    TooMuchOutput(usize),
}

impl From<Command> for Program {
    /// Keeps everything of `command` but its standard streams.
    fn from(mut command: Command) -> Self {
        command.stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Self {
            command,
            input: None,
            bound: Bound::Limit(STDOUT_LEN_MAX),
            merges_stderr: false,
            leads_group: false,
        }
    }
}

impl Program {
    /// A program on PATH, in the C locale.
    pub fn new(name: impl AsRef<OsStr>) -> Self {
        Self::from(Command::new(name)).c_locale()
    }

    /// Makes it print English messages and decimal points, so that its output can be parsed.
    pub fn c_locale(self) -> Self {
        self.env("LC_ALL", "C")
    }

    /// Adds an argument.
    pub fn arg(self, argument: impl AsRef<OsStr>) -> Self {
        self.args([argument])
    }

    /// Adds arguments.
    pub fn args(mut self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.command.args(arguments);
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Passes `bytes` as standard input, through a file in memory. The program need not read them, and gets all of them
    /// even if this process is killed.
    pub fn input(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.input = Some(bytes.into());
        self
    }

    /// Redirects standard input. A locked file stays locked while the program runs, even if this process is killed.
    pub fn stdin(mut self, source: impl Into<Stdio>) -> Self {
        self.command.stdin(source);
        self
    }

    /// Redirects standard output instead of capturing it.
    pub fn stdout(mut self, sink: impl Into<Stdio>) -> Self {
        self.command.stdout(sink);
        self
    }

    /// Redirects standard error instead of capturing it.
    pub fn stderr(mut self, sink: impl Into<Stdio>) -> Self {
        self.command.stderr(sink);
        self
    }

    /// Captures standard error as part of standard output, in order.
    pub fn merge_stderr(mut self) -> Self {
        self.merges_stderr = true;
        self
    }

    /// Closes standard output when more than `len` bytes are unread.
    pub fn output_limit(mut self, len: usize) -> Self {
        self.bound = Bound::Limit(len);
        self
    }

    /// Lets it print any amount, and keeps the last `len` bytes.
    pub fn keep_tail(mut self, len: usize) -> Self {
        self.bound = Bound::Tail(len);
        self
    }

    /// Gives the program its own process group: signals for the caller's group do not reach it, and a timeout kills its
    /// children, too.
    pub fn process_group(mut self) -> Self {
        self.command.process_group(0);
        self.leads_group = true;
        self
    }

    /// Runs it to its end, or kills it after `timeout`. An exit code is no error: see [`Output::success`].
    /// The caller's deadline also applies, except with [`NO_TIMEOUT`].
    pub fn run(self, timeout: impl Into<Duration>) -> Result<Output, ProgramError> {
        let timeout = match timeout.into() {
            NO_TIMEOUT => NO_TIMEOUT,
            timeout => timeout.min(Deadline::inherited().left()),
        };
        self.spawn()?.finish(timeout)
    }

    /// Like [`Self::run`], for a caller that needs no reason: its standard output if it succeeds.
    pub fn try_stdout(self, timeout: impl Into<Duration>) -> Option<String> {
        self.run(timeout).and_then(Output::success).ok()
    }

    /// Starts it.
    pub fn spawn(self) -> Result<Running, ProgramError> {
        self.spawn_with(Command::spawn)
    }

    /// Starts it through `spawn`, which may change the signal mask for that moment.
    pub fn spawn_with(
        mut self,
        spawn: impl FnOnce(&mut Command) -> io::Result<Child>,
    ) -> Result<Running, ProgramError> {
        if let Some(input) = &self.input {
            self.command.stdin(in_memory(input)?);
        }
        let mut merged = None;
        if self.merges_stderr {
            let (reader, writer) = io::pipe()?;
            self.command.stdout(writer.try_clone()?).stderr(writer);
            merged = Some(OwnedFd::from(reader));
        }
        let mut child = spawn(&mut self.command).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => ProgramError::NotInstalled,
            _ => error.into(),
        })?;
        reset_nice_value(child.id());
        let stdout = merged.or(child.stdout.take().map(OwnedFd::from));
        let stderr = child.stderr.take().map(OwnedFd::from);
        let stdout = Capture::new(stdout, self.bound);
        let stderr = Capture::new(stderr, Bound::Tail(STDERR_LEN_MAX));
        Ok(Running::new(child, stdout, stderr, self.leads_group))
    }
}

impl Output {
    /// Standard output as text, if it is complete and the exit code is 0.
    pub fn success(self) -> Result<String, ProgramError> {
        if self.is_truncated {
            Err(ProgramError::TooMuchOutput(self.stdout.len()))
        } else if self.status.success() {
            Ok(String::from_utf8_lossy(&self.stdout).into_owned())
        } else {
            Err(ProgramError::Failed(Box::new(self)))
        }
    }

    /// Its error message in one short line, or else how it ended.
    pub fn message(&self) -> String {
        let mut outputs = [&self.stderr, &self.stdout].into_iter();
        let Some(bytes) = outputs.find(|bytes| !bytes.trim_ascii().is_empty()) else {
            return format!("it ended with {}", self.status);
        };
        let text = String::from_utf8_lossy(bytes);
        let words = text.split(|letter: char| letter.is_whitespace() || letter.is_control());
        let words = words.filter(|word| !word.is_empty());
        let line = words.flat_map(|word| [' '].into_iter().chain(word.chars()));
        line.skip(1).take(MESSAGE_LEN_MAX).collect()
    }
}

/// Whether `name` is on PATH.
pub fn is_installed(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(name).is_file())
}

/// Resets a negative nice value of a process to 0. The daemon has such a value so that guests' I/O goes first, and its
/// child programs must not share it. Resetting it before their `exec` would cost a `fork` of the whole daemon.
pub fn reset_nice_value(pid: u32) {
    let Some(pid) = Pid::from_raw(pid.cast_signed()) else {
        return;
    };
    if getpriority_process(Some(pid)).is_ok_and(|nice| nice < 0) {
        setpriority_process(Some(pid), 0).ok();
    }
}

/// An anonymous file with `content`, as standard input. Unlike a pipe, it needs no writer while the program runs.
fn in_memory(content: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
    file.write_all_at(content, 0)?;
    Ok(file)
}
