//! Tracks how far each resource is with being added to the data path, having its disk attached, and being removed.
//!
//! These steps are asynchronous. A command, which holds the resource's exclusive lock, calls a `begin_` method and then
//! sends its request to the *shard*, the event loop that runs the resource. The shard's answer arrives as a call of an
//! `end_` or `fail_` method. In between, the state is on the *board*, the in-memory state that the daemon's threads
//! share and wait on.
//!
//! This module also remembers across restarts which replicas an operator has detached.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use replicator::types::{ReplicaId, ResourceId};
use twinblk_api::Problem;

use super::board::{Presence, Publisher, subject};
use super::engine_status::EngineStatus;
use twinblk_datapath::snapshot::AttachFailure;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;
use twinblk_policy::notify::exits::ExitReport;

/// The names of the resources whose replica a command has detached. If it is damaged, all are attached: each attach has
/// its own checks, and otherwise no guest would start.
const DETACHED: Kind<BTreeSet<String>> = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Retry);

/// The results of attaching a replica again automatically after its disk has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Returns {
    /// The report of the latest automatic reattach. Its `count` is the number of all since the daemon started.
    pub(crate) newest: Option<Box<ExitReport>>,
    /// The warning about a disk that keeps failing, which the daemon therefore no longer reattaches.
    pub(crate) left_out: Option<Box<Problem>>,
    /// The test of the failed disk does not return.
    pub(crate) probe_hangs: bool,
}

impl Returns {
    pub(crate) fn count(&self) -> u64 {
        self.newest.as_ref().map_or(0, |newest| newest.count)
    }
}

type Attached = Result<ReplicaId, AttachFailure>;

/// Tracks these steps for all resources.
pub(crate) struct Attachments {
    publisher: Publisher<subject::Attachments>,
    /// It has no file on an arbitrator.
    detached: Stored<BTreeSet<String>>,
}

impl Attachments {
    pub(crate) fn new(
        publisher: Publisher<subject::Attachments>,
        state_dir: Option<&Path>,
    ) -> Self {
        let open = |dir| Stored::open(DETACHED.at(dir, "detached.json"), BTreeSet::new);
        Self {
            publisher,
            detached: state_dir.map(open).unwrap_or_default(),
        }
    }

    /// Whether only a command may attach the replica of this resource.
    pub(crate) fn is_detached(&self, name: &str) -> bool {
        self.detached.get().contains(name)
    }

    /// Durably records whether an operator has detached the replica. If the write fails, [`Self::save`] repeats it.
    pub(crate) fn set_detached(&self, name: &str, is_detached: bool) {
        if self.is_detached(name) == is_detached {
            return;
        }
        let stored = self.detached.update(|names| match is_detached {
            true => names.insert(name.to_owned()),
            false => names.remove(name),
        });
        if let Err(error) = stored {
            tracing::warn!(resource = name, %error, "a restart would not know yet whether the disk is detached");
        }
    }

    /// Repeats a write of [`Self::set_detached`] that has failed, and returns whether none is left.
    pub(crate) fn save(&self) -> bool {
        self.detached.save().is_ok()
    }

    /// Shows a resource as running before it is added, because it was up before this process started.
    pub(crate) fn expect(&self, id: ResourceId) {
        self.publisher
            .publish(|step| *step.presence(id) = Presence::Running);
    }

    /// Undoes [`Self::expect`].
    pub(crate) fn stop_expecting(&self, id: ResourceId) {
        self.publisher
            .publish(|step| *step.presence(id) = Presence::Away);
    }

    /// Precedes `ShardCommand::Add`.
    pub(crate) fn begin_add(&self, id: ResourceId) {
        self.publisher.publish(|step| {
            *step.presence(id) = Presence::Running;
            *step.add_failed(id) = None;
            *step.attach(id) = None;
        });
    }

    pub(crate) fn fail_add(&self, id: ResourceId, error: String) {
        self.publisher.publish(|step| {
            *step.presence(id) = Presence::Away;
            *step.add_failed(id) = Some(error);
        });
    }

