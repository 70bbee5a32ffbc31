//! Messages about a guest's *state* outside its volumes: its libvirt definition, UEFI variables and TPM state.
//!
//! Block replication does not cover these files, but the peer needs them to start the guest after a failover. So the
//! Primary sends them separately ([`GuestStateStep`]). A host keeps the states that were replaced, and an operator can
//! list, restore or reset them ([`GenerationStep`]); a restore or reset begins a new *generation* of the state.
//! [`GuestPart`] is one host's share of renaming or deleting a guest.
//!
//! For each request, `access` says who may send it, and `work_time` how long the daemon may need, from which the caller
//! derives its timeout. It is a sum of named timeouts such as `Peer` and `Disk`, one for each step of the work.

use crate::Access;
use crate::timeout::Timeout::{Change, Cluster, Disk, Peer, Query};
use core::fmt;
use schemars::JsonSchema;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A request about the transfer of a guest's state. The Primary is the host that serves the guest's volumes. `domain`
/// names the guest in libvirt, so the resource's configuration need not name a guest yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuestStateStep {
    /// To the Primary: send the present state to the peer, and answer once the peer has stored it durably.
    Send { domain: String },
    /// From the Primary to its peer: fetch the state with `Fetch`, and install it. The state exceeds the size limit of
    /// a request, so it has to travel in a reply.
    Pull { domain: String },
    /// From the Primary to its peer: the guest's disk `target` is a `file` there, so the volume lacks its newest data.
    Unmirrored {
        domain: String,
        target: String,
        file: String,
    },
    /// To the Primary, from its peer or its own host: return the present state as a [`GuestStateReport`].
    Fetch { domain: String },
    /// To a node that is not Primary: keep a copy of the state, and undefine the domain.
    Forget { domain: String },
    /// To the Primary, from its own host: define the domain with the [`GuestStateReport`] in this file, unless it is
    /// defined. A defined one that is not the resource's guest gets the UEFI variables and TPM state.
    Define { domain: String, file: String },
}

impl GuestStateStep {
    pub(crate) fn access(&self) -> Access {
        match self {
            Self::Fetch { .. } | Self::Forget { .. } | Self::Send { .. } => Access::Configure,
            Self::Define { .. } => Access::Local,
            Self::Pull { .. } | Self::Unmirrored { .. } => Access::Daemon,
        }
    }

    pub(crate) fn work_time(&self) -> Duration {
        match self {
            Self::Fetch { .. } => Cluster.get(),
            Self::Pull { .. } => Peer + Cluster + Disk,
            Self::Unmirrored { .. } => Peer + Disk,
            _ => Change + Change,
        }
    }
}

/// A guest's state on the Primary at one instant. It names no file: the receiver derives those from the definition.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestStateReport {
    /// Number of the view (the cluster's agreed record of roles) in which the sender is Primary.
    pub view: u64,
    /// The definition for the next start, with its secrets.
    pub definition: String,
    /// The NVRAM file in base64, if there is one.
    pub nvram: Option<String>,
    /// The permanent state of the TPM in base64, if there is one.
    pub tpm: Option<String>,
    /// The guest does not run on the sender, and both files are as the sender has received them.
    pub is_unused: bool,
    /// Path of the resource's NBD socket on the sender.
    pub nbd_socket: String,
    /// Path of its first vhost-user socket there.
    pub vhost_socket: String,
    /// The unreplicated disks and directories that the sender has on storage of its own; `None` if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_stores: Option<Vec<String>>,
    /// Digest of the definition that the sender has last received from its peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received_definition: Option<String>,
}

/// Leaves the secrets out.
impl fmt::Debug for GuestStateReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut report = f.debug_struct("GuestStateReport");
        report.field("view", &self.view).finish_non_exhaustive()
    }
}

/// Whether the Secondary has the Primary's definition, UEFI variables and TPM state of a guest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GuestStateStatus {
    /// On the Primary: the peer has confirmed the present state. Otherwise: this node has what it received last.
    pub current: bool,
    /// Why not, if that is known.
    pub why: Option<String>,
    /// The state has been out of date for ten seconds, although the peer's heartbeats arrive.
    pub overdue: bool,
    /// Directory with the definition that was changed on this node, and replaced by the Primary's.
    pub replaced: Option<String>,
}

/// A file of a guest's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StatePart {
    /// The UEFI variables.
    Nvram,
    /// The permanent state of the TPM.
    Tpm,
}

impl StatePart {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Nvram, Self::Tpm];

    /// Its name on the command line.
    pub fn word(self) -> &'static str {
        match self {
            Self::Nvram => "nvram",
            Self::Tpm => "tpm",
        }
    }
}

impl fmt::Display for StatePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nvram => "UEFI variables",
            Self::Tpm => "TPM state",
        })
    }
}

/// What a definition says about the guest's state files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateLayout {
    /// UUID of the domain.
    pub uuid: String,
    /// Path of the UEFI variables.
    pub nvram: Option<String>,
    /// Path of the firmware's blank variables, if the definition names the firmware.
    pub template: Option<String>,
    /// Path of the TPM state.
    pub tpm: Option<String>,
}

impl StateLayout {
    /// `None` if the guest has no such file.
    pub fn path(&self, part: StatePart) -> Option<&str> {
        match part {
            StatePart::Nvram => self.nvram.as_deref(),
            StatePart::Tpm => self.tpm.as_deref(),
        }
    }
}

/// A request for one host's share of renaming or deleting a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuestPart {
    /// Refuse unless the resource's guest has this UUID here, and can get this name.
    CheckName { uuid: String, name: String },
    /// Delete this host's disks of a removed resource, and its guest. The guest is the one that is called `domain`, or
    /// that the resource's `[guest]` table names.
    Delete { domain: String, dry_run: bool },
}

/// A request about the earlier states that the hosts have kept. `copy` is the name of such a state, as in
/// [`KeptState::copy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GenerationStep {
    /// List the states that this host has kept.
    List,
    /// To the Primary: install a state that either host has kept.
    Restore { copy: Option<String> },
    /// To the Primary: begin a new generation in which the files in `reset` are discarded. With an empty list, it
    /// begins from the present state.
    Begin { reset: Vec<StatePart> },
    /// From the Primary to its peer, after a reset: discard the peer's copies of these files, too.
    FollowReset { parts: Vec<StatePart> },
    /// From one host to the other: return a kept state as a [`GuestStateReport`]. The reply is `done` if the host has
    /// no such state.
    Fetch { copy: Option<String> },
}

impl GenerationStep {
    pub(crate) fn access(&self) -> Access {
        match self {
            Self::List | Self::Restore { .. } | Self::Begin { .. } => Access::Configure,
            Self::Fetch { .. } | Self::FollowReset { .. } => Access::Daemon,
        }
    }

    pub(crate) fn work_time(&self) -> Duration {
        match self {
            Self::Fetch { .. } | Self::FollowReset { .. } => Query.get(),
            _ => Change + Change,
        }
    }
}

/// A replaced state of a guest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptState {
    /// Its name, which begins with the time of its replacement.
    pub copy: String,
    /// The host that has it.
    pub node: String,
    /// UUID of the domain.
    pub uuid: String,
    /// Its intact files.
    pub parts: Vec<StatePart>,
}
