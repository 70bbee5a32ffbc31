//! Arguments of the subcommands of `twinadm guest`. They *protect* a libvirt guest, which replicates it and lets it
//! fail over, release or delete it, move single disks into and out of resources, and manage its disk settings and its
//! UEFI and TPM state. The doc comments on the clap types are the help texts.
//!
//! A *view* is the cluster's numbered record of a resource's Primary and in-sync replicas. A confirmation names it, so
//! that it is valid only for the state that the user has seen.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::provision::{Decrypt, new_name, pool};
use super::{OneResource, Pool};

/// `guest`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum GuestSubcommand {
    /// Make a libvirt guest of this host fail over: replicate its disks, definition, UEFI variables and TPM state
    ///
    /// Checks that the other host could run the guest, creates a resource with a volume for each disk, and lets
    /// QEMU copy the disks. A guest that runs keeps running; one that is off stays off. Its old disks are kept,
    /// under names that end in .before-twinblk. Live migration is turned on if the hosts' libvirts reach each other. After Ctrl-C or
    /// a failure, run the command again to continue, or `guest release` to take it back.
    ///
    /// Run it again on a protected guest to replicate the disks that it has got since, or to follow
    /// `virsh domrename` on both hosts.
    Protect(Protect),
    /// The way back: copy a protected guest's disks to files of this host, and stop managing it
    ///
    /// The guest keeps running, and is undefined on the other host. Its resource is kept until `twinadm remove`.
    /// After Ctrl-C or a failure, run the command again to continue.
    Release(Release),
    /// Delete a guest that is off, with its resource, disks and snapshots, on both hosts
    ///
    /// Lists what is deleted and what is kept, and asks you to type a confirmation; --yes is not enough. Backups are
    /// kept. After Ctrl-C or a failure, run the command again to continue.
    Delete(GuestDelete),
    /// Print the XML that gives the resource to a libvirt domain as its disk; needs no daemon
    #[command(mut_arg("resource", |arg| arg.value_name("RES[/VOL]").help("A resource, or one of its volumes")))]
    Xml(GuestXml),
    /// Copy a running guest's disk into the resource, and switch the guest over to it
    ///
    /// QEMU copies the disk while the guest writes. Ctrl-C stops the copy, and the guest keeps its old disk.
    /// After the copy the old disk is kept, under a name that ends in .before-twinblk.
    MigrateIn(CopyInto),
    /// The way back: copy a running guest's disk to a device or file, and switch the guest over to that
    MigrateOut(CopyTo),
    /// Give a guest that is shut off the resource as its disk; copies no data
    Bind(Over<IntoResource>),
    /// The way back: give a guest that is shut off a device or file as its disk; copies no data
    Unbind(ToPath),
    /// Switch a guest's volumes to vhost-user or to NBD, or change their queue or cache, from its next start on
    ///
    /// The guest may run, and keeps running. For vhost-user its memory becomes shared. A reboot from within the guest
    /// is no new start.
    Transport(GuestTransport),
    /// List, restore or reset a protected guest's definition, UEFI variables and TPM state
    ///
    /// Without an option, lists the replaced states that the hosts have kept. Make changes on the Primary; except for
    /// --accept, the guest must be off. Each change keeps the state that it replaces.
    State(GuestState),
    /// List the libvirt guests of a host, and the resources that protect them
    List,
}

/// `guest protect`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Protect {
    /// The libvirt domain
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: String,
    /// Name of the new resource [default: vm-DOMAIN]
    #[arg(long, value_name = "RES", value_parser = new_name)]
    pub(crate) resource: Option<String>,
    /// Where to create its volumes, as for `create` [default: the thin pool, volume group or directory of the
    /// guest's first disk, on both hosts]
    #[arg(long = "pool", value_name = "[NODE:]VG[/THINPOOL]|/DIR", value_parser = pool)]
    pub(crate) pools: Vec<Pool>,
    /// Whether the copy may be in clear text.
    #[command(flatten)]
    pub(crate) decrypt: Decrypt,
}

/// `guest delete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GuestDelete {
    /// The libvirt domain
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: String,
    /// Confirms that all its data may be lost: its resource and the view, as printed
    #[arg(long, value_name = "RES@VIEW", require_equals = true)]
    pub(crate) yes_lose: Option<String>,
}

