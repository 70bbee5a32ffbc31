//! Every cell is a register that keeps what was acknowledged.
//!
//! Per cell and value there is a *zone*: `finish` is the earliest end of an operation that proves
//! the value was there, `start` the latest begin of one. Two values whose zones each begin before
//! the other ends cannot be ordered: a stale read, a lost write or a write that came back (Gibbons
//! and Korach 1997, with unique values). A write with unknown outcome counts only once it was seen.
//!
//! Zeroes are not unique. A cell that reads as zeroes is legal if any zeroing, or the initial
//! content, explains it; such a read proves nothing about others.

mod cell;
mod loss;
mod order;

use std::collections::BTreeSet;

use replicator::types::NodeId;

use crate::clock::SimTime;
use crate::stamp::{Value, WriteNr};

use super::{Checked, Violation};
use cell::Cell;

/// What a write does to its cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Writes its stamp.
    Data,
    /// Zeroes.
    Zeroes,
    /// Zeroes each cell, or leaves it as it is.
    Trim,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    InFlight,
    Acknowledged,
    Unknown,
    /// Unknown, and its guest got the error of a disk.
    Failed,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    first_cell: u64,
    cell_count: u64,
    effect: Effect,
    invoked: SimTime,
    /// When it was acknowledged, or the time after which it cannot take effect any more.
    ended: Option<SimTime>,
    outcome: Outcome,
}

/// One write as one cell knows it.
#[derive(Clone, Copy, Debug)]
struct Entry {
    write: WriteNr,
    /// Neither its zone nor that of an earlier entry has ever started later.
    latest_start: SimTime,
    /// Earliest end of a read that saw it.
    seen_by: Option<SimTime>,
    /// Latest begin of a read that saw it.
    seen_from: Option<SimTime>,
    /// An acknowledged flush began after the write had ended.
    durable: bool,
    /// The node whose disk alone such a flush covered (`flush-sync = false`).
    durable_on: Option<NodeId>,
    /// A power cut may have destroyed its last copy before any flush.
    excused: bool,
    /// What was demanded until then, while no guest has been told of that.
    untold: Option<Zone>,
}

#[derive(Clone, Copy, Debug)]
struct Zone {
    finish: SimTime,
    start: SimTime,
}

const NEVER: SimTime = SimTime(u64::MAX);

impl Entry {
    /// Records a flush, and returns whether that changed anything.
    fn make_durable(&mut self, covers: Covers) -> bool {
        let before = (self.durable, self.durable_on);
        match covers {
            Covers::All => self.durable = true,
            Covers::Only(node) => self.durable_on = Some(node),
        }
        (self.durable, self.durable_on) != before
    }

    /// Nothing is demanded any more.
    fn disown(&mut self) {
        (self.seen_by, self.seen_from, self.excused) = (None, None, true);
        (self.durable, self.durable_on, self.untold) = (false, None, None);
    }
}

impl Zone {
    fn contradicts(self, other: Self) -> bool {
        self.finish < other.start && other.finish < self.start
    }
}

/// Which writes must be there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Must {
    /// Everything acknowledged or seen: what a read returns.
    Acknowledged,
    /// That, and what is excused although no guest has been told of the loss.
    Untold,
    /// Everything flushed: what the durable layer of every replica holds.
    Flushed,
    /// Everything flushed, also on this node's disk alone: what the durable layer of this node holds.
    FlushedOn(NodeId),
}

/// Which disks an acknowledged flush covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Covers {
    /// Those of all replicas in `in_sync`.
    All,
    /// That of the node which answered.
    Only(NodeId),
}

/// All writes and reads of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    writes: Vec<Write>,
    cells: Vec<Cell>,
    /// Writes of unknown outcome that may still take effect.
    open: Vec<WriteNr>,
    /// Entries that are demanded and not known durable, as their cells and their places there; some more than once.
    not_durable: Vec<(u64, usize)>,
    /// The first so many of these are durable on this node, so another flush of it alone changes nothing of them.
    durable_alone: Option<(NodeId, usize)>,
    /// Something may be lost of which no guest has been told.
    has_untold: bool,
    /// Not every acknowledged write is demanded any more.
    has_excused: bool,
}

fn at(index: u64) -> usize {
    usize::try_from(index).expect("cells fit in memory")
}

