//! The client side of requests to other nodes.

pub(crate) mod relay;
pub(crate) mod view;
