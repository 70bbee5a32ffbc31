//! Which replicas may lack acknowledged writes, because what was only in a cache or a process is gone.
//!
//! The verdict excuses missing writes only while no replica that counts has all of them, which is what the failure
//! model promises. A replica that lost something gets it again from the other one; until that is certain, it does not
//! vouch for anything.

use std::time::Instant;

use testkit::cluster::{A, B};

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
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use testkit::clock::now;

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
