//! What strangers, broken senders and other programs put on the wire: frames that are cut short, malformed or out of
//! turn, datagrams that are garbled or replayed, and nodes that speak other versions.

use replicator::types::NodeId;
use serde::{Deserialize, Serialize};

use super::strikes::is_series;
use super::{COMPLETE_FROM, Fault, FaultWhat, Options};
use crate::clock::{MILLIS, SECS, SimTime};
use crate::rng::{Rng, Stream};

/// Key of the draws.
const MISCHIEF: u64 = 0x7769_7265 << 8;

/// Something on the wire that no node of this version sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Mischief {
    /// Something is wrong with the next frame to this node that is fit for it.
    Frame {
        /// The receiver.
        to: NodeId,
        /// What is wrong.
        flaw: Flaw,
    },
    /// Before each datagram this node gets a copy that is cut short, damaged, or from another cluster.
    Garble(NodeId),
    /// This node gets datagrams again and again that were sent to it at any time of the run.
    Replay(NodeId),
    /// The node has this program from its next start on, if both others have a version in common with it then.
    Install {
        /// The node.
        node: NodeId,
        /// The program.
        program: Program,
    },
}

/// What is wrong with a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Flaw {
    /// The connection ends at any byte of the header.
    EndsInHeader,
    /// The connection ends at any byte of the payload.
    EndsInPayload,
    /// From any byte on other bytes come.
    OutOfStep,
    /// A field of the header has an impossible value, and the checksum is right.
    Malformed,
    /// The header announces more than a frame may carry, and the checksum is right.
    Oversized,
    /// Frames of earlier sessions come before it.
    EarlierSession,
    /// It is a hello, and another message comes before it.
    BeforeHello,
    /// The hello of the session comes again before it.
    SecondHello,
    /// A message comes before it that only the receiver's role may send.
    WrongWay,
}

const FLAWS: [Flaw; 9] = [
    Flaw::EndsInHeader,
    Flaw::EndsInPayload,
    Flaw::OutOfStep,
    Flaw::Malformed,
    Flaw::Oversized,
    Flaw::EarlierSession,
    Flaw::BeforeHello,
    Flaw::SecondHello,
    Flaw::WrongWay,
];

/// A release. Each has a version of datagrams in common with the one before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Program {
    /// The present one.
    #[default]
    This,
    /// Speaks the present version and the next.
    Next,
    /// Does not speak the present version any more.
    AfterNext,
}

impl Mischief {
    /// Whether all deadlines hold as if it were not there. A replay may delay a takeover (`docs/security.md`).
    #[must_use]
    pub fn is_harmless(self) -> bool {
        matches!(self, Self::Garble(_) | Self::Install { .. })
    }

    fn during(self, at: SimTime, length: u64) -> Fault {
        let what = FaultWhat::Wire(self);
        Fault { at, length, what }
    }
}

/// Bad frames in some runs, and a rolling upgrade in some.
pub(super) fn draw_mischief(seed: u64, options: &Options) -> Vec<Fault> {
    let mut faults = Vec::new();
    if seed < COMPLETE_FROM || options.kinds.is_empty() {
        return faults;
    }
    let mut rng = Rng::keyed(seed, Stream::Faults, MISCHIEF);
    if rng.chance(200) {
        for _ in 0..rng.between(1, 4) {
            faults.extend(bad_frame(&mut rng, options));
        }
    }
    let mut rng = Rng::keyed(seed, Stream::Faults, MISCHIEF + 1);
    if rng.chance(60) {
        faults.extend(rolling_upgrade(&mut rng, options));
    }
    faults
}

fn bad_frame(rng: &mut Rng, options: &Options) -> Vec<Fault> {
    let at = SimTime(rng.below(options.safety.0));
    let (to, flaw) = (rng.pick(&[NodeId::A, NodeId::B]), rng.pick(&FLAWS));
    let mut faults = vec![Mischief::Frame { to, flaw }.during(at, SECS)];
    // These need a new session.
    let before = match flaw {
        Flaw::BeforeHello => Some(0),
        Flaw::EarlierSession => Some(rng.log_between(MILLIS, SECS)),
        _ => None,
    };
    faults.extend(before.map(|before| Fault {
        at: SimTime(at.0.saturating_sub(before)),
        length: MILLIS,
        what: FaultWhat::Reset,
    }));
    faults
}

