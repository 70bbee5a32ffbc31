//! Keeps this host's record of a guest's last complete state. [`twinblk_policy::guest_generation`] has the rules.
//!
//! The Primary records each change before its peer gets it, and the peer records what it installs. So either host can
//! replace a deleted TPM state while the other one is away.
//!
//! Nothing here asks libvirt, which does not answer while its hook runs.
//!
//! The state is the guest's libvirt definition, UEFI variables and TPM state; the last two are its *parts*. [`Parts`]
//! holds a state as it is stored, in base64, and a [`Unit`] holds it decoded. A *generation* lasts as long as each
//! state is a later version of the one before. When a generation ends, as with a reset TPM, its last state is kept as a
//! backup copy.

use std::fs;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use twinblk_api::{StateLayout, StatePart};

use super::{GuestState, InstallLock, StateError, decode, encode, files};
use twinblk_policy::evidence::Fact;
use twinblk_policy::guest_generation::{
    CopyKind, FileCondition, Misfit, Unit, continues, copy_before_overwrite, examine,
};
use twinblk_policy::guest_state::Parts;
use twinblk_policy::guests::definition::{nvram_template, state_files};

/// The content of the file `current`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    pub(crate) state: Parts,
    /// Parts that only the record has: libvirt's files are missing or damaged.
    pub(crate) lost: Vec<StatePart>,
    /// Parts that the administrator wants blank, until the next start has created them.
    pub(crate) reset: Vec<StatePart>,
}

/// Keeps the [`Record`] of one guest.
pub(crate) struct Recorder<'a>(pub(super) &'a GuestState);

/// What a definition says about the state: the UUID, the paths of both files, and the firmware's template of blank
/// variables.
pub(crate) fn state_layout(definition: &str) -> Result<StateLayout, StateError> {
    let files = state_files(definition)?;
    Ok(StateLayout {
        uuid: files.uuid,
        nvram: files.nvram,
        template: nvram_template(definition),
        tpm: files.tpm,
    })
}

/// The length of the firmware's file of blank UEFI variables, if this host has that file.
pub(super) fn template_len(layout: &StateLayout) -> Option<u64> {
    Some(fs::metadata(layout.template.as_ref()?).ok()?.len())
}

/// Decodes a state. One without a definition is empty.
pub(crate) fn unit_of(state: &Parts) -> Result<Unit, StateError> {
    let layout = state.definition.as_deref().map(state_layout).transpose()?;
    Ok(Unit {
        layout: layout.unwrap_or_default(),
        nvram: decode(state.nvram.as_deref())?,
        tpm: decode(state.tpm.as_deref())?,
    })
}

