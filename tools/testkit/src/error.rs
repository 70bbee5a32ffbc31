//! Why a run ended without a verdict.

use std::time::Duration;
use std::{fmt, io};

pub type Result<T, E = TestError> = std::result::Result<T, E>;

/// An error that ends a run before its verdict.
#[derive(thiserror::Error)]
pub enum TestError {
    /// Ctrl-C.
    #[error("interrupted")]
    Interrupted,
    /// A call to the system failed.
    #[error("{what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// The error of the system.
        source: io::Error,
    },
    /// A program is not where it should be.
    #[error("{program} is neither in {dir} nor in the sbin directory beside it")]
    NoProgram {
        /// Its file name.
        program: &'static str,
        /// The directory that was searched.
        dir: String,
    },
    /// A child ended by itself.
    #[error("{node} ended unexpectedly ({status}); the end of its log: {words}")]
    ChildEnded {
        /// Name of its node.
        node: String,
        /// Its exit status.
        status: String,
        /// The end of its log.
        words: String,
    },
    /// A verb of twinadm failed.
    #[error("`twinadm {verb}` on {node} failed: {words}")]
    Verb {
        /// The verb and its arguments.
        verb: String,
        /// Name of the node.
        node: String,
        /// What it wrote to stderr.
        words: String,
    },
    /// Something did not happen in time.
    #[error("after {} s, still waiting until {what}", limit.as_secs())]
    Waited {
        /// What was waited for.
        what: String,
        /// The time limit.
        limit: Duration,
    },
    /// The programs have done what they must never do, however slow the machine is.
    #[error("{0}")]
    Violation(String),
    #[error(transparent)]
    Nbd(#[from] crate::nbd::NbdError),
    /// Something is not as the test expects it.
    #[error("{0}")]
    Unexpected(String),
    /// The thread of the writer ended early.
    #[error("the writer stopped: {0}")]
    Writer(String),
}

impl TestError {
    pub fn io(what: impl Into<String>, source: io::Error) -> Self {
        Self::Io {
            what: what.into(),
            source,
        }
    }
}

/// So that `unwrap` prints the message with its lines.
impl fmt::Debug for TestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// For `map_err`, where a user of the demo may read the error.
pub fn failed(what: &str) -> impl Fn(io::Error) -> TestError {
    move |error| TestError::io(what, error)
}

/// Names the line of the `?`, which tells a developer what was tried.
impl From<io::Error> for TestError {
    #[track_caller]
    fn from(source: io::Error) -> Self {
        Self::io(std::panic::Location::caller().to_string(), source)
    }
}

pub fn unexpected(what: impl Into<String>) -> TestError {
    TestError::Unexpected(what.into())
}

/// Fails with [`TestError::Unexpected`] unless the condition holds.
pub fn ensure(holds: bool, otherwise: impl Into<String>) -> Result<()> {
    holds.then_some(()).ok_or_else(|| unexpected(otherwise))
}
