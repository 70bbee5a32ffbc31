//! A flush that seems to hang, and that began only after the peer had answered its barrier. Guests send nothing
//! meanwhile, so the Primary must ask whether the peer's disk works before it gives up its own.

use replicator::types::NodeId;

use super::busy::has_every_story;
use super::{Fault, FaultWhat, Op, OpKind, Options, Profile};
use crate::clock::{MILLIS, SECS};
use crate::rng::{Rng, Stream};

/// Key of the draws.
const LONG_FLUSH: u64 = 1 << 41;

/// In a few runs a write stalls on the Primary's disk, and the flush that waits for it outlasts the disk timeout.
pub(super) fn draw_long_flush(
    seed: u64,
    options: &Options,
    ops: &mut Vec<Op>,
    faults: &mut Vec<Fault>,
) {
    let mut rng = Rng::keyed(seed, Stream::Faults, LONG_FLUSH);
    if !has_every_story(seed) || options.kinds.is_empty() || !rng.chance(40) {
        return;
    }
    let from = rng.between(options.safety.0 / 8, options.safety.0 / 2);
    let is_next = |op: &&Op| op.at.0 >= from && matches!(op.kind, OpKind::Write { .. });
    let Some(write) = ops.iter().find(is_next).copied() else {
        return;
    };
    let disk_timeout = match options.profile {
        Profile::Fast => 400 * MILLIS,
        Profile::Default => 2 * SECS,
    };
    let stalls_for = rng.between(20 * MILLIS, 100 * MILLIS);
    let extra = rng.between(disk_timeout * 3 / 2, disk_timeout * 6);
    let at = write.at;
    let quiet = at..at.plus(stalls_for + disk_timeout * 3 / 2);
    ops.retain(|op| !quiet.contains(&op.at));
    ops.push(Op {
        at: at.plus(MILLIS),
        follows: false,
        ..write
    });
    ops.push(Op {
        at: at.plus(2 * MILLIS),
        client: rng.below(options.clients),
        follows: false,
        kind: OpKind::Flush,
        ..write
    });
    ops.sort_by_key(|op| op.at);
    // Without earlier faults the first Primary mostly still serves, and its peer is equal.
    faults.retain(|fault| fault.at > at);
    let node = NodeId::A;
    faults.push(Fault {
        at,
        length: stalls_for,
        what: FaultWhat::DiskStall { node, on: None },
    });
    faults.push(Fault {
        at: at.plus(stalls_for),
        length: 100 * MILLIS,
        what: FaultWhat::SlowFlush { node, extra },
    });
    faults.sort_by_key(|fault| fault.at);
}

#[cfg(test)]
mod tests {
    use super::super::given_up::GIVEN_UP_FROM;
    use super::*;
    use crate::plan::Plan;

    #[test]
    fn a_few_plans_begin_with_a_long_flush_and_no_earlier_ones_do() {
        let begins_so = |seed: &u64| {
            let faults = Plan::of_seed(*seed).faults;
            let Some(stall) = faults.first() else {
                return false;
            };
            let follows = |it: &Fault| {
                matches!(it.what, FaultWhat::SlowFlush { .. })
                    && it.at == stall.at.plus(stall.length)
            };
            faults.iter().any(follows)
        };
        let found = (GIVEN_UP_FROM..GIVEN_UP_FROM + 1000).filter(begins_so);
        assert!((10..60).contains(&found.count()));
        assert!(!(GIVEN_UP_FROM - 300..GIVEN_UP_FROM).any(|seed| begins_so(&seed)));
    }
}
