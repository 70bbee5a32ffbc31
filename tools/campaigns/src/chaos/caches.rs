//! Which replicas may lack acknowledged writes, because what was only in a cache or a process is gone.
//!
//! The verdict excuses missing writes only while no replica that counts has all of them, which is what the failure
//! model promises. A replica that lost something gets it again from the other one; until that is certain, it does not
//! vouch for anything.

use std::time::Instant;

use replicator::types::{ReplicationProtocol, ReplicationState};
use testkit::clock::now;
use testkit::cluster::{A, B, Cluster, Fault, both_up_to_date, peer_volume};
use testkit::error::Result;
use testkit::writer::Writer;
use twinblk_api::Status;

use super::plan::Plan;

/// Since when each replica may lack something; `None` if it has everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Lacking([Option<Instant>; 2]);

impl Lacking {
    /// What this node had only in a cache or its process is gone. Nothing changes for the arbitrator.
    pub(super) fn note_loss(&mut self, node: usize, at: Instant) {
        if let Some(since) = self.0.get_mut(node) {
            *since = Some(at);
        }
    }

    /// This node is started again. What it answered before that proves nothing.
    pub(super) fn note_start(&mut self, node: usize, at: Instant) {
        if let Some(Some(since)) = self.0.get_mut(node) {
            *since = at;
        }
    }

    /// A guest was answered by this node. So it serves, and has everything that is left.
    pub(super) fn note_answer(&mut self, node: usize, at: Instant) {
        if let Some(since) = self.0.get_mut(node) {
            *since = since.filter(|since| at <= *since);
        }
    }

    pub(super) fn is_any(self) -> bool {
        self != Self::default()
    }

    /// Whether one of the replicas that count has everything.
    pub(super) fn is_all_kept(self, in_sync: [bool; 2]) -> bool {
        [A, B]
            .into_iter()
            .any(|node| in_sync[node] && self.0[node].is_none())
    }

    /// Finds out whether replicas that lost something have it again.
    pub(super) fn refresh(&mut self, cluster: &Cluster, writer: &Writer) {
        let last = writer.progress().last;
        // The last answers of a dead node may have been read after its death.
        if let Some((at, node)) = last.filter(|(_, node)| !cluster.is_killed(*node)) {
            self.note_answer(node, at);
        }
        if self.is_any()
            && let [Some(a), Some(b)] = [A, B].map(|node| cluster.query_status(node))
            && (both_up_to_date(&a) || both_up_to_date(&b))
            && is_mirrored(&a)
            && is_mirrored(&b)
        {
            *self = Self::default();
        }
    }

    /// Under protocols A and B the process of a Secondary may have held acknowledged writes that its disk never got. What
    /// a Primary acknowledged is at least in the cache of its own disk.
    pub(super) fn note_deaths(&mut self, nodes: &[usize], plan: &Plan, writer: &Writer) {
        let secondary = A + B - writer.serving();
        if plan.protocol != ReplicationProtocol::C && nodes.contains(&secondary) {
            self.note_loss(secondary, now());
        }
    }

    /// This fault has just begun. If no replica that counts has kept everything, the journal says so.
    pub(super) fn note_fault(
        &mut self,
        fault: &Fault,
        plan: &Plan,
        cluster: &Cluster,
        writer: &Writer,
    ) -> Result<()> {
        let was_kept = self.is_all_kept([true; 2]);
        self.note_deaths(fault.victims(), plan, writer);
        // The Primary has lost its power before, and now the Secondary what it had received.
        let mut is_lost = was_kept && !self.is_all_kept([true; 2]);
        // Under protocol B a killed node is made equal block by block while the view counts on it.
        if matches!(fault, Fault::PowerCut(_)) || plan.protocol == ReplicationProtocol::B {
            for node in fault.victims() {
                writer.note_disorder(*node);
            }
        }
        if let Fault::PowerCut(nodes) = fault {
            nodes.iter().for_each(|node| self.note_loss(*node, now()));
            is_lost |= !self.is_all_kept(crate::in_sync(cluster));
        }
        if is_lost {
            // Either replica may become a copy of one with holes.
            writer.note_disorder(A);
            writer.note_disorder(B);
            writer.note_caches_lost()?;
        }
        Ok(())
    }
}

/// Whether writes are mirrored, and nothing else has to be copied.
fn is_mirrored(status: &Status) -> bool {
    peer_volume(status).is_some_and(|peer| peer.replication == ReplicationState::Established)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const BOTH: [bool; 2] = [true, true];

    #[test]
    fn writes_are_lost_only_with_the_last_replica_that_counts() {
        let at = now();
        let mut lacking = Lacking::default();
        lacking.note_loss(B, at);
        assert!(lacking.is_all_kept(BOTH) && lacking.is_all_kept([true, false]));
        assert!(!lacking.is_all_kept([false, true]), "it was the only one");
        lacking.note_loss(A, at);
        assert!(!lacking.is_all_kept(BOTH));
    }

    #[test]
    fn who_serves_since_its_start_has_everything() {
        let begun = now();
        let after = |millis| begun + Duration::from_millis(millis);
        let mut lacking = Lacking::default();
        lacking.note_start(A, begun);
        assert!(!lacking.is_any(), "a mere start loses nothing");
        lacking.note_loss(A, begun);
        lacking.note_start(A, after(20));
        lacking.note_answer(A, after(10));
        assert!(lacking.is_any(), "that was before its start");
        lacking.note_answer(B, after(30));
        assert!(lacking.is_any(), "that was the other one");
        lacking.note_answer(A, after(30));
        assert!(!lacking.is_any());
    }
}
