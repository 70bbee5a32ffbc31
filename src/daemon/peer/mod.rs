//! The client side of requests to other nodes.

mod deadline;
pub(crate) mod relay;
pub(crate) mod view;
