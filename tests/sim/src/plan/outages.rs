//! Outages of the only switch: all ports go down, and return one by one. Some outages repeat themselves.

use replicator::types::NodeId;

use super::{Blow, Fault, Options, SAMPLES_FROM, is_under_load};
use crate::clock::{MILLIS, SECS, SimTime};
use crate::rng::{Rng, Stream};

/// First seed whose plan may have outages, and whose daemons attach failed disks again. Smaller seeds keep their plans,
/// which the corpus relies on.
pub const TRANSIENTS_FROM: u64 = SAMPLES_FROM + 1000;

/// Key of the draws.
const OUTAGES: u64 = 83 << 24;

/// Whether a seed has these. Runs under load keep their plans.
#[must_use]
pub fn has_transients(seed: u64) -> bool {
    seed >= TRANSIENTS_FROM && !is_under_load(seed)
}

pub(super) fn draw_outages(seed: u64, options: &Options) -> Vec<Fault> {
    let mut rng = Rng::keyed(seed, Stream::Faults, OUTAGES);
    if !has_transients(seed) || options.kinds.is_empty() || !rng.chance(150) {
        return Vec::new();
    }
    let (mut at, mut faults) = (SimTime(rng.below(options.safety.0)), Vec::new());
    for _ in 0..rng.pick(&[1, 1, 3]) {
        let length = rng.log_between(300 * MILLIS, 5 * SECS);
        faults.extend(NodeId::ALL.map(|node| Fault {
            at: at.plus(rng.log_between(MILLIS, length)),
            length: length + rng.log_between(MILLIS, 5 * SECS),
            what: Blow::Isolate.on(node),
        }));
        at = at.plus(2 * length + rng.below(SECS));
    }
    faults
}
