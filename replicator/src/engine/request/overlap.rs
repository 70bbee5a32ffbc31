//! Decides which operations may use which blocks at the same time.
//!
//! Guest writes, replicated writes, resync and reads for the Primary all pass through this tracker, on both nodes.
//! Conflicting operations run in order of arrival, each after the previous one has completed, so that both disks apply
//! overlapping writes in the same order (F4 in docs/dev/rules.md). Reads share their blocks; any other operation has
//! its blocks alone. A new operation also waits behind conflicting ones that are still *waiting*, so none starves.

use core::fmt;
use std::collections::VecDeque;

use crate::types::BlockRange;
use crate::types::slab::Key;

/// How the blocks are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Shared,
    Exclusive,
}

/// Names one holder or waiter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

#[derive(Clone, Debug)]
struct Entry<Owner> {
    ticket: Ticket,
    range: BlockRange,
    access: Access,
    /// Number of earlier entries that conflict with this one. 0: it holds its blocks.
    blockers: usize,
    owner: Owner,
}

impl<Owner> Entry<Owner> {
    fn conflicts(&self, range: BlockRange, access: Access) -> bool {
        self.range.overlaps(range)
            && (access == Access::Exclusive || self.access == Access::Exclusive)
    }
}

/// A counting filter of the locked blocks, indexed by block number modulo [`Self::GROUPS`]. For nearly every range it
/// shows at once that there is no conflict. Otherwise each of a thousand writes in flight would be compared with all
/// the others.
#[derive(Clone)]
struct UsedBlocks {
    /// For each remainder of the block number: how many entries use such a block.
    counts: Vec<u32>,
    /// Number of entries that are too long for `counts`.
    long: usize,
}

impl UsedBlocks {
    const GROUPS: u16 = 1024;
    /// For a longer range, looking at every entry is as quick.
    const RANGE_MAX: u64 = 8;

    fn none() -> Self {
        Self {
            counts: vec![0; usize::from(Self::GROUPS)],
            long: 0,
        }
    }

    fn is_long(range: BlockRange) -> bool {
        range.count().0 > Self::RANGE_MAX
    }

    fn groups(range: BlockRange) -> impl Iterator<Item = usize> {
        let group = |block| usize::try_from(block % u64::from(Self::GROUPS));
        let blocks = range.start().0..range.end().0;
        blocks.map(move |block| group(block).expect("a small number"))
    }

    /// `false`: no entry uses a block of the range. `true`: one may.
    fn may_overlap(&self, range: BlockRange) -> bool {
        let is_known = self.long == 0 && !Self::is_long(range);
        !is_known || Self::groups(range).any(|group| self.counts[group] > 0)
    }

    fn add(&mut self, range: BlockRange) {
        if Self::is_long(range) {
            self.long += 1;
        } else {
            Self::groups(range).for_each(|group| self.counts[group] += 1);
        }
    }

    fn remove(&mut self, range: BlockRange) {
        if Self::is_long(range) {
            self.long -= 1;
        } else {
            Self::groups(range).for_each(|group| self.counts[group] -= 1);
        }
    }
}

/// Shows none of the counts, which follow from the entries.
impl fmt::Debug for UsedBlocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UsedBlocks").finish_non_exhaustive()
    }
}

/// All holders and waiters, in order of arrival. A plain list: usually a few dozen entries, at most some
/// thousands (bounded by the requests in flight), and at that size one pass over it is faster than a tree.
#[derive(Clone, Debug)]
struct Overlap<Owner> {
    /// The front ones usually end first, and those behind them then stay where they are in memory.
    entries: VecDeque<Entry<Owner>>,
    used: UsedBlocks,
    /// How many of them wait for others. Usually none does, and then a release concerns nobody else.
    waiting: usize,
    next: u64,
}

impl<Owner> Default for Overlap<Owner> {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            used: UsedBlocks::none(),
            waiting: 0,
            next: 1,
        }
    }
}

impl<Owner: Copy> Overlap<Owner> {
    /// Adds an entry for `range`. The flag says whether it holds its blocks at once; if not, a later `release`
    /// returns its `owner`.
    fn acquire(&mut self, range: BlockRange, access: Access, owner: Owner) -> (Ticket, bool) {
        let ticket = Ticket(self.next);
        self.next += 1;
        let in_the_way = |earlier: &&Entry<Owner>| earlier.conflicts(range, access);
        let blockers = match self.used.may_overlap(range) {
            true => self.entries.iter().filter(in_the_way).count(),
            false => 0,
        };
        self.used.add(range);
        self.waiting += usize::from(blockers > 0);
        self.entries.push_back(Entry {
            ticket,
            range,
            access,
            blockers,
            owner,
        });
        (ticket, blockers == 0)
    }

