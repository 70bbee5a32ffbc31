//! Follows the copies that a guest's QEMU makes of its disks, such as the mirrors of `guest protect`.

use replicator::admin::ErrorReport;
use twinblk_host::libvirt::{Domain, LibvirtError};

/// Bytes done and in total of the job on each of these disks; `None` if one has no job.
pub(crate) fn copied(
    domain: &Domain,
    targets: &[String],
) -> Result<Option<Vec<(u64, u64)>>, LibvirtError> {
    targets
        .iter()
        .map(|target| domain.block_job(target))
        .collect()
}

/// Passes the sums of [`copied`] to `is_pending` until that returns false, or a job is gone. Fails if the copy stalls.
pub(crate) fn follow(
    domain: &Domain,
    targets: &[String],
    mut is_pending: impl FnMut(u64, u64) -> bool,
) -> Result<(), ErrorReport> {
    let mut error = None;
    let watched = Domain::watch_copies(|| {
        let jobs = copied(domain, targets).unwrap_or_else(|cause| {
            error = Some(cause);
            None
        })?;
        let done = jobs.iter().map(|(done, _)| done).sum();
        is_pending(done, jobs.iter().map(|(_, total)| total).sum()).then_some(jobs)
    });
    error.map_or(Ok(()), Err)?;
    watched.map_err(|stall| {
        let report = stall.report(format!("the copy of {} has stalled", targets.join(", ")));
        report.next("QEMU keeps trying; check both disks, then run the command again")
    })
}

/// Whether QEMU was asked to switch a disk of this running guest to its mirror, and has not finished that.
pub(crate) fn is_pivoting(live_xml: &str) -> bool {
    let Ok(document) = roxmltree::Document::parse(live_xml) else {
        return true;
    };
    let mut elements = document.descendants();
    elements.any(|node| node.has_tag_name("mirror") && node.attribute("ready") == Some("pivot"))
}

#[cfg(test)]
#[test]
fn only_a_mirror_whose_pivot_was_requested_is_pivoting() {
    let with = |state| {
        is_pivoting(&format!(
            "<disk><mirror job='copy' ready='{state}'/></disk>"
        ))
    };
    assert_eq!(["yes", "abort", "pivot"].map(with), [false, false, true]);
    assert!(!is_pivoting("<disk/>") && is_pivoting("<disk><mirr"));
}
