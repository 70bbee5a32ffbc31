//! The parts of `twinadm status` that describe a node and its links to the others, independently of any resource.
//!
//! A *voter* is a node with a vote in the quorum: either host, or the arbitrator. *Beacons* are the UDP heartbeats
//! between nodes. While both replicas are in sync, a Primary may serve only with a *lease*, which its peer renews by
//! answering a beacon.
//!
//! The *state directory* holds a node's record of its votes. A node that was restored from a backup or a VM snapshot
//! has an older copy of it, and may have forgotten promises, so the others ignore that node. The doc comments of the
//! types are also the descriptions in the JSON Schema.

use core::ops::Range;
use schemars::JsonSchema;

use serde::{Deserialize, Serialize};

use super::super::latency::LatencyStatus;
use super::super::problem::Problem;
use super::super::rfc3339_seconds;
use replicator::types::Ailment;

/// A voter that may be unable to record its votes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AilingStore {
    /// Name of its node.
    pub node: String,
    /// What is wrong with the disk of its state directory.
    pub ailment: Ailment,
}

/// Another node of the cluster, and how this one reaches it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeStatus {
    /// Its name.
    pub node: String,
    /// Its addresses.
    pub addresses: Vec<String>,
    /// Whether it answers this node's heartbeats, which use UDP.
    pub seen: bool,
    /// Whether any UDP datagram arrives from it, even if none gets there.
    pub heard: bool,
    /// Whether it answers from an older copy of its state directory or machine, and is ignored.
    pub from_copy: bool,
    /// Whether it ignores this node for that reason.
    pub ignores_this_node: bool,
    /// Whether it answers by TCP, but not by UDP.
    pub udp_blocked: bool,
    /// Why this node cannot connect to it by TCP, although it answers by UDP.
    pub tcp_error: Option<String>,
    /// Why it cannot connect to this node by TCP, as it reports.
    pub tcp_error_there: Option<String>,
    /// Its own problems that would keep it from taking over what this node serves.
    pub takeover_blockers: Vec<Problem>,
    /// Those resources of `without_file` that it serves.
    // `without_file` is a field of the cluster's status: the resources that were up on this node, and that no
    // configuration file here defines any more.
    pub serves: Vec<String>,
}

/// A file in the configuration directory that the daemon does not use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnusedFile {
    /// Path of the file.
    pub file: String,
    /// The resource that it defines, if that is known.
    pub resource: Option<String>,
    /// Whether it was read and refused. Otherwise it is ignored because of its name.
    pub refused: bool,
    /// Id of the first error in it, such as `E0102`. `None` if it is ignored.
    pub id: Option<String>,
    /// What is wrong with it, in one line without the path and without a full stop.
    pub message: String,
}

/// How well `[quorum] timing` suits these hosts, measured while this node served.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LeasesStatus {
    /// The timing profile of this daemon: `fast`, `default` or `relaxed`.
    pub timing: String,
    /// How long a lease lasts, from the beacon that the peer answers.
    pub lease_seconds: f64,
    /// The least time that was left on a lease when it was renewed, since the daemon started. Leases that ended
    /// are in `history`.
    pub least_seconds: f64,
    /// The least time that was left on a lease when it was renewed, within the last day.
    pub least_day_seconds: f64,
    /// Times from one beacon that the peer answered to the next.
    pub gaps: LatencyStatus,
    /// All but one in 10,000 of the times in `gaps` are shorter than this. `None` while there are fewer than
    /// that.
    pub gap_p9999_seconds: Option<f64>,
    /// How often the peer answered only after more than two thirds of the time after which it is left behind.
    // The Primary continues without a peer that stays silent for too long. This counts the near misses.
    pub narrow: u64,
    /// The fastest timing profile that tolerates answers twice as late as those measured. `None` while that is
    /// not known.
    pub suggested: Option<String>,
}

/// The watchdog of a host that runs guests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WatchdogStatus {
    /// Whether it is armed: this host runs a guest that another node could start.
    pub armed: bool,
    /// The watchdog device. `None` if none was needed yet.
    pub device: Option<String>,
    /// Time after which it resets the host.
    pub timeout_seconds: Option<u32>,
    /// Why there is no watchdog.
    pub why: Option<String>,
}

/// An address that the data nodes ping, as this node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PingStatus {
    /// The address, as configured.
    pub address: String,
    /// Whether the address answers.
    pub reached: bool,
    /// How long the address has been in this state.
    pub seconds: f64,
}

/// The arbitrator as one node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ArbitratorStatus {
    /// Name of the arbitrator.
    pub node: String,
    /// Whether it was heard recently.
    pub seen: bool,
    /// Whether the arbitrator hears the other data node. Asked only while this node does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hears_peer: Option<bool>,
    /// Whether it answers, but from an older copy of its state directory or machine. It then counts as not seen.
    #[serde(default)]
    pub from_copy: bool,
    /// Whether two copies of it run: it answers both data nodes, but hears only one of them.
    #[serde(default)]
    pub two_run: bool,
}

/// The server certificate that a node shows to NBD clients by TCP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateStatus {
    /// When it expires, or a certificate between it and its authority, as [`rfc3339_seconds`].
    pub expires: String,
    /// Time until then; 0 if it has expired.
    pub remaining_seconds: u64,
    /// For how long it is valid in all.
    pub valid_seconds: u64,
}

impl CertificateStatus {
    /// A certificate that is `valid` at these seconds since 1970-01-01 UTC, as seen at `unix_millis`.
    pub fn new(valid: &Range<u64>, unix_millis: u64) -> Self {
        Self {
            expires: rfc3339_seconds(valid.end.saturating_mul(1000)),
            remaining_seconds: valid.end.saturating_sub(unix_millis / 1000),
            valid_seconds: valid.end.saturating_sub(valid.start),
        }
    }
}
