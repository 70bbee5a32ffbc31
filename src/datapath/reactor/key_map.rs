//! A side table that is indexed by the keys of a `Slab` that another component owns.
//!
//! A `Key` is a slot index plus a generation, which changes when the slot is reused. For example, the resources are in
//! one slab, and admission and the peer links each keep their own state for a resource in a [`KeyMap`].

use replicator::types::slab::Key;

/// What one part keeps for each value of another part's slab, such as for each resource. A lookup costs what it does
/// in the slab, and a key of an earlier value in the same place finds nothing.
pub(crate) struct KeyMap<T> {
    slots: Vec<Option<(Key, T)>>,
}

impl<T> Default for KeyMap<T> {
    fn default() -> Self {
        Self { slots: Vec::new() }
    }
}

impl<T> KeyMap<T> {
    /// # Panics
    /// If the entry of an earlier value in this place was not removed.
    pub(crate) fn insert(&mut self, key: Key, value: T) {
        let index = key.index as usize;
        if self.slots.len() <= index {
            self.slots.resize_with(index + 1, || None);
        }
        let earlier = self.slots[index].replace((key, value));
        assert!(earlier.is_none(), "an entry has outlived its key");
    }

    pub(crate) fn get(&self, key: Key) -> Option<&T> {
        let (own, value) = self.slots.get(key.index as usize)?.as_ref()?;
        (*own == key).then_some(value)
    }

    pub(crate) fn get_mut(&mut self, key: Key) -> Option<&mut T> {
        let (own, value) = self.slots.get_mut(key.index as usize)?.as_mut()?;
        (*own == key).then_some(value)
    }

    pub(crate) fn remove(&mut self, key: Key) -> Option<T> {
        let slot = self.slots.get_mut(key.index as usize)?;
        slot.take_if(|(own, _)| *own == key).map(|(_, value)| value)
    }

    /// All entries, in the order of their places.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Key, &T)> {
        self.slots.iter().flatten().map(|(key, it)| (*key, it))
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().flatten().map(|(_, value)| value)
    }

    /// Keys of the values for which `is_wanted` is true. They are collected, so that the table can then be changed.
    pub(crate) fn keys_where(&self, is_wanted: impl Fn(&T) -> bool) -> Vec<Key> {
        let wanted = self.iter().filter(|(_, value)| is_wanted(value));
        wanted.map(|(key, _)| key).collect()
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::slab::Slab;

    use super::*;

    #[test]
    fn a_key_of_an_earlier_value_in_the_same_place_finds_nothing() {
        let (mut slab, mut map) = (Slab::default(), KeyMap::default());
        let old = slab.insert(());
        map.insert(old, "old");
        slab.remove(old);
        assert_eq!(map.remove(old), Some("old"));
        let new = slab.insert(());
        assert_eq!(new.index, old.index);
        map.insert(new, "new");
        assert_eq!(map.get(old), None);
        assert_eq!(map.get_mut(old), None);
        assert_eq!(map.remove(old), None);
        assert_eq!(map.iter().collect::<Vec<_>>(), [(new, &"new")]);
    }
}
