//! What this node keeps about the state of one guest, in `guests/RES/` of the state directory.
//!
//! | file | content |
//! |---|---|
//! | `current` | the [`Record`] |
//! | `received` | the [`Receipt`] |
//! | `pending` | the parts of an installation that has begun and not ended |
//! | `replaced/` | the [`Copies`] |
//! | `*.lock` | nothing |
//!
//! The state is the guest's libvirt definition, UEFI variables and TPM state, which the Primary sends to its peer. The
//! record is the last complete state. The receipt has the digests of what was last received, which reveal later local
//! changes. The copies are backups of overwritten state.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::StateError;
use super::copies::Copies;
use super::files::{self, at};
use super::record::Record;
use twinblk_os::state_file::{Format, Kind, OnDamage, StateFile};
use twinblk_policy::guest_state::Parts;

/// Digests of the last state that was installed here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Receipt {
    /// The digests of the parts as the Primary has sent them.
    pub(super) received: Parts,
    /// The digests of the parts as this host had them afterwards. libvirt may reformat a definition.
    pub(super) installed: Parts,
    /// The digest of libvirt's own file with the definition. An upgrade of libvirt may change how it prints the
    /// definition, but leaves that file alone, so this tells an upgrade from an edit.
    pub(super) stored_definition: Option<String>,
    /// When the Primary's state was last known to be this one.
    pub(super) unix_millis: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Store {
    state_dir: PathBuf,
    pub(super) resource: String,
    dir: PathBuf,
}

impl Store {
    pub(super) fn new(state_dir: &Path, resource: &str) -> Self {
        Self {
            state_dir: state_dir.to_owned(),
            resource: resource.to_owned(),
            dir: state_dir.join("guests").join(resource),
        }
    }

    /// Whether state was ever received or recorded. Both take the lock `install`, whose file then stays.
    pub(super) fn exists(&self) -> bool {
        self.dir.join("install.lock").exists()
    }

    pub(super) fn delete(&self) -> Result<(), StateError> {
        match self.dir.exists() {
            true => fs::remove_dir_all(&self.dir).map_err(at(&self.dir)),
            false => Ok(()),
        }
    }

    /// Takes the lock `name`. This needs no timeout, since every holder of the lock waits only with timeouts.
    pub(super) fn lock(&self, name: &str) -> Result<Flock<File>, StateError> {
        files::create_dir(&self.dir, 0o700, 0o700)?;
        let path = self.dir.join(format!("{name}.lock"));
        let file = File::create(&path).map_err(at(&path))?;
        Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| at(&path)(errno.into()))
    }

    /// The receipt; `None` if it is missing or unreadable. All state here then counts as changed locally, and is backed
    /// up before it is overwritten.
    pub(super) fn receipt(&self) -> Option<Receipt> {
        self.file("received").read().ok()?
    }

    pub(super) fn set_receipt(&self, receipt: Option<&Receipt>) -> Result<(), StateError> {
        self.write("received", receipt)
    }

    pub(super) fn pending(&self) -> Result<Option<Parts>, StateError> {
        let file = self.file("pending");
        file.read().map_err(|error| {
            let why = format!("{error}; remove it to go on with the state that libvirt has");
            at(&file.path())(io::Error::new(error.kind(), why))
        })
    }

    pub(super) fn set_pending(&self, parts: Option<&Parts>) -> Result<(), StateError> {
        self.write("pending", parts)
    }

    fn file<T: Serialize + DeserializeOwned>(&self, name: &str) -> StateFile<T> {
        let name = format!("guests/{}/{name}", self.resource);
        Kind::private(Format::JSON, OnDamage::SetAside).at(&self.state_dir, &name)
    }

    fn write<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        value: Option<&T>,
    ) -> Result<(), StateError> {
        let file = self.file(name);
        file.set(value).map_err(at(&file.path()))
    }

    pub(super) fn record(&self) -> Option<Record> {
        self.file("current").read().ok()?
    }

    /// Reads the record in order to replace it. A damaged one reads as empty, and the next write preserves it under
    /// another name. Any other error is returned.
    pub(super) fn record_to_replace(&self) -> Result<Record, StateError> {
        let file = self.file("current");
        let record = file.read_or(Record::default).map_err(at(&file.path()))?;
        Ok(record.unwrap_or_default())
    }

    pub(super) fn set_record(&self, record: Option<&Record>) -> Result<(), StateError> {
        self.write("current", record)
    }

    pub(super) fn copies(&self) -> Copies {
        Copies {
            dir: self.dir.join("replaced"),
        }
    }
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_damaged_journal_is_no_finished_installation() {
        let dir = TestDir::new("guest-store");
        let store = Store::new(&dir, "web");
        store.set_pending(Some(&Parts::default())).unwrap();
        fs::write(store.dir.join("pending"), "{").unwrap();
        assert!(store.pending().is_err());
        store.set_pending(None).unwrap();
        assert!(matches!(store.pending(), Ok(None)));
    }
}
