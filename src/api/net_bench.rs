//! The result of `twinadm bench net`, which measures latency and throughput of the TCP connection between two nodes.
//! Together they bound how fast writes can be replicated.

use serde::{Deserialize, Serialize};

/// Performance of the connection between two nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NetReport {
    /// The node that measured.
    pub from: NetEnd,
    /// The node that answered.
    pub to: NetEnd,
    /// Largest packet on this path in bytes, as the kernel knows it; `null` if it does not say.
    pub mtu: Option<u32>,
    /// Whether the messages were sent within TLS, as data links are here.
    pub tls: bool,
    /// Whether both nodes hold data, so that writes are sent this way.
    pub replicates: bool,
    /// Latency: one message at a time, as large as a small write, each answered like a write.
    pub echo: NetCase,
    /// Throughput: as many messages as get through.
    pub throughput: NetCase,
}

/// One end of the connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetEnd {
    /// The node.
    pub node: String,
    /// Its IP address.
    pub address: String,
}

/// Messages of one size, and how long their answers took.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NetCase {
    /// How many connections were used at once.
    pub streams: u32,
    /// Length of a message.
    pub message_bytes: u64,
    /// How many messages may be unanswered, on all connections together.
    pub depth: u64,
    /// Messages that were answered during the measurement.
    pub messages: u64,
    /// Duration of the measurement.
    pub seconds: f64,
    /// Half of the answers took at most this long.
    pub p50_microseconds: f64,
    /// 99 in 100 answers took at most this long.
    pub p99_microseconds: f64,
    /// 999 in 1000 answers took at most this long.
    pub p999_microseconds: f64,
}

impl NetCase {
    /// Throughput in bytes a second; only answered messages count.
    #[must_use]
    pub fn bytes_per_second(&self) -> f64 {
        self.messages as f64 * self.message_bytes as f64 / self.seconds.max(f64::EPSILON)
    }
}
