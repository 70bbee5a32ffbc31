//! The Primary's account of the writes that it has sent: what the peer has yet to acknowledge or flush, and how far
//! guests are ahead of it. New requests wait at admission (the *gate*) while one of these totals is at its limit.
//!
//! A write is *unretired* until both disks have flushed it. If the connection (the *session*) ends before that, its
//! blocks are marked in the dirty bitmap, so no difference is ever untracked (promise 4 in docs/dev/rules.md).
//!
//! A guest can be answered before the peer has completed its write in two ways: *ahead*, under protocols A and B, or
//! *trailing*, while the peer is being resynced and is not needed for an answer.
//!
//! A *turn* is a group of writes that the peer may run in parallel under protocols A and B. An *epoch* is the writes
//! between two barriers; they are *retired* once both disks have flushed them.

use super::unretired::Unretired;
use super::write_order::{Turn, Turns};
use crate::engine::Engine;
use crate::engine::disk::LocalDisk;
use crate::engine::request::pending_write::WriteTotals;
use crate::protocol::DataKind;
use crate::types::{BlockRange, Instant, WriteEpoch};

/// What the peer has yet to complete, or to make durable.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteLog {
    /// Which writes the peer may carry out together under protocols A and B, without reordering dependent ones.
    turns: Turns,
    /// Bytes of writes acknowledged under protocols A and B that the peer may not have on its disk.
    ahead_bytes: u64,
    /// Payloads of acknowledged writes that a peer which is not in sync has not completed. They stay in memory.
    trailing_bytes: u64,
    /// A session under protocol A ended with acknowledged writes on their way: only this disk may have them.
    ahead_lost: bool,
    /// Writes the peer has not acknowledged in this session.
    owed_acks: usize,
    /// The ranges of the writes that were sent, and that both disks have not flushed yet.
    unretired: Unretired,
    last_write: Instant,
}

impl WriteLog {
    /// A write is submitted, and also sent to the peer if `is_sent`. Returns its turn, and whether it opens that turn.
    pub(crate) fn begin_write(&mut self, now: Instant, is_sent: bool) -> (Turn, bool) {
        self.last_write = now;
        if self.owed_acks == 0 {
            // The peer owes nothing, so all turns count as completed, including those of a session that has ended.
            self.turns.note_completed(self.turns.newest());
        }
        let is_first = is_sent && self.turns.begins_next();
        (self.turns.newest(), is_first)
    }

    pub(crate) fn record_sent(&mut self, epoch: WriteEpoch, range: BlockRange, kind: &DataKind) {
        self.owed_acks += 1;
        self.unretired.push(self.last_write, epoch, range, kind);
    }

    /// A write of an earlier session is sent again.
    pub(crate) fn record_resent(&mut self) {
        self.owed_acks += 1;
    }

    /// The peer has completed a write of `turn`.
    pub(crate) fn record_acked(&mut self, turn: Turn) {
        self.turns.note_completed(turn);
        self.owed_acks -= 1;
    }

    /// The peer's disk has failed to take a write.
    pub(crate) fn record_refused(&mut self) {
        self.owed_acks -= 1;
    }

    /// The session has ended, and the peer will answer nothing more. `ahead_lost`: some writes that were acknowledged
    /// to guests may never have reached the peer.
    pub(crate) fn lose_session(&mut self, ahead_lost: bool) {
        self.owed_acks = 0;
        self.ahead_lost |= ahead_lost;
    }

    /// Notes that a guest was answered under protocol A or B before the peer has completed the write.
    pub(crate) fn answer_ahead(&mut self, turn: Turn, bytes: u64) {
        self.turns.note_answer(turn);
        self.ahead_bytes += bytes;
    }

    pub(crate) fn release_ahead(&mut self, bytes: u64) {
        self.ahead_bytes -= bytes;
    }

    /// A guest was answered before a resyncing peer has completed the write. With a `turn`, later writes must not
    /// overtake this one on the peer's disk.
    pub(crate) fn answer_trailing(&mut self, turn: Option<Turn>, bytes: u64) {
        if let Some(turn) = turn {
            self.turns.note_answer(turn);
        }
        self.trailing_bytes += bytes;
    }

    pub(crate) fn release_trailing(&mut self, bytes: u64) {
        self.trailing_bytes -= bytes;
    }

    /// The next write must wait at the peer for all that were sent.
    pub(crate) fn close_turn(&mut self) {
        self.turns.close();
    }

    /// Removes and returns the oldest unretired write, if its epoch is not newer than `epoch`.
    pub(crate) fn retire_next(&mut self, epoch: WriteEpoch) -> Option<BlockRange> {
        self.unretired.pop_up_to(epoch)
    }

    /// Whether only this disk may have some acknowledged writes of an earlier session.
    pub(crate) fn ahead_lost(&self) -> bool {
        self.ahead_lost
    }

    pub(crate) fn set_ahead_lost(&mut self, lost: bool) {
        self.ahead_lost = lost;
    }

    pub(crate) fn owes_acks(&self) -> bool {
        self.owed_acks > 0
    }

    pub(crate) fn ahead_bytes(&self) -> u64 {
        self.ahead_bytes
    }

    pub(super) fn trailing_bytes(&self) -> u64 {
        self.trailing_bytes
    }

    pub(crate) fn last_write(&self) -> Instant {
        self.last_write
    }

    /// When guests count as idle, if no further write comes.
    pub(crate) fn idle_at(&self) -> Instant {
        self.last_write.plus(Engine::IDLE_ROUND_AFTER)
    }

    /// Whether new writes must wait at the gate until the peer has done more.
    pub(crate) fn is_full(&self) -> bool {
        self.unretired.is_full()
            || self.ahead_bytes >= Engine::AHEAD_BYTES_MAX
            || self.trailing_bytes >= Engine::TRAILING_BYTES_MAX
    }

    /// Whether so many turns are outstanding at the peer that new writes should wait.
    pub(crate) fn owes_many_turns(&self) -> bool {
        self.turns.are_many() && self.owes_acks()
    }

    /// The blocks of each unretired write.
    pub(crate) fn unretired(&self) -> impl Iterator<Item = BlockRange> {
        self.unretired.ranges()
    }

    pub(crate) fn unretired_len(&self) -> usize {
        self.unretired.len()
    }

    /// Blocks of the unretired writes with data, up to and including `epoch`.
    pub(crate) fn unretired_data_blocks(&self, epoch: WriteEpoch) -> u64 {
        self.unretired.data_blocks(epoch)
    }

    /// Whether there are enough unretired writes for a flush round.
    pub(crate) fn unretired_is_long(&self) -> bool {
        self.unretired.is_long()
    }

    /// Whether zeroes must wait until a round has ended.
    pub(crate) fn unretired_is_full_for_zeroes(&self) -> bool {
        self.unretired.is_full_for_zeroes()
    }

    /// Marks what the peer has not made durable, when a session or activation ends and before anything is
    /// acknowledged without the peer (R21).
    pub(crate) fn mark_unretired(&mut self, disk: &mut LocalDisk) {
        while let Some(range) = self.unretired.pop_up_to(WriteEpoch(u64::MAX)) {
            crate::rare!("what the peer may lack is marked (R21)");
            disk.mark_dirty(range);
        }
    }

    pub(crate) fn check_invariants(&self, writes: &WriteTotals) {
        assert_eq!(self.owed_acks, writes.awaiting_peer);
        assert_eq!(self.ahead_bytes, writes.ahead_bytes);
        assert_eq!(self.trailing_bytes, writes.trailing_bytes);
        self.unretired.check_invariants();
    }
}
