//! Whether guests are answered while a node that could serve has every acknowledged write (promise 10).
//!
//! `deadlines` follows one fault of a pair that was well. Here it does not matter what has failed before: once nothing
//! has changed for the same time, only the present counts.

use replicator::engine::Event as EngineEvent;
use replicator::meta::ReplicaState;
use replicator::types::{DiskState, InSync, NodeId, View};
use twinblk_quorum::controller::consensus::view::ProposalKind;
use twinblk_quorum::controller::{EngineReport, Input as ControllerInput};

use crate::checkers::Violation;
use crate::checkers::waiting::{Sight, Waiting};
use crate::checkers::whole::Heir;
use crate::clock::{SimTime, nanos};
use crate::plan::{FaultWhat, HASTE_FROM};

use super::World;
use super::node::Node;
use super::patience::KEPT_GRACE;

#[derive(Debug, Default)]
pub(super) struct WholeCopies {
    guests: Waiting,
    /// Number of faults that had begun, and of those that had not ended, when it was last looked.
    faults: (u64, usize),
    /// When an Add was last prepared.
    prepared_at: SimTime,
}

impl Node {
    /// A disk has failed a flush or an operation on the metadata, of the process that runs now.
    pub(super) fn note_loss(&mut self) {
        if let Some(side) = self.engine_side() {
            side.last_copy.note_loss();
        }
    }
}

impl World {
    /// Called several times a second. After the heal operators restart nodes, so no limit holds.
    pub(super) fn watch_whole_copies(&mut self) {
        if self.plan.seed < HASTE_FROM || self.healed {
            return;
        }
        let faults = (self.figures.faults, self.active_faults.len());
        let is_calm = core::mem::replace(&mut self.whole.faults, faults) == faults;
        let newest = self.writer.newest().copied();
        let view = newest.filter(|view| is_calm && !self.may_all_wait(view));
        let nodes = [NodeId::A, NodeId::B].into_iter();
        let able: Vec<NodeId> = nodes
            .filter(|node| view.is_some_and(|view| self.could_serve(*node, &view)))
            .collect();
        let Some(view) = view.filter(|_| !able.is_empty()) else {
            return self.whole.guests.strike(self.now);
        };
        let sight = Sight {
            // Two of the five grants of a head start are in the usual limit.
            within: self.answered_within() + KEPT_GRACE.max(nanos(3 * self.timing().grant)),
            ..self.sight_of(view.primary)
        };
        let Err(late) = self.whole.guests.look(&sight) else {
            return;
        };
        // Compared only now, since it takes long. Nothing was acknowledged meanwhile that it could lack.
        let whole = able.into_iter().find(|it| self.check_image(*it).is_ok());
        let Some(node) = whole else {
            return self.whole.guests.strike(self.now);
        };
        let (late, why) = (late.detail, self.who_waits());
        let detail = format!("{node:?} has every acknowledged write, and {late}; {why}");
        self.fail(Violation::new("a whole copy does not serve", detail));
    }

    /// Whether guests may wait now, whatever the replicas hold.
    fn may_all_wait(&self, view: &View) -> bool {
        // Other faults make messages, disks or records late, or are orders. How long guests wait for one of them, if
        // they do, is checked by `deadlines`.
        let is_clear = |nr: &usize| {
            let what = &self.plan.faults[*nr].what;
            let breaks = matches!(
                what,
                FaultWhat::Kill(_)
                    | FaultWhat::Power(_)
                    | FaultWhat::DiskError { .. }
                    | FaultWhat::MetaError { .. }
            );
            breaks || what.is_harmless()
        };
        // Without a majority nothing is decided, and a voter that lost its store has no vote before an operator
        // readmits it.
        let votes = |node: &Node| view.voters.recognises(node.id, node.voter);
        let living = || self.nodes.iter().filter(|node| node.process.is_some());
        let has_majority = living().all(votes) && living().count() >= view.voters.needed();
        // Nodes whose files name other volumes refuse each other.
        let agree = self.nodes[0]
            .row
            .segments()
            .eq(self.nodes[1].row.segments());
        // After `secondary` nobody serves before `primary`. A node that was promoted by force and restarts waits for
        // another `primary`. With `failover = "manual"`, and under protocol A, no node takes over by itself.
        let people_decide = view.held || view.forced || self.people_decide();
        let needs_all = self.withdrawal_without_arbitrator().is_some();
        !self.active_faults.iter().all(is_clear)
            || !has_majority
            || !agree
            || people_decide
            || needs_all
    }

