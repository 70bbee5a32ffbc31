//! The integrity map: a checksum of each block, so that a disk that returns wrong data is noticed (ADR 0092).
//!
//! It lies below everything else in the engine: each read and write of the data passes through it ([`map`]). A block
//! that is not what was written is a read error like a bad sector's. So the peer serves it, if its own copy passes its
//! own map, and the block is written again (`repair.rs`).

mod map;

use core::time::Duration;

use self::map::IntegrityMap;
pub(super) use self::map::Run;
use super::input::DiskReply;
use super::ops::{DiskOp, Op};
use super::output::{Action, DiskCommand, Event, MetaRequest, Outbox};
use super::{Engine, LocalDisk, MetaThen};
use crate::meta::Layout;
use crate::meta::integrity::MapOwner;
use crate::types::slab::Key;
use crate::types::{BlockIndex, DiskError, Instant, OpId};

/// The map of the replica that was attached last, and what is under way for it.
#[derive(Clone, Debug)]
pub(super) struct Integrity {
    map: IntegrityMap,
    /// Reads of the map that are under way.
    reading: usize,
    /// When to look for pages that rest; `None` while the disk lacks no checksum.
    due: Option<Instant>,
    /// A flush is under way, after which the pages are closed that last changed before this time.
    closing: Option<Instant>,
    /// The block that was reported last: its repair reads it again.
    told: Option<BlockIndex>,
}

impl Engine {
    /// Pages of the map in memory: 32 MiB, for 31.5 GiB of volume. Beyond them there are only those that operations
    /// under way use.
    pub const MAP_PAGES_MAX: usize = 8192;
    /// Reads of the map under way. The activity log waits behind them.
    const MAP_READS_MAX: usize = 16;
    /// A page is closed when it has not changed for this long, or for twice as long. The next write to one of its
    /// blocks then waits for the metadata.
    pub const MAP_REST: Duration = Duration::from_secs(5);

    /// Begins to use the map of the replica whose attach is recorded now, if it has one.
    pub(super) fn begin_integrity(&mut self) {
        let superblock = self.replica.as_ref().map(|it| it.superblock.current());
        self.integrity = superblock.filter(|it| it.options.integrity).and_then(|it| {
            let owner = MapOwner {
                replica: it.replica,
                era: it.map_era,
            };
            Some(Box::new(Integrity {
                map: IntegrityMap::new(it.layout()?, owner, self.config.map_pages_max),
                reading: 0,
                due: None,
                closing: None,
                told: None,
            }))
        });
    }

    pub(super) fn grow_integrity(&mut self, layout: Layout) {
        if let Some(integrity) = &mut self.integrity {
            integrity.map.grow(layout);
        }
    }

    /// Pages of the map in memory.
    pub(super) fn map_pages(&self) -> usize {
        self.integrity.as_ref().map_or(0, |it| it.map.len())
    }

    // --- Operations on data ------------------------------------------------------------------

    /// Gives a read or write to the disk, as soon as the map is ready for it.
    pub(super) fn submit_checked(&mut self, op: Key, command: DiskCommand, out: &mut Outbox) {
        let Some(integrity) = &mut self.integrity else {
            return submit(op, command, out);
        };
        match integrity.map.admit(op, command) {
            Some(command) => submit(op, command, out),
            None => self.request_pages(out),
        }
    }

    /// The result of an operation after the map has seen it.
    pub(super) fn checked(
        &mut self,
        op: Key,
        result: Result<DiskReply, DiskError>,
        out: &mut Outbox,
    ) -> Result<DiskReply, DiskError> {
        let Some(integrity) = &mut self.integrity else {
            return result;
        };
        let bytes = result.as_ref().ok().map(|reply| match reply {
            DiskReply::Data(data) => &data[..],
            DiskReply::Done => &[],
        });
        let corrupt = integrity.map.end(op, bytes, self.now);
        if integrity.map.has_changes() {
            integrity.due.get_or_insert(self.now.plus(Self::MAP_REST));
        }
        let Some(block) = corrupt else {
            return result;
        };
        // Of a disk that has failed this is no news: it may have lost its cache.
        if self.local == LocalDisk::Attached && integrity.told.replace(block) != Some(block) {
            self.counters.checksum_errors += 1;
            out.push(Action::Event(Event::BlockCorrupt(block)));
        }
        Err(DiskError::Corrupt)
    }

    // --- Pages of the map --------------------------------------------------------------------

