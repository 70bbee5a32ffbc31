//! The page cache of the integrity map, which stores a checksum of each data block in the metadata area.
//!
//! Every read and write of data passes through here. It waits until the map's pages for its blocks are ready; then a
//! write updates the checksums, and a read is verified against them. The caller performs all I/O. A page has these states:
//!
//! ```text
//!            read            first write: zeroed on the disk       at rest, and the data are flushed
//!   unread ───────► closed ──────────────────────────────► open ───────────────────────────────► closed
//! ```
//! Invariant: a checksum on the disk is that of the block's durable content. So a page is zeroed on the disk before
//! any of its blocks is written, and gets its checksums back only after a flush. A crash loses the checksums of open
//! pages, and makes none wrong. An unknown checksum is learned from the next read.

use std::collections::{BTreeMap, VecDeque};

use crate::engine::{DiskCommand, MetaPage};
use crate::meta::integrity::{Checksum, Checksums, MapOwner, MapPageNr};
use crate::meta::page::{PAGE_LEN, ZERO_PAGE};
use crate::meta::{Layout, integrity};
use crate::types::slab::Key;
use crate::types::{BlockIndex, BlockRange, ByteLen, ByteOffset, Instant};

/// Most pages in one read of the map: 256 KiB, for a trim that needs many.
const RUN_PAGES_MAX: u16 = 64;
/// Most pages that one search for a page to drop looks at. If the search finds none, the cache exceeds its limit until
/// a later search drops more pages.
const SEARCH_MAX: usize = 256;

/// The pages in memory.
#[derive(Clone, Debug)]
pub(crate) struct IntegrityMap {
    layout: Layout,
    /// Stamped into each page, so that a page from another replica, or from an earlier use of the map, is ignored.
    owner: MapOwner,
    /// Pages that no operation uses are dropped beyond this number.
    pages_max: usize,
    pages: BTreeMap<MapPageNr, Page>,
    /// The number of pages with checksums that are not on the disk yet.
    changed: usize,
    /// Where the search for a page to drop goes on.
    clock_hand: MapPageNr,
    /// Operations that wait for their pages, oldest first.
    waiting: Vec<(Key, DiskCommand)>,
    /// Operations that wait or are on the disk.
    jobs: BTreeMap<u64, Job>,
    /// Pages to read, in the order in which they were needed.
    unread: VecDeque<MapPageNr>,
    /// Pages to zero on the disk, and those for which that is under way.
    unopened: Vec<MapPageNr>,
    opening: Vec<MapPageNr>,
}

#[derive(Clone, Debug)]
struct Page {
    /// `None` until it is read.
    sums: Option<Box<Checksums>>,
    on_disk: OnDisk,
    /// Reads and writes of its blocks that wait or are on the disk.
    reads: u32,
    writes: u32,
    /// When a checksum of the page last changed. `None`: the page has no unwritten change.
    changed: Option<Instant>,
}

/// What the metadata area holds for a page. `Opening`: the write that zeroes it is queued or under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnDisk {
    /// Anything but zeroes. Even an invalid page must be zeroed before a write, since two torn writes could make a
    /// valid, stale page of it.
    Closed,
    Opening,
    /// Zeroes, durably.
    Open,
}

/// A read or write of data, from its admission to its completion.
#[derive(Clone, Copy, Debug)]
struct Job {
    /// The blocks of the operation, without those beyond the end of the map.
    range: BlockRange,
    writes: bool,
    is_on_disk: bool,
    /// This is a read that overlaps a write in flight, so it may see either content, and is not checked. Only reads
    /// that compute digests for a comparison with the peer can do that; all others hold a range lock.
    raced: bool,
}

/// Neighbouring pages that are read together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    first: MapPageNr,
    count: u16,
}

impl IntegrityMap {
    pub(super) fn new(layout: Layout, owner: MapOwner, pages_max: usize) -> Self {
        Self {
            layout,
            owner,
            pages_max,
            pages: BTreeMap::new(),
            changed: 0,
            clock_hand: MapPageNr::default(),
            waiting: Vec::new(),
            jobs: BTreeMap::new(),
            unread: VecDeque::new(),
            unopened: Vec::new(),
            opening: Vec::new(),
        }
    }

    /// The volume is larger now. Nothing is known of its new blocks.
    pub(super) fn grow(&mut self, layout: Layout) {
        self.layout = layout;
    }

