//! The checks and preparations that precede a start of the daemon: addresses, directories, listeners and configuration
//! files. The commands `set`, `apply` and `reexec`, and the periodic self-check, *rehearse* the same steps beside the
//! running daemon, to find out early whether the next start would fail.

mod addresses;
pub(crate) mod listener;
pub(crate) mod prepare;
pub(crate) mod rehearsal;
pub(crate) mod resource_files;
pub(crate) mod restart_changes;
pub(crate) mod start;
