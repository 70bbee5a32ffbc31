//! What an administrator or a client does.

use super::{Content, Stamp};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Action {
    /// Where it is typed.
    pub(crate) host: usize,
    pub(crate) resource: String,
    pub(crate) verb: Verb,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[rustfmt::skip]
pub(crate) enum Verb {
    /// A client writes these blocks, and flushes.
    Write { volume: u64, blocks: Vec<(usize, Stamp)> },
    Resize { volume: u64, blocks: usize },
    VolumeAdd { volume: u64, blocks: usize, identity: u64 },
    VolumeDel { volume: u64 },
    SnapshotCreate { name: String },
    SnapshotRemove { name: String },
    Rollback { name: String, content: Content },
    Clone { name: String, content: Content, new: String },
    Backup { full: bool, keep: Option<usize> },
    Prune { keep: usize },
    Restore { number: u64, content: Content },
    /// Sets `priority` in the host's file, and applies that.
    Apply { priority: u64, force: bool },
    Move { to: usize },
    Create { blocks: usize },
    Remove,
    ReplaceDisk,
    /// Sets `hold-down`, so that it does not hide a concurrent [`Verb::Apply`] that is lost.
    Set { seconds: u64 },
    Start,
    Stop { force: bool },
    Drain { node: usize },
    ClusterStop,
    /// The machine has been swapped, and runs an empty daemon.
    NodeReplace { node: usize },
    /// Starts or kills the guest without twinblk.
    Virsh(Power),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Power {
    Start,
    Destroy,
}

/// Defines [`Kind`] with a variant for each one of [`Verb`]. A verb that is missing here does not compile.
macro_rules! kinds {
    ($($name:ident)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Kind { $($name),* }

        pub(crate) const KINDS: &[Kind] = &[$(Kind::$name),*];

        impl Action {
            pub(crate) fn kind(&self) -> Kind {
                match self.verb { $(Verb::$name { .. } => Kind::$name),* }
            }
        }
    };
}

kinds!(Write Resize VolumeAdd VolumeDel SnapshotCreate SnapshotRemove Rollback Clone Backup Prune Restore Apply Move
    Create Remove ReplaceDisk Set Start Stop Drain ClusterStop NodeReplace Virsh);

impl Kind {
    pub(crate) fn needs_primary(self) -> bool {
        matches!(self, Self::Write | Self::Rollback | Self::Restore)
    }

    pub(crate) fn edits_file(self) -> bool {
        matches!(
            self,
            Self::Resize | Self::VolumeAdd | Self::VolumeDel | Self::Apply | Self::Set
        )
    }

    pub(crate) fn needs_guest(self) -> bool {
        matches!(self, Self::Start | Self::Stop | Self::Virsh)
    }

    /// Whether it leaves [`super::Holds`].
    pub(crate) fn holds(self) -> bool {
        matches!(self, Self::Drain | Self::ClusterStop)
    }
}

/// An action that has ended.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) action: Action,
    pub(crate) succeeded: bool,
}

impl Action {
    pub(crate) fn new(host: usize, resource: &str, verb: Verb) -> Self {
        Self {
            host,
            resource: resource.to_owned(),
            verb,
        }
    }

    /// The host whose replica needs a full resync because of this.
    pub(crate) fn emptied_host(&self) -> Option<usize> {
        match self.verb {
            Verb::ReplaceDisk => Some(self.host),
            Verb::NodeReplace { node } => Some(node),
            _ => None,
        }
    }

    pub(crate) fn ended(&self, succeeded: bool) -> Outcome {
        let action = self.clone();
        Outcome { action, succeeded }
    }
}
