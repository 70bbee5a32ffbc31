//! The in-memory locks that running commands hold on each resource of this host.
//!
//! There are two. The exclusive *claim* serialises `up`, `down`, `attach` and `detach`. The [`Passage`] keeps commands
//! that suspend writes apart from those that give up the Primary role.
//!
//! Each change is copied to the board, the state that the daemon's threads share, but only for others to read. The
//! mutex of this table is taken before the board's.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use replicator::types::ResourceId;
use twinblk_host::wait::Wait;

use crate::state::board::{Publisher, subject};
use crate::state::passage::{Passage, Resumer};

type Table<'a> = MutexGuard<'a, BTreeMap<ResourceId, Held>>;

/// The lock table of a node.
pub(crate) struct Claims {
    held: Mutex<BTreeMap<ResourceId, Held>>,
    released: Condvar,
    publisher: Publisher<subject::Claims>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Held {
    /// A command brings the resource up or down, attaches or detaches it.
    exclusive: bool,
    passage: Passage,
}

impl Claims {
    pub(crate) fn new(publisher: Publisher<subject::Claims>) -> Self {
        Self {
            held: Mutex::default(),
            released: Condvar::new(),
            publisher,
        }
    }

    /// Takes the exclusive claim. Returns `false` if another command still has it after `timeout`.
    pub(crate) fn take(&self, id: ResourceId, timeout: Duration) -> bool {
        let taken = Wait::new(timeout).on(|time| {
            let waited = self.released.wait_timeout_while(self.lock(), time, |all| {
                all.get(&id).is_some_and(|held| held.exclusive)
            });
            let (all, _) = waited.unwrap_or_else(PoisonError::into_inner);
            (!self.change(all, id, |held| std::mem::replace(&mut held.exclusive, true)))
                .then_some(())
        });
        taken.is_known()
    }

    pub(crate) fn release(&self, id: ResourceId) {
        self.change(self.lock(), id, |held| held.exclusive = false);
        self.released.notify_all();
    }

    /// Runs `edit` on the resource's [`Passage`], and publishes the result. No other command can change the passage
    /// meanwhile. The board is not locked during `edit`, which may therefore read it.
    pub(crate) fn passage<T>(&self, id: ResourceId, edit: impl FnOnce(&mut Passage) -> T) -> T {
        self.change(self.lock(), id, |held| edit(&mut held.passage))
    }

    /// Shows who has ended the newest suspension of writes; `None`: a new one has begun.
    pub(crate) fn note_resumed_by(&self, id: ResourceId, by: Option<Resumer>) {
        self.publisher.publish(|step| *step.resumed_by(id) = by);
    }

    /// Applies `edit` to the resource's entry in the locked table, and copies the result to the board.
    fn change<T>(
        &self,
        mut all: Table<'_>,
        id: ResourceId,
        edit: impl FnOnce(&mut Held) -> T,
    ) -> T {
        let held = all.entry(id).or_default();
        let result = edit(held);
        self.publisher.publish(|step| {
            *step.claimed(id) = held.exclusive;
            *step.passage(id) = held.passage;
        });
        result
    }

    fn lock(&self) -> Table<'_> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::board::Board;

    #[test]
    fn a_claim_excludes_others_on_its_resource_and_the_board_shows_it() {
        let (board, publishers, _) = Board::with_publishers();
        let (claims, vm) = (Claims::new(publishers.claims), ResourceId(1));
        let is_shown = || board.read(|board| board.known(vm).claimed);
        assert!(claims.take(vm, Duration::ZERO) && is_shown());
        assert!(!claims.take(vm, Duration::ZERO) && is_shown());
        assert!(claims.take(ResourceId(2), Duration::ZERO));
        claims.release(vm);
        assert!(!is_shown());
        assert!(claims.take(vm, Duration::ZERO));
    }
}
