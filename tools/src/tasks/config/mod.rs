//! Edits the configuration files, and has the daemons take them.

pub(crate) mod adjust;
pub(crate) mod apply;
mod disruption;
mod document;
pub(crate) mod edit;
pub(crate) mod guest_rules;
pub(crate) mod reexec;
pub(crate) mod rolling;
pub(crate) mod set;
