//! Publishes the state of the *voter store* on the board, the daemon's shared state.
//!
//! The voter store is the file in which this node durably records its votes and the agreed state of each resource. A
//! node whose store fails, hangs or is full cannot vote, so `status` and the other nodes are told of that.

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

    /// The records with which the process of `node` starts.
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

    /// Records of `node` that have become durable.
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

    /// `None`: the store can be written again.
    pub(crate) fn note_error(&self, error: Option<String>) {
        self.0.publish(|step| *step.store_error() = error);
    }

    /// `None`: the store has room again.
    pub(crate) fn note_full(&self, why: Option<String>) {
        self.0.publish(|step| *step.store_full() = why);
    }

    /// Records how long a test write of all records has taken.
    pub(crate) fn note_test(&self, took: Duration) {
        self.0
            .publish(|step| *step.store_write_duration() = Some(took));
    }

    /// A write begins or has ended.
    pub(crate) fn note_writing(&self, begins: bool) {
        let since = begins.then(clock::now);
        self.0
            .publish(|step| *step.store_write_started_at() = since);
    }

    /// Counts records that wait for a thread as being written. `are_queued` is asked while the board is locked, so a
    /// thread takes these records afterwards, and then clears the time.
    pub(crate) fn note_queued(&self, are_queued: impl FnOnce() -> bool) {
        self.0.publish(|step| {
            if are_queued() {
                step.store_write_started_at().get_or_insert_with(clock::now);
            }
        });
    }
}
