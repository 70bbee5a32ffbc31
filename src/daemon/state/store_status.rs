//! Publishes the state of the *voter store* on the board, the daemon's shared state.
//!
//! The voter store is the file in which this node durably records its votes and the agreed state of each resource. A
//! node whose store fails, hangs or is full cannot vote, so `status` and the other nodes are told of that.
//!
//! A [`Publisher`] is the exclusive right to write some fields of the board. Its `publish` runs a closure as one
//! *step*: with the board locked, and waking the threads that wait for a change.

use std::time::Duration;

use replicator::io::clock;
use replicator::types::{NodeId, ResourceId};

use super::board::{Publisher, subject};
use twinblk_quorum::controller::VoterRecord;

/// Publishes the records and the health of the voter store.
pub(crate) struct StoreStatus(Publisher<subject::VoterStore>);

impl StoreStatus {
    pub(crate) fn new(publisher: Publisher<subject::VoterStore>) -> Self {
        Self(publisher)
    }

    /// Publishes the records that this node, `node`, has read at its start, and which resources were up before.
    pub(crate) fn note_loaded<'a>(
        &self,
        node: NodeId,
        records: impl Iterator<Item = (ResourceId, &'a VoterRecord)>,
    ) {
        self.0.publish(|step| {
            for (id, record) in records {
                step.note_record(id, node, record);
                *step.was_up(id) = record.up;
            }
        });
    }

    /// Publishes records of this node, `node`, that have become durable.
    pub(crate) fn note_persisted<'a>(
        &self,
        node: NodeId,
        records: impl Iterator<Item = (ResourceId, &'a VoterRecord)>,
    ) {
        self.0.publish(|step| {
            for (id, record) in records {
                step.note_record(id, node, record);
            }
        });
    }

    /// Publishes why the store cannot be written, or with `None` that it can again.
    pub(crate) fn note_error(&self, error: Option<String>) {
        self.0.publish(|step| *step.store_error() = error);
    }

    /// Publishes why the store has no room for another resource, or with `None` that it has room again.
    pub(crate) fn note_full(&self, why: Option<String>) {
        self.0.publish(|step| *step.store_full() = why);
    }

    /// Records how long a test write of all records has taken.
    pub(crate) fn note_test(&self, took: Duration) {
        self.0
            .publish(|step| *step.store_write_duration() = Some(took));
    }

    /// Records that a write begins, or has ended. A write that began long ago shows that the store's disk hangs.
    pub(crate) fn note_writing(&self, begins: bool) {
        let since = begins.then(clock::now);
        self.0
            .publish(|step| *step.store_write_started_at() = since);
    }

    /// Counts records that still wait for a writer thread as a write in progress. An arbitrator's clusters share those
    /// threads, and a hang of all of them would otherwise go unnoticed. `are_queued` is called while the board is
    /// locked, so the thread that takes these records clears the time only after it was set here.
    pub(crate) fn note_queued(&self, are_queued: impl FnOnce() -> bool) {
        self.0.publish(|step| {
            if are_queued() {
                step.store_write_started_at().get_or_insert_with(clock::now);
            }
        });
    }
}
