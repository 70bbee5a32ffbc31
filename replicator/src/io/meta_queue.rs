//! Carries out the replication engine's reads and writes of a replica's metadata (superblock, activity log, bitmap),
//! through an I/O [`Backend`].
//!
//! The engine relies on their order for crash safety. So requests run one at a time, a write is durable before it is
//! reported, and a failed write fails all requests that wait behind it. Adjacent pages are joined into *runs*. A single
//! run is one durable write; several are written in parallel and then flushed.

use std::collections::VecDeque;

use super::Backend;
use super::buffer::BufferPool;
use super::disk::{Disk, disk_error};
use super::disk_queue::{DiskResult, aligned, as_len};
use super::op::{Completion, Op, Token};
use crate::engine::{DiskReply, MetaPage, MetaRequest};
use crate::types::{BLOCK_LEN, ByteOffset, DiskError, OpId, Payload};

/// Pages next to each other are written together, up to this length in bytes.
const RUN_LEN_MAX: usize = 1 << 20;

/// Metadata requests of one resource, in order. The engine bounds their number.
pub struct MetaQueue {
    disk: Disk,
    /// Where the area begins on the device.
    origin: ByteOffset,
    pool: BufferPool,
    /// The token of every operation that this queue submits, by which the caller routes completions back here.
    base: Token,
    waiting: VecDeque<(OpId, MetaRequest)>,
    current: Option<Current>,
}

struct Current {
    op: OpId,
    stage: Stage,
}

enum Stage {
    /// A read that was extended to whole pages. The requested part has `len` bytes and begins at `skip`.
    Read {
        skip: usize,
        len: usize,
    },
    /// Writes in flight, and the first failure.
    Writing {
        left: usize,
        error: Option<DiskError>,
        then_sync: bool,
    },
    Syncing,
}

impl MetaQueue {
    /// A queue for the area that begins at `origin` of the device.
    pub fn new(disk: Disk, origin: ByteOffset, pool: BufferPool, base: Token) -> Self {
        Self {
            disk,
            origin,
            pool,
            base,
            waiting: VecDeque::new(),
            current: None,
        }
    }

    /// The device.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Requests begun or waiting.
    pub fn in_flight(&self) -> usize {
        self.waiting.len() + usize::from(self.current.is_some())
    }

    /// Queues a request; its result comes from [`Self::on_completion`], never from here.
    pub fn begin(&mut self, backend: &mut dyn Backend, op: OpId, request: MetaRequest) {
        self.waiting.push_back((op, request));
        if self.current.is_none() {
            self.start_next(backend);
        }
    }

    /// Takes the completion of one of this queue's operations. Returns the requests that ended by it: none,
    /// one, or after a failed write all.
    pub fn on_completion(
        &mut self,
        backend: &mut dyn Backend,
        completion: Completion,
    ) -> Vec<(OpId, DiskResult)> {
        let Some(mut current) = self.current.take() else {
            return Vec::new();
        };
        let Some(result) = self.end_stage(backend, &mut current.stage, completion) else {
            self.current = Some(current);
            return Vec::new();
        };
        let is_write = !matches!(current.stage, Stage::Read { .. });
        let mut ended = vec![(current.op, result.clone())];
        if let (Err(error), true) = (result, is_write) {
            // Waiting requests may depend on the failed one: an extent's dirty bits must be on disk before the
            // activity log page that evicts the extent.
            ended.extend(self.waiting.drain(..).map(|(op, _)| (op, Err(error))));
        }
        self.start_next(backend);
        ended
    }

    /// Takes a completion of the current request. Returns how the request ended; `None`: it goes on.
    fn end_stage(
        &self,
        backend: &mut dyn Backend,
        stage: &mut Stage,
        completion: Completion,
    ) -> Option<DiskResult> {
        let count = completion.count().map_err(disk_error);
        match stage {
            Stage::Read { skip, len } => {
                let (start, end) = (*skip, *skip + *len);
                Some(count.and_then(|count| read_reply(completion.op, count, start, end)))
            }
            Stage::Writing {
                left,
                error,
                then_sync,
            } => {
                let wanted = completion.op.wanted();
                let written = count.and_then(|count| check_full_length(count, wanted));
                *error = error.or(written.err());
                *left -= 1;
                match *error {
                    _ if *left > 0 => None,
                    Some(error) => Some(Err(error)),
                    None if *then_sync => {
                        *stage = self.start_sync(backend);
                        None
                    }
                    None => Some(Ok(DiskReply::Done)),
                }
            }
            Stage::Syncing => Some(count.map(|_| DiskReply::Done)),
        }
    }

