//! The numbered 4 KiB records that `twinadm qualify --power-cut` writes to its test volume: their content, their
//! offsets, and which ones a disk lacks after the cut.
//!
//! The volume begins with a ring of records. Their content follows from the run's seed and their number, so that
//! neither an earlier run nor an earlier lap can stand in for a lost write, and no disk can compress them. They are
//! written in rounds that test both ways to durability: a few plain writes and a FLUSH, then writes with FUA.

use std::io;
use std::ops::Range;

use replicator::types::SplitMix64;
use serde::{Deserialize, Serialize};

use crate::client::bench::load::Buffer;

/// A multiple of the alignment that `O_DIRECT` needs.
pub(super) const RECORD_LEN: usize = 4096;
/// Records in the ring. They are few enough to allocate all their blocks before the test.
pub(super) const SLOTS: u64 = 4096;
/// Most records of one read. It divides `SLOTS`, so no read passes the end of the ring.
const READ_RECORDS: u64 = 256;

/// A round begins with so many plain writes and a FLUSH. The daemon would turn a single one into a write with FUA.
pub(super) const FLUSHED_WRITES: u64 = 5;
/// The rest of a round are writes with FUA. The next flush hides an ignored FUA, so they must take most of the time. A
/// much longer round would let a disk that ignores only flushes write its cache back.
pub(super) const ROUND_WRITES: u64 = 64;

pub(super) fn offset(number: u64) -> u64 {
    number % SLOTS * RECORD_LEN as u64
}

pub(super) fn content(seed: u64, number: u64) -> [u8; RECORD_LEN] {
    let mut random = SplitMix64::new(SplitMix64::first(seed ^ number));
    let mut record = [0; RECORD_LEN];
    for word in record.as_chunks_mut::<8>().0 {
        *word = random.next_u64().to_le_bytes();
    }
    record[..8].copy_from_slice(&number.to_le_bytes());
    record
}

/// Consecutive records of one run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in super::super) struct Records {
    seed: u64,
    numbers: Range<u64>,
}

impl Records {
    /// The records that the disk must still hold, after `submitted` were sent and the first `confirmed` were
    /// acknowledged as durable. A record is left out if a later one was sent to its slot of the ring: that write may
    /// have arrived, or been torn, although it was never confirmed.
    pub(super) fn surviving(seed: u64, confirmed: u64, submitted: u64) -> Self {
        Self {
            seed,
            numbers: submitted.saturating_sub(SLOTS)..confirmed,
        }
    }

    /// The records after the last confirmed flush. Only FUA has made them durable.
    pub(super) fn after_last_flush(&self) -> Self {
        let Range { start, end } = self.numbers;
        let round = end.saturating_sub(1) / ROUND_WRITES * ROUND_WRITES;
        Self {
            seed: self.seed,
            numbers: start.max(round + FLUSHED_WRITES)..end,
        }
    }

    /// Whether the last record lies within the FUA part of a round, and is not its final write. After a whole round,
    /// the next flush, or one for a consensus vote, may have emptied the disk's cache.
    pub(super) fn end_amid_fua(&self) -> bool {
        self.numbers.end % ROUND_WRITES > FLUSHED_WRITES
    }

    pub(super) fn count(&self) -> u64 {
        self.numbers
            .end
            .saturating_sub(self.numbers.start)
            .min(SLOTS)
    }

    /// How many of them are not intact on the disk. `read` gets aligned memory and an offset.
    pub(super) fn count_missing(
        &self,
        mut read: impl FnMut(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<u64> {
        let bytes = |records: u64| usize::try_from(records).unwrap_or(0) * RECORD_LEN;
        let mut buffer = Buffer::new(bytes(READ_RECORDS));
        let (mut first, mut missing) = (self.numbers.end - self.count(), 0);
        while first < self.numbers.end {
            let count = (READ_RECORDS - first % READ_RECORDS).min(self.numbers.end - first);
            let found = &mut buffer.bytes_mut()[..bytes(count)];
            read(found, offset(first))?;
            for (number, record) in (first..first + count).zip(found.as_chunks::<RECORD_LEN>().0) {
                missing += u64::from(*record != content(self.seed, number));
            }
            first += count;
        }
        Ok(missing)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const SEED: u64 = 0x5eed_0000_0000;

    /// The places that were written; all others read as zeroes.
    struct Disk(BTreeMap<u64, [u8; RECORD_LEN]>);

    impl Disk {
        fn with(seed: u64, numbers: Range<u64>) -> Self {
            Self(numbers.map(|it| (offset(it), content(seed, it))).collect())
        }

        fn lacks(&self, records: &Records) -> u64 {
            let read = |buffer: &mut [u8], start: u64| {
                assert_eq!(buffer.as_ptr().align_offset(RECORD_LEN), 0);
                assert!(start + buffer.len() as u64 <= SLOTS * RECORD_LEN as u64);
                let locations = (start..).step_by(RECORD_LEN);
                for (record, at) in buffer
                    .as_chunks_mut::<RECORD_LEN>()
                    .0
                    .iter_mut()
                    .zip(locations)
                {
                    *record = *self.0.get(&at).unwrap_or(&[0; RECORD_LEN]);
                }
                Ok(())
            };
            records.count_missing(read).unwrap()
        }
    }

    #[test]
    fn each_confirmed_record_counts_up_to_the_last_one_and_no_other_does() {
        let records = Records::surviving(SEED, 300, 306);
        assert_eq!(Disk::with(SEED, 0..300).lacks(&records), 0);
        assert_eq!(Disk::with(SEED, 0..299).lacks(&records), 1);
        assert_eq!(Disk::with(SEED, 1..306).lacks(&records), 1);
        let mut torn = Disk::with(SEED, 0..300);
        torn.0.get_mut(&offset(17)).unwrap()[3584..].fill(0);
        assert_eq!(torn.lacks(&records), 1);
    }

    #[test]
    fn a_disk_that_ignores_fua_lacks_exactly_the_records_after_the_last_flush() {
        let flushed = ROUND_WRITES + FLUSHED_WRITES;
        let disk = Disk::with(SEED, 0..flushed);
        for confirmed in [flushed, flushed + 1, 2 * ROUND_WRITES] {
            let all = Records::surviving(SEED, confirmed, confirmed + 1);
            let last = all.after_last_flush();
            assert_eq!(all.end_amid_fua(), confirmed == flushed + 1);
            assert_eq!(
                [disk.lacks(&all), disk.lacks(&last), last.count()],
                [confirmed - flushed; 3]
            );
        }
        assert_eq!(Records::surviving(SEED, 0, 5).after_last_flush().count(), 0);
    }

    #[test]
    fn neither_an_earlier_run_nor_an_earlier_lap_hides_a_loss() {
        let earlier_run = Disk::with(SEED << 1, 0..20);
        assert_eq!(earlier_run.lacks(&Records::surviving(SEED, 20, 20)), 20);
        let numbers = SLOTS - 10..SLOTS + 10;
        let mut disk = Disk::with(SEED, numbers.clone());
        let records = Records {
            seed: SEED,
            numbers,
        };
        assert_eq!(disk.lacks(&records), 0);
        disk.0.extend(Disk::with(SEED, 7..10).0);
        assert_eq!(disk.lacks(&records), 3);
    }

    #[test]
    fn a_record_whose_place_was_being_written_again_is_not_expected() {
        let records = Records::surviving(SEED, SLOTS + 100, SLOTS + 106);
        assert_eq!(records.numbers, 106..SLOTS + 100);
        assert_eq!(Records::surviving(SEED, 5, 2 * SLOTS).count(), 0);
    }
}
