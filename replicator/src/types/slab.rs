//! Storage for whatever is under way (operations, requests, connections), by key.

/// Identifies a value in a [`Slab`]. When its place is used again, the next value has another generation, so that a
/// late completion finds nothing instead of the wrong value.
///
/// The default identifies no value, because generations begin at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Place in the slab.
    pub index: u32,
    /// Number of the value among those that had this place.
    pub generation: u32,
}

impl Key {
    /// The key as one number, for messages and for the kernel. It is never 0 for a value in a slab.
    pub fn to_u64(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.index)
    }

    /// The key that [`Self::to_u64`] made this number of.
    pub fn from_u64(number: u64) -> Self {
        let [g0, g1, g2, g3, i0, i1, i2, i3] = number.to_be_bytes();
        Self {
            index: u32::from_be_bytes([i0, i1, i2, i3]),
            generation: u32::from_be_bytes([g0, g1, g2, g3]),
        }
    }
}

/// Values by key. Inserting, finding and removing one is O(1), and a steady state allocates nothing, because places
/// are used again.
#[derive(Clone, Debug)]
pub struct Slab<T> {
    slots: Vec<Slot<T>>,
    free: Vec<u32>,
}

#[derive(Clone, Debug)]
struct Slot<T> {
    generation: u32,
    value: Option<T>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
        }
    }
}

impl<T> Slab<T> {
    /// Keeps the value, and returns its key.
    ///
    /// # Panics
    /// At 2^32 values: every kind of value has a much lower limit.
    pub fn insert(&mut self, value: T) -> Key {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot {
                generation: 0,
                value: None,
            });
            u32::try_from(self.slots.len() - 1).expect("fewer than 2^32 values")
        });
        let slot = &mut self.slots[index as usize];
        // Never 0, so that the default key finds nothing.
        slot.generation = slot.generation.wrapping_add(1).max(1);
        slot.value = Some(value);
        Key {
            index,
            generation: slot.generation,
        }
    }

    /// The value of `key`; `None` after it was removed.
    pub fn get(&self, key: Key) -> Option<&T> {
        let slot = self.slots.get(key.index as usize)?;
        slot.value
            .as_ref()
            .filter(|_| slot.generation == key.generation)
    }

    /// Like [`Self::get`], to change the value.
    pub fn get_mut(&mut self, key: Key) -> Option<&mut T> {
        let slot = self.slots.get_mut(key.index as usize)?;
        slot.value
            .as_mut()
            .filter(|_| slot.generation == key.generation)
    }

    /// Removes and returns the value of `key`, if it is still there.
    pub fn remove(&mut self, key: Key) -> Option<T> {
        let slot = self.slots.get_mut(key.index as usize)?;
        let value = slot.value.take_if(|_| slot.generation == key.generation)?;
        self.free.push(key.index);
        Some(value)
    }

    /// Removes and returns the values for which `is_gone` is true, in the order of their places.
    pub fn remove_where(&mut self, is_gone: impl Fn(&T) -> bool) -> Vec<T> {
        let keys = self.keys_where(is_gone);
        keys.into_iter()
            .filter_map(|key| self.remove(key))
            .collect()
    }

    /// Number of values.
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Whether there is no value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All values with their keys, in the order of their places.
    pub fn iter(&self) -> impl Iterator<Item = (Key, &T)> {
        (0..).zip(&self.slots).filter_map(|(index, slot)| {
            let generation = slot.generation;
            let value = slot.value.as_ref()?;
            Some((Key { index, generation }, value))
        })
    }

    /// Keys of all values, in the order of their places.
    pub fn keys(&self) -> Vec<Key> {
        self.keys_where(|_| true)
    }

    /// Keys of the values for which `is_wanted` is true. They are collected, so that the slab can then be changed.
    pub fn keys_where(&self, is_wanted: impl Fn(&T) -> bool) -> Vec<Key> {
        self.iter()
            .filter(|(_, value)| is_wanted(value))
            .map(|(key, _)| key)
            .collect()
    }

    /// Key of the value that has the place `index` now, if any.
    pub fn key_at(&self, index: u32) -> Option<Key> {
        let slot = self.slots.get(index as usize)?;
        slot.value.as_ref().map(|_| Key {
            index,
            generation: slot.generation,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_outlives_its_value_without_finding_the_next_one() {
        let mut slab = Slab::default();
        let first = slab.insert("a");
        assert_eq!(Key::from_u64(first.to_u64()), first);
        assert_eq!(slab.remove(first), Some("a"));
        assert_eq!((slab.len(), slab.key_at(first.index)), (0, None));
        let second = slab.insert("b");
        assert_eq!(second.index, first.index, "the place is used again");
        assert_eq!(slab.get(first), None);
        assert_eq!(slab.get_mut(first), None);
        assert_eq!(slab.remove(first), None);
        assert_eq!(slab.get(second), Some(&"b"));
        assert_eq!(slab.get_mut(second), Some(&mut "b"));
        assert_eq!(slab.key_at(second.index), Some(second));
        assert_eq!((slab.len(), slab.keys()), (1, vec![second]));
    }

    #[test]
    fn the_default_key_finds_nothing() {
        let mut slab = Slab::default();
        let first = slab.insert('a');
        assert_eq!(first.index, Key::default().index);
        assert_eq!(Key::default().to_u64(), 0);
        assert_eq!(slab.get(Key::default()), None);
        assert_eq!(slab.remove(Key::default()), None);
        assert_eq!(slab.get(first), Some(&'a'));
    }

    #[test]
    fn what_is_taken_out_comes_in_slot_order_and_the_rest_stays() {
        let mut slab = Slab::default();
        let keys = [5, 2, 7, 4].map(|value| slab.insert(value));
        assert_eq!(slab.remove_where(|value| value % 2 == 1), [5, 7]);
        assert_eq!(
            keys.map(|key| slab.get(key).copied()),
            [None, Some(2), None, Some(4)]
        );
    }
}