    // --- Operations on data ------------------------------------------------------------------

    /// Takes a read or write. Returns it if it may go to the disk now; otherwise [`Self::take_ready`] does, later.
    pub(super) fn admit(&mut self, op: Key, command: DiskCommand) -> Option<DiskCommand> {
        let (range, writes) = match &command {
            DiskCommand::Read(range) => (*range, false),
            DiskCommand::Write { range, .. } | DiskCommand::Zeroes { range, .. } => (*range, true),
            DiskCommand::FindHoles { .. } | DiskCommand::Flush => return Some(command),
        };
        // An online resize zeroes its new blocks before the map covers them. They get no checksums.
        let end = range.end().min(BlockIndex(self.layout.size().0));
        let job = Job {
            range: BlockRange::between(range.start().min(end), end),
            writes,
            is_on_disk: false,
            raced: false,
        };
        for (nr, _) in pieces(job.range) {
            self.pin(nr, writes);
        }
        self.jobs.insert(op.to_u64(), job);
        if self.is_ready(&job) {
            self.start(op, &command);
            return Some(command);
        }
        self.waiting.push((op, command));
        None
    }

    /// The operations that have waited, and may go to the disk now.
    pub(super) fn take_ready(&mut self) -> Vec<(Key, DiskCommand)> {
        let waiting = core::mem::take(&mut self.waiting).into_iter();
        let (ready, rest): (Vec<_>, _) =
            waiting.partition(|(op, _)| self.is_ready(&self.jobs[&op.to_u64()]));
        self.waiting = rest;
        for (op, command) in &ready {
            self.start(*op, command);
        }
        ready
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Removes the waiting writes, after their pages could not be zeroed on disk. The caller must fail each of them,
    /// and call [`Self::end`] for it.
    pub(super) fn take_waiting_writes(&mut self) -> Vec<Key> {
        let writes = (self.waiting).extract_if(.., |(_, it)| !matches!(it, DiskCommand::Read(_)));
        writes.map(|(op, _)| op).collect()
    }

    /// Ends an operation, and unpins its pages. `result` is the data of a read, empty for a write, and `None` after a
    /// failure. Returns the first block whose checksum does not match, among those for which `is_checked` holds.
    pub(super) fn end(
        &mut self,
        op: Key,
        result: Option<&[u8]>,
        now: Instant,
        is_checked: impl Fn(BlockIndex) -> bool,
    ) -> Option<BlockIndex> {
        let job = self.jobs.remove(&op.to_u64())?;
        let (mut blocks, mut corrupt) = (
            result.unwrap_or_default().as_chunks::<PAGE_LEN>().0.iter(),
            None,
        );
        for (nr, piece) in pieces(job.range) {
            let page = self.pages.get_mut(&nr).expect("pinned");
            *page.users(job.writes) -= 1;
            let Some(sums) = page.sums_of(piece).filter(|_| job.is_on_disk && !job.raced) else {
                continue;
            };
            if job.writes && result.is_none() {
                // Any part of the failed write may have reached the disk.
                sums.fill(Checksum::UNKNOWN);
            }
            let mut has_changed = job.writes;
            for ((sum, block), bytes) in sums.iter_mut().zip(piece.iter()).zip(&mut blocks) {
                let found = Checksum::of(bytes);
                if *sum == Checksum::UNKNOWN {
                    (*sum, has_changed) = (found, true);
                } else if *sum != found && is_checked(block) {
                    corrupt.get_or_insert(block);
                }
            }
            if has_changed {
                self.changed += usize::from(page.changed.replace(now).is_none());
            }
        }
        corrupt
    }

    fn is_ready(&self, job: &Job) -> bool {
        pieces(job.range).all(|(nr, _)| {
            let page = &self.pages[&nr];
            page.sums.is_some() && (!job.writes || page.on_disk == OnDisk::Open)
        })
    }

    /// Notes that the operation goes to the disk. A write's checksums are stored at once, which is safe because
    /// overlapping reads are flagged as raced and not checked.
    fn start(&mut self, op: Key, command: &DiskCommand) {
        let mut job = self.jobs[&op.to_u64()];
        let mut blocks = match command {
            DiskCommand::Write { payload, .. } => payload.chunks_exact(PAGE_LEN),
            _ => [].chunks_exact(PAGE_LEN),
        };
        let mut may_race = false;
        for (nr, piece) in pieces(job.range) {
            let page = self.pages.get_mut(&nr).expect("pinned");
            may_race |= *page.users(!job.writes) > 0;
            if let Some(sums) = page.sums_of(piece).filter(|_| job.writes) {
                sums.fill_with(|| blocks.next().map_or(Checksum::OF_ZEROES, Checksum::of));
            }
        }
        if may_race {
            let others = self.jobs.values_mut();
            for other in others.filter(|it| it.is_on_disk && it.writes != job.writes) {
                let meets = other.range.overlaps(job.range);
                other.raced |= meets && job.writes;
                job.raced |= meets && other.writes;
            }
        }
        job.is_on_disk = true;
        self.jobs.insert(op.to_u64(), job);
    }

    // --- Pages come and go -------------------------------------------------------------------

    /// Keeps a page in memory for one more read or write, and queues it to be read or zeroed on disk if necessary.
    fn pin(&mut self, nr: MapPageNr, writes: bool) {
        if !self.pages.contains_key(&nr) {
            while self.pages.len() >= self.pages_max && self.evict_one() {}
            self.unread.push_back(nr);
        }
        let page = self.pages.entry(nr).or_insert(Page {
            sums: None,
            on_disk: OnDisk::Closed,
            reads: 0,
            writes: 0,
            changed: None,
        });
        *page.users(writes) += 1;
        if page.begins_to_open() {
            self.unopened.push(nr);
        }
    }

    /// Evicts one idle page, and returns `false` if there is none among the next [`SEARCH_MAX`]. A page with unwritten
    /// checksums is evicted only if the cache is full of such pages, as when the disk flushes slowly. Those checksums
    /// become unknown again.
    fn evict_one(&mut self) -> bool {
        let is_full_of_changes = self.changed >= self.pages_max;
        let is_evictable =
            |page: &Page| page.is_idle() && (page.changed.is_none() || is_full_of_changes);
        let round = self
            .pages
            .range(self.clock_hand..)
            .chain(self.pages.range(..self.clock_hand));
        let mut looked_at = round
            .take(SEARCH_MAX)
            .inspect(|(nr, _)| self.clock_hand = **nr);
        let Some((&nr, page)) = looked_at.find(|(_, page)| is_evictable(page)) else {
            return false;
        };
        self.changed -= usize::from(page.changed.is_some());
        self.pages.remove(&nr);
        true
    }

    /// The next pages to read, and where they are.
    pub(super) fn next_read(&mut self) -> Option<(Run, ByteOffset, ByteLen)> {
        let first = self.unread.pop_front()?;
        let (offset, mut count) = (self.layout.map_page(first), 1);
        let len = |count: u16| u64::from(count) * PAGE_LEN as u64;
        while count < RUN_PAGES_MAX
            && let Some(next) = self.unread.front()
            && self.layout.map_page(*next).0 == offset.0 + len(count)
        {
            self.unread.pop_front();
            count += 1;
        }
        Some((Run { first, count }, offset, ByteLen(len(count))))
    }

    /// Stores the pages that [`Self::next_read`] asked for. `bytes` is `None` if the read failed; their checksums are
    /// then unknown.
    pub(super) fn on_read(&mut self, run: Run, bytes: Option<&[u8]>) {
        let mut found = bytes.unwrap_or_default().as_chunks::<PAGE_LEN>().0.iter();
        for nr in (run.first.0..).take(run.count.into()).map(MapPageNr) {
            let page = self.pages.get_mut(&nr).expect("an unread page stays");
            let bytes = found.next();
            let sums = bytes.and_then(|bytes| integrity::decode(bytes, nr, self.owner));
            page.sums = Some(sums.unwrap_or_else(integrity::unknown));
            if bytes == Some(&ZERO_PAGE) {
                page.on_disk = OnDisk::Open;
            } else if page.begins_to_open() {
                self.unopened.push(nr);
            }
        }
    }

    /// The zeroed pages that must be durable before the waiting writes may begin. One such request is under way at a
    /// time, and the next one takes all that came meanwhile.
    pub(super) fn next_opening(&mut self) -> Option<Vec<MetaPage>> {
        if !self.opening.is_empty() || self.unopened.is_empty() {
            return None;
        }
        self.opening = core::mem::take(&mut self.unopened);
        let zeroed = |nr: &MapPageNr| MetaPage::new(self.layout.map_page(*nr), &ZERO_PAGE);
        Some(self.opening.iter().map(zeroed).collect())
    }

    /// Notes whether the pages of [`Self::next_opening`] are durable.
    pub(super) fn on_opened(&mut self, is_durable: bool) {
        for nr in self.opening.drain(..) {
            self.pages.get_mut(&nr).expect("it stays meanwhile").on_disk = match is_durable {
                true => OnDisk::Open,
                false => OnDisk::Closed,
            };
        }
    }

    /// Whether the disk lacks any checksum.
    pub(super) fn has_changes(&self) -> bool {
        self.changed > 0
    }

    /// Whether [`Self::close`] would write anything.
    pub(super) fn has_changes_before(&self, time: Instant) -> bool {
        self.pages
            .values()
            .any(|page| page.is_closable_before(time))
    }

    /// If three quarters of the cache have unwritten checksums: the median time of their changes. Closing the pages
    /// that changed before it makes room.
    pub(super) fn eviction_cutoff(&self) -> Option<Instant> {
        if self.changed * 4 < self.pages_max * 3 {
            return None;
        }
        let mut times: Vec<_> = self.pages.values().filter_map(|it| it.changed).collect();
        let half = times.len() / 2;
        let (_, median, _) = times.select_nth_unstable(half);
        Some(Instant(median.0 + 1))
    }

    /// Returns the pages to write that last changed before `time`. A flush that began then or later must have succeeded.
    /// Requests for metadata end in order, so a page can be dropped or opened again at once.
    pub(super) fn close(&mut self, time: Instant, count_max: usize) -> Vec<MetaPage> {
        let mut closed = Vec::new();
        let resting = self
            .pages
            .iter_mut()
            .filter(|(_, page)| page.is_closable_before(time));
        for (nr, page) in resting.take(count_max) {
            if let Some(sums) = &page.sums {
                let bytes = integrity::encode(*nr, self.owner, sums);
                closed.push(MetaPage::new(self.layout.map_page(*nr), &bytes));
                (page.on_disk, page.changed) = (OnDisk::Closed, None);
            }
        }
        self.changed -= closed.len();
        closed
    }

    /// Pages in memory.
    pub(super) fn len(&self) -> usize {
        self.pages.len()
    }
}

impl Page {
    fn users(&mut self, writes: bool) -> &mut u32 {
        match writes {
            true => &mut self.writes,
            false => &mut self.reads,
        }
    }

