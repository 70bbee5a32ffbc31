//! The set of states that the model checker has visited, so that none is searched twice.
//!
//! A hundred million whole states would not fit into memory, so only a 64-bit fingerprint of each is kept, in one
//! open-addressing hash table. If two states had the same fingerprint, one of them would be skipped; with a hundred
//! million states the chance of that is below 1 in 3,000.

/// A set of non-zero fingerprints.
#[derive(Debug)]
pub(super) struct Visited {
    slots: Vec<u64>,
    len: usize,
}

impl Visited {
    pub(super) fn new() -> Self {
        Self {
            slots: vec![0; 1 << 16],
            len: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a fingerprint. Returns whether it is new.
    pub(super) fn insert(&mut self, fingerprint: u64) -> bool {
        if self.len * 10 >= self.slots.len() * 7 {
            self.grow();
        }
        let inserted = place(&mut self.slots, fingerprint.max(1));
        self.len += usize::from(inserted);
        inserted
    }

    pub(super) fn contains(&self, fingerprint: u64) -> bool {
        self.slots[slot_of(&self.slots, fingerprint.max(1))] != 0
    }

    fn grow(&mut self) {
        let mut larger = vec![0; self.slots.len() * 2];
        for fingerprint in self.slots.iter().filter(|slot| **slot != 0) {
            place(&mut larger, *fingerprint);
        }
        self.slots = larger;
    }
}

fn place(slots: &mut [u64], fingerprint: u64) -> bool {
    core::mem::replace(&mut slots[slot_of(slots, fingerprint)], fingerprint) == 0
}

/// The slot that has the fingerprint, or the empty one where it belongs.
fn slot_of(slots: &[u64], fingerprint: u64) -> usize {
    let mask = slots.len() - 1;
    let wide = usize::try_from(fingerprint & u64::from(u32::MAX)).expect("32 bits fit");
    let mut at = wide & mask;
    while ![0, fingerprint].contains(&slots[at]) {
        at = (at + 1) & mask;
    }
    at
}

/// Fingerprint of anything hashable: two independent multiply-rotate lanes, mixed at the end.
///
/// A state has more than a hundred one-byte fields, so seven of them are packed into each word before it is mixed in.
/// Lengths and enum discriminants are mixed in as words of their own.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fingerprint {
    one: u64,
    two: u64,
    /// The bytes that do not fill a word yet, behind a leading 1 that marks how many they are.
    bytes: u64,
}

impl Fingerprint {
    pub(super) fn of(value: &impl core::hash::Hash) -> u64 {
        let mut hasher = Self {
            one: 0x243f_6a88_85a3_08d3,
            two: 0x1319_8a2e_0370_7344,
            bytes: 1,
        };
        value.hash(&mut hasher);
        core::hash::Hasher::finish(&hasher)
    }

    fn word(&mut self, word: u64) {
        // The high bits of a factor affect only the high bits of a product, so they are folded into the low ones first.
        let word = word ^ (word >> 32);
        self.one = (self.one ^ word)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(29);
        self.two = (self.two.rotate_left(23) ^ word).wrapping_mul(0xd6e8_feb8_6659_fd93);
    }
}

impl core::hash::Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.word(u64::from_le_bytes(word));
        }
    }

    fn write_u8(&mut self, value: u8) {
        self.bytes = self.bytes << 8 | u64::from(value);
        if self.bytes >> 56 != 0 {
            self.word(self.bytes);
            self.bytes = 1;
        }
    }

    fn write_u64(&mut self, value: u64) {
        self.word(value);
    }

    fn write_usize(&mut self, value: usize) {
        self.word(u64::try_from(value).expect("at most 64 bits"));
    }

    fn finish(&self) -> u64 {
        let mut all = *self;
        all.word(self.bytes);
        let mut mixed = all.one ^ all.two.rotate_left(32);
        mixed = (mixed ^ (mixed >> 31)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed ^ (mixed >> 29)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::super::machine::Machine;
    use super::super::state::ViewIndex;
    use super::super::{Rules, Scope, Start};
    use super::*;

    #[test]
    fn each_fingerprint_is_new_once() {
        let mut visited = Visited::new();
        // More than the initial capacity, so that the table grows. Groups of about thirty collide in the low bits.
        let fingerprints = (1..60_000_u64).map(|n| n << 32 | (n % 2048 * 32));
        for fingerprint in fingerprints.clone() {
            assert!(visited.insert(fingerprint));
        }
        for fingerprint in fingerprints {
            assert!(!visited.insert(fingerprint));
        }
        assert_eq!(visited.len(), 59_999);
    }

    #[test]
    fn neighbours_have_different_fingerprints() {
        let mut seen = Visited::new();
        for first in 0..300_u64 {
            for second in 0..300_u64 {
                assert!(seen.insert(Fingerprint::of(&(first, second, 0_u8))));
            }
        }
    }

    #[test]
    fn every_byte_counts_at_its_place() {
        let mut seen = Visited::new();
        // Two full words and a part of one.
        for first in 0..20 {
            for second in first + 1..20 {
                for values in 0..225 {
                    let mut fields = [ViewIndex::NONE; 20];
                    fields[first] = ViewIndex(1 + values / 15);
                    fields[second] = ViewIndex(1 + values % 15);
                    assert!(seen.insert(Fingerprint::of(&fields)), "{fields:?}");
                }
            }
        }
    }

    /// The slow oracle is a set of the states themselves.
    #[test]
    fn fingerprints_differ_where_states_do() {
        let scope = Scope::of(Start::Both, [1, 1, 0, 0, 0, 0]);
        let mut machine = Machine::plain(scope, Rules::ALL);
        let initial = machine.initial();
        let mut visited = Visited::new();
        visited.insert(Fingerprint::of(&initial));
        let mut states = HashSet::from([initial]);
        let mut waiting = vec![initial];
        let mut successors = Vec::new();
        while let Some(state) = waiting.pop() {
            machine.successors(&state, &mut successors);
            for (_, next, _) in &successors {
                let new = states.insert(*next);
                assert_eq!(visited.insert(Fingerprint::of(next)), new, "{next:?}");
                if new {
                    waiting.push(*next);
                }
            }
        }
        assert!(states.len() > 1000, "only {} states", states.len());
    }
}