    fn start_next(&mut self, backend: &mut dyn Backend) {
        let Some((op, request)) = self.waiting.pop_front() else {
            return;
        };
        let stage = match request {
            MetaRequest::Read { offset, len } => self.start_read(backend, offset, len.0),
            MetaRequest::Write(pages) => self.start_write(backend, pages),
        };
        self.current = Some(Current { op, stage });
    }

    fn start_read(&self, backend: &mut dyn Backend, offset: ByteOffset, len: u64) -> Stage {
        let skip = offset.0 % BLOCK_LEN;
        let buf = self
            .pool
            .take(as_len((skip + len).next_multiple_of(BLOCK_LEN)));
        let offset = self.origin.0 + offset.0 - skip;
        backend.submit(
            self.base,
            Op::Read {
                file: self.disk.file().clone(),
                offset,
                buf,
            },
        );
        Stage::Read {
            skip: as_len(skip),
            len: as_len(len),
        }
    }

    /// Submits the pages as runs. A request without pages is just a flush.
    fn start_write(&self, backend: &mut dyn Backend, pages: Vec<MetaPage>) -> Stage {
        let runs = runs(&self.pool, pages);
        if runs.is_empty() {
            return self.start_sync(backend);
        }
        let (left, durable) = (runs.len(), runs.len() == 1);
        for (offset, payload) in runs {
            let file = self.disk.file().clone();
            let offset = self.origin.0 + offset.0;
            backend.submit(
                self.base,
                Op::Write {
                    file,
                    offset,
                    payload,
                    durable,
                },
            );
        }
        Stage::Writing {
            left,
            error: None,
            then_sync: !durable,
        }
    }

    fn start_sync(&self, backend: &mut dyn Backend) -> Stage {
        let file = self.disk.file().clone();
        backend.submit(self.base, Op::Sync { file });
        Stage::Syncing
    }
}

fn check_full_length(count: usize, wanted: usize) -> Result<(), DiskError> {
    if count == wanted {
        Ok(())
    } else {
        Err(DiskError::Short)
    }
}

fn read_reply(op: Op, count: usize, start: usize, end: usize) -> DiskResult {
    let Op::Read { buf, .. } = op else {
        return Err(DiskError::Short);
    };
    if count < end {
        return Err(DiskError::Short);
    }
    Ok(DiskReply::Data(buf.freeze().slice(start, end)))
}

/// The pages sorted and joined where they are neighbours. Two pages at one offset: the later wins.
fn runs(pool: &BufferPool, mut pages: Vec<MetaPage>) -> Vec<(ByteOffset, Payload)> {
    pages.sort_by_key(|page| page.offset);
    let mut runs: Vec<(ByteOffset, Vec<Payload>)> = Vec::new();
    let mut end = ByteOffset(0);
    for page in pages {
        let len = page.bytes.len();
        match runs.last_mut() {
            // The page has the offset of the previous one, and replaces it. The sort above is stable.
            Some((_, run)) if page.offset.0 + len as u64 == end.0 => {
                run.pop();
                run.push(page.bytes);
                continue;
            }
            Some((start, run))
                if page.offset == end && as_len(end.0 - start.0) + len <= RUN_LEN_MAX =>
            {
                run.push(page.bytes);
            }
            _ => runs.push((page.offset, vec![page.bytes])),
        }
        end = ByteOffset(page.offset.0 + len as u64);
    }
    runs.into_iter()
        .map(|(offset, run)| (offset, joined(pool, run)))
        .collect()
}

fn joined(pool: &BufferPool, mut run: Vec<Payload>) -> Payload {
    if run.len() == 1 {
        return aligned(pool, run.remove(0));
    }
    let mut buffer = pool.take(run.iter().map(Payload::len).sum());
    let mut free = buffer.as_mut();
    for page in &run {
        let (place, rest) = free.split_at_mut(page.len());
        place.copy_from_slice(page);
        free = rest;
    }
    buffer.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_pages_are_written_together_and_of_two_the_later_wins() {
        let page = |nr: u64, fill: u8| MetaPage {
            offset: ByteOffset(nr * BLOCK_LEN),
            bytes: vec![fill; as_len(BLOCK_LEN)].into(),
        };
        let pages = vec![page(9, 9), page(2, 2), page(1, 1), page(1, 7), page(3, 3)];
        let runs = runs(&BufferPool::new(), pages);
        let shape: Vec<_> = runs
            .iter()
            .map(|(at, bytes)| (at.0 / BLOCK_LEN, bytes.len()))
            .collect();
        assert_eq!(shape, [(1, 3 * 4096), (9, 4096)]);
        assert_eq!((runs[0].1[0], runs[0].1[4096], runs[0].1[8192]), (7, 2, 3));
    }
}
