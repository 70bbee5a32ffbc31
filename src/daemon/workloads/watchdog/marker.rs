//! Remembers whether this host last went down with a running watchdog, to prevent a loop of needless resets.
//!
//! If the watchdog has reset a healthy host, the same cause may reset it again after the boot. So while a watchdog may
//! run, a note with the id of this boot lies in the state directory. If a note of another boot is found, `watchdog =
//! "auto"` arms no watchdog until an administrator has removed it. A power cut leaves the note, too, since it cannot be
//! told from a reset.

use std::io;
use std::path::Path;

use twinblk_api::text::quoted;

use replicator::io::clock;

use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile};

/// The note's file, in the state directory.
const NAME: &str = "watchdog-armed";

/// The note of one boot.
#[derive(Debug)]
pub(super) struct Marker {
    file: StateFile<String>,
    text: String,
}

impl Marker {
    /// The note of the present boot.
    pub(super) fn new(state_dir: &Path) -> io::Result<Self> {
        Ok(Self::of_boot(state_dir, clock::boot_id()?))
    }

    fn of_boot(state_dir: &Path, boot: u128) -> Self {
        Self {
            file: Kind::new(Format::TEXT, OnDamage::Replace, OnFull::Fail).at(state_dir, NAME),
            text: format!("{boot:032x}\n"),
        }
    }

    /// Looks for a note of another boot. `Err` says why no watchdog may be armed by default.
    pub(super) fn check(&self) -> Result<(), String> {
        // A note that cannot be read does not count as one of this boot.
        let found = self.file.read().unwrap_or(Some(String::new()));
        match ended_armed(found.as_deref(), &self.text) {
            false => Ok(()),
            true => Err(format!(
                "this host went down while a watchdog was armed, which may have reset it. Once the cause is known: \
                 rm {}, then twinadm reexec",
                quoted(&self.file.path().to_string_lossy())
            )),
        }
    }

    /// Writes the note, durably, before a watchdog runs.
    pub(super) fn set(&self) -> io::Result<()> {
        match self.is_set() {
            true => Ok(()),
            false => self.file.write(&self.text),
        }
    }

    /// Removes the note once no watchdog runs any more. One that another boot left stays.
    pub(super) fn clear(&self) {
        if self.is_set() {
            self.file.remove().ok();
        }
    }

    fn is_set(&self) -> bool {
        matches!(self.file.read(), Ok(Some(found)) if found == self.text)
    }
}

/// Whether an earlier boot ended with a watchdog that nothing had stopped.
fn ended_armed(found: Option<&str>, own: &str) -> bool {
    found.is_some_and(|found| found != own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn only_the_note_of_another_boot_disarms() {
        assert!(!ended_armed(None, "1\n"));
        assert!(!ended_armed(Some("1\n"), "1\n"));
        assert!(ended_armed(Some("2\n"), "1\n"));
        assert!(ended_armed(Some(""), "1\n"), "torn");
    }

    #[test]
    fn a_host_that_was_reset_stays_disarmed_until_the_note_is_gone() {
        let dir = TestDir::new("armed");
        let (first, second) = (Marker::of_boot(&dir, 1), Marker::of_boot(&dir, 2));
        first.set().unwrap();
        assert_eq!(first.check(), Ok(()), "a daemon that is started again");
        second.clear();
        let why = second.check().unwrap_err();
        assert!(why.contains(&dir.join(NAME).display().to_string()), "{why}");
        first.clear();
        assert_eq!(second.check(), Ok(()), "an orderly end");
    }
}
