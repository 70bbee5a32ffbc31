//! Faults that begin when engine or controller do a certain thing: while an Add is being prepared or decided, a lease
//! lapses, a disk fails or a daemon stops. Faults at random times hardly ever meet these few milliseconds.

use replicator::types::NodeId;
use serde::{Deserialize, Serialize};

use super::single::is_single;
use super::{DiskOp, Fault, FaultWhat, HASTE_FROM, Options, Profile};
use crate::clock::{MICROS, MILLIS, SECS, SimTime};
use crate::rng::{Rng, Stream};

/// Key of the draws.
const CUES: u64 = 1 << 61;

/// Something that a node does, for which a fault can wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cue {
    /// Its engine begins to prepare an Add (R19).
    AddBegins,
    /// Its engine has prepared an Add, which the voters are asked to decide next.
    AddPrepared,
    /// Its engine has prepared a larger size, which the voters are asked to decide next.
    ResizePrepared,
    /// Its own voter is about to record a vote for a view that makes it Primary, or leaves it that.
    Votes,
    /// Its disk has failed, which is about to be recorded in the voter store (R23).
    DiskFails,
}

/// In nearly half of the runs one such moment is hit, mostly on the node that is Primary by then.
pub(super) fn draw_cues(seed: u64, options: &Options) -> Vec<Fault> {
    let mut rng = Rng::keyed(seed, Stream::Faults, CUES);
    if seed < HASTE_FROM || options.kinds.is_empty() || !rng.chance(450) {
        return Vec::new();
    }
    let scene = Scene::new(SimTime(rng.below(options.safety.0 * 3 / 4)), options);
    match rng.below(7) {
        0 => scene.lapse(&mut rng),
        1 => scene.dying_disk(&mut rng),
        2 => scene.refused_write(&mut rng),
        3 => scene.closing(&mut rng, options),
        4 => scene.unrecorded(&mut rng),
        _ => scene.other_disk(&mut rng, options),
    }
}

/// In half of the runs that are long for the sake of a single fault, the disk of the only replica that counts fails
/// while the peer's returns, and nothing else happens: so there is time to see whether guests are answered.
pub(super) fn draw_lone_cue(seed: u64, options: &Options) -> Option<Vec<Fault>> {
    let mut rng = Rng::keyed(seed, Stream::Faults, CUES + 1);
    if seed < HASTE_FROM || !is_single(seed) || !rng.chance(500) {
        return None;
    }
    let scene = Scene::new(SimTime(rng.between(2 * SECS, 6 * SECS)), options);
    Some(match rng.below(3) {
        0 => scene.dying_disk(&mut rng),
        1 => scene.refused_write(&mut rng),
        _ => scene.overruled(&mut rng),
    })
}

struct Scene {
    at: SimTime,
    /// How long no node takes over from a silent one, in nanoseconds: a little longer than a lease.
    grant: u64,
}

impl Scene {
    fn new(at: SimTime, options: &Options) -> Self {
        let grant = match options.profile {
            Profile::Fast => 650 * MILLIS,
            Profile::Default => 3 * SECS,
        };
        Self { at, grant }
    }

    fn fault(&self, after: u64, length: u64, what: FaultWhat) -> Fault {
        let at = self.at.plus(after);
        Fault { at, length, what }
    }

    /// The fault `what` begins so long `after` the next `cue` of the node.
    fn on_cue(
        &self,
        (node, cue): (NodeId, Cue),
        after: u64,
        length: u64,
        what: FaultWhat,
    ) -> Fault {
        let what = Box::new(what);
        let waits = FaultWhat::OnCue {
            node,
            cue,
            after,
            what,
        };
        self.fault(0, length, waits)
    }

    /// What makes an Add necessary: the peers are apart for a moment, or one of them restarts.
    fn parting(&self, rng: &mut Rng) -> Fault {
        let node = rng.pick(&[NodeId::A, NodeId::B]);
        match rng.chance(600) {
            true => {
                let length = rng.log_between(5 * MILLIS, 300 * MILLIS);
                self.fault(0, length, FaultWhat::Disconnect(node))
            }
            false => {
                let length = rng.between(self.grant / 3, self.grant);
                self.fault(0, length, FaultWhat::Kill(node))
            }
        }
    }

