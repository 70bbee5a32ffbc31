//! What a writer does: where it writes, how fast, and how it reacts to failures.

use std::path::PathBuf;
use std::time::Duration;

use super::transport::{Dial, Nbd};
use super::{DEPTH, SILENCE_MAX};
use crate::nbd::Endpoint;

/// The configuration of a writer.
pub struct Plan {
    /// Id of this run, which is part of every stamp.
    pub run: u64,
    /// Decides blocks, order and pace.
    pub seed: u64,
    /// Where the volume may be served, in the order of trying. The journal calls their indices nodes.
    pub endpoints: Vec<Endpoint>,
    pub dial: Dial,
    pub export: String,
    /// An existing journal is continued.
    pub journal: PathBuf,
    /// Number of blocks that may be written.
    pub blocks: u64,
    pub access: Access,
    /// Mean time between two requests, which varies by half of it; `None`: as fast as they are answered.
    pub pace: Option<Duration>,
    /// Most requests in flight: [`DEPTH`] or fewer.
    pub depth: usize,
    /// Mean number of writes between two flushes; `None`: it flushes only at the end.
    pub flush_every: Option<u64>,
    pub recovery: Recovery,
    /// How long a server may be silent while it owes an answer.
    pub timeout: Duration,
    /// Time between two attempts to connect.
    pub retry_after: Duration,
    /// An error reply ends the connection, and does not fail the run.
    pub tolerates_errors: bool,
    /// Reads each acknowledged write before it overwrites it.
    pub reads_back: bool,
    /// Asks a node that it has left once more, when the other one has answered.
    pub probes: bool,
    /// Reads back what was not flushed before it writes to another node.
    pub surveys: bool,
}

/// Which blocks are used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Random writes and reads in a few regions, with hot spots.
    Regions,
    /// Scattered writes to every `spacing`th block. If their number is a power of two, each is written in turn.
    Scattered { spacing: u64 },
}

/// How a writer reacts when its connection fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// It tries the next endpoint, also after a timeout. Errors are left to the verdict.
    Failover,
    /// Like QEMU, it tries the next endpoint only once the connection has ended, and then reuses the blocks of unanswered
    /// requests. It fails at a timeout or an error.
    Reconnect,
    /// Like [`Self::Reconnect`], but it ends with its first connection.
    Stop,
}

impl Plan {
    /// A busy, paced guest that follows its volume through any fault. `seed` is also the id of its run.
    pub fn new(
        export: &str,
        endpoints: Vec<Endpoint>,
        blocks: u64,
        journal: PathBuf,
        seed: u64,
    ) -> Self {
        Self {
            run: seed,
            seed,
            endpoints,
            dial: Nbd::dial,
            export: export.to_owned(),
            journal,
            blocks,
            access: Access::Regions,
            pace: Some(Duration::from_micros(400)),
            depth: DEPTH,
            flush_every: None,
            recovery: Recovery::Failover,
            timeout: SILENCE_MAX,
            retry_after: Duration::from_millis(20),
            tolerates_errors: false,
            reads_back: false,
            probes: false,
            surveys: false,
        }
    }
}
