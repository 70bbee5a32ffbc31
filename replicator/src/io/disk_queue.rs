//! Carries out the replication engine's disk commands on a replica's data devices, through an I/O [`Backend`].
//!
//! The engine addresses all volumes of a resource as one range of blocks, the *row* ([`VolumeRow`]). Each volume has
//! its own device, identified by its *place* in the row, and occupies one or more *segments* of the row. The range of a
//! removed volume has no device, and reads as zeroes (`begin_hole`); elsewhere a *hole* is an unallocated range of a
//! disk. A command is split into one *piece* for each segment that it touches. It ends with its last piece, and fails
//! if any piece does. Most commands have a single piece, and take a fast path.
//!
//! Only a failed flush ends at once, with the piece that failed. A disk reports a lost cache just once. If the report
//! waited for another disk that hangs, and the process died meanwhile, the loss would go unnoticed (promise 6).
//!
//! Zeroes are made by the cheapest way that a device accepts: unmapping, `FALLOC_FL_ZERO_RANGE`, or plain writes. For
//! block status, the queue remembers which ranges of a block device are zero. A *survey* adds the unallocated ranges of
//! an LVM thin volume, as its thin pool reports them. A search for holes uses only what a filesystem or a pool reports.

use core::ops::Range;

use super::Backend;
use super::buffer::{AlignedBuf, BUFFER_ALIGN, BufferPool};
use super::disk::{Disk, DiskKind, DiskNumber, disk_error, of_flush};
use super::hole_search::{self, AWAITING_STEP, DATA_STEP, EXTENTS_MAX};
use super::op::{Completion, FileRoute, Op, Token, ZeroMode};
use super::unmapping::Unmapping;
use super::zeroed::{Holes, KnownExtent, Zeroed};
use crate::engine::{DiskCommand, DiskReply};
use crate::types::{
    BLOCK_LEN, BlockCount, BlockRange, ByteOffset, DiskError, HoleMap, Instant, OpId, Payload,
    Places, VolumeRow,
};

/// How a command ended, for `Input::DiskDone`.
pub type DiskResult = Result<DiskReply, DiskError>;

/// Longest single write when zeroes have to be written out: long enough to be fast, short enough
/// not to hold up a guest's write behind it.
const ZEROES_LEN_MAX: u64 = 1 << 20;

/// Commands in flight on the data devices of one replica. The engine bounds their number.
pub struct DiskQueue {
    row: VolumeRow,
    /// By place; `None` for a removed volume whose disk is released.
    devices: Vec<Option<Device>>,
    pool: BufferPool,
    /// The first of this queue's tokens. An operation's token is this plus its index in `commands`.
    base: Token,
    commands: Vec<Option<Command>>,
    /// Unused indices of `commands`.
    free: Vec<u32>,
    /// Commands in several pieces: flushes of several devices, and ranges that cross from one volume into the
    /// next. There are never many.
    split: Vec<Option<Split>>,
    /// A buffer of zeroes for devices that need them written out, allocated at its first use.
    zeroes: Option<Payload>,
    failed: Option<usize>,
    /// Number of operations begun so far; orders them by age.
    begun: u64,
    /// A device has refused to unmap since the last [`Self::take_refusal`].
    unmapping_refused: bool,
}

struct Device {
    disk: Disk,
    /// Ways to make zeroes that the device has refused.
    zeroing: Zeroing,
    /// Where a block device is known to hold zeroes. Not used for files, whose filesystem knows their holes.
    zeroed: Zeroed,
    survey: Survey,
}

/// How far the pool of a thin volume was asked for its holes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survey {
    /// The pool has not reported them yet, and may be asked from this time on.
    Due(Instant),
    /// It is being asked.
    UnderWay {
        /// Number of the survey.
        number: u64,
        /// When it began.
        since: Instant,
    },
    /// The pool has reported them. The queue tracks later changes itself.
    Done {
        /// When the survey began.
        since: Instant,
    },
}

impl Device {
    fn new(disk: Disk) -> Self {
        // A filesystem in memory supports holes, but no zeroes that stay allocated, so that need not be tried.
        let zero_refused = disk.file().route == FileRoute::Inline;
        Self {
            disk,
            zeroing: Zeroing {
                zero_refused,
                ..Zeroing::default()
            },
            zeroed: Zeroed::default(),
            survey: Survey::Due(Instant::ZERO),
        }
    }

