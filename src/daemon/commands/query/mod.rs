//! Commands that change nothing.

pub(crate) mod events;
pub(crate) mod host;
pub(crate) mod quorum;
pub(crate) mod what_if;
pub(crate) mod why;
