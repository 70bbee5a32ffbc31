//! Exponential backoff for the io_uring backend's guesses about completions.
//!
//! To save wake-ups, the backend may wait briefly for several completions instead of one, guessing that they are about
//! to arrive. A wrong guess adds latency. [`Trust`] tracks one such guess, and suspends it for a number of *turns*
//! (iterations of the event loop) after each miss.

/// Turns in which a guess is not made after it was wrong ([`Trust`]): the first time, and at most.
const DISTRUST_TURNS_MIN: u32 = 64;
const DISTRUST_TURNS_MAX: u32 = 16_384;

/// A guess that certain operations complete soon. After it was wrong, it is not made for a while, each time for
/// longer, so that a guess that does not fit the machine costs next to nothing.
#[derive(Default)]
pub(super) struct Trust {
    /// Turns until the guess is made again; 0: it is made.
    turns_left: u32,
    /// Length of the next suspension in turns. It doubles with each wrong guess, and halves with each right one.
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
