//! When a Primary that has lost its cache may serve without a peer that may have kept more (R17).
//!
//! Only if it proposes that view after it has run for one grant and 5 s, by its own clock, without a new beacon of that
//! peer. The time in which it was dead does not count, and the excuse holds only for the writes before that view.

use replicator::types::{NodeId, View};
use twinblk_quorum::controller::Datagram;
use twinblk_quorum::controller::wire::message::Part;

use crate::clock::{SECS, SimTime, nanos};

use super::World;

/// A node that may have lost writes waits that much longer than a grant for a silent peer.
pub(super) const KEPT_GRACE: u64 = 5 * SECS;

#[derive(Debug, Default)]
pub(super) struct Patience {
    /// For each node: when its process started.
    started_at: [SimTime; 3],
    /// For each node: incarnation and number of the newest beacon that this process has of its peer, and when it came.
    heard: [Option<((u32, u64), SimTime)>; 3],
    /// For each node: the view that it proposed after the whole wait, until that is decided.
    pub(super) waited_for: [Option<View>; 3],
}

impl Patience {
    pub(super) fn note_start(&mut self, node: NodeId, now: SimTime) {
        (self.started_at[node.index()], self.heard[node.index()]) = (now, None);
    }

    /// A datagram reaches the process of `node`.
    pub(super) fn note_received(&mut self, node: NodeId, datagram: &Datagram, now: SimTime) {
        let header = &datagram.header;
        let tells = |it: &Part| matches!(it, Part::Beacon { entries, .. } if !entries.is_empty());
        let (heard, number) = (
            &mut self.heard[node.index()],
            (header.incarnation, header.seq),
        );
        let is_new = heard.is_none_or(|(newest, _)| number > newest);
        if header.from.is_data() && is_new && datagram.parts.iter().any(tells) {
            *heard = Some((number, now));
        }
    }
}

impl World {
    /// The node sends a datagram.
    pub(super) fn note_proposal(&mut self, node: NodeId, datagram: &Datagram) {
        if !self.nodes[node.index()].tainted {
            return;
        }
        for part in &datagram.parts {
            if let Part::Accept { view, .. } = part
                && (view.lossy && view.primary == node)
                && self.has_waited(node)
            {
                self.patience.waited_for[node.index()] = Some(*view);
            }
        }
    }

    fn has_waited(&self, node: NodeId) -> bool {
        let started_at = self.patience.started_at[node.index()];
        let heard_at = self.patience.heard[node.index()].map_or(started_at, |(_, at)| at);
        // What arrives from a dead peer is a recording.
        let peer = &self.nodes[node.peer().index()];
        let since = match peer.process {
            Some(_) => heard_at,
            None => heard_at.min(peer.down_since).max(started_at),
        };
        let clock = self.nodes[node.index()].clock;
        let waited = clock.read(self.now).since(clock.read(since));
        nanos(waited) >= nanos(self.timing().grant) + KEPT_GRACE
    }

    /// Whether `view` is decided just now, and its Primary has waited for this node for as long as it must. It then
    /// serves like any disk after a power cut.
    pub(super) fn is_done_without(&self, node: NodeId, view: &View) -> bool {
        view.primary != node && self.patience.waited_for[view.primary.index()] == Some(*view)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::MILLIS;

    #[test]
    fn only_the_time_of_a_running_primary_counts_and_a_grant_is_part_of_the_wait() {
        let mut world = World::quiet(Vec::new());
        let started_at = SimTime(60 * SECS);
        world.patience.note_start(NodeId::A, started_at);
        for (millis, has_waited) in [(0, false), (5500, false), (5800, true)] {
            world.now = started_at.plus(millis * MILLIS);
            assert_eq!(world.has_waited(NodeId::A), has_waited, "{millis}");
        }
    }
}
