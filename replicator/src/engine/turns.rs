//! Which writes the peer may have on its disk at the same time, when guests are answered before it has them.
//!
//! A write that a guest makes after an answer must not reach the peer's disk before the write that was answered
//! (interleavings F4). So writes are sent in *turns*, and the peer begins one when those before it are complete
//! (`PeerOrder` in `replica.rs`).
//!
//! Only the answer to a write of the newest turn ends that turn: writes of older ones come first anyway. DRBD ends
//! its epochs by the same rule. If every answer ended a turn, a guest that keeps 32 writes in flight would get turns of
//! one, since it makes each write after some answer; the peer's disk would then do one at a time.

/// Number of a turn, as counted by the Primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn(u64);

/// The turn that writes are sent in.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turns {
    newest: Turn,
    /// No further write may join it.
    is_closed: bool,
    /// The peer has completed all turns before this one.
    of_peer: Turn,
}

impl Turns {
    /// Most turns that guests are ahead of a peer outside the view. When it is added, their next write waits for all of
    /// these, and each takes as long as its slowest write: on rotating disks this many take about a second.
    pub(super) const TRAILING_MAX: u64 = 64;

    pub(super) fn newest(self) -> Turn {
        self.newest
    }

    /// A write is sent. Returns whether it is the first of a new turn.
    pub(super) fn begins_next(&mut self) -> bool {
        let begins = core::mem::take(&mut self.is_closed);
        self.newest.0 += u64::from(begins);
        begins
    }

    /// A guest was answered, and the peer may not have completed the write, which was sent in `turn`.
    pub(super) fn note_answer(&mut self, turn: Turn) {
        self.is_closed |= turn == self.newest;
    }

    /// The peer has completed a write of `turn`.
    pub(super) fn note_completed(&mut self, turn: Turn) {
        self.of_peer = self.of_peer.max(turn);
    }

    /// Whether the peer has [`Self::TRAILING_MAX`] turns to do, if it owes anything.
    pub(super) fn are_many(self) -> bool {
        self.newest.0 - self.of_peer.0 >= Self::TRAILING_MAX
    }

    /// The next write must wait for all that were sent.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }
}
