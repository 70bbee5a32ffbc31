//! Arguments of the subcommands of `twinadm snapshot`.

use clap::{Args, Subcommand};
use twinblk_api::{SNAPSHOT_NAME_LEN_MAX, is_snapshot_name};

use super::provision::{Pool, new_name, pool};

/// `snapshot`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotVerb {
    /// Take a snapshot of all volumes, at the same instant on both hosts
    ///
    /// It is an LVM snapshot, thin or thick, or a reflink of a file. If the guest has an agent, its filesystems are
    /// frozen meanwhile. Its UEFI variables and TPM state are saved, too. A host that is away or not in sync gets no
    /// copy. The guest continues if the agent or LVM takes longer than --timeout [default: 2m], or if this command is
    /// killed.
    Create(SnapshotCreate),
    /// List the snapshots of all resources, or those of one with their state on each host
    List(SnapshotResource),
    /// Remove a snapshot from both hosts
    Remove(SnapshotRemove),
    /// Put both replicas back to a snapshot; everything written since is lost
    ///
    /// Stop the guest first (`twinadm stop`), and run this on the Primary. The snapshot stays. Until the rollback has ended,
    /// neither host lets a guest or a client use the resource. If it is interrupted, the Primary finishes it, also
    /// after a failover to a host that has the snapshot. The other host may be away.
    Rollback(SnapshotRollback),
    /// Create a new resource with the content of a snapshot
    ///
    /// It is a full copy on both hosts. It has a guest only with --guest. If the copy is interrupted, run the command again.
    Clone(SnapshotClone),
}

/// The resource of a snapshot.
#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotResource {
    /// A resource, or `all`
    #[arg(value_name = "RES", default_value = "all", value_parser = super::backup::resource_name_or_all)]
    pub(crate) resource: String,
}

/// A snapshot of a resource.
#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotName {
    /// The resource
    #[arg(value_name = "RES", value_parser = new_name)]
    pub(crate) resource: String,
    /// Name of the snapshot
    #[arg(value_name = "NAME", value_parser = snapshot_name)]
    pub(crate) name: String,
}

/// `snapshot create`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotCreate {
    #[command(flatten)]
    pub(crate) snapshot: SnapshotName,
    /// Initial size of each thick snapshot, which grows while its volume group has room [default: a fifth of the volume]
    #[arg(long, value_name = "SIZE", value_parser = twinblk_host::config::parse_size)]
    pub(crate) size: Option<u64>,
    /// Do not ask the guest's agent to freeze its filesystems
    #[arg(long)]
    pub(crate) no_freeze: bool,
}

/// `snapshot remove`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotRemove {
    /// The resource
    #[arg(value_name = "RES", value_parser = new_name)]
    pub(crate) resource: String,
    /// Name of the snapshot
    #[arg(value_name = "NAME", value_parser = snapshot_name)]
    pub(crate) name: String,
    /// Remove only the copy of this host, as when the hosts have different snapshots of that name
    #[arg(long, value_name = "NODE")]
    pub(crate) on: Option<String>,
}

/// `snapshot rollback`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotRollback {
    #[command(flatten)]
    pub(crate) snapshot: SnapshotName,
    /// Accept the loss without a question, by naming the resource again; --yes is not enough
    #[arg(long, value_name = "RES")]
    pub(crate) yes_lose: Option<String>,
}

/// `snapshot clone`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotClone {
    #[command(flatten)]
    pub(crate) snapshot: SnapshotName,
    /// The new resource
    #[arg(value_name = "NEW", value_parser = new_name)]
    pub(crate) new: String,
    /// Whether the copy may be in clear text.
    #[command(flatten)]
    pub(crate) decrypt: super::provision::Decrypt,
    /// Where to create its disks, as for `create` [default: where the snapshot is]
    #[arg(long = "pool", value_name = "[NODE:]VG[/THINPOOL]|/DIR", value_parser = pool)]
    pub(crate) pools: Vec<Pool>,
    /// Also define this domain, with the snapshot's definition, UEFI variables and TPM state, and new MAC addresses
    #[arg(long, value_name = "DOMAIN", value_parser = super::boot::BackupBoot::parse_name)]
    pub(crate) guest: Option<String>,
    /// Copy it even if it is corrupt, or was never checked against the checksums
    #[arg(long)]
    pub(crate) salvage: bool,
}

fn snapshot_name(text: &str) -> Result<String, String> {
    match is_snapshot_name(text) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "a name has at most {SNAPSHOT_NAME_LEN_MAX} letters, digits, dots and hyphens, and begins with a \
             letter or a digit"
        )),
    }
}