    /// Removes an entry, holding or waiting. Owners of entries that now hold their blocks are appended to
    /// `granted`, in order of arrival.
    fn release(&mut self, ticket: Ticket, granted: &mut VecDeque<Owner>) {
        let Ok(at) = self
            .entries
            .binary_search_by_key(&ticket, |entry| entry.ticket)
        else {
            return;
        };
        let Some(gone) = self.entries.remove(at) else {
            return;
        };
        self.used.remove(gone.range);
        crate::rare!("a lock is given up before it is held", if gone.blockers > 0);
        self.waiting -= usize::from(gone.blockers > 0);
        if self.waiting == 0 {
            return;
        }
        for entry in self.entries.range_mut(at..) {
            // An entry that already holds its blocks did not wait for the removed one.
            if entry.blockers > 0 && entry.conflicts(gone.range, gone.access) {
                entry.blockers -= 1;
                if entry.blockers == 0 {
                    self.waiting -= 1;
                    granted.push_back(entry.owner);
                }
            }
        }
    }
}

/// The operation that holds a range of blocks or waits for it, by its key in its own table: a guest's `Write` or
/// `Read`; an operation for the Primary (`Peer`); a resync's read (`Source`) or write (`Target`); a copy to the
/// Primary's own disk (`OwnCopy`); or a read for an online verify on the Primary (`Verify`) or the Secondary
/// (`Digests`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockOwner {
    Write(Key),
    Read(Key),
    Peer(Key),
    Source(Key),
    Target(Key),
    OwnCopy(Key),
    Verify(Key),
    Digests(Key),
}

/// The locks on blocks of all operations of an engine.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangeLocks {
    overlap: Overlap<LockOwner>,
    /// Owners that got their blocks and have not started yet; see `Engine::release_lock`.
    granted: VecDeque<LockOwner>,
    /// A caller is starting those owners.
    granting: bool,
}

impl RangeLocks {
    /// Asks for `range`. The flag says whether `owner` holds it at once; if not, [`Self::next_granted`] returns it
    /// later.
    pub(crate) fn acquire(
        &mut self,
        range: BlockRange,
        access: Access,
        owner: LockOwner,
    ) -> (Ticket, bool) {
        self.overlap.acquire(range, access, owner)
    }

    /// Releases a lock. If this returns `true`, the caller must start every owner that [`Self::next_granted`] returns.
    /// `false`: a caller further up the stack is doing that already, which avoids deep recursion.
    pub(crate) fn release(&mut self, ticket: Ticket) -> bool {
        self.overlap.release(ticket, &mut self.granted);
        let is_nested = core::mem::replace(&mut self.granting, true);
        crate::rare!("an operation ends as soon as it gets its lock", if is_nested);
        !is_nested
    }

    /// The parts of `range` that no writer holds or waits for, in ascending order.
    pub(crate) fn unwritten_in(&self, range: BlockRange) -> Vec<BlockRange> {
        let writers =
            (self.overlap.entries.iter()).filter(|it| it.conflicts(range, Access::Shared));
        let mut written = Vec::from_iter(writers.map(|it| it.range));
        written.sort_unstable();
        let (mut free, mut from) = (Vec::new(), range.start());
        for written in written {
            free.push(BlockRange::between(from, written.start()));
            from = from.max(written.end());
        }
        free.push(BlockRange::between(from, range.end()));
        free.retain(|it| !it.is_empty());
        free
    }

    /// The next owner that has got its blocks. `None` ends what [`Self::release`] began.
    pub(crate) fn next_granted(&mut self) -> Option<LockOwner> {
        // Only the simulator takes this branch. Any order is legal, since all these owners hold their blocks at the
        // same time.
        if self.granted.len() > 1 && crate::buggify!("operations begin in another order") {
            return self.granted.pop_back();
        }
        let owner = self.granted.pop_front();
        self.granting = owner.is_some();
        owner
    }

