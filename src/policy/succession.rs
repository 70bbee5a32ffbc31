//! Works out how this node became Primary, which decides whether its guest may start at once or must wait for the old
//! one to end.
//!
//! For example, after a planned move the other host has already stopped its guest. After a takeover from a silent host,
//! the guest may still run there for a moment.
//!
//! Usually the cause is recorded in the *view* (the voters' numbered record of who is Primary) in which this node is
//! *activated*, that is, begins to serve. But a node serves only in a view that it has committed itself (R8 in
//! docs/dev/rules.md). If the other node has completed the vote on this node's takeover, this node serves one view
//! later, and the cause of that view only says that the Primary resumed. So [`Successions`] remembers the earlier view
//! until the activation.

use std::collections::BTreeMap;

use replicator::types::{NodeId, ResourceId, View, ViewCause, ViewNumber};

use crate::guests::PrimaryChange;
use twinblk_quorum::controller::Evidence;

/// How this node became Primary in an activation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Succession {
    /// How the Primary has changed.
    pub change: PrimaryChange,
    /// The other node was the Primary before.
    pub follows_another: bool,
    /// Acknowledged writes may be missing.
    pub lossy: bool,
}

/// What became of the other host's guest before an activation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Predecessor {
    /// There is none: this node was the Primary before, too, and the peer is in sync.
    None,
    /// This node was the Primary before, too, but the peer is outdated, and may not have been heard since a takeover.
    LeftOut,
    /// The other node has stopped the guest, and has handed the resource over.
    Ended,
    /// The resource was taken over without the other node's cooperation, so the guest may still run there.
    Silent,
}

/// What one daemon process remembers between the views and the activations of its resources.
#[derive(Debug, Default)]
pub struct Successions {
    /// For each resource, the change that has made this node Primary, if it has not served since.
    unserved: BTreeMap<ResourceId, Succession>,
    /// For each resource, the view that the other node has handed over, if this node has begun its takeover for that
    /// reason.
    handed_over: BTreeMap<ResourceId, ViewNumber>,
}

impl Succession {
    fn of(view: &View) -> Self {
        // `Founded` is the first view of a new resource, and `Claimed` an operator's promotion after the other node was
        // demoted. `TookOver` is a failover or a handover, and `Forced` an operator's forced promotion. With any other
        // cause the Primary stays the same.
        let (change, follows_another) = match view.cause {
            ViewCause::Founded => (PrimaryChange::Planned, false),
            ViewCause::Claimed => (PrimaryChange::Planned, true),
            ViewCause::TookOver => (PrimaryChange::Unplanned, true),
            ViewCause::Forced => (PrimaryChange::Unplanned, false),
            _ => (PrimaryChange::None, false),
        };
        Self {
            change,
            follows_another,
            lossy: view.lossy,
        }
    }
}

impl Successions {
    /// Notes that this node has begun a takeover by sealing (refusing for good) the view `seal`. `evidence` says how it
    /// knows that the old Primary has stopped.
    pub fn note_sealed(&mut self, resource: ResourceId, seal: ViewNumber, evidence: Evidence) {
        match evidence {
            Evidence::HandedOver => self.handed_over.insert(resource, seal),
            Evidence::Fenced | Evidence::Silence => self.handed_over.remove(&resource),
        };
    }

    /// Notes a view that was committed, by whichever node. `me` is this node.
    pub fn note_view(&mut self, resource: ResourceId, view: &View, me: NodeId) {
        let succession = Succession::of(view);
        if view.primary != me || view.cause == ViewCause::Ended {
            self.unserved.remove(&resource);
        } else if succession.change != PrimaryChange::None {
            self.unserved.insert(resource, succession);
        }
    }

    /// Notes the activation in `view`, and returns what came before it.
    pub fn activate(&mut self, resource: ResourceId, view: &View) -> (Succession, Predecessor) {
        let own = Succession::of(view);
        let succession = match self.unserved.remove(&resource) {
            Some(earlier) if own.change == PrimaryChange::None => Succession {
                // The guest waits for the start delay, as it does whenever a Primary resumes.
                change: PrimaryChange::Unplanned,
                follows_another: earlier.follows_another,
                lossy: earlier.lossy || own.lossy,
            },
            _ => own,
        };
        // A node hands over only when its guest has ended, and it can start it again only in a later view.
        let handed_over = self.handed_over.remove(&resource);
        let follows_handover = handed_over.map(ViewNumber::next) == Some(view.number)
            && view.cause == ViewCause::TookOver;
        let predecessor = match succession.change {
            PrimaryChange::Planned => Predecessor::Ended,
            PrimaryChange::Unplanned if follows_handover => Predecessor::Ended,
            PrimaryChange::Unplanned => Predecessor::Silent,
            PrimaryChange::None if view.in_sync.contains(view.primary.peer()) => Predecessor::None,
            PrimaryChange::None => Predecessor::LeftOut,
        };
        (succession, predecessor)
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::{DataGeneration, InSync, VoterSet};

    use super::*;

    const RESOURCE: ResourceId = ResourceId(1);

    fn view(number: u64, cause: ViewCause) -> View {
        View {
            number: ViewNumber(number),
            primary: NodeId::B,
            in_sync: InSync::only(NodeId::B),
            data_generation: DataGeneration(1),
            replicas: [None; 2],
            voters: VoterSet::default(),
            size_blocks: 256,
            held: false,
            lossy: false,
            forced: false,
            cause,
        }
    }

    /// B learns views with these causes, and is activated in the last one.
    fn after(known: &mut Successions, causes: &[ViewCause]) -> (PrimaryChange, bool) {
        let views: Vec<_> = causes.iter().map(|cause| view(7, *cause)).collect();
        for view in &views {
            known.note_view(RESOURCE, view, NodeId::B);
        }
        let (found, _) = known.activate(RESOURCE, views.last().unwrap());
        (found.change, found.follows_another)
    }

    #[test]
    fn only_the_view_that_follows_a_handover_knows_that_the_old_guest_has_ended() {
        use {Evidence::*, Predecessor::*, ViewCause::Forced, ViewCause::TookOver};
        for (evidence, number, cause, wanted) in [
            (HandedOver, 8, TookOver, Ended),
            (HandedOver, 9, TookOver, Silent),
            (HandedOver, 8, Forced, Silent),
            (Silence, 8, TookOver, Silent),
        ] {
            let mut known = Successions::default();
            known.note_sealed(RESOURCE, ViewNumber(7), evidence);
            let (_, found) = known.activate(RESOURCE, &view(number, cause));
            assert_eq!(found, wanted, "{evidence:?} {number} {cause:?}");
        }
    }

    #[test]
    fn a_change_of_the_primary_counts_for_the_first_activation_after_it() {
        let (recovered, none) = (ViewCause::Recovered, (PrimaryChange::None, false));
        for (cause, change, follows) in [
            (ViewCause::Founded, PrimaryChange::Planned, false),
            (ViewCause::Claimed, PrimaryChange::Planned, true),
            (ViewCause::TookOver, PrimaryChange::Unplanned, true),
            (ViewCause::Forced, PrimaryChange::Unplanned, false),
        ] {
            let known = &mut Successions::default();
            assert_eq!(after(known, &[cause]), (change, follows));
            assert_eq!(after(known, &[recovered]), none, "it has served since");
            let late = (PrimaryChange::Unplanned, follows);
            assert_eq!(after(known, &[cause, recovered]), late);
            assert_eq!(after(known, &[cause, ViewCause::Held, recovered]), late);
            assert_eq!(after(known, &[recovered]), none);
        }
    }
}
