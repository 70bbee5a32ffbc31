//! Decides whether a way to wait pays on this machine and under this load, by how it went lately. Pure.

/// Turns in which a guess is not made after it was wrong ([`Trust`]): the first time, and at most.
const DISTRUST_TURNS_MIN: u32 = 64;
const DISTRUST_TURNS_MAX: u32 = 16_384;

/// Most credit that polling can save up, in polls that found something.
const CREDIT_MAX: u32 = 64;
/// Credit of a new attempt. Its first polls may fail, until client and disk have fallen into step with the loop.
const CREDIT_FIRST: u32 = 3 * MISS_COST;
/// Turns between two attempts: after one that paid for a while, and at most. The loop's other resources may have quite
/// another load a moment later.
const POLL_PAUSE_MIN: u32 = 128;
const POLL_PAUSE_MAX: u32 = 4096;
/// What a poll costs that finds nothing. It has wasted its whole time, and may have kept the very thread from this core
/// that it waited for.
const MISS_COST: u32 = 8;

/// A guess that certain operations complete soon. After it was wrong, it is not made for a while, each time for
/// longer, so that a guess that does not fit the machine costs next to nothing.
#[derive(Default)]
pub(super) struct Trust {
    turns_left: u32,
    turns_next: u32,
}

impl Trust {
    pub(super) fn holds(&self) -> bool {
        self.turns_left == 0
    }

    pub(super) fn note_turn(&mut self) {
        self.turns_left = self.turns_left.saturating_sub(1);
    }

    pub(super) fn note(&mut self, was_right: bool) {
        if was_right {
            self.turns_next /= 2;
        } else {
            self.turns_left = self
                .turns_next
                .clamp(DISTRUST_TURNS_MIN, DISTRUST_TURNS_MAX);
            self.turns_next = self.turns_left * 2;
        }
    }
}

/// Whether to poll before sleeping: only while nearly every poll finds something. Otherwise it is tried again after a
/// pause, so an idle daemon, a slow disk and a crowded core cost next to nothing.
#[derive(Default)]
pub(super) struct Polling {
    /// 0 during a pause.
    credit: u32,
    /// Turns until the pause ends.
    pause: u32,
    /// Length of the last pause; 0 if polling has paid since.
    last_pause: u32,
}

impl Polling {
    pub(super) fn pays(&self) -> bool {
        self.credit > 0
    }

    pub(super) fn note_turn(&mut self) {
        self.pause = self.pause.saturating_sub(1);
        if self.credit == 0 && self.pause == 0 {
            self.credit = CREDIT_FIRST;
        }
    }

    pub(super) fn note(&mut self, has_found: bool) {
        self.credit = match has_found {
            true => CREDIT_MAX.min(self.credit + 1),
            false => self.credit.saturating_sub(MISS_COST),
        };
        if self.credit == CREDIT_MAX {
            self.last_pause = 0;
        } else if self.credit == 0 {
            self.pause = (self.last_pause * 4).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
            self.last_pause = self.pause;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In how many of 100,000 turns it polls, if each `nth` poll finds nothing.
    fn polls(polling: &mut Polling, nth: u32) -> u32 {
        let mut polls = 0;
        for _ in 0..100_000 {
            if polling.pays() {
                polls += 1;
                polling.note(polls % nth != 0);
            }
            polling.note_turn();
        }
        polls
    }

    #[test]
    fn it_polls_while_nearly_every_poll_finds_something_and_else_hardly_ever() {
        let mut polling = Polling::default();
        assert!(polls(&mut polling, 3) < 500);
        assert!(polls(&mut polling, 1) < 100);
        assert!(polls(&mut polling, 20) >= 100_000 - POLL_PAUSE_MAX);
    }
}
