//! Notices when the keys of this node are being replaced, and ends that: as soon as every other node has used the new
//! keys, the old ones are deleted and no longer accepted (docs/design.md#key-rotation).
//!
//! Its own thread, since the files may be on a disk that hangs. If it ends or hangs, both sets of keys stay valid.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport};
use replicator::io::clock;

use crate::daemon::net::security::{LogRateLimiter, Security};
use crate::daemon::os::threads::{STACK_LEN, spawn_named};
use crate::daemon::runtime::sinks::Node;
use crate::identity::files::{self, KeysError};

/// How often to check.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Shortest time between two messages that the files cannot be read or changed.
const TELL_INTERVAL: Duration = Duration::from_secs(600);

/// Starts the thread, if this node has keys. It ends when the node stops, which does not wait for it.
pub(crate) fn start(node: &Arc<Node>) -> io::Result<()> {
    if node.security.is_none() {
        return Ok(());
    }
    let node = Arc::clone(node);
    let run = move || {
        let told = LogRateLimiter::new();
        loop {
            let stopping = node.board.wait(LOOK_EVERY, |it| it.stopping.then_some(()));
            if stopping.is_some() {
                return;
            }
            check(&node, &told);
        }
    };
    spawn_named("keys", STACK_LEN, run).map(drop)
}

/// Checks once. `told` limits how often a failure is logged.
pub(crate) fn check(node: &Node, told: &LogRateLimiter) {
    if let Some(security) = &node.security
        && let Err(report) = look(node, security)
        && told.is_due(clock::now(), TELL_INTERVAL)
    {
        tracing::error!(id = report.id, "{} ({})", report.what, report.why);
    }
}

fn look(node: &Node, security: &Security) -> Result<(), ErrorReport> {
    if security.is_outdated() {
        security.reload(&node.config.cluster)?;
        tracing::info!("{}", words(security));
    }
    let missing = security.without_next_keys();
    if missing.as_ref().is_some_and(Vec::is_empty) {
        match files::replace(&node.state_dir) {
            // An operator was faster.
            Ok(()) | Err(KeysError::Missing(_)) => {}
            Err(error) => return Err(unreplaced(&error)),
        }
        security.reload(&node.config.cluster)?;
        tracing::info!("{}", words(security));
    }
    let missing = security.without_next_keys().unwrap_or_default();
    if node.board.read(|board| board.without_next_keys != missing) {
        node.board.update(|board| board.without_next_keys = missing);
    }
    Ok(())
}

fn unreplaced(error: &KeysError) -> ErrorReport {
    let what = "the old keys cannot be deleted, so they are still accepted";
    ErrorReport::new(ErrorId::KeysUnusable, what, error.to_string())
}

/// What is accepted now.
fn words(security: &Security) -> &'static str {
    match security.without_next_keys() {
        Some(_) => "the keys are being replaced: the old ones and the new ones are accepted",
        None => "the keys were replaced: the old ones are no longer accepted",
    }
}
