//! Runs the programs that do a service's work: systemctl, blkid, fsck, mount.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};

use super::error::ServiceError;
use crate::daemon::os::subprocess::{ends_within, tied_command};
use crate::daemon::os::threads::{WAITER_STACK_LEN, spawn_named};

/// For what ends by itself, or by `on-demote`.
pub(super) const NO_TIMEOUT: Duration = Duration::MAX;

/// Most bytes that are read of a program's output.
const OUTPUT_LEN_MAX: u64 = 1 << 20;

/// Most characters of it that become a message.
const MESSAGE_LEN_MAX: usize = 300;

/// What a program has done.
pub(super) struct Output {
    program: String,
    /// `None` after a signal.
    pub(super) code: Option<i32>,
    pub(super) stdout: String,
    stderr: String,
}

impl Output {
    /// Its complaint, in one line.
    pub(super) fn message(&self) -> String {
        let said = match self.stderr.trim() {
            "" => &self.stdout,
            said => said,
        };
        let words: Vec<_> = said.split_whitespace().collect();
        words.join(" ").chars().take(MESSAGE_LEN_MAX).collect()
    }

    /// What it has printed, if it succeeded.
    pub(super) fn success(self) -> Result<String, ServiceError> {
        if self.code == Some(0) {
            return Ok(self.stdout);
        }
        let said = self.message();
        let program = self.program;
        Err(ServiceError::Program { program, said })
    }
}

/// Runs `program` with `options` and then `operands`. It ends with the calling thread, or after `timeout`.
pub(super) fn run(
    program: &str,
    options: &[&str],
    operands: &[impl AsRef<OsStr>],
    timeout: Duration,
) -> Result<Output, ServiceError> {
    let run = || -> io::Result<Option<Output>> {
        // Unlike a pipe, a file needs no reader, and no child of the program can keep its end from being seen.
        let file = || memfd_create("output", MemfdFlags::CLOEXEC).map(File::from);
        let (stdout, stderr) = (file()?, file()?);
        let mut child = tied_command(program)
            .args(options)
            .args(operands)
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .stdout(stdout.try_clone()?)
            .stderr(stderr.try_clone()?)
            .spawn()?;
        if timeout != NO_TIMEOUT && !ends_within(&child, timeout) {
            child.kill()?;
            // It may hang on a filesystem in spite of the signal.
            spawn_named("service", WAITER_STACK_LEN, move || child.wait().ok())?;
            return Ok(None);
        }
        Ok(Some(Output {
            program: program.to_owned(),
            code: child.wait()?.code(),
            stdout: text_of(stdout)?,
            stderr: text_of(stderr)?,
        }))
    };
    let output = run().map_err(ServiceError::io(format!("{program} cannot be run")))?;
    let program = program.to_owned();
    output.ok_or(ServiceError::TimedOut { program })
}

/// Whether [`run`] would find `program`.
pub(super) fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

fn text_of(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(OUTPUT_LEN_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
