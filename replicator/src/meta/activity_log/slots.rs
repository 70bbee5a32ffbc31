//! The activity log's table in memory: which 4 MiB extent is in which slot, which slots are referenced by writes in
//! flight, and which slot is replaced next (LRU).
//!
//! An extent is *arriving* while the transaction that lists it is being written, *hot* afterwards, and *cold* if it has
//! no slot. An *epoch* is the group of writes between two barriers. A slot may be replaced only when the last epoch
//! that wrote to it is *retired*: durable on both replicas, or marked in the bitmap on disk.
//!
//! A hit costs one lookup in an array indexed by extent number. Slots without references are in a list that is linked
//! through the slots themselves, in the order of last use. Since epochs never decrease, that is also the order of their
//! last epochs: if the oldest slot cannot be replaced, none can.

use super::CONTEXT_SLOTS;
use super::page::Change;
use crate::types::{BlockCount, BlockRange, EXTENT_BLOCKS, ExtentNr, Instant, WriteEpoch};

/// Number of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotNr(pub(super) u16);

impl SlotNr {
    fn index(self) -> usize {
        usize::from(self.0)
    }
}

#[derive(Clone, Debug, Default)]
struct Slot {
    extent: Option<ExtentNr>,
    /// Writes in flight to the extent.
    refs: u32,
    /// Newest epoch that wrote to the extent.
    last_epoch: WriteEpoch,
    last_used: Instant,
    /// Sequence of the last transaction for which a waiting request needs this slot to stay.
    protected_for: u64,
    /// Neighbours in the LRU list, while `refs` is 0.
    older: Option<SlotNr>,
    newer: Option<SlotNr>,
}

/// Which extents without references may leave the table with transaction `sequence`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evictable {
    /// The extent's last write must be in this epoch or an earlier one.
    pub(super) retired: WriteEpoch,
    pub(super) sequence: u64,
    /// The extent must not have been used after this time.
    pub(super) used_until: Instant,
}

impl Evictable {
    fn includes(self, slot: &Slot) -> bool {
        slot.last_epoch <= self.retired
            && slot.protected_for != self.sequence
            && slot.last_used <= self.used_until
    }
}

#[derive(Clone, Debug)]
pub(super) struct SlotTable {
    slots: Vec<Slot>,
    /// Slot number + 1 by extent number, 0 = cold. Zeroed memory that is never touched costs
    /// nothing, so the size of the volume does not matter.
    index: Vec<u16>,
    /// Empty slots; the last one is used next.
    free: Vec<SlotNr>,
    /// Ends of the list of hot slots without references.
    oldest: Option<SlotNr>,
    newest: Option<SlotNr>,
    /// The time with which slots are stamped when they are used.
    now: Instant,
}

impl SlotTable {
    pub(super) fn new(slots: u16, volume: BlockCount) -> Self {
        let extents = usize::try_from(volume.0.div_ceil(EXTENT_BLOCKS))
            .expect("the layout's size limit keeps extents below 32 bits");
        Self {
            slots: vec![Slot::default(); usize::from(slots)],
            index: if slots == 0 {
                Vec::new()
            } else {
                vec![0; extents]
            },
            free: (0..slots).rev().map(SlotNr).collect(),
            oldest: None,
            newest: None,
            now: Instant::ZERO,
        }
    }

    pub(super) fn set_time(&mut self, now: Instant) {
        self.now = now;
    }

    /// Enlarges the volume; its new extents are cold.
    pub(super) fn grow(&mut self, volume: BlockCount) {
        let extents = usize::try_from(volume.0.div_ceil(EXTENT_BLOCKS))
            .expect("the layout's size limit keeps extents below 32 bits");
        if !self.is_disabled() {
            assert!(extents >= self.index.len(), "a volume only grows");
            // Not `resize`, which would touch all of the new memory.
            let mut index = vec![0; extents];
            for position in self.extents().map(Self::position) {
                index[position] = self.index[position];
            }
            self.index = index;
        }
    }

