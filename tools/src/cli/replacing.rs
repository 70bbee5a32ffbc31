//! Arguments of the verbs that replace a disk, a node or a voter.

use std::path::PathBuf;

use clap::{Arg, ArgAction, Args, Subcommand, ValueEnum};
use replicator::admin::text::quoted;

use super::migrating::{Pool, pool};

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
          default_missing_value = "all", value_parser = super::discard)]
    pub yes_discard: Option<u64>,
    /// Confirms that what was found on this new disk may be overwritten: its path, as printed
    #[arg(long, value_name = "/dev/...", require_equals = true)]
    pub yes_overwrite: Vec<PathBuf>,
}

/// `replace-disk --pool`. Its other arguments are defined by [`ReplaceDisk`].
#[derive(Clone, Debug, Args)]
pub(crate) struct ReplaceDiskInPool {
    pub(crate) resource: String,
    #[arg(value_parser = pool)]
    pub(crate) pool: Pool,
    pub(crate) yes_discard: Option<u64>,
}

impl ReplaceDiskInPool {
    pub(super) fn extend(verb: clap::Command) -> clap::Command {
        let flag = Arg::new("pool")
            .long("pool")
            .value_name("VG|VG/THINPOOL|/DIR")
            .value_parser(pool)
            .conflicts_with_all(["disk", "yes_overwrite"])
            .help("Create the new disks there, and write them into the files of both hosts");
        verb.mut_arg("disk", |it| {
            it.required(false).required_unless_present("pool")
        })
        .arg(flag)
    }
}

/// Set up a new machine in the place of a lost host or arbitrator
///
/// Run it on a remaining host. It prints the `join` command for the new machine, which has the name and addresses of the
/// old one, and waits for it. The machine then gets the files, disks, vote, guests and data. If the CA key was lost, all
/// keys are replaced. The same command resumes an interrupted one.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodeReplace {
    /// A data node or the arbitrator
    #[arg(value_name = "NODE")]
    pub(crate) which: String,
    /// Create its disks there instead of at their old paths, and write that into the files
    #[arg(long, value_name = "VG|VG/THINPOOL|/DIR", value_parser = pool)]
    pub(crate) pool: Option<Pool>,
    /// Confirms that what was found on this disk of the new host may be overwritten: its path, as printed
    #[arg(long, value_name = "/dev/...", require_equals = true)]
    pub(crate) yes_overwrite: Vec<PathBuf>,
}

impl NodeReplace {
    pub(super) fn extend(node: clap::Command) -> clap::Command {
        node.subcommand(Self::augment_args(clap::Command::new("replace")))
    }

    pub(crate) fn command_line(&self) -> String {
        let pool = self
            .pool
            .iter()
            .map(|it| format!(" --pool {}", quoted(&it.place)));
        let disks = self
            .yes_overwrite
            .iter()
            .map(|it| format!(" --yes-overwrite={}", quoted(&it.to_string_lossy())));
        format!(
            "twinadm node replace {}{}",
            self.which,
            String::from_iter(pool.chain(disks))
        )
    }
}

/// Adds `--accept-loss` to `primary`.
pub(super) fn with_accept_loss(primary: clap::Command) -> clap::Command {
    let flag = Arg::new("accept_loss")
        .long("accept-loss")
        .action(ArgAction::SetTrue)
        .conflicts_with("force");
    primary.arg(flag.help(
        "Change no role, but end `lossy:yes` on the present Primary, which allows failback again",
    ))
}

/// A disk of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeDisk {
    /// Name of the node.
    pub node: String,
    /// Its absolute path there.
    pub path: PathBuf,
}

impl NodeDisk {
    /// `NODE:PATH`, as it is typed.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{}:{}", self.node, self.path.display())
    }
}

fn node_disk(text: &str) -> Result<NodeDisk, String> {
    match text.split_once(':') {
        Some((node, path)) if !node.is_empty() && path.starts_with('/') => Ok(NodeDisk {
            node: node.to_owned(),
            path: PathBuf::from(path),
        }),
        _ => Err("write the node and the absolute path, as in kvm-b:/dev/vg0/vm-web".to_owned()),
    }
}

/// `voter`.
#[derive(Clone, Debug, Subcommand)]
pub enum VoterVerb {
    /// Give NODE its vote back after its voter store was lost, damaged or moved away
    ///
    /// NODE is the arbitrator or a data node, and must be running. A voter that has lost its record of
    /// promises has no vote until you run this. The two other voters decide it together, so both must be
    /// reachable. Can be run on any node; both data nodes are informed.
    Readmit(WhichVoter),
    /// If NODE is lost permanently: end its vote, and give it to the next machine that joins as NODE
    ///
    /// For a machine that is replaced later. Until then both other voters are needed for every change of a
    /// view, as they are anyway while NODE is away. Refused while NODE is reachable and votes.
    Replace(WhichVoter),
}

/// Which voter.
#[derive(Clone, Debug, Args)]
pub struct WhichVoter {
    /// A data node or the arbitrator
    #[arg(value_name = "NODE")]
    pub voter: String,
}

/// `undo-resync`.
#[derive(Clone, Debug, Args)]
pub struct UndoResync {
    /// A resource
    #[arg(value_name = "RES")]
    pub resource: String,
    /// Confirms the loss of everything written since then: the resource and the time, as printed
    #[arg(long, value_name = "RES@TIME")]
    pub yes_lose: Option<String>,
}

/// `keep-replica`, the daemon's errand.
#[derive(Clone, Debug, Args)]
pub struct KeepReplica {
    /// What to do with the snapshots
    #[arg(value_enum)]
    pub step: KeepStep,
    /// The disks of the replica
    #[arg(required = true)]
    pub disks: Vec<PathBuf>,
    /// How much a resync will copy
    #[arg(long, default_value_t = 0)]
    pub bytes: u64,
}

/// What to do with the snapshots of a replica's volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum KeepStep {
    /// Take them, in the place of older ones.
    Take,
    /// Say whether they are of use.
    Look,
    /// Remove them.
    Drop,
}
