//! The messages by which `twinadm guest protect`, which moves a libvirt guest onto replicated volumes, asks the other
//! host whether it could take that guest.

use serde::{Deserialize, Serialize};

/// Extension of a file beside a resource's NBD socket. The file lists, one per line, the QEMU processes whose disk was
/// pivoted to the resource while they ran. The daemon normally recognises a guest by the socket on its command line,
/// which these processes lack.
pub const PIVOTED_EXTENSION: &str = "pivoted";

/// A condition that the other host must meet before `guest protect` proceeds. The guest's other needs, such as networks
/// and files, are checked by a separate request.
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
    /// The values that the host proposes for the setting `migrate-to`, which says how a guest is migrated to the peer;
    /// the best one first.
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