    pub(super) fn is_disabled(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn len(&self) -> u16 {
        u16::try_from(self.slots.len()).expect("made from a u16")
    }

    /// Slots with an extent, hot or arriving.
    pub(super) fn used(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Number of extents in the volume.
    pub(super) fn volume_extents(&self) -> usize {
        self.index.len()
    }

    fn position(extent: ExtentNr) -> usize {
        usize::try_from(extent.0).expect("32 bits fit")
    }

    fn slot_of(&self, extent: ExtentNr) -> Option<SlotNr> {
        let position = Self::position(extent);
        assert!(
            position < self.index.len(),
            "extent {} of a volume with {}",
            extent.0,
            self.index.len()
        );
        self.index[position].checked_sub(1).map(SlotNr)
    }

    pub(super) fn is_hot(&self, extent: ExtentNr) -> bool {
        self.slot_of(extent).is_some()
    }

    /// Whether the volume has this extent, and it is not hot.
    pub(super) fn is_cold(&self, extent: ExtentNr) -> bool {
        self.index.get(Self::position(extent)) == Some(&0)
    }

    /// Adds a reference to a hot extent.
    pub(super) fn take(&mut self, extent: ExtentNr) {
        let nr = self.slot_of(extent).expect("checked hot");
        if self.slots[nr.index()].refs == 0 {
            self.unlink(nr);
        }
        self.slots[nr.index()].refs += 1;
    }

    /// Drops a reference to an extent, which was last used in `epoch`.
    pub(super) fn put(&mut self, extent: ExtentNr, epoch: WriteEpoch) {
        let nr = self.slot_of(extent).expect("referenced extents stay hot");
        let slot = &mut self.slots[nr.index()];
        assert!(slot.refs > 0, "extent {} is not referenced", extent.0);
        slot.refs -= 1;
        slot.last_epoch = slot.last_epoch.max(epoch);
        if slot.refs == 0 {
            self.link_newest(nr);
        }
    }

    /// Keeps the hot extents of `range` from being replaced in transaction `sequence`.
    pub(super) fn protect(&mut self, range: BlockRange, sequence: u64) {
        for extent in range.extents() {
            let Some(nr) = self.slot_of(extent) else {
                continue;
            };
            self.slots[nr.index()].protected_for = sequence;
            if self.slots[nr.index()].refs == 0 {
                self.unlink(nr);
                self.link_newest(nr);
            }
        }
    }

    /// Whether `count` slots are free or can be freed now.
    pub(super) fn can_free(&self, count: usize, retired: WriteEpoch, sequence: u64) -> bool {
        let wanted = count.saturating_sub(self.free.len());
        let evictable = core::iter::successors(self.oldest, |nr| self.slots[nr.index()].newer)
            .map(|nr| &self.slots[nr.index()])
            .take_while(|slot| slot.last_epoch <= retired && slot.protected_for != sequence);
        evictable.take(wanted).count() == wanted
    }

    /// Whether there is an extent without references, and the least recently used one is `evictable`.
    pub(super) fn oldest_is(&self, evictable: Evictable) -> bool {
        self.oldest
            .is_some_and(|nr| evictable.includes(&self.slots[nr.index()]))
    }

    /// Empties the `evictable` slots of the window that begins at `first`, as long as more than `resident` are used.
    /// Returns their extents, which are cold at once.
    pub(super) fn vacate(
        &mut self,
        first: u16,
        resident: usize,
        evictable: Evictable,
    ) -> Vec<ExtentNr> {
        let mut leaving = Vec::new();
        for nr in (first..self.len()).take(CONTEXT_SLOTS.into()).map(SlotNr) {
            let slot = &self.slots[nr.index()];
            let may_leave = self.used() > resident && slot.refs == 0 && evictable.includes(slot);
            // An arriving extent is not hot yet.
            if let Some(extent) = slot.extent.filter(|it| may_leave && self.is_hot(*it)) {
                self.unlink(nr);
                self.index[Self::position(extent)] = 0;
                self.slots[nr.index()] = Slot::default();
                self.free.push(nr);
                leaving.push(extent);
            }
        }
        leaving
    }

    /// Puts `extent` in place of the least recently used one if `evicts` or if no slot is free, else into a free slot.
    /// It is not hot before [`SlotTable::activate`]; what it replaces is cold at once.
    pub(super) fn replace(&mut self, extent: ExtentNr, evicts: bool) -> Change {
        let slot = if evicts { None } else { self.free.pop() }.or(self.oldest);
        let slot = slot.expect("can_free said that there is one");
        let leaving = self.slots[slot.index()].extent;
        if let Some(old) = leaving {
            self.unlink(slot);
            self.index[Self::position(old)] = 0;
        }
        self.slots[slot.index()] = Slot {
            extent: Some(extent),
            ..Slot::default()
        };
        Change {
            slot,
            leaving,
            arriving: extent,
        }
    }

    /// Makes the slot's extent hot: the transaction that lists it is durable.
    pub(super) fn activate(&mut self, nr: SlotNr) {
        let extent = self.slots[nr.index()].extent;
        let extent = extent.expect("an arriving extent keeps its slot");
        self.index[Self::position(extent)] = nr.0 + 1;
        self.link_newest(nr);
    }

    /// Whether no extent is referenced or waits for its epoch to be retired.
    pub(super) fn all_free(&self, retired: WriteEpoch) -> bool {
        self.slots
            .iter()
            .all(|slot| slot.refs == 0 && slot.last_epoch <= retired)
    }

    /// Empties every slot.
    pub(super) fn clear(&mut self) {
        for slot in &self.slots {
            if let Some(extent) = slot.extent {
                self.index[Self::position(extent)] = 0;
            }
        }
        self.slots.fill(Slot::default());
        self.free = (0..self.len()).rev().map(SlotNr).collect();
        self.oldest = None;
        self.newest = None;
    }

    /// Content of up to `len` slots from `first` on.
    pub(super) fn window(&self, first: u16, len: u16) -> Vec<Option<ExtentNr>> {
        self.slots
            .iter()
            .skip(usize::from(first))
            .take(usize::from(len))
            .map(|slot| slot.extent)
            .collect()
    }

    /// All extents in slots, hot or arriving, in slot order.
    pub(super) fn extents(&self) -> impl Iterator<Item = ExtentNr> + '_ {
        self.slots.iter().filter_map(|slot| slot.extent)
    }

    fn link_newest(&mut self, nr: SlotNr) {
        let before = self.newest.replace(nr);
        self.slots[nr.index()].last_used = self.now;
        self.slots[nr.index()].older = before;
        self.slots[nr.index()].newer = None;
        match before {
            Some(before) => self.slots[before.index()].newer = Some(nr),
            None => self.oldest = Some(nr),
        }
    }

    fn unlink(&mut self, nr: SlotNr) {
        let slot = &mut self.slots[nr.index()];
        let (older, newer) = (slot.older.take(), slot.newer.take());
        match older {
            Some(older) => self.slots[older.index()].newer = newer,
            None => self.oldest = newer,
        }
        match newer {
            Some(newer) => self.slots[newer.index()].older = older,
            None => self.newest = older,
        }
    }
}
