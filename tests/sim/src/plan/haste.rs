//! Operators who give an order up when it is not carried out at once, and give it again; sometimes two of them, who do
//! not know of each other. What slows the orders down fails or stalls in the same moment.

use replicator::types::NodeId;
use serde::{Deserialize, Serialize};

use super::{Fault, FaultWhat, Options};
use crate::clock::{MICROS, MILLIS, SECS, SimTime};
use crate::rng::{Rng, Stream};

/// First seed whose plan may have operators in haste, and faults that wait for their cue. Smaller seeds keep their
/// plans, which the corpus relies on.
pub const HASTE_FROM: u64 = 8_000_000_000_000;
/// Key of the draws.
const HASTE: u64 = 1 << 60;
/// Time after which such an operator gives up: before a flush on a slow disk ends, or just after it.
const TIMEOUT: [u64; 2] = [5 * MILLIS, 800 * MILLIS];

/// An order that may be given in haste.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HastyOrder {
    /// `primary`.
    Primary,
    /// `secondary`. If the resource is held at the end, the node is promoted again.
    Secondary,
    /// `move` to the peer.
    Move,
    /// `up`.
    Up,
    /// `down`. The resource is brought up again after the end.
    Down,
}

/// In some runs an order is repeated a few times within a second or two.
pub(super) fn draw_haste(seed: u64, options: &Options) -> Vec<Fault> {
    let mut rng = Rng::keyed(seed, Stream::Faults, HASTE);
    if seed < HASTE_FROM || options.kinds.is_empty() || !rng.chance(300) {
        return Vec::new();
    }
    let at = SimTime(rng.below(options.safety.0));
    let node = rng.pick(&[NodeId::A, NodeId::B]);
    if rng.chance(150) {
        return forced(&mut rng, at, node);
    }
    let order = rng.pick(&[HastyOrder::Secondary, HastyOrder::Move, HastyOrder::Down]);
    let mut faults = vec![obstacle(&mut rng, at, node, order)];
    faults.extend(row(&mut rng, at, node, order));
    if rng.chance(400) {
        let order = rng.pick(&[
            HastyOrder::Primary,
            HastyOrder::Secondary,
            HastyOrder::Move,
            HastyOrder::Down,
        ]);
        let node = rng.pick(&[node, node, node.peer()]);
        let at = at.plus(rng.log_between(MICROS, 300 * MILLIS));
        faults.extend(row(&mut rng, at, node, order));
    }
    faults
}

/// What makes the order slow: a disk that must be flushed, or the voter store that must record it.
fn obstacle(rng: &mut Rng, at: SimTime, node: NodeId, order: HastyOrder) -> Fault {
    let what = match order {
        HastyOrder::Up | HastyOrder::Down if rng.chance(300) => FaultWhat::StoreFull(node),
        HastyOrder::Up | HastyOrder::Down => FaultWhat::StoreStall {
            node,
            extra: rng.log_between(20 * MILLIS, SECS),
        },
        _ if rng.chance(250) => FaultWhat::DiskStall {
            node: rng.pick(&[node, node.peer()]),
            on: None,
        },
        // Guests go on writing once the order was given up, while the flush for it still runs.
        _ => FaultWhat::SlowFlush {
            node: rng.pick(&[node, node.peer()]),
            extra: rng.log_between(10 * MILLIS, SECS),
        },
    };
    Fault {
        at,
        length: rng.log_between(20 * MILLIS, SECS),
        what,
    }
}

/// The same order, again and again: each time when the last one was given up, or just before.
fn row(rng: &mut Rng, begins: SimTime, node: NodeId, order: HastyOrder) -> Vec<Fault> {
    let within = rng.log_between(TIMEOUT[0], TIMEOUT[1]);
    let rest = rng.log_between(20 * MILLIS, SECS);
    let mut at = begins;
    let mut row = Vec::new();
    for _ in 0..rng.between(2, 5) {
        let order = match order {
            HastyOrder::Down if rng.chance(300) => HastyOrder::Up,
            _ => order,
        };
        row.push(Fault {
            at,
            length: within + rest,
            what: FaultWhat::Hasty {
                node,
                order,
                within,
            },
        });
        at = at.plus(within - MILLIS + rng.log_between(MICROS, 20 * MILLIS));
    }
    row
}

/// The peer is dead, and `primary --force` is given until it succeeds, and once more.
fn forced(rng: &mut Rng, at: SimTime, node: NodeId) -> Vec<Fault> {
    let dies = FaultWhat::Kill(node.peer());
    let mut faults = vec![Fault {
        at,
        length: rng.between(3 * SECS, 6 * SECS),
        what: dies,
    }];
    let mut order = at.plus(rng.log_between(MILLIS, SECS));
    for _ in 0..rng.between(2, 4) {
        faults.push(Fault {
            at: order,
            length: MILLIS,
            what: FaultWhat::Force(node),
        });
        order = order.plus(rng.log_between(10 * MILLIS, 600 * MILLIS));
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    #[test]
    fn some_plans_repeat_an_order_about_when_it_is_given_up() {
        let mut found = 0;
        for seed in HASTE_FROM..HASTE_FROM + 300 {
            let faults = Plan::of_seed(seed).faults;
            let hasty: Vec<_> = faults
                .iter()
                .filter_map(|it| match it.what {
                    FaultWhat::Hasty { node, within, .. } => Some((node, it.at, within)),
                    _ => None,
                })
                .collect();
            let is_repeated = hasty.iter().any(|(node, at, within)| {
                let given_up = at.plus(*within);
                hasty.iter().any(|(other, again, _)| {
                    node == other && again > at && again.0.abs_diff(given_up.0) < 30 * MILLIS
                })
            });
            found += usize::from(is_repeated);
        }
        assert!((30..120).contains(&found), "{found} of 300");
    }
}
