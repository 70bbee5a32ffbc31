//! What this node keeps about the state of one guest, in `guests/RES/` of the state directory.
//!
//! | file | content |
//! |---|---|
//! | `current` | the [`Record`] |
//! | `received` | the [`Receipt`] |
//! | `pending` | the parts of an installation that has begun and not ended |
//! | `replaced/` | the [`Copies`] |
//! | `*.lock` | nothing |

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::copies::Copies;
use super::files::{self, at};
use super::record::Record;
use super::{STATE_LEN_MAX, StateError};
use twinblk_control::policy::guest_state::Parts;

/// Digests of the last state that was installed here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) received: Parts,
    pub(super) installed: Parts,
    /// When the Primary's state was last known to be this one.
    pub(super) unix_millis: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Store {
    dir: PathBuf,
}

impl Store {
    pub(super) fn new(state_dir: &Path, resource: &str) -> Self {
        let dir = state_dir.join("guests").join(resource);
        Self { dir }
    }

    /// Whether state was ever received or recorded.
    pub(super) fn exists(&self) -> bool {
        self.dir.join("install.lock").exists()
    }

    pub(super) fn delete(&self) -> Result<(), StateError> {
        match self.dir.exists() {
            true => fs::remove_dir_all(&self.dir).map_err(at(&self.dir)),
            false => Ok(()),
        }
    }

    /// Waits for the lock `name`. All who hold one wait only with timeouts.
    pub(super) fn lock(&self, name: &str) -> Result<Flock<File>, StateError> {
        files::create_dir(&self.dir, 0o700, 0o700)?;
        let path = self.dir.join(format!("{name}.lock"));
        let file = File::create(&path).map_err(at(&path))?;
        Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| at(&path)(errno.into()))
    }

    /// A private file for what virsh has to read.
    pub(super) fn scratch_file(&self) -> PathBuf {
        self.dir.join("domain.xml")
    }

    /// Without a readable receipt, all state here counts as this host's own.
    pub(super) fn receipt(&self) -> Option<Receipt> {
        self.read("received").ok()?
    }

    pub(super) fn set_receipt(&self, receipt: Option<&Receipt>) -> Result<(), StateError> {
        self.write("received", receipt)
    }

    pub(super) fn pending(&self) -> Result<Option<Parts>, StateError> {
        self.read("pending")
    }

    pub(super) fn set_pending(&self, parts: Option<&Parts>) -> Result<(), StateError> {
        self.write("pending", parts)
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, StateError> {
        let content = files::read(&self.dir.join(name), 2 * STATE_LEN_MAX)?;
        Ok(content.and_then(|it| serde_json::from_slice(&it).ok()))
    }

    fn write(&self, name: &str, value: Option<&impl Serialize>) -> Result<(), StateError> {
        let path = self.dir.join(name);
        match value.map(serde_json::to_vec) {
            Some(json) => files::replace(&path, &json.map_err(|it| at(&path)(it.into()))?),
            None => files::remove(&path),
        }
    }

    pub(super) fn record(&self) -> Option<Record> {
        self.read("current").ok()?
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
