//! The load: a fixed number of requests in flight on one queue, whatever its transport.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use replicator::types::Histogram;

use crate::ledger::Ledger;

/// Bytes of a block, which is written and verified as a whole.
pub(crate) const BLOCK: usize = 4096;
/// Blocks at the start of a volume that most loads stay within. They are allocated before anything is measured.
pub(crate) const WORKING_SET: usize = (128 << 20) / BLOCK;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Of one block each. What they return is checked.
    Read,
    Write,
    /// A write, and after its completion a flush. Both count as one request.
    WriteFlush,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) kind: Kind,
    /// Bytes of one request. Requests of one block are random, larger ones sequential.
    pub(crate) len: usize,
    pub(crate) depth: usize,
    /// Requests stay within this many blocks from the start of the volume.
    pub(crate) span: usize,
}

impl Load {
    pub(crate) const fn writes(len: usize, depth: usize) -> Self {
        Self {
            kind: Kind::Write,
            len,
            depth,
            span: WORKING_SET,
        }
    }

    pub(crate) const fn everywhere(self) -> Self {
        Self {
            span: usize::MAX,
            ..self
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Request {
    Read { offset: u64 },
    Write { offset: u64 },
    Flush,
}

/// A connection with one slot for each request in flight. Each slot has a buffer of [`Load::len`] bytes, which starts
/// as [`crate::ledger::pattern`].
pub(crate) trait Queue {
    /// Writes `stamp` to both ends of block `index` of the slot's buffer.
    fn stamp(&mut self, slot: usize, index: usize, stamp: u64) -> Result<()>;
    /// The stamp that the slot's read returned.
    fn stamp_read(&self, slot: usize) -> Result<u64>;
    fn push(&mut self, slot: usize, request: Request) -> Result<()>;
    /// Submits what was pushed, and appends at least one completed slot.
    fn submit_and_wait(&mut self, completed: &mut Vec<usize>) -> Result<()>;
}

#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) requests: u64,
    pub(crate) seconds: f64,
    /// `None` if the client does not tell.
    pub(crate) latencies: Option<Histogram>,
}

impl Run {
    pub(crate) fn rate(&self) -> f64 {
        self.requests as f64 / self.seconds
    }

    pub(crate) fn latency_us(&self, per_mille: u64) -> f64 {
        let latencies = self.latencies.as_ref();
        latencies.map_or(f64::NAN, |it| it.per_mille(per_mille) as f64 / 1000.0)
    }
}

/// A request in flight.
#[derive(Clone, Copy)]
struct Slot {
    block: usize,
    since: Instant,
    needs_flush: bool,
}

/// Issues requests while `goes_on` returns true for the number of those issued, then flushes.
pub(crate) fn run(
    queue: &mut dyn Queue,
    load: Load,
    ledger: &mut Ledger,
    mut goes_on: impl FnMut(u64) -> bool,
) -> Result<Run> {
    let mut slots: Vec<Option<Slot>> = vec![None; load.depth];
    let mut free: Vec<usize> = (0..load.depth).collect();
    let mut completed = Vec::new();
    let mut latencies = Histogram::default();
    let (begun, mut requests) = (Instant::now(), 0);
    loop {
        if goes_on(requests) {
            let since = Instant::now();
            for slot in free.drain(..) {
                let block = next_block(load, ledger, &slots, requests);
                push(queue, slot, block, load, ledger)?;
                slots[slot] = Some(Slot {
                    block,
                    since,
                    needs_flush: load.kind == Kind::WriteFlush,
                });
                requests += 1;
            }
        }
        if free.len() == load.depth {
            break;
        }
        queue.submit_and_wait(&mut completed)?;
        let now = Instant::now();
        for slot in completed.drain(..) {
            let Some(request) = slots[slot].as_mut() else {
                bail!("a completion without a request");
            };
            if std::mem::take(&mut request.needs_flush) {
                queue.push(slot, Request::Flush)?;
                continue;
            }
            if load.kind == Kind::Read {
                ensure!(
                    ledger.has(request.block, queue.stamp_read(slot)?),
                    "a read of block {} did not return what was written",
                    request.block
                );
            }
            latencies.add(u64::try_from((now - request.since).as_nanos())?);
            slots[slot] = None;
            free.push(slot);
        }
    }
    let seconds = begun.elapsed().as_secs_f64();
    queue.push(0, Request::Flush)?;
    queue.submit_and_wait(&mut completed)?;
    Ok(Run {
        requests,
        seconds,
        latencies: Some(latencies),
    })
}

/// The first block of the next request. It overlaps none in flight, whose order would be undefined.
fn next_block(load: Load, ledger: &mut Ledger, slots: &[Option<Slot>], issued: u64) -> usize {
    let blocks = load.len / BLOCK;
    let places = load.span.min(ledger.blocks()) / blocks;
    let mut place = issued;
    loop {
        if blocks == 1 {
            place = ledger.random();
        }
        let block = usize::try_from(place % places as u64).unwrap_or(0) * blocks;
        if slots.iter().flatten().all(|it| it.block != block) {
            return block;
        }
        place = place.wrapping_add(1);
    }
}

fn push(
    queue: &mut dyn Queue,
    slot: usize,
    block: usize,
    load: Load,
    ledger: &mut Ledger,
) -> Result<()> {
    let offset = (block * BLOCK) as u64;
    if load.kind == Kind::Read {
        return queue.push(slot, Request::Read { offset });
    }
    for index in 0..load.len / BLOCK {
        queue.stamp(slot, index, ledger.record_write(block + index))?;
    }
    queue.push(slot, Request::Write { offset })
}

/// Returns true until `time` after its first call.
pub(crate) fn during(time: Duration) -> impl FnMut(u64) -> bool {
    let mut end = None;
    move |_| {
        let now = Instant::now();
        now < *end.get_or_insert(now + time)
    }
}
