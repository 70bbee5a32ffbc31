//! Decisions about *operations*: administrative tasks of several steps, such as a resize, a backup or a restore.
//!
//! Each node keeps a list of records of the operations of both nodes. With these, a resize is refused while a backup
//! runs, and a restore that was killed halfway is not forgotten. `exclusion` says which operations may run together,
//! `lifecycle` how a record changes, `merge` how a node merges its peer's records into its own, and `stall` when an
//! operation makes no progress.

pub mod exclusion;
pub mod lifecycle;
pub mod merge;
pub mod stall;
#[cfg(test)]
mod tests;
