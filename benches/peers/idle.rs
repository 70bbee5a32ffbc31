//! What many resources cost that nobody uses.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::replicas::Storage;
use crate::twinblk::{self, Settings};

/// Name of this case on the command line.
pub(crate) const CASE: &str = "idle";

pub(crate) const RESOURCES: usize = 50;
/// Size of each volume in bytes.
const SIZE: u64 = 4 << 20;
/// After this time the last promotion has no consequences any more.
const SETTLE: Duration = Duration::from_secs(3);
/// Twice the longest period of anything that an idle daemon does.
const TIME: Duration = Duration::from_secs(20);

/// Percent of a core that the busier one of the two daemons uses, with all resources connected and served by the first.
pub(crate) fn measure(dir: &Path, programs: &Path) -> Result<f64> {
    let storage = Storage {
        dir: dir.into(),
        size: SIZE,
        loops: None,
    };
    let systems = twinblk::start(&[&storage; RESOURCES], Settings::new(programs))?;
    let used = || systems[0].cpu_times();
    std::thread::sleep(SETTLE);
    let (before, begun) = (used()?, Instant::now());
    std::thread::sleep(TIME);
    let each = used()?.into_iter().zip(before).map(|it| it.0 - it.1);
    let most = each.max().unwrap_or_default();
    Ok(100.0 * most.div_duration_f64(begun.elapsed()))
}
