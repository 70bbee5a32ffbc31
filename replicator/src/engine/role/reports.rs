//! Remembers what the replication engine has last reported to the quorum controller, so that each change is reported
//! exactly once.
//!
//! The controller decides on promotions and on dropping a replica from the in-sync set. It needs the *facts* about the
//! local replica ([`ReplicaFacts`]), and to know when the peer is *lost*, that is, when guests wait for a peer that is
//! unreachable or not up to date. A *mark* is a bit in the dirty bitmap.
//!
//! An *activation* lasts from a node's promotion to Primary until it steps down or restarts.

use crate::engine::disk::LocalDisk;
use crate::engine::{Action, Event, Outbox, ReplicaFacts};
use crate::types::Instant;

/// The last reports about the replica and the peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reports {
    peer_lost: bool,
    /// Since when this Primary has had marks without a break; `None` if it has none, or is not Primary. It is not
    /// reported to the controller: the status uses it to show for how long the peer has lacked acknowledged writes.
    marked_since: Option<Instant>,
    facts: Option<ReplicaFacts>,
}

impl Reports {
    /// Reports the facts about the replica if they have changed; `None`: none is attached.
    pub(super) fn tell_facts(&mut self, facts: Option<ReplicaFacts>, out: &mut Outbox) {
        if facts != self.facts
            && let Some(facts) = facts
        {
            out.push(Action::Event(Event::Replica(facts)));
        }
        self.facts = facts;
    }

    /// Whether the last report (its fact `unclean`) still agrees with `disk` on whether any block is marked. If not,
    /// the engine must not skip its reporting step, as it otherwise does during plain reads and writes.
    pub(crate) fn knows_of_marks(&self, disk: &LocalDisk) -> bool {
        self.facts.map(|facts| facts.unclean) == disk.replica().map(|it| !it.bitmap.is_empty())
    }

    /// Whether the last report said that the local disk may be hanging. The controller then waits for another report.
    pub(crate) fn has_told_doubt(&self) -> bool {
        self.facts.is_some_and(|facts| facts.doubtful)
    }

    /// Reports when the peer becomes `lost`, and when a lost one `is_equal` again, that is, has the same data.
    ///
    /// `PeerBack` tells the controller that the peer may stay in the in-sync set. So it is not sent if guests stop
    /// waiting for another reason, for example because the peer was dropped or this node has stepped down. `peer_lost`
    /// is cleared all the same, so that the next loss is reported.
    pub(super) fn tell_peer(&mut self, lost: bool, is_equal: bool, out: &mut Outbox) {
        if lost && !self.peer_lost {
            out.push(Action::Event(Event::PeerLost));
        }
        if self.peer_lost && is_equal {
            out.push(Action::Event(Event::PeerBack));
        }
        self.peer_lost = lost;
    }

    /// Forgets that the peer was reported as lost, so that a new activation reports it again.
    pub(super) fn forget_peer(&mut self) {
        self.peer_lost = false;
    }

    /// Notes whether this is a Primary with marks. The engine calls this in its reporting step. That runs as soon as
    /// the first mark is set or the last one is cleared (see [`Self::knows_of_marks`]), so `now` is the time of the
    /// change.
    pub(super) fn note_marks(&mut self, now: Instant, has_marks: bool) {
        self.marked_since = has_marks.then(|| self.marked_since.unwrap_or(now));
    }

    pub(crate) fn marked_since(&self) -> Option<Instant> {
        self.marked_since
    }
}
