//! The requests of `twinadm node replace`, which brings a new machine into the cluster in place of a lost one.
//!
//! Its steps check that the old node is gone, renew the cluster's TLS keys, and create empty replicas on the new host,
//! which a resync then fills.
//!
//! `twinadm` runs on a surviving host, and sends each step to the daemon of the node that has to carry it out. The
//! nodes identify each other by certificates of the cluster's own certificate authority (CA).

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A request of `node replace`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum ReplaceStep {
    /// Checks that the receiving node has the CA's private key, which is needed to certify the new machine. Error E0443
    /// says that it does not.
    FindAuthority,
    /// Checks that the receiving node gets no heartbeats from the node that is being replaced.
    CheckGone {
        /// The name of the node that is being replaced.
        lost: String,
    },
    /// Has the receiving node fetch a new set of TLS keys from the host that sent the request. The new keys replace
    /// those that the lost machine still has.
    RenewKeys {
        /// A token of the sending host, as for `twinadm join`, which authorises the receiver to fetch the keys.
        token: String,
    },
    /// Succeeds if nothing exists at these paths; E0471 otherwise.
    CheckFree {
        /// Candidates for new disks and metadata.
        paths: Vec<PathBuf>,
    },
    /// Has the new host create an empty replica of one resource. It answers with [`Reply::Part`](super::Reply::Part),
    /// which lists what was missing and has been created.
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
    /// If `thin_pool` is `None`, use the volume group's thin pool, provided that it has exactly one.
    pub prefers_thin: bool,
    /// Thin volumes and sparse files may be larger than the free space.
    pub overcommits: bool,
    /// Existing disks whose data may be overwritten.
    pub yes_overwrite: Vec<PathBuf>,
    /// The command line that the operator has typed, so that a refusal can suggest how to repeat it.
    pub command: String,
    /// Check whether the replica could be created, and change nothing.
    pub dry_run: bool,
}
