//! What only this state machine knows about a guest, and its successor in the next daemon process has to know.
//!
//! The hypervisor forgets how a guest ended when it is restarted itself, and never knew that somebody repairs its
//! volume. When the host boots, all of this is over.

use replicator::types::Instant;

use super::Guest;
use super::migrating::Reception;
use crate::guests::facts::OrderId;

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

impl Guest {
    /// What the next daemon process has to know.
    #[must_use]
    pub fn memo(&self) -> Memo {
        let is_fresh = self.process.as_ref().is_some_and(|it| it.fresh);
        Memo {
            by_hand: self.by_hand,
            in_hand: self.in_hand,
            was_away: self.was_away,
            is_made: is_fresh || self.is_made() || self.late_create.is_some(),
            is_incoming: self.may_have_incoming(),
            departs: self.departs,
            asked_to_go: self.asked_to_go,
        }
    }

    /// Takes what the previous daemon process knew. To be called before any other input.
    pub fn recall(&mut self, memo: Memo) {
        self.by_hand = memo.by_hand;
        self.in_hand = memo.in_hand;
        self.was_away = memo.was_away;
        self.departs = memo.departs;
        self.asked_to_go = memo.asked_to_go;
        // It may still appear. If this guest is not started here any more, one that appears was migrated here.
        self.late_create = (memo.is_made && self.settings.starts).then_some(0);
        if memo.is_incoming {
            self.reception = Reception::Abandoned(OrderId(self.orders));
        }
    }
}