    /// Whether the device can free space.
    fn unmaps(&self) -> bool {
        self.disk.unmapping() != Unmapping::Nothing && !self.zeroing.punch_refused
    }

    fn may_unmap_later(&self) -> bool {
        self.disk.kind() == DiskKind::BlockDevice && !self.unmaps()
    }

    fn note_zeroes(&mut self, range: BlockRange, mode: ZeroMode) {
        if self.disk.kind() == DiskKind::BlockDevice {
            self.zeroed.note(range, mode != ZeroMode::Zero);
        }
    }
}

/// An operation in flight.
#[derive(Clone, Copy)]
struct Command {
    piece: Piece,
    stage: Stage,
    begun: u64,
}

/// What one device has to do for a command.
#[derive(Clone, Copy)]
struct Piece {
    /// Place of the device in the row.
    place: usize,
    of: PieceOwner,
}

/// The command that a piece belongs to.
#[derive(Clone, Copy)]
enum PieceOwner {
    /// The piece is the whole command.
    Whole(OpId),
    /// The command with this index in `split`. If it is a read, the bytes of the piece go to position `at` of the
    /// result.
    Split { index: usize, at: usize },
}

/// A command in several pieces. `left` counts the pieces in flight, `failed` is the place of the first that failed, and
/// `read` collects the data of a read.
struct Split {
    /// `None`: it has been reported already, as a flush that failed.
    op: Option<OpId>,
    flushes: bool,
    left: usize,
    result: Result<(), DiskError>,
    failed: Option<usize>,
    read: Option<AlignedBuf>,
}

#[derive(Clone, Copy)]
enum Stage {
    /// The operation in flight is all there is to do.
    Only { len: usize },
    /// A range is being made zero by the filesystem or device.
    Zero { range: BlockRange, mode: ZeroMode },
    /// Zeroes are being written: now `len` bytes, then the rest from `at` to `end`.
    WriteZeroes { at: u64, end: u64, len: u64 },
    /// A range of the row, within one segment, is searched for holes. A survey counts if it began at `since` or later.
    Search { range: BlockRange, since: Instant },
}

/// The ways to make zeroes that a device has refused: unmapping (`punch_refused`), and `FALLOC_FL_ZERO_RANGE`
/// (`zero_refused`).
#[derive(Clone, Copy, Default)]
struct Zeroing {
    punch_refused: bool,
    zero_refused: bool,
}

impl DiskQueue {
    /// Greatest number of commands in flight: their numbers fit in the low [`Self::TOKEN_BITS`] of a token. It
    /// is ten times the sum of the engine's own limits.
    pub const COMMANDS_MAX: usize = 1 << Self::TOKEN_BITS;
    /// Low bits of a token that number the commands of one queue.
    pub const TOKEN_BITS: u32 = 16;

    /// A queue on these devices, one for each volume of the row, whose operations carry tokens
    /// `base.0 + n`, n below [`Self::COMMANDS_MAX`].
    ///
    /// # Panics
    /// If there are not as many devices as volumes.
    pub fn new(row: VolumeRow, disks: Vec<Disk>, pool: BufferPool, base: Token) -> Self {
        assert_eq!(
            row.disk_places().count(),
            disks.len(),
            "a device for each volume"
        );
        let mut devices = row.by_place(disks.into_iter().map(|it| Some(Device::new(it))).collect());
        devices.resize_with(row.count(), || None);
        Self {
            row,
            devices,
            pool,
            base,
            commands: Vec::new(),
            free: Vec::new(),
            split: Vec::new(),
            zeroes: None,
            failed: None,
            begun: 0,
            unmapping_refused: false,
        }
    }

    /// Adds volumes behind the others: `row` is the whole new row, `disks` are the devices of the new volumes.
    ///
    /// # Panics
    /// If there are not as many devices as volumes.
    pub fn join(&mut self, row: VolumeRow, disks: Vec<Disk>) {
        self.devices
            .extend(disks.into_iter().map(|it| Some(Device::new(it))));
        assert_eq!(row.count(), self.devices.len(), "a device for each volume");
        for (place, device) in self.devices.iter_mut().enumerate() {
            device.take_if(|_| row.disk_index(place).is_none());
        }
        self.row = row;
    }

