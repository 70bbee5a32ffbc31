//! Adds next steps to errors. For example, a step of `adopt` that fails says how the guest gets its old disk back.

use std::path::Path;

use twinblk_api::ErrorReport;
use twinblk_api::text::quoted;

use crate::context::Failure;

/// Changes the report of a failure, unless it has been printed.
pub(super) fn amend(failure: Failure, change: impl FnOnce(ErrorReport) -> ErrorReport) -> Failure {
    match failure {
        Failure::Report(report) => change(*report).into(),
        other => other,
    }
}

/// A path as one word of a command line.
pub(super) fn shell_path(path: &Path) -> String {
    quoted(&path.to_string_lossy()).into_owned()
}
