//! The formats that the test guest of `twinadm qualify` (`boot.s`) writes, and their comparison. No I/O.
//!
//! The guest writes record N to block N of its disk. Once that is acknowledged, it prints the record to its serial
//! port, which goes to a journal file on the host. A record that is in a journal but not on a disk is a lost write.
//!
//! A guest that boots continues after the last record on its disk. If the acknowledged record 90 was lost in a
//! failover, it therefore writes another record 90. So each record also carries a random stamp of its boot, and the
//! second one does not pass for the first.

use serde::{Deserialize, Serialize};

pub(super) const BOOT_SECTOR: &[u8; 512] = include_bytes!("boot.bin");

pub(super) const BLOCK_LEN: usize = 4096;

/// The blocks that the guest uses, which last for half an hour. The first has its program, and block N has record N.
pub(super) const BLOCKS: u32 = 32_768;

/// A block repeats the number and the stamp, each in four bytes.
const PATTERN_LEN: usize = 8;

/// The length of a journal entry after its `[`: three fields of eight hex digits, and a newline.
const ENTRY_LEN: usize = 3 * 8 + 1;

/// One write of the guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) number: u32,
    pub(super) stamp: u32,
}

impl Record {
    /// The record that a block holds, unless it is empty or torn.
    pub(super) fn in_block(block: &[u8]) -> Option<Self> {
        let (number, rest) = block.split_first_chunk()?;
        let (stamp, rest) = rest.split_first_chunk()?;
        let (number, stamp) = (u32::from_le_bytes(*number), u32::from_le_bytes(*stamp));
        // The block equals itself shifted by one pattern exactly if it repeats that pattern throughout.
        let is_whole = *rest == block[..block.len() - PATTERN_LEN];
        (is_whole && number != 0).then_some(Self { number, stamp })
    }

    /// An entry is `[`, then the number, the stamp and the number again in eight hex digits each, and a newline.
    ///
    /// A migration can cut an entry in two, with one half in each host's journal. If the guest later migrates back in
    /// the middle of another entry, this journal has the beginning of one entry and the end of another. The repeated
    /// number reveals that.
    fn in_entry(entry: &[u8]) -> Option<Self> {
        let digits = str::from_utf8(entry.get(..ENTRY_LEN)?.strip_suffix(b"\n")?).ok()?;
        let field = |index: usize| u32::from_str_radix(digits.get(index * 8..)?.get(..8)?, 16).ok();
        let (number, stamp) = (field(0)?, field(1)?);
        let is_whole = field(2)? == number;
        (is_whole && (1..BLOCKS).contains(&number)).then_some(Self { number, stamp })
    }
}

/// The records that the guest has seen acknowledged on one host, in order.
pub(super) fn in_journal(journal: &[u8]) -> impl DoubleEndedIterator<Item = Record> {
    let entries = journal.split(|byte| *byte == b'[');
    entries.filter_map(Record::in_entry)
}

/// Consecutive records of one boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Series {
    stamp: u32,
    first: u32,
    last: u32,
}

/// Acknowledged records, by boot.
///
/// The guest writes a record only after the previous one was acknowledged. So all between the first and the last of a
/// boot count, on whichever host they were printed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::tasks::qualify) struct Ledger(Vec<Series>);

/// The records of a ledger that a disk lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Loss {
    pub(super) count: u64,
    pub(super) first: u32,
}

impl Ledger {
    pub(super) fn of(records: impl IntoIterator<Item = Record>) -> Self {
        let mut ledger = Self::default();
        for Record { number, stamp } in records {
            ledger.add(Series {
                stamp,
                first: number,
                last: number,
            });
        }
        ledger
    }

    pub(super) fn merge(&mut self, other: Self) {
        for series in other.0 {
            self.add(series);
        }
    }

    fn add(&mut self, new: Series) {
        match self.0.iter_mut().find(|known| known.stamp == new.stamp) {
            Some(known) => {
                known.first = known.first.min(new.first);
                known.last = known.last.max(new.last);
            }
            None => self.0.push(new),
        }
    }