    /// The checksums of `piece`, which lies in this page; `None` until it is read.
    fn sums_of(&mut self, piece: BlockRange) -> Option<&mut [Checksum]> {
        let first = MapPageNr::of(piece.start()).blocks().start();
        let at = |block: BlockIndex| usize::try_from(block.0 - first.0).expect("inside a page");
        Some(&mut self.sums.as_mut()?[at(piece.start())..at(piece.end())])
    }

    /// Moves a closed page to `Opening` if a write waits for it. Returns whether it did, so that the caller queues the
    /// page to be zeroed.
    fn begins_to_open(&mut self) -> bool {
        let begins = self.writes > 0 && self.sums.is_some() && self.on_disk == OnDisk::Closed;
        if begins {
            self.on_disk = OnDisk::Opening;
        }
        begins
    }

    fn is_idle(&self) -> bool {
        self.reads + self.writes == 0 && self.sums.is_some() && self.on_disk != OnDisk::Opening
    }

    /// Whether the page has unwritten checksums, last changed before `time`, and no write uses it.
    fn is_closable_before(&self, time: Instant) -> bool {
        let is_written = self.writes > 0 || self.on_disk == OnDisk::Opening;
        !is_written && self.changed.is_some_and(|changed| changed < time)
    }
}

/// Cuts a range at the edges of pages.
fn pieces(range: BlockRange) -> impl Iterator<Item = (MapPageNr, BlockRange)> {
    let mut start = range.start();
    core::iter::from_fn(move || {
        if start >= range.end() {
            return None;
        }
        let nr = MapPageNr::of(start);
        let piece = BlockRange::between(start, nr.blocks().end().min(range.end()));
        start = piece.end();
        Some((nr, piece))
    })
}
