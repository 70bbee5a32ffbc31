//! Faults that wait until engine or controller of a node do a certain thing (`plan/cues.rs`).

use replicator::engine::{Event as EngineEvent, ReplicaMark};
use replicator::types::NodeId;
use twinblk_quorum::controller::{EngineCommand, VoterRecord};

use crate::plan::{Cue, FaultWhat};

use super::{Event, World};

impl World {
    /// The node does what some faults wait for. From here on these are faults like any other.
    fn note_cue(&mut self, node: NodeId, done: Cue) {
        let is_due = |nr: &usize| match &self.plan.faults[*nr].what {
            FaultWhat::OnCue { node: at, cue, .. } => (*at, *cue) == (node, done),
            _ => false,
        };
        let awaiting = self.awaiting.iter().copied();
        let (due, waiting): (Vec<usize>, Vec<usize>) = awaiting.partition(is_due);
        self.awaiting = waiting;
        for nr in due {
            let fault = &mut self.plan.faults[nr];
            if let FaultWhat::OnCue { after, what, .. } = fault.what.clone() {
                (fault.at, fault.what) = (self.now.plus(after), *what);
                self.schedule(after, Event::FaultBegins(nr));
            }
        }
    }

    /// The controller tells its engine something.
    pub(super) fn note_command(&mut self, node: NodeId, command: &EngineCommand) {
        if let EngineCommand::BeginAdd { .. } = command {
            self.note_cue(node, Cue::AddBegins);
        }
    }

    /// The engine reports something.
    pub(super) fn note_event(&mut self, node: NodeId, event: &EngineEvent) {
        match event {
            EngineEvent::AddPrepared { .. } => self.note_cue(node, Cue::AddPrepared),
            EngineEvent::ResizePrepared { .. } => self.note_cue(node, Cue::ResizePrepared),
            _ => {}
        }
    }

    /// The voter store is about to record a fact about the replica.
    pub(super) fn note_mark(&mut self, node: NodeId, mark: ReplicaMark) {
        if matches!(mark, ReplicaMark::Failed | ReplicaMark::LostCache(_)) {
            self.note_cue(node, Cue::DiskFails);
        }
    }

    /// The voter store gets a record.
    pub(super) fn note_vote(&mut self, node: NodeId, record: &VoterRecord) {
        let before = self.nodes[node.index()].record().acceptor.accepted;
        let vote = record.acceptor.accepted.filter(|it| Some(*it) != before);
        if vote.is_some_and(|(_, view)| view.primary == node) {
            self.note_cue(node, Cue::Votes);
        }
    }
}
