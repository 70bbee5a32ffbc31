//! Lets a snapshot keep the state of a replica that is whole but left behind, before a resync writes to it.
//!
//! Until the resync is over such a replica is part old, part new, and useless alone: if the source died then, both
//! copies would be lost. A snapshot of its disk, taken before the first block from the source is written, is a way
//! back. The executor takes the snapshot; this file decides when, and what waits for it.
//!
//! ```text
//! greeting → decision: resync target, whole so far → session ends, `SnapshotWanted`
//!                                   next greeting waits for `SnapshotDone` → … → resync
//! ```
//!
//! Guests do not wait meanwhile: the peer is a Primary whose view does without this replica, and marks what they
//! write. Invariant: with `wanted`, no block of a resync is written to a whole replica before the executor allows it.
//! The executor has to answer in the end, whether or not there is a snapshot.

use crate::engine::replication::handshake::Sync;
use crate::engine::{Action, CloseReason, Engine, Event, Outbox};
use crate::types::ViewNumber;

/// Whether snapshots are wanted before resyncs, and how far the present one is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BeforeResync {
    /// Snapshots before resyncs are configured.
    wanted: bool,
    step: Step,
    /// Id of the newest `Event::SnapshotWanted`, by which late answers to earlier ones are recognised. It is the time
    /// when it was sent, which no other engine of this process shares.
    asked: u64,
    /// Id of the last `Event::SnapshotWanted` that was waited for until its answer.
    accepted: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    /// No snapshot is asked for, and none counts.
    #[default]
    Idle,
    /// The executor was asked; no hello is sent before it answers.
    Asked,
    /// The executor has answered, and nothing was written to the disk since.
    Done,
}

impl Engine {
    /// Sets whether a snapshot comes before each later resync.
    pub(crate) fn set_snapshot_first(&mut self, wanted: bool) {
        // An answer that is already waited for is still waited for.
        self.before_resync.wanted = wanted;
    }

    /// Forgets an earlier snapshot or question: the disk is another one, or is written to.
    pub(crate) fn forget_snapshot(&mut self) {
        self.before_resync.step = Step::Idle;
    }

    /// Whether the hello must wait for a snapshot.
    pub(crate) fn waits_for_snapshot(&self) -> bool {
        self.before_resync.step == Step::Asked
    }

    /// Whether a snapshot must be taken before this resync.
    pub(crate) fn needs_snapshot(&self, sync: Sync) -> bool {
        // If the view names both replicas in `in_sync`, there is nothing to go back to: this one may be promoted at
        // any moment.
        let due = self.before_resync.wanted && self.before_resync.step != Step::Done;
        due && !sync.equalise && self.is_whole()
    }

    /// Whether all blocks are of one moment, as far as is known: the replica may be old, but is of use alone.
    pub(crate) fn is_whole(&self) -> bool {
        self.claim().is_some_and(|claim| {
            claim.data_generation.is_some() && !claim.blank && !claim.inconsistent
        })
    }

    /// At most this many blocks are marked, here or at the peer when it greeted.
    pub(crate) fn marked_on_both(&self) -> u64 {
        let theirs = self.peer.claim().map_or(0, |it| it.dirty_blocks);
        let marked = self.disk.dirty_blocks().saturating_add(theirs);
        marked.min(self.volume_blocks().0)
    }

    /// Ends the session and asks for a snapshot. The next session sends its hello once that is answered.
    pub(crate) fn ask_for_snapshot(&mut self, sync: Sync, out: &mut Outbox) {
        let view = self
            .peer
            .hello()
            .and_then(|it| it.active)
            .unwrap_or(ViewNumber::NONE);
        let (all, marked) = (self.volume_blocks().0, self.marked_on_both());
        self.before_resync.asked = self.now.0;
        self.before_resync.step = Step::Asked;
        out.push(Action::Event(Event::SnapshotWanted {
            asked: self.before_resync.asked,
            blocks: if sync.full { all } else { marked },
            view,
        }));
        self.end_session(CloseReason::SnapshotFirst, out);
    }

    /// The snapshot was taken, or the resync goes on without it.
    pub(crate) fn on_snapshot_done(&mut self, asked: u64, out: &mut Outbox) {
        if self.before_resync.step == Step::Asked && self.before_resync.asked == asked {
            self.before_resync.step = Step::Done;
            self.before_resync.accepted = asked;
            out.push(Action::Event(Event::Changed));
        }
    }

    /// Id of the last `Event::SnapshotWanted` that was waited for until its answer: nothing was written meanwhile.
    pub(crate) fn snapshot_accepted(&self) -> u64 {
        self.before_resync.accepted
    }
}
