//! Requests that start and stop guests, services and the whole cluster, and what the hosts tell each other about that.
//!
//! A *workload* is the guest or the service of a resource. Its *intent* ([`RunIntent`]) records whether an operator
//! wants it running or stopped. Both hosts store the intents and exchange them in a [`PowerReport`], so that a stopped
//! workload stays off after a failover. A *cluster stop* shuts down all workloads on both hosts within a deadline, for
//! example before a UPS runs out.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Access;
use crate::timeout::AT_ONCE;
use crate::timeout::Timeout::{Brief, Change, Peer};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request about what runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum PowerRequest {
    /// `start`, `stop` or `restart`. A dry run answers with the step that it would take.
    Workload {
        resource: String,
        action: PowerAction,
        force: bool,
        dry_run: bool,
    },
    /// From `guest protect`: records a stop for the guest that the resource is about to get.
    KeepOff { resource: String },
    /// `cluster stop`: shut everything down within `within_ms`. A host that stays powered on resumes after
    /// `resume_after_ms`.
    ClusterStop {
        within_ms: u64,
        resume_after_ms: u64,
        dry_run: bool,
    },
    /// `cluster start`.
    ClusterStart { dry_run: bool },
    /// Between hosts: asks for a [`PowerReport`].
    Report,
    /// Like `Report`, but the asked host first fetches and stores its peer's report.
    Refresh,
}

impl PowerRequest {
    /// The permission that the sender needs.
    pub(crate) fn access(&self) -> Access {
        match self {
            Self::Report | Self::Refresh => Access::Read,
            Self::Workload { .. }
            | Self::KeepOff { .. }
            | Self::ClusterStop { .. }
            | Self::ClusterStart { .. } => Access::Operate,
        }
    }

    /// How long the daemon may need, from which the caller derives its timeout. `Peer`, `Brief` and `Change` are named
    /// timeouts.
    pub(crate) fn work_time(&self) -> Duration {
        match self {
            Self::Report => AT_ONCE,
            // A cluster stop must not wait behind an exchange with a peer whose disk hangs.
            Self::Refresh => Peer + Brief,
            _ => Change.get(),
        }
    }
}

/// What is done with a guest or service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PowerAction {
    Start,
    Stop,
    Restart,
}

/// The state of a guest or service, on whichever host has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkloadStatus {
    /// Its resource.
    pub resource: String,
    /// Its host.
    pub node: String,
    /// As `guest.state` on that host; `unknown` if that does not answer.
    pub state: String,
    /// The reason for that state.
    pub why: Option<String>,
    /// It stays off until `twinadm start`.
    pub stopped: bool,
    /// How long a guest may stay frozen without a lease. Absent unless its process is on the reporting host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze_limit_seconds: Option<u64>,
    /// Why it cannot stay frozen, and would be killed instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze_obstacle: Option<String>,
    /// Whether it would survive its host. Absent means unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub survival: Option<crate::Survival>,
}

/// An operator's last `start` or `stop` of a workload. Of two, the greater one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunIntent {
    /// Orders the intents: wall-clock milliseconds, but always greater than the previous intent's stamp.
    stamp: u64,
    /// The workload stays off.
    pub stopped: bool,
    /// It was shut down from within or through libvirt, and no command has confirmed that. Older versions drop this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_switched_off: bool,
}

impl RunIntent {
    /// Stands in for an intent whose record is lost. It may have been a stop, and every real intent is greater.
    pub const UNKNOWN: Self = Self {
        stamp: 0,
        stopped: true,
        is_switched_off: false,
    };

    /// The intent that supersedes this one. The wall clock matters only if both hosts make one without knowing the
    /// other's.
    #[must_use]
    pub fn next(self, stopped: bool, unix_millis: u64) -> Self {
        let stamp = self.stamp.saturating_add(1).max(unix_millis);
        Self {
            stamp,
            stopped,
            is_switched_off: false,
        }
    }
}

/// How far a host is in a cluster stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StopPhase {
    /// No cluster stop is in progress.
    #[default]
    Running,
    /// Its workloads are being stopped.
    Stopping,
    /// Its workloads are off, and it takes over no resource.
    Idle,
    /// It has done all that it can.
    Stopped,
}

/// A host's part in the newest cluster stop that it knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopReport {
    /// Grows with each stop.
    pub epoch: u64,
    /// How far the host is.
    pub phase: StopPhase,
    /// Time left until the deadline.
    pub within_ms: u64,
    /// How long the host stays stopped.
    pub resume_after_ms: u64,
    /// How long ago the host began the stop, and how much time it had then. 0.5.0 does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began: Option<StopBeginning>,
}

/// The beginning of a cluster stop on one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopBeginning {
    /// How long ago it was.
    pub ago_ms: u64,
    /// The time from then until the deadline.
    pub within_ms: u64,
}

/// What a cluster stop could not do in order on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopLeftovers {
    /// Workloads that did not shut down in time.
    pub killed: Vec<String>,
    /// Resources whose guests have made writes that bypassed replication, for example to a snapshot overlay.
    pub unmirrored: Vec<String>,
    /// Resources that are still served for clients which twinblk does not manage.
    pub in_use: Vec<String>,
    /// Resources that are still served for another reason.
    pub unfinished: Vec<String>,
}

/// What one host tells the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PowerReport {
    /// The start time of the sending daemon, and its count of state changes. The receiver uses them to order reports.
    pub version: (u64, u64),
    /// The intents that the host has stored durably, by resource.
    pub intents: BTreeMap<String, RunIntent>,
    /// Intents newer than those in `intents`, which the host follows but could not store.
    pub unsaved_intents: BTreeMap<String, RunIntent>,
    /// The resources whose intents the host has lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unknown_intents: Vec<String>,
    /// The files of its state directory that the host cannot write, each with the error.
    pub unsaved_files: BTreeMap<String, String>,
    /// The states of the workloads on this host.
    pub workloads: Vec<WorkloadStatus>,
    /// By resource, how many bytes of memory the guests use that run on the host.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub memory_use: BTreeMap<String, u64>,
    /// The resources whose guests can continue from memory that is saved on the host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub saved_guests: Vec<String>,
    /// The host's guests that no resource names; `None` if it does not know them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unprotected: Option<Vec<crate::UnprotectedGuest>>,
    /// Its part in a cluster stop.
    pub stop: StopReport,
    /// What the cluster stop could not shut down cleanly on this host.
    pub leftovers: StopLeftovers,
}