    /// The lease lapses while the flush for an Add runs, and returns before that has ended.
    fn lapse(&self, rng: &mut Rng) -> Vec<Fault> {
        let muted = rng.between(self.grant * 4 / 5, self.grant * 13 / 10);
        let extra = muted + rng.log_between(MILLIS, self.grant);
        let (soon, is_own) = (rng.log_between(MICROS, 20 * MILLIS), rng.chance(400));
        let mut faults = vec![self.parting(rng)];
        for node in [NodeId::A, NodeId::B] {
            let slow = FaultWhat::SlowFlush {
                node: if is_own { node } else { node.peer() },
                extra,
            };
            let begins = (node, Cue::AddBegins);
            faults.push(self.on_cue(begins, 0, 200 * MILLIS, slow));
            faults.push(self.on_cue(begins, soon, muted, FaultWhat::Mute(node)));
        }
        faults
    }

    /// The Primary's disk fails while the voters decide whether the peer counts again. Their answers are late.
    fn dying_disk(&self, rng: &mut Rng) -> Vec<Fault> {
        let op = rng.pick(&[DiskOp::Write, DiskOp::Flush, DiskOp::Any]);
        let extra = rng.log_between(5 * MILLIS, 150 * MILLIS);
        let (soon, length) = (
            rng.log_between(MICROS, 2 * extra),
            rng.log_between(50 * MILLIS, 2 * SECS),
        );
        let mut faults = vec![self.parting(rng)];
        for node in [NodeId::A, NodeId::B] {
            let fails = FaultWhat::DiskError {
                node,
                op,
                per_mille: 1000,
                on: None,
            };
            let late = FaultWhat::Late { to: node, extra };
            faults.push(self.on_cue((node, Cue::AddBegins), 0, SECS, late));
            faults.push(self.on_cue((node, Cue::AddPrepared), soon, length, fails));
        }
        faults
    }

    /// The Primary's disk fails just after it has proposed an Add. No voter hears of that, since its datagrams are lost
    /// from then on. Its peer, which has restarted, asks the voters meanwhile, so that they refuse the proposal later.
    fn overruled(&self, rng: &mut Rng) -> Vec<Fault> {
        // A node asks only after others have been silent for 2 s.
        let silent = self.grant.max(2 * SECS) + rng.between(300 * MILLIS, 1500 * MILLIS);
        let extra = rng.between(30 * MILLIS, 150 * MILLIS);
        let node = rng.pick(&[NodeId::A, NodeId::B]);
        let away = self.grant * 2 + rng.between(0, SECS);
        // The promises are on their way when the datagrams begin to be lost.
        let soon = rng.between(5 * MILLIS, extra + 20 * MILLIS);
        let fails = FaultWhat::DiskError {
            node,
            op: DiskOp::Any,
            per_mille: 1000,
            on: None,
        };
        let late = FaultWhat::Late { to: node, extra };
        let prepared = (node, Cue::AddPrepared);
        vec![
            self.fault(0, away, FaultWhat::Kill(node.peer())),
            self.on_cue((node, Cue::AddBegins), 0, SECS, late),
            self.on_cue(prepared, soon, silent, FaultWhat::Mute(node)),
            self.on_cue(prepared, soon, silent, fails),
        ]
    }

    /// The Primary's disk refuses writes while it prepares an Add, which takes a while.
    fn refused_write(&self, rng: &mut Rng) -> Vec<Fault> {
        let op = rng.pick(&[DiskOp::Write, DiskOp::Write, DiskOp::Space]);
        let per_mille = rng.pick(&[100, 1000]);
        let extra = rng.log_between(20 * MILLIS, 500 * MILLIS);
        let soon = rng.log_between(MICROS, extra);
        let length = rng.log_between(5 * MILLIS, 300 * MILLIS);
        let mut faults = vec![self.parting(rng)];
        for node in [NodeId::A, NodeId::B] {
            let fails = FaultWhat::DiskError {
                node,
                op,
                per_mille,
                on: None,
            };
            let slow = FaultWhat::SlowFlush {
                node: node.peer(),
                extra,
            };
            let begins = (node, Cue::AddBegins);
            faults.push(self.on_cue(begins, 0, 200 * MILLIS, slow));
            faults.push(self.on_cue(begins, soon, length, fails));
        }
        faults
    }

