//! The `twinadm` commands about the nodes: their keys, standby and votes, their configuration files and notifications,
//! and the comparison of their replicas.

pub(crate) mod config_verbs;
mod failback;
pub(crate) mod identity;
pub(crate) mod nodes;
pub(crate) mod notify;
pub(crate) mod verify;
