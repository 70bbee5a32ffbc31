//! Arguments of the `twinadm` commands that recover from a lost disk, a lost resync source or a lost voter. The
//! *voters* are the two hosts and the arbitrator, who elect each resource's Primary; each records its votes in a *voter
//! store*.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::provision::{Decrypt, Pool, pool};

/// `replace-disk`. Exactly one of `disk` and `pool` is set.
#[derive(Clone, Debug, Args)]
pub(crate) struct ReplaceDiskArgs {
    /// A resource, or the volume that gets the disk; all its volumes are copied either way
    #[arg(value_name = "RES[/VOL]")]
    pub(crate) resource: String,
    /// This node and its new disk
    #[arg(value_name = "NODE:/dev/...", value_parser = node_disk, required_unless_present = "pool")]
    pub(crate) disk: Option<NodeDisk>,
    /// Accept the loss of data that only this node's replica has, up to this size, or `all`
    #[arg(long, value_name = "SIZE", num_args = 0..=1, require_equals = true,
          default_missing_value = "all", value_parser = super::discard)]
    pub(crate) yes_discard: Option<u64>,
    /// Confirms that what was found on this new disk may be overwritten: its path, as printed
    #[arg(long, value_name = "/dev/...", require_equals = true)]
    pub(crate) yes_overwrite: Vec<PathBuf>,
    /// Create the new disks there, and write them into the files of both hosts
    #[arg(long, value_name = "VG|VG/THINPOOL|/DIR", value_parser = pool,
          conflicts_with_all = ["disk", "yes_overwrite"])]
    pub(crate) pool: Option<Pool>,
    #[command(flatten)]
    pub(crate) decrypt: Decrypt,
}

/// A disk of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeDisk {
    /// Name of the node.
    pub(crate) node: String,
    /// Its absolute path there.
    pub(crate) path: PathBuf,
}

impl NodeDisk {
    /// `NODE:PATH`, as it is typed.
    pub(crate) fn text(&self) -> String {
        format!("{}:{}", self.node, self.path.display())
    }
}

pub(super) fn node_disk(text: &str) -> Result<NodeDisk, String> {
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
pub(crate) enum VoterVerb {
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
pub(crate) struct WhichVoter {
    /// A data node or the arbitrator
    #[arg(value_name = "NODE")]
    pub(crate) voter: String,
}

/// `undo-resync`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UndoResync {
    /// A resource
    #[arg(value_name = "RES")]
    pub(crate) resource: String,
    /// Confirms the loss of everything written since then: the resource and the time, as printed
    #[arg(long, value_name = "RES@TIME")]
    pub(crate) yes_lose: Option<String>,
}
