//! A sparse bitmap of the 64 KiB clusters of a qcow2 file, which tracks the clusters that are in use.
//!
//! Its memory grows with the number of members, not with the length of the file, which may be sparse or damaged. Each
//! word of the bitmap covers an aligned *run* of 128 clusters.

use std::collections::BTreeMap;
use std::ops::Range;

/// Clusters in a run: 8 MiB.
pub(super) const RUN_LEN: u32 = u128::BITS;
const WORD_BITS: u64 = RUN_LEN as u64;

#[derive(Default)]
pub(crate) struct ClusterSet {
    /// The bits of each run, by the run's index. A run without members has no entry, so no word is zero.
    words: BTreeMap<u64, u128>,
}

impl ClusterSet {
    /// Adds `cluster`, and returns whether it was not a member before.
    pub(crate) fn insert(&mut self, cluster: u64) -> bool {
        let word = self.words.entry(cluster / WORD_BITS).or_default();
        let old = *word;
        *word |= 1 << (cluster % WORD_BITS);
        *word != old
    }

    pub(crate) fn contains(&self, cluster: u64) -> bool {
        let word = self.words.get(&(cluster / WORD_BITS));
        word.is_some_and(|it| it >> (cluster % WORD_BITS) & 1 == 1)
    }

    /// One more than the highest member; 0 for the empty set.
    pub(crate) fn end(&self) -> u64 {
        let last = self.words.last_key_value();
        last.map_or(0, |(at, word)| at * WORD_BITS + u64::from(word.ilog2()) + 1)
    }

    /// A copy in which each run with at least `members_min` members is full, except that [`Self::end`] stays the same.
    /// The qcow2 writer uses it to leave the few free clusters of a mostly used run untouched.
    pub(crate) fn filled(&self, members_min: u32) -> Self {
        let mut words = self.words.clone();
        for word in words
            .values_mut()
            .filter(|word| word.count_ones() >= members_min)
        {
            *word = u128::MAX;
        }
        if let Some((at, last)) = self.words.last_key_value() {
            words
                .entry(*at)
                .and_modify(|word| *word &= u128::MAX >> last.leading_zeros());
        }
        Self { words }
    }

    /// The members, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.words.iter().flat_map(|(at, word)| {
            let bits = (0..=word.ilog2()).filter(move |bit| word >> bit & 1 == 1);
            bits.map(move |bit| at * WORD_BITS + u64::from(bit))
        })
    }

    /// The ranges of clusters below the highest member that are not in the set.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Range<u64>> {
        let mut next = 0;
        let before = self
            .iter()
            .map(move |it| std::mem::replace(&mut next, it + 1)..it);
        before.filter(|it| !it.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn only_runs_with_enough_members_are_filled_and_the_end_stays() {
        let mut set = ClusterSet::default();
        for cluster in [3, 9, 130, 400, 405] {
            set.insert(cluster);
        }
        assert!(
            set.filled(2)
                .iter()
                .eq((0..128).chain([130]).chain(384..=405))
        );
    }

    #[test]
    fn it_agrees_with_a_plain_set() {
        let (mut set, mut plain) = (ClusterSet::default(), BTreeSet::new());
        for cluster in (1..300u64).map(|it| it * it * 127 % 641) {
            assert_eq!(set.contains(cluster), plain.contains(&cluster));
            assert_eq!(set.insert(cluster), plain.insert(cluster));
            assert_eq!(Some(&(set.end() - 1)), plain.last());
            assert!(set.iter().eq(plain.iter().copied()));
            assert!(
                set.gaps()
                    .flatten()
                    .eq((0..set.end()).filter(|it| !plain.contains(it)))
            );
        }
    }
}
