//! Predicts which write a guest will follow with a FLUSH, so that the flush can travel with that write.
//!
//! A database flushes after each write of its log. A journaling filesystem writes any amount of data, then its journal,
//! flushes, writes a commit block, and flushes again. The predictor therefore learns after how many writes a flush
//! usually comes. It counts all writes, and separately the *journal* writes: those near the last write before the
//! previous flush. A wrong prediction costs each disk a needless flush, for which the write may have to wait, and never
//! safety.

use crate::types::BlockIndex;

/// A flush is predicted after one of the first so many writes since the last one.
const WRITES_MAX: usize = 4;
/// Greatest distance in blocks between two commits of one journal: 4 MiB.
const JOURNAL_DISTANCE_MAX: u64 = 1024;
/// A prediction needs this much confidence. Each flush that did follow adds 1.
const CONFIDENCE_NEEDED: u8 = 8;
const CONFIDENCE_MAX: u8 = 2 * CONFIDENCE_NEEDED;
/// The confidence that is lost when a write is followed by another write, and not by a flush. So predictions go on
/// while four in five are right.
const PENALTY: u8 = 4;

/// What guests' recent writes and flushes say about the next flush.
#[derive(Clone, Debug, Default)]
pub(crate) struct FlushPredictor {
    /// Writes since the last flush.
    writes: usize,
    /// How many of them went to the journal.
    journal_writes: usize,
    /// Where the newest write began.
    newest: u64,
    /// Where the last write before the last flush began.
    journal: u64,
    /// Whether the last flush followed a single write.
    was_single: bool,
    /// The confidence that a flush comes next, indexed by `was_single` and by `writes - 1`. `was_single` tells the two
    /// flushes of a journal commit apart.
    confidence: [[u8; WRITES_MAX]; 2],
    /// The confidence that a flush follows a journal write, indexed by `was_single` and by `journal_writes - 1`.
    journal_confidence: [[u8; WRITES_MAX]; 2],
}

impl FlushPredictor {
    /// Notes a write that begins at `start`, and returns whether a flush is expected next.
    pub(crate) fn note_write(&mut self, start: BlockIndex) -> bool {
        // The previous write was not followed by a flush.
        for confidence in self.current() {
            *confidence = confidence.saturating_sub(PENALTY);
        }
        self.newest = start.0;
        self.writes = self.writes.saturating_add(1);
        self.journal_writes = self
            .journal_writes
            .saturating_add(self.is_in_journal().into());
        self.current().any(|it| *it >= CONFIDENCE_NEEDED)
    }

    pub(crate) fn note_flush(&mut self) {
        for confidence in self.current() {
            *confidence = CONFIDENCE_MAX.min(*confidence + 1);
        }
        if self.writes > 0 {
            self.was_single = self.writes == 1;
        }
        (self.writes, self.journal_writes, self.journal) = (0, 0, self.newest);
    }

    fn is_in_journal(&self) -> bool {
        self.newest.abs_diff(self.journal) <= JOURNAL_DISTANCE_MAX
    }

    /// The entries of both tables that apply to the newest write. A table has none if its count is 0 or above
    /// [`WRITES_MAX`].
    fn current(&mut self) -> impl Iterator<Item = &mut u8> {
        let row = usize::from(self.was_single);
        let journal_writes = if self.is_in_journal() {
            self.journal_writes
        } else {
            0
        };
        [
            (&mut self.confidence[row], self.writes),
            (&mut self.journal_confidence[row], journal_writes),
        ]
        .into_iter()
        .filter_map(|(confidence, writes)| confidence.get_mut(writes.checked_sub(1)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repeats a pattern of `w`, `j` (a write far from those) and `f`. Returns its last repetition, with a capital
    /// where a flush was predicted.
    fn learned(predictor: &mut FlushPredictor, pattern: &str) -> String {
        let mut step = |letter| match letter {
            'w' if predictor.note_write(BlockIndex(0)) => 'W',
            'j' if predictor.note_write(BlockIndex(1 << 20)) => 'J',
            'w' | 'j' => letter,
            _ => {
                predictor.note_flush();
                'f'
            }
        };
        let rounds = (0..20).map(|_| pattern.chars().map(&mut step).collect());
        rounds.last().unwrap()
    }

    #[test]
    fn regular_commits_are_predicted_and_others_are_not() {
        for expected in [
            "Wf",
            "Wff",
            "wWf",
            "wJfJfwwwwwwwJfJfwwJfJf",
            "wjJfJfwwwwwjJfJf",
            "wwwwwwwfWf",
            "wwwwwwwwf",
            "Wfwfwwwwwwf",
            "WfWfWfWfWfWfWfWfWfWwwwwwf",
        ] {
            let pattern = expected.to_lowercase();
            let found = learned(&mut FlushPredictor::default(), &pattern);
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_guest_that_stops_committing_causes_few_needless_flushes() {
        let mut predictor = FlushPredictor::default();
        learned(&mut predictor, "wf");
        let needless = (0..1000)
            .filter(|_| predictor.note_write(BlockIndex(0)))
            .count();
        assert_eq!(needless, 1);
        assert_eq!(learned(&mut predictor, "wwwwwwf"), "wwwwwwf");
    }
}
