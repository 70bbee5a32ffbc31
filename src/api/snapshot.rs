//! Messages about named snapshots of a resource, and about replacing its content (docs/snapshots.md).
//!
//! The Primary takes a snapshot on both hosts in three steps (`Prepare`, `Take`, `Commit`), so that both copies have
//! the same content. A *replacement* overwrites the resource's volumes, in a rollback or a restore. The process that
//! does so first *reserves* the resource, which keeps everybody else out, and a durable [`Replacement`] record keeps
//! half-written volumes from being used after a crash.
//!
//! `twinadm` sends a [`SnapshotStep`] to a daemon, and the Primary's daemon sends further ones to each host. A daemon
//! does not run LVM for these snapshots itself, since that may hang. It starts a `twinadm` worker process instead, and
//! gives it a [`StorageOrder`].

use crate::Access;
use crate::timeout::Timeout::{Change, Cluster, Guest, Peer, Storage};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Longest name of a snapshot. It becomes part of the name of a logical volume.
pub const SNAPSHOT_NAME_LEN_MAX: usize = 48;

/// Whether `name` can be part of the names of files and logical volumes. LVM reserves several words with `_`.
pub fn is_snapshot_name(name: &str) -> bool {
    name.len() <= SNAPSHOT_NAME_LEN_MAX
        && name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && (name.bytes()).all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
}

/// The id of a resource's `number`th snapshot. The number is embedded in the id, because older versions pass an id on
/// unchanged but would drop a separate field.
pub fn snapshot_id(number: u32, random: u128) -> String {
    format!("{number:08x}{random:032x}")
}

/// Orders the snapshots of a resource, oldest first. The time decides only among those of older versions, whose number
/// is 0: a clock may have been wrong.
pub fn snapshot_order(info: &SnapshotInfo) -> (u32, u64) {
    let digits = info.id.get(..8).filter(|_| info.id.len() == 8 + 32);
    let number = digits.and_then(|hex| u32::from_str_radix(hex, 16).ok());
    (number.unwrap_or(0), info.unix_millis)
}

/// What [`Verb::Snapshot`](super::Verb::Snapshot) asks of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotStep {
    /// Asks for a [`SnapshotReport`] with all snapshots on this node.
    List,
    /// Asks for a [`SnapshotReport`] without the list of snapshots, so that LVM is not asked.
    Show,
    /// To the Primary: take a snapshot.
    Create(NewSnapshot),
    /// From the Primary: check that this node can take the snapshot, and record it as incomplete. The number is
    /// [`NewSnapshot::room`], here and in `Take`.
    Prepare(SnapshotInfo, Option<u64>),
    /// From the Primary, while writes are suspended: take it.
    Take(SnapshotInfo, Option<u64>),
    /// From the Primary: nothing was written meanwhile, so record it as ready.
    Commit(SnapshotInfo),
    /// Remove this node's copy of the snapshot. If `id` is given, a copy with another id is kept.
    Remove { name: String, id: Option<String> },
    /// Asks for the guest's definition, UEFI variables and TPM state that were stored with the snapshot.
    GuestState { name: String },
    /// To the Primary: reserve the resource for the sending process, which keeps the guest off and all other clients
    /// out. The daemon sends one progress line once the reservation holds, and ends it when this connection is closed.
    Reserve,
    /// From the process that has reserved the resource: a replacement begins. `resumes` says that it continues an
    /// interrupted one; otherwise the peer may refuse it.
    Begin {
        origin: ContentOrigin,
        resumes: bool,
        /// UEFI variables or TPM state will be restored.
        has_guest_files: bool,
    },
    /// From the process that has reserved the resource: make all writes durable on every replica in sync.
    Sync,
    /// From the process that has reserved the resource: discard the guest's saved memory, and install the guest state
    /// in `file`, a [`GuestStateReport`](super::GuestStateReport). If the answer has `changed: false`, its message says
    /// what was not restored.
    RestoreGuest { file: Option<String> },
    /// From the process that has reserved the resource: the new content is complete and durable, so delete the
    /// [`Replacement`] record.
    End,
    /// From the Primary, after it has deleted its [`Replacement`] record: the Secondary checks whether it can delete
    /// its own.
    Follow,
}

