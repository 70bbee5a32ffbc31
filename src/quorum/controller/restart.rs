//! Keeps resources and guests in place while a daemon restarts its program (P1 to P4 in docs/dev/rules.md).
//!
//! A restart may take longer than a *lease*, the time for which the peer has promised not to take over. Then the
//! *guardians*, which fence the guests when the lease expires, would kill them, and the peer would boot them. So the
//! Primary *announces* its restart:
//!
//! 1. Its heartbeats (*beacons*) ask for a *grant*, the peer's promise, of [`RESTART_GRANT`].
//! 2. The peer records on its disk that it has given such a grant, since it may restart, too. Then it adds a *receipt*
//!    to its answers, and only those let guests outlive the ordinary lease.
//! 3. The next process asks for ordinary leases for its guests at once, while it still opens its disks.
//! 4. Once its guardians go by these, its beacons are ordinary ones again, and they end the long grant.
//!
//! An announcement is a beacon whose `relied_on_ms` is [`RESTART_GRANT`], so a peer of an older version waits as long.
//! It sends no receipt. The engine's lease is never prolonged: no request is answered because of a restart.
//!
//! This file has the node-wide state, which is the peer's on-disk record of step 2, and the functions by which the
//! daemon reports a restart to the controller. The leases and grants of each resource are in `resource/restart.rs`.

use core::time::Duration;

use replicator::types::{ResourceId, ViewNumber};

use super::Controller;
use super::context::Outbox;
use super::lease::{RATE_ERROR_PERCENT, Timing};
use super::output::{Action, ControllerEvent};

/// How long the peer takes nothing over after the last announcement. If the host dies while its daemon restarts, the
/// failover is late by this time.
pub const RESTART_GRANT: Duration = Duration::from_secs(45);

/// How long a re-executed daemon asks for leases for a resource that it cannot serve yet. Its disk may never return.
pub(crate) const RESUME_TIMEOUT: Duration = Duration::from_secs(30);

/// Time between two announcements. The first answer has no receipt, so the restart waits for the second.
pub(super) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_millis(50);

/// The receipt is encoded as this extra entry among the grants of a beacon's answer. It cannot be mistaken for a real
/// grant, because no Primary serves under `ViewNumber::NONE`.
pub(super) const RECEIPT: (ResourceId, ViewNumber) = (ResourceId(0), ViewNumber::NONE);

/// How long guests may run after an announcement was sent that got a receipt. What is left of the grant covers their
/// kill and the error of both clocks.
pub fn restart_lease(timing: &Timing) -> Duration {
    // The lease is measured on this node's clock and the grant on the peer's, and each may be off by
    // `RATE_ERROR_PERCENT`. `relied_on() - lease` is the time that guests may outlive a lease.
    let certain = RESTART_GRANT * (100 - RATE_ERROR_PERCENT) / (100 + RATE_ERROR_PERCENT);
    certain.saturating_sub(timing.relied_on() - timing.lease)
}

/// The state of the on-disk record that this node has given its peer a restart grant. Only one write or removal of the
/// record is in flight at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RestartRecord {
    #[default]
    Absent,
    /// It may be there, but need not survive a power cut: an earlier process left it, or its write failed.
    Unconfirmed,
    Writing,
    Durable,
    Removing,
}

impl RestartRecord {
    /// Whether an announcement gets a receipt now, which requires a durable record. Otherwise this asks the daemon to
    /// write the record, unless a write or removal is in flight.
    pub(super) fn confirm(&mut self, outbox: &mut Outbox) -> bool {
        if matches!(self, Self::Absent | Self::Unconfirmed) {
            *self = Self::Writing;
            outbox.actions.push(change_record(true));
        }
        *self == Self::Durable
    }
}

/// Asks the daemon to write the record if `is_awaited`, and otherwise to remove it.
fn change_record(is_awaited: bool) -> Action {
    Action::Event(ControllerEvent::PeerRestart { is_awaited })
}

impl Controller {
    /// Has the record removed once no long grant runs any more.
    pub(super) fn expire_restart_record(&mut self, outbox: &mut Outbox) {
        use RestartRecord::{Durable, Removing, Unconfirmed};
        let mut resources = self.resources.values();
        if matches!(self.restart_record, Durable | Unconfirmed)
            && !resources.any(|resource| resource.awaits_restart(self.now))
        {
            self.restart_record = Removing;
            outbox.actions.push(change_record(false));
        }
    }
}

/// Begins to announce this process's restart, which cannot be cancelled. The first announcement leaves with the
/// controller's next input.
pub fn announce(controller: &mut Controller) {
    let now = controller.now;
    for resource in controller.resources.values_mut() {
        resource.announce_restart(now);
    }
    controller.peers[controller.me.node.peer().index()].beacon_at = now;
}

/// Whether the guests of all resources may outlive an announced restart: by a receipt, or because they need no lease.
pub fn is_confirmed(controller: &Controller) -> bool {
    let mut resources = controller.resources.values();
    resources.all(|resource| !resource.awaits_receipt(&controller.me))
}

/// This process is the successor in a planned restart. Call this before the first input.
pub fn resume(controller: &mut Controller) {
    let ends = controller.now.plus(RESUME_TIMEOUT);
    for resource in controller.resources.values_mut() {
        resource.resume_after_restart(ends, &controller.me);
    }
}

/// Assumes a running long grant for every resource: an earlier process has left the on-disk record, and may have given
/// one just before it ended (P3). Call this before the controller's first input.
pub fn recall_record(controller: &mut Controller) {
    controller.restart_record = RestartRecord::Unconfirmed;
    for resource in controller.resources.values_mut() {
        resource.recall_peer_restart(controller.now, &controller.me);
    }
}

/// Reports that the daemon has finished writing or removing the record, as [`ControllerEvent::PeerRestart`] asked.
/// `is_durable` is false if that failed.
pub fn note_recorded(controller: &mut Controller, is_durable: bool) {
    controller.restart_record = match controller.restart_record {
        RestartRecord::Writing if is_durable => RestartRecord::Durable,
        RestartRecord::Writing => RestartRecord::Unconfirmed,
        // A record that stays only delays takeovers after the next start.
        RestartRecord::Removing => RestartRecord::Absent,
        settled => settled,
    };
}
