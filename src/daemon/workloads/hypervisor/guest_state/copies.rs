//! The copies of a guest's replaced state, in `guests/RES/replaced/` of the state directory.
//!
//! A copy is a directory with `domain.xml`, `nvram`, `tpm` and `number`. Its name is its time and the suffix of its
//! kind. The numbers give the order, since a clock may have been wrong.
//!
//! A guest's state is its libvirt definition, UEFI variables and TPM state. Losing the TPM state can make an encrypted
//! disk unreadable, so a copy is kept before state is overwritten by anything that may not be a later version of it.
//!
//! There are three kinds of copies: the last state before a break such as a TPM reset (`Generation`), a state with
//! changes that only this host had (`Own`), and a precaution for a change that could not be classified (`Unverified`).

use std::fs;
use std::path::PathBuf;

use replicator::io::clock;
use twinblk_api::rfc3339_millis;

use super::{STATE_LEN_MAX, StateError, decode, encode, files};
use twinblk_policy::guest_generation::CopyKind;
use twinblk_policy::guest_state::Parts;

/// How many copies of each kind are kept. The oldest always stays.
const COPIES_MAX: usize = 20;

/// Written last, so a directory without it is no copy.
const DEFINITION: &str = "domain.xml";

const NUMBER: &str = "number";

pub(crate) struct Copies {
    pub(super) dir: PathBuf,
}

impl Copies {
    /// The names of the complete copies, oldest first.
    pub(crate) fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let whole = entries.filter(|entry| entry.path().join(DEFINITION).exists());
        let mut names =
            Vec::from_iter(whole.filter_map(|entry| entry.file_name().into_string().ok()));
        names.sort_by_cached_key(|name| (self.number(name), name.clone()));
        names
    }

    /// The serial number of a copy; 0 for one that a version before 0.6.0 has made.
    fn number(&self, name: &str) -> u64 {
        let text = fs::read_to_string(self.dir.join(name).join(NUMBER));
        text.ok().and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn read(&self, name: &str) -> Result<Option<Parts>, StateError> {
        // The name may come from a command line, so accept only that of an existing copy, and no other path.
        if self.names().iter().all(|known| known != name) {
            return Ok(None);
        }
        let read = |file| files::read(&self.dir.join(name).join(file), STATE_LEN_MAX);
        Ok(Some(Parts {
            definition: read(DEFINITION)?.and_then(|bytes| String::from_utf8(bytes).ok()),
            nvram: read("nvram")?.as_deref().map(encode),
            tpm: read("tpm")?.as_deref().map(encode),
        }))
    }

    /// Keeps a copy of `state`, and returns its directory. An equal recent copy is reused, so that an installation that
    /// fails again and again does not push out the older copies.
    pub(super) fn keep(&self, state: &Parts, kind: CopyKind) -> Result<PathBuf, StateError> {
        self.keep_at(clock::unix_millis(), state, kind)
    }

    fn keep_at(&self, mut time: u64, state: &Parts, kind: CopyKind) -> Result<PathBuf, StateError> {
        let suffix = match kind {
            CopyKind::Generation => "-generation",
            CopyKind::Unverified => "-unverified",
            CopyKind::Own => "",
        };
        let mut names = self.names();
        let last = names.last().map_or(0, |name| self.number(name));
        names.retain(|name| name.split_once('Z').is_some_and(|(_, rest)| rest == suffix));
        let is_equal = |name: &&String| {
            self.read(name)
                .is_ok_and(|copy| copy.as_ref() == Some(state))
        };
        // Compare with the last two copies, since one installation may back up both twinblk's record of the state and
        // libvirt's files.
        if let Some(name) = names.iter().rev().take(2).find(is_equal) {
            return Ok(self.dir.join(name));
        }
        let path_at = |time| {
            self.dir
                .join(rfc3339_millis(time).replace(':', "") + suffix)
        };
        while path_at(time).exists() {
            time += 1;
        }
        let copy = path_at(time);
        let number = last.saturating_add(1).to_string();
        let parts = [
            (NUMBER, Some(number.into_bytes())),
            ("nvram", decode(state.nvram.as_deref())?),
            ("tpm", decode(state.tpm.as_deref())?),
            (DEFINITION, state.definition.clone().map(String::into_bytes)),
        ];
        files::create_dir(&copy, 0o700, 0o700)?;
        for (name, content) in parts {
            let written = content.map_or(Ok(()), |bytes| files::replace(&copy.join(name), &bytes));
            written.inspect_err(|_| drop(fs::remove_dir_all(&copy)))?;
        }
        let surplus = (names.len() + 1).saturating_sub(COPIES_MAX);
        for old in names.iter().skip(1).take(surplus) {
            fs::remove_dir_all(self.dir.join(old)).ok();
        }
        Ok(copy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn the_first_and_the_latest_copies_stay_while_the_clock_runs_backwards() {
        let dir = TestDir::new("guest-state-clock");
        let copies = Copies {
            dir: dir.join("replaced"),
        };
        for number in 0..COPIES_MAX as u64 + 3 {
            let state = Parts {
                definition: Some(number.to_string()),
                ..Parts::default()
            };
            let time = 1_800_000_000_000 - number * 60_000;
            copies.keep_at(time, &state, CopyKind::Own).unwrap();
        }
        let read = |name: &String| copies.read(name).unwrap().unwrap().definition.unwrap();
        let kept = [0].into_iter().chain(4..COPIES_MAX + 3);
        assert_eq!(
            Vec::from_iter(copies.names().iter().map(read)),
            Vec::from_iter(kept.map(|number| number.to_string()))
        );
    }

    #[test]
    fn routine_copies_are_bounded_and_displace_no_generation() {
        let dir = TestDir::new("guest-state-copies");
        let copies = Copies {
            dir: dir.join("replaced"),
        };
        let state = |number: usize| Parts {
            definition: Some(number.to_string()),
            ..Parts::default()
        };
        let keep = |number, kind| copies.keep(&state(number), kind).unwrap();
        let generations = [0, 1, 0, 1].map(|number| keep(number, CopyKind::Generation));
        for number in 0..COPIES_MAX + 2 {
            keep(number, CopyKind::Own);
            keep(number, CopyKind::Unverified);
        }
        assert_eq!(copies.names().len(), 2 + 2 * COPIES_MAX);
        let name = generations[1].file_name().unwrap().to_str().unwrap();
        assert_eq!(copies.read(name).unwrap(), Some(state(1)));
        assert_eq!(copies.read(&format!("../replaced/{name}")).unwrap(), None);
    }
}
