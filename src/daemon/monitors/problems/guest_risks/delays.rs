//! Decides when a running guest's disks get the reconnect delay that they lack ([`twinblk_host::qemu_disks::delay`]).
//!
//! `twinadm guest protect` sets the delay before it switches a disk to a volume. This file covers the other cases: a
//! guest that an earlier version protected, one that `guest migrate-in` has switched, and the new QEMU of such a guest
//! after each live migration.
//!
//! QEMU's `reconnect-delay` makes an NBD disk hold its requests while the daemon restarts, instead of failing them. The
//! guest risk monitor calls `extend` for each guest that lacks it. An attempt blocks QEMU's main loop until the disk
//! has a new connection, so it is made only while the resource answers requests at once. The board is the daemon's
//! shared state, and a `VolumeUse` is one guest process that uses one resource.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{GuestPhase, Instant, ResourceId};

use crate::monitors::reconnect::may_reconnect;
use crate::monitors::scheduler::Node;
use crate::report::errors::guest_fault;
use crate::state::board::BoardState;
use crate::state::guest_disks::waiting_since;
use crate::tasks::guest_pause::VolumeUse;
use crate::workloads::hypervisor::running_guest::RunningGuest;
use twinblk_host::qemu_disks::delay::DelayError;

/// The backoff after a failed attempt doubles from the first of these to the second.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// The retry state of the attempts to set the delay.
#[derive(Default)]
pub(super) struct Delays {
    /// By resource and process.
    failures: BTreeMap<(ResourceId, i32), Failure>,
    /// [`ready_guests`] at the last pass.
    ready: Vec<(ResourceId, i32)>,
}

struct Failure {
    retry_at: Instant,
    backoff: Duration,
}

/// Whether QEMU would get a connection and its replies at once. Its main loop waits for both.
fn is_ready(board: &BoardState, resource: ResourceId, pid: i32) -> bool {
    let (engine, guest) = (board.engine(resource), board.guest(resource));
    may_reconnect(board, resource)
        && engine.is_some_and(|engine| engine.held.is_none())
        && guest.is_none_or(|guest| guest.phase() != GuestPhase::Migrating)
        && waiting_since(board, pid).is_none()
}

/// The managed guests whose disks could be changed now.
fn ready_guests(board: &BoardState) -> impl Iterator<Item = (ResourceId, i32)> {
    let pid_of = |id: ResourceId| board.guest(id)?.pid;
    let ids = board.resources.keys();
    let guests = ids.filter_map(move |id| Some((*id, pid_of(*id)?)));
    guests.filter(|(id, pid)| is_ready(board, *id, *pid))
}

impl Delays {
    /// Whether a guest has become ready since the last pass, as at the end of a migration.
    pub(super) fn has_news(&self, board: &BoardState) -> bool {
        ready_guests(board).any(|guest| self.ready.binary_search(&guest).is_err())
    }

    /// Notes which guests are ready, and forgets the failures of processes that are not among `uses` any more.
    pub(super) fn begin_pass(&mut self, node: &Node, uses: &[VolumeUse]) {
        self.ready = node.daemon.read(|board| ready_guests(board).collect());
        self.ready.sort_unstable();
        self.failures
            .retain(|(_, pid), _| uses.iter().any(|used| used.pid == *pid));
    }

    /// Extends the guest's delays if an attempt is due. Returns `false` if the last attempt has failed.
    pub(super) fn extend(&mut self, node: &Node, guest: &RunningGuest, used: &VolumeUse) -> bool {
        let key @ (id, pid) = (used.resource.id(), used.pid);
        let last = self.failures.get(&key);
        let is_due = last.is_none_or(|failure| failure.retry_at <= clock::now());
        if !is_due || !node.daemon.read(|board| is_ready(board, id, pid)) {
            return last.is_none();
        }
        let (resource, name) = (&used.resource.name, &guest.name);
        let Err(error) = guest.extend_delays(resource) else {
            tracing::info!(resource, "the disks of {name} now wait for the daemon");
            self.failures.remove(&key);
            return true;
        };
        if last.is_none() {
            let why = match &error {
                DelayError::Monitor(fault) => guest_fault(fault),
                error => error.to_string(),
            };
            tracing::warn!(resource, "{name} keeps its reconnect delay: {why}");
        }
        let backoff = last.map_or(BACKOFF_MIN, |failure| BACKOFF_MAX.min(failure.backoff * 2));
        let retry_at = clock::now().plus(backoff);
        self.failures.insert(key, Failure { retry_at, backoff });
        false
    }
}
