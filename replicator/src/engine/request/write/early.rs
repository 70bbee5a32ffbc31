//! Writes that were answered while the peer still works on them.

use super::{AnsweredEarly, Leg};
use crate::engine::{Engine, Memory, Outbox};
use crate::types::Instant;
use crate::types::slab::Key;

impl Engine {
    /// Releases the lock of a write that was answered ahead of the peer. The guest may now write the same blocks
    /// again: here this write has ended, and on the peer the next write begins after it.
    pub(super) fn answer_ahead(&mut self, key: Key, out: &mut Outbox) {
        let now = self.now;
        let Some(write) = self.writes.get_mut(key) else {
            return;
        };
        let (ticket, len) = (write.ticket, write.range.len().0);
        if let Some(submitted) = &mut write.submitted {
            submitted.answered_early = AnsweredEarly::Ahead { since: now };
            self.write_log.answer_ahead(submitted.turn, len);
        }
        self.congestion.note_late(self.now, len);
        self.release_lock(ticket, out);
    }

    /// Releases the lock of a write that was answered although a resyncing peer has not written its blocks yet.
    /// Later writes and resync reads reach the peer after this one, on the same stream. Before the view counts on
    /// the peer, a barrier covers the write (R19).
    ///
    /// If no block is marked, the peer has a whole, if old, copy that an operator may come to need. It must stay
    /// a prefix of the acknowledged writes, as under protocols A and B.
    pub(super) fn note_trailing(&mut self, key: Key, out: &mut Outbox) {
        let is_whole = self.disk.dirty_blocks() == 0;
        if let Some(write) = self.writes.get_mut(key)
            && let Some(submitted) = &mut write.submitted
        {
            submitted.answered_early = AnsweredEarly::Trailing;
            let turn = is_whole.then_some(submitted.turn);
            let (ticket, len) = (write.ticket, write.range.len().0);
            self.write_log
                .answer_trailing(turn, write.content.payload_len());
            self.congestion.note_late(self.now, len);
            self.release_lock(ticket, out);
        }
    }

    /// Adds the writes that have begun, by whom they are held for.
    pub(crate) fn count_writes(&self, memory: &mut Memory) {
        for (_, write) in self.writes.iter() {
            let edges = write.edge.iter().flatten().map(|it| it.len() as u64);
            let len = write.content.payload_len() + edges.sum::<u64>();
            memory.writes += usize::from(write.repair.is_none());
            memory.write_bytes += len;
            match write.submitted.map(|it| it.answered_early) {
                Some(AnsweredEarly::Ahead { .. }) => memory.ahead_bytes += len,
                Some(AnsweredEarly::Trailing) => memory.trailing_bytes += len,
                _ if self.requests.get(write.request).is_some() => memory.guest_bytes += len,
                _ => {}
            }
        }
    }

    /// When the oldest write was answered that is not known to be on the peer's disk.
    pub(crate) fn ahead_since(&self) -> Option<Instant> {
        if self.write_log.ahead_bytes() == 0 {
            return None;
        }
        let pending = self.writes.iter().filter_map(|(_, write)| write.submitted);
        pending
            .filter(|submitted| submitted.peer == Leg::Pending)
            .filter_map(|submitted| match submitted.answered_early {
                AnsweredEarly::Ahead { since } => Some(since),
                AnsweredEarly::No | AnsweredEarly::Trailing => None,
            })
            .min()
    }
}
