//! The result of a failover dry run: what would happen to a resource on this node if another node died now. It lets an
//! operator learn beforehand that, for example, with the arbitrator down the death of the Primary would stop the
//! guests.
//!
//! `Resource::fate` computes it from the live state, with the same checks that would decide the real failover. The
//! *view* is the voters' record of the Primary and the in-sync replicas; a Primary needs a majority to remove a dead
//! peer from it.

use core::time::Duration;

use crate::controller::output::Blocker;

/// What would happen to the resource on the node that was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The present Primary continues to serve, and its guests notice nothing.
    Unaffected,
    /// This node continues to serve. Its guests' I/O stalls until the dead peer is removed from the view.
    GoesOn {
        /// How long they wait, roughly.
        after: Duration,
    },
    /// This node is Primary, but could not remove the dead peer from the view, so its guests' I/O would stay suspended.
    Held {
        /// The reason why the peer could not be removed.
        blocker: Blocker,
    },
    /// This node is Primary, but its own disk has failed, hangs or is not in sync: without the peer no usable copy is
    /// left.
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
