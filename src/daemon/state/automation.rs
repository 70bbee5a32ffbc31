//! Which automatic decisions an operator has switched off on this node. They are kept across restarts in one small
//! file in the state directory, which is replaced as a whole.
//!
//! ```text
//! twinblk-automation 1
//! standby
//! ```
//!
//! Invariant: an unreadable file never counts as "nothing is switched off". Maintenance is on then, and `status`
//! says so.
//!
//! In `standby` (a drained node) and in `maintenance`, the node takes nothing over automatically. While `frozen`, it
//! starts nothing automatically.

use std::io;
use std::path::Path;

use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;
use twinblk_quorum::controller::Automation;

/// The file, under the state directory.
const NAME: &str = "automation";

/// Its first line.
const HEAD: &str = "twinblk-automation 1";

const STANDBY: &str = "standby";
const MAINTENANCE: &str = "maintenance";
const FROZEN: &str = "frozen";

/// The file can be written even on a full disk (`UseSpare`), since such a host is one that its operator wants to drain.
const KIND: Kind<Automation> = Kind::new(
    Format::new(text, parse),
    OnDamage::SetAside,
    OnFull::UseSpare,
);

/// The state and its file.
#[derive(Debug, Default)]
pub(crate) struct AutomationFile {
    stored: Stored<Automation>,
    /// The standby and maintenance that end with this process. Locked during each change, so that changes are reported
    /// in the order in which they were made.
    transient: Guarded<Automation>,
}

impl AutomationFile {
    /// Reads the file in `dir`; a missing one means that nothing is switched off.
    pub(crate) fn open(dir: &Path) -> Self {
        let assume = || Automation {
            maintenance: true,
            ..Automation::default()
        };
        Self {
            stored: Stored::open(KIND.at(dir, NAME), assume),
            transient: Guarded::default(),
        }
    }

    pub(crate) fn now(&self) -> Automation {
        self.in_effect(&self.transient.lock())
    }

    /// The switches in the file, without those that end with this process.
    pub(crate) fn stored(&self) -> Automation {
        *self.stored.get()
    }

    fn in_effect(&self, transient: &Automation) -> Automation {
        let mut both = *self.stored.get();
        both.standby |= transient.standby;
        both.maintenance |= transient.maintenance;
        both
    }

    /// Like [`Self::change`], for a standby that is not written to the file.
    pub(crate) fn set_transient_standby(&self, on: bool, notify: impl FnOnce(Automation)) -> bool {
        self.set_transient(|transient| transient.standby = on, notify)
    }

    /// The same for maintenance.
    pub(crate) fn set_transient_maintenance(&self, on: bool, notify: impl FnOnce(Automation)) {
        self.set_transient(|transient| transient.maintenance = on, notify);
    }

    fn set_transient(
        &self,
        change: impl FnOnce(&mut Automation),
        notify: impl FnOnce(Automation),
    ) -> bool {
        let mut transient = self.transient.lock();
        let before = *transient;
        change(&mut transient);
        let changed = *transient != before;
        if changed {
            notify(self.in_effect(&transient));
        }
        changed
    }

    /// Makes the change durable, then calls `notify` with the new state. Returns whether anything changed.
    ///
    /// # Errors
    /// If it could not be made durable; then nothing changed.
    pub(crate) fn change(
        &self,
        change: impl FnOnce(&mut Automation),
        notify: impl FnOnce(Automation),
    ) -> io::Result<bool> {
        let transient = self.transient.lock();
        let mut next = *self.stored.get();
        change(&mut next);
        if next == *self.stored.get() {
            return Ok(false);
        }
        self.stored.update(|stored| *stored = next)?;
        notify(self.in_effect(&transient));
        Ok(true)
    }
}

fn text(automation: &Automation) -> String {
    let line = |word, is_on| match is_on {
        true => format!("{word}\n"),
        false => String::new(),
    };
    format!("{HEAD}\n")
        + &line(STANDBY, automation.standby)
        + &line(MAINTENANCE, automation.maintenance)
        + &line(FROZEN, automation.frozen)
}

fn parse(text: &str) -> Option<Automation> {
    let mut automation = Automation::default();
    for line in super::lines_after(HEAD, text)? {
        match line {
            STANDBY => automation.standby = true,
            MAINTENANCE => automation.maintenance = true,
            FROZEN => automation.frozen = true,
            _ => return None,
        }
    }
    Some(automation)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use test_common::TestDir;

    fn all() -> [Automation; 8] {
        core::array::from_fn(|bits| Automation {
            standby: bits & 1 != 0,
            maintenance: bits & 2 != 0,
            frozen: bits & 4 != 0,
        })
    }

    #[test]
    fn what_was_taken_is_taken_after_a_restart() {
        let dir = TestDir::new("automation-kept");
        assert_eq!(AutomationFile::open(&dir).now(), Automation::default());
        for wanted in all().into_iter().chain(all().into_iter().rev()) {
            let file = AutomationFile::open(&dir);
            let differs = file.now() != wanted;
            let mut notify = None;
            let changed = file.change(|now| *now = wanted, |now| notify = Some(now));
            assert_eq!(changed.unwrap(), differs);
            assert_eq!(notify, differs.then_some(wanted));
            assert_eq!(AutomationFile::open(&dir).now(), wanted);
        }
    }

    #[test]
    fn every_state_reads_as_it_was_written_and_nothing_else_reads() {
        for wanted in all() {
            let whole = text(&wanted);
            assert_eq!(parse(&whole), Some(wanted));
            // Cut off anywhere, it is either recognised as damaged or ends after a whole line.
            for len in 0..whole.len() {
                let cut = parse(&whole[..len]);
                assert!(cut.is_none() || whole[..len].ends_with('\n'), "{cut:?}");
            }
        }
        for bad in ["", "\n", "standby\n", "twinblk-automation 1\nstand by\n"] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn what_cannot_be_read_counts_as_maintenance() {
        let dir = TestDir::new("automation-damaged");
        fs::write(dir.join(NAME), b"twinblk-automation 1\nmainte").unwrap();
        let file = AutomationFile::open(&dir);
        assert!(file.now().maintenance);
        file.change(|now| now.maintenance = false, |_| {}).unwrap();
        assert_eq!(AutomationFile::open(&dir).now(), Automation::default());
    }

    #[test]
    fn what_could_not_be_written_did_not_happen() {
        let dir = TestDir::new("automation-unwritable");
        let file = AutomationFile::open(&dir.join("gone"));
        let changed = file.change(|now| now.standby = true, |_| panic!("not told"));
        assert!(changed.is_err() && !file.now().standby);
    }
}