    /// Whether [`Self::join`] may close the devices that `row` has released: no operation can still land there. `false`,
    /// too, if `row` needs a device that is closed.
    pub fn may_release_for(&self, row: &VolumeRow) -> bool {
        let mut places = 0..self.devices.len().min(row.count());
        places.all(|place| match row.disk_index(place) {
            Some(_) => self.device(place).is_some(),
            None => !self.may_land(|it| it == place),
        })
    }

    /// Whether an operation in flight may still access data on one of the wanted devices. Flushes and the empty reads
    /// for holes, both of length 0, do not count.
    fn may_land(&self, is_wanted_place: impl Fn(usize) -> bool) -> bool {
        let mut commands = self.commands.iter().flatten();
        commands.any(|it| {
            is_wanted_place(it.piece.place) && !matches!(it.stage, Stage::Only { len: 0 })
        })
    }

    fn device(&self, place: usize) -> Option<&Device> {
        self.devices.get(place)?.as_ref()
    }

    /// Each device with its place.
    fn devices_with_places(&self) -> impl Iterator<Item = (usize, &Device)> {
        (0..self.devices.len()).filter_map(|place| Some((place, self.device(place)?)))
    }

    /// The device of a piece that is being begun, or that may land.
    fn device_of(&mut self, piece: Piece) -> &mut Device {
        let device = self.devices[piece.place].as_mut();
        device.expect("a device is released only while nothing can land on it")
    }

    /// Keeps only the first `count` volumes and closes the devices of the others. Returns `false`, and changes
    /// nothing, while an operation may still land there. A flush of all devices may be under way; it keeps its
    /// device open until it ends.
    pub fn leave(&mut self, count: usize) -> bool {
        let is_free = !self.may_land(|place| place >= count);
        if is_free {
            self.devices.truncate(count);
        }
        is_free
    }

    /// The devices, in the order of the row.
    pub fn disks(&self) -> impl ExactSizeIterator<Item = &Disk> {
        let disks: Vec<_> = self
            .devices_with_places()
            .map(|(_, device)| &device.disk)
            .collect();
        disks.into_iter()
    }

    /// The device of the volume in that place.
    pub fn disk(&self, place: usize) -> Option<&Disk> {
        self.device(place).map(|device| &device.disk)
    }

    /// Places of the devices on which trims free space.
    pub fn unmaps(&self) -> Places {
        let unmapping_devices = self.devices_with_places().filter(|(place, device)| {
            // All segments of the volume. The size is just an upper bound.
            let all = self.row.ranges(*place, BlockCount(u64::MAX / BLOCK_LEN));
            // For each segment, the offset in the row at which byte 0 of the device would lie. Trims are cut at
            // boundaries of the row, so they free a thin pool's chunks only if each such offset is aligned.
            let mut origins = all.scan(0, |before, range| {
                let origin = range.offset().0 - *before;
                *before += range.len().0;
                Some(ByteOffset(origin))
            });
            device.unmaps() && origins.all(|it| device.disk.unmapping().frees(it))
        });
        unmapping_devices.map(|(place, _)| place).collect()
    }

    /// Whether a device has refused to unmap since the last call. [`Self::unmaps`] already leaves it out.
    pub fn take_refusal(&mut self) -> bool {
        core::mem::take(&mut self.unmapping_refused)
    }

    /// Numbers of the block devices that free no space now but may do so later, for example once an LVM snapshot of
    /// them is removed.
    pub fn not_unmapping(&self) -> Vec<u64> {
        let number = |device: &Device| match device.disk.number() {
            DiskNumber::BlockDevice(number) if device.may_unmap_later() => Some(number),
            _ => None,
        };
        self.devices.iter().flatten().filter_map(number).collect()
    }

    /// Stores what [`unmapping::of_device`] has found for the block device with this number, and forgets its earlier
    /// refusals.
    pub fn note_unmapping(&mut self, number: u64, found: Unmapping) {
        for Device { disk, zeroing, .. } in self.devices.iter_mut().flatten() {
            if disk.number() == DiskNumber::BlockDevice(number) {
                disk.set_unmapping(found);
                *zeroing = Zeroing {
                    punch_refused: found == Unmapping::Nothing,
                    zero_refused: false,
                };
            }
        }
    }

