//! Runs workloads, which are guests and services, by their pure state machines ([`twinblk_policy::guests`]). One thread
//! decides and signals. Each workload has a driver thread, which may hang with its hypervisor, and a guardian process.
//! Each host has one process that feeds the [`watchdog`].
//!
//! ```text
//!   beacon ── lease ends ──▶ guardian process ── SIGKILL ──▶ QEMU        (also when we hang or die)
//!      └───────────────────▶ warden process ── watchdog ──▶ reset          (also when the kernel hangs)
//!   board ──▶ guests thread ── machine ──┬── pidfd: freeze, thaw, kill ──▶ QEMU
//!     ▲            ▲                     └── Job ──▶ driver ── virsh ──▶ libvirt
//!     └── state    └───────────── JobReport ──────────┘
//! ```
//!
//! The guardian spares a guest that its `tracer.rs` keeps frozen.
//! A guest that has a cgroup for itself is frozen by that, too (`freezer.rs`, `cgroup/`).
//!
//! A driver works through a `Backend`: [`hypervisor`] has those of guests, [`service`] that of a service on the host.
//!
//! Nothing here runs on the shard, the beacon or a client's thread, except that the beacon thread sends one datagram
//! when a lease has changed.
//!
//! The *lease* is the time until which the peer will not take a resource over, so no workload may run beyond it. The
//! *beacon* thread renews leases with the peer. A *guardian* enforces the lease for one workload, and the *warden* is
//! the process that feeds the watchdog. The *board* is the in-memory state that the daemon's threads share, and a
//! *shard* is an event loop of the data path.

mod backend;
mod cgroup;
mod driver;
pub(super) mod exit_log;
mod freeze_obstacle;
mod freezer;
pub(super) mod guardian;
pub(crate) mod hypervisor;
mod kill_note;
mod memo;
pub(crate) mod memory;
pub(crate) mod pause_record;
mod process;
pub(super) mod service;
mod stopped;
mod supervisor;
pub(crate) mod tracer;
pub(super) mod unconfirmed_restart;
pub(super) mod volume_access;
mod volume_clients;
pub(super) mod watchdog;

/// Directory of the sockets of guardians and warden, below the run directory.
pub(super) const GUARDIANS: &str = "guardian";

pub(super) use process::{kill_guest, qemus_on_device};
pub(super) use supervisor::{GuestsThread, start};
