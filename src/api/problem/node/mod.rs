//! The rules whose problems are never the `problem` of a resource.

pub(super) mod guest_state;
pub(super) mod host;
pub(super) mod links;
pub(super) mod lossy;
pub(super) mod upkeep;