    /// Whether nothing keeps guests from the replica of this node, if it has everything.
    fn could_serve(&self, node: NodeId, view: &View) -> bool {
        let target = &self.nodes[node.index()];
        let Some(disk) = target.engine().map(|engine| engine.disk_state()) else {
            return false;
        };
        let broken = &target.broken;
        let works = broken.data.is_empty() && broken.meta.is_empty();
        // Another disk, or an older state of it, is not trusted.
        let is_known = !target.exchanged.is_foreign;
        // After a power cut or a failed flush a node cannot know what its disk has kept: it may have to wait for the
        // other one's (R16, R17).
        let has_kept = !target.tainted;
        // A disk that failed stays out until it is attached again (promise 6).
        let is_out = matches!(
            disk,
            DiskState::Diskless | DiskState::Attaching | DiskState::Failed | DiskState::Detaching
        );
        // A replica that the view leaves out does not serve (promise 3), nor does one whose own record says that it is
        // not whole (R10).
        let counts = view.in_sync.contains(node) && self.is_recorded_whole(node);
        let may_serve = match self.heir_of(view) {
            Some((only, Heir::Itself)) => only == node && has_kept,
            // It had everything durably when the Add was prepared, and may lack later writes if it has restarted (R16).
            Some((only, Heir::Peer)) => {
                only.peer() == node && !is_out && target.down_since < self.whole.prepared_at
            }
            None => counts && !is_out && has_kept,
        };
        works && is_known && target.record().up && may_serve
    }

    fn is_recorded_whole(&self, node: NodeId) -> bool {
        let loaded = self.load_metadata(node);
        let known = loaded.as_ref().as_ref().ok();
        known.is_some_and(|it| {
            let superblock = it.superblock.current();
            match superblock.state {
                ReplicaState::InSync { .. } => true,
                ReplicaState::Failed => false,
                // It may not have heard yet that it counts again.
                _ => superblock.in_sync_from.is_some(),
            }
        })
    }

    /// The only replica that counts, if its disk has failed, and who must serve all the same.
    fn heir_of(&self, view: &View) -> Option<(NodeId, Heir)> {
        let mut nodes = [NodeId::A, NodeId::B].into_iter();
        let only = nodes.find(|node| view.in_sync == InSync::only(*node))?;
        let process = self.nodes[only.index()].process.as_ref()?;
        Some((only, process.engine.as_ref()?.last_copy.heir()?))
    }

    /// The engine of `node` reports something.
    pub(super) fn note_report(&mut self, node: NodeId, event: &EngineEvent) {
        if let EngineEvent::AddPrepared { .. } = event {
            self.whole.prepared_at = self.now;
        }
        if let Some(side) = self.node(node).engine_side() {
            side.last_copy.note_event(event);
        }
    }

    /// The controller of `node` is about to handle this.
    pub(super) fn note_heard(&mut self, node: NodeId, input: &ControllerInput) {
        let is_failure = |report: &EngineReport| *report == EngineReport::DiskFailed;
        if !matches!(input, ControllerInput::Engine { report, .. } if is_failure(report)) {
            return;
        }
        let now = self.local_now(node);
        let process = self.nodes[node.index()].process.as_ref();
        let shown = process.and_then(|it| it.controller.snapshot(now, self.resource));
        let proposal = shown.and_then(|it| it.proposal);
        // A voter may have accepted another view in a round that was given up. Then only that one can be decided.
        let newest = self.writer.newest().map(|view| view.number);
        let leaves_peer =
            |view: &View| Some(view.number) > newest && !view.in_sync.contains(node.peer());
        let mut votes = self.nodes.iter().map(|it| it.record().acceptor.accepted);
        let is_overtaken = votes.any(|vote| vote.is_some_and(|(_, view)| leaves_peer(&view)));
        let decides_other = proposal.is_some_and(|it| it != ProposalKind::Add) || is_overtaken;
        if let Some(side) = self.node(node).engine_side() {
            side.last_copy.note_heard(decides_other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{MILLIS, SECS};

    /// Whether it is found that nobody serves for a minute after the Primary has died. Its peer has everything, unless
    /// `change` sees to something else.
    fn is_found(change: impl FnOnce(&mut World, NodeId)) -> bool {
        let mut world = World::quiet(Vec::new());
        world.run_until(SimTime(3 * SECS));
        let view = *world.writer.newest().unwrap();
        assert_eq!(
            (view.in_sync, world.violation.as_ref()),
            (InSync::BOTH, None)
        );
        world.node(view.primary).process = None;
        change(&mut world, view.primary.peer());
        // No event is handled any more, so the peer does not take over.
        for _ in 0..300 {
            world.now = world.now.plus(200 * MILLIS);
            world.watch_whole_copies();
        }
        let found = world.violation.map(|it| it.promise);
        found == Some("a whole copy does not serve")
    }

    #[test]
    fn a_whole_copy_that_could_serve_and_does_not_is_found() {
        assert!(is_found(|_, _| {}));
    }

    #[test]
    fn nobody_need_serve_without_a_majority_or_from_a_doubtful_disk() {
        assert!(!is_found(|world, _| {
            world.node(NodeId::ARBITRATOR).process = None;
        }));
        assert!(!is_found(|world, peer| world.node(peer).tainted = true));
    }
}