impl History {
    /// A history over `cell_count` cells of zeroes.
    #[must_use]
    pub fn new(cell_count: u64) -> Self {
        Self {
            cells: vec![Cell::default(); at(cell_count)],
            ..Self::default()
        }
    }

    /// Number the next write will get.
    #[must_use]
    pub fn next_write(&self) -> WriteNr {
        WriteNr(u32::try_from(self.writes.len() + 1).expect("a run has fewer writes"))
    }

    /// A client submits a write.
    pub fn invoke(
        &mut self,
        now: SimTime,
        effect: Effect,
        first_cell: u64,
        cell_count: u64,
    ) -> WriteNr {
        let write = self.next_write();
        self.writes.push(Write {
            first_cell,
            cell_count,
            effect,
            invoked: now,
            ended: None,
            outcome: Outcome::InFlight,
        });
        for cell in first_cell..first_cell + cell_count {
            self.cells[at(cell)].add(write, now);
        }
        write
    }

    /// A write is acknowledged, and with FUA what it put is durable.
    ///
    /// # Errors
    /// If its effect was already impossible: a newer activation served before.
    pub fn acknowledge(&mut self, now: SimTime, write: WriteNr, fua: Option<Covers>) -> Checked {
        let record = &mut self.writes[at(u64::from(write.0) - 1)];
        if record.ended.is_some() {
            return Err(Violation::new(
                "late acknowledgement",
                format!("{write:?} was acknowledged after a newer activation served"),
            ));
        }
        record.ended = Some(now);
        record.outcome = Outcome::Acknowledged;
        let cells = record.first_cell..record.first_cell + record.cell_count;
        self.open.retain(|open| *open != write);
        for cell in cells {
            let place = self.place_of(cell, write);
            if let Some(covers) = fua {
                self.cells[at(cell)].entries[place].make_durable(covers);
            }
            if fua != Some(Covers::All) {
                self.not_durable.push((cell, place));
            }
        }
        Ok(())
    }

    /// Cells of a write.
    #[must_use]
    pub fn cells_of(&self, write: WriteNr) -> core::ops::Range<u64> {
        let record = &self.writes[at(u64::from(write.0) - 1)];
        record.first_cell..record.first_cell + record.cell_count
    }

    /// The client or the server of a write is gone: its outcome stays unknown, and it may still take effect.
    pub fn forget(&mut self, write: WriteNr) {
        let record = &mut self.writes[at(u64::from(write.0) - 1)];
        if record.outcome == Outcome::InFlight {
            record.outcome = Outcome::Unknown;
            self.open.push(write);
        }
    }

    /// A disk has failed a write, and its guest is told so. Any part of it may have taken effect.
    pub fn fail(&mut self, write: WriteNr) {
        self.forget(write);
        self.writes[at(u64::from(write.0) - 1)].outcome = Outcome::Failed;
    }

    /// A new activation serves: nothing of an earlier one may take effect from now on (R9, R14).
    pub fn close_unknown(&mut self, now: SimTime) {
        for write in self.open.drain(..) {
            self.writes[at(u64::from(write.0) - 1)].ended = Some(now);
        }
    }

    /// A client read `value` from `cell` between `invoked` and `ended`.
    ///
    /// # Errors
    /// If no order of operations explains it.
    pub fn observe(
        &mut self,
        cell: u64,
        value: Value,
        invoked: SimTime,
        ended: SimTime,
    ) -> Checked {
        self.explain(cell, value, invoked, ended, Must::Acknowledged)?;
        if let Value::Written(write) = value {
            let place = self.place_of(cell, write);
            self.cells[at(cell)].see(place, invoked, ended);
            if !self.cells[at(cell)].entries[place].durable {
                self.not_durable.push((cell, place));
            }
        }
        Ok(())
    }

    /// Whether `cell` may hold `value` now.
    ///
    /// # Errors
    /// If something that must be there was overwritten by it.
    pub fn check(&self, cell: u64, value: Value, now: SimTime, must: Must) -> Checked {
        self.explain(cell, value, now, now, must)
    }

    /// Like [`Self::check`] for everything acknowledged, without words.
    #[must_use]
    pub fn may_hold(&self, cell: u64, value: Value, now: SimTime) -> bool {
        self.is_legal(cell, value, now, now, Must::Acknowledged)
    }

