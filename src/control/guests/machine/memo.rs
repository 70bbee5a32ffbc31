//! What only this state machine knows about a guest, and its successor in the next daemon process has to know.
//!
//! The hypervisor forgets how a guest ended when it is restarted itself, and never knew that somebody repairs its
//! volume. When the host boots, all of this is over.

use replicator::types::Instant;

/// What has to outlast the daemon, but not the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memo {
    /// Somebody switched the guest off.
    pub by_hand: bool,
    /// Somebody used its volume while it was off, for long enough to repair or restore it.
    pub in_hand: bool,
    /// It has not run here since its volume was on the other node, or new: how it ended before that does not matter.
    pub was_away: bool,
    /// It is being created, or was created paused and has not run yet: nobody has paused it on purpose.
    pub is_made: bool,
    /// A process of it that is here is the target of a migration, and was not released.
    pub is_incoming: bool,
    /// twinblk has begun to migrate it away: if that has paused or ended it, nobody wanted it so.
    pub departs: bool,
    /// When it was last asked to shut down.
    pub asked_to_go: Option<Instant>,
}