    /// Whether none of the devices had a volatile cache when they were last checked.
    pub fn is_write_through(&self) -> bool {
        self.devices_with_places()
            .all(|(_, it)| it.disk.is_write_through)
    }

    /// Numbers of those devices that are block devices.
    pub fn block_devices(&self) -> impl Iterator<Item = u64> {
        self.devices_with_places()
            .filter_map(|(_, it)| match it.disk.number() {
                DiskNumber::BlockDevice(number) => Some(number),
                DiskNumber::File { .. } => None,
            })
    }

    /// Takes what [`super::write_cache::is_write_through`] has found for the block device with this number.
    pub fn note_write_through(&mut self, number: u64, found: bool) {
        for Device { disk, .. } in self.devices.iter_mut().flatten() {
            if disk.number() == DiskNumber::BlockDevice(number) {
                disk.is_write_through = found;
            }
        }
    }

    /// Place of the device that caused the newest failure of a command; `None`: no command has failed. If
    /// several pieces of the command failed, it is the device of the first one.
    pub fn failed(&self) -> Option<usize> {
        self.failed
    }

    /// Place of the device with the oldest operation in flight.
    pub fn slowest(&self) -> Option<usize> {
        let commands = self.commands.iter().flatten();
        let oldest = commands.min_by_key(|command| command.begun);
        oldest.map(|command| command.piece.place)
    }

    /// Whether zeroing a range of the volume at `place` is certainly faster than writing as many bytes: the
    /// filesystem makes the zeroes, and has never refused to. Always `false` for a block device: it may take
    /// longer over zeroes that stay allocated, and shows whether it can unmap only when asked.
    pub fn zeroes_are_fast(&self, place: usize, may_unmap: bool) -> bool {
        let Some(Device { disk, zeroing, .. }) = self.device(place) else {
            return false;
        };
        match disk.kind() {
            DiskKind::File if may_unmap => !zeroing.punch_refused,
            DiskKind::File => !zeroing.zero_refused,
            DiskKind::BlockDevice => false,
        }
    }

    /// Which of `len` bytes from `offset` on are known to be zeroes, on the block device at `place`: those that
    /// were zeroed since it was opened, and those that a survey has found. Returns at most `count_max` extents.
    pub fn known_extents(
        &self,
        place: usize,
        offset: u64,
        len: u64,
        count_max: usize,
    ) -> Vec<KnownExtent> {
        let device = self.device(place);
        device.map_or_else(Vec::new, |it| it.zeroed.extents(offset, len, count_max))
    }

    /// How far the survey of the device at `place` is; `None` if that is no thin volume.
    pub fn survey(&self, place: usize) -> Option<Survey> {
        let device = self.device(place)?;
        matches!(device.disk.unmapping(), Unmapping::Thin { .. }).then_some(device.survey)
    }

    /// Begins the survey `number` of the device at `place`. Its pool must be asked after this.
    pub fn begin_survey(&mut self, place: usize, number: u64, since: Instant) {
        if let Some(Some(device)) = self.devices.get_mut(place) {
            device.survey = Survey::UnderWay { number, since };
            device.zeroed.begin_survey();
        }
    }

    /// Ends the survey `number` if it belongs to one of this queue's devices, and then takes its result out of `holes`.
    /// A survey without a result has failed, and is due again at the time `again`.
    pub fn end_survey(&mut self, number: u64, holes: &mut Option<Holes>, again: Instant) {
        for device in self.devices.iter_mut().flatten() {
            if let Survey::UnderWay { number: own, since } = device.survey
                && own == number
            {
                let done = holes.is_some().then_some(Survey::Done { since });
                device.survey = done.unwrap_or(Survey::Due(again));
                device.zeroed.end_survey(holes.take());
            }
        }
    }

    /// Makes a new survey of the device at `place` due, if the last one began before `time`.
    pub fn expire_survey(&mut self, place: usize, time: Instant) {
        if let Some(Some(device)) = self.devices.get_mut(place)
            && matches!(device.survey, Survey::Done { since } if since < time)
        {
            device.survey = Survey::Due(Instant::ZERO);
        }
    }

