//! Decides when a resource's *snapshot*, the copy of its status that other threads read, is published.
//!
//! State changes are published at once. Counters are published at a fixed interval, and rarely while the resource is
//! idle, since each publication wakes other threads.

use core::time::Duration;

use replicator::engine::Snapshot;
use replicator::types::Instant;

use crate::api::ShardSnapshot;

/// Snapshots of a busy resource are published this often; state changes are published at once.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between snapshots of a resource that only exchanges pings with its peer.
const IDLE_PUBLISH_INTERVAL: Duration = Duration::from_secs(10);

/// What was handled since the last publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Activity {
    No,
    /// Only pings and lease renewals: nothing in the snapshot changes but the time of the last ping.
    Idly,
    Yes,
}

/// What was last published of a resource, and what has happened since.
pub(super) struct Publication {
    /// The engine's state at the last publication.
    state: Snapshot,
    state_changed: bool,
    touched: Activity,
    published: Option<ShardSnapshot>,
    publish_next: Instant,
}

impl Publication {
    pub(super) fn new(state: Snapshot, now: Instant) -> Self {
        Self {
            state,
            state_changed: true,
            touched: Activity::Yes,
            published: None,
            publish_next: now,
        }
    }

    /// The engine's state at the last publication.
    pub(super) fn state(&self) -> &Snapshot {
        &self.state
    }

    /// Notes a change that is published in this turn.
    pub(super) fn note_change(&mut self) {
        self.touched = Activity::Yes;
        self.state_changed = true;
    }

    /// Notes something that is published with the next regular snapshot. `is_idle`: only a ping or a lease renewal.
    pub(super) fn note_activity(&mut self, is_idle: bool) {
        self.touched = match is_idle {
            true => self.touched.max(Activity::Idly),
            false => Activity::Yes,
        };
    }

    /// When the snapshot will be published if nothing else changes.
    pub(super) fn publish_at(&self) -> Option<Instant> {
        match self.touched {
            Activity::No => None,
            Activity::Idly => Some(self.publish_next.rounded_up(IDLE_PUBLISH_INTERVAL)),
            Activity::Yes => Some(self.publish_next),
        }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.state_changed || self.publish_at().is_some_and(|at| at <= now)
    }

    /// Whether the time of a regular snapshot has come.
    pub(super) fn is_interval_over(&self, now: Instant) -> bool {
        self.publish_next <= now
    }

    /// Begins a publication with this state of the engine.
    pub(super) fn begin(&mut self, state: Snapshot, now: Instant) {
        self.touched = Activity::No;
        self.state_changed = false;
        // All busy resources publish at the same time, since each publication wakes the threads that wait for news.
        self.publish_next = Instant(now.0 + 1).rounded_up(PUBLISH_INTERVAL);
        self.state = state;
    }

    /// Returns the snapshot, unless nothing has changed since the last one.
    pub(super) fn end(&mut self, snapshot: ShardSnapshot) -> Option<ShardSnapshot> {
        let differs = self.published.as_ref().is_none_or(|published| {
            published
                != &ShardSnapshot {
                    at: published.at,
                    ..snapshot.clone()
                }
        });
        if differs {
            self.published = Some(snapshot.clone());
        }
        differs.then_some(snapshot)
    }
}
