//! What running commands have claimed of each resource. The board only shows it.
//!
//! This lock is taken before the board's.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use replicator::types::ResourceId;

use super::board::Board;
use super::passage::Passage;

#[derive(Debug, Default)]
pub(crate) struct Claims {
    held: Mutex<BTreeMap<ResourceId, Held>>,
    released: Condvar,
}

#[derive(Clone, Copy, Debug, Default)]
struct Held {
    /// A command brings the resource up or down, attaches or detaches it.
    exclusive: bool,
    passage: Passage,
}

impl Claims {
    /// Takes the exclusive claim. Returns `false` if another command still has it after `timeout`.
    pub(crate) fn take(&self, board: &Board, id: ResourceId, timeout: Duration) -> bool {
        let waited = self
            .released
            .wait_timeout_while(self.lock(), timeout, |all| {
                all.get(&id).is_some_and(|it| it.exclusive)
            });
        let (all, _) = waited.unwrap_or_else(PoisonError::into_inner);
        !change(all, board, id, |it| {
            std::mem::replace(&mut it.exclusive, true)
        })
    }

    pub(crate) fn release(&self, board: &Board, id: ResourceId) {
        change(self.lock(), board, id, |it| it.exclusive = false);
        self.released.notify_all();
    }

    /// `edit` may use the board. No other command begins or ends a passage meanwhile.
    pub(crate) fn passage<T>(
        &self,
        board: &Board,
        id: ResourceId,
        edit: impl FnOnce(&mut Passage) -> T,
    ) -> T {
        change(self.lock(), board, id, |it| edit(&mut it.passage))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ResourceId, Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn change<T>(
    mut all: MutexGuard<'_, BTreeMap<ResourceId, Held>>,
    board: &Board,
    id: ResourceId,
    edit: impl FnOnce(&mut Held) -> T,
) -> T {
    let held = all.entry(id).or_default();
    let result = edit(held);
    board.update(|board| {
        let shown = board.resource(id);
        (shown.claimed, shown.passage) = (held.exclusive, held.passage);
    });
    result
}
