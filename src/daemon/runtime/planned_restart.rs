//! The daemon's side of a planned restart, which keeps resources and guests on this host although it may take longer
//! than a lease. [`twinblk_quorum::controller::restart`] has the rules.
//!
//! A lease is the time for which the peer has promised not to take over. Before `reexec`, this node announces the
//! restart, and the peer confirms that it will wait longer. The *controller* is the consensus logic that keeps those
//! promises.

use std::path::Path;

use crate::quorum::handle::{Answer, ControllerRequest, Question, QuorumHandle};
use crate::quorum::restart_record;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_os::listeners::is_reexecuted;
use twinblk_quorum::controller::{Controller, restart};

/// Tells the controller of a new process about the planned restarts that are in progress: this node's own, if the
/// process comes from `reexec`, and the peer's, if the previous process has recorded a promise to wait for it.
pub(crate) fn recall(controller: &mut Controller, state_dir: &Path) {
    if is_reexecuted() {
        restart::resume(controller);
    }
    if restart_record::exists(state_dir) {
        restart::recall_record(controller);
    }
}

/// Announces the restart to the peer, and waits a limited time for its confirmation.
pub(crate) fn announce(quorum: &QuorumHandle, peer: &str) {
    // If the mailbox is full, the controller is stuck, and no question is answered either.
    (quorum.requests().push(ControllerRequest::AnnounceRestart)).ok();
    // A peer of an older version never confirms. Clients are served meanwhile.
    let is_confirmed = || {
        let answer = quorum.ask(Question::RestartConfirmed);
        matches!(answer, Some(Answer::RestartConfirmed(true)))
    };
    if !Wait::new(Timeout::Peer).fast().until(is_confirmed) {
        tracing::warn!(
            "reexec: {peer} has not confirmed the restart; guests are frozen meanwhile, and services are stopped \
                 if it outlasts the lease"
        );
    }
}
