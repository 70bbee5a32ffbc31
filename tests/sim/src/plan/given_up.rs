//! Operators who take a disk that works away from a Primary, to replace it. Sometimes the peer, which then serves for
//! it, fails in the same moment.

use replicator::types::NodeId;

use super::{Fault, FaultWhat, HASTE_FROM, Options};
use crate::clock::{MICROS, MILLIS, SECS, SimTime};
use crate::rng::{Rng, Stream};

/// First seed whose plan may have this. Smaller seeds keep their plans: the corpus relies on them, and the bug zoo on
/// the thousand before this one, with which the long campaign begins, too.
pub(super) const GIVEN_UP_FROM: u64 = HASTE_FROM + 1000;
/// Key of the draws.
const GIVEN_UP: u64 = 1 << 62;

/// In some runs whichever node is Primary then gives up its disk, up to three times.
pub(super) fn draw_given_up(seed: u64, options: &Options) -> Vec<Fault> {
    let mut rng = Rng::keyed(seed, Stream::Faults, GIVEN_UP);
    if seed < GIVEN_UP_FROM || options.kinds.is_empty() || !rng.chance(300) {
        return Vec::new();
    }
    let mut faults = Vec::new();
    for _ in 0..rng.between(1, 3) {
        let at = SimTime(rng.below(options.safety.0));
        faults.extend([NodeId::A, NodeId::B].map(|node| Fault {
            at,
            length: MILLIS,
            what: FaultWhat::GiveUpDisk(node),
        }));
        let node = rng.pick(&[NodeId::A, NodeId::B]);
        let what = match rng.below(6) {
            0 => FaultWhat::Kill(node),
            1 => FaultWhat::Power(node),
            2 => FaultWhat::Reset,
            _ => continue,
        };
        faults.push(Fault {
            at: at.plus(rng.log_between(MICROS, 100 * MILLIS)),
            length: rng.log_between(5 * MILLIS, 3 * SECS),
            what,
        });
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    #[test]
    fn many_plans_take_a_disk_away_and_none_of_before_do() {
        let is_taken = |seed: &u64| {
            let faults = Plan::of_seed(*seed).faults;
            faults
                .iter()
                .any(|it| matches!(it.what, FaultWhat::GiveUpDisk(_)))
        };
        let found = (GIVEN_UP_FROM..GIVEN_UP_FROM + 300).filter(is_taken);
        assert!((30..120).contains(&found.count()));
        assert!(!(GIVEN_UP_FROM - 300..GIVEN_UP_FROM).any(|seed| is_taken(&seed)));
    }
}
