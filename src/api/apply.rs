//! The messages of `twinadm apply`, which copies one node's configuration files to the others.
//!
//! [`ApplyReport`] is the answer to the operator. [`FileState`] is what the nodes exchange about each file: its text,
//! digests of its earlier versions, which show who has edited it since both had the same one, and an *offer*, an
//! applied version that still has to reach the other node.

use serde::{Deserialize, Serialize};

use super::reply::ConfigChange;

/// What `apply` did, or would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyReport {
    /// The node whose files are applied, then the others.
    pub nodes: Vec<NodeApplied>,
    /// Nothing was changed.
    pub dry_run: bool,
}

/// What `apply` did on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeApplied {
    /// Its name.
    pub node: String,
    /// Whether it is the arbitrator, which gets only `twinblk.toml`.
    pub arbitrator: bool,
    /// Whether the node could be reached to receive the files.
    pub delivery: Delivery,
    /// The files that change there.
    pub files: Vec<FileChange>,
    /// Files that differ and stay as they are, since they were edited there.
    pub kept: Vec<String>,
    /// The changes that the node finds when it reloads its configuration, as `twinadm adjust` reports them. A dry run
    /// knows them only if no file changes.
    pub changes: Vec<ConfigChange>,
}

/// Whether a node could be given the files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Delivery {
    /// The node has answered.
    #[default]
    Reached,
    /// The node is unreachable, and gets the files when it returns.
    Away,
}

/// A file that is created, replaced or deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileChange {
    /// `twinblk.toml` or `resources.d/NAME.toml`.
    pub name: String,
    /// Its old text; `None`: it is created.
    pub from: Option<String>,
    /// Its new text; `None`: it is deleted.
    pub to: Option<String>,
}

/// One file of a node, as that node describes it to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileState {
    /// Its present text; `None`: there is no such file.
    pub text: Option<String>,
    /// Digests of the versions that the node has loaded, from the last one that both nodes had.
    pub bases: Vec<String>,
    /// The version that was applied, while the other node is not known to have it.
    pub offer: Option<FileOffer>,
}

/// An applied version of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileOffer {
    /// Its text; `None`: the file was deleted.
    pub text: Option<String>,
    /// Digest of the other node's version that `--force` gives up.
    pub replaces: Option<String>,
}
