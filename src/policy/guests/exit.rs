//! The ways in which a guest (a virtual machine, or a service) ends, and which of them an administrator hears of.
//!
//! For example, the kernel kills a guest for lack of memory at night, and twinblk starts it again within a second. No
//! problem lasts, so the only trace is the [`Exit`], which goes into `history` and into a notification.
//!
//! A *lease* is the peer's promise not to take over for a short time, without which a guest must not run. `on-demote`
//! is the configured list of steps by which a guest is stopped.

use serde::{Deserialize, Serialize};

/// How a guest has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Exit {
    /// It shut down for a command that was waiting for that.
    Requested,
    /// It was migrated to the other host.
    Migrated,
    /// It shut down for a command that had stopped waiting.
    Late,
    /// It shut down from within, or by `virsh shutdown` or SIGTERM. libvirt gives one reason for all three.
    Shutdown,
    /// Somebody destroyed or saved it through the hypervisor.
    Destroyed,
    /// Its process crashed or got SIGKILL, or its kernel panicked and the hypervisor ended it.
    Crashed,
    /// Its kernel panicked, and its process was still there afterwards.
    Panicked,
    /// The hypervisor does not say how it ended.
    Unknown,
    /// twinblk has ended it by force.
    Killed(Kill),
}

/// Why twinblk has ended a guest by force.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kill {
    /// It did not shut down before the step `destroy` of `on-demote`.
    Timeout,
    /// `on-demote` begins with `destroy`.
    OnDemote,
    /// A command had `--force`.
    Forced,
    /// It still ran at the deadline of a cluster stop.
    ClusterStop,
    /// It had crashed, and could not shut down.
    Crashed,
    /// The lease expired, so the peer could start the guest.
    LeaseOver,
    /// It was frozen without a lease for as long as `freeze-limit` allows.
    FreezeLimit,
    /// The host was suspended, which voids the lease.
    Suspended,
    /// The peer has served the guest's disks since the guest started, so the guest's memory is stale.
    Superseded,
    /// Writes that the guest takes for durable may have been lost.
    Lossy,
    /// It was the target of a live migration that was given up.
    Abandoned,
}

impl Exit {
    /// Whether the guest has ended in order and as a command wanted, so that there is nothing to record.
    pub(crate) fn is_routine(self) -> bool {
        matches!(self, Self::Requested | Self::Migrated)
    }

    /// Whether the administrator is notified: neither a command nor the configuration asked for this kind of end.
    pub fn is_unexpected(self) -> bool {
        use Kill::{ClusterStop, LeaseOver, Lossy, Superseded, Suspended, Timeout};
        match self {
            Self::Requested | Self::Migrated => false,
            Self::Killed(Kill::OnDemote | Kill::Forced) => false,
            // Neither process was a running guest: one had crashed before, and the other had never run.
            Self::Killed(Kill::Crashed | Kill::Abandoned) => false,
            Self::Killed(Timeout | ClusterStop | LeaseOver | Suspended | Superseded | Lossy)
            | Self::Killed(Kill::FreezeLimit)
            | Self::Late
            | Self::Shutdown
            | Self::Destroyed
            | Self::Crashed
            | Self::Panicked
            | Self::Unknown => true,
        }
    }

    /// Its name in JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Requested => "requested",
            Self::Migrated => "migrated",
            Self::Late | Self::Shutdown => "shutdown",
            Self::Destroyed => "destroyed",
            Self::Crashed => "crashed",
            Self::Panicked => "panicked",
            Self::Unknown => "unknown",
            Self::Killed(_) => "killed",
        }
    }
}