    /// Whether a device is in a thin pool that does not zero new chunks.
    pub fn exposes_old_data(&self) -> bool {
        self.disks().any(Disk::exposes_old_data)
    }

    /// Commands begun and not ended: operations that may still land (R14).
    pub fn in_flight(&self) -> usize {
        self.commands.len() - self.free.len()
    }

    /// Begins a command; its result comes from [`Self::on_completion`], never from here.
    pub fn begin(&mut self, backend: &mut dyn Backend, op: OpId, command: DiskCommand) {
        self.begin_with(backend, op, command, false);
    }

    /// Like [`Self::begin`]. `durable`: if it is a write, it ends only when all of it is durable.
    pub fn begin_with(
        &mut self,
        backend: &mut dyn Backend,
        op: OpId,
        command: DiskCommand,
        durable: bool,
    ) {
        let whole = |place| Piece {
            place,
            of: PieceOwner::Whole(op),
        };
        let range = match &command {
            DiskCommand::Read(range)
            | DiskCommand::Write { range, .. }
            | DiskCommand::Zeroes { range, .. } => *range,
            DiskCommand::FindHoles { range, since } => {
                return self.begin_search(backend, op, *range, *since);
            }
            DiskCommand::Flush if self.devices.len() == 1 => {
                return self.begin_piece(backend, whole(0), command, durable);
            }
            DiskCommand::Flush => {
                let index = self.begin_split(op, true, self.devices_with_places().count(), None);
                let of = PieceOwner::Split { index, at: 0 };
                for place in 0..self.devices.len() {
                    if self.device(place).is_some() {
                        self.begin_piece(backend, Piece { place, of }, DiskCommand::Flush, durable);
                    }
                }
                return;
            }
        };
        let first = self.row.locate(range).next();
        match first.map(|it| (it.place, it.on_disk)) {
            Some((place, Some(own))) if own.count() == range.count() => {
                self.begin_piece(backend, whole(place), in_device(command, own), durable);
            }
            Some(_) => self.begin_pieces(backend, op, range, &command, durable),
            // An empty range; the engine makes no such command.
            None => self.begin_piece(backend, whole(0), command, durable),
        }
    }

    /// Begins to search the first segment of `range` for holes.
    fn begin_search(
        &mut self,
        backend: &mut dyn Backend,
        op: OpId,
        range: BlockRange,
        since: Instant,
    ) {
        let first = self.row.locate(range).next();
        let range = first.as_ref().map_or(range, |it| it.in_row);
        let on_disk = self.on_disk(range);
        let piece = Piece {
            // The first volume is never removed.
            place: on_disk.map_or(0, |(place, _)| place),
            of: PieceOwner::Whole(op),
        };
        let disk = &self.device_of(piece).disk;
        let file = disk.file().clone();
        let search = match on_disk.filter(|_| disk.reports_holes) {
            Some((_, offset)) => Op::FindExtents {
                file,
                offset,
                len: range.len().0,
                count_max: EXTENTS_MAX,
                data_step: Some(DATA_STEP),
                found: Vec::new(),
            },
            // This disk has no filesystem that can be asked, so `end_search` uses the survey, if any. Results are
            // reported only from completions, so a read of length 0, which touches no disk, provides one.
            None => Op::Read {
                file,
                offset: 0,
                buf: self.pool.take(0),
            },
        };
        self.submit(backend, piece, Stage::Search { range, since }, search);
    }

    /// The place of the device on which `range` begins, and its offset there; `None` in a removed volume.
    fn on_disk(&self, range: BlockRange) -> Option<(usize, u64)> {
        let first = self.row.locate(range).next()?;
        Some((first.place, first.on_disk?.offset().0))
    }

