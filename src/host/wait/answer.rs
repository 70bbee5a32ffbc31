//! The result of a question that may get no answer, such as whether the peer's guest has stopped.

use std::time::Duration;

use twinblk_api::{Code, ErrorReport};

use super::SCALE_KEY;

/// An answer, or why there is none. It has no default, because a missing answer permits nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Answer<T, Cause = Unknown> {
    /// The answer, which may be a refusal.
    Known(T),
    /// No answer came. A requested change may or may not have happened.
    Unknown(Cause),
}

impl<T> Answer<T> {
    /// Whether the time has passed without an event.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Unknown(Unknown::TimedOut(_)))
    }
}

/// Why a wait ended without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// This time has passed.
    #[error("no answer within {secs:.0} s (on slow hosts, raise {key})", secs = .0.as_secs_f64(), key = SCALE_KEY)]
    TimedOut(Duration),
    /// Long work has made no progress for this time.
    #[error("no progress for {secs:.0} s (on slow hosts, raise {key})", secs = .0.as_secs_f64(), key = SCALE_KEY)]
    Stalled(Duration),
    /// Nobody needs the result any more.
    #[error("the wait was cancelled")]
    Cancelled,
    /// The thread or process that should answer has ended.
    #[error("it ended without an answer")]
    Gone,
}

impl Unknown {
    /// The error of a command that cannot continue. `what` says what has not happened.
    pub fn report(self, what: impl Into<String>) -> ErrorReport {
        Code::TimedOut.error(what, self.to_string())
    }
}

impl<T, Cause> Answer<T, Cause> {
    /// The answer, for a caller that fails without one.
    ///
    /// # Errors
    /// Why there is none.
    pub fn result(self) -> Result<T, Cause> {
        match self {
            Self::Known(value) => Ok(value),
            Self::Unknown(cause) => Err(cause),
        }
    }

    /// The answer, for a caller that treats all causes alike.
    pub fn known(self) -> Option<T> {
        self.result().ok()
    }

    /// Whether an answer came.
    pub fn is_known(&self) -> bool {
        matches!(self, Self::Known(_))
    }

    /// Converts the answer, if there is one.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Answer<U, Cause> {
        self.result().map(convert).into()
    }
}

impl<T, Cause> From<Result<T, Cause>> for Answer<T, Cause> {
    fn from(result: Result<T, Cause>) -> Self {
        result.map_or_else(Self::Unknown, Self::Known)
    }
}
