//! The errors that all parts of `twinadm backup` share.
//!
//! They distinguish *damage*, where a backup's file is missing or is not what was written, from failures that say
//! nothing about the backup, such as a denied permission. Only damage marks a backup as bad. A failed write tells a
//! full filesystem from other causes.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;

use twinblk_api::{Code, ErrorReport};
use twinblk_host::system_error;

pub(super) type Result<T, E = ErrorReport> = std::result::Result<T, E>;

/// Most characters of a text from a backup's files.
const TEXT_LEN_MAX: usize = 1024;

/// A text from a backup's files, as one line that no terminal interprets.
pub(super) fn printable(text: &str) -> String {
    twinblk_api::text::printable(&String::from_iter(text.chars().take(TEXT_LEN_MAX)))
}

/// A file of a backup is not what was written.
pub(super) fn damaged(path: &Path, why: impl Display) -> ErrorReport {
    let what = format!("{} is damaged", path.display());
    Code::BackupDamaged.error(what, printable(&why.to_string()))
}

/// Separates damage from other failures. `Ok(Err(_))` means that the backup is damaged, and the outer `Err` that its
/// state is unknown.
pub(super) fn damage_of<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(report) if report.id != Code::BackupDamaged => Err(report),
        verdict => Ok(verdict),
    }
}

/// Converts an error from reading `path`. A missing, truncated or unreadable file counts as damage.
pub(super) fn reading(path: &Path) -> impl Fn(io::Error) -> ErrorReport {
    move |error| match error.kind() {
        ErrorKind::NotFound => damaged(path, "it is missing"),
        ErrorKind::UnexpectedEof => damaged(path, "it is truncated"),
        // A bad sector of the target.
        _ if error.raw_os_error() == Some(nix::libc::EIO) => damaged(path, error),
        _ => system_error::report(format!("cannot read {}", path.display()), &error),
    }
}

pub(super) fn writing(path: &Path) -> impl Fn(io::Error) -> ErrorReport {
    move |error| WriteError::new(path, &error).into()
}

pub(super) fn no_thread(error: io::Error) -> ErrorReport {
    system_error::without_device("cannot start a thread", &error)
}

/// Why a file was not written. `Full` is separate because the merging of old backups goes on after it: another merge
/// may make room.
#[derive(Debug)]
pub(crate) enum WriteError {
    Full(ErrorReport),
    Other(ErrorReport),
}

impl WriteError {
    pub(super) fn new(path: &Path, error: &io::Error) -> Self {
        let what = format!("cannot write {}", path.display());
        let report = Code::BackupUnwritable.error(what, error.to_string());
        let prune = "free some space there; to drop old backups: twinadm backup prune DIR --keep N";
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::Full(report.next(prune)),
            _ => Self::Other(report),
        }
    }
}

impl From<ErrorReport> for WriteError {
    fn from(report: ErrorReport) -> Self {
        Self::Other(report)
    }
}

impl From<WriteError> for ErrorReport {
    fn from((WriteError::Full(report) | WriteError::Other(report)): WriteError) -> Self {
        report
    }
}

/// There is no consistent image of the resource to back up.
pub(super) fn refused(resource: &str, why: impl Into<String>) -> ErrorReport {
    let what = format!("{resource} is not backed up");
    Code::BackupRefused.error(what, why)
}