    /// The holes that a search has found: the filesystem's extents, or those of a survey that began at `time` or later.
    /// Extents that were found before an error are as good as any.
    fn end_search(&self, range: BlockRange, time: Instant, search: Op) -> HoleMap {
        let is_surveyed =
            |place| matches!(self.survey(place), Some(Survey::Done { since }) if since >= time);
        let is_awaited = |place| matches!(self.survey(place), Some(Survey::UnderWay { .. }));
        let extents = match (search, self.on_disk(range)) {
            (Op::FindExtents { found, .. }, _) => found,
            (_, Some((place, offset))) if is_surveyed(place) => {
                let mut known = self.known_extents(place, offset, range.len().0, EXTENTS_MAX);
                // Zeroes that the pool has not confirmed may be older than `time`.
                known.iter_mut().for_each(|it| it.is_zero = it.is_unmapped);
                known
            }
            (_, Some((place, _))) if is_awaited(place) => vec![KnownExtent {
                len: AWAITING_STEP,
                is_zero: false,
                is_unmapped: false,
            }],
            _ => Vec::new(),
        };
        hole_search::map_of(range, &extents)
    }

    /// Begins a command that crosses from one segment into the next, or lies in a removed volume.
    fn begin_pieces(
        &mut self,
        backend: &mut dyn Backend,
        op: OpId,
        range: BlockRange,
        command: &DiskCommand,
        durable: bool,
    ) {
        let pieces: Vec<_> = self.row.locate(range).collect();
        let read = matches!(command, DiskCommand::Read(_));
        let read = read.then(|| self.pool.take(as_len(range.len().0)));
        let index = self.begin_split(op, false, pieces.len(), read);
        let mut at = 0;
        for piece in pieces {
            let end = at + as_len(piece.in_row.len().0);
            let (place, Some(range)) = (piece.place, piece.on_disk) else {
                self.begin_hole(backend, index, at..end);
                at = end;
                continue;
            };
            let command = match command {
                DiskCommand::Write { payload, .. } => DiskCommand::Write {
                    range,
                    payload: payload.slice(at, end),
                },
                other => in_device(other.clone(), range),
            };
            let of = PieceOwner::Split { index, at };
            self.begin_piece(backend, Piece { place, of }, command, durable);
            at = end;
        }
    }

    /// Begins the piece of the command `index` that lies in a removed volume: a read gets zeroes for these `bytes`, and
    /// a write is dropped.
    fn begin_hole(&mut self, backend: &mut dyn Backend, index: usize, bytes: Range<usize>) {
        let of = PieceOwner::Split {
            index,
            at: bytes.start,
        };
        if let Some(read) = self.split[index].as_mut().and_then(|it| it.read.as_mut()) {
            read.as_mut()[bytes].fill(0);
        }
        // Results are reported only from completions, so a read of length 0, which touches no disk, provides one. It
        // goes to the first volume, which is never removed.
        let piece = Piece { place: 0, of };
        let nothing = Op::Read {
            file: self.device_of(piece).disk.file().clone(),
            offset: 0,
            buf: self.pool.take(0),
        };
        self.submit(backend, piece, Stage::Only { len: 0 }, nothing);
    }

    fn begin_split(
        &mut self,
        op: OpId,
        flushes: bool,
        left: usize,
        read: Option<AlignedBuf>,
    ) -> usize {
        let split = Some(Split {
            op: Some(op),
            flushes,
            left,
            result: Ok(()),
            failed: None,
            read,
        });
        match self.split.iter().position(Option::is_none) {
            Some(free) => {
                self.split[free] = split;
                free
            }
            None => {
                self.split.push(split);
                self.split.len() - 1
            }
        }
    }

    /// Begins the part of a command that belongs to one device, with ranges counted from the start of that device.
    fn begin_piece(
        &mut self,
        backend: &mut dyn Backend,
        piece: Piece,
        command: DiskCommand,
        durable: bool,
    ) {
        let file = self.device_of(piece).disk.file().clone();
        match command {
            DiskCommand::Read(range) => {
                let len = as_len(range.len().0);
                let buf = self.pool.take(len);
                let read = Op::Read {
                    file,
                    offset: range.offset().0,
                    buf,
                };
                self.submit(backend, piece, Stage::Only { len }, read);
            }
            DiskCommand::Write { range, payload } => {
                let len = payload.len();
                debug_assert_eq!(len as u64, range.len().0, "a payload covers its range");
                self.device_of(piece).zeroed.forget(range);
                let payload = aligned(&self.pool, payload);
                let offset = range.offset().0;
                let write = Op::Write {
                    file,
                    offset,
                    payload,
                    durable,
                };
                self.submit(backend, piece, Stage::Only { len }, write);
            }
            DiskCommand::Zeroes { range, may_unmap } => {
                let mode = if may_unmap {
                    ZeroMode::Punch
                } else {
                    ZeroMode::Zero
                };
                self.device_of(piece).zeroed.forget(range);
                self.begin_zeroes(backend, piece, range, mode);
            }
            DiskCommand::Flush => {
                self.submit(backend, piece, Stage::Only { len: 0 }, Op::Sync { file });
            }
            DiskCommand::FindHoles { .. } => unreachable!("a search is not split into pieces"),
        }
    }

