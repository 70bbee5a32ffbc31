//! The server side of requests: the control socket, calls from other nodes, and the dispatch of verbs to commands.
//! Also the one client in this program, libvirt's hook.

mod access;
pub(crate) mod control_socket;
pub(crate) mod dispatch;
mod dry_run;
mod first_probe;
pub(crate) mod incoming_calls;
pub(crate) mod join_issuer;
pub(crate) mod libvirt_hook;
mod locked_replica;
pub(crate) mod resource_verbs;
mod route;
