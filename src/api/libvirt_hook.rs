//! The request that libvirt's qemu hook sends to the daemon when a domain starts, is restored, or migrates to this
//! host.
//!
//! The hook extracts from the domain's XML what the daemon needs to recognise a guest with twinblk disks, and to refuse
//! a start that would be unsafe.

use serde::{Deserialize, Serialize};

use super::guest_state::StateLayout;

/// What libvirt does with a domain on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LibvirtOperation {
    /// It is about to start QEMU; also after `Restore` and `Migrate`.
    Prepare,
    /// It has started QEMU.
    Started,
    /// It is about to load saved memory.
    Restore,
    /// It is about to receive the domain from another host.
    Migrate,
}

/// One call of the hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LibvirtAction {
    /// What libvirt does.
    pub operation: LibvirtOperation,
    /// Name of the domain.
    pub domain: String,
    /// Paths of the Unix sockets behind its disks.
    pub sockets: Vec<String>,
    /// For [`LibvirtOperation::Restore`]: identifies the run of the guest whose memory was saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_id: Option<String>,
    /// Its state files, if they can be replicated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<StateLayout>,
    /// The paths of the unreplicated disks and directories that it writes to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stores: Vec<String>,
}
