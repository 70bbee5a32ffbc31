//! Writes whose last copy may be lost. No disk must have them any more, but guests are told before they can notice
//! (R17).
//!
//! What was demanded of such a write is kept until then. Which faults there were does not matter: as long as
//! everything can be read, there is nothing to tell.

use crate::clock::SimTime;
use crate::stamp::Value;

use super::{Checked, Entry, History, Must, Outcome, at};

impl History {
    /// The last volatile copy of a cell may be gone: what was never flushed may be there or not.
    pub(super) fn excuse(&mut self, cell: u64, may_be_gone: impl Fn(&Entry) -> bool) {
        self.durable_alone = None;
        for index in 0..self.cells[at(cell)].entries.len() {
            let entry = self.cells[at(cell)].entries[index];
            if entry.durable || !may_be_gone(&entry) {
                continue;
            }
            // The guest of a failed write has been told already, even if it could read that write for a while.
            let is_told = self.record(&entry).outcome == Outcome::Failed;
            let untold = self.zone(&entry, Must::Acknowledged).or(entry.untold);
            let untold = untold.filter(|_| !is_told);
            self.has_excused = true;
            self.has_untold |= untold.is_some();
            let entry = &mut self.cells[at(cell)].entries[index];
            (entry.seen_by, entry.seen_from, entry.excused) = (None, None, true);
            entry.untold = untold;
        }
    }

    /// Whether any write was ever excused or disowned.
    #[must_use]
    pub fn has_excused(&self) -> bool {
        self.has_excused
    }

    /// Guests are served, and were told that writes may be missing. Only what they see from now on must stay.
    pub fn tell_loss(&mut self) {
        if core::mem::take(&mut self.has_untold) {
            self.entries_mut().for_each(|entry| entry.untold = None);
        }
    }

    /// A guest reads `value` from `cell` between `invoked` and `ended`, or could.
    ///
    /// # Errors
    /// If that shows a loss of which no guest was told.
    pub fn check_told(&self, cell: u64, value: Value, invoked: SimTime, ended: SimTime) -> Checked {
        match self.has_untold {
            true => self.explain(cell, value, invoked, ended, Must::Untold),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::history::{Covers, Effect};
    use crate::stamp::WriteNr;

    fn written(history: &mut History, at: u64) -> WriteNr {
        let write = history.invoke(SimTime(at), Effect::Data, 0, 1);
        history.acknowledge(SimTime(at + 1), write, None).unwrap();
        write
    }

    fn shows(history: &History, write: WriteNr) -> Checked {
        history.check_told(0, Value::Written(write), SimTime(20), SimTime(21))
    }

    #[test]
    fn an_excused_write_may_be_missing_only_when_guests_were_told() {
        let mut history = History::new(1);
        let flushed = written(&mut history, 1);
        history.flush(SimTime(3), Covers::All);
        let cached = written(&mut history, 4);
        // The second cut takes nothing more, and excuses nothing more.
        for at in [6, 7] {
            history.power_cut(SimTime(at), |_| Vec::new()).unwrap();
            let old = Value::Written(flushed);
            let is_excused = history.check(0, old, SimTime(20), Must::Acknowledged);
            assert!(is_excused.is_ok() && shows(&history, flushed).is_err());
            assert!(shows(&history, cached).is_ok(), "the disk has kept it");
        }
        history.tell_loss();
        assert!(shows(&history, flushed).is_ok() && shows(&history, cached).is_ok());
        // What was seen since then is demanded again, and may be lost again.
        let seen = Value::Written(cached);
        history.observe(0, seen, SimTime(8), SimTime(9)).unwrap();
        history.power_cut(SimTime(10), |_| Vec::new()).unwrap();
        assert!(shows(&history, flushed).is_err());
    }

    #[test]
    fn a_write_that_was_never_answered_nor_seen_is_no_loss() {
        let mut history = History::new(1);
        let old = written(&mut history, 1);
        let unknown = history.invoke(SimTime(3), Effect::Data, 0, 1);
        history.forget(unknown);
        history.close_unknown(SimTime(5));
        history.power_cut(SimTime(6), |_| Vec::new()).unwrap();
        assert!(shows(&history, old).is_ok());
    }

    #[test]
    fn a_write_that_was_seen_is_a_loss_unless_its_guest_got_an_error() {
        for has_failed in [false, true] {
            let mut history = History::new(1);
            let old = written(&mut history, 1);
            history.flush(SimTime(3), Covers::All);
            let new = history.invoke(SimTime(4), Effect::Data, 0, 1);
            match has_failed {
                true => history.fail(new),
                false => history.forget(new),
            }
            let seen = Value::Written(new);
            history.observe(0, seen, SimTime(5), SimTime(6)).unwrap();
            let before = history.check(0, Value::Written(old), SimTime(7), Must::Acknowledged);
            assert!(before.is_err(), "only a lost cache excuses it");
            history.power_cut(SimTime(8), |_| Vec::new()).unwrap();
            assert_eq!(shows(&history, old).is_ok(), has_failed);
        }
    }
}
