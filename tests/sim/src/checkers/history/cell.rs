//! The writes of one cell. There may be thousands, and a check must not look at all of them.

use crate::clock::SimTime;
use crate::stamp::WriteNr;

use super::Entry;

/// The entries of a cell, in the order in which their writes were submitted. None is ever removed.
#[derive(Clone, Debug, Default)]
pub(super) struct Cell {
    pub(super) entries: Vec<Entry>,
}

impl Cell {
    pub(super) fn add(&mut self, write: WriteNr, invoked: SimTime) {
        let before = self.entries.last().map(|entry| entry.latest_start);
        self.entries.push(Entry {
            write,
            latest_start: invoked.max(before.unwrap_or_default()),
            seen_by: None,
            seen_from: None,
            durable: false,
            durable_on: None,
            excused: false,
            untold: None,
        });
    }

    /// Where the entry of this write is. Mostly one of the newest is asked for.
    pub(super) fn place_of(&self, write: WriteNr) -> Option<usize> {
        self.entries.iter().rposition(|entry| entry.write == write)
    }

    /// A read between `invoked` and `ended` returned the write in this place.
    pub(super) fn see(&mut self, place: usize, invoked: SimTime, ended: SimTime) {
        let entry = &mut self.entries[place];
        entry.seen_by = Some(entry.seen_by.map_or(ended, |seen| seen.min(ended)));
        entry.seen_from = Some(entry.seen_from.map_or(invoked, |seen| seen.max(invoked)));
        for entry in &mut self.entries[place..] {
            entry.latest_start = entry.latest_start.max(invoked);
        }
    }

    /// All entries whose zones may start after `time`, and perhaps others; the newest first.
    pub(super) fn after(&self, time: SimTime) -> impl Iterator<Item = &Entry> {
        let newest_first = self.entries.iter().rev();
        newest_first.take_while(move |entry| entry.latest_start > time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::{Rng, Stream};

    #[test]
    fn no_write_is_left_out_that_was_submitted_or_read_later() {
        for seed in 0..200 {
            let mut rng = Rng::keyed(seed, Stream::Ops, 0);
            let (mut cell, mut starts) = (Cell::default(), Vec::new());
            for nr in 0..20 {
                let now = SimTime(rng.below(100));
                let place = usize::try_from(rng.below(nr + 1)).unwrap();
                if let Some(start) = starts.get_mut(place) {
                    cell.see(place, now, now);
                    *start = now.max(*start);
                } else {
                    cell.add(WriteNr(u32::try_from(starts.len()).unwrap()), now);
                    starts.push(now);
                }
                let time = SimTime(rng.below(100));
                for (nr, _) in (0..).zip(&starts).filter(|(_, start)| **start > time) {
                    assert!(cell.after(time).any(|entry| entry.write == WriteNr(nr)));
                }
            }
        }
    }
}
