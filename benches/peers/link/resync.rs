//! Follows a full resync by what arrives on the second disk.
//!
//! That disk is first overwritten with a marker, without its daemon's knowledge. So nothing counts that was not copied,
//! and progress shows at once, whether the bytes travel as they are, compressed or as zeroes.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use benches::trace::Trace;
use testkit::cluster::{A, B, Cluster, NAMES};

use crate::replicas::{MARKER, spoil};
use crate::twinblk;

const POLL_INTERVAL: Duration = Duration::from_micros(500);
/// A resync that copies no MiB for this long has failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Resyncs all of resource `nr` to the disk whose file is `target`, and runs `beside` once that is under way. `beside`
/// can ask whether the resync still runs.
pub(super) fn follow<T>(
    cluster: &Cluster,
    nr: usize,
    target: &Path,
    beside: impl FnOnce(&dyn Fn() -> bool) -> Result<T>,
) -> Result<(Trace, T)> {
    let (mib, resource) = (spoil(target)?, twinblk::resource(nr));
    let has_begun = AtomicBool::new(false);
    let both = std::thread::scope(|scope| {
        // Before the command, since a short resync may be over when that returns.
        let watcher = scope.spawn(|| watch(target, mib, &has_begun));
        cluster.run(A, &["invalidate-remote", &resource, "--peer", NAMES[B]])?;
        while !has_begun.load(Ordering::Relaxed) && !watcher.is_finished() {
            std::thread::sleep(POLL_INTERVAL);
        }
        let result = beside(&|| !watcher.is_finished())?;
        let trace = watcher
            .join()
            .map_err(|_| anyhow!("the thread that watches the resync panicked"))??;
        anyhow::Ok((trace, result))
    })?;
    cluster.run(A, &["wait-sync", &resource, "--timeout", "60s"])?;
    Ok(both)
}

/// Notes when the end of each MiB arrives, in their order.
fn watch(target: &Path, mib: u64, has_begun: &AtomicBool) -> Result<Trace> {
    let (file, mut trace, mut progressed) = (File::open(target)?, Trace::default(), Instant::now());
    let mut polled = progressed;
    for nr in 1..=mib {
        let mut found = MARKER;
        loop {
            file.read_exact_at(&mut found, (nr << 20) - MARKER.len() as u64)?;
            if found != MARKER {
                break;
            }
            ensure!(
                polled < progressed + STALL_TIMEOUT,
                "the resync has stalled in MiB {nr} of {mib}"
            );
            std::thread::sleep(POLL_INTERVAL);
            polled = Instant::now();
        }
        progressed = polled;
        trace.mibs.push(polled);
        has_begun.store(true, Ordering::Relaxed);
    }
    Ok(trace)
}