    pub(super) fn count(&self) -> u64 {
        let lengths = self
            .0
            .iter()
            .map(|series| series.last.abs_diff(series.first));
        lengths.map(|length| u64::from(length) + 1).sum()
    }

    pub(in super::super) fn boots(&self) -> usize {
        self.0.len()
    }

    /// 0 without any record.
    pub(in super::super) fn highest(&self) -> u32 {
        self.0.iter().map(|series| series.last).max().unwrap_or(0)
    }

    /// Compares the ledger with a disk, which has the record `stored[N]` in its block N.
    pub(super) fn loss(&self, stored: &[Option<Record>]) -> Option<Loss> {
        let records = self.0.iter().flat_map(|&Series { stamp, first, last }| {
            (first..=last.min(BLOCKS)).map(move |number| Record { number, stamp })
        });
        let lost =
            records.filter(|record| stored.get(record.number as usize) != Some(&Some(*record)));
        let numbers: Vec<u32> = lost.map(|record| record.number).collect();
        Some(Loss {
            first: *numbers.iter().min()?,
            count: numbers.len() as u64,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    fn boot(stamp: u32, numbers: RangeInclusive<u32>) -> Vec<Record> {
        numbers.map(|number| Record { number, stamp }).collect()
    }

    fn printed(records: &[Record]) -> String {
        let entry =
            |Record { number, stamp }: &Record| format!("[{number:08x}{stamp:08x}{number:08x}\n");
        records.iter().map(entry).collect()
    }

    fn disk(writes: &[Record]) -> Vec<Option<Record>> {
        let mut blocks = vec![None; 20];
        for record in writes {
            blocks[record.number as usize] = Some(*record);
        }
        blocks
    }

    #[test]
    fn a_lost_record_that_the_next_boot_writes_again_is_missing() {
        let (before, after) = (boot(7, 1..=10), boot(8, 9..=12));
        let mut ledger = Ledger::of(before.clone());
        assert_eq!(ledger.loss(&disk(&before)), None);
        ledger.merge(Ledger::of(after.clone()));
        let loss = ledger.loss(&disk(&[before, after].concat()));
        assert_eq!(loss, Some(Loss { count: 2, first: 9 }));
    }

    #[test]
    fn a_record_that_was_never_acknowledged_may_be_replaced() {
        let (before, after) = (boot(7, 1..=10), boot(8, 10..=12));
        let ledger = Ledger::of([&before[..9], &after[..]].concat());
        assert_eq!(ledger.loss(&disk(&[before, after].concat())), None);
        assert_eq!((ledger.count(), ledger.highest()), (12, 12));
    }

    #[test]
    fn entries_that_a_migration_cuts_in_two_neither_hide_nor_invent_records() {
        let written = boot(0xabcd_0123, 0x1f8..=0x203);
        let text = printed(&written);
        let entry_len = text.len() / written.len();
        for leaves in 0..entry_len {
            for returns in 0..entry_len {
                let (leaves, returns) = (entry_len + leaves, 9 * entry_len + returns);
                let here = [&text[..leaves], &text[returns..]].concat();
                let mut ledger = Ledger::of(in_journal(here.as_bytes()));
                ledger.merge(Ledger::of(in_journal(&text.as_bytes()[leaves..returns])));
                assert_eq!(ledger, Ledger::of(written.clone()), "{here}");
            }
        }
    }

    #[test]
    fn an_empty_or_torn_block_holds_no_record() {
        let mut block = [5, 0, 0, 0, 9, 0, 0, 0].repeat(BLOCK_LEN / PATTERN_LEN);
        assert_eq!(Record::in_block(&block), boot(9, 5..=5).pop());
        block[BLOCK_LEN - 512..].fill(0);
        assert_eq!(Record::in_block(&block), None);
        assert_eq!(Record::in_block(&[0; BLOCK_LEN]), None);
    }
}
