//! The read-only `twinadm` commands that show or diagnose the state of the cluster.

pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod status;
pub(crate) mod support;
pub(crate) mod top;
pub(crate) mod what_if_switch;
