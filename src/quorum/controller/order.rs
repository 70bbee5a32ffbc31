//! The result of an operator's command (an *order*, such as `primary`, `move` or `down`) to the controller, which
//! decides which node serves a replicated resource.
//!
//! A command may have to wait, so it ends later with [`Done`] or an [`OrderRefusal`]. For example, `primary` on a node
//! that reaches no other voter waits for a quorum until its deadline, and then ends as `Blocked`, with the reason. A
//! *view* is the voters' numbered record of which node is Primary and which replicas are in sync.

use core::time::Duration;

use replicator::types::ViewNumber;

use super::output::Blocker;

/// A command was carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {
    /// Nothing had to be done.
    pub already: bool,
    /// The newest committed view known at that time; 0 if the resource never had a Primary.
    pub view: ViewNumber,
}

/// Why a command has not succeeded. Unless it is [`Self::Undecided`], it has no effect: any steps that it had begun
/// were undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderRefusal {
    /// The resource is not configured on this node.
    UnknownResource,
    /// Another command for the resource is being carried out.
    Busy,
    /// A later command for the resource replaced it.
    Superseded,
    /// The command cannot be carried out now: either waiting does not help, or it timed out.
    Blocked {
        /// The reasons; never empty.
        blockers: Vec<Blocker>,
        /// How long the command waited; zero if it was refused at once.
        waited: Duration,
    },
    /// The command has ended without a result, and may still take effect: a voter may have accepted its view, or the
    /// voter store may still write its record. Repeating it is safe.
    Undecided {
        /// Why it has not succeeded so far; never empty.
        blockers: Vec<Blocker>,
        /// How long the command waited.
        waited: Duration,
    },
}

impl OrderRefusal {
    /// Whether waiting may remove all of its reasons.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Blocked { blockers, .. } if blockers.iter().all(Blocker::may_clear_by_waiting))
    }
}

impl Blocker {
    /// Whether a command gets past this reason if nothing else goes wrong. That includes the hook `pre-promote`, since
    /// each command asks it anew.
    pub fn ends_by_itself(&self) -> bool {
        matches!(
            self,
            Self::LeaseWait { .. }
                | Self::HeadStart { .. }
                | Self::AfterOutage { .. }
                | Self::HookAsked
                | Self::HookRefused
                | Self::Undecided
                | Self::Leaving
                | Self::AwaitsPeer
                | Self::NotInSync { returns: true, .. }
                | Self::PeerNotInSync { returns: true, .. }
        )
    }
}
