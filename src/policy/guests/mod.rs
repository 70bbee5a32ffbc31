//! Decides when a guest (a virtual machine) is started, frozen, stopped and killed, so that it follows its replicated
//! disks between two hosts. A service on the host is managed in the same way.
//!
//! The invariant is that a guest's processors never run on both hosts at once. The Primary, the node that serves the
//! disks, holds a *lease*: its peer's promise not to take over for a short time. If host A is cut off, its lease
//! expires, and host B takes over. A must have halted its guest before B starts it, and the two cannot talk. So both
//! keep the deadlines of [`GuestTiming`], which derive from the *start delay* (1 s by default):
//!
//! ```text
//!  old Primary:  lease ends ── freeze ──▶ frozen ── kill ──▶ gone, within the start delay
//!  new Primary:  takes over (only after the lease has ended) ─────── start delay ──▶ starts the guest
//! ```
//!
//! An action of the old Primary may take effect up to `Timing::effect` after it has checked its lease. So its guest is
//! gone within the start delay of the end of the lease plus that time, and no takeover comes before the end of the
//! lease plus that time. The new Primary skips the delay if the guest is known to have ended, and may also have to wait
//! for a fence agent to power the other host off ([`Fence`]).
//!
//! A guest whose freeze is confirmed counts as gone, and is killed only once it has been replaced ([`freeze`]).
//!
//! The daemon may hang or die, so each guest also has a *guardian*: a process that knows only the end of the lease and
//! the guest's process, and keeps the old Primary's deadlines. A guest is therefore created paused, given its guardian,
//! and only then resumed. A guest that is migrated live arrives paused, too, and runs only when its disks are served on
//! the new host (`machine/migration.rs`).
//!
//! This module only decides; it uses no processes, libvirt or clocks. There is one [`Guest`] state machine for each
//! guest on each node. Its inputs are the node's [`ResourceRole`] and the reports of hypervisor and kernel ([`Seen`]).
//! Its outputs are [`GuestAction`]s, which the daemon carries out.

pub mod condition;
pub mod definition;
pub mod exit;
mod facts;
mod failed_start;
pub mod footprint;
pub mod freeze;
mod machine;
#[cfg(test)]
mod pair;
pub mod risk;
mod room;
#[cfg(test)]
mod scenarios;
mod timing;
mod watchdog;

pub use facts::{
    ActivationFacts, Arrival, Blocked, DataPlace, DomainState, Ended, Fault, Fence, GuestAction,
    Hold, IoErrors, KillReason, OrderId, PauseReason, PrimaryChange, ProcessId, ResourceRole, Seen,
    Shortage, State, Stop, StopStep,
};
pub use failed_start::{Attempt, MoveBackAnswer, MoveBackBlocker, MoveBackFacts, SETTLED, Trial};
pub use machine::{CRASHES_MAX, ExitMemo, Guest, GuestSettings, Memo, STARTS_MAX};
pub use room::{Room, Tenant, set_memory_limit};
pub use timing::GuestTiming;
pub use watchdog::{Bound, CpuIdleDetector, Feeder, Step, watchdog_timeout};
