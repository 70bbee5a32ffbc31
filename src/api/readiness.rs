//! Messages that check whether a host could run a guest or service, before a failover or a live migration depends on
//! it.
//!
//! The hosts exchange them, and so does `twinadm guest protect`, which puts a guest under twinblk's control. One host
//! describes the guest, the files that it needs and its own hardware. The other compares that with what it has, and
//! answers with a [`ReadinessReport`]: obstacles, warnings, and *remedies* that it could apply itself, such as copying
//! a file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::problem::Problem;
use crate::timeout::Timeout::{Brief, Change, Peer, Query, Storage};

/// A request to one host's daemon. "This node" is the host that receives it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum ReadinessStep {
    /// Could this node run the guest or service of `resource` now? Answered by a [`ReadinessReport`].
    Assess { resource: String },
    /// Could this node run the libvirt domain `domain`, as the node `home` defines it? `agreed` lists the remedies of
    /// an earlier report that the operator has accepted, and this node applies them first. Answered by a
    /// [`ReadinessReport`].
    Prepare {
        domain: String,
        home: String,
        agreed: Vec<String>,
    },
    /// Asks for the length and a checksum of each of these files, by which the hosts compare their copies.
    Fingerprints { paths: Vec<String> },
    /// Refuse if anybody but the domain `own` uses one of these files or devices, also as a backing file.
    CheckUnused {
        paths: Vec<String>,
        own: Option<String>,
    },
    /// Asks whether the disk at `path`, which need not exist yet, is encrypted by dm-crypt.
    Encryption { path: String },
    /// Asks the guest's host for its definition and the files that it needs, as a [`GuestDescription`].
    Describe { domain: String },
    /// Asks the guest's host for one of the `files` of its [`GuestDescription`], which must still have `len` bytes. The
    /// host sends one progress line, and then the raw bytes on the same connection.
    SendFile {
        domain: String,
        path: String,
        len: u64,
    },
    /// Asks the source of a possible live migration to describe itself and those of `domains` that it knows, as a
    /// [`MigrationSource`].
    MigrationSource { domains: Vec<String> },
}

impl ReadinessStep {
    /// How long the daemon may need, as a sum of timeout classes: `Peer` is a round trip to the other host, `Query` a
    /// question to libvirt, and so on. The caller derives its own timeout from it.
    pub(crate) fn work_time(&self) -> Duration {
        match self {
            Self::Fingerprints { .. } => Brief.get(),
            Self::MigrationSource { .. } => Query.get(),
            Self::Assess { .. } => Change.get(),
            Self::Prepare { .. } => Peer + Storage + Change,
            _ => Storage.get(),
        }
    }
}

/// Whether a host could run a guest or service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadinessReport {
    /// Why a start would fail now.
    pub obstacles: Vec<Problem>,
    /// All other problems.
    pub warnings: Vec<Problem>,
    /// The remedies that the host could apply itself, each worded as a step of a plan for the operator.
    pub remedies: Vec<String>,
    /// Whether an obstacle would remain after all `remedies`.
    pub needs_operator: bool,
    /// The unreplicated disks and directories that keep the guest on one host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub local_storage: Vec<String>,
    /// Why the guest could not migrate live to this host; `None` if that was not found out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration_blockers: Option<Vec<Problem>>,
}

/// Describes a host and its guests to the target of a live migration, which checks whether it could receive them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MigrationSource {
    /// The host.
    pub host: HostProfile,
    /// The guests, by name.
    pub guests: BTreeMap<String, PresentGuest>,
}

/// What two hosts compare about themselves. A field that is not known is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostProfile {
    /// The UUID by which libvirt tells hosts apart.
    pub uuid: String,
    /// The host name to which a source sends a guest's memory by default, when this host is the target.
    pub migration_host: String,
    /// The major and minor version of its libvirt.
    pub libvirt_version: Option<(u32, u32)>,
    /// The major and minor version of its QEMU.
    pub qemu_version: Option<(u32, u32)>,
    /// The security drivers of its libvirt.
    pub security_models: Vec<String>,
    /// Its processor.
    pub processor: Processor,
    /// The offsets of its time zone in January and in July, such as `+01:00`.
    pub utc_offsets: Vec<String>,
}

/// A processor, as `/proc/cpuinfo` describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Processor {
    /// Such as `GenuineIntel`.
    pub vendor: String,
    /// The numbers of its family and model.
    pub model: String,
    /// Its product name.
    pub name: String,
    /// Its features, by the kernel's names.
    pub flags: BTreeSet<String>,
    /// The width of a physical address.
    pub address_bits: Option<u32>,
}

/// A guest as it is now, running or not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PresentGuest {
    /// Its present definition, without secrets.
    pub definition: String,
    /// The number of libvirt's snapshots of it.
    pub snapshots: usize,
    /// Why its QEMU would refuse to migrate it; `None` if QEMU was not asked, or did not answer.
    pub qemu_blockers: Option<Vec<String>>,
}

/// Describes a guest to the other host, which prepares to run it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GuestDescription {
    /// Its definition for the next start, without secrets.
    pub definition: String,
    /// The local files that the guest only reads, and that can therefore be copied, by path.
    pub files: BTreeMap<String, GuestFile>,
    /// The directories on the way to those files, and to its logs and sockets.
    pub directories: BTreeMap<String, GuestFile>,
}

/// A file that can be copied to the other host, or a directory that can be created there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GuestFile {
    /// Its length in bytes.
    pub len: u64,
    /// Its permissions.
    pub mode: u32,
    /// Whether users that `mode` does not show have access, for example through an ACL.
    pub has_further_users: bool,
    /// Name of its owner.
    pub user: String,
    /// Name of its group.
    pub group: String,
}
