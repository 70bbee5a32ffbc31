//! A set of numbers for bitmaps of whole volumes: a radix tree of 64-bit words.
//!
//! A subtree that is empty or full is not stored. So memory grows with the number of runs, up to 10 bytes for each
//! word of a plain bitmap, and no operation depends on the size of the volume: it costs the height of the tree, plus
//! the stored nodes that it reports, merges or frees.

use core::fmt;
use core::ops::Range;

#[cfg(test)]
pub(crate) mod tests;

/// Children of a branch. The lowest branches then match the pages of the bitmap on disk, so a page whose bits are all
/// alike is one node.
const FANOUT: u64 = 504;

type Root = Branch<Branch<Branch<Branch<u64>>>>;

/// A set of numbers below [`BitSet::END`]. Ranges are cut there.
#[derive(Clone, Default)]
pub(crate) struct BitSet(Root);

impl BitSet {
    /// More than the blocks of the largest volume.
    pub(crate) const END: u64 = Root::SPAN;
    /// All numbers that a set can hold.
    pub(crate) const ALL: Range<u64> = 0..Self::END;

    pub(crate) fn len(&self) -> u64 {
        self.0.count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn insert(&mut self, range: Range<u64>) {
        if let Some(range) = clipped(range) {
            self.0.insert(range);
        }
    }

    /// Adds `first + n` for each bit `n` of `word`. `first` is a multiple of 64.
    pub(crate) fn insert_word(&mut self, first: u64, word: u64) {
        assert!(first.is_multiple_of(64) && first < Self::END, "{first}");
        if word != 0 {
            self.0.insert_word(first, word);
        }
    }

    pub(crate) fn remove(&mut self, range: Range<u64>) {
        if let Some(range) = clipped(range) {
            self.0.remove(range);
        }
    }

    /// Moves the members in `range` to `other`.
    pub(crate) fn move_to(&mut self, range: Range<u64>, other: &mut Self) {
        if let Some(range) = clipped(range) {
            self.0.move_to(range, &mut other.0);
        }
    }

    pub(crate) fn count_in(&self, range: Range<u64>) -> u64 {
        clipped(range).map_or(0, |range| self.0.count_in(range))
    }

    /// The smallest member in `range`.
    pub(crate) fn first_in(&self, range: Range<u64>) -> Option<u64> {
        self.0.find(clipped(range)?, true)
    }

    /// The smallest number in `range` that is no member.
    pub(crate) fn first_missing_in(&self, range: Range<u64>) -> Option<u64> {
        self.0.find(clipped(range)?, false)
    }

    /// The first run of members in `range`, cut at `len_max`.
    pub(crate) fn first_run_in(&self, range: Range<u64>, len_max: u64) -> Option<Range<u64>> {
        let start = self.first_in(range.clone())?;
        let limit = start.saturating_add(len_max).min(range.end).min(Self::END);
        Some(start..self.first_missing_in(start..limit).unwrap_or(limit))
    }

    /// The members in `range`, in ascending order.
    pub(crate) fn iter_in(&self, mut range: Range<u64>) -> impl Iterator<Item = u64> + '_ {
        core::iter::from_fn(move || {
            let member = self.first_in(range.clone())?;
            range.start = member + 1;
            Some(member)
        })
    }

    /// Calls `visit` with the runs of members in `range`, in ascending order. A run may come in several pieces.
    pub(crate) fn for_each_run(&self, range: Range<u64>, mut visit: impl FnMut(Range<u64>)) {
        if let Some(range) = clipped(range) {
            self.0.for_each_run(range, 0, &mut visit);
        }
    }
}

impl fmt::Debug for BitSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let next = |from| self.first_run_in(from..Self::END, Self::END);
        let runs = core::iter::successors(next(0), |run| next(run.end));
        f.debug_list().entries(runs).finish()
    }
}

fn clipped(range: Range<u64>) -> Option<Range<u64>> {
    Some(range.start..range.end.min(BitSet::END)).filter(|range| !range.is_empty())
}

/// A node of the tree: a set of numbers below `SPAN`. Ranges passed to it are never empty, and end at `SPAN` or before.
trait Node: Clone + Default {
    const SPAN: u64;

