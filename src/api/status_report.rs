//! The open successor of [`Status`], which outside programs construct. It has the same form in JSON, with more fields.

use serde::{Deserialize, Serialize};

use super::compression::CompressionStatus;
use super::disk_speed::DiskSpeed;
use super::durability::DurabilityStatus;
use super::operation::Operation;
use super::path_quality::PathQuality;
use super::power::WorkloadStatus;
use super::status::Status;
use replicator::types::GuestPhase;

/// The state of the cluster and its resources, as one node knows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(title = "Status")
)]
pub struct StatusReport {
    /// The fields of version 0.2.0.
    #[serde(flatten)]
    pub status: Status,
    /// The running and interrupted operations of both hosts; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<Operation>,
    /// The guests and services of both hosts, in start order; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workloads: Vec<WorkloadStatus>,
    /// The network paths from this host to the other nodes; absent on the arbitrator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<PathQuality>,
    /// How this node sends each resource's data. A resource is left out while compression is off and nothing was saved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compression: Vec<CompressionStatus>,
    /// The speed of this node's disks; absent if none has had a request lately.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<DiskSpeed>,
    /// Whether each attached disk of this node uses FUA or flushes; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub durability: Vec<DurabilityStatus>,
}

impl StatusReport {
    /// The status for people: each guest has its state from `workloads`, or `stopped`.
    #[must_use]
    pub fn for_display(&self) -> Status {
        let mut status = self.status.clone();
        for resource in &mut status.resources {
            let workload = self
                .workloads
                .iter()
                .find(|it| it.resource == resource.name);
            if let (Some(guest), Some(workload)) = (&mut resource.guest, workload) {
                guest.state.clone_from(&workload.state);
                if workload.stopped && (guest.is_unknown() || guest.phase() == GuestPhase::Off) {
                    "stopped".clone_into(&mut guest.state);
                }
            }
        }
        status
    }
}

impl From<Status> for StatusReport {
    fn from(status: Status) -> Self {
        Self {
            status,
            operations: Vec::new(),
            workloads: Vec::new(),
            paths: Vec::new(),
            compression: Vec::new(),
            disks: Vec::new(),
            durability: Vec::new(),
        }
    }
}
