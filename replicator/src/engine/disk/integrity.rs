//! The integrity map: a checksum of each block, so that a disk that returns wrong data is noticed
//! (docs/dev/design.md#checksums).
//!
//! It lies below everything else in the engine: each read and write of the data passes through it ([`map`]). A checksum
//! mismatch is a read error, like a bad sector. The peer then supplies the block, if its copy matches its own checksum,
//! and the block is written again (`verify/repair.rs`).
//!
//! The map is stored in the metadata area, in pages. This file schedules their I/O. Before a block is written, its page
//! is *opened*: zeroed on disk, so that a crash leaves no stale checksum. A page *rests* when it has not changed for a
//! few seconds. It is then *closed*: the data disk is flushed, and the page's checksums are written back. `takes_over`
//! parameters say that this node is about to take over as Primary, and waits for all disk operations to end.

mod map;

use core::time::Duration;

use self::map::IntegrityMap;
use super::ops::{DiskOp, MetaThen};
use super::{AttachState, LocalDisk};
use crate::engine::{
    Action, DiskCommand, DiskReply, Engine, EngineConfig, Event, MetaRequest, Outbox,
};
use crate::meta::Layout;
use crate::meta::integrity::MapOwner;
use crate::types::slab::Key;
use crate::types::{BlockCount, BlockIndex, DiskError, Instant, VolumeRow};

pub(super) use self::map::Run;

/// Most reads of the map in flight. Metadata requests run in order, so these reads delay writes of the activity log.
const MAP_READS_MAX: usize = 16;

/// Most pages that are closed in one request. This bounds the delay for other metadata writes, and for the guests that
/// wait for those.
const MAP_WRITES_MAX: usize = 32;

/// Longest range that the peer may zero in one request, since all its map pages must be in memory together. A correct
/// peer asks for 4 MiB at a time.
pub(crate) const MAP_ZEROES_MAX: BlockCount = BlockCount(1 << 14);

/// The map of the replica that was attached last, and what is under way for it.
#[derive(Clone, Debug)]
pub(crate) struct Integrity {
    map: IntegrityMap,
    /// Reads of the map that are under way.
    reading: usize,
    /// When to look for pages that rest; `None` while the disk lacks no checksum.
    due: Option<Instant>,
    /// The pages that last changed before this time are being closed: first a flush, then a few of them at a time.
    closing: Option<Instant>,
    /// The corrupt block that was reported last. Its repair reads it again, which must not cause a second report.
    last_reported: Option<BlockIndex>,
}

impl Integrity {
    pub(super) fn end_read(&mut self, run: Run, reply: DiskReply) {
        self.reading -= 1;
        match reply {
            DiskReply::Data(bytes) => self.map.on_read(run, Some(&bytes)),
            DiskReply::Done | DiskReply::Holes(_) => self.map.on_read(run, None),
        }
    }

    /// The write that opens pages has ended. Returns the writes that fail with it.
    pub(super) fn end_opening(&mut self, is_ok: bool) -> Vec<Key> {
        self.map.on_opened(is_ok);
        match is_ok {
            true => Vec::new(),
            false => self.map.take_waiting_writes(),
        }
    }

    /// The operations that have waited for the map, and may go to the disk now.
    pub(super) fn take_ready(&mut self) -> Vec<(Key, DiskCommand)> {
        self.map.take_ready()
    }
}

impl LocalDisk {
    /// Whether a read or write of data waits for metadata I/O: for pages of the map, or for an update of the sample
    /// sectors by which an attach recognises the disk.
    pub(super) fn waits_for_map(&self) -> bool {
        self.integrity
            .as_ref()
            .is_some_and(|it| it.map.has_waiting())
            || self
                .sampler
                .as_ref()
                .is_some_and(|sampler| sampler.has_waiting())
    }

    /// Pages of the map in memory.
    pub(crate) fn map_pages(&self) -> usize {
        self.integrity.as_ref().map_or(0, |it| it.map.len())
    }

    /// Sets up the map at the end of an attach, if the replica has checksums enabled. Pages on disk count only if they
    /// carry its id and its `map_era`, a number that changes whenever all checksums must be discarded.
    pub(super) fn begin_integrity(&mut self, config: &EngineConfig) {
        let superblock = self.superblock();
        self.integrity = superblock.filter(|it| it.options.integrity).and_then(|it| {
            let owner = MapOwner {
                replica: it.replica,
                era: it.map_era,
            };
            Some(Box::new(Integrity {
                map: IntegrityMap::new(it.layout()?, owner, config.map_pages_max),
                reading: 0,
                due: None,
                closing: None,
                last_reported: None,
            }))
        });
    }

    pub(super) fn grow_integrity(&mut self, layout: Layout) {
        if let Some(integrity) = &mut self.integrity {
            integrity.map.grow(layout);
        }
    }

    /// Whether pages may be closed now. Not during a takeover, which waits for every operation.
    fn may_close_pages(&self, takes_over: bool) -> bool {
        self.is_attached() && !takes_over
    }

    pub(crate) fn integrity_deadline(&self, takes_over: bool) -> Option<Instant> {
        let integrity = self.integrity.as_ref()?;
        integrity
            .due
            .filter(|_| integrity.closing.is_none() && self.may_close_pages(takes_over))
    }

    /// Begins to close the pages that last changed before `time`, by flushing the data disk. [`Self::close_next_pages`]
    /// continues after the flush.
    fn begin_closing(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        takes_over: bool,
        time: Instant,
        out: &mut Outbox,
    ) {
        let time = time.min(now);
        if self.may_close_pages(takes_over)
            && let Some(integrity) = &mut self.integrity
            && integrity.map.has_changes_before(time)
        {
            integrity.closing = Some(time);
            self.flush(now, config, DiskOp::MapFlush, out);
        }
    }

