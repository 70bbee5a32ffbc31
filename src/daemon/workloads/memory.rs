//! Shares this host's memory budget for guests ([`Room`]) between threads.
//!
//! A guest's driver thread claims memory just before it starts the guest, and the start is refused if there is too
//! little. The supervisor thread gives memory back, and keeps the budget current.

use std::sync::Arc;

use crate::state::daemon::Daemon;
use twinblk_os::guarded::Guarded;
use twinblk_policy::guests::Room;

/// The one [`Room`] of this host. Nobody waits for anything while holding its lock.
pub(super) type SharedRoom = Arc<Guarded<Room>>;

/// How many bytes of memory the guests of this node may have together; `None`: any number.
pub(crate) fn guest_memory(daemon: &Daemon) -> Option<u64> {
    daemon.guest_memory(daemon.node())
}
