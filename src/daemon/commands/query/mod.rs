//! Commands that change nothing.

pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod host;
pub(crate) mod quorum;
pub(crate) mod status;
pub(crate) mod version;
pub(crate) mod what_if;
pub(crate) mod why;
