//! The activity log: which 4 MiB extents may differ from the peer without a bit in the bitmap.
//!
//! A write to a *hot* extent (one in the table) costs nothing; a write to a cold one first puts the
//! extent into the table with one durable 4 KiB transaction, shared by everything that waits for
//! it. After a crash the extents in the table are marked out of sync as a whole.
//!
//! The table has a fixed number of slots. A transaction holds up to [`CHANGES_MAX`] slot changes and a window
//! of [`CONTEXT_SLOTS`] slots of the table; the window moves on by its length each time, so that the last few
//! transactions in the ring always hold the whole table, although older ones are overwritten (DRBD's idea:
//! drbd_actlog.c `al_write_transaction`).
//!
//! ```text
//! acquire ── Hot ───────────────► write the data … release(epoch) … retire(epoch): evictable
//!    └─ Cold ─► begin_transaction ─► bitmap pages of `leaving` durable ─► page durable
//!                                                    ─► commit_done ─► acquire again, in order
//! ```
//!
//! An *elastic* log ([`SLOTS_ELASTIC`]) uses most of its slots only while guests write all over that many extents:
//! see `ageing.rs`. Spare room in a transaction goes to the extents that are likely next: see `prefetch.rs`.
//!
//! An *epoch* is the group of writes between two barriers, at which the peer flushes. The engine *retires* an epoch
//! once its writes are durable on both replicas, or marked in the bitmap on disk. Only then may its extents be evicted.
//! The activity log itself knows nothing of requests, connections or the peer.

mod ageing;
mod page;
mod prefetch;
mod replay;
mod slots;

#[cfg(test)]
mod tests;

pub(crate) use ageing::Ageing;
pub(crate) use page::{RawTransaction, has_magic};
pub use replay::{ReplayError, replay};

use page::{Change, Content};
use prefetch::{Miss, MissHistory};
use slots::{Evictable, SlotTable};

use super::layout::Layout;
use super::page::MetaPage;
use crate::types::{BlockRange, ExtentNr, Instant, ReplicaId, WriteEpoch};

/// Slot changes in one transaction. Also the most extents one request may cover.
pub const CHANGES_MAX: usize = 64;
/// Slots of the table repeated in each transaction: what fits beside the changes.
pub const CONTEXT_SLOTS: u16 = 912;
/// Slots that are used under any load unless configured otherwise: 4 GiB to compare after a crash.
pub const SLOTS_DEFAULT: u16 = 1024;
/// Slots of an elastic log, for 64 GiB: whole windows, and a number that nobody would choose for a fixed size.
pub const SLOTS_ELASTIC: u16 = 18 * CONTEXT_SLOTS;
/// Most slots: a slot number and "none" must fit in 16 bits.
pub const SLOTS_MAX: u16 = 65_534;
/// Fewest slots a configuration may ask for, other than 0: DRBD's minimum, and enough for the
/// largest request while every slot of the one before is still pinned (F19 in docs/dev/rules.md).
pub const SLOTS_MIN: u16 = 67;

/// Answer to [`ActivityLog::acquire`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acquire {
    /// All extents are in the durable table and now referenced: the data may be written.
    Hot,
    /// No reference was taken. Park the request and see [`ActivityLog::begin_transaction`].
    Cold,
}

/// Answer to [`ActivityLog::begin_transaction`] and [`ActivityLog::begin_reset`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Begin {
    /// Make this durable, then call [`ActivityLog::commit_done`].
    Transaction(Transaction),
    /// No transaction is needed.
    NotNeeded,
    /// A transaction is under way; call again after its `commit_done`.
    InFlight,
    /// No slot can be freed: all are referenced or belong to epochs not retired. Close the write
    /// epoch with a barrier, and call again after [`ActivityLog::retire`].
    Starved,
}

/// One change of the durable table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The page to write, after the bitmap pages of `leaving`.
    pub page: MetaPage,
    /// Extents that leave the table. All their bits must be durable before the page is written.
    pub leaving: Vec<ExtentNr>,
    /// Extents that are hot once the page is durable.
    pub activated: Vec<ExtentNr>,
}

