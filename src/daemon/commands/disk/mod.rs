//! Commands about this node's replica of a resource: `attach` and `detach`, and the record of its former disk paths.

pub(crate) mod attach;
pub(crate) mod former_paths;
