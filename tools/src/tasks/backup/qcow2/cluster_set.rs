//! A set of clusters of a file. Its memory follows its members, not the length that the file claims.

use std::collections::BTreeMap;
use std::ops::Range;

const WORD_BITS: u64 = u128::BITS as u64;

#[derive(Default)]
pub(crate) struct ClusterSet {
    /// No word is zero.
    words: BTreeMap<u64, u128>,
}

impl ClusterSet {
    /// Returns whether it is new.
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

    /// The cluster behind the last member.
    pub(crate) fn end(&self) -> u64 {
        let last = self.words.last_key_value();
        last.map_or(0, |(at, word)| at * WORD_BITS + u64::from(word.ilog2()) + 1)
    }

    /// The members, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.words.iter().flat_map(|(at, word)| {
            let bits = (0..=word.ilog2()).filter(move |bit| word >> bit & 1 == 1);
            bits.map(move |bit| at * WORD_BITS + u64::from(bit))
        })
    }

    /// The runs before the last member that are not in the set.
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
