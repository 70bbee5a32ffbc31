//! Arguments of the `twinadm` subcommands that create a resource (`create` from new disks, `adopt` from existing data,
//! `import-drbd` from DRBD's configuration) and that `remove` one, with the parsers of their values.
//!
//! A *pool* is where new disks are created. A *view* is the cluster's numbered record of a resource's Primary and
//! in-sync replicas, so a confirmation that names one is valid only for the state that the user has seen.

use std::path::PathBuf;

use clap::Args;

/// `import-drbd`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ImportDrbd {
    /// DRBD's files, such as /etc/drbd.conf or vm-web.res, with the files that they include; or the output of
    /// `drbdadm dump-xml`; `-` for standard input
    #[arg(required = true, value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Write twinblk.toml and resources.d/RES.toml into this directory instead of standard output
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Overwrite existing files of resources that differ; twinblk.toml is never overwritten
    #[arg(long, requires = "out")]
    pub(crate) force: bool,
    /// The cluster's name; DRBD has none
    #[arg(long, value_name = "NAME", default_value = "lab")]
    pub(crate) cluster: String,
    /// The size of a volume's DRBD device, if its disk is not on this machine; repeat it for other volumes
    #[arg(long = "size", value_name = "RES[/VOL]=SIZE", value_parser = volume_size)]
    pub(crate) sizes: Vec<VolumeSize>,
}

/// How large a volume is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeSize {
    /// Name of the resource.
    pub(crate) resource: String,
    /// Number of the volume.
    pub(crate) volume: u16,
    /// Size in bytes.
    pub(crate) bytes: u64,
}

fn volume_size(text: &str) -> Result<VolumeSize, String> {
    let example = "write a volume and its size, as in vm-web=40GiB or vm-db/1=20GiB";
    let (volume, size) = text.split_once('=').ok_or(example)?;
    let (resource, volume) = match volume.split_once('/') {
        Some((resource, volume)) => (resource, volume.parse().map_err(|_| example)?),
        None => (volume, 0),
    };
    Ok(VolumeSize {
        resource: resource.to_owned(),
        volume,
        bytes: twinblk_host::config::parse_size(size)?,
    })
}

/// `create`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Create {
    /// The new resource
    #[arg(value_name = "RES", value_parser = new_name)]
    pub(crate) resource: String,
    /// Size of its volume, such as 40GiB
    #[arg(long, value_name = "SIZE", value_parser = twinblk_host::config::parse_size)]
    pub(crate) size: u64,
    /// The preferred node, which also serves it at first [default: no preference; the node that answers
    /// serves it]
    #[arg(long, value_name = "NODE")]
    pub(crate) prefer: Option<String>,
    /// Where to create its disks: a volume group, a thin pool, or a directory for files. With NODE: on that
    /// node only; repeat it for the other one [default: the only volume group here]
    #[arg(long = "pool", value_name = "[NODE:]VG[/THINPOOL]|/DIR", value_parser = pool)]
    pub(crate) pools: Vec<Pool>,
}

/// `create`, with the flags that [`Create`] lacks.
#[derive(Clone, Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub(crate) new: Create,
    /// The transport in the commands that it prints for a new guest; nbd unless given
    #[arg(long, value_enum)]
    pub(crate) transport: Option<super::Transport>,
}

/// Where new disks are made, on one node or on both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pool {
    /// The node; `None`: both.
    pub(crate) node: Option<String>,
    /// A volume group's name, a thin pool as `VG/POOL`, or a directory.
    pub(crate) place: String,
}

pub(super) fn new_name(text: &str) -> Result<String, String> {
    match twinblk_host::config::name_fault(text) {
        None => Ok(text.to_owned()),
        Some(fault) => Err(fault.to_owned()),
    }
}

/// Parses `[NODE:]VG[/THINPOOL]` or `[NODE:]/DIR`. A colon within an absolute path does not name a node.
pub(super) fn pool(text: &str) -> Result<Pool, String> {
    let (node, place) = match text.split_once(':') {
        Some((node, place)) if !text.starts_with('/') => (Some(node.to_owned()), place),
        _ => (None, text),
    };
    let is_group = |byte: u8| byte.is_ascii_alphanumeric() || b"+_.-".contains(&byte);
    let is_name =
        |name: &str| !name.is_empty() && !name.starts_with('-') && name.bytes().all(is_group);
    let is_place = place.starts_with('/') || place.splitn(2, '/').all(is_name);
    match is_place && node.as_deref() != Some("") {
        true => Ok(Pool {
            node,
            place: place.to_owned(),
        }),
        false => {
            Err("write a volume group, a thin pool or a directory, as in vg0, vg0/thin or kvm-b:/srv/images".to_owned())
        }
    }
}

/// `adopt`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Adopt {
    /// The new resource
    #[arg(value_name = "RES", value_parser = new_name)]
    pub(crate) resource: String,
    /// The disk or file that holds the data, and the node that has it [default: the node that answers]
    #[arg(long, value_name = "[NODE:]/dev/VG/LV", value_parser = source)]
    pub(crate) source: Source,
    /// The other node's disk: a logical volume, or a file called *.img. If it exists, it must hold only
    /// zeroes [default: a new one with the name of the resource, in the group or directory of the source]
    #[arg(long, value_name = "/dev/VG/LV|/DIR/NAME.img", value_parser = absolute)]
    pub(crate) peer_disk: Option<PathBuf>,
    /// Whether the copy may be in clear text.
    #[command(flatten)]
    pub(crate) decrypt: Decrypt,
}

/// The option of each verb that copies a disk.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Decrypt {
    /// Accept that an encrypted disk is copied to a place where it is in clear text; --yes is not enough
    #[arg(long)]
    pub(crate) yes_decrypt: bool,
}

/// `remove`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Remove {
    /// The resource
    #[arg(value_name = "RES")]
    pub(crate) resource: String,
    /// Remove it even if only one disk has the latest writes: the resource and the view, as printed
    #[arg(long, value_name = "RES@VIEW", require_equals = true)]
    pub(crate) yes_lose: Option<String>,
    /// Only remove what a node still has of a resource that was removed before; refused if a new resource has
    /// its name
    #[arg(long, conflicts_with = "yes_lose")]
    pub(crate) left_over: bool,
}

/// Where existing data are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    /// The node that has them; `None` if it was not named.
    pub(crate) node: Option<String>,
    /// Absolute path.
    pub(crate) path: PathBuf,
}

fn source(text: &str) -> Result<Source, String> {
    let (node, path) = match text.split_once(':') {
        Some((node, path)) if !node.is_empty() && !node.contains('/') => {
            (Some(node.to_owned()), path)
        }
        _ => (None, text),
    };
    let path = absolute(path)?;
    Ok(Source { node, path })
}

fn absolute(text: &str) -> Result<PathBuf, String> {
    match text.starts_with('/') {
        true => Ok(PathBuf::from(text)),
        false => Err("write an absolute path, as in /dev/vg0/vm-web".to_owned()),
    }
}
