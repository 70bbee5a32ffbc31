//! Other programs: whether they are installed, how they have ended, and signals to them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use nix::fcntl::OFlag;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Which of these programs are not installed, as a reason to skip a test.
pub fn missing(programs: &[&str]) -> Option<String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = || std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    let mut missing = programs.to_vec();
    missing.retain(|program| !dirs().any(|dir| dir.join(program).is_file()));
    (!missing.is_empty()).then(|| format!("needs {}", missing.join(", ")))
}

/// Why this process cannot run these programs as root.
pub fn obstacle(programs: &[&str]) -> Option<String> {
    match nix::unistd::geteuid().is_root() {
        true => missing(programs),
        false => Some("needs root".to_owned()),
    }
}

/// Runs the command to its end. It is for tests, and panics if the command does not start.
pub fn run(command: &mut Command) -> Ran {
    let output = command
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
    Ran::of(&output)
}

/// Runs a command that must succeed, and returns what it printed. `input` must fit into a pipe.
pub fn output(command: &mut Command, input: &str) -> io::Result<String> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.stdin(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that has ended already says why.
        stdin.write_all(input.as_bytes()).ok();
    }
    let ran = Ran::of(&child.wait_with_output()?);
    match ran.code {
        Some(0) => Ok(ran.stdout),
        _ => Err(io::Error::other(format!("{command:?}: {}", ran.stderr))),
    }
}

/// A child that is killed when this is dropped. Its descendants stay.
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Exit code and output of a program that has ended.
#[derive(Debug)]
pub struct Ran {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Ran {
    pub fn of(output: &Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Its stdout; panics unless it exited 0.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.stdout
    }

    /// Its stderr; panics unless it exited with `code`.
    #[track_caller]
    pub fn exits(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{self:?}");
        self.stderr
    }
}

/// A command at work. Dropping it kills the command with its descendants.
pub struct Background {
    child: Child,
    output: File,
}

impl Background {
    /// Its standard output goes to a nameless file in `dir`, and so do its errors if they are wanted.
    pub fn start(mut command: Command, dir: &Path, with_errors: bool) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).append(true);
        let output = options.custom_flags(OFlag::O_TMPFILE.bits()).open(dir)?;
        command.stdin(Stdio::null()).stderr(Stdio::null());
        if with_errors {
            command.stderr(output.try_clone()?);
        }
        let child = command.stdout(output.try_clone()?).spawn()?;
        Ok(Self { child, output })
    }

    /// `None` while it runs; -1 after a signal.
    pub fn exit_code(&mut self) -> Option<i32> {
        Some(self.child.try_wait().ok()??.code().unwrap_or(-1))
    }

    /// `None` once the process is reaped, since its id may then be another's.
    pub fn id(&mut self) -> Option<u32> {
        self.exit_code().is_none().then(|| self.child.id())
    }

    /// What it has printed so far.
    pub fn output(&self) -> io::Result<String> {
        let len = usize::try_from(self.output.metadata()?.len()).map_err(io::Error::other)?;
        let mut bytes = vec![0; len];
        self.output.read_exact_at(&mut bytes, 0)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.id().into_iter().for_each(kill_tree);
        drop(self.child.wait());
    }
}

/// Sends a signal to a process that the caller has started, unless it has ended.
pub fn signal(id: u32, number: Signal) {
    kill(Pid::from_raw(id.cast_signed()), number).ok();
}

/// Kills a child of this process with all its descendants.
pub fn kill_tree(id: u32) {
    // A stopped process neither starts nor reaps children.
    signal(id, Signal::SIGSTOP);
    let threads = fs::read_dir(format!("/proc/{id}/task"));
    for thread in threads.into_iter().flatten().flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        children.split(' ').flat_map(str::parse).for_each(kill_tree);
    }
    signal(id, Signal::SIGKILL);
}

/// Whether the process is neither stopped nor dead.
pub fn is_running(id: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(") ");
    state.is_some_and(|(_, state)| !state.starts_with(['T', 't', 'Z', 'X']))
}

/// Whether the process has got SIGKILL or is gone, so that it executes no more instructions of its own.
pub(crate) fn is_killed(id: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
    let pending = status
        .lines()
        .find_map(|line| line.strip_prefix("ShdPnd:\t"));
    let bit = 1 << (Signal::SIGKILL as u32 - 1);
    pending.is_none_or(|mask| u64::from_str_radix(mask, 16).is_ok_and(|mask| mask & bit != 0))
}

/// The processes whose command lines contain all of `words`.
pub fn processes_with(words: &[&str]) -> Vec<i32> {
    let entries = fs::read_dir("/proc").expect("/proc is mounted").flatten();
    Vec::from_iter(entries.filter_map(|entry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let line = fs::read(entry.path().join("cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line);
        words.iter().all(|word| line.contains(word)).then_some(id)
    }))
}