    /// `owners`: how many operations there are that may hold a lock, or wait for one.
    pub(crate) fn check_invariants(&self, owners: usize) {
        assert!(
            !self.granting && self.granted.is_empty(),
            "an operation has its lock, and was not started"
        );
        let entries = &self.overlap.entries;
        assert!(entries.len() <= owners, "a lock has outlived its owner");
        assert!(
            entries.front().is_none_or(|first| first.blockers == 0),
            "the oldest entry waits"
        );
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::{BlockCount, BlockIndex};

    fn blocks(start: u64, count: u64) -> BlockRange {
        BlockRange::new(BlockIndex(start), BlockCount(count))
    }

    #[test]
    fn a_read_behind_a_waiting_write_waits_too() {
        let mut overlap = Overlap::default();
        let (reader, held) = overlap.acquire(blocks(0, 4), Access::Shared, "first read");
        assert!(held);
        let (writer, held) = overlap.acquire(blocks(2, 1), Access::Exclusive, "write");
        assert!(!held);
        assert!(
            !overlap
                .acquire(blocks(2, 2), Access::Shared, "second read")
                .1
        );
        let mut granted = VecDeque::new();
        overlap.release(reader, &mut granted);
        assert_eq!(granted, ["write"]);
        overlap.release(writer, &mut granted);
        assert_eq!(granted, ["write", "second read"]);
    }

    /// Past bug: clients sent everything again after each reconnect, and 2,400 reads and writes of one range kept
    /// a shard busy for a minute, because each release compared all pairs.
    #[test]
    fn a_heap_on_one_range_is_worked_off_in_passes_not_in_pairs() {
        let mut overlap = Overlap::default();
        let access = |nr: u64| match nr % 6 {
            0 => Access::Exclusive,
            _ => Access::Shared,
        };
        let tickets: Vec<Ticket> = (0..3_000)
            .map(|nr| overlap.acquire(blocks(0, 16), access(nr), nr).0)
            .collect();
        let mut granted = VecDeque::new();
        for ticket in tickets {
            overlap.release(ticket, &mut granted);
        }
        // The first one held its blocks from the beginning.
        assert!(granted.into_iter().eq(1..3_000));
    }

    proptest! {
        /// Short ranges and long ones, of which some end in the same digits. Oracle: a range is free iff it meets no
        /// other.
        #[test]
        fn no_block_in_use_is_overlooked(
            steps in proptest::collection::vec((0u64..4, 0u64..12, 0u64..12, any::<bool>(), 0usize..8), 1..80)
        ) {
            let mut overlap = Overlap::default();
            let mut alive: Vec<(Ticket, BlockRange)> = Vec::new();
            for (digits, start, count, take, victim) in steps {
                if take || alive.is_empty() {
                    let range = blocks(digits * u64::from(UsedBlocks::GROUPS) + start, count);
                    let (ticket, held) = overlap.acquire(range, Access::Exclusive, ());
                    prop_assert_eq!(held, !alive.iter().any(|(_, other)| other.overlaps(range)));
                    alive.push((ticket, range));
                } else {
                    let (ticket, _) = alive.remove(victim % alive.len());
                    overlap.release(ticket, &mut VecDeque::new());
                }
            }
        }

        /// Oracle: an entry holds its blocks iff no earlier conflicting entry is left.
        #[test]
        fn runs_exactly_when_nothing_earlier_conflicts(
            steps in proptest::collection::vec((0u64..8, 1u64..4, any::<bool>(), any::<bool>(), 0usize..8), 1..60)
        ) {
            let mut overlap = Overlap::default();
            let mut alive: Vec<(Ticket, BlockRange, Access, bool)> = Vec::new();
            for (nr, (start, count, shared, take, victim)) in steps.into_iter().enumerate() {
                if take || alive.is_empty() {
                    let access = if shared { Access::Shared } else { Access::Exclusive };
                    let range = blocks(start, count);
                    let (ticket, held) = overlap.acquire(range, access, nr);
                    alive.push((ticket, range, access, held));
                } else {
                    let (ticket, ..) = alive.remove(victim % alive.len());
                    let mut granted = VecDeque::new();
                    overlap.release(ticket, &mut granted);
                    for entry in &mut alive {
                        entry.3 |= overlap.entries.iter().any(|e| e.ticket == entry.0 && e.blockers == 0);
                    }
                }
                for (index, (_, range, access, held)) in alive.iter().enumerate() {
                    let blocked = alive[..index].iter().any(|(_, other, theirs, _)| {
                        other.overlaps(*range)
                            && (*access == Access::Exclusive || *theirs == Access::Exclusive)
                    });
                    prop_assert_eq!(*held, !blocked);
                }
            }
        }
    }
}