/// `guest state`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GuestState {
    /// The libvirt domain
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: String,
    /// The state to restore, as listed [default: the last complete state]
    #[arg(value_name = "COPY", requires = "restore", conflicts_with_all = ["accept", "reset"])]
    pub(crate) copy: Option<String>,
    /// Put a state back, for example after `virsh undefine`
    #[arg(long, group = "change")]
    pub(crate) restore: bool,
    /// Continue with another UUID or TPM; a missing file is taken from the last complete state
    #[arg(long, group = "change")]
    pub(crate) accept: bool,
    /// Give the guest blank UEFI variables or a blank TPM at its next start
    #[arg(long, group = "change", value_name = "PART", value_delimiter = ',', value_parser = ["nvram", "tpm"])]
    pub(crate) reset: Vec<String>,
}

/// `guest release`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Release {
    /// The libvirt domain
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: String,
    /// The directory for its new disks, which are raw files [default: /var/lib/libvirt/images]
    #[arg(long = "to", value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    /// Whether the copy may be in clear text.
    #[command(flatten)]
    pub(crate) decrypt: Decrypt,
}

/// How a guest reaches its volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Transport {
    /// Through QEMU's NBD client; works with any guest
    Nbd,
    /// Through shared memory; for virtio disks
    VhostUser,
}

/// The arguments of a verb, with a transport.
#[derive(Clone, Debug, Args)]
pub(crate) struct Over<T: Args> {
    /// The verb's own arguments.
    #[command(flatten)]
    pub(crate) arguments: T,
    /// How the guest reaches the resource
    #[arg(long, value_enum, default_value_t = Transport::Nbd)]
    pub(crate) transport: Transport,
}

/// A disk of a libvirt guest on this host.
#[derive(Clone, Debug, Args)]
pub(crate) struct GuestDisk {
    /// The libvirt domain
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: String,
    /// The disk's name in the domain, such as vda
    #[arg(value_name = "TARGET")]
    pub(crate) target: String,
}

/// `guest migrate-in`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CopyInto {
    /// Which disk, and where to.
    #[command(flatten)]
    pub(crate) into: IntoResource,
    /// Confirms that the data in the resource may be overwritten: the resource and its view, as printed
    #[arg(long, value_name = "RES@VIEW", require_equals = true)]
    pub(crate) yes_lose: Option<String>,
    /// Whether the copy may be in clear text.
    #[command(flatten)]
    pub(crate) decrypt: Decrypt,
}

/// `guest migrate-out`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CopyTo {
    /// Which disk, and where to.
    #[command(flatten)]
    pub(crate) to: ToPath,
    /// Confirms that this device or file may be overwritten: its path, as printed
    #[arg(long, value_name = "PATH", require_equals = true)]
    pub(crate) yes_overwrite: Option<PathBuf>,
    /// Whether the copy may be in clear text.
    #[command(flatten)]
    pub(crate) decrypt: Decrypt,
}

/// `guest migrate-in` and `bind`.
#[derive(Clone, Debug, Args)]
pub(crate) struct IntoResource {
    /// Which disk.
    #[command(flatten)]
    pub(crate) disk: GuestDisk,
    /// The resource, or one of its volumes, that becomes the guest's disk
    #[arg(long = "into", value_name = "RES[/VOL]")]
    pub(crate) resource: String,
}

/// `guest migrate-out` and `unbind`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ToPath {
    /// Which disk.
    #[command(flatten)]
    pub(crate) disk: GuestDisk,
    /// A device or a file; `migrate-out` creates a file that does not exist
    #[arg(long = "to", value_name = "PATH")]
    pub(crate) path: PathBuf,
}

/// `guest transport`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GuestTransport {
    /// The libvirt domain
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: String,
    /// How it reaches its volumes; omit it to change only their queue or cache
    #[arg(value_enum, required_unless_present_any = ["queue", "cache"])]
    pub(crate) transport: Option<Transport>,
    /// The length of its disks' queues; unless given, auto for a disk that has none yet
    #[arg(long, value_enum)]
    pub(crate) queue: Option<QueueChoice>,
    /// Whether its disks have a write cache; unless given, that stays as it is
    #[arg(long, value_enum)]
    pub(crate) cache: Option<CacheChoice>,
}

/// `guest xml`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GuestXml {
    #[command(flatten)]
    pub(crate) over: Over<OneResource>,
    /// The length of the disk's queue; auto unless given
    #[arg(long, value_enum)]
    pub(crate) queue: Option<QueueChoice>,
}

/// `--cache`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CacheChoice {
    /// Write-through under protocol C if neither replica has a write cache; otherwise write-back
    Auto,
    /// The guest's writes are durable once it has flushed them
    WriteBack,
}

/// `--queue`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum QueueChoice {
    /// The shortest that fills the link, unless the definition asks for a long one
    Auto,
    /// Commits do not wait behind the guest's large writes
    Short,
    /// QEMU's default, for the highest throughput
    Long,
}
