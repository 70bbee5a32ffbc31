//! The paths under which releases export the items of the crates `twinblk-control` and `twinblk-host`.
//!
//! Each list is explicit, so an item does not become released just because the daemon needs it from another crate.

#![allow(missing_docs, reason = "each module is documented where it is defined")]

pub(crate) mod from_control;
pub(crate) mod from_host;
