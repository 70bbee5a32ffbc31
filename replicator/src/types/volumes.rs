//! Maps the volumes of a resource into one address space of blocks, the *row*.
//!
//! A resource has one replication engine and one stream to the peer, however many volumes it has. The engine sees only
//! the row (docs/dev/design.md#volumes). So all volumes share one write order, and none can be served without the
//! others. Volumes are told apart only where guests' requests arrive and where disk operations begin.
//!
//! The row is a table of segments that only grows at its end (docs/dev/design.md#growing-adding-and-removing). A
//! segment begins a volume, continues one, or is a tombstone, which removes one. The last segment is open-ended.
//!
//! Invariant: a block of the row always maps to the same block of the same disk, so no bit of the dirty bitmap ever
//! moves. The *view*, the cluster's agreed record of the resource, holds the row's total size. Only segments that start
//! below that size are in effect, so both nodes change their volumes in one agreed step.

use core::fmt::Write as _;

use super::ids::{ResourceId, VolumeId};
use super::places::Places;
use super::units::{BlockCount, BlockIndex, BlockRange, ByteOffset};

/// A volume's position among all that its row ever had. The engine, its I/O thread and the metadata use it.
///
/// Of the volumes 0, 1 and 5, after 1 was removed, the last has the [`VolumeId`] 5, the place 2
/// and the [`DiskIndex`] 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumePlace(pub usize);

/// A volume's position among those that have disks. Configuration and status count like this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiskIndex(pub usize);

/// An entry of a row's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Segment {
    /// The volume that gets its blocks, or is removed by it.
    pub volume: VolumeId,
    /// Its first block in the row.
    pub start: BlockIndex,
    /// It has [a fixed length](VolumeRow::TOMBSTONE) and no data, and removes its volume.
    pub is_tombstone: bool,
}

/// A segment, with what follows from those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct MappedSegment {
    segment: Segment,
    place: usize,
    /// Blocks that its volume has in earlier segments; 0 for a tombstone.
    offset: u64,
}

/// The part of a range that is in one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowPiece {
    /// Place of the segment's volume.
    pub place: usize,
    /// Its blocks in the row.
    pub in_row: BlockRange,
    /// Its blocks on the volume's disk; `None` for a hole, which reads as zeroes and ignores writes.
    pub on_disk: Option<BlockRange>,
}

/// The volumes of a resource, and where their blocks are. A volume's *place* is its index among all that the row ever
/// had, so it stays when another one is removed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VolumeRow {
    /// The first block of each volume, by place. Never empty. The first volume starts at 0; numbers and starts ascend.
    volumes: Vec<(VolumeId, BlockIndex)>,
    segments: Vec<MappedSegment>,
    /// The volumes whose disks have left the configuration. A volume may lack its disk only once a view includes its
    /// tombstone: see [`Self::up_to`].
    released: Places,
}

impl VolumeRow {
    /// Greatest number of volumes of a resource: one flush of the resource waits for the disk of each.
    pub const VOLUMES_MAX: usize = 16;
    /// Greatest number of segments that continue or remove a volume: they fill a sector of the superblock.
    pub const CHANGES_MAX: usize = 48;
    /// Length of a tombstone: one extent, so that later segments stay aligned with the chunks of thin pools.
    pub const TOMBSTONE: BlockCount = BlockCount(1024);

    /// The row of a resource with one volume.
    pub fn only(volume: VolumeId) -> Self {
        let mut row = Self::empty();
        row.push(Segment {
            volume,
            start: BlockIndex(0),
            is_tombstone: false,
        });
        row
    }

    fn empty() -> Self {
        Self {
            volumes: Vec::new(),
            segments: Vec::new(),
            released: Places::default(),
        }
    }

    fn push(&mut self, segment: Segment) {
        let place = self.place(segment.volume).unwrap_or_else(|| {
            self.volumes.push((segment.volume, segment.start));
            self.volumes.len() - 1
        });
        let offset = match segment.is_tombstone {
            true => 0,
            false => self.mapped_blocks(place, BlockCount(segment.start.0)).0,
        };
        self.segments.push(MappedSegment {
            segment,
            place,
            offset,
        });
    }