    /// Precedes `ShardCommand::Attach`, so that the result of an earlier one is not mistaken for its own.
    pub(crate) fn begin_attach(&self, id: ResourceId) {
        self.publisher.publish(|step| *step.attach(id) = None);
    }

    /// Publishes the result of an attach. A success ends the daemon's automatic retries.
    pub(crate) fn end_attach(&self, id: ResourceId, result: Attached) {
        self.publisher.publish(|step| {
            *step.retried(id) &= result.is_err();
            *step.attach(id) = Some(result);
        });
    }

    /// Waits for the result of the attach, and takes it. Returns `None` after `timeout`, or as soon as the daemon
    /// stops, since a stop must not wait for a disk.
    pub(crate) fn await_attach(&self, id: ResourceId, timeout: Duration) -> Option<Attached> {
        self.publisher
            .board()
            .wait_for_resource(id, timeout, |board| {
                (board.known(id).attach.is_some() || board.stopping).then_some(())
            })?;
        (self.publisher).wait_and_take(Duration::ZERO, |step| step.attach(id).take())
    }

    /// Precedes `ShardCommand::Remove`. The resource must not be added again until the removal has ended, since the old
    /// engine may still have I/O in flight (R14).
    pub(crate) fn begin_removal(&self, id: ResourceId) {
        self.publisher
            .publish(|step| *step.presence(id) = Presence::Leaving);
    }

    /// Records that the shard has removed the resource. The engine's published state is dropped in the same step, or a
    /// later add would seem to be complete already.
    pub(crate) fn end_removal(&self, id: ResourceId, engines: &EngineStatus) {
        self.publisher.publish(|step| {
            *step.presence(id) = Presence::Away;
            engines.forget(step, id);
        });
    }

    /// Records whether the disk that has just failed is expected to have every acknowledged write.
    pub(crate) fn note_failure(&self, id: ResourceId, is_intact: bool) {
        self.publisher
            .publish(|step| *step.is_failed_disk_intact(id) = is_intact);
    }

    /// Records that the daemon keeps trying to bring the resource up.
    pub(crate) fn begin_retries(&self, id: ResourceId) {
        self.publisher.publish(|step| *step.retried(id) = true);
    }

    /// Returns whether the daemon was still trying.
    pub(crate) fn end_retries(&self, id: ResourceId) -> bool {
        self.publisher
            .publish(|step| core::mem::take(step.retried(id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::serving;
    use crate::state::board::Board;

    const VM: ResourceId = ResourceId(1);

    #[test]
    fn the_result_of_an_attach_is_taken_once_and_not_by_the_next_attach() {
        let attachments = Attachments::new(Board::with_publishers().1.attachments, None);
        attachments.end_attach(VM, Ok(ReplicaId(1)));
        attachments.begin_attach(VM);
        assert!(attachments.await_attach(VM, Duration::ZERO).is_none());
        attachments.end_attach(VM, Ok(ReplicaId(2)));
        assert!(matches!(
            attachments.await_attach(VM, Duration::ZERO),
            Some(Ok(ReplicaId(2)))
        ));
        assert!(attachments.await_attach(VM, Duration::ZERO).is_none());
    }

    #[test]
    fn a_resource_and_its_snapshot_go_in_one_step() {
        let (board, publishers, _) = Board::with_publishers();
        let attachments = Attachments::new(publishers.attachments, None);
        let engines = EngineStatus::new(publishers.engines);
        attachments.begin_add(VM);
        engines.note_snapshots(vec![(VM, Some(serving()))], |_, _, _| ());
        attachments.begin_removal(VM);
        let before = board.read(|state| state.generation);
        attachments.end_removal(VM, &engines);
        board.read(|state| {
            assert_eq!(state.generation, before + 1);
            assert_eq!(state.known(VM).presence, Presence::Away);
            assert!(state.shard_state(VM).is_none());
        });
    }
}
