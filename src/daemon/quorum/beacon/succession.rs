//! Finds out how the Primary changes with an activation, which decides what becomes of its guest. Pure.
//!
//! Usually the view of the activation says so. But a node serves only after a commit of its own (R8). If the other node
//! has finished its takeover for it, it serves one view later, and that one only says that it serves again.

use std::collections::BTreeMap;

use replicator::types::{NodeId, ResourceId, View, ViewCause, ViewNumber};

use crate::controller::Evidence;
use crate::daemon::state::hook_state::Predecessor;
use crate::guests::PrimaryChange;

/// What came before an activation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Succession {
    pub(super) change: PrimaryChange,
    /// The other node was the Primary before.
    pub(super) follows_another: bool,
    /// Acknowledged writes may be missing.
    pub(super) lossy: bool,
}

/// Views that have made this node the Primary of record, and after which it has not served yet.
#[derive(Debug, Default)]
pub(super) struct Successions(BTreeMap<ResourceId, Succession>);

/// The views that the other node has handed over, and that this node has sealed for that reason.
#[derive(Debug, Default)]
pub(super) struct HandOvers(BTreeMap<ResourceId, ViewNumber>);

impl HandOvers {
    /// Notes that a takeover from the view `seal` has begun.
    pub(super) fn note_sealed(
        &mut self,
        resource: ResourceId,
        seal: ViewNumber,
        evidence: Evidence,
    ) {
        match evidence {
            Evidence::HandedOver => self.0.insert(resource, seal),
            Evidence::Fenced | Evidence::Silence => self.0.remove(&resource),
        };
    }

    /// What became of the other host's guest before this node was activated in `view`. A node hands over only when its
    /// guest has ended, and it can start it again only in a later view.
    pub(super) fn take(
        &mut self,
        resource: ResourceId,
        view: &View,
        change: PrimaryChange,
    ) -> Predecessor {
        let follows = self.0.remove(&resource).map(ViewNumber::next) == Some(view.number);
        match change {
            PrimaryChange::Planned => Predecessor::Ended,
            PrimaryChange::Unplanned if follows && view.cause == ViewCause::TookOver => {
                Predecessor::Ended
            }
            PrimaryChange::Unplanned => Predecessor::Silent,
            PrimaryChange::None if view.in_sync.contains(view.primary.peer()) => Predecessor::None,
            PrimaryChange::None => Predecessor::LeftOut,
        }
    }
}

impl Succession {
    fn of(view: &View) -> Self {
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
    /// Notes a view that was committed, by whichever node. `me` is this node.
    pub(super) fn note_view(&mut self, resource: ResourceId, view: &View, me: NodeId) {
        let succession = Succession::of(view);
        if view.primary != me || view.cause == ViewCause::Ended {
            self.0.remove(&resource);
        } else if succession.change != PrimaryChange::None {
            self.0.insert(resource, succession);
        }
    }

    /// What came before the activation in `view`.
    pub(super) fn take(&mut self, resource: ResourceId, view: &View) -> Succession {
        let own = Succession::of(view);
        match self.0.remove(&resource) {
            Some(earlier) if own.change == PrimaryChange::None => Succession {
                // Its guest waits for κ, as after any other Recover.
                change: PrimaryChange::Unplanned,
                follows_another: earlier.follows_another,
                lossy: earlier.lossy || own.lossy,
            },
            _ => own,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::report::status;

    const RESOURCE: ResourceId = ResourceId(1);

    /// B learns these views, and is activated in the last one.
    fn after(known: &mut Successions, views: &[(NodeId, ViewCause)]) -> (PrimaryChange, bool) {
        let mut view = status::tests::view();
        for (primary, cause) in views {
            (view.primary, view.cause) = (*primary, *cause);
            known.note_view(RESOURCE, &view, NodeId::B);
        }
        let found = known.take(RESOURCE, &view);
        (found.change, found.follows_another)
    }

    #[test]
    fn only_the_view_that_follows_a_handover_knows_that_the_old_guest_has_ended() {
        for (evidence, number, cause, wanted) in [
            (
                Evidence::HandedOver,
                8,
                ViewCause::TookOver,
                Predecessor::Ended,
            ),
            (
                Evidence::HandedOver,
                9,
                ViewCause::TookOver,
                Predecessor::Silent,
            ),
            (
                Evidence::HandedOver,
                8,
                ViewCause::Forced,
                Predecessor::Silent,
            ),
            (
                Evidence::Silence,
                8,
                ViewCause::TookOver,
                Predecessor::Silent,
            ),
        ] {
            let mut view = status::tests::view();
            (view.number, view.cause) = (ViewNumber(number), cause);
            let mut known = HandOvers::default();
            known.note_sealed(RESOURCE, ViewNumber(7), evidence);
            let found = known.take(RESOURCE, &view, PrimaryChange::Unplanned);
            assert_eq!(found, wanted, "{evidence:?} {number} {cause:?}");
        }
    }

    #[test]
    fn a_change_of_the_primary_counts_for_the_first_activation_after_it() {
        let recovered = (NodeId::B, ViewCause::Recovered);
        let none = (PrimaryChange::None, false);
        for (cause, change, follows) in [
            (ViewCause::Founded, PrimaryChange::Planned, false),
            (ViewCause::Claimed, PrimaryChange::Planned, true),
            (ViewCause::TookOver, PrimaryChange::Unplanned, true),
            (ViewCause::Forced, PrimaryChange::Unplanned, false),
        ] {
            let (known, came) = (&mut Successions::default(), (NodeId::B, cause));
            assert_eq!(after(known, &[came]), (change, follows));
            assert_eq!(after(known, &[recovered]), none, "it has served since");
            let late = (PrimaryChange::Unplanned, follows);
            assert_eq!(after(known, &[came, recovered]), late);
            let held = (NodeId::B, ViewCause::Held);
            assert_eq!(after(known, &[came, held, recovered]), late);
            assert_eq!(after(known, &[recovered]), none);
        }
    }
}
