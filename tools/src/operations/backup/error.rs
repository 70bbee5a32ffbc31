//! The errors that all parts of a backup share.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;

use replicator::admin::{ErrorId, ErrorReport};
use twinblk::host::system_error;

pub(super) type Result<T> = std::result::Result<T, ErrorReport>;

/// A file of a backup is not what was written.
pub(super) fn damaged(path: &Path, why: impl Display) -> ErrorReport {
    let what = format!("{} is damaged", path.display());
    ErrorReport::new(ErrorId::BackupDamaged, what, why.to_string())
}

pub(super) fn reading(path: &Path) -> impl Fn(io::Error) -> ErrorReport {
    move |error| match error.kind() {
        ErrorKind::NotFound => damaged(path, "it is missing"),
        ErrorKind::UnexpectedEof => damaged(path, "it is truncated"),
        _ => system_error::report(format!("cannot read {}", path.display()), &error),
    }
}

pub(super) fn writing(path: &Path) -> impl Fn(io::Error) -> ErrorReport {
    move |error| {
        let what = format!("cannot write {}", path.display());
        let report = ErrorReport::new(ErrorId::BackupUnwritable, what, error.to_string());
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => report.next(
                "free some space there; to drop old backups: twinadm backup prune DIR --keep N",
            ),
            _ => report,
        }
    }
}

/// There is no consistent image of the resource to back up.
pub(super) fn refused(resource: &str, why: impl Into<String>) -> ErrorReport {
    let what = format!("{resource} is not backed up");
    ErrorReport::new(ErrorId::BackupRefused, what, why)
}