/// The table of hot extents with its place in the ring.
#[derive(Clone, Debug)]
pub struct ActivityLog {
    layout: Layout,
    replica: ReplicaId,
    table: SlotTable,
    /// Sequence of the newest transaction, durable or being written; 0 before the first.
    sequence: u64,
    /// First slot of the next context window.
    next_context: u16,
    /// Newest epoch whose extents may leave the table.
    retired: WriteEpoch,
    /// The changes of the transaction under way.
    in_flight: Option<Vec<Change>>,
    /// Extents that leave with the transaction under way, and whose slots stay empty.
    vacated: Vec<ExtentNr>,
    /// Extents that the durable ring lists and the table does not: from before a crash, or about
    /// to go with a reset under way. They leave with the next transaction.
    stale: Vec<ExtentNr>,
    /// Recent writes to cold extents, from which streams are told from scattered writes.
    misses: MissHistory,
}

impl ActivityLog {
    /// An empty log over an empty (all zero) ring. With 0 slots there is no log: everything is
    /// always hot and nothing is ever written.
    pub fn new(layout: Layout, al_slots: u16, replica: ReplicaId) -> Self {
        Self {
            layout,
            replica,
            table: SlotTable::new(al_slots, layout.size()),
            sequence: 0,
            next_context: 0,
            retired: WriteEpoch(0),
            in_flight: None,
            vacated: Vec::new(),
            stale: Vec::new(),
            misses: MissHistory::default(),
        }
    }

    /// Enlarges the volume. The ring stays where it is.
    ///
    /// # Panics
    /// If `layout` is of a smaller volume.
    pub fn grow(&mut self, layout: Layout) {
        self.table.grow(layout.size());
        self.layout = layout;
    }

    /// Sets the time at which extents count as used from now on.
    pub(crate) fn set_time(&mut self, now: Instant) {
        self.table.set_time(now);
    }

    /// Takes a reference on every extent of `range`, or on none.
    ///
    /// # Panics
    /// If the range is not inside the volume or covers more than [`CHANGES_MAX`] extents: requests
    /// were checked and split.
    pub fn acquire(&mut self, range: BlockRange) -> Acquire {
        if self.table.is_disabled() {
            return Acquire::Hot;
        }
        assert!(
            range.extents().nth(CHANGES_MAX).is_none(),
            "{range:?} needs more extents than one transaction can bring in"
        );
        if !range.extents().all(|extent| self.table.is_hot(extent)) {
            return Acquire::Cold;
        }
        for extent in range.extents() {
            self.table.take(extent);
        }
        Acquire::Hot
    }

    /// Drops the references of one successful [`ActivityLog::acquire`] of the same range. The
    /// extents stay pinned until `epoch` is retired. Epochs may repeat but never decrease.
    ///
    /// # Panics
    /// If the extents were not acquired.
    pub fn release(&mut self, range: BlockRange, epoch: WriteEpoch) {
        if self.table.is_disabled() {
            return;
        }
        for extent in range.extents() {
            self.table.put(extent, epoch);
        }
    }

    /// Notes that every write of the epochs up to `epoch` is durable on both replicas, or that its bits are
    /// durable here.
    pub fn retire(&mut self, epoch: WriteEpoch) {
        self.retired = self.retired.max(epoch);
    }

    /// Brings in the extents of the waiting requests, in their order: all extents of a request or none, and as
    /// many requests as one transaction and the free slots allow. Stops at the first request that does not fit,
    /// so that small requests cannot overtake a large one for ever.
    ///
    /// Slots that a waiting request needs and that are already hot are not given to another request.
    pub fn begin_transaction(&mut self, waiting: impl IntoIterator<Item = BlockRange>) -> Begin {
        self.begin_with_eviction(waiting, Ageing::NEVER, None)
    }

    /// Whether the log prefetches, and outlasts short idleness. One that is configured shorter than the default is
    /// meant to keep the comparison after a crash short, and does neither.
    pub(crate) fn prefetches_extents(&self) -> bool {
        self.slots() >= SLOTS_DEFAULT
    }

