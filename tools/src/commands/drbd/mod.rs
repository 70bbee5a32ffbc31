//! Verbs for those who come from DRBD.

pub mod import;
pub(crate) mod queries;
pub(crate) mod wipe;
