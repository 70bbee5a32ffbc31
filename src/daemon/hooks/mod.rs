//! Runs the administrator's hook programs. `monitors` and `commands` decide when.

pub(crate) mod ask;
pub(crate) mod defect;
pub(crate) mod findings;
pub(crate) mod run;

/// Directory of the hooks, beside `twinblk.toml`. Nodes may have different ones.
pub(crate) const DIRECTORY: &str = "hooks";

/// Name and version of what hooks read from their standard input.
pub(crate) const SCHEMA: &str = "twinblk.hook/1";

/// The events that have a hook. The hook's file has the name of the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hook {
    /// This node serves the resource.
    PostPromote,
    /// This node does not serve the resource any more.
    PostDemote,
    /// A resync began, this node being source or target.
    ResyncStart,
    /// The resync ended, complete or not.
    ResyncDone,
    /// A problem that `status` shows has lasted for a while, has become another one, or is over.
    Problem,
}

impl Hook {
    pub(crate) const ALL: [Self; 5] = [
        Self::PostPromote,
        Self::PostDemote,
        Self::ResyncStart,
        Self::ResyncDone,
        Self::Problem,
    ];

    /// Whether scripts use it to follow the resource's role, for instance with an IP address.
    pub(crate) fn is_of_roles(self) -> bool {
        matches!(self, Self::PostPromote | Self::PostDemote)
    }

    /// Name of its file.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::PostPromote => "post-promote",
            Self::PostDemote => "post-demote",
            Self::ResyncStart => "resync-start",
            Self::ResyncDone => "resync-done",
            Self::Problem => "problem",
        }
    }
}
