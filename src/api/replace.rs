//! The requests of `twinadm node replace`, which brings a new machine into the cluster in place of a lost one.
//!
//! Its steps check that the old node is gone, renew the cluster's TLS keys, and create empty replicas on the new host,
//! which a resync then fills.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A request of `node replace`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum ReplaceStep {
    /// Succeeds if this node has the CA key; E0443 otherwise.
    FindAuthority,
    /// Succeeds unless this node hears the one that is replaced.
    CheckGone {
        /// Its name.
        lost: String,
    },
    /// Get the successors of this node's keys from the asking host.
    RenewKeys {
        /// A join token of that host.
        token: String,
    },
    /// Succeeds if nothing exists at these paths; E0471 otherwise.
    CheckFree {
        /// Candidates for new disks and metadata.
        paths: Vec<PathBuf>,
    },
    /// Answered by [`Reply::Part`](super::Reply::Part).
    Replica(ReplicaOrder),
}

/// An order to create the configured disks and metadata of a replica, as far as they are missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaOrder {
    /// Name of the resource.
    pub resource: String,
    /// Number and bytes of each volume, as the Primary serves it.
    pub sizes: Vec<(u16, u64)>,
    /// The thin pool for new logical volumes.
    pub thin_pool: Option<String>,
    /// Without `thin_pool`: use that of the volume group, if it has exactly one.
    pub prefers_thin: bool,
    /// Thin volumes and sparse files may be larger than the free space.
    pub overcommits: bool,
    /// Existing disks whose data may be overwritten.
    pub yes_overwrite: Vec<PathBuf>,
    /// The typed command, for advice.
    pub command: String,
    /// Only check.
    pub dry_run: bool,
}