    fn request_pages(&mut self, out: &mut Outbox) {
        if let Some(pages) = self.integrity.as_mut().and_then(|it| it.map.next_opening()) {
            crate::rare!("a write waits until its checksums are off the disk");
            self.counters.integrity_writes += pages.len() as u64;
            self.meta_write(pages, MetaThen::MapOpened, out);
        }
        while let Some(integrity) = &mut self.integrity
            && integrity.reading < Self::MAP_READS_MAX
            && let Some((run, offset, len)) = integrity.map.next_read()
        {
            integrity.reading += 1;
            let request = MetaRequest::Read { offset, len };
            self.meta(request, MetaThen::MapRead(run), out);
        }
        // Pages come into memory here, so here room is made for them. That never holds up the ones that wait.
        let may_close = self.integrity.as_ref().filter(|it| it.closing.is_none());
        if let Some(time) = may_close.and_then(|it| it.map.crowded_until()) {
            self.begin_closing(time.min(self.now), out);
        }
    }

    /// A read of the map has ended. Without data it failed, and the checksums are lost: their pages are written again.
    pub(super) fn on_map_read(&mut self, run: Run, reply: DiskReply, out: &mut Outbox) {
        if let Some(integrity) = &mut self.integrity {
            integrity.reading -= 1;
            match reply {
                DiskReply::Data(bytes) => integrity.map.on_read(run, Some(&bytes)),
                DiskReply::Done => integrity.map.on_read(run, None),
            }
        }
        self.submit_ready(out);
    }

    /// The write that opens pages has ended. If it failed, so has the replica.
    pub(super) fn on_map_opened(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        let Some(integrity) = &mut self.integrity else {
            return;
        };
        integrity.map.on_opened(result.is_ok());
        if let Err(error) = result {
            for op in integrity.map.take_waiting_writes() {
                self.end_disk_op(op, Err(error), out);
            }
        }
        self.submit_ready(out);
    }

    fn submit_ready(&mut self, out: &mut Outbox) {
        let ready = self.integrity.as_mut().map(|it| it.map.take_ready());
        for (op, command) in ready.into_iter().flatten() {
            match self.ops.get(op) {
                // Its blocks are not locked any more.
                Some(Op::Disk {
                    what: DiskOp::Late, ..
                }) => self.end_disk_op(op, Err(DiskError::Timeout), out),
                _ => submit(op, command, out),
            }
        }
        self.request_pages(out);
    }

    // --- Checksums go back to the disk -------------------------------------------------------

    pub(super) fn integrity_deadline(&self) -> Option<Instant> {
        let integrity = self.integrity.as_ref()?;
        let may_close = integrity.closing.is_none() && self.local == LocalDisk::Attached;
        integrity.due.filter(|_| may_close)
    }

    /// Begins to close the pages that rest.
    pub(super) fn tick_integrity(&mut self, out: &mut Outbox) {
        let (now, is_due) = (self.now, |due| due <= self.now);
        if self.integrity_deadline().is_some_and(is_due)
            && let Some(integrity) = &mut self.integrity
        {
            integrity.due = (integrity.map.has_changes()).then(|| now.plus(Self::MAP_REST));
            let rest = Instant::ZERO.plus(Self::MAP_REST);
            self.begin_closing(Instant(now.0.saturating_sub(rest.0) + 1).min(now), out);
        }
    }

    /// Flushes for the pages that last changed before `time`, which is not in the future.
    fn begin_closing(&mut self, time: Instant, out: &mut Outbox) {
        if self.local == LocalDisk::Attached
            && let Some(integrity) = &mut self.integrity
            && integrity.map.has_changes_before(time)
        {
            integrity.closing = Some(time);
            self.disk(DiskOp::MapFlush, DiskCommand::Flush, out);
        }
    }

    pub(super) fn on_map_flush(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        let closing = self.integrity.as_mut().and_then(|it| it.closing.take());
        if let Err(error) = result {
            // The disk tells only this flush that it has lost its cache (promise 6).
            return self.fail_local_disk(error, out);
        }
        if let Some(time) = closing.filter(|_| self.local == LocalDisk::Attached) {
            self.close_pages(time, out);
        }
    }

    /// Writes the pages that last changed before `time`. A flush that began after those changes has succeeded, and no
    /// operation of this disk has failed before.
    pub(super) fn close_pages(&mut self, time: Instant, out: &mut Outbox) {
        let pages = self.integrity.as_mut().map(|it| it.map.close(time));
        if let Some(pages) = pages.filter(|it| !it.is_empty()) {
            self.counters.integrity_writes += pages.len() as u64;
            self.meta_write(pages, MetaThen::Nothing, out);
        }
    }
}

fn submit(op: Key, command: DiskCommand, out: &mut Outbox) {
    let op = OpId(op.to_u64());
    out.push(Action::Disk { op, command });
}
