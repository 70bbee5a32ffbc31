//! Follows the copies that a guest's QEMU makes of its disks, such as the mirrors of `guest protect`.
//!
//! A mirror is libvirt's block copy job. It becomes ready once the copy is complete, and then receives every write. The
//! pivot switches the guest to the copy and ends the job.

use twinblk_api::ErrorReport;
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

/// Polls the block jobs of the disks `targets`, and passes their summed bytes done and in total to `is_pending`.
/// Returns when that answers false, or a job is gone. Fails if the copy stalls.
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

/// What has become of a running guest's mirrors between two readings of its definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mirrors {
    Unchanged,
    /// QEMU was asked to switch a disk to its mirror, and is not known to have finished that.
    Pivoting,
    /// A mirror has ended, so the guest may have another disk now.
    Changed,
}

impl Mirrors {
    pub(crate) fn between(earlier_xml: &str, present_xml: &str) -> Self {
        // For each `<mirror>` in the XML, whether it is pivoting; `None` if the XML does not parse.
        let pivots = |xml: &str| {
            let document = roxmltree::Document::parse(xml).ok()?;
            let mirrors = document
                .descendants()
                .filter(|node| node.has_tag_name("mirror"));
            let pivots =
                Vec::from_iter(mirrors.map(|node| node.attribute("ready") == Some("pivot")));
            Some(pivots)
        };
        match (pivots(earlier_xml), pivots(present_xml)) {
            // Unreadable XML cannot rule out a pivot, so it gets the answer that keeps the guest paused.
            (None, _) | (_, None) => Self::Pivoting,
            (_, Some(present)) if present.contains(&true) => Self::Pivoting,
            (earlier, present) if earlier == present => Self::Unchanged,
            _ => Self::Changed,
        }
    }
}

#[cfg(test)]
#[test]
fn a_pivot_that_is_pending_or_has_just_ended_is_noticed() {
    use Mirrors::{Changed, Pivoting, Unchanged};
    let with = |state: &str| format!("<disk><mirror job='copy' ready='{state}'/></disk>");
    for (earlier, present, expected) in [
        (with("yes"), with("yes"), Unchanged),
        (with("yes"), with("abort"), Unchanged),
        (with("yes"), with("pivot"), Pivoting),
        (with("yes"), "<disk><mirr".into(), Pivoting),
        (with("yes"), "<disk/>".into(), Changed),
        (with("pivot"), "<disk/>".into(), Changed),
    ] {
        assert_eq!(Mirrors::between(&earlier, &present), expected, "{present}");
    }
}