    /// A flush that began at `invoked` is acknowledged. Returns the cells with newly durable
    /// content.
    pub fn flush(&mut self, invoked: SimTime, covers: Covers) -> Vec<u64> {
        let known = self.durable_alone.take();
        let known = known.filter(|(node, _)| covers == Covers::Only(*node));
        let entries = self.not_durable.split_off(known.map_or(0, |it| it.1));
        let (mut covered, mut later) = (Vec::new(), Vec::new());
        for (cell, place) in entries {
            let entry = &self.cells[at(cell)].entries[place];
            let zone = self.zone(entry, Must::Acknowledged);
            let Some(zone) = zone.filter(|_| !entry.durable) else {
                continue;
            };
            if zone.finish > invoked {
                later.push((cell, place));
                continue;
            }
            if self.cells[at(cell)].entries[place].make_durable(covers) {
                covered.push(cell);
            }
            if covers != Covers::All {
                self.not_durable.push((cell, place));
            }
        }
        if let Covers::Only(node) = covers {
            self.durable_alone = Some((node, self.not_durable.len()));
        }
        self.not_durable.append(&mut later);
        covered.sort_unstable();
        covered.dedup();
        covered
    }

    /// Flushes that only this node's disk covered do not count any more: another node serves, or the disk
    /// failed.
    pub fn give_up_alone(&mut self, node: NodeId) {
        self.durable_alone = None;
        for cell in self.cells_not_durable() {
            for entry in &mut self.cells[at(cell)].entries {
                entry.durable_on = entry.durable_on.filter(|it| *it != node);
            }
        }
    }

    /// Power was cut. `survivors` returns what a cell holds on each in-sync replica that has kept its
    /// volatile cache. If there is none, writes that were not flushed are excused.
    ///
    /// # Errors
    /// If there are survivors and something acknowledged is on none of them.
    pub fn power_cut(&mut self, now: SimTime, survivors: impl Fn(u64) -> Vec<Value>) -> Checked {
        for cell in self.cells_not_durable() {
            let values = survivors(cell);
            if values.is_empty() {
                self.excuse(cell, |entry| entry.durable_on.is_none());
                continue;
            }
            let checks = values
                .iter()
                .map(|value| self.check(cell, *value, now, Must::Acknowledged));
            checks.min_by_key(Result::is_err).unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    /// The replica of `node` serves now, though guests were ahead of it (protocol A). Flushed writes must be
    /// there. With `in_order` it may hold no write that was submitted after the acknowledgement of a missing
    /// one. Missing writes are excused from then on.
    ///
    /// # Errors
    /// If it is no such prefix.
    pub fn survive(
        &mut self,
        now: SimTime,
        node: NodeId,
        in_order: bool,
        holds: impl Fn(u64) -> Value,
    ) -> Checked {
        let mut missing = NEVER;
        let mut lost = Vec::new();
        for cell in self.touched().collect::<Vec<_>>() {
            let value = holds(cell);
            self.check(cell, value, now, Must::FlushedOn(node))?;
            if self.check(cell, value, now, Must::Acknowledged).is_err() {
                missing = missing.min(self.first_missing(cell, value));
                lost.push(cell);
            }
        }
        for cell in self.touched().filter(|_| in_order) {
            let Value::Written(write) = holds(cell) else {
                continue;
            };
            if self.writes[at(u64::from(write.0) - 1)].invoked > missing {
                let detail = format!(
                    "cell {cell} holds {write:?}, submitted after {} when something missing had \
                     been acknowledged; {}",
                    missing.0,
                    self.tell(cell)
                );
                return Err(Violation::new("survivor is a prefix", detail));
            }
        }
        for cell in lost {
            self.excuse(cell, |entry| entry.durable_on != Some(node));
        }
        Ok(())
    }

    /// When the first write was acknowledged that a cell with this value surely lacks. Zeroes may come from
    /// the newest write that can zero the cell.
    fn first_missing(&self, cell: u64, value: Value) -> SimTime {
        let zeroing = |entry: &&Entry| self.record(entry).effect != Effect::Data;
        let there = match value {
            Value::Written(write) => Some(write),
            Value::Zero => {
                let newest = self.cells[at(cell)].entries.iter().rev().find(zeroing);
                newest.map(|entry| entry.write)
            }
            Value::Garbage => None,
        };
        let from = there.map_or(SimTime(0), |write| {
            self.writes[at(u64::from(write.0) - 1)].invoked
        });
        let entries = self.cells[at(cell)].entries.iter();
        entries
            .filter(|entry| !entry.durable && Some(entry.write) != there)
            .filter_map(|entry| self.zone(entry, Must::Acknowledged))
            .filter(|zone| zone.start > from)
            .map(|zone| zone.finish)
            .min()
            .unwrap_or(NEVER)
    }

    /// An operator promoted a replica by force: what was written before may be there or not.
    pub fn force(&mut self) {
        self.has_excused = true;
        self.entries_mut().for_each(Entry::disown);
        self.not_durable.clear();
        self.durable_alone = None;
    }

    /// A disk reported a write of these cells as done and does not have it: what was written may be there or not.
    pub fn disown(&mut self, cells: core::ops::Range<u64>) {
        (self.durable_alone, self.has_excused) = (None, true);
        for cell in cells {
            self.cells[at(cell)]
                .entries
                .iter_mut()
                .for_each(Entry::disown);
        }
    }

    /// Writes acknowledged so far.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        self.writes
            .iter()
            .filter(|write| write.outcome == Outcome::Acknowledged)
            .count()
    }

    /// Cells that any write touched, in order.
    pub fn touched(&self) -> impl Iterator<Item = u64> + Clone + '_ {
        (0..)
            .zip(&self.cells)
            .filter(|(_, cell)| !cell.entries.is_empty())
            .map(|(cell, _)| cell)
    }

