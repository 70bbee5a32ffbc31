//! Commands about this node's replica.

pub(crate) mod attach;
