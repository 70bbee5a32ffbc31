//! Why a run ended without a verdict.

use std::io;
use std::time::Duration;

pub type Result<T, E = TestError> = std::result::Result<T, E>;

/// An error that ends a run before its verdict.
#[derive(Debug, thiserror::Error)]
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
    /// A verify did not find what the disks show.
    #[error("{differing} blocks differed, but the bytes that verify found are {found_bytes:?}")]
    Verify {
        /// Blocks in which the disks differed before it.
        differing: u64,
        /// What its status says.
        found_bytes: Option<u64>,
    },
    /// The replicas differ where no disk has spoilt anything.
    #[error("the replicas differ in block {block}, which no disk has spoilt")]
    Differs {
        /// The first such block.
        block: usize,
    },
    /// Something is wrong with the logs, metadata or disks that dead nodes have left.
    #[error("post-mortem: {0}")]
    PostMortem(String),
    /// Something is not as a story of `cargo xtask scenarios` expects it.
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

/// For `map_err`.
pub fn failed(what: &str) -> impl Fn(io::Error) -> TestError {
    move |error| TestError::io(what, error)
}
