//! The NBD server, as its clients see it.

pub(crate) mod clients;
mod conformance;
mod forwarding;
mod limits;
pub(crate) mod model;
mod probes;
pub(crate) mod shards;
pub(crate) mod tcp;
