//! What a voter may say, given what its disk holds and what it has said before. This holds whatever others tell it.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::collections::BTreeMap;

use replicator::types::{Ballot, NodeId, ResourceId};
use twinblk_quorum::controller::consensus::view::era;
use twinblk_quorum::controller::wire::message::Part;
use twinblk_quorum::controller::{Action, Datagram, VoterRecord};

/// The history of one voter.
#[derive(Default)]
pub(super) struct Votes {
    resources: BTreeMap<ResourceId, History>,
    /// It was told of a forced view. Such a view and an ordinary one replace each other whatever their ballots.
    heard_of_force: bool,
}

#[derive(Clone, Copy, Default)]
struct History {
    /// The newest record that it began to write, and the one on its disk.
    written: VoterRecord,
    durable: VoterRecord,
    /// The highest ballot that it has agreed to, and the highest one whose view it has accepted.
    agreed: Ballot,
    accepted: Option<Ballot>,
}

impl Votes {
    pub(super) fn note_heard(&mut self, datagram: &Datagram) {
        self.heard_of_force |= datagram.parts.iter().any(|part| match part {
            Part::Accept { view, .. } | Part::Learned { view, .. } => era(view.number) > 0,
            _ => false,
        });
    }

    pub(super) fn note_durable(&mut self, resource: ResourceId, record: &VoterRecord) {
        self.of(resource).durable = *record;
    }

    /// Checks the actions of `node` for one input.
    pub(super) fn check(&mut self, node: NodeId, actions: &[Action]) {
        let mut said = Vec::new();
        for action in actions {
            match action {
                Action::Persist {
                    resource, record, ..
                } => self.check_record(*resource, record),
                Action::Send { datagram, .. } => said.extend(&datagram.parts),
                Action::Engine { .. } => assert!(node.is_data(), "an arbitrator has no engine"),
                Action::OrderDone { .. } | Action::Event(_) => {}
            }
        }
        for part in &said {
            assert!(
                node.is_data() || !leads(part),
                "an arbitrator says {part:?}"
            );
            self.check_answer(part);
        }
        // Only now: answers of one step are sent in the order of their receivers.
        for part in said {
            if let Part::Promise {
                resource, ballot, ..
            }
            | Part::Accepted { resource, ballot } = *part
            {
                let history = self.of(resource);
                history.agreed = history.agreed.max(ballot);
                if matches!(part, Part::Accepted { .. }) {
                    history.accepted = history.accepted.max(Some(ballot));
                }
            }
        }
    }

    fn check_record(&mut self, resource: ResourceId, record: &VoterRecord) {
        let before = core::mem::replace(&mut self.of(resource).written, *record);
        assert!(
            record.acceptor.promised >= before.acceptor.promised && record.seal >= before.seal,
            "the record goes back from {before:?} to {record:?}"
        );
    }

    fn check_answer(&mut self, part: &Part) {
        let (resource, ballot, accepted) = match *part {
            Part::Promise {
                resource,
                ballot,
                accepted,
            } => (resource, ballot, accepted.map(|(ballot, _)| ballot)),
            Part::Accepted { resource, ballot } => (resource, ballot, Some(ballot)),
            _ => return,
        };
        let history = *self.of(resource);
        let disk = history.durable.acceptor;
        assert!(ballot >= history.agreed, "{part:?} breaks a promise");
        assert!(ballot <= disk.promised, "{part:?} is not durable");
        if !self.heard_of_force {
            let durable = disk.accepted.map(|(ballot, _)| ballot);
            assert!(accepted <= durable, "the view of {part:?} is not durable");
            assert!(accepted >= history.accepted, "{part:?} hides a view");
        }
    }

    fn of(&mut self, resource: ResourceId) -> &mut History {
        self.resources.entry(resource).or_default()
    }
}

/// Whether the part proposes a view, grants a lease, or asks for one.
fn leads(part: &Part) -> bool {
    match part {
        Part::Prepare { .. } | Part::Accept { .. } => true,
        Part::BeaconAck { granted, .. } => !granted.is_empty(),
        Part::Beacon { entries, .. } => !entries.is_empty(),
        _ => false,
    }
}
