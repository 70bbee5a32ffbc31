//! Edits the configuration files, and has the daemons take them.

pub(crate) mod adjust;
pub(crate) mod apply;
pub(crate) mod edit;
