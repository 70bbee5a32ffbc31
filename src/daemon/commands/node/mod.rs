//! Commands about a node as a whole.

pub(crate) mod adjust;
mod await_resyncs;
pub(crate) mod bench_net;
pub(crate) mod bench_stream;
pub(crate) mod drain;
pub(crate) mod drill;
pub(crate) mod evacuate;
pub(crate) mod hung_disk;
pub(crate) mod maintenance;
pub(crate) mod measure;
pub(crate) mod reexec;
pub(crate) mod replace;
pub(crate) mod voter;
