//! Runs *hooks*: the administrator's programs that the daemon calls on an event, such as a promotion. The daemon's
//! monitors and commands decide when. This file names the hooks that only notify; `pre-promote` and `fence`, whose
//! answers decide something, are run by `ask`.
//!
//! - `run`: checks a hook's file, and runs it.
//! - `ask`: runs a hook for its answer.
//! - `defect`: finds out why a file cannot be run.
//! - `findings`: reports such hooks to `doctor`.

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
    /// A problem that `status` shows has lasted for a while, has changed, or is over.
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

    /// Whether the hook reports a change of role. Scripts use these hooks to move an IP address with the Primary, for
    /// example.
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
