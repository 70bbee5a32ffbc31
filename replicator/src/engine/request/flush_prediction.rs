//! Predicts which write a guest will follow with a FLUSH, so that its flush round can travel with that write.
//!
//! A database flushes after each write of its log. A journaling filesystem writes several blocks, flushes, writes a
//! commit block, and flushes again. Both show in the number of writes between flushes. A wrong prediction costs each
//! disk a needless flush, and never safety.

/// A flush is predicted after one of the first so many writes since the last one.
const WRITES_MAX: usize = 4;
/// A prediction needs this much confidence. Each flush that did follow adds 1.
const CONFIDENCE_NEEDED: u8 = 8;
const CONFIDENCE_MAX: u8 = 2 * CONFIDENCE_NEEDED;
/// What a flush that did not follow takes away. So predictions go on while four in five are right.
const PENALTY: u8 = 4;

/// What guests' recent writes and flushes say about the next flush.
#[derive(Clone, Debug, Default)]
pub(crate) struct FlushPredictor {
    /// Writes since the last flush.
    writes: usize,
    /// Whether the last flush followed a single write.
    was_single: bool,
    /// By `was_single` and `writes`: the confidence that a flush comes next.
    confidence: [[u8; WRITES_MAX]; 2],
}

impl FlushPredictor {
    /// Notes a write, and returns whether a flush is expected next.
    pub(crate) fn note_write(&mut self) -> bool {
        if let Some(confidence) = self.current() {
            *confidence = confidence.saturating_sub(PENALTY);
        }
        self.writes = self.writes.saturating_add(1);
        self.current().is_some_and(|it| *it >= CONFIDENCE_NEEDED)
    }

    pub(crate) fn note_flush(&mut self) {
        if let Some(confidence) = self.current() {
            *confidence = CONFIDENCE_MAX.min(*confidence + 1);
        }
        if self.writes > 0 {
            self.was_single = self.writes == 1;
        }
        self.writes = 0;
    }

    fn current(&mut self) -> Option<&mut u8> {
        self.confidence[usize::from(self.was_single)].get_mut(self.writes.checked_sub(1)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repeats a pattern of `w` and `f`. Returns its last repetition, with `W` where a flush was predicted.
    fn learned(predictor: &mut FlushPredictor, pattern: &str) -> String {
        let mut step = |letter| match letter {
            'w' if predictor.note_write() => 'W',
            'w' => 'w',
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
        let needless = (0..1000).filter(|_| predictor.note_write()).count();
        assert_eq!(needless, 1);
        assert_eq!(learned(&mut predictor, "wwwwwwf"), "wwwwwwf");
    }
}
