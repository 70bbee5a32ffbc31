//! Decides whether a guest's definition, UEFI variables and TPM state belong together, and when a replaced version must
//! be kept.
//!
//! For example, `virsh undefine --nvram` deletes both files, and at the next start libvirt silently creates blank ones.
//! So each host records the last complete [`Unit`], and a start compares the files with that record ([`examine`]).
//!
//! A *generation* is a unit with all its routine changes. It ends with another UUID, a new or cleared TPM, reset
//! variables, or a removed part. It is read from the content ([`continues`]), so it needs no help from the peer's
//! version or from the program that has changed the files.
//!
//! A [`Fact`] is yes, no or unknown. `is_whole` checks a file against the length in its header, and is unknown for an
//! unrecognized format.

mod formats;
#[cfg(test)]
mod tests;

use thiserror::Error;
use twinblk_api::{StateLayout, StatePart};

use self::formats::{is_whole, seeds};
use super::evidence::Fact;

/// A guest's state at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unit {
    /// The guest's UUID and the paths of its files, according to its libvirt definition.
    pub layout: StateLayout,
    /// The UEFI variables; `None` if the file is missing or empty.
    pub nvram: Option<Vec<u8>>,
    /// The TPM state, likewise.
    pub tpm: Option<Vec<u8>>,
}

impl Unit {
    /// The content of one file.
    pub fn file(&self, part: StatePart) -> Option<&[u8]> {
        match part {
            StatePart::Nvram => self.nvram.as_deref(),
            StatePart::Tpm => self.tpm.as_deref(),
        }
    }

    /// Like [`Self::file`], but `None` if the file is shorter than its header states.
    pub fn whole_file(&self, part: StatePart) -> Option<&[u8]> {
        self.file(part)
            .filter(|file| is_whole(part, file) != Fact::No)
    }
}

/// The condition of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileCondition<'a> {
    /// It can be used, or the definition needs none.
    Sound,
    /// It is missing or damaged, and this recorded content replaces it.
    Lost(&'a [u8]),
    /// It is missing or damaged, and the record lacks it, too.
    Absent,
}

/// Why the present parts and the recorded ones cannot be combined. Only the administrator knows which are meant.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Misfit {
    /// The domain was defined anew.
    #[error("its UUID has changed, and its UEFI variables or TPM state belong to {0}")]
    OtherUuid(String),
    /// The definition names another firmware.
    #[error("its UEFI variables were made for another firmware")]
    OtherFirmware,
    /// The TPM state was created anew, or is another guest's.
    #[error("its TPM was replaced by another one, which lacks its keys")]
    OtherTpm,
}

/// Compares one file of `present` with the record. `template_len` is the size of the blank variables of the present
/// firmware.
///
/// # Errors
/// If they do not belong together.
pub fn examine<'a>(
    part: StatePart,
    present: &Unit,
    recorded: &'a Unit,
    template_len: Option<u64>,
) -> Result<FileCondition<'a>, Misfit> {
    let (now, then) = (&present.layout, &recorded.layout);
    let (file, known) = (present.whole_file(part), recorded.whole_file(part));
    if known.is_some() && now.uuid != then.uuid {
        return Err(Misfit::OtherUuid(then.uuid.clone()));
    }
    // The definition has no such file.
    if now.path(part).is_none() {
        return Ok(FileCondition::Sound);
    }
    // The path of the TPM state includes the TPM version. A record of another version is of no use.
    let known = known.filter(|_| part != StatePart::Tpm || now.tpm == then.tpm);
    // Without a usable record there is nothing to compare the file with, or to restore it from.
    let Some(known) = known else {
        return Ok(file.map_or(FileCondition::Absent, |_| FileCondition::Sound));
    };
    let templates = now.template.as_ref().zip(then.template.as_ref());
    // The firmware has changed, so the recorded variables cannot be restored. The present file is accepted unless its
    // size shows that it was made for another firmware.
    if part == StatePart::Nvram && templates.is_some_and(|(now, then)| now != then) {
        let fits = |file: &&[u8]| {
            is_whole(part, file) != Fact::Yes
                || template_len.is_none_or(|len| len == file.len() as u64)
        };
        return file
            .filter(fits)
            .map(|_| FileCondition::Sound)
            .ok_or(Misfit::OtherFirmware);
    }
    // A file is damaged if it is a mere prefix of the recorded one, or if the file at the same path no longer has a
    // valid header.
    let is_damaged = |file: &[u8]| {
        let is_truncated = file.len() < known.len() && known.starts_with(file);
        let has_lost_header =
            is_whole(part, known) == Fact::Yes && is_whole(part, file) != Fact::Yes;
        is_truncated || has_lost_header && now.path(part) == then.path(part)
    };
    // The platform seed is random, and survives even a clearing of the TPM, so it identifies the TPM.
    let is_other_tpm = |file| {
        let both = seeds(file).zip(seeds(known));
        both.is_some_and(|(now, then)| now.platform != then.platform)
    };
    match file.filter(|file| !is_damaged(file)) {
        None => Ok(FileCondition::Lost(known)),
        Some(file) if part == StatePart::Tpm && is_other_tpm(file) => Err(Misfit::OtherTpm),
        Some(_) => Ok(FileCondition::Sound),
    }
}

/// Whether libvirt may create a blank file in place of an absent one. `is_first_use` says that the guest has never had
/// that file, as far as this host can tell, and `peer_lacks_file` that the peer has none either. One `Yes` is enough if
/// the other fact is unknown, so that a new guest starts while the peer is away.
pub fn may_start_blank(is_first_use: Fact, peer_lacks_file: Fact) -> bool {
    let facts = [is_first_use, peer_lacks_file];
    facts.contains(&Fact::Yes) && !facts.contains(&Fact::No)
}

/// Whether `new` is of the generation of `old`.
pub fn continues(old: &Unit, new: &Unit) -> Fact {
    let facts = StatePart::ALL.map(|part| match (old.file(part), new.file(part)) {
        (None, _) => Fact::Yes,
        (Some(_), None) => Fact::No,
        (Some(old), Some(new)) => formats::continues(part, old, new),
    });
    if old.layout.uuid != new.layout.uuid || facts.contains(&Fact::No) {
        Fact::No
    } else if facts.contains(&Fact::Unknown) {
        Fact::Unknown
    } else {
        Fact::Yes
    }
}

/// Why a replaced state is kept. Each kind is rotated on its own, so routine changes never displace a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyKind {
    /// It is the last state of a generation.
    Generation,
    /// It has changes that only this host had.
    Own,
    /// The format does not tell whether the change was routine.
    Unverified,
}

/// The kind of backup that must exist before a state is overwritten; `None` if it needs none. `is_shared` says that the
/// host which made the new state had all changes of the old one, so that the overwrite loses none.
pub fn copy_before_overwrite(is_same_generation: Fact, is_shared: Fact) -> Option<CopyKind> {
    match (is_same_generation, is_shared) {
        (Fact::No, _) => Some(CopyKind::Generation),
        (_, Fact::No | Fact::Unknown) => Some(CopyKind::Own),
        (Fact::Unknown, Fact::Yes) => Some(CopyKind::Unverified),
        (Fact::Yes, Fact::Yes) => None,
    }
}
