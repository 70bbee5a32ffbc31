//! What a daemon measures for `twinadm qualify`, which checks whether the hosts and their network are fit for a
//! cluster, and the results. None of it needs a resource.
//!
//! A *path* is the route to one configured address of another node. *Beacons* are the UDP heartbeats between nodes. The
//! *voter store* is the file in which a node durably records its quorum votes; a failover waits for its fsync.

use serde::{Deserialize, Serialize};

/// What to measure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "subject", rename_all = "kebab-case")]
pub enum Measurement {
    /// Whether small and large packets reach each address of the other nodes. The reply has a [`PathProbe`] for each
    /// address.
    Paths,
    /// TCP latency and throughput to the other host's address number `path`, measured for `time_ms`. Unlike `twinadm
    /// bench net`, this keeps the queues so short that beacons stay on time.
    Link { path: usize, time_ms: u64 },
    /// How long the voter store takes to record a vote on all resources. The reply has the [`VoteTimes`].
    Votes,
}

/// One path from the node that answers to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PathProbe {
    /// The other node.
    pub to: String,
    /// Index of its address.
    pub path: usize,
    /// What gets through.
    pub passage: Passage,
}

impl PathProbe {
    /// The result for address number `path` of the node `to`.
    pub fn new(to: &str, path: usize, passage: Passage) -> Self {
        let to = to.to_owned();
        Self { to, path, passage }
    }
}

/// What gets through a path, in one direction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Passage {
    /// Packets of all sizes.
    Open { round_trip_seconds: f64 },
    /// Small packets, but none of the size `mtu` that the sender believes in, and no router tells it so.
    LargePacketsLost { mtu: Option<u32> },
    /// Not even small packets are answered.
    Closed { why: String },
}

/// Durable writes of a voter store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VoteTimes {
    /// The time of each write. One that was given up counts with the time until then.
    pub seconds: Vec<f64>,
    /// The longest time that the node's `[quorum] timing` allows.
    pub seconds_max: f64,
    /// The names of the slower values of `[quorum] timing`, each with the seconds that it allows, from fast to slow.
    pub slower_timings: Vec<(String, f64)>,
}

impl VoteTimes {
    /// A result with these fields.
    pub fn new(seconds: Vec<f64>, seconds_max: f64, slower_timings: Vec<(String, f64)>) -> Self {
        Self {
            seconds,
            seconds_max,
            slower_timings,
        }
    }
}
