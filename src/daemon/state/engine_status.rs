//! What the engines report, and the counters of each resource.

use std::time::Duration;

use replicator::engine::GuestError;
use replicator::types::{CompressionState, Instant, ResourceId, Savings, View};

use super::board::{Publisher, Step, subject};
use super::counters::FlushReasons;
use super::shard_snapshot::ShardSnapshot;
use super::snapshots::Question;
use twinblk_control::controller::Evidence;

/// Publishes the reports of all shards.
pub(crate) struct EngineStatus(Publisher<subject::Engines>);

impl EngineStatus {
    pub(crate) fn new(publisher: Publisher<subject::Engines>) -> Self {
        Self(publisher)
    }

    /// `None`: the shard no longer has the resource. `compare` gets the old and the new snapshot of each resource that
    /// has both, while the board is locked.
    pub(crate) fn note_snapshots(
        &self,
        news: Vec<(ResourceId, Option<ShardSnapshot>)>,
        mut compare: impl FnMut(ResourceId, &ShardSnapshot, &ShardSnapshot),
    ) {
        self.0.publish(|step| {
            for (id, snapshot) in news {
                if let (Some(old), Some(new)) = (step.shard_state(id), &snapshot) {
                    compare(id, old, new);
                }
                step.note_shard(id, snapshot);
            }
        });
    }

    /// Drops the snapshot of an engine that is gone.
    pub(super) fn forget<S>(&self, step: &mut Step<'_, S>, id: ResourceId) {
        step.join(&self.0).note_shard(id, None);
    }

    /// The engine has answered the last `Quiesce` of this process.
    pub(crate) fn note_quiesced(&self, id: ResourceId) {
        self.0.publish(|step| *step.quiesced(id) = true);
    }

    /// The engine waits for a snapshot of its replica before a resync.
    pub(crate) fn ask_for_snapshot(&self, id: ResourceId, question: Question) {
        self.0
            .publish(|step| *step.snapshot_wanted(id) = Some(question));
    }

    /// Takes one of the open requests for a snapshot.
    pub(crate) fn take_snapshot_question(&self) -> Option<(ResourceId, Question)> {
        self.0.wait_and_take(Duration::ZERO, |step| {
            let mut all = step.resources.iter();
            let (&id, _) = all.find(|(_, known)| known.snapshot_wanted.is_some())?;
            Some((id, step.snapshot_wanted(id).take()?))
        })
    }

    pub(crate) fn count_connection(&self, id: ResourceId) {
        self.0.publish(|step| {
            let view = step.controller_state(id).and_then(|snapshot| snapshot.view);
            step.tally(id).note_connected(view.as_ref());
        });
    }

    /// `saved`: by the resource's link, since the last call.
    pub(crate) fn note_compression(&self, id: ResourceId, state: CompressionState, saved: Savings) {
        self.0.publish(|step| {
            let tally = step.tally(id);
            tally.compression = state;
            tally.saved += saved;
        });
    }

    pub(crate) fn note_client_error(&self, id: ResourceId, at: Instant, error: GuestError) {
        self.0
            .publish(|step| step.tally(id).client_error = Some((at, error)));
    }

    pub(crate) fn note_flush_reasons(&self, id: ResourceId, reasons: FlushReasons) {
        self.0
            .publish(|step| step.tally(id).flush_reasons = reasons);
    }

    /// `silent`: how long ago the other node was last heard.
    pub(crate) fn count_takeover(
        &self,
        id: ResourceId,
        evidence: Evidence,
        silent: Option<Duration>,
        now: Instant,
    ) {
        self.0
            .publish(|step| step.tally(id).begin_takeover(evidence, silent, now));
    }

    pub(crate) fn count_activation(&self, id: ResourceId, view: &View, now: Instant) {
        self.0
            .publish(|step| step.tally(id).note_activated(view, now));
    }
}