    /// Takes the completion of one of this queue's operations; returns `Some` if that ended a command.
    pub fn on_completion(
        &mut self,
        backend: &mut dyn Backend,
        completion: Completion,
    ) -> Option<(OpId, DiskResult)> {
        let index = u32::try_from(completion.token.0 - self.base.0).ok()?;
        let command = self.commands.get_mut(index as usize)?.take()?;
        self.free.push(index);
        let Command { piece, stage, .. } = command;
        if let (Stage::Search { range, since }, PieceOwner::Whole(op)) = (stage, piece.of) {
            let holes = self.end_search(range, since, completion.op);
            return Some((op, Ok(DiskReply::Holes(holes))));
        }
        let result = completion.count();
        if let Op::Write {
            offset, payload, ..
        } = &completion.op
        {
            self.device_of(piece)
                .zeroed
                .forget_bytes(*offset, payload.len());
        }
        if let (Stage::Zero { range, mode, .. }, Ok(_)) = (stage, result) {
            // The engine never has two commands on one block in flight, so nothing was written there meanwhile.
            self.device_of(piece).note_zeroes(range, mode);
        }
        match (stage, result) {
            (Stage::Zero { range, mode }, Err(errno)) if falls_back(errno) => {
                match mode {
                    ZeroMode::Punch | ZeroMode::Discard => {
                        self.device_of(piece).zeroing.punch_refused = true;
                        self.unmapping_refused = true;
                    }
                    ZeroMode::Zero => self.device_of(piece).zeroing.zero_refused = true,
                }
                self.begin_zeroes(backend, piece, range, mode);
                None
            }
            (Stage::WriteZeroes { at, end, len }, Ok(count)) if count as u64 == len && at < end => {
                self.write_zeroes(backend, piece, at, end);
                None
            }
            (_, Err(errno)) => {
                let errno = match completion.op {
                    Op::Sync { .. } => of_flush(errno),
                    _ => errno,
                };
                self.end_piece(piece, Err(disk_error(errno)))
            }
            (stage, Ok(count)) => {
                let result = stage.check(count).map(|()| completion.op);
                self.end_piece(piece, result)
            }
        }
    }

    fn end_piece(
        &mut self,
        piece: Piece,
        result: Result<Op, DiskError>,
    ) -> Option<(OpId, DiskResult)> {
        let Piece { place, of } = piece;
        let (index, at) = match of {
            PieceOwner::Whole(op) => {
                if result.is_err() {
                    self.failed = Some(place);
                }
                return Some((op, result.map(reply)));
            }
            PieceOwner::Split { index, at } => (index, at),
        };
        let split = self.split.get_mut(index)?.as_mut()?;
        match (result, &mut split.read) {
            (Ok(Op::Read { buf, .. }), Some(read)) => {
                let len = buf.len();
                read.as_mut()[at..at + len].copy_from_slice(buf.as_ref());
            }
            (Ok(_), _) => {}
            // The first failed piece gives the error. But what may still land ends only with its last piece (R14).
            (Err(error), _) => {
                split.failed.get_or_insert(place);
                split.result = split.result.and(Err(error));
            }
        }
        split.left -= 1;
        let is_over = split.left == 0;
        let is_failed_flush = split.flushes && split.result.is_err();
        if !is_over && !is_failed_flush {
            return None;
        }
        let (op, read) = (split.op.take(), split.read.take());
        let (result, failed) = (split.result, split.failed);
        if is_over {
            self.split[index] = None;
        }
        let op = op?;
        self.failed = failed.or(self.failed);
        let reply = match read {
            Some(read) => DiskReply::Data(read.freeze()),
            None => DiskReply::Done,
        };
        Some((op, result.map(|()| reply)))
    }

