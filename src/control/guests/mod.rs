//! Decides when a guest that follows its volume is started, frozen, stopped and killed. Pure; one [`Guest`] per guest
//! and node.
//!
//! It only decides. What this node may do comes in as [`ResourceRole`], what the hypervisor and the kernel report as
//! [`Seen`], and what has to be done goes out as [`Order`]s. It knows no processes, no libvirt, no clocks.
//!
//! The one invariant: twinblk never lets a guest's processors run on two hosts at once. Its two halves meet in
//! [`GuestTiming`] (κ: how long a guest may outlive the lease; σ: `Timing::effect`):
//!
//! ```text
//!  the holder:    lease ends E ── freeze ──▶ frozen ── kill ──▶ gone         all within κ of E + σ
//!  the successor: takes over (not before E + σ) ───────── start_after ──▶ starts   later than κ
//! ```
//!
//! The successor does not wait if the guest is known to have ended, and may wait for a fence agent, too ([`Fence`]).
//!
//! The holder's half is also kept by a guardian process, which knows only E and the guest's process, so that it holds
//! when the daemon hangs or dies. So a guest is created *paused*, given its guardian, and only then allowed to run. A
//! guest that is migrated live arrives paused, too, and runs only when its volume has followed (`machine/migration.rs`).

pub mod definition;
mod facts;
mod machine;
#[cfg(test)]
mod pair;
mod room;
#[cfg(test)]
mod scenarios;
mod timing;
mod watchdog;
mod way_back;

pub use facts::Hold;
pub use facts::{
    ActivationFacts, Arrival, Blocked, DomainState, Ended, Fault, Fence, KillReason, Order,
    OrderId, PauseReason, PrimaryChange, ProcessId, ResourceRole, Seen, Shortage, State, Stop,
    StopStep,
};
pub use machine::{CRASHES_MAX, Guest, GuestSettings, Memo, STARTS_MAX};
pub use room::{Room, Tenant};
pub use timing::GuestTiming;
pub use watchdog::{Bound, Feeder, Step, Stillness, watchdog_timeout};
pub use way_back::{Attempt, Obstacle, PeerSays, SETTLED, Trial, WayBack};