impl SnapshotStep {
    /// Who may send the step. Root on either host may send those of class `Configure`, and only root on this node those
    /// of class `Local`.
    pub(crate) fn access(&self) -> Access {
        match self {
            Self::Commit(_)
            | Self::Create(_)
            | Self::Follow
            | Self::GuestState { .. }
            | Self::List
            | Self::Prepare(..)
            | Self::Remove { .. }
            | Self::Show
            | Self::Take(..) => Access::Configure,
            // The peer may relay this, too. It gets no reservation, only an error that says on which host the command
            // must run.
            Self::Reserve => Access::Configure,
            Self::Begin { .. } | Self::End | Self::RestoreGuest { .. } | Self::Sync => {
                Access::Local
            }
        }
    }

    /// How long the daemon may need, as a sum of named timeouts. The caller derives its own timeout from it.
    pub(crate) fn work_time(&self) -> Duration {
        match self {
            Self::Follow => Peer.get(),
            Self::Show | Self::GuestState { .. } => Cluster.get(),
            Self::Commit(_) => Peer + Cluster + Change,
            Self::Prepare(..) => Storage + Storage + Change,
            // Both hosts prepare, and a guest is frozen or stopped.
            _ => (Storage + Storage + Guest) * 2,
        }
    }
    /// The step as the resource's history shows it; `None` if it is not recorded there.
    pub(super) fn words(&self) -> Option<String> {
        Some(match self {
            Self::Create(new) => format!("snapshot create {}", new.name),
            Self::Remove { name, id: None } => format!("snapshot remove {name}"),
            Self::Begin { origin, .. } => match origin {
                ContentOrigin::Snapshot { name } => format!("snapshot rollback {name}"),
                ContentOrigin::External { command } => command.clone(),
            },
            Self::End => "end of the replacement".to_owned(),
            _ => return None,
        })
    }
}

/// A snapshot to take.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSnapshot {
    /// Its name.
    pub name: String,
    /// Where to take it.
    pub hosts: SnapshotHosts,
    /// The copy-on-write space of each thick LVM snapshot, in bytes; `None` for the default.
    pub room: Option<u64>,
    /// Whether the guest's agent, if it has one, freezes its filesystems.
    pub freeze: bool,
    /// Whether the caller will afterwards check the snapshot against the resource's block checksums.
    #[serde(default)]
    pub will_be_checked: bool,
}

/// The hosts that take a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotHosts {
    /// Both, or none.
    Both,
    /// Each one that is up to date and can take it.
    UpToDate,
    /// The one with this name.
    Only(String),
}

/// One host's copy of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotInfo {
    /// Its name.
    pub name: String,
    /// Hex digits: see [`snapshot_id`]. Copies with the same id have the same content.
    pub id: String,
    /// When it was taken, in milliseconds since 1970-01-01 UTC.
    pub unix_millis: u64,
    /// Whether the guest's filesystems were frozen.
    pub consistency: Consistency,
    /// Whether this host has the guest's definition, UEFI variables and TPM state of that time.
    pub has_guest_state: bool,
    /// Whether it can be used.
    pub state: SnapshotState,
    /// In the order of their numbers.
    pub volumes: Vec<SnapshotVolume>,
}

/// One volume of a snapshot on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotVolume {
    /// Number of the volume.
    pub volume: u16,
    /// Its size. The file or device may be longer.
    pub size_bytes: u64,
    /// The disk of the replica.
    pub disk: String,
    /// The file or device to read.
    pub path: String,
    /// How it is stored.
    pub kind: SnapshotKind,
    /// Where it is stored, as `--pool` names it: `VG`, `VG/THINPOOL` or `/DIR`.
    pub pool: String,
    /// How much of a thick snapshot's space, or of the thin pool, is used.
    pub used_percent: Option<u8>,
    /// The size with which a thick snapshot begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial_bytes: Option<u64>,
    /// `None` if the resource had no checksums, or an older version has taken the snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<ContentCheck>,
}

/// Whether a volume of a snapshot holds what the resource's checksums described when it was taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContentCheck {
    /// The check has not ended, or was interrupted.
    Pending,
    /// The volume matched the checksums, and its content had this digest.
    Passed(String),
}

