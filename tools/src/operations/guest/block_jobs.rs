//! Follows the copies that a guest's QEMU makes of its disks, such as the mirrors of `guest protect`.

use replicator::admin::{ErrorId, ErrorReport};
use twinblk_host::libvirt::{Domain, LibvirtError};
use twinblk_host::wait::{Timeout, Wait};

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
    let (mut wait, mut last) = (Wait::new(Timeout::Storage).slow(), Vec::new());
    for round in 0.. {
        wait.pause().map_err(|cause| {
            let what = format!("the copy of {} has stalled", targets.join(", "));
            ErrorReport::new(ErrorId::TimedOut, what, cause.to_string())
                .next("QEMU keeps trying; check both disks, then run the command again")
        })?;
        let Some(jobs) = copied(domain, targets)? else {
            break;
        };
        // QEMU reports no progress while it zeroes the target of a mirror, which may take hours.
        if jobs != last || jobs.iter().any(|(done, _)| *done == 0) {
            wait.progress(round);
        }
        let done = jobs.iter().map(|(done, _)| done).sum();
        if !is_pending(done, jobs.iter().map(|(_, total)| total).sum()) {
            break;
        }
        last = jobs;
    }
    Ok(())
}
