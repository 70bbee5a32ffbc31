//! Commands about this node's replica.

pub(crate) mod attach;
pub(crate) mod former_paths;
