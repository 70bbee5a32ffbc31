//! What a start needs and checks. `adjust`, `reexec` and the self-check ask the same questions of a running daemon.

pub(crate) mod prepare;
pub(crate) mod resource_files;
pub(crate) mod restart_changes;
