//! Decisions about operations: which may run together, how a record changes, and how two nodes merge their records.

pub mod exclusion;
pub mod lifecycle;
pub mod merge;
#[cfg(test)]
mod tests;
