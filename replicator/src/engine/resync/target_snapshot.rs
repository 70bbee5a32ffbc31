//! Delays a resync until a snapshot has preserved the state of its target, a replica that is consistent but outdated.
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
//! Guests do not wait meanwhile: the peer is a Primary whose view does not list this replica as in sync, and it marks
//! their writes in its dirty bitmap. Invariant: if snapshots are configured (`wanted`), no block of a resync is written
//! to a whole replica before the executor allows it. The executor has to answer in the end, whether or not there is a
//! snapshot.
//!
//! A replica is *whole* if it is consistent, though perhaps outdated. The *executor* is the engine's caller. A
//! *greeting*, or hello, opens a *session*, one replication connection.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync.

use crate::engine::{Action, Event, Outbox};
use crate::types::{Instant, ViewNumber};

/// Whether snapshots are wanted before resyncs, and how far the present one is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TargetSnapshot {
    /// Snapshots before resyncs are configured.
    wanted: bool,
    step: Step,
    /// Id of the newest `Event::SnapshotWanted`, by which late answers to earlier ones are recognised. It is the time
    /// when it was sent, which no other engine of this process shares.
    asked: u64,
    /// Id of the last `Event::SnapshotWanted` that was waited for until its answer.
    accepted: u64,
}

impl TargetSnapshot {
    /// Sets whether a snapshot comes before each later resync.
    pub(crate) fn set_wanted(&mut self, wanted: bool) {
        // An answer that is already waited for is still waited for.
        self.wanted = wanted;
    }

    /// Forgets an earlier snapshot or question: the disk is another one, or is written to.
    pub(crate) fn forget(&mut self) {
        self.step = Step::Idle;
    }

    /// Whether the hello must wait for a snapshot.
    pub(crate) fn is_awaited(&self) -> bool {
        self.step == Step::Asked
    }

    /// The snapshot was taken, or the resync goes on without it.
    pub(crate) fn on_done(&mut self, asked: u64, out: &mut Outbox) {
        if self.step == Step::Asked && self.asked == asked {
            self.step = Step::Done;
            self.accepted = asked;
            out.push(Action::Event(Event::Changed));
        }
    }

    /// Id of the last `Event::SnapshotWanted` whose answer came while the resync still waited for it. The snapshot with
    /// that id is consistent, since nothing was written while it was taken.
    pub(crate) fn accepted(&self) -> u64 {
        self.accepted
    }

    /// Whether a snapshot is wanted, and none has been taken of the disk as it is.
    pub(super) fn is_due(&self) -> bool {
        self.wanted && self.step != Step::Done
    }

    /// Asks the executor for a snapshot with room for `blocks`.
    pub(super) fn ask(&mut self, now: Instant, blocks: u64, view: ViewNumber, out: &mut Outbox) {
        self.asked = now.0;
        self.step = Step::Asked;
        out.push(Action::Event(Event::SnapshotWanted {
            asked: self.asked,
            blocks,
            view,
        }));
    }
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
