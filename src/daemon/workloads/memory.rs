//! The memory that this host has for guests. Drivers claim it; the thread of the guests gives it back.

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
