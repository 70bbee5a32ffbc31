//! The daemon's commands that only report: `status`, `events2`, `history`, `quorum show`, `version`, `why` and
//! `what-if`, and the description of this host for `doctor`.

pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod host;
pub(crate) mod quorum;
pub(crate) mod status;
pub(crate) mod version;
pub(crate) mod what_if;
pub(crate) mod why;
