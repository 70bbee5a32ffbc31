//! The messages by which `twinadm guest protect`, which moves a libvirt guest onto replicated volumes, asks the other
//! host whether it could take that guest.

use serde::{Deserialize, Serialize};

/// Extension of the file beside a resource's NBD socket that lists, one a line, the processes which got the resource as
/// their disk while they ran. The socket is not on their command lines, by which the daemon otherwise finds a guest.
pub const PIVOTED_EXTENSION: &str = "pivoted";

/// What `guest protect` asks of the other host. The check of readiness covers all other needs of a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostRequirement {
    /// No other domain there has this name or this UUID, and the guest does not run there.
    Identity { name: String, uuid: String },
}

/// Whether a host could run a guest, and send one to its peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestCheckReport {
    /// What the host lacks.
    pub unmet: Vec<UnmetRequirement>,
    /// The name of its processor.
    pub cpu_model: Option<String>,
    /// The values of `migrate-to` that it offers, the best one first.
    pub migration_uris: Vec<String>,
}

/// Something that a host lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmetRequirement {
    /// What the guest needs.
    pub requirement: HostRequirement,
    /// What the host has instead, or what libvirt said; for people.
    pub found: String,
}
