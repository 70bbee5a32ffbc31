//! Writers on the volumes of a cluster: their plans, waits for their progress, and the verdict.

use std::time::{Duration, Instant};

use super::{A, B, Cluster, NAMES};
use crate::error::{Result, failed};
use crate::nbd::Endpoint;
use crate::pattern::BLOCK_LEN;
use crate::verdict::{self, Verdict};
use crate::wait::hold;
use crate::writer::{Access, Plan, Recovery, Writer};

/// Number of blocks that [`Cluster::workload_of`] writes.
pub const WORKLOAD_BLOCKS: u64 = 256;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    /// A paced writer on the whole volume, for runs that [`Self::judge`] ends.
    pub fn paced_writer(&self, seed: u64) -> Plan {
        let endpoints = self.endpoints(self.resource, &[A, B]);
        let blocks = self.setup.disk_len / BLOCK_LEN as u64;
        Plan::new(self.resource, endpoints, blocks, self.journal(), seed)
    }

    /// An unpaced writer with one request in flight, on whichever of these nodes serves `export`. All such writers of an
    /// export share a journal, so only one may run at a time.
    pub fn workload_of(&self, export: &str, nodes: &[usize]) -> Plan {
        // A write that reaches the wrong export must not pass for one of its own.
        let hash = blake3::hash(export.as_bytes());
        let run = hash
            .as_bytes()
            .first_chunk()
            .map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let journal = self.dir.join(format!("{export}.journal"));
        Plan {
            access: Access::Scattered { spacing: 1 },
            pace: None,
            depth: 1,
            recovery: Recovery::Reconnect,
            timeout: Duration::from_secs(20),
            retry_after: Duration::from_millis(5),
            ..Plan::new(
                export,
                self.endpoints(export, nodes),
                WORKLOAD_BLOCKS,
                journal,
                run,
            )
        }
    }

    /// Like [`Self::workload_of`], on the cluster's own resource.
    pub fn workload(&self, nodes: &[usize]) -> Plan {
        self.workload_of(self.resource, nodes)
    }

    fn endpoints(&self, export: &str, nodes: &[usize]) -> Vec<Endpoint> {
        let sockets = nodes.iter().map(|node| self.export_socket(*node, export));
        sockets.map(Endpoint::Unix).collect()
    }

    /// Waits for `time`. Fails if a node or the writer ends by itself.
    pub fn write_for(&mut self, writer: &Writer, time: Duration) -> Result<()> {
        hold(time, CHECK_INTERVAL, || self.check().and(writer.check()))
    }

    /// Waits until a write is acknowledged after `since`.
    pub fn wait_for_write(&mut self, writer: &Writer, since: Instant) -> Result<()> {
        self.wait_writing(writer, "a write is acknowledged", |_| {
            (writer.progress().last?.0 > since).then_some(())
        })
    }

    /// Waits until `node` has begun to acknowledge writes after `since`, and returns how long that took.
    pub fn wait_for_takeover(
        &mut self,
        writer: &Writer,
        node: usize,
        since: Instant,
    ) -> Result<Duration> {
        let what = format!("{} takes over and acknowledges a write", NAMES[node]);
        self.wait_writing(writer, &what, |_| {
            let mut stretches = writer.progress().stretches.into_iter();
            Some(stretches.find(|&(at, by)| at > since && by == node)?.0 - since)
        })
    }

    /// Like [`Self::wait`], but also fails if the writer ends by itself.
    pub fn wait_writing<T>(
        &mut self,
        writer: &Writer,
        what: &str,
        check: impl Fn(&Self) -> Option<T>,
    ) -> Result<T> {
        self.wait(what, |cluster| {
            writer.check().map(|()| check(cluster)).transpose()
        })?
    }

    /// Compares the disks of `nodes` with everything that was acknowledged to paced writers. None runs meanwhile.
    pub fn judge(&self, run: u64, nodes: &[usize]) -> Result<Verdict> {
        let disks = Vec::from_iter(nodes.iter().map(|node| self.disk(*node)));
        verdict::judge(run, &self.journal(), &disks).map_err(failed("reading journal and disks"))
    }
}