    fn full() -> Self;
    fn count(&self) -> u64;
    fn insert(&mut self, range: Range<u64>);
    fn insert_word(&mut self, first: u64, word: u64);
    fn remove(&mut self, range: Range<u64>);
    fn move_to(&mut self, range: Range<u64>, other: &mut Self);
    fn count_in(&self, range: Range<u64>) -> u64;
    /// The smallest number in `range` that is a member, or with `is_member` false, that is not.
    fn find(&self, range: Range<u64>, is_member: bool) -> Option<u64>;
    /// `base` is added to what is reported.
    fn for_each_run(&self, range: Range<u64>, base: u64, visit: &mut impl FnMut(Range<u64>));
}

impl Node for u64 {
    const SPAN: u64 = 64;

    fn full() -> Self {
        Self::MAX
    }

    fn count(&self) -> u64 {
        self.count_ones().into()
    }

    fn insert(&mut self, range: Range<u64>) {
        *self |= mask(range);
    }

    fn insert_word(&mut self, _first: u64, word: u64) {
        *self |= word;
    }

    fn remove(&mut self, range: Range<u64>) {
        *self &= !mask(range);
    }

    fn move_to(&mut self, range: Range<u64>, other: &mut Self) {
        let moved = *self & mask(range);
        *self ^= moved;
        *other |= moved;
    }

    fn count_in(&self, range: Range<u64>) -> u64 {
        (self & mask(range)).count()
    }

    fn find(&self, range: Range<u64>, is_member: bool) -> Option<u64> {
        let found = mask(range) & if is_member { *self } else { !self };
        (found != 0).then(|| found.trailing_zeros().into())
    }

    fn for_each_run(&self, range: Range<u64>, base: u64, visit: &mut impl FnMut(Range<u64>)) {
        runs_of(self & mask(range)).for_each(|run| visit(base + run.start..base + run.end));
    }
}

/// A word with the bits of `range`, which is not empty and ends at 64 at the latest.
pub(crate) fn mask(range: Range<u64>) -> u64 {
    (u64::MAX << range.start) & (u64::MAX >> (64 - range.end))
}

/// The runs of ones in a word.
pub(crate) fn runs_of(mut word: u64) -> impl Iterator<Item = Range<u64>> {
    core::iter::from_fn(move || {
        let start = (word != 0).then(|| word.trailing_zeros())?;
        let run = start.into()..(start + (word >> start).trailing_ones()).into();
        word &= !mask(run.clone());
        Some(run)
    })
}

/// [`FANOUT`] nodes, of which only those that are not empty are stored. A full branch stores none.
#[derive(Clone, Default)]
struct Branch<T> {
    /// Number of members in the whole subtree.
    count: u64,
    /// For each of `children`, its position among the [`FANOUT`] possible ones; ascending.
    slots: Vec<u16>,
    children: Vec<T>,
}

impl<T: Node> Branch<T> {
    fn is_full(&self) -> bool {
        self.count == Self::SPAN
    }

    fn is_whole(range: &Range<u64>) -> bool {
        *range == (0..Self::SPAN)
    }

    /// The slots that `range` touches.
    fn slots_of(range: &Range<u64>) -> Range<u16> {
        let slot = |nr: u64| u16::try_from(nr).expect("at most FANOUT");
        slot(range.start / T::SPAN)..slot(range.end.div_ceil(T::SPAN))
    }

    /// The first number of `slot`.
    fn base(slot: u16) -> u64 {
        u64::from(slot) * T::SPAN
    }

    /// The part of `range` in `slot`, relative to that. Each step to a child goes through here.
    fn part(range: &Range<u64>, slot: u16) -> Range<u64> {
        #[cfg(test)]
        tests::count_step();
        let base = Self::base(slot);
        range.start.saturating_sub(base)..(range.end - base).min(T::SPAN)
    }

    /// Indices of the stored children that `range` touches.
    fn stored(&self, range: &Range<u64>) -> Range<usize> {
        let slots = Self::slots_of(range);
        let index = |bound: u16| self.slots.partition_point(|slot| *slot < bound);
        index(slots.start)..index(slots.end)
    }

