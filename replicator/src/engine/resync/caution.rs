//! Decides when a resync requests single blocks, because its source has failed to read some.
//!
//! Blocks that could not be read are requested again one at a time, so that a bad sector does not fail its neighbours.
//! Each request waits for the previous one, since the kernel merges adjacent reads and fails them together. But a
//! transient fault may have failed every request for a while, perhaps for the whole volume. So after a long streak of
//! successes, requests return to their full length.

use crate::engine::Engine;

/// Whether a resync is in single-block mode.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Caution {
    /// In single-block mode: how many more requests must succeed in a row to end it.
    successes_left: Option<u64>,
}

impl Caution {
    /// Successes in a row that end single-block mode: more good blocks than can lie between the bad sectors of two
    /// adjacent full-length requests.
    const STREAK: u64 = 2 * Engine::RESYNC_REQUEST_BLOCKS;

    /// Whether blocks are requested one at a time.
    pub(super) fn holds(self) -> bool {
        self.successes_left.is_some()
    }

    /// Some blocks could not be read.
    pub(super) fn begin(&mut self) {
        self.successes_left = Some(Self::STREAK);
    }

    /// A request has ended.
    pub(super) fn note(&mut self, was_read: bool) {
        self.successes_left = match self.successes_left {
            None => None,
            Some(_) if !was_read => Some(Self::STREAK),
            Some(0 | 1) => None,
            Some(left) => Some(left - 1),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_only_after_an_unbroken_streak() {
        for was_read in [false, true] {
            let mut caution = Caution::default();
            caution.begin();
            for _ in 1..Caution::STREAK {
                caution.note(true);
            }
            assert!(caution.holds());
            caution.note(was_read);
            assert_eq!(caution.holds(), !was_read);
        }
    }
}
