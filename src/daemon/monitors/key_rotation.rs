//! A background monitor that completes a rotation of the keys with which the nodes authenticate each other
//! (docs/dev/design.md#key-rotation).
//!
//! During a rotation, a node has an old and a new set of keys, and accepts both. Once every other node has used the new
//! set, this monitor deletes the old one. While the key files are on a disk that hangs, both sets stay valid.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use twinblk_api::{Code, ErrorReport};

use super::scheduler::{Monitor, Node};
use crate::state::board::{Publisher, subject};
use crate::state::daemon::Daemon;
use twinblk_host::identity::files::{self, KeysError};
use twinblk_net::security::{LogRateLimiter, Security};

/// How often to check.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Shortest time between two messages that the files cannot be read or changed.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Follows a replacement of the keys.
pub(crate) struct KeyMonitor {
    publisher: Publisher<subject::Keys>,
    security: Arc<Security>,
    log_limit: LogRateLimiter,
}

impl KeyMonitor {
    pub(crate) fn new(publisher: Publisher<subject::Keys>, security: Arc<Security>) -> Self {
        Self {
            publisher,
            security,
            log_limit: LogRateLimiter::new(),
        }
    }

    /// Checks once.
    pub(crate) fn check(&self, daemon: &Daemon) {
        if let Err(report) = self.advance_rotation(daemon)
            && self.log_limit.is_due(clock::now(), LOG_INTERVAL)
        {
            tracing::error!(id = report.id.code(), "{} ({})", report.what, report.why);
        }
    }

    /// Loads changed keys, deletes the old ones once no node needs them, and publishes which nodes still do.
    fn advance_rotation(&self, daemon: &Daemon) -> Result<(), ErrorReport> {
        if self.security.is_outdated() {
            self.reload(daemon)?;
        }
        // The nodes that have not used the new keys yet; `None` if no rotation is in progress.
        let missing = self.security.without_next_keys();
        if missing.as_ref().is_some_and(Vec::is_empty) {
            match files::replace(daemon.state_dir()) {
                // `Missing`: an operator has completed the rotation in the meantime.
                Ok(()) | Err(KeysError::Missing(_)) => {}
                Err(error) => {
                    let what = "the old keys cannot be deleted, so they are still accepted";
                    return Err(Code::KeysUnusable.error(what, error.to_string()));
                }
            }
            self.reload(daemon)?;
        }
        let missing = self.security.without_next_keys().unwrap_or_default();
        self.publisher.set(|step| step.without_next_keys(), missing);
        Ok(())
    }

    /// Reads the key files again, and logs which keys are accepted now.
    fn reload(&self, daemon: &Daemon) -> Result<(), ErrorReport> {
        self.security.reload(&daemon.config().cluster)?;
        let text = match self.security.without_next_keys() {
            Some(_) => "the keys are being replaced: the old ones and the new ones are accepted",
            None => "the keys were replaced: the old ones are no longer accepted",
        };
        tracing::info!("{text}");
        Ok(())
    }
}

impl Monitor for KeyMonitor {
    fn interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn run(&mut self, node: &Node) {
        self.check(&node.daemon);
    }
}
