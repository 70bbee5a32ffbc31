//! The arguments of version 0.2.0 for those verbs that have more flags or sub-verbs today.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use twinblk_host::config::parse_size;

use crate::cli::backup::{rate, resource_name, restore_point};
use crate::cli::provision::pool;
use crate::cli::repair::node_disk;
use crate::cli::selector::{Selector, one_volume, whole_resource};
use crate::cli::{
    CopyInto, CopyTo, IntoResource, NodeDisk, OneResource, Over, Pool, Protect, Release, ToPath,
    VolumeDel, WhatIfKill, WhichNode, discard, duration,
};

/// `what-if`.
#[derive(Clone, Debug, Subcommand)]
pub enum WhatIf {
    /// If a node died now: show which resources would move where, after how long, or why not
    Kill(WhatIfKill),
}

/// `volume`.
#[derive(Clone, Debug, Subcommand)]
pub enum VolumeVerb {
    /// Add a volume to its resource, while guests use the others
    ///
    /// With --size, this creates its disks on both nodes and writes it into the files. Without, you do that
    /// first, and put it after the other volumes.
    /// Both replicas must be in sync. The new disks are zeroed on both nodes, so nothing is resynced; then
    /// the volume is served as RES/VOL, and fails over with the others. Can be run on any node. If anything
    /// fails, the resource is either unchanged or has the volume, and you can run the command again.
    Add(VolumeAdd),
    /// Remove a volume of a resource, while guests use the others
    ///
    /// Both nodes must be up and in sync, and the volume must have no client. This is refused while a guest of
    /// either host has the volume or is defined with it, and for volume 0. The disks keep their data. If the
    /// command says so, delete the volume from the files of both nodes and run it again; otherwise it has done
    /// that, and both nodes have released the disks.
    Del(VolumeDel),
}

/// `volume add`.
#[derive(Clone, Debug, Args)]
pub struct VolumeAdd {
    /// The volume. With --size its number may be left out: it gets the next one
    #[arg(value_name = "RES[/VOL]", value_parser = one_volume)]
    pub volume: Selector,
    /// Overwrite data that is on its disks
    #[arg(long, conflicts_with = "size")]
    pub force: bool,
    /// Create its disks with this size, such as 20GiB
    #[arg(long, value_name = "SIZE", value_parser = twinblk_host::config::parse_size)]
    pub size: Option<u64>,
    /// Where to create them, as for `create` [default: where the disk of volume 0 is]
    #[arg(long = "pool", value_name = "[NODE:]VG[/THINPOOL]|/DIR", value_parser = pool, requires = "size")]
    pub pools: Vec<Pool>,
}

/// `backup`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Backup {
    /// What to do instead of a backup.
    #[command(subcommand)]
    pub verb: Option<BackupVerb>,
    #[command(flatten)]
    #[allow(missing_docs, reason = "clap would take the text for the verb's")]
    pub create: Option<BackupCreate>,
}

/// The verbs for a directory of backups.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupVerb {
    /// Show the backups in a directory; needs no daemon
    List {
        /// The directory
        dir: PathBuf,
    },
    /// Drop old backups in a directory, once those that stay are verified; needs no daemon
    Prune {
        /// The directory
        dir: PathBuf,
        /// Keep the newest N backups
        #[arg(long, alias = "keep-last", value_name = "N")]
        keep: NonZeroUsize,
    },
    /// Check all backups in a directory against their digests; needs no daemon
    Verify {
        /// The directory
        dir: PathBuf,
    },
}

/// `backup RES --to DIR`.
#[derive(Clone, Debug, Args)]
pub struct BackupCreate {
    /// A resource
    #[arg(value_name = "RES", value_parser = resource_name)]
    pub resource: String,
    /// A directory on this host for the backups of this resource alone; its parent must exist
    #[arg(long, value_name = "DIR")]
    pub to: PathBuf,
    /// Keep the newest N backups; with any --keep option, the others are dropped afterwards
    #[arg(long, alias = "keep-last", value_name = "N")]
    pub keep: Option<NonZeroUsize>,
    /// Read no faster than this, such as 100MiB/s
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub max_rate: Option<NonZeroU64>,
    /// Begin a new chain, which needs no earlier backup
    #[arg(long)]
    pub full: bool,
    /// For a timer on both hosts: do nothing if DIR has a backup younger than AGE, or than three times AGE on a Primary
    /// with an up-to-date Secondary. `status` reports a failure, and a last backup older than four times AGE
    #[arg(long, value_name = "AGE", value_parser = duration)]
    pub scheduled: Option<Duration>,
    /// Room of each thick LVM snapshot for what is written during the backup [default: a fifth of the volume]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub snapshot_size: Option<u64>,
    /// Do not ask the guest's agent to freeze its filesystems
    #[arg(long)]
    pub no_freeze: bool,
    /// Leave out the guest's definition, UEFI variables and TPM state
    #[arg(long)]
    pub no_guest_state: bool,
}

/// `restore`.
#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// A directory of backups
    pub dir: PathBuf,
    /// The resource to overwrite
    #[arg(long, value_name = "RES", value_parser = resource_name)]
    pub into: String,
    /// A backup's number, or the newest backup up to a time in UTC, such as 2026-03-14 or 2026-03-14T09:30 [default: the
    /// newest]
    #[arg(long, value_name = "NUMBER|TIME", value_parser = restore_point)]
    pub at: Option<String>,
    /// Do not ask: the present content of RES may be lost
    #[arg(long, value_name = "RES")]
    pub yes_lose: Option<String>,
    /// Restore only the disks
    #[arg(long)]
    pub no_guest_state: bool,
}