impl Recorder<'_> {
    /// Reads the record. The result is empty if there is none for this domain, or if it cannot be read.
    pub(crate) fn read(&self) -> Record {
        let is_own = |record: &Record| self.0.files_of(&record.state).is_ok();
        self.0.store.record().filter(is_own).unwrap_or_default()
    }

    /// The files that a start with this layout would use.
    pub(crate) fn present(&self, layout: &StateLayout) -> Result<Unit, StateError> {
        let [nvram, tpm] = self.0.read_files([&layout.nvram, &layout.tpm])?;
        Ok(Unit {
            layout: layout.clone(),
            nvram,
            tpm,
        })
    }

    /// Judges the present file of `part` against the recorded one: sound, lost (with the content to restore), or
    /// rightly absent. Fails if it cannot belong to this guest.
    pub(crate) fn examine<'a>(
        &self,
        part: StatePart,
        present: &Unit,
        recorded: &'a Unit,
    ) -> Result<FileCondition<'a>, Misfit> {
        examine(part, present, recorded, template_len(&present.layout))
    }

    /// The next record: `state`, with its lost parts taken from the present record.
    pub(super) fn completed(&self, mut state: Parts) -> Result<Record, StateError> {
        let old = self.read();
        let (present, recorded) = (unit_of(&state)?, unit_of(&old.state).unwrap_or_default());
        let (mut lost, mut reset) = (Vec::new(), Vec::new());
        for part in StatePart::ALL {
            match self.examine(part, &present, &recorded)? {
                FileCondition::Sound => {}
                FileCondition::Lost(content) => {
                    *state.file_mut(part) = Some(encode(content));
                    lost.push(part);
                }
                FileCondition::Absent => {
                    *state.file_mut(part) = None;
                    reset.extend(old.reset.contains(&part).then_some(part));
                }
            }
        }
        Ok(Record { state, lost, reset })
    }

    /// Returns `recorded` with libvirt's present files in place of the recorded ones, where they exist. `None` unless
    /// the result is of the same generation.
    pub(crate) fn with_later_files(&self, recorded: &Parts) -> Option<Parts> {
        let mut later = self.0.capture_with(recorded.definition.clone()?).ok()?;
        later.nvram = later.nvram.or(recorded.nvram.clone());
        later.tpm = later.tpm.or(recorded.tpm.clone());
        let (old, new) = (unit_of(recorded).ok()?, unit_of(&later).ok()?);
        (continues(&old, &new) == Fact::Yes).then_some(later)
    }

    /// On the Primary: records the present state, and returns it complete. A full disk must not stop its replication.
    pub(crate) fn update(&self, definition: String) -> Result<Record, StateError> {
        let _lock = self.0.lock();
        let new = self.completed(self.0.capture_with(definition)?)?;
        if let Err(error) = self.write(&new) {
            tracing::warn!(%error, domain = self.0.domain.name(), "the guest's state is not recorded");
        }
        Ok(new)
    }

    /// Replaces the record. If the old record's generation ends with that, it is backed up first.
    pub(super) fn write(&self, new: &Record) -> Result<(), StateError> {
        let old = self.0.store.record_to_replace()?;
        if old == *new {
            return Ok(());
        }
        // A file has just been lost, so back up the last complete state. The next start may create a blank file, which
        // its format does not tell from a changed one.
        if old.lost.is_empty() && !new.lost.is_empty() {
            self.0.copies().keep(&old.state, CopyKind::Generation)?;
        }
        self.back_up_before_overwrite(&old.state, &new.state, Fact::Yes)?;
        self.0.store.set_record(Some(new))
    }

    /// Backs up `old` before `new` overwrites it, if its generation ends or it has changes of its own. `is_shared`: the
    /// author of `new` had all of `old`. Returns the backup's directory, unless the backup is only a precaution.
    pub(super) fn back_up_before_overwrite(
        &self,
        old: &Parts,
        new: &Parts,
        is_shared: Fact,
    ) -> Result<Option<PathBuf>, StateError> {
        if old.definition.is_none() {
            return Ok(None);
        }
        let units = unit_of(old).ok().zip(unit_of(new).ok());
        let is_same = units.map_or(Fact::Unknown, |(old, new)| continues(&old, &new));
        let Some(kind) = copy_before_overwrite(is_same, is_shared) else {
            return Ok(None);
        };
        let copy = self.0.copies().keep(old, kind)?;
        Ok((kind != CopyKind::Unverified).then_some(copy))
    }

    /// Restores `content` as the file of `part`, unless that has changed since `present` was read. A damaged file is
    /// first backed up, with the rest of `source`.
    pub(crate) fn put_back(
        &self,
        part: StatePart,
        present: &Unit,
        content: &[u8],
        source: &Parts,
    ) -> Result<(), StateError> {
        let _lock = self.0.lock()?;
        let Some(path) = present.layout.path(part).map(|path| self.0.path(path)) else {
            return Ok(());
        };
        if self.present(&present.layout)?.file(part) != present.file(part) {
            return Err(StateError::Unstable);
        }
        if let Some(damaged) = present.file(part) {
            let mut state = source.clone();
            *state.file_mut(part) = Some(encode(damaged));
            self.0.copies().keep(&state, CopyKind::Own)?;
        }
        files::install(part, &path, content)
    }

    /// Begins a generation with the present files of `definition`. A lost one comes from the record, even under a new
    /// UUID. Returns the parts that will be blank.
    pub(crate) fn accept(
        &self,
        _lock: &InstallLock,
        definition: String,
    ) -> Result<Vec<StatePart>, StateError> {
        let mut new = Record {
            state: self.0.capture_with(definition)?,
            ..Record::default()
        };
        let (present, mut recorded) = (unit_of(&new.state)?, unit_of(&self.read().state)?);
        // Compare as if the record had the present UUID, which is also part of the TPM's path.
        let uuid = &present.layout.uuid;
        let old_uuid = std::mem::replace(&mut recorded.layout.uuid, uuid.clone());
        if let Some(path) = &mut recorded.layout.tpm {
            *path = path.replace(&old_uuid, uuid);
        }
        for part in StatePart::ALL {
            match self.examine(part, &present, &recorded) {
                Ok(FileCondition::Sound) | Err(Misfit::OtherTpm) => {}
                Ok(FileCondition::Lost(content)) => {
                    *new.state.file_mut(part) = Some(encode(content))
                }
                Ok(FileCondition::Absent) => new.reset.push(part),
                Err(misfit) => return Err(misfit.into()),
            }
        }
        self.write(&new)?;
        self.0.store.set_receipt(None)?;
        Ok(new.reset)
    }

    /// Begins a generation without these files of `definition`. The previous one is kept.
    pub(crate) fn reset(
        &self,
        _lock: &InstallLock,
        definition: String,
        parts: &[StatePart],
    ) -> Result<(), StateError> {
        let layout = state_layout(&definition)?;
        let present = self.0.capture_with(definition)?;
        self.0.copies().keep(&present, CopyKind::Generation)?;
        // The other part stays as recorded, since its file may be lost, too.
        let mut record = self.read();
        if record.state.definition.is_none() {
            record.state = present;
        }
        for part in parts {
            *record.state.file_mut(*part) = None;
        }
        record.reset.extend(parts);
        self.write(&record)?;
        self.0.store.set_receipt(None)?;
        for part in parts {
            if let Some(path) = layout.path(*part) {
                files::discard(*part, &self.0.path(path))?;
            }
        }
        Ok(())
    }

    /// Whether the guest has never had this file, so that starting with a blank one is safe. The evidence is the
    /// receipt of the last state from the peer, and swtpm's log. After a takeover without a receipt, only the peer
    /// could know.
    pub(crate) fn is_first_use(&self, part: StatePart, has_taken_over: bool) -> Fact {
        let log = format!(
            "/var/log/swtpm/libvirt/qemu/{}-swtpm.log",
            self.0.domain.name()
        );
        let receipt = self.0.store.receipt();
        match receipt.map(|mut receipt| receipt.received.file_mut(part).is_some()) {
            Some(true) => Fact::No,
            None if has_taken_over => Fact::Unknown,
            // The log outlives `virsh undefine`, but may be that of an earlier guest with this name.
            _ if part == StatePart::Tpm && self.0.path(&log).exists() => Fact::Unknown,
            _ => Fact::Yes,
        }
    }
}
