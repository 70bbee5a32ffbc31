//! Runs the guests' pure state machines ([`crate::guests`]): one thread that decides and signals, one driver thread
//! per guest that may hang with its hypervisor, one guardian process per guest, and one warden per host ([`watchdog`]).
//!
//! ```text
//!   beacon ── lease ends ──▶ guardian process ── SIGKILL ──▶ QEMU        (also when we hang or die)
//!      └───────────────────▶ warden process ── watchdog ──▶ reset          (also when the kernel hangs)
//!   board ──▶ guests thread ── machine ──┬── pidfd: freeze, thaw, kill ──▶ QEMU
//!     ▲            ▲                     └── Job ──▶ driver ── virsh ──▶ libvirt
//!     └── state    └───────────── Finished ───────────┘
//! ```
//!
//! A guest that has a cgroup for itself is frozen by that, too (`freezer.rs`, `cgroup/`).
//!
//! Libvirt is asked about all guests at once while nothing changes (`overview.rs`). A guest without libvirt has a
//! driver of its own (`qemu.rs`, `qmp.rs`). A live migration may take an hour, so the order that moves the resource waits
//! for it, and not the guest's driver (`migration.rs`). A service on the host is a guest with another driver ([`service`]).
//!
//! Nothing here runs on the shard, the beacon or a client's thread, except that the beacon thread sends one datagram
//! when a lease has changed.

mod block_resize;
mod cgroup;
pub(crate) mod domains;
mod driver;
mod freezer;
pub(super) mod guardian;
mod guest_agent;
pub(crate) mod guest_state;
pub(crate) mod host_check;
mod memo;
pub(crate) mod memory;
mod migration;
mod overview;
mod process;
mod qemu;
mod qmp;
pub(super) mod service;
mod stopped;
mod supervisor;
mod virsh;
mod volume_clients;
pub(super) mod watchdog;

/// Directory of the sockets of guardians and warden, below the run directory.
pub(super) const GUARDIANS: &str = "guardian";

pub(super) use block_resize::GuestMonitor;
pub(super) use guest_agent::{FreezeError, GuestAgent};
pub(super) use migration::{LiveMigration, sockets};
pub(super) use supervisor::{GuestsThread, start};
pub(super) use virsh::guests_with;
