//! Checkers: what must be true of each run, judged from outside.
//!
//! | file | promise |
//! |---|---|
//! | [`history`] | acknowledged writes are there, reads are never stale, flushed data survives |
//! | [`writer`] | one writer, solo only by majority, one view per number |
//! | [`dirty`] | what differs is marked |
//! | [`state`] | states say the truth, the pair converges |
//! | [`waiting`] | after a single failure guests are served again soon |
//! | [`whole`] | guests do not wait for the disk of the last copy without need |
//! | [`quorum`] | no request fails for want of a quorum that is not lost |
//! | [`lag`] | the Primary reports how far guests are ahead of the peer, and keeps to the limit |
//! | [`memory`] | engines and send queues hold no more than their limits |
//! | [`fence`] | no write of an old Primary reaches a replica that knows a newer view |

pub mod dirty;
pub mod fence;
pub mod history;
pub mod lag;
pub mod memory;
pub mod quorum;
pub mod state;
pub mod waiting;
pub mod whole;
pub mod writer;

use core::fmt;

/// A promise that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which promise, in two words.
    pub promise: &'static str,
    /// What was seen, with the numbers.
    pub detail: String,
}

impl Violation {
    /// A violation of `promise`.
    #[must_use]
    pub fn new(promise: &'static str, detail: String) -> Self {
        Self { promise, detail }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.promise, self.detail)
    }
}

/// What a check says.
pub type Checked = Result<(), Violation>;
