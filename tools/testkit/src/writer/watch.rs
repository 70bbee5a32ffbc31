//! What the writer of chaos does so that its journal can show a second writer, or a hole in a survivor.
//!
//! - *Probe*: when a node has answered, the old connections to the other one get a read. A node that goes on serving
//!   would answer it; without it, nobody would ask that node any more.
//! - *Survey*: before it writes to another node, it reads back each block with a write that was not flushed. Later
//!   writes would hide what the takeover has left.
//!
//! The checker of histories judges both (`tests/sim/src/bin/sim/journal.rs`).

use std::collections::BTreeSet;
use std::time::Instant;

use super::connection::{Answer, Connection, Order};
use super::{DEPTH, Work, lock};
use crate::error::Result;
use crate::journal::Entry;

#[derive(Default)]
pub(super) struct Watch {
    /// Connections opened so far.
    connections: u64,
    /// The one that the journal has named last.
    named: u64,
    /// The newest one on which a write or a read was answered, and its node.
    serving: Option<(u64, usize)>,
    /// Those that have got their probe.
    probed: BTreeSet<u64>,
    /// Writes that no flush has covered: which acknowledgement it was, and the block.
    unflushed: Vec<(u64, u64)>,
    /// The node that writes may be sent to without a survey.
    surveyed: usize,
    /// The blocks that the survey on the current connection has yet to ask for.
    survey: Option<Vec<u64>>,
}

impl Watch {
    /// Names a new current connection. A survey on the last one stays incomplete.
    pub(super) fn admit(&mut self, mut connection: Connection) -> Connection {
        self.connections += 1;
        self.survey = None;
        connection.nr = self.connections;
        connection
    }
}

impl Work {
    /// Comes before the answer is counted and journaled.
    pub(super) fn watch_answer(&mut self, on: &Connection, answer: &Answer) -> Result<()> {
        let watch = &mut self.watch;
        if answer.result.is_err() {
            return Ok(());
        }
        if matches!(answer.order, Order::Write { .. } | Order::Read { .. }) {
            watch.serving = watch.serving.max(Some((on.nr, on.node())));
        }
        match answer.order {
            Order::Write { stamp } if self.plan.surveys => {
                let place = lock(&self.progress).acknowledged + 1;
                watch.unflushed.push((place, stamp.block));
            }
            Order::Flush { acknowledged } => watch.unflushed.retain(|it| it.0 > acknowledged),
            Order::Write { .. } | Order::Read { .. } | Order::Probe { .. } => {}
        }
        if self.plan.probes && watch.named != on.nr {
            watch.named = on.nr;
            self.journal.note(&Entry::On { connection: on.nr })?;
        }
        Ok(())
    }

    /// Sends one probe on each connection that is older than one on which the other node has answered.
    pub(super) fn probe(&mut self, at: Instant) -> Result<()> {
        let Some((newer, node)) = self.watch.serving.filter(|_| self.plan.probes) else {
            return Ok(());
        };
        // Hardly ever written, so that no write which hangs holds the probe up.
        let block = self.plan.blocks - 1;
        for old in &mut self.silent {
            if old.nr < newer && old.node() != node && self.watch.probed.insert(old.nr) {
                self.journal.note(&Entry::Probed { connection: old.nr })?;
                drop(old.send(Order::Probe { block }, at));
                lock(&self.progress).probes += 1;
            }
        }
        Ok(())
    }

    /// Begins a survey if one is due, or goes on with it. Returns whether other requests have to wait.
    pub(super) fn survey(&mut self, at: Instant) -> Result<bool> {
        let current = self.current.as_ref().filter(|it| it.is_attached());
        let other = current
            .map(Connection::node)
            .filter(|node| *node != self.watch.surveyed);
        let Some(node) = other.filter(|_| self.plan.surveys) else {
            return Ok(false);
        };
        let mut left = match self.watch.survey.take() {
            Some(left) => left,
            None => {
                let blocks: BTreeSet<u64> = self.watch.unflushed.iter().map(|it| it.1).collect();
                let blocks: Vec<u64> = blocks.difference(&self.busy).copied().collect();
                if blocks.is_empty() {
                    self.watch.surveyed = node;
                    return Ok(false);
                }
                self.journal.note(&Entry::SurveyBegun)?;
                blocks
            }
        };
        let outstanding = |work: &Self| work.current.as_ref().map_or(0, Connection::outstanding);
        while outstanding(self) < DEPTH
            && let Some(block) = left.pop()
        {
            self.send_read(block, at)?;
        }
        if outstanding(self) > 0 {
            self.watch.survey = Some(left);
            return Ok(true);
        }
        self.watch.surveyed = node;
        if !lock(&self.progress).disordered.contains(&node) {
            self.journal.note(&Entry::Surveyed)?;
            lock(&self.progress).surveys += 1;
        }
        Ok(false)
    }
}
