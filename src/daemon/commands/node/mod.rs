//! The daemon's commands about a node as a whole: applying its configuration (`adjust`), moving its resources away
//! (`drain`, `evacuate`), switching its automatic failover off (`maintenance`), restarting the daemon in place
//! (`reexec`), replacing a lost host or its vote (`replace`, `voter`), and measurements and failover drills.

pub(crate) mod adjust;
pub(crate) mod await_resyncs;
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