    /// The daemon is stopped in order while a view is being decided: a larger size, an Add, a Remove or new voters.
    fn closing(&self, rng: &mut Rng, options: &Options) -> Vec<Fault> {
        let grows = options.device_blocks > options.volume_blocks;
        let cue = match grows && rng.chance(600) {
            true => Cue::ResizePrepared,
            false => Cue::Votes,
        };
        let extra = rng.log_between(5 * MILLIS, 150 * MILLIS);
        let soon = rng.log_between(MICROS, 2 * extra);
        let length = rng.between(300 * MILLIS, 3 * SECS);
        let mut faults = vec![self.parting(rng)];
        for node in [NodeId::A, NodeId::B] {
            let late = FaultWhat::Late { to: node, extra };
            faults.push(self.on_cue((node, cue), 0, SECS, late));
            faults.push(self.on_cue((node, cue), soon, length, FaultWhat::Stop(node)));
        }
        faults
    }

    /// The disk of the only copy loses what it had not flushed, and takes no metadata for a moment. The voter store is
    /// slow to record that, and the same process attaches the disk again before it has.
    fn unrecorded(&self, rng: &mut Rng) -> Vec<Fault> {
        let (node, per_mille) = (rng.pick(&[NodeId::A, NodeId::B]), 1000);
        let alone = self.grant + rng.between(300 * MILLIS, SECS);
        let fails_for = rng.between(50 * MILLIS, 500 * MILLIS);
        let fails = FaultWhat::DiskError {
            node,
            op: rng.pick(&[DiskOp::Flush, DiskOp::Flush, DiskOp::Any]),
            per_mille,
            on: None,
        };
        let slow = FaultWhat::StoreStall {
            node,
            extra: rng.log_between(300 * MILLIS, 3 * SECS),
        };
        let away = rng.log_between(5 * MILLIS, 200 * MILLIS);
        let dead = alone + rng.between(3 * SECS, 6 * SECS);
        vec![
            self.fault(0, dead, FaultWhat::Kill(node.peer())),
            self.fault(alone, fails_for, fails),
            self.fault(alone, fails_for, FaultWhat::MetaError { node, per_mille }),
            self.on_cue((node, Cue::DiskFails), 0, 3 * SECS, slow),
            self.fault(alone + fails_for, away, FaultWhat::Detach(node)),
        ]
    }

    /// The node asks the voters whether it may serve again. Their answers are late, and about a disk that is there no
    /// more. Or a disk is exchanged at any other moment.
    fn other_disk(&self, rng: &mut Rng, options: &Options) -> Vec<Fault> {
        let node = rng.pick(&[NodeId::A, NodeId::B]);
        let place = usize::try_from(rng.below(options.row.count() as u64)).ok();
        let swap = FaultWhat::Swap {
            node,
            place: place.filter(|_| rng.chance(400)),
            empty: rng.chance(500),
        };
        if rng.chance(300) {
            return vec![self.fault(0, rng.log_between(5 * MILLIS, 2 * SECS), swap)];
        }
        let extra = rng.log_between(20 * MILLIS, 400 * MILLIS);
        let (soon, length) = (
            rng.log_between(MICROS, extra),
            rng.log_between(MILLIS, extra),
        );
        let down = rng.log_between(5 * MILLIS, 200 * MILLIS);
        vec![
            self.fault(0, down, FaultWhat::Kill(node)),
            self.fault(0, 3 * SECS, FaultWhat::Late { to: node, extra }),
            self.on_cue((node, Cue::Votes), soon, length, swap),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    #[test]
    fn many_plans_have_faults_that_wait_for_their_cue() {
        let mut found = 0;
        for seed in HASTE_FROM..HASTE_FROM + 300 {
            let faults = Plan::of_seed(seed).faults;
            let waits = |it: &Fault| matches!(it.what, FaultWhat::OnCue { .. });
            found += usize::from(faults.iter().any(waits));
        }
        assert!((60..160).contains(&found), "{found} of 300");
    }

    #[test]
    fn some_long_plans_have_nothing_but_a_disk_that_fails_on_cue() {
        let is_lone = |seed: &u64| {
            let faults = Plan::of_seed(*seed).faults;
            let waits = |it: &&Fault| matches!(it.what, FaultWhat::OnCue { .. });
            let on_cue = faults.iter().filter(waits).count();
            is_single(*seed) && on_cue > 0 && on_cue + 1 == faults.len()
        };
        let found = (HASTE_FROM..HASTE_FROM + 600).filter(is_lone).count();
        assert!((5..40).contains(&found), "{found} of 600");
    }
}
