//! The last known memory use of each guest, as measured here or reported by the peer.
//!
//! A failover uses these figures to decide which guests fit into this host's memory. The peer cannot be asked then, and
//! both hosts may have lost power, so they are kept in a file.

use std::collections::BTreeMap;
use std::path::Path;

use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile};
use twinblk_policy::guests::footprint::MemoryUse;

/// By resource.
type Uses = BTreeMap<String, MemoryUse>;

/// In the state directory. Older versions ignore it.
const FILE: &str = "memory-use.json";

/// Without a record, a guest counts with its full size in a failover.
const KIND: Kind<Uses> = Kind::new(Format::JSON, OnDamage::Replace, OnFull::Fail);

/// The records and their file.
pub(crate) struct MemoryUses {
    file: StateFile<Uses>,
    /// Never locked during I/O: the thread that kills guests reads it.
    current: Guarded<Uses>,
    /// What the file holds. Its lock also serialises the writes.
    stored: Guarded<Uses>,
}

impl MemoryUses {
    pub(crate) fn open(state_dir: &Path) -> Self {
        let file = KIND.at(state_dir, FILE);
        let uses = file.read().ok().flatten().unwrap_or_default();
        Self {
            file,
            current: Guarded::new(uses.clone()),
            stored: Guarded::new(uses),
        }
    }

    pub(crate) fn get(&self, resource: &str) -> Option<MemoryUse> {
        self.current.lock().get(resource).copied()
    }

    /// Updates the record in memory, and returns whether it has changed. [`Self::save`] writes it.
    pub(crate) fn set(&self, resource: &str, record: MemoryUse) -> bool {
        self.current.lock().insert(resource.to_owned(), record) != Some(record)
    }

    /// Drops the records of resources for which `exists` is false, and writes the file if the rest has changed. After a
    /// failure, the next call tries again.
    pub(crate) fn save(&self, exists: impl Fn(&str) -> bool) {
        let mut stored = self.stored.lock();
        let uses = {
            let mut current = self.current.lock();
            current.retain(|resource, _| exists(resource));
            current.clone()
        };
        if uses != *stored {
            match self.file.write(&uses) {
                Ok(()) => *stored = uses,
                Err(error) => tracing::debug!(%error, "the memory use of guests is not stored"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn the_records_of_existing_resources_outlast_a_restart() {
        let dir = TestDir::new("memory-uses");
        let record = MemoryUse {
            bytes: 1 << 30,
            is_local: false,
        };
        let uses = MemoryUses::open(&dir);
        assert!(uses.set("web", record) && uses.set("removed", record));
        assert!(!uses.set("web", record));
        uses.save(|resource| resource == "web");
        let next = MemoryUses::open(&dir);
        assert_eq!([next.get("web"), next.get("removed")], [Some(record), None]);
    }
}