    /// Like [`Self::begin_transaction`], but likely extents arrive, too, and old ones also leave a table that has room.
    /// A transaction may begin for the latter alone.
    pub(crate) fn begin_prefetching(
        &mut self,
        now: Instant,
        waiting: impl IntoIterator<Item = BlockRange>,
        ageing: Ageing,
    ) -> Begin {
        if !self.prefetches_extents() || self.is_in_flight() {
            return self.begin_with_eviction(waiting, ageing, None);
        }
        let mut waiting = waiting.into_iter().peekable();
        let miss = waiting
            .peek()
            .and_then(|range| range.extents().find(|it| !self.table.is_hot(*it)))
            .map(|extent| self.misses.classify(now, extent, self.slots()));
        // Scattered writes will return to their extents, so the log grows instead of evicting them early.
        match miss.is_some_and(Miss::is_scattered) {
            true => self.begin_with_eviction(waiting, ageing.growing(), miss),
            false => self.begin_with_eviction(waiting, ageing, miss),
        }
    }

    /// Builds the next transaction in three steps: slots for the `waiting` requests, prefetched extents if `miss` is
    /// given, and eviction of idle extents.
    ///
    /// `ageing` says how many extents stay however old they are (`resident`). Beyond that number, an extent that was
    /// last used before `replace_until` is replaced in preference to a free slot. One last used before `overdue_until`
    /// makes the log shrink, which evicts those last used before `vacate_until`.
    fn begin_with_eviction(
        &mut self,
        waiting: impl IntoIterator<Item = BlockRange>,
        ageing: Ageing,
        miss: Option<Miss>,
    ) -> Begin {
        if self.table.is_disabled() {
            return Begin::NotNeeded;
        }
        if self.in_flight.is_some() {
            return Begin::InFlight;
        }
        let sequence = self.sequence + 1;
        let mut changes: Vec<Change> = Vec::new();
        let mut starved = false;
        for range in waiting {
            let cold: Vec<ExtentNr> = range
                .extents()
                .filter(|extent| !self.table.is_hot(*extent))
                .filter(|extent| changes.iter().all(|change| change.arriving != *extent))
                .take(CHANGES_MAX + 1)
                .collect();
            self.table.protect(range, sequence);
            if changes.len() + cold.len() > CHANGES_MAX {
                break;
            }
            if !self.table.can_free(cold.len(), self.retired, sequence) {
                starved = true;
                break;
            }
            for extent in cold {
                let has_idle_extent = self.has_surplus(ageing.resident, ageing.replace_until);
                crate::rare!("an extent is replaced in a log that has room", if has_idle_extent);
                changes.push(self.table.replace(extent, has_idle_extent));
            }
        }
        if let Some(miss) = miss.filter(|_| !starved) {
            self.prefetch(miss, ageing, &mut changes);
        }
        let shrinks = self.has_surplus(ageing.resident + 1, ageing.overdue_until);
        if changes.is_empty() && (starved || !shrinks) {
            return if starved {
                Begin::Starved
            } else {
                Begin::NotNeeded
            };
        }
        if shrinks {
            // The window states every slot in it, so emptying some needs no room in the transaction.
            let evictable = self.evictable(ageing.vacate_until);
            self.vacated = self
                .table
                .vacate(self.next_context, ageing.resident, evictable);
            crate::rare!("an activity log shrinks", if !self.vacated.is_empty());
        }
        Begin::Transaction(self.write_changes(changes))
    }

    /// Fills the transaction with the extents that are likely after `miss`.
    fn prefetch(&mut self, miss: Miss, ageing: Ageing, changes: &mut Vec<Change>) {
        self.misses.note(miss, changes.iter().map(|it| it.arriving));
        for extent in miss.likely() {
            let is_changed = |it: &Change| it.arriving == extent || it.leaving == Some(extent);
            if !self.table.is_cold(extent) || changes.iter().any(is_changed) {
                continue;
            }
            // A stream will need the slot anyway. A neighbour is no more likely than the extent that it would evict.
            let has_slot = match miss.is_scattered() {
                true => self.table.used() < usize::from(self.slots()),
                false => self.table.can_free(1, self.retired, self.sequence + 1),
            };
            if !has_slot || changes.len() == CHANGES_MAX {
                return;
            }
            crate::rare!("an extent ahead of a stream is prefetched", if !miss.is_scattered());
            crate::rare!("an extent between scattered writes is prefetched", if miss.is_scattered());
            let has_idle_extent = self.has_surplus(ageing.resident, ageing.replace_until);
            let change = self.table.replace(extent, has_idle_extent);
            changes.push(change);
        }
    }

