//! Refuses a disk that another program has open, and names that program if it can be found.
//!
//! A program may have opened the disk without locking it, so the open files of all processes are searched. A write
//! beneath a replicated volume would reach only one replica.

use std::path::Path;

use twinblk_api::{Code, ErrorReport};
use twinblk_host::disk_users::{explain_busy_disk, reader, release_advice, writer};

/// Refuses a disk that a process has open for writing. `daemon`: the process id for which that is allowed.
pub(crate) fn check_no_writer(disk: &Path, daemon: Option<i32>) -> Result<(), ErrorReport> {
    match writer(&[disk.to_owned()], daemon) {
        Some((_, writer)) => Err(in_use(disk, &writer, "open for writing")),
        None => Ok(()),
    }
}

/// Like [`check_no_writer`], but also refuses a disk that is open only for reading. QEMU opens the backing file of an
/// overlay that way, and one write to it would corrupt the guest's data.
pub(crate) fn check_no_user(disk: &Path, daemon: Option<i32>) -> Result<(), ErrorReport> {
    check_no_writer(disk, daemon)?;
    match reader(&[disk.to_owned()], daemon) {
        Some((_, user)) => Err(in_use(disk, &user, "open")),
        None => Ok(()),
    }
}

fn in_use(disk: &Path, user: &str, how: &str) -> ErrorReport {
    let why = format!("{user} has it {how}");
    report(disk, why, vec![release_advice(user)])
}

/// The report for a disk that could not be opened or locked, because something else has it exclusively.
pub(super) fn busy_error(disk: &Path) -> ErrorReport {
    let (why, steps) = explain_busy_disk(disk);
    report(disk, why, steps)
}

fn report(disk: &Path, why: String, steps: Vec<String>) -> ErrorReport {
    let what = format!("{} is in use", disk.display());
    let report = Code::DeviceInUse.error(what, why).steps(steps);
    report.next("then run the command again")
}
