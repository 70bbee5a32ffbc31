//! The values of the keys that were added after version 0.2.0. They need no field, so a new key needs only its row.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use super::key::{AnyKey, Key, TableKeys};
use crate::config::canonical::Entry;
use crate::config::diagnostic::Findings;
use crate::config::reader::Section;

/// A key as it was written.
#[derive(Debug)]
pub(in crate::config) struct Setting {
    pub(super) entry: Entry,
    /// It has the type of its key, and never changes.
    pub(super) value: AssertUnwindSafe<Box<dyn Any + Send + Sync>>,
}

impl PartialEq for Setting {
    fn eq(&self, other: &Self) -> bool {
        self.entry == other.entry
    }
}

impl Eq for Setting {}

/// Those of one table, by name. Defaults are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::config) struct Values(pub(in crate::config) BTreeMap<&'static str, Arc<Setting>>);

impl Values {
    pub(in crate::config) fn read(
        table: &TableKeys,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Self {
        for key in table.listed_first {
            section.accept(key);
        }
        let written = table.added().filter_map(|key| key.setting(section, found));
        let kept = written.filter(|setting| !setting.entry.is_default);
        Self(
            kept.map(|setting| (setting.entry.key, Arc::new(setting)))
                .collect(),
        )
    }

    pub(in crate::config) fn written<T: Clone>(&self, key: &Key<T>) -> Option<T> {
        self.0.get(key.name)?.value.downcast_ref().cloned()
    }

    pub(in crate::config) fn get<T: Clone>(&self, key: &Key<T>) -> T {
        key.or_default(self.written(key))
    }

    /// The keys in canonical form. A table of version 0.2.0 shows defaults, too.
    pub(in crate::config) fn entries(&self, table: &TableKeys) -> Vec<Entry> {
        let entry = |key: &dyn AnyKey| match self.0.get(key.name()) {
            Some(setting) => Some(setting.entry.clone()),
            None => key.default_entry().filter(|_| table.since.is_none()),
        };
        table.added().filter_map(entry).collect()
    }
}