    /// Whether `next` is a valid further segment. It must start after the last one, exactly at its end if that is a
    /// tombstone. A new volume needs the highest number so far. A known volume must not be removed already, and the
    /// first volume can never be removed.
    fn may_append(&self, next: Segment) -> bool {
        let Some(last) = self.segments.last().map(|it| it.segment) else {
            return next.start == BlockIndex(0) && !next.is_tombstone;
        };
        let follows = match last.is_tombstone {
            true => last.start.0.checked_add(Self::TOMBSTONE.0) == Some(next.start.0),
            false => last.start < next.start,
        };
        let fits = match self.place(next.volume) {
            None => {
                let is_greatest = self.ids().all(|it| it < next.volume);
                !next.is_tombstone && is_greatest && self.count() < Self::VOLUMES_MAX
            }
            Some(place) => {
                let is_allowed = match next.is_tombstone {
                    true => place > 0,
                    // The last segment grows instead.
                    false => last.volume != next.volume,
                };
                let has_room = self.segments.len() - self.count() < Self::CHANGES_MAX;
                is_allowed && has_room && self.tombstone(place).is_none()
            }
        };
        follows && fits
    }

    /// Makes a row from its table, with a disk for each volume. `None` if that is not a valid row.
    pub fn from_segments(segments: impl IntoIterator<Item = Segment>) -> Option<Self> {
        let row = segments.into_iter().try_fold(Self::empty(), Self::then)?;
        (row.count() > 0).then_some(row)
    }

    /// Appends a segment. Returns `None` if it is no valid successor of the last one, or if the table is full.
    #[must_use]
    pub fn then(mut self, next: Segment) -> Option<Self> {
        self.may_append(next).then(|| {
            self.push(next);
            self
        })
    }

    /// The row without the disk of the volume at `place`. `None` if that has no tombstone.
    #[must_use]
    pub fn without_disk(mut self, place: usize) -> Option<Self> {
        self.tombstone(place)?;
        self.released = Places::from_bits(self.released.bits() | 1 << place);
        Some(self)
    }

    /// Makes a row from volumes in the order of their numbers, each with its size. The size of the last one is
    /// ignored. `None` if there are no volumes or too many, if they are not in order, or if one before the last
    /// is empty.
    pub fn new(sizes: &[(VolumeId, BlockCount)]) -> Option<Self> {
        if sizes.is_empty() || sizes.len() > Self::VOLUMES_MAX {
            return None;
        }
        let ascending = sizes.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let before_last = &sizes[..sizes.len() - 1];
        if !ascending || before_last.iter().any(|(_, size)| size.0 == 0) {
            return None;
        }
        let mut start = Some(0_u64);
        let volumes = sizes.iter().map(|(volume, size)| {
            let own = start?;
            start = own.checked_add(size.0);
            Some((*volume, BlockIndex(own)))
        });
        Self::from_starts(volumes.collect::<Option<_>>()?)
    }

    /// Makes a row of volumes with one segment each, from numbers and starts. `None` if they are not a valid row.
    pub fn from_starts(volumes: Vec<(VolumeId, BlockIndex)>) -> Option<Self> {
        let segments = volumes.into_iter().map(|(volume, start)| Segment {
            volume,
            start,
            is_tombstone: false,
        });
        Self::from_segments(segments).filter(Self::is_plain)
    }

    /// Number and first block of each volume, in order.
    pub fn starts(&self) -> &[(VolumeId, BlockIndex)] {
        &self.volumes
    }

