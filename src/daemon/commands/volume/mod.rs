//! Commands that add, grow and delete volumes.

pub(crate) mod add;
pub(crate) mod delete;
pub(crate) mod resize;
