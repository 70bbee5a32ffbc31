//! The speed of a node's disks in `status`. The peer compares its own disks with these figures, to tell a slow one.
//!
//! A *probe* is a test read by the daemon. The *service time* does not depend on the queue depth, unlike the latency.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The recent requests of one kind on one disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiskSpeed {
    /// Name of the resource; `null` for the system disk.
    pub resource: Option<String>,
    /// The number of a volume, `metadata` or `system`.
    pub disk: String,
    /// `probe`, `read`, `write` or `flush`.
    pub op: String,
    /// Their mean latency.
    pub latency_seconds: f64,
    /// Their latency, divided by the work that the disk has completed meanwhile.
    pub service_seconds: f64,
    /// The service time that this disk is expected to have.
    pub usual_seconds: f64,
}