    /// Cells with entries that are not known durable, in order.
    fn cells_not_durable(&self) -> BTreeSet<u64> {
        self.not_durable.iter().map(|(cell, _)| *cell).collect()
    }

    fn entries_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.cells.iter_mut().flat_map(|cell| &mut cell.entries)
    }

    fn place_of(&self, cell: u64, write: WriteNr) -> usize {
        let place = self.cells[at(cell)].place_of(write);
        place.expect("a write is entered in each of its cells")
    }

    fn record(&self, entry: &Entry) -> &Write {
        &self.writes[at(u64::from(entry.write.0) - 1)]
    }

    /// The zone of a write that certainly took effect; `None` if it need not have.
    fn zone(&self, entry: &Entry, must: Must) -> Option<Zone> {
        if must == Must::Untold && entry.untold.is_some() {
            return entry.untold;
        }
        let record = self.record(entry);
        let promised = record.outcome == Outcome::Acknowledged
            && record.effect != Effect::Trim
            && !entry.excused;
        let counts = match must {
            Must::Acknowledged | Must::Untold => true,
            Must::Flushed => entry.durable,
            Must::FlushedOn(node) => entry.durable || entry.durable_on == Some(node),
        };
        if !(promised || entry.seen_by.is_some()) || !counts {
            return None;
        }
        Some(self.zone_if_effective(entry))
    }

    fn zone_if_effective(&self, entry: &Entry) -> Zone {
        let record = self.record(entry);
        let ended = if entry.excused { None } else { record.ended };
        Zone {
            finish: ended.unwrap_or(NEVER).min(entry.seen_by.unwrap_or(NEVER)),
            start: record.invoked.max(entry.seen_from.unwrap_or_default()),
        }
    }

    fn explain(
        &self,
        cell: u64,
        value: Value,
        invoked: SimTime,
        ended: SimTime,
        must: Must,
    ) -> Checked {
        if self.is_legal(cell, value, invoked, ended, must) {
            return Ok(());
        }
        let promise = match must {
            Must::Acknowledged => "acknowledged write lost",
            Must::Untold => "guests are told of a loss",
            Must::Flushed | Must::FlushedOn(_) => "flushed write not durable",
        };
        Err(Violation::new(
            promise,
            format!(
                "cell {cell} holds {value:?} at {}; {}",
                ended.0,
                self.tell(cell)
            ),
        ))
    }

    fn is_legal(
        &self,
        cell: u64,
        value: Value,
        invoked: SimTime,
        ended: SimTime,
        must: Must,
    ) -> bool {
        let cell = &self.cells[at(cell)];
        let fits = |own| self.fits(cell, own, invoked, ended, must);
        match value {
            Value::Garbage => false,
            Value::Written(write) => cell
                .place_of(write)
                .is_some_and(|place| fits(Some(&cell.entries[place]))),
            Value::Zero => {
                let zeroes = |entry: &&Entry| self.record(entry).effect != Effect::Data;
                fits(None) || cell.entries.iter().rev().filter(zeroes).map(Some).any(fits)
            }
        }
    }

    /// Whether a read of the write `own` (or of the initial content) contradicts nothing.
    fn fits(
        &self,
        cell: &Cell,
        own: Option<&Entry>,
        invoked: SimTime,
        ended: SimTime,
        must: Must,
    ) -> bool {
        if own.is_some_and(|entry| self.record(entry).invoked > ended) {
            return false;
        }
        let before = own.map_or(
            Zone {
                finish: SimTime(0),
                start: SimTime(0),
            },
            |entry| {
                let untold = entry.untold.filter(|_| must == Must::Untold);
                untold.unwrap_or_else(|| self.zone_if_effective(entry))
            },
        );
        let zone = Zone {
            finish: before.finish.min(ended),
            start: before.start.max(invoked),
        };
        cell.after(zone.finish)
            .filter(|entry| own.is_none_or(|own| own.write != entry.write))
            .filter_map(|entry| self.zone(entry, must))
            .all(|other| !zone.contradicts(other))
    }

    /// The last writes of a cell, for people.
    #[must_use]
    pub fn tell(&self, cell: u64) -> String {
        use core::fmt::Write as _;
        let entries = &self.cells[at(cell)].entries;
        let mut text = String::from("writes:");
        for entry in &entries[entries.len().saturating_sub(14)..] {
            let record = self.record(entry);
            let ended = record
                .ended
                .map_or_else(|| "-".into(), |ended| ended.0.to_string());
            write!(
                text,
                " #{} {:?} {:?} {}..{}{}{}{};",
                entry.write.0,
                record.effect,
                record.outcome,
                record.invoked.0,
                ended,
                if entry.seen_by.is_some() { " seen" } else { "" },
                match entry.durable_on {
                    _ if entry.durable => " durable",
                    Some(NodeId::A) => " durable on A",
                    Some(_) => " durable on B",
                    None => "",
                },
                match entry.untold {
                    Some(_) => " lost without a word",
                    None if entry.excused => " excused",
                    None => "",
                },
            )
            .expect("a string takes everything");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(value: u64) -> SimTime {
        SimTime(value)
    }

    fn written(history: &mut History, invoked: u64, acked: u64) -> WriteNr {
        let write = history.invoke(time(invoked), Effect::Data, 0, 1);
        history.acknowledge(time(acked), write, None).unwrap();
        write
    }

    fn read(history: &mut History, write: WriteNr, invoked: u64, ended: u64) -> Checked {
        history.observe(0, Value::Written(write), time(invoked), time(ended))
    }

    #[test]
    fn an_overwritten_value_is_stale_and_a_concurrent_one_is_not() {
        let mut history = History::new(1);
        let first = written(&mut history, 1, 5);
        let second = written(&mut history, 3, 8);
        assert!(read(&mut history, first, 9, 10).is_ok());
        assert!(read(&mut history, second, 11, 12).is_err(), "it came back");
        let third = written(&mut history, 20, 25);
        assert!(read(&mut history, first, 26, 27).is_err());
        assert!(read(&mut history, third, 26, 27).is_ok());
    }

    #[test]
    fn zeroes_where_an_acknowledged_write_was_are_a_loss() {
        let mut history = History::new(1);
        assert!(history.observe(0, Value::Zero, time(0), time(1)).is_ok());
        written(&mut history, 2, 3);
        assert!(
            history
                .check(0, Value::Zero, time(4), Must::Acknowledged)
                .is_err()
        );
        assert!(
            history
                .check(0, Value::Garbage, time(4), Must::Acknowledged)
                .is_err()
        );
    }

    #[test]
    fn an_unknown_write_may_show_or_not_until_a_new_activation_serves() {
        let mut history = History::new(1);
        let first = written(&mut history, 1, 2);
        let lost = history.invoke(time(3), Effect::Data, 0, 1);
        history.forget(lost);
        assert!(read(&mut history, first, 5, 6).is_ok());
        history.close_unknown(time(7));
        let second = written(&mut history, 8, 9);
        assert!(read(&mut history, lost, 10, 11).is_err(), "it landed late");
        assert!(read(&mut history, second, 10, 11).is_ok());
        assert!(history.acknowledge(time(12), lost, None).is_err());
    }

    #[test]
    fn what_was_read_must_stay() {
        let mut history = History::new(1);
        let first = written(&mut history, 1, 2);
        let lost = history.invoke(time(3), Effect::Data, 0, 1);
        history.forget(lost);
        assert!(read(&mut history, lost, 5, 6).is_ok());
        assert!(read(&mut history, first, 7, 8).is_err());
    }

    #[test]
    fn a_trim_may_zero_or_not() {
        let mut history = History::new(1);
        let first = written(&mut history, 1, 2);
        let trim = history.invoke(time(3), Effect::Trim, 0, 1);
        history.acknowledge(time(4), trim, None).unwrap();
        assert!(
            history
                .check(0, Value::Zero, time(5), Must::Acknowledged)
                .is_ok()
        );
        assert!(read(&mut history, first, 5, 6).is_ok());
        written(&mut history, 7, 8);
        assert!(
            history
                .check(0, Value::Zero, time(9), Must::Acknowledged)
                .is_err()
        );
    }

    #[test]
    fn a_power_cut_of_the_last_copy_excuses_only_what_was_not_flushed() {
        let mut history = History::new(1);
        let flushed = written(&mut history, 1, 2);
        assert_eq!(history.flush(time(3), Covers::All), [0]);
        let cached = written(&mut history, 4, 5);
        assert!(
            history
                .check(0, Value::Written(flushed), time(6), Must::Flushed)
                .is_ok()
        );
        let elsewhere = history.clone();
        history.power_cut(time(6), |_| Vec::new()).unwrap();
        assert!(read(&mut history, flushed, 7, 8).is_ok());

        let mut history = elsewhere.clone();
        history
            .power_cut(time(6), |_| vec![Value::Written(cached)])
            .unwrap();
        assert!(
            read(&mut history, flushed, 7, 8).is_err(),
            "the peer still had it"
        );

        let mut history = elsewhere;
        assert!(
            history
                .power_cut(time(6), |_| vec![Value::Written(flushed)])
                .is_err()
        );
    }

    #[test]
    fn what_a_disk_lost_without_an_error_may_be_there_or_not() {
        let mut history = History::new(1);
        let write = history.invoke(time(1), Effect::Data, 0, 1);
        history.disown(0..1);
        history.acknowledge(time(2), write, None).unwrap();
        assert!(history.flush(time(3), Covers::All).is_empty());
        let fits = |value| history.check(0, value, time(4), Must::Flushed).is_ok();
        assert!(fits(Value::Zero) && fits(Value::Written(write)));
        assert!(!fits(Value::Garbage));
    }

    #[test]
    fn what_one_disk_answered_for_is_owed_by_that_one_alone() {
        let mut history = History::new(1);
        let old = written(&mut history, 1, 2);
        history.flush(time(3), Covers::All);
        written(&mut history, 4, 5);
        assert_eq!(history.flush(time(6), Covers::Only(NodeId::A)), [0]);
        let holds = |history: &History, node| {
            let must = Must::FlushedOn(node);
            history.check(0, Value::Written(old), time(7), must).is_ok()
        };
        assert!(!holds(&history, NodeId::A) && holds(&history, NodeId::B));
        // The power of both goes: A's disk still has it.
        history.power_cut(time(8), |_| Vec::new()).unwrap();
        assert!(!holds(&history, NodeId::A));
        let mut survivor = history.clone();
        let value = |_| Value::Written(old);
        assert!(history.survive(time(9), NodeId::A, true, value).is_err());
        survivor.give_up_alone(NodeId::A);
        survivor.survive(time(9), NodeId::B, true, value).unwrap();
        assert!(
            read(&mut survivor, old, 10, 11).is_ok(),
            "it was lost with A"
        );
    }

    #[test]
    fn a_flush_covers_what_was_acknowledged_before_it_began() {
        let mut history = History::new(2);
        written(&mut history, 1, 5);
        let later = history.invoke(time(2), Effect::Data, 1, 1);
        history.acknowledge(time(7), later, None).unwrap();
        assert_eq!(history.flush(time(6), Covers::All), [0]);
        assert!(
            history
                .check(0, Value::Zero, time(8), Must::Flushed)
                .is_err()
        );
        assert!(
            history
                .check(1, Value::Zero, time(8), Must::Flushed)
                .is_ok()
        );
    }
}
