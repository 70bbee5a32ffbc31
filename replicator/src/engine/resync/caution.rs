//! How much a resync requests at once of the blocks that its source could not read.

use crate::engine::Engine;

/// Blocks that could not be read are requested one by one, so that a bad one spoils no other. But a passing fault
/// fails every request of its time, which may be the whole volume: once it is plainly over, requests are long again.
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

    /// Whether it ends unless a request under way fails. That is worth waiting for: bad sectors answer last.
    pub(super) fn is_ending(self) -> bool {
        self.successes_left == Some(0)
    }

    /// Some blocks could not be read.
    pub(super) fn begin(&mut self) {
        self.successes_left = Some(Self::STREAK);
    }

    /// A request has ended, and `under_way` others have not.
    pub(super) fn note(&mut self, was_read: bool, under_way: usize) {
        self.successes_left = match self.successes_left {
            None => None,
            Some(_) if !was_read => Some(Self::STREAK),
            Some(0 | 1) if under_way == 0 => None,
            Some(left) => Some(left.saturating_sub(1)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_only_when_the_slowest_request_has_succeeded_too() {
        for was_read in [false, true] {
            let mut caution = Caution::default();
            caution.begin();
            for _ in 0..Caution::STREAK {
                assert!(!caution.is_ending());
                caution.note(true, 1);
            }
            assert!(caution.holds() && caution.is_ending());
            caution.note(was_read, 0);
            assert_eq!((caution.holds(), caution.is_ending()), (!was_read, false));
        }
    }
}
