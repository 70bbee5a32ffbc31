//! The file that says that this node waits for its peer's planned restart, and the thread that writes it.
//!
//! Before the peer's daemon restarts, it announces that, and this node promises not to take over for [`RESTART_GRANT`].
//! The peer's guests keep running on that promise. If this daemon is restarted meanwhile, its next process has to keep
//! it, or a guest could run on both hosts (P3). So the controller, the quorum state machine, confirms the announcement
//! only once this file is durable. The write has a thread of its own, since the controller's thread must not wait for a
//! disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use super::handle::{ControllerRequest, QuorumHandle};
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_quorum::controller::restart::RESTART_GRANT;

/// The file, under the state directory. It is empty.
const NAME: &str = "peer-restarts";

const KIND: Kind<String> = Kind::new(Format::TEXT, OnDamage::Replace, OnFull::Fail);

/// Whether an earlier process may have left the file. A read error counts as yes, which only delays a takeover.
pub(crate) fn exists(state_dir: &Path) -> bool {
    !matches!(KIND.at(state_dir, NAME).read(), Ok(None))
}

/// Starts the thread. It is sent whether the file has to exist, and tells the controller when that is done. It ends
/// with its sender.
pub(crate) fn start(
    state_dir: &Path,
    quorum: &Arc<QuorumHandle>,
    peer: &str,
) -> io::Result<SyncSender<bool>> {
    // The controller asks for one change at a time.
    let (sender, changes) = sync_channel::<bool>(1);
    let file = KIND.at(state_dir, NAME);
    let (quorum, peer) = (Arc::clone(quorum), peer.to_owned());
    spawn_named("peer-restart", STACK_LEN, move || {
        let mut is_failing = false;
        for is_awaited in changes {
            let result = file.set(is_awaited.then(String::new).as_ref());
            match &result {
                Ok(()) if is_awaited => tracing::info!(
                    "the daemon of {peer} restarts: its resources are not taken over for up to {} s",
                    RESTART_GRANT.as_secs()
                ),
                // Each announcement causes another attempt.
                Err(error) if !is_failing => {
                    tracing::warn!(%error, "{} cannot be updated", file.path().display());
                }
                _ => {}
            }
            is_failing = result.is_err();
            // If the mailbox is full, the controller is stuck and the process ends.
            let answer = ControllerRequest::RestartRecorded(result.is_ok());
            quorum.requests().push(answer).ok();
        }
    })?;
    Ok(sender)
}
