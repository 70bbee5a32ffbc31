//! Notices when the keys of this node are being replaced, and ends that: as soon as every other node has used the new
//! keys, the old ones are deleted and no longer accepted (docs/dev/design.md#key-rotation).
//!
//! While the files are on a disk that hangs, both sets of keys stay valid.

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
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Shortest time between two messages that the files cannot be read or changed.
const TELL_INTERVAL: Duration = Duration::from_secs(600);

/// Follows a replacement of the keys.
pub(crate) struct KeyMonitor {
    publisher: Publisher<subject::Keys>,
    security: Arc<Security>,
    told: LogRateLimiter,
}

impl KeyMonitor {
    pub(crate) fn new(publisher: Publisher<subject::Keys>, security: Arc<Security>) -> Self {
        Self {
            publisher,
            security,
            told: LogRateLimiter::new(),
        }
    }

    /// Checks once.
    pub(crate) fn check(&self, daemon: &Daemon) {
        if let Err(report) = self.look(daemon)
            && self.told.is_due(clock::now(), TELL_INTERVAL)
        {
            tracing::error!(id = report.id.code(), "{} ({})", report.what, report.why);
        }
    }

    fn look(&self, daemon: &Daemon) -> Result<(), ErrorReport> {
        if self.security.is_outdated() {
            self.security.reload(&daemon.config().cluster)?;
            tracing::info!("{}", words(&self.security));
        }
        let missing = self.security.without_next_keys();
        if missing.as_ref().is_some_and(Vec::is_empty) {
            match files::replace(daemon.state_dir()) {
                // An operator was faster.
                Ok(()) | Err(KeysError::Missing(_)) => {}
                Err(error) => return Err(unreplaced(&error)),
            }
            self.security.reload(&daemon.config().cluster)?;
            tracing::info!("{}", words(&self.security));
        }
        let missing = self.security.without_next_keys().unwrap_or_default();
        self.publisher.set(|step| step.without_next_keys(), missing);
        Ok(())
    }
}

impl Monitor for KeyMonitor {
    fn interval(&self) -> Duration {
        LOOK_EVERY
    }

    fn run(&mut self, node: &Node) {
        self.check(&node.daemon);
    }
}

fn unreplaced(error: &KeysError) -> ErrorReport {
    let what = "the old keys cannot be deleted, so they are still accepted";
    Code::KeysUnusable.error(what, error.to_string())
}

/// What is accepted now.
fn words(security: &Security) -> &'static str {
    match security.without_next_keys() {
        Some(_) => "the keys are being replaced: the old ones and the new ones are accepted",
        None => "the keys were replaced: the old ones are no longer accepted",
    }
}
