//! What would happen to a resource if another node died now: a dry run of the same checks that would decide it, on
//! the live state.

use core::time::Duration;

use crate::controller::output::Blocker;

/// What would happen to the resource on the node that was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The present Primary goes on, and its guests notice nothing.
    Unaffected,
    /// This node goes on serving. Guests wait until the dead peer is removed from the view.
    GoesOn {
        /// How long they wait, roughly.
        after: Duration,
    },
    /// This node is Primary, but could not remove the dead peer from the view: its guests wait.
    Held {
        /// Why not.
        blocker: Blocker,
    },
    /// This node is Primary, but its disk failed or is in doubt: nothing is left without the peer's.
    NoData,
    /// This node would serve the resource.
    ServesHere {
        /// After this time, roughly.
        after: Duration,
    },
    /// No node would serve the resource, as far as this one knows.
    NobodyServes {
        /// Why this node would not; never empty.
        blockers: Vec<Blocker>,
    },
}