    fn begin_zeroes(
        &mut self,
        backend: &mut dyn Backend,
        piece: Piece,
        range: BlockRange,
        mode: ZeroMode,
    ) {
        let Device { disk, zeroing, .. } = self.device_of(piece);
        let mode = match mode {
            ZeroMode::Punch if !zeroing.punch_refused => disk.unmapping().mode(),
            _ if !zeroing.zero_refused => ZeroMode::Zero,
            _ => {
                let at = range.offset().0;
                return self.write_zeroes(backend, piece, at, at + range.len().0);
            }
        };
        let zero = Op::Zero {
            file: disk.file().clone(),
            offset: range.offset().0,
            len: range.len().0,
            mode,
        };
        self.submit(backend, piece, Stage::Zero { range, mode }, zero);
    }

    fn write_zeroes(&mut self, backend: &mut dyn Backend, piece: Piece, at: u64, end: u64) {
        let len = (end - at).min(ZEROES_LEN_MAX);
        let zeroes = self.zeroes.get_or_insert_with(|| {
            let mut buffer = self.pool.take(as_len(ZEROES_LEN_MAX));
            buffer.as_mut().fill(0);
            buffer.freeze()
        });
        let payload = zeroes.slice(0, as_len(len));
        let file = self.device_of(piece).disk.file().clone();
        let write = Op::Write {
            file,
            offset: at,
            payload,
            durable: false,
        };
        let stage = Stage::WriteZeroes {
            at: at + len,
            end,
            len,
        };
        self.submit(backend, piece, stage, write);
    }

    fn submit(&mut self, backend: &mut dyn Backend, piece: Piece, stage: Stage, operation: Op) {
        let index = self.free.pop().unwrap_or_else(|| {
            assert!(
                self.commands.len() < Self::COMMANDS_MAX,
                "{} commands on one replica",
                self.commands.len()
            );
            self.commands.push(None);
            u32::try_from(self.commands.len() - 1).expect("the engine bounds its operations")
        });
        self.begun += 1;
        self.commands[index as usize] = Some(Command {
            piece,
            stage,
            begun: self.begun,
        });
        backend.submit(Token(self.base.0 + u64::from(index)), operation);
    }
}

impl Stage {
    fn check(self, count: usize) -> Result<(), DiskError> {
        let complete = match self {
            Self::Only { len } => count == len,
            Self::WriteZeroes { len, .. } => count as u64 == len,
            Self::Zero { .. } | Self::Search { .. } => true,
        };
        complete.then_some(()).ok_or(DiskError::Short)
    }
}

/// The command with its range counted from the start of the one device that it touches.
fn in_device(command: DiskCommand, range: BlockRange) -> DiskCommand {
    match command {
        DiskCommand::Read(_) => DiskCommand::Read(range),
        DiskCommand::Write { payload, .. } => DiskCommand::Write { range, payload },
        DiskCommand::Zeroes { may_unmap, .. } => DiskCommand::Zeroes { range, may_unmap },
        DiskCommand::FindHoles { .. } | DiskCommand::Flush => command,
    }
}

fn reply(op: Op) -> DiskReply {
    match op {
        Op::Read { buf, .. } => DiskReply::Data(buf.freeze()),
        _ => DiskReply::Done,
    }
}

/// Whether an error only means that one way to make zeroes is not supported, so that the next way can be tried.
fn falls_back(errno: nix::errno::Errno) -> bool {
    use nix::errno::Errno;
    matches!(
        errno,
        Errno::EOPNOTSUPP | Errno::ENOSYS | Errno::EINVAL | Errno::ENODEV
    )
}

/// The payload in memory that is aligned for O_DIRECT, copied if necessary.
pub(super) fn aligned(pool: &BufferPool, payload: Payload) -> Payload {
    if (payload.as_ptr() as usize).is_multiple_of(BUFFER_ALIGN) {
        payload
    } else {
        pool.copy_of(&payload)
    }
}

pub(super) fn as_len(len: u64) -> usize {
    usize::try_from(len).expect("twinblk runs on 64-bit machines only")
}
