//! Keeps dependent writes in order on the peer's disk when guests are answered before the peer has their writes: under
//! protocols A and B, or while the peer is being resynced.
//!
//! A write that a guest makes after an answer must not reach the peer's disk before the write that was answered (F4 in
//! docs/dev/rules.md). So the Primary groups writes into *turns*. The peer runs the writes of one turn in parallel, and
//! begins a turn when all earlier ones are complete (`PeerOrder` in `secondary.rs`).
//!
//! Only the answer to a write of the newest turn ends that turn: writes of older ones come first anyway. DRBD ends
//! its epochs by the same rule. If every answer ended a turn, a guest that keeps 32 writes in flight would get turns of
//! one, since it makes each write after some answer; the peer's disk would then do one at a time.

/// Number of a turn, as counted by the Primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Turn(u64);

/// The turn that writes are sent in.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Turns {
    newest: Turn,
    /// The next write opens a new turn, and does not join `newest`.
    is_closed: bool,
    /// The peer has completed all turns before this one.
    of_peer: Turn,
    /// Number of turns that the peer has not completed, capped at [`Self::AHEAD_MAX`]. Under protocol A there may have
    /// been more. With the cap, guests go on as soon as the peer completes one turn, and do not wait for the whole
    /// excess.
    owed: u64,
}

impl Turns {
    /// Most turns by which guests may be ahead of the peer under protocol B, or while the peer is not in sync. A flush,
    /// a takeover, and the first write after the peer is in sync again wait for all these turns. Each turn takes as
    /// long as its slowest write, so on rotating disks this many take about a second. A FLUSH that arrives just after
    /// another has begun waits twice that long.
    pub(crate) const AHEAD_MAX: u64 = 48;

    pub(super) fn newest(self) -> Turn {
        self.newest
    }

    /// A write is sent. Returns whether it is the first of a new turn.
    pub(super) fn begins_next(&mut self) -> bool {
        let begins = core::mem::take(&mut self.is_closed);
        self.newest.0 += u64::from(begins);
        self.owed = (self.owed + u64::from(begins)).min(Self::AHEAD_MAX);
        begins
    }

    /// A guest was answered, and the peer may not have completed the write, which was sent in `turn`.
    pub(super) fn note_answer(&mut self, turn: Turn) {
        self.is_closed |= turn == self.newest;
    }

    /// The peer has completed a write of `turn`.
    pub(super) fn note_completed(&mut self, turn: Turn) {
        let completed = turn.0.saturating_sub(self.of_peer.0);
        self.of_peer.0 += completed;
        self.owed = self.owed.saturating_sub(completed);
    }

    /// Whether the peer has [`Self::AHEAD_MAX`] turns to do, if it owes anything.
    pub(super) fn are_many(self) -> bool {
        self.owed == Self::AHEAD_MAX
    }

    /// The next write must wait for all that were sent.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn far_beyond_the_limit_each_completed_turn_makes_room_for_one() {
        let mut turns = Turns::default();
        let send = |turns: &mut Turns| {
            turns.close();
            assert!(turns.begins_next());
        };
        (0..1000).for_each(|_| send(&mut turns));
        for completed in 1..100 {
            assert!(turns.are_many());
            turns.note_completed(Turn(completed));
            assert!(!turns.are_many());
            send(&mut turns);
        }
    }
}
