//! Words errors, and adds next steps to them. For example, a step of `adopt` that fails says how the guest gets its old
//! disk back.

use std::io;
use std::path::Path;

use twinblk_api::ErrorReport;
use twinblk_api::text::quoted;
use twinblk_host::system_error;

use crate::context::Failure;

/// Changes the report of a failure, unless it has been printed.
pub(super) fn amend(failure: Failure, change: impl FnOnce(ErrorReport) -> ErrorReport) -> Failure {
    match failure {
        Failure::Report(report) => change(*report).into(),
        other => other,
    }
}

/// Converts an error of the system to the report "cannot `verb` `path`".
pub(super) fn cannot(verb: &str, path: &Path) -> impl Fn(io::Error) -> ErrorReport {
    move |error| system_error::report(format!("cannot {verb} {}", path.display()), &error)
}

/// A path as one word of a command line.
pub(super) fn shell_path(path: &Path) -> String {
    quoted(&path.to_string_lossy()).into_owned()
}
