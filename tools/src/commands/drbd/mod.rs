//! The `twinadm` commands for the migration from DRBD: `import-drbd`, `wipe-drbd-md`, and the queries that scripts for
//! `drbdadm` call.

pub mod import;
pub(crate) mod queries;
pub(crate) mod wipe;