    /// Begins to close the pages that rest.
    pub(super) fn tick_integrity(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        takes_over: bool,
        out: &mut Outbox,
    ) {
        if self
            .integrity_deadline(takes_over)
            .is_some_and(|due| due <= now)
            && let Some(integrity) = &mut self.integrity
        {
            integrity.due = (integrity.map.has_changes()).then(|| now.plus(Engine::MAP_REST));
            // Computes `now - MAP_REST` without underflow. One nanosecond is added, since the comparison is exclusive.
            let age = now.since(Instant::ZERO.plus(Engine::MAP_REST));
            self.begin_closing(
                now,
                config,
                takes_over,
                Instant::ZERO.plus(age + Duration::from_nanos(1)),
                out,
            );
        }
    }

    /// Starts the metadata I/O that waiting operations need: opens pages for writes, and reads missing pages.
    pub(super) fn request_pages(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        takes_over: bool,
        out: &mut Outbox,
    ) {
        if let Some(pages) = self.integrity.as_mut().and_then(|it| it.map.next_opening()) {
            crate::rare!("a write waits until its checksums are off the disk");
            self.counters.integrity_writes += pages.len() as u64;
            self.meta_write(now, pages, MetaThen::MapOpened, out);
        }
        while let Some(integrity) = &mut self.integrity
            && integrity.reading < MAP_READS_MAX
            && let Some((run, offset, len)) = integrity.map.next_read()
        {
            integrity.reading += 1;
            let request = MetaRequest::Read { offset, len };
            self.meta(now, request, MetaThen::MapRead(run), out);
        }
        // If most of the page cache has unwritten checksums, close the older half early. Waiting operations are not
        // delayed by this.
        let may_close = self.integrity.as_ref().filter(|it| it.closing.is_none());
        if let Some(time) = may_close.and_then(|it| it.map.eviction_cutoff()) {
            self.begin_closing(now, config, takes_over, time, out);
        }
    }

    /// Returns the read or write if it may go to the disk now. Otherwise it does as soon as the map is ready for it.
    pub(super) fn admit_to_map(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        takes_over: bool,
        op: Key,
        command: DiskCommand,
        out: &mut Outbox,
    ) -> Option<DiskCommand> {
        let Some(integrity) = &mut self.integrity else {
            return Some(command);
        };
        if let DiskCommand::Write { range, .. } | DiskCommand::Zeroes { range, .. } = &command {
            integrity
                .last_reported
                .take_if(|block| (range.start()..range.end()).contains(block));
        }
        let ready = integrity.map.admit(op, command);
        if ready.is_none() {
            self.request_pages(now, config, takes_over, out);
        }
        ready
    }

    /// Passes the completion of a read or write to the map. Returns `result`, or [`DiskError::Corrupt`] if a block that
    /// was read does not match its checksum. `row` maps blocks to volumes.
    pub(super) fn checked(
        &mut self,
        now: Instant,
        row: &VolumeRow,
        op: Key,
        result: Result<DiskReply, DiskError>,
        out: &mut Outbox,
    ) -> Result<DiskReply, DiskError> {
        let Some(integrity) = &mut self.integrity else {
            return result;
        };
        let bytes = result.as_ref().ok().map(|reply| match reply {
            DiskReply::Data(data) => &data[..],
            DiskReply::Done | DiskReply::Holes(_) => &[],
        });
        // Blocks of a removed volume (holes) are not checked: they keep their old checksums, but read as zeroes.
        let corrupt = integrity.map.end(op, bytes, now, |it| !row.is_hole(it));
        if integrity.map.has_changes() {
            integrity.due.get_or_insert(now.plus(Engine::MAP_REST));
        }
        let Some(block) = corrupt else {
            return result;
        };
        // Report a block only once, and not for a failed disk, which may have lost its cache.
        if self.state == AttachState::Attached
            && integrity.last_reported.replace(block) != Some(block)
        {
            self.counters.checksum_errors += 1;
            out.push(Action::Event(Event::BlockCorrupt(block)));
        }
        Err(DiskError::Corrupt)
    }

    /// Writes back the next batch of pages that the last flush has covered. Ends the closing when none is left.
    pub(super) fn close_next_pages(&mut self, now: Instant, takes_over: bool, out: &mut Outbox) {
        let may_close = self.may_close_pages(takes_over);
        let Some(integrity) = &mut self.integrity else {
            return;
        };
        let time = integrity.closing.filter(|_| may_close);
        let pages = time.map_or_else(Vec::new, |time| integrity.map.close(time, MAP_WRITES_MAX));
        if pages.is_empty() {
            integrity.closing = None;
        } else {
            self.counters.integrity_writes += pages.len() as u64;
            self.meta_write(now, pages, MetaThen::MapClosed, out);
        }
    }

    /// Writes all pages, after the last flush of a detach has succeeded.
    pub(super) fn close_all_pages(&mut self, now: Instant, out: &mut Outbox) {
        let pages = (self.integrity.as_mut()).map(|it| it.map.close(Instant::NEVER, usize::MAX));
        if let Some(pages) = pages.filter(|it| !it.is_empty()) {
            self.counters.integrity_writes += pages.len() as u64;
            self.meta_write(now, pages, MetaThen::Nothing, out);
        }
    }

    pub(crate) fn has_integrity_map(&self) -> bool {
        self.integrity.is_some() && self.replica.is_some()
    }
}
