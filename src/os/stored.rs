//! A value that is cached in memory and persisted in a [`StateFile`], a small file that is replaced atomically.
//!
//! Readers never wait for the disk: the start of a guest must not hang because another thread is writing a record. So
//! the value and the file have separate locks, and only a change holds the file's lock during I/O.

use std::collections::BTreeMap;
use std::io;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};

use super::state_file::{OnDamage, OnFull, StateFile};
use crate::guarded::Guarded;

/// A persisted value. `Stored::default()` has no file, and lives only in memory.
#[derive(Debug, Default)]
pub struct Stored<T> {
    value: Guarded<T>,
    /// Locked during a change, which serialises writers. `None` if changes stay in memory, as for an unreadable file
    /// that must be preserved.
    file: Guarded<Option<StateFile<T>>>,
    is_unsaved: AtomicBool,
}

impl<T: Clone + Default + PartialEq> Stored<T> {
    /// Reads `file`. A missing file yields the default value. If the file is unreadable, `assume` supplies the value
    /// that is safe.
    pub fn open(file: StateFile<T>, assume: impl FnOnce() -> T) -> Self {
        let mut is_preserved = false;
        let value = file.load(|| {
            is_preserved = file.kind.on_damage == OnDamage::Preserve;
            assume()
        });
        Self {
            value: Guarded::new(value.unwrap_or_default()),
            file: Guarded::new((!is_preserved).then_some(file)),
            is_unsaved: AtomicBool::new(false),
        }
    }

    /// The value, which is locked while the result lives.
    pub fn get(&self) -> impl Deref<Target = T> {
        self.value.lock()
    }

    /// Whether the last write has failed, so that the file may differ from the value.
    pub fn is_unsaved(&self) -> bool {
        self.is_unsaved.load(Ordering::Relaxed)
    }

    /// Changes the value, and writes the file unless that already holds the result. Returns the result of `change`.
    ///
    /// # Errors
    /// If the value is not durable. The change has then taken effect only under [`OnFull::Retry`].
    pub fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> io::Result<R> {
        let file = self.file.lock();
        let mut next = self.get().clone();
        let result = change(&mut next);
        let is_due = next != *self.get() || self.is_unsaved();
        if let Some(file) = file.as_ref().filter(|_| is_due) {
            if file.kind.on_full == OnFull::Retry {
                self.value.lock().clone_from(&next);
            }
            let written = file.write(&next);
            self.is_unsaved.store(written.is_err(), Ordering::Relaxed);
            written?;
        }
        *self.value.lock() = next;
        Ok(result)
    }

    /// Repeats a write that has failed.
    pub fn save(&self) -> io::Result<()> {
        match self.is_unsaved() {
            true => self.update(|_| ()),
            false => Ok(()),
        }
    }
}

impl<V: Clone + PartialEq> Stored<BTreeMap<String, V>> {
    /// Like [`Self::update`], for the entry of one resource. `None` removes it.
    pub fn set(&self, resource: &str, entry: Option<V>) -> io::Result<()> {
        self.update(|all| match entry {
            Some(entry) => drop(all.insert(resource.to_owned(), entry)),
            None => drop(all.remove(resource)),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use test_common::TestDir;

    use super::super::state_file::{Format, Kind, set_aside};
    use super::*;

    fn open(dir: &TestDir, on_damage: OnDamage, on_full: OnFull) -> Stored<u8> {
        Stored::open(
            Kind::new(Format::JSON, on_damage, on_full).at(dir, "count"),
            || 99,
        )
    }

    #[test]
    fn an_assumption_outlasts_a_restart_and_the_policy_decides_on_the_damaged_file() {
        for (policy, text, kept) in [
            (OnDamage::SetAside, "1", 1),
            (OnDamage::Preserve, "?", 0),
            (OnDamage::Replace, "1", 0),
        ] {
            let dir = TestDir::new("stored-damaged");
            fs::write(dir.join("count"), "?").unwrap();
            open(&dir, policy, OnFull::Fail);
            let stored = open(&dir, policy, OnFull::Fail);
            assert_eq!(*stored.get(), 99);
            stored.update(|count| *count = 1).unwrap();
            assert_eq!(*stored.get(), 1);
            assert_eq!(fs::read_to_string(dir.join("count")).unwrap(), text);
            assert_eq!(set_aside(&dir).len(), kept);
        }
    }

    #[test]
    fn a_change_that_cannot_be_written_counts_only_if_it_is_retried() {
        for (policy, wanted) in [(OnFull::Fail, 1), (OnFull::UseSpare, 1), (OnFull::Retry, 2)] {
            let dir = TestDir::new("stored-full");
            let open = || open(&dir, OnDamage::SetAside, policy);
            let stored = open();
            stored.update(|count| *count = 1).unwrap();
            fs::create_dir(dir.join("count.new")).unwrap();
            stored.update(|count| *count = 2).unwrap_err();
            assert_eq!((*stored.get(), *open().get()), (wanted, 1));
            fs::remove_dir(dir.join("count.new")).unwrap();
            stored.save().unwrap();
            assert_eq!(*open().get(), wanted);
        }
    }
}
