//! How much a resync requests at once of the blocks that its source could not read.

use crate::engine::Engine;

/// Blocks that could not be read are requested one by one, so that a bad one spoils no other. Each waits for the last:
/// the kernel merges adjacent reads, and fails them together. But a passing fault fails every request of its time,
/// which may be the whole volume: once it is plainly over, requests are long again.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Caution {
    /// While it holds: how many more requests must succeed.
    successes_left: Option<u64>,
}

impl Caution {
    /// More good blocks than lie between the bad sectors of two long requests that failed in a row.
    const STREAK: u64 = 2 * Engine::RESYNC_REQUEST_BLOCKS;

    /// Whether such blocks are requested one by one.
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
