//! Which of two writes came first, as far as guests can know.

use crate::stamp::{Value, WriteNr};

use super::{Effect, Entry, History, Must, Outcome, at};

impl History {
    /// Whether `earlier` had ended when `later` was submitted.
    #[must_use]
    pub fn precedes(&self, earlier: WriteNr, later: WriteNr) -> bool {
        let [earlier, later] = [earlier, later].map(|it| &self.writes[at(u64::from(it.0) - 1)]);
        earlier.ended.is_some_and(|ended| ended < later.invoked)
    }

    /// Whether a cell that holds `value` surely lacks `write`, which is demanded, and everything newer.
    #[must_use]
    pub fn is_older(&self, cell: u64, value: Value, write: WriteNr) -> bool {
        let own = || &self.cells[at(cell)].entries[self.place_of(cell, write)];
        self.is_before(cell, value, write) && self.zone(own(), Must::Acknowledged).is_some()
    }

    /// The last acknowledged write of a cell, if `value` is neither that nor can be newer. No excuse counts.
    #[must_use]
    pub fn lacked(&self, cell: u64, value: Value) -> Option<WriteNr> {
        let is_promised = |entry: &&Entry| {
            let record = self.record(entry);
            record.outcome == Outcome::Acknowledged && record.effect != Effect::Trim
        };
        let last = self.cells[at(cell)].entries.iter().rfind(is_promised)?;
        (value == Value::Garbage || self.is_before(cell, value, last.write)).then_some(last.write)
    }

    /// Whether all that can have put `value` into the cell had ended when `write` was submitted.
    #[must_use]
    pub fn is_before(&self, cell: u64, value: Value, write: WriteNr) -> bool {
        let entries = &self.cells[at(cell)].entries;
        let zeroes_since = |entry: &Entry| {
            self.record(entry).effect != Effect::Data && !self.precedes(entry.write, write)
        };
        match value {
            Value::Written(held) => self.precedes(held, write),
            Value::Zero => !entries.iter().rev().any(zeroes_since),
            Value::Garbage => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SimTime;

    #[test]
    fn a_cell_lacks_a_write_only_if_it_holds_what_had_ended_before() {
        let mut history = History::new(1);
        let [first, second, beside, last] = [(1, 2), (3, 6), (4, 5), (7, 8)].map(|(from, to)| {
            let write = history.invoke(SimTime(from), Effect::Data, 0, 1);
            history.acknowledge(SimTime(to), write, None).unwrap();
            write
        });
        let lacks = |value| history.is_older(0, value, second);
        assert!(lacks(Value::Zero) && lacks(Value::Written(first)));
        assert!(
            ![second, beside, last]
                .map(Value::Written)
                .into_iter()
                .any(lacks)
        );
        history.invoke(SimTime(9), Effect::Trim, 0, 1);
        assert!(!history.is_older(0, Value::Zero, second));
    }
}
