//! Publishes the work in progress on a resource's named snapshots (those of `twinadm snapshot`) on the board, the
//! daemon's shared state.
//!
//! This keeps two snapshots of one resource from being taken at once, and wakes the background monitors when the stored
//! records change. It also records which process has *reserved* the resource for its own use, as a restore does.
//!
//! A [`Publisher`] is the exclusive right to write some fields of the board. Its `publish` runs a closure as one
//! *step*: with the board locked, and waking the threads that wait for a change.

use std::time::Duration;

use replicator::types::ResourceId;
use twinblk_api::GuestStateReport;

use super::board::{Publisher, Step, subject};

/// The snapshot work on one resource.
#[derive(Debug, Default)]
pub(crate) struct SnapshotBoard {
    /// The value that the node-wide counter `snapshot_changes` had at the last change of this resource's records. A
    /// monitor compares it to find the resources that have changed.
    pub(crate) changed: u64,
    /// This node is taking a snapshot, as the Primary.
    pub(crate) is_taking: bool,
    /// The name of that snapshot, with the guest's definition, UEFI variables and TPM state, kept here until both hosts
    /// have stored them.
    pub(crate) guest_state: Option<(String, Box<GuestStateReport>)>,
    /// The process that has reserved the resource.
    pub(crate) writer: Option<i32>,
}

/// Publishes what commands do with named snapshots. Each change has the monitors look at the records again.
pub(crate) struct SnapshotWork(Publisher<subject::Snapshots>);

impl SnapshotWork {
    pub(crate) fn new(publisher: Publisher<subject::Snapshots>) -> Self {
        Self(publisher)
    }

    pub(crate) fn note_records_changed(&self, id: ResourceId) {
        self.change(id, |_| ());
    }

    /// Returns `false` if another snapshot of the resource is being taken.
    pub(crate) fn begin_taking(&self, id: ResourceId) -> bool {
        !self.change(id, |step| core::mem::replace(step.is_taking(id), true))
    }

    /// Keeps the guest's state for the snapshot `name`, until [`Self::end_taking`].
    pub(crate) fn keep_guest_state(
        &self,
        id: ResourceId,
        name: String,
        state: Box<GuestStateReport>,
    ) {
        self.change(id, |step| *step.guest_state(id) = Some((name, state)));
    }

    pub(crate) fn end_taking(&self, id: ResourceId) {
        self.change(id, |step| {
            *step.is_taking(id) = false;
            *step.guest_state(id) = None;
        });
    }

    /// Reserves the resource for a process. Returns `false` if another one still has it after `timeout`.
    pub(crate) fn reserve(&self, id: ResourceId, pid: i32, timeout: Duration) -> bool {
        let reserved = self.0.wait_and_take(timeout, |step| {
            let writer = step.writer(id);
            writer.is_none().then(|| *writer = Some(pid))
        });
        reserved.is_some()
    }

    pub(crate) fn end_reservation(&self, id: ResourceId) {
        self.change(id, |step| *step.writer(id) = None);
    }

    /// Applies `change`, and advances the counters by which the monitors notice it.
    fn change<T>(
        &self,
        id: ResourceId,
        change: impl FnOnce(&mut Step<'_, subject::Snapshots>) -> T,
    ) -> T {
        self.0.publish(|step| {
            *step.snapshot_changes() += 1;
            *step.changed(id) = step.snapshot_changes;
            change(step)
        })
    }
}