/// How a snapshot is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotKind {
    /// An LVM snapshot in the thin pool of its origin.
    Thin,
    /// An LVM snapshot with space of its own.
    Thick,
    /// A file that shares its blocks with the origin.
    #[default]
    Reflink,
}

/// What a guest finds in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Consistency {
    /// Its filesystems were frozen.
    Filesystem,
    /// What a power cut leaves.
    Crash,
}

impl Consistency {
    /// The word for people.
    pub fn word(self) -> &'static str {
        match self {
            Self::Filesystem => "filesystem-consistent",
            Self::Crash => "crash-consistent",
        }
    }
}

/// Whether a copy of a snapshot can be used, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotState {
    /// It can.
    Ready,
    /// It can, but its space is running out.
    Filling,
    /// It has overflowed, or a file or device of it is missing.
    Invalid,
    /// It is being taken or removed, or that was interrupted.
    Incomplete,
}

impl SnapshotState {
    /// Whether it can be read.
    pub fn is_usable(self) -> bool {
        self <= Self::Filling
    }

    /// The word for people.
    pub fn word(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Filling => "filling",
            Self::Invalid => "invalid",
            Self::Incomplete => "incomplete",
        }
    }
}

/// The record that a resource may be half written. A node that has it admits only the process that has reserved the
/// resource, and starts no guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// Tells this record from later ones.
    pub id: String,
    /// Where the new content comes from.
    pub origin: ContentOrigin,
}

/// Where the new content of a resource comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContentOrigin {
    /// One of its snapshots. The Primary finishes an interrupted rollback automatically.
    Snapshot {
        /// Name of the snapshot.
        name: String,
    },
    /// Something that only an operator can provide again, such as a backup.
    External {
        /// The command that finishes the replacement. It is shown, and never run.
        command: String,
    },
}

/// What a node knows about the snapshots of a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotReport {
    /// Oldest first.
    pub snapshots: Vec<SnapshotInfo>,
    /// The replacement that the node has recorded.
    pub replacement: Option<Replacement>,
    /// The process that has reserved the resource.
    pub writer: Option<i32>,
    /// The node is Primary, and both replicas are equal. This was checked after `replacement` was read.
    pub is_in_sync: bool,
    /// Path of the resource's NBD socket.
    pub nbd_socket: String,
    /// Number and bytes of each volume.
    pub sizes: Vec<(u16, u64)>,
}

/// The storage work that a daemon hands to its `twinadm` worker process. The worker answers with the resulting
/// snapshots in a [`SnapshotReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageOrder {
    /// What to do with each snapshot.
    pub step: StorageStep,
    /// The snapshots.
    pub snapshots: Vec<SnapshotInfo>,
    /// See [`NewSnapshot::room`].
    pub room: Option<u64>,
    /// A directory to lock during each change, so that a removal waits for an LVM command that has timed out but still
    /// runs.
    pub lock: String,
}

/// What the worker does with each snapshot of a [`StorageOrder`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageStep {
    /// Check that it can be taken, and fill in how and where each volume will be stored.
    Plan,
    /// For volumes that are files: do most of the reflinking in advance, while the guest still writes, so that `Take`
    /// is short.
    Stage,
    /// Take it.
    Take,
    /// Find out whether the snapshot is still usable, and fill in its `state`.
    Inspect,
    /// Remove what exists of it.
    Remove,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_are_ordered_by_number_after_those_that_have_none() {
        let snapshot = |id: String, unix_millis| SnapshotInfo {
            name: String::new(),
            id,
            unix_millis,
            consistency: Consistency::Crash,
            has_guest_state: false,
            state: SnapshotState::Ready,
            volumes: Vec::new(),
        };
        let oldest_first = [
            snapshot("f".repeat(32), 50),
            snapshot("0".repeat(32), 60),
            snapshot(snapshot_id(9, u128::MAX), 70),
            snapshot(snapshot_id(16, 0), 1),
        ];
        assert!(oldest_first.is_sorted_by_key(snapshot_order));
        assert!(
            is_snapshot_name(&snapshot_id(u32::MAX, u128::MAX)),
            "daemons check an id as a name"
        );
    }
}