    /// The stored children that `range` touches: their first numbers, and their parts of `range`.
    fn children_in(&self, range: Range<u64>) -> impl Iterator<Item = (u64, &T, Range<u64>)> {
        self.stored(&range).map(move |index| {
            let slot = self.slots[index];
            let part = Self::part(&range, slot);
            (Self::base(slot), &self.children[index], part)
        })
    }

    /// Gives a full branch its children, so that one of them can change.
    fn expand(&mut self) {
        if self.is_full() && self.slots.is_empty() {
            self.slots.extend(Self::slots_of(&(0..Self::SPAN)));
            self.children.resize(self.slots.len(), T::full());
        }
    }

    /// Changes the child in `slot`, whether it is stored or not.
    fn edit(&mut self, slot: u16, change: impl FnOnce(&mut T)) {
        self.expand();
        let index = self.slots.binary_search(&slot).unwrap_or_else(|index| {
            self.slots.insert(index, slot);
            self.children.insert(index, T::default());
            index
        });
        let child = &mut self.children[index];
        self.count -= child.count();
        change(child);
        self.count += child.count();
        if child.count() == 0 {
            self.slots.remove(index);
            self.children.remove(index);
        } else if self.is_full() {
            *self = Self::full();
        }
    }

    /// Lets `take` remove members from each child that `range` touches.
    fn take_from(&mut self, range: &Range<u64>, mut take: impl FnMut(u16, &mut T, Range<u64>)) {
        self.expand();
        // Backwards, since children that become empty are removed.
        for index in self.stored(range).rev() {
            let slot = self.slots[index];
            self.edit(slot, |child| take(slot, child, Self::part(range, slot)));
        }
    }
}

impl<T: Node> Node for Branch<T> {
    const SPAN: u64 = FANOUT * T::SPAN;

    fn full() -> Self {
        Self {
            count: Self::SPAN,
            ..Self::default()
        }
    }

    fn count(&self) -> u64 {
        self.count
    }

    fn insert(&mut self, range: Range<u64>) {
        if Self::is_whole(&range) {
            *self = Self::full();
        }
        for slot in Self::slots_of(&range) {
            if self.is_full() {
                return;
            }
            self.edit(slot, |child| child.insert(Self::part(&range, slot)));
        }
    }

    fn insert_word(&mut self, first: u64, word: u64) {
        if !self.is_full() {
            let range = first..first + 64;
            let slot = Self::slots_of(&range).start;
            let first = Self::part(&range, slot).start;
            self.edit(slot, |child| child.insert_word(first, word));
        }
    }

    fn remove(&mut self, range: Range<u64>) {
        if Self::is_whole(&range) {
            *self = Self::default();
        } else {
            self.take_from(&range, |_, child, part| child.remove(part));
        }
    }

    fn move_to(&mut self, range: Range<u64>, other: &mut Self) {
        if other.is_full() {
            self.remove(range);
        } else if Self::is_whole(&range) && (self.is_full() || other.count == 0) {
            *other = core::mem::take(self);
        } else {
            self.take_from(&range, |slot, child, part| {
                other.edit(slot, |theirs| child.move_to(part, theirs));
            });
        }
    }

    fn count_in(&self, range: Range<u64>) -> u64 {
        if self.is_full() {
            range.end - range.start
        } else if Self::is_whole(&range) {
            self.count
        } else {
            let children = self.children_in(range);
            children.map(|(_, child, part)| child.count_in(part)).sum()
        }
    }

    fn find(&self, range: Range<u64>, is_member: bool) -> Option<u64> {
        if self.is_full() {
            return is_member.then_some(range.start);
        }
        // Up to here everything has been looked at. A gap between stored children holds no members.
        let (mut next, end) = (range.start, range.end);
        for (base, child, part) in self.children_in(range) {
            if !is_member && next < base {
                break;
            }
            if let Some(found) = child.find(part, is_member) {
                return Some(base + found);
            }
            next = base + T::SPAN;
        }
        (!is_member && next < end).then_some(next)
    }

    fn for_each_run(&self, range: Range<u64>, base: u64, visit: &mut impl FnMut(Range<u64>)) {
        if self.is_full() {
            return visit(base + range.start..base + range.end);
        }
        for (first, child, part) in self.children_in(range) {
            child.for_each_run(part, base + first, visit);
        }
    }
}
