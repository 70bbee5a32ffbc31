//! Runs the programs that set up and stop a service (systemctl, blkid, fsck, mount), and turns their failures into a
//! [`ServiceError`].
//!
//! Each program is *tied* to the calling thread: the kernel kills it when that ends. So no child of a fenced service's
//! process goes on mounting or starting anything.

use std::ffi::OsStr;
use std::io;
use std::time::Duration;

use super::error::ServiceError;
use twinblk_host::program::{Output, Program, ProgramError};
use twinblk_os::subprocess::tied_command;

/// Bytes that are kept of the output. A repair must not fail because it prints more.
const OUTPUT_LEN_MAX: usize = 1 << 20;

/// Runs `program` with `options` and then `operands`. It ends with the calling thread, or after `timeout`.
pub(super) fn run(
    program: &str,
    options: &[&str],
    operands: &[impl AsRef<OsStr>],
    timeout: Duration,
) -> Result<Output, ServiceError> {
    let tied = Program::from(tied_command(program)).c_locale();
    let output = tied
        .args(options)
        .args(operands)
        .keep_tail(OUTPUT_LEN_MAX)
        .run(timeout);
    output.map_err(|error| failure(program, error))
}

/// Like [`run`], but the program has to succeed. Returns its output.
pub(super) fn check(
    program: &str,
    options: &[&str],
    operands: &[impl AsRef<OsStr>],
    timeout: Duration,
) -> Result<String, ServiceError> {
    let output = run(program, options, operands, timeout)?;
    output.success().map_err(|error| failure(program, error))
}

pub(super) fn failure(program: &str, error: ProgramError) -> ServiceError {
    let program = program.to_owned();
    match error {
        ProgramError::TimedOut { .. } => ServiceError::TimedOut { program },
        ProgramError::Failed(output) => ServiceError::Program {
            program,
            said: output.message(),
        },
        error => ServiceError::io(format!("{program} cannot be run"))(io::Error::other(error)),
    }
}
