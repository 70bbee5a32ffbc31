//! Decisions about operations: which may run together, how a record changes, and how two nodes merge their records.

pub(crate) mod exclusion;
pub(crate) mod lifecycle;
pub(crate) mod merge;
#[cfg(test)]
mod tests;
