//! The daemon's commands about a resource as a whole: creating and removing it, `up` and `down`, `connect` and
//! `disconnect`, `suspend-io`, and reserving it for one process. `deleted_disk`, `final_flush` and `idle_clients` hold
//! checks and waits that several commands share.

pub(crate) mod connection;
pub(crate) mod deleted_disk;
pub(crate) mod final_flush;
pub(crate) mod idle_clients;
pub(crate) mod provision;
pub(crate) mod remove;
pub(crate) mod reserve;
pub(crate) mod suspend_io;
pub(crate) mod up_down;
