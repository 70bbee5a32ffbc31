//! Shares this host's memory budget for guests ([`Room`]) between threads.
//!
//! A guest's driver thread claims memory just before it starts the guest, and the start is refused if there is too
//! little. The supervisor thread gives memory back, and keeps the budget current.

use std::sync::{Arc, MutexGuard};

use crate::state::daemon::Daemon;
use twinblk_os::guarded::Guarded;
use twinblk_policy::guests::Room;

/// The one [`Room`] of this host. Nobody waits for anything while holding its lock.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedRoom(Arc<Guarded<Room>>);

impl SharedRoom {
    pub(super) fn new(limit_bytes: Option<u64>) -> Self {
        Self(Arc::new(Guarded::new(Room::new(limit_bytes))))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Room> {
        self.0.lock()
    }
}

/// How many bytes of memory the guests of this node may have together; `None`: any number.
pub(crate) fn guest_memory(daemon: &Daemon) -> Option<u64> {
    daemon.guest_memory(daemon.node())
}