    /// The table.
    pub fn segments(&self) -> impl ExactSizeIterator<Item = Segment> + '_ {
        self.segments.iter().map(|it| it.segment)
    }

    /// Whether each volume is one segment, and none is removed. Earlier versions know only such rows.
    pub fn is_plain(&self) -> bool {
        self.segments.len() == self.volumes.len()
    }

    /// The row as it is in effect in a view of `total` blocks: without the segments that start at or beyond that size.
    /// The first segment always stays.
    ///
    /// If that view has removed a volume, the result does not record whether its disk is still configured, so two nodes
    /// that differ only in this get equal rows. A missing disk of any other volume stays recorded. Such a row then
    /// differs from every row in the metadata or on the peer, and so is refused.
    pub fn up_to(&self, total: BlockCount) -> Self {
        let count = self
            .segments
            .partition_point(|it| it.segment.start.0 < total.0);
        self.first_segments(count.max(1))
    }

    /// The row with only its first `count` segments. A missing disk stays recorded only if these do not remove its
    /// volume.
    fn first_segments(&self, count: usize) -> Self {
        let mut row = Self::empty();
        self.segments().take(count).for_each(|it| row.push(it));
        let lacks = |place: &usize| self.released.has(*place) && row.tombstone(*place).is_none();
        let released = (0..row.count()).filter(lacks).collect();
        Self { released, ..row }
    }

    /// Whether each volume that a view of `total` blocks has not removed has its disk.
    pub fn has_disks_for(&self, total: BlockCount) -> bool {
        self.up_to(total).released == Places::default()
    }

    /// The segments that a view of `total` blocks does not have yet.
    pub fn waiting(&self, total: BlockCount) -> impl Iterator<Item = Segment> + '_ {
        self.segments().filter(move |it| it.start.0 >= total.0)
    }

    /// Whether the first segment that waits to join starts exactly at `total` blocks; true if none waits. If
    /// not, the configuration gives the volume before it a larger size than it has.
    pub fn next_segment_starts_at(&self, total: BlockCount) -> bool {
        self.waiting(total)
            .next()
            .is_none_or(|it| it.start.0 == total.0)
    }

    /// The row with only its first segment, with the first two, and so on: every row that the resource can have
    /// had before further segments joined.
    pub fn beginnings(&self) -> impl Iterator<Item = Self> + '_ {
        (1..=self.segments.len()).map(|count| self.first_segments(count))
    }

    /// Number of volumes, including removed ones.
    pub fn count(&self) -> usize {
        self.volumes.len()
    }

    /// Whether there is more than one volume.
    pub fn is_several(&self) -> bool {
        self.volumes.len() > 1
    }

    /// Number of the first volume.
    pub fn first(&self) -> VolumeId {
        self.volumes[0].0
    }

    /// Numbers of all volumes, in order.
    pub fn ids(&self) -> impl Iterator<Item = VolumeId> {
        self.volumes.iter().map(|(volume, _)| *volume)
    }

    /// Place of a volume.
    pub fn place(&self, volume: VolumeId) -> Option<usize> {
        self.ids().position(|it| it == volume)
    }

    /// Places of the volumes that have disks, in the order in which the configuration lists them.
    pub fn disk_places(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.count()).filter(|place| !self.released.has(*place))
    }

    /// Numbers of the volumes that have disks.
    pub fn disk_ids(&self) -> impl Iterator<Item = VolumeId> + '_ {
        self.disk_places().map(|place| self.volumes[place].0)
    }

    /// Index of the volume at `place` among [those with disks](Self::disk_places).
    pub fn disk_index(&self, place: usize) -> Option<usize> {
        self.disk_places().position(|it| it == place)
    }

    /// The disk of a volume; `None` if it has none.
    pub fn index_of(&self, volume: VolumeId) -> Option<DiskIndex> {
        self.disk_ids().position(|id| id == volume).map(DiskIndex)
    }

    /// The disk of the volume at `place`; `None` if it has none.
    pub fn index_at(&self, place: VolumePlace) -> Option<DiskIndex> {
        self.disk_index(place.0).map(DiskIndex)
    }

    /// The place of a disk's volume.
    pub fn place_at(&self, index: DiskIndex) -> Option<VolumePlace> {
        self.disk_places().nth(index.0).map(VolumePlace)
    }

    /// Turns a list with an item for each disk into one with an item for each place.
    pub fn by_place<T: Default>(&self, of_disks: Vec<T>) -> Vec<T> {
        let mut all = Vec::new();
        for (place, item) in self.disk_places().zip(of_disks) {
            all.resize_with(place, T::default);
            all.push(item);
        }
        all
    }

    /// The first block of the tombstone of the volume at `place`.
    pub fn tombstone(&self, place: usize) -> Option<BlockIndex> {
        let mut own = self.segments.iter().filter(|it| it.place == place);
        own.find(|it| it.segment.is_tombstone)
            .map(|it| it.segment.start)
    }

    /// Places of the volumes whose tombstones start in `range`.
    pub fn removed_by(&self, range: BlockRange) -> impl Iterator<Item = usize> + '_ {
        let is_within =
            move |it: &&MappedSegment| (range.start()..range.end()).contains(&it.segment.start);
        let within = self.segments.iter().filter(is_within);
        within
            .filter(|it| it.segment.is_tombstone)
            .map(|it| it.place)
    }

    fn last(&self) -> MappedSegment {
        self.segments[self.segments.len() - 1]
    }

    /// The first block of the last segment.
    pub fn last_start(&self) -> BlockIndex {
        self.last().segment.start
    }

    /// Place of the volume that grows with the row: that of the last segment, unless that is a tombstone.
    pub fn growing(&self) -> Option<usize> {
        Some(self.last())
            .filter(|it| !it.segment.is_tombstone)
            .map(|it| it.place)
    }

    /// Blocks before the last segment that do not belong to [the volume that grows](Self::growing).
    pub fn blocks_beside_growing_volume(&self) -> BlockCount {
        BlockCount(self.last_start().0 - self.last().offset)
    }

    /// How far the row reaches if the volume that grows has `own` blocks; at least to the start of the last segment.
    pub fn end_with_growing_size(&self, own: BlockCount) -> BlockCount {
        let last = self.last();
        let more = match last.segment.is_tombstone {
            true => Self::TOMBSTONE.0,
            false => own.0.saturating_sub(last.offset),
        };
        BlockCount(last.segment.start.0.saturating_add(more))
    }

    /// Blocks that are on no disk.
    pub fn hole_blocks(&self) -> BlockCount {
        let all = BlockRange::new(BlockIndex(0), self.end_with_growing_size(BlockCount(0)));
        let holes = self.locate(all).filter(|it| it.on_disk.is_none());
        BlockCount(holes.map(|it| it.in_row.count().0).sum())
    }

    /// Place (index) of the last volume.
    pub fn last_place(&self) -> usize {
        self.volumes.len() - 1
    }

    /// The first block of the volume at `place`.
    ///
    /// # Panics
    /// If there is no such place.
    pub fn start(&self, place: usize) -> BlockIndex {
        self.volumes[place].1
    }

    /// Where the volume at `place` starts, in bytes.
    ///
    /// # Panics
    /// If there is no such place.
    pub fn offset(&self, place: usize) -> ByteOffset {
        ByteOffset(BlockCount(self.start(place).0).bytes().0)
    }

    /// Blocks of the first segment of the volume at `place` if the row has `total` blocks; empty if the volume starts
    /// at or beyond them.
    ///
    /// # Panics
    /// If there is no such place.
    pub fn blocks(&self, place: usize, total: BlockCount) -> BlockRange {
        let none = BlockRange::new(self.start(place), BlockCount(0));
        self.ranges(place, total).next().unwrap_or(none)
    }

    /// The blocks of the row that are those of the volume at `place`, in its order, if the row has `total` blocks.
    pub fn ranges(&self, place: usize, total: BlockCount) -> impl Iterator<Item = BlockRange> + '_ {
        let all = self.segments.iter().enumerate();
        let own = all.filter(move |(_, it)| it.place == place && !it.segment.is_tombstone);
        own.map_while(move |(nr, it)| {
            let end = BlockIndex(self.end_of(nr).0.min(total.0));
            (it.segment.start < end).then(|| BlockRange::between(it.segment.start, end))
        })
    }

    /// The end of segment `nr`. The last segment is open-ended, so its end is `u64::MAX`.
    fn end_of(&self, nr: usize) -> BlockIndex {
        let next = self.segments.get(nr + 1);
        next.map_or(BlockIndex(u64::MAX), |it| it.segment.start)
    }

    /// Blocks that the volume at `place` has among the first `total`, even if it is removed.
    pub fn mapped_blocks(&self, place: usize, total: BlockCount) -> BlockCount {
        BlockCount(self.ranges(place, total).map(|it| it.count().0).sum())
    }

    /// Size of the volume at `place` in a view of `total` blocks; 0 if it has not joined, or is removed.
    pub fn size_of(&self, place: usize, total: BlockCount) -> BlockCount {
        match self.tombstone(place).is_some_and(|it| it.0 < total.0) {
            true => BlockCount(0),
            false => self.mapped_blocks(place, total),
        }
    }

    fn segment_at(&self, block: BlockIndex) -> usize {
        let behind = self
            .segments
            .partition_point(|it| it.segment.start <= block);
        behind.saturating_sub(1)
    }

    /// Place of the volume whose segment contains `block`.
    pub fn place_of(&self, block: BlockIndex) -> usize {
        self.segments[self.segment_at(block)].place
    }

    /// Whether `block` is on no disk.
    pub fn is_hole(&self, block: BlockIndex) -> bool {
        let it = self.segments[self.segment_at(block)];
        it.segment.is_tombstone || self.released.has(it.place)
    }

    /// Splits a range at the edges of segments.
    pub fn locate(&self, range: BlockRange) -> impl Iterator<Item = RowPiece> + '_ {
        let mut at = range.start();
        core::iter::from_fn(move || {
            if at >= range.end() {
                return None;
            }
            let nr = self.segment_at(at);
            let MappedSegment {
                segment,
                place,
                offset,
            } = self.segments[nr];
            let in_row = BlockRange::between(at, self.end_of(nr).min(range.end()));
            let first = BlockIndex(at.0 - segment.start.0 + offset);
            let has_disk = !segment.is_tombstone && !self.released.has(place);
            at = in_row.end();
            Some(RowPiece {
                place,
                in_row,
                on_disk: has_disk.then(|| BlockRange::new(first, in_row.count())),
            })
        })
    }

    /// The pieces of a range that are on disks: the place of each volume, and the blocks counted from that volume's
    /// start.
    pub fn pieces(&self, range: BlockRange) -> impl Iterator<Item = (usize, BlockRange)> + '_ {
        self.locate(range)
            .filter_map(|it| Some((it.place, it.on_disk?)))
    }

    /// The id by which replicas with these volumes know the resource, on disk and between nodes. With one
    /// volume it is the resource's own id. Otherwise it also depends on the table: a replica made for another one
    /// counts as another resource's, so its blocks are never mistaken for these.
    pub fn identity(&self, resource: ResourceId) -> ResourceId {
        if !self.is_several() {
            return resource;
        }
        // The table is spelled out as a string and hashed like a resource's name. No real name has this form.
        let mut name = format!("{:016x}", resource.0);
        for it in &self.segments {
            let lacks_disk = self.released.has(it.place) && self.tombstone(it.place).is_none();
            let sign = match () {
                () if it.segment.is_tombstone => "-",
                () if lacks_disk => "?",
                () => "",
            };
            // Writing to a string does not fail.
            _ = write!(
                name,
                "/{sign}{}@{}",
                it.segment.volume.0, it.segment.start.0
            );
        }
        ResourceId::of_name(&name)
    }

    /// A checksum by which two nodes see whether they mean the same volumes; never 0.
    pub fn check(&self, resource: ResourceId) -> u32 {
        let [a, b, c, d, ..] = self.identity(resource).0.to_le_bytes();
        u32::from_le_bytes([a, b, c, d]).max(1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn row(sizes: &[u64]) -> VolumeRow {
        let sizes: Vec<_> = (0..)
            .zip(sizes)
            .map(|(nr, size)| (VolumeId(nr), BlockCount(*size)))
            .collect();
        VolumeRow::new(&sizes).unwrap()
    }

    #[test]
    fn one_volume_has_the_resources_own_id_and_others_have_none_in_common() {
        let resource = ResourceId::of_name("vm-db");
        let named = |sizes: &[u64]| row(sizes).identity(resource);
        assert_eq!(VolumeRow::only(VolumeId(0)).identity(resource), resource);
        assert_eq!(named(&[7]), resource);
        assert_eq!(named(&[7, 5]), named(&[7, 9]), "the last may grow");
        // This id is on disks and in messages, so it must never change for the same volumes.
        assert_eq!(named(&[7, 5]), ResourceId(0x1393_bfae_2f1a_9879));
        let mut all = [&[7][..], &[7, 5], &[8, 5], &[7, 5, 1], &[7, 6, 1]].map(named);
        all.sort_unstable();
        assert!(all.windows(2).all(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn a_row_that_makes_no_sense_is_none() {
        let of = |sizes: &[(u16, u64)]| {
            let sizes: Vec<_> = sizes
                .iter()
                .map(|(nr, size)| (VolumeId(*nr), BlockCount(*size)))
                .collect();
            VolumeRow::new(&sizes)
        };
        assert!(of(&[]).is_none());
        assert!(of(&[(0, 4), (0, 4)]).is_none(), "a number twice");
        assert!(of(&[(1, 4), (0, 4)]).is_none(), "not in order");
        assert!(of(&[(0, 0), (1, 4)]).is_none(), "an empty one");
        assert!(of(&[(0, u64::MAX), (1, 4), (2, 1)]).is_none(), "too long");
        assert!(
            of(&[(0, 4), (7, 0)]).is_some(),
            "the last one's does not count"
        );
        let many: Vec<_> = (0..17).map(|nr| (nr, 1)).collect();
        assert!(of(&many).is_none() && of(&many[..16]).is_some());
    }

    #[test]
    fn how_far_it_reaches_says_which_volumes_it_has() {
        let row = row(&[4, 3, 9]);
        assert!(row.blocks(1, BlockCount(2)).is_empty());
        assert_eq!(row.blocks(0, BlockCount(2)).count(), BlockCount(2));
        let count = |total| row.up_to(BlockCount(total)).count();
        assert_eq!([0, 4, 5, 7, 8, 99].map(count), [1, 1, 2, 2, 3, 3]);
        let beginnings: Vec<_> = row.beginnings().collect();
        assert_eq!(beginnings[1], row.up_to(BlockCount(7)));
        assert_eq!(beginnings.last(), Some(&row));
    }

    #[test]
    fn starts_that_are_no_row_are_refused() {
        let of = |starts: &[(u16, u64)]| {
            let starts = starts.iter();
            VolumeRow::from_starts(
                starts
                    .map(|(nr, at)| (VolumeId(*nr), BlockIndex(*at)))
                    .collect(),
            )
        };
        assert!(of(&[]).is_none());
        assert!(of(&[(0, 1)]).is_none(), "nothing before the first");
        assert!(of(&[(0, 0), (1, 0)]).is_none(), "an empty one");
        assert!(of(&[(1, 0), (0, 4)]).is_none(), "not in order");
        assert_eq!(of(&[(0, 0), (1, 4)]), Some(row(&[4, 1])));
        assert_eq!(
            of(row(&[4, 1])
                .starts()
                .iter()
                .map(|(a, b)| (a.0, b.0))
                .collect::<Vec<_>>()
                .as_slice()),
            Some(row(&[4, 1]))
        );
    }

    /// A row from (volume, start); a negative number is a tombstone.
    fn table(entries: &[(i16, u64)]) -> Option<VolumeRow> {
        VolumeRow::from_segments(entries.iter().map(|(nr, start)| Segment {
            volume: VolumeId(nr.unsigned_abs()),
            start: BlockIndex(*start),
            is_tombstone: *nr < 0,
        }))
    }

    #[test]
    fn a_table_that_makes_no_sense_is_none() {
        assert!(table(&[(0, 0), (1, 4), (0, 6), (-1, 9), (0, 1033), (2, 1034)]).is_some());
        for (entries, fault) in [
            (&[(0, 0), (0, 4)][..], "the last segment grows instead"),
            (&[(0, 0), (-1, 4)], "no such volume"),
            (&[(1, 0), (2, 4), (-1, 6)], "the first volume stays"),
            (
                &[(0, 0), (1, 4), (-1, 6), (0, 8)],
                "a tombstone has a fixed length",
            ),
            (
                &[(0, 0), (1, 4), (-1, 6), (0, 1030), (1, 1031)],
                "it is removed",
            ),
            (&[(0, 0), (1, 4), (-1, 6), (-1, 1030)], "removed twice"),
        ] {
            assert!(table(entries).is_none(), "{fault}");
        }
        let turns: Vec<_> = (0..)
            .zip([0, 1].into_iter().cycle())
            .map(|(at, nr)| (nr, at))
            .take(51)
            .collect();
        assert!(table(&turns[..50]).is_some() && table(&turns).is_none());
    }

    #[test]
    fn an_inner_volume_goes_on_behind_the_others_and_a_removed_one_leaves_a_hole() {
        let whole = table(&[(0, 0), (1, 4), (2, 6), (0, 9), (-1, 11), (0, 1035)]).unwrap();
        let sizes = |total| [0, 1, 2].map(|place| whole.size_of(place, BlockCount(total)).0);
        assert_eq!(
            [9, 11, 1035, 1038].map(sizes),
            [[4, 2, 3], [6, 2, 3], [6, 0, 3], [9, 0, 3]]
        );
        assert_eq!(whole.end_with_growing_size(BlockCount(9)), BlockCount(1038));
        assert_eq!(whole.blocks_beside_growing_volume(), BlockCount(1029));

        let released = whole.clone().without_disk(1).unwrap();
        let blocks = |row: &VolumeRow| -> Vec<_> {
            let pieces = row.locate(BlockRange::new(BlockIndex(3), BlockCount(1034)));
            pieces
                .map(|it| it.on_disk.map(|on| (it.place, on.start().0, on.end().0)))
                .collect()
        };
        let mut expected = [
            Some((0, 3, 4)),
            Some((1, 0, 2)),
            Some((2, 0, 3)),
            Some((0, 4, 6)),
            None,
            Some((0, 6, 8)),
        ];
        assert_eq!(blocks(&whole), expected);
        expected[1] = None;
        assert_eq!(blocks(&released), expected);
        assert_eq!(released.hole_blocks(), BlockCount(1026));
        assert_eq!(released.by_place(vec![7, 9]), [7, 0, 9]);
        assert_eq!(
            [0, 1, 2].map(|it| released.disk_index(it)),
            [Some(0), None, Some(1)]
        );
        assert!(whole.without_disk(2).is_none());
    }

    #[test]
    fn a_missing_disk_counts_until_the_view_has_the_tombstone() {
        let whole = table(&[(0, 0), (1, 4), (-1, 6)]).unwrap();
        let released = whole.clone().without_disk(1).unwrap();
        for (total, is_same) in [(6, false), (1030, true)] {
            let [a, b] = [&whole, &released].map(|it| it.up_to(BlockCount(total)));
            assert_eq!(a == b, is_same);
            assert_eq!(
                a.identity(ResourceId(1)) == b.identity(ResourceId(1)),
                is_same
            );
            assert_eq!(released.has_disks_for(BlockCount(total)), is_same);
        }
    }

    proptest! {
        /// The oracle writes the row out, block by block.
        #[test]
        fn pieces_cover_a_range_block_by_block(
            sizes in prop::collection::vec(1_u64..6, 1..6),
            start in 0_u64..24,
            count in 0_u64..24,
        ) {
            let row = row(&sizes);
            let mut written_out = Vec::new();
            for (place, size) in sizes.iter().enumerate() {
                let size = if place == sizes.len() - 1 { 64 } else { *size };
                written_out.extend((0..size).map(|block| (place, block)));
            }
            let wanted: Vec<_> = written_out
                .iter()
                .skip(usize::try_from(start).unwrap())
                .take(usize::try_from(count).unwrap())
                .copied()
                .collect();
            let range = BlockRange::new(BlockIndex(start), BlockCount(count));
            let mut last = None;
            let mut got = Vec::new();
            for (place, piece) in row.pieces(range) {
                prop_assert!(!piece.is_empty() && last < Some(place), "one piece a volume");
                last = Some(place);
                got.extend(piece.iter().map(|block| (place, block.0)));
            }
            prop_assert_eq!(got, wanted);
        }
    }
}