    /// Whether an old extent has to stay only because its epoch is not retired.
    pub(crate) fn awaits_retirement(&self, ageing: Ageing) -> bool {
        let once_retired = Evictable {
            retired: WriteEpoch(u64::MAX),
            ..self.evictable(ageing.replace_until)
        };
        self.table.used() > ageing.resident
            && self.table.oldest_is(once_retired)
            && !self.has_surplus(ageing.resident, ageing.replace_until)
    }

    /// Whether at least `count` slots are used, and the least recently used extent may leave.
    fn has_surplus(&self, count: usize, used_until: Instant) -> bool {
        self.table.used() >= count && self.table.oldest_is(self.evictable(used_until))
    }

    /// The eviction criteria for the next transaction: epoch retired, and no use after `used_until`.
    fn evictable(&self, used_until: Instant) -> Evictable {
        Evictable {
            retired: self.retired,
            sequence: self.sequence + 1,
            used_until,
        }
    }

    /// Empties the table, for a clean stop or after a crash once the replayed extents' bits are durable.
    /// Returns [`Begin::Starved`] while any extent is referenced or not retired.
    pub fn begin_reset(&mut self) -> Begin {
        if self.in_flight.is_some() {
            return Begin::InFlight;
        }
        if self.is_clean() {
            return Begin::NotNeeded;
        }
        if !self.table.all_free(self.retired) {
            return Begin::Starved;
        }
        self.stale.extend(self.table.extents());
        self.table.clear();
        self.next_context = 0;
        Begin::Transaction(self.write_changes(Vec::new()))
    }

    /// Encodes `changes` and the next context window as a transaction, and records it as in flight.
    fn write_changes(&mut self, changes: Vec<Change>) -> Transaction {
        self.sequence += 1;
        let context_first = self.next_context;
        let context = self.table.window(context_first, CONTEXT_SLOTS);
        let context_end = context_first.saturating_add(CONTEXT_SLOTS);
        self.next_context = if context_end < self.table.len() {
            context_end
        } else {
            0
        };
        let content = Content {
            reset: !self.stale.is_empty(),
            changes: &changes,
            context_first,
            context: &context,
        };
        let bytes = page::encode(self.sequence, self.replica, self.table.len(), &content);
        let replaced = changes.iter().filter_map(|change| change.leaving);
        let replaced = replaced.chain(self.vacated.iter().copied());
        let transaction = Transaction {
            page: MetaPage::new(self.layout.activity_log_page(self.sequence), &bytes),
            leaving: self.stale.iter().copied().chain(replaced).collect(),
            activated: changes.iter().map(|change| change.arriving).collect(),
        };
        self.in_flight = Some(changes);
        transaction
    }

    /// Notes that the page of the transaction under way is durable: its extents are hot from now on.
    ///
    /// # Panics
    /// If no transaction is under way.
    pub fn commit_done(&mut self) {
        let in_flight = self.in_flight.take();
        let changes = in_flight.expect("a completion belongs to a transaction");
        for change in changes {
            self.table.activate(change.slot);
        }
        self.stale.clear();
        self.vacated.clear();
    }

    /// Whether a transaction is under way.
    pub(crate) fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Whether the durable ring lists no extent: the clean state.
    pub fn is_clean(&self) -> bool {
        // This is called at every event, so it must not walk over the slots.
        self.in_flight.is_none() && self.table.used() == 0 && self.stale.is_empty()
    }

    /// The extents a crash at this moment may leave listed: what the ring lists, with both the
    /// leaving and the arriving extents of a transaction under way. In no particular order; an
    /// extent that left and came back may be named twice.
    pub fn listed(&self) -> impl Iterator<Item = ExtentNr> + '_ {
        let replaced = self.in_flight.iter().flatten().filter_map(|c| c.leaving);
        let stale = self.stale.iter().chain(&self.vacated).copied();
        self.table.extents().chain(replaced).chain(stale)
    }

    /// Number of the newest transaction, durable or being written; 0 before the first.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Number of slots.
    pub fn slots(&self) -> u16 {
        self.table.len()
    }

    /// Number of slots in use.
    pub fn slots_used(&self) -> usize {
        self.table.used()
    }
}
