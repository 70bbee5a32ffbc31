//! Hosts so busy that a node's two threads hear of each other late. Meanwhile a session ends and the next one begins,
//! or an order is given up and given again: then an answer comes to something that is over.

use core::ops::Range;

use replicator::types::NodeId;

use super::given_up::GIVEN_UP_FROM;
use super::strikes::is_series;
use super::{Cue, Fault, FaultWhat, HastyOrder, Options};
use crate::clock::{MICROS, MILLIS, SimTime};
use crate::rng::{Rng, Stream};

/// From this seed on, every plan may have this. Smaller seeds keep their plans, which the corpus relies on, apart from
/// those of [`CAMPAIGN`].
pub const BUSY_FROM: u64 = 9_100_000_000_000;
/// Seeds that the long campaign runs, and on which neither the corpus nor the bug zoo relies.
const CAMPAIGN: Range<u64> = GIVEN_UP_FROM..9_000_000_000_000;
/// Key of the draws.
const BUSY: u64 = 1 << 63;
/// Longest delay of the queues between the threads: above the 50 ms after which a lost session is dialled again.
const LATE: [u64; 2] = [60 * MILLIS, 120 * MILLIS];

/// Whether the plan of this seed may have every story, also the newest ones.
pub(super) fn has_every_story(seed: u64) -> bool {
    seed >= BUSY_FROM || CAMPAIGN.contains(&seed)
}

/// In a few runs the threads are late all the time.
pub(super) fn draw_busy(seed: u64, options: &mut Options, drawn: &[Fault]) -> Vec<Fault> {
    let mut rng = Rng::keyed(seed, Stream::Faults, BUSY);
    let may_be = has_every_story(seed) && !options.kinds.is_empty() && !is_series(seed);
    // Operators exchange a disk within milliseconds here. None would before the controller knows that it is detached.
    if !may_be || drawn.iter().any(|it| is_swap(&it.what)) || !rng.chance(40) {
        return Vec::new();
    }
    let late = rng.between(LATE[0], LATE[1]);
    options.thread_delay = [MICROS, late];
    let within = options.safety.0 * 3 / 4;
    let begins = SimTime(rng.below(within));
    let mut faults = lost_sessions(&mut rng, begins, late);
    let begins = SimTime(rng.below(within));
    faults.extend(late_answers(&mut rng, begins, late));
    faults
}

fn is_swap(what: &FaultWhat) -> bool {
    match what {
        FaultWhat::Swap { .. } => true,
        FaultWhat::OnCue { what, .. } => is_swap(what),
        _ => false,
    }
}

/// The peers are apart for a moment, so that an Add follows. The connection is reset while that is prepared or decided,
/// and the next session is there before the controller has heard of the end of the last one.
fn lost_sessions(rng: &mut Rng, begins: SimTime, late: u64) -> Vec<Fault> {
    let mut at = begins;
    let mut faults = Vec::new();
    for _ in 0..rng.between(2, 4) {
        let cue = rng.pick(&[Cue::AddBegins, Cue::AddPrepared, Cue::AddPrepared]);
        let after = rng.log_between(MICROS, late);
        let parted = rng.pick(&[NodeId::A, NodeId::B]);
        faults.push(Fault {
            at,
            length: rng.log_between(5 * MILLIS, 300 * MILLIS),
            what: FaultWhat::Disconnect(parted),
        });
        faults.extend([NodeId::A, NodeId::B].map(|node| Fault {
            at,
            length: MILLIS,
            what: FaultWhat::OnCue {
                node,
                cue,
                after,
                what: Box::new(FaultWhat::Reset),
            },
        }));
        at = at.plus(rng.log_between(300 * MILLIS, 1500 * MILLIS));
    }
    faults
}

/// An order is given up about when the engine answers, and given again before the controller hears that answer.
fn late_answers(rng: &mut Rng, begins: SimTime, late: u64) -> Vec<Fault> {
    let mut at = begins;
    let mut faults = Vec::new();
    let within = rng.between(late / 4, late * 2);
    let order = rng.pick(&[HastyOrder::Secondary, HastyOrder::Move]);
    for _ in 0..rng.between(2, 4) {
        faults.extend([NodeId::A, NodeId::B].map(|node| Fault {
            at,
            length: within + 300 * MILLIS,
            what: FaultWhat::Hasty {
                node,
                order,
                within,
            },
        }));
        at = at.plus(within + rng.log_between(MICROS, 20 * MILLIS));
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    #[test]
    fn in_a_few_plans_threads_are_late_and_in_none_of_before() {
        let is_late = |seed: &u64| Plan::of_seed(*seed).options.thread_delay[1] >= LATE[0];
        for first in [CAMPAIGN.start, BUSY_FROM] {
            let found = (first..first + 1000).filter(is_late).count();
            assert!((15..60).contains(&found), "{found} of 1000");
            assert!(!(first - 300..first).any(|seed| is_late(&seed)));
        }
    }
}