/// `primary`.
#[derive(Clone, Debug, Args)]
pub struct Primary {
    /// A resource, or `all`
    #[arg(required = true, value_name = "RES", value_parser = whole_resource)]
    pub resources: Vec<Selector>,
    /// Serve the data that this node has, even against the view or without the voters
    #[arg(long)]
    pub force: bool,
    /// Confirms the loss: the resource and the view, exactly as the refusal printed them
    #[arg(
        long,
        value_name = "RES@VIEW",
        require_equals = true,
        requires = "force"
    )]
    pub yes_lose: Option<String>,
}

/// `apply`.
#[derive(Clone, Debug, Args)]
pub struct Apply {
    /// Only the file that defines this resource [default: all files]
    #[arg(value_name = "RES", value_parser = whole_resource)]
    pub resource: Option<Selector>,
    /// Also replace files that were edited on other nodes; each is kept there as NAME.toml.replaced~
    #[arg(long)]
    pub force: bool,
}

/// `node`.
#[derive(Clone, Debug, Subcommand)]
pub enum NodeVerb {
    /// Put NODE in standby and move everything it serves to the other node, one resource after the other
    ///
    /// In standby NODE takes nothing over automatically until `node resume`, also after restarts; its
    /// replicas are kept in sync. A resource that cannot be moved stays, and is printed with the reason; the
    /// exit code is then 4. `node resume` ends a drain that is under way; Ctrl-C does not.
    Drain(WhichNode),
    /// End the standby of NODE; resources that were moved away stay where they are
    Resume(WhichNode),
    /// Move this host's running guests to the other one before a shutdown; twinblk-drain.service runs this
    ///
    /// The host is in standby until its daemon restarts, or until `node resume`; then the guests come back.
    /// If a guest stays, the exit code is 4.
    Evacuate,
}

/// `replace-disk`.
#[derive(Clone, Debug, Args)]
pub struct ReplaceDisk {
    /// A resource, or the volume that gets the disk; all its volumes are copied either way
    #[arg(value_name = "RES[/VOL]")]
    pub resource: String,
    /// This node and its new disk
    #[arg(value_name = "NODE:/dev/...", value_parser = node_disk)]
    pub disk: NodeDisk,
    /// Accept the loss of data that only this node's replica has, up to this size, or `all`
    #[arg(long, value_name = "SIZE", num_args = 0..=1, require_equals = true,
          default_missing_value = "all", value_parser = discard)]
    pub yes_discard: Option<u64>,
    /// Confirms that what was found on this new disk may be overwritten: its path, as printed
    #[arg(long, value_name = "/dev/...", require_equals = true)]
    pub yes_overwrite: Vec<PathBuf>,
}

/// `guest`.
#[derive(Clone, Debug, Subcommand)]
pub enum Guest {
    /// Make a libvirt guest of this host fail over: replicate its disks, definition, UEFI variables and TPM state
    ///
    /// Checks that the other host could run the guest, creates a resource with a volume for each disk, and lets
    /// QEMU copy the disks. A guest that runs keeps running; one that is off stays off. Its old disks are only
    /// read, and are kept. Live migration is turned on if the hosts' libvirts reach each other. After Ctrl-C or
    /// a failure, run the command again to continue, or `guest release` to take it back.
    ///
    /// Run it again on a protected guest to replicate the disks that it has got since.
    Protect(Protect),
    /// The way back: copy a protected guest's disks to files of this host, and stop managing it
    ///
    /// The guest keeps running, and is undefined on the other host. Its resource is kept until `twinadm remove`.
    /// After Ctrl-C or a failure, run the command again to continue.
    Release(Release),
    /// Print the XML that gives the resource to a libvirt domain as its disk; needs no daemon
    #[command(name = "xml", mut_arg("resource", |it| it.value_name("RES[/VOL]").help("A resource, or one of its volumes")))]
    XmlOver(Over<OneResource>),
    /// [`Self::XmlOver`] with NBD.
    #[command(skip)]
    Xml(OneResource),
    /// Copy a running guest's disk into the resource, and switch the guest over to it
    ///
    /// QEMU copies the disk while the guest writes. Ctrl-C stops the copy, and the guest keeps its old disk.
    /// After the copy the old disk is kept as it was when the guest was switched over.
    MigrateIn(CopyInto),
    /// The way back: copy a running guest's disk to a device or file, and switch the guest over to that
    MigrateOut(CopyTo),
    /// Give a guest that is shut off the resource as its disk; copies no data
    #[command(name = "bind")]
    BindOver(Over<IntoResource>),
    /// [`Self::BindOver`] with NBD.
    #[command(skip)]
    Bind(IntoResource),
    /// The way back: give a guest that is shut off a device or file as its disk; copies no data
    Unbind(ToPath),
}

/// `schema`.
#[derive(Clone, Debug, Args)]
pub struct Schema {
    /// Which schema to print
    #[arg(value_enum, default_value = "config", value_name = "WHAT")]
    pub of: SchemaOf,
}

/// What has a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SchemaOf {
    /// `twinblk.toml` and the files of `resources.d`.
    Config,
    /// `status --json`.
    Status,
}