/// All nodes are restarted in turn with the next program. Then the same with the one after it, or with the old one.
fn rolling_upgrade(rng: &mut Rng, options: &Options) -> Vec<Fault> {
    let step = options.safety.0 / 7;
    let mut at = SimTime(0);
    let mut faults = Vec::new();
    for program in [
        Program::Next,
        rng.pick(&[Program::This, Program::AfterNext]),
    ] {
        let mut left = NodeId::ALL.to_vec();
        while !left.is_empty() {
            let node = rng.pick(&left);
            left.retain(|other| *other != node);
            at = at.plus(step);
            faults.push(Mischief::Install { node, program }.during(at, MILLIS));
            let what = match node.is_data() {
                true => FaultWhat::Stop(node),
                false => FaultWhat::Kill(node),
            };
            let length = rng.between(step / 20, step / 2);
            faults.push(Fault { at, length, what });
        }
    }
    faults
}

/// Adds what happens to datagrams, also to a series of takeovers.
pub(super) fn draw_datagrams(seed: u64, options: &Options, faults: &mut Vec<Fault>) {
    if seed < COMPLETE_FROM || options.kinds.is_empty() {
        return;
    }
    let within = options.safety.0;
    let mut rng = Rng::keyed(seed, Stream::Faults, MISCHIEF + 2);
    let mut more = replays(&mut rng, within, faults);
    let mut rng = Rng::keyed(seed, Stream::Faults, MISCHIEF + 3);
    if rng.chance(80) {
        let garble = Mischief::Garble(rng.pick(&NodeId::ALL));
        more.push(garble.during(SimTime(rng.below(within)), rng.between(SECS, 3 * SECS)));
    }
    // A host that was hit comes back with the one program or the other.
    let mut rng = Rng::keyed(seed, Stream::Faults, MISCHIEF + 4);
    if is_series(seed) && rng.chance(150) {
        more.extend((0..20).map(|_| {
            let node = rng.pick(&[NodeId::A, NodeId::B]);
            let program = rng.pick(&[Program::This, Program::Next, Program::Next]);
            Mischief::Install { node, program }.during(SimTime(rng.below(within)), MILLIS)
        }));
    }
    faults.extend(more);
    faults.sort_by_key(|fault| fault.at);
}

/// Replays mostly begin when a node starts again: it has forgotten what it heard, and the others hear of two lives.
fn replays(rng: &mut Rng, within: u64, drawn: &[Fault]) -> Vec<Fault> {
    let forgets = |it: &Fault| matches!(it.what, FaultWhat::Forget(_));
    if !rng.chance(if drawn.iter().any(forgets) { 300 } else { 80 }) {
        return Vec::new();
    }
    let restarts = drawn
        .iter()
        .filter(|it| forgets(it) || matches!(it.what, FaultWhat::Kill(_) | FaultWhat::Power(_)));
    let mut moments: Vec<_> = restarts
        .map(|it| it.at.0.saturating_add(it.length))
        .filter(|end| *end < within)
        .collect();
    moments.push(rng.below(within));
    let mut faults = Vec::new();
    for _ in 0..rng.between(1, 4) {
        let (at, length) = (rng.pick(&moments), rng.between(SECS / 2, 6 * SECS));
        faults.push(Mischief::Replay(rng.pick(&NodeId::ALL)).during(SimTime(at), length));
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    fn mischief_of(plan: &Plan) -> Vec<Mischief> {
        let of = |fault: &Fault| match fault.what {
            FaultWhat::Wire(mischief) => Some(mischief),
            _ => None,
        };
        plan.faults.iter().filter_map(of).collect()
    }

    #[test]
    fn new_plans_have_every_flaw_also_in_their_files_and_old_ones_none() {
        let mut all = Vec::new();
        for nr in 0..200 {
            assert_eq!(mischief_of(&Plan::of_seed(COMPLETE_FROM / 4 + nr)), []);
            let plan = Plan::of_seed(COMPLETE_FROM + nr);
            let again = Plan::from_text(&plan.to_text()).unwrap();
            assert_eq!(mischief_of(&again), mischief_of(&plan));
            all.extend(mischief_of(&plan));
        }
        for wanted in FLAWS {
            let has = |it: &Mischief| matches!(it, Mischief::Frame { flaw, .. } if *flaw == wanted);
            assert!(all.iter().any(has), "{wanted:?}");
        }
    }
}
