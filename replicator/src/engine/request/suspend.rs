//! `suspend-io`: holds guests' writes, and makes earlier ones durable on every replica that the view counts on.
//!
//! It is for snapshots. While a suspension is *settled*, the backing device of every replica in `in_sync` holds exactly
//! the acknowledged writes on stable storage, so snapshots taken then are equal. (A long write of zeroes pauses at the
//! same point on both replicas.) Reads and flushes go on, but no read overtakes a held write of its blocks: the writing
//! client may be gone, and the next client must not see the old data and later find it changed. A verify waits, because
//! a repair writes.
//!
//! A suspension belongs to an activation. It ends with `resume-io`, or when the role ends for any reason; clients
//! then send the held requests again to the node that serves next, like all unanswered ones. Nothing else ends
//! it, and there is no time limit: a snapshot that takes longer than expected would be torn without notice.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. An
//! *activation* is a node's right to serve guests, from a view that it has committed until it steps down or restarts. A
//! *flush round* flushes the local disk and, by a barrier, the peer's. The *gate* is the check, at admission and before
//! each reply, that this node may serve.
//!
//! The *lease* is the peer's promise not to take over before a given time.

use std::collections::VecDeque;

use super::GuestIo;
use crate::engine::replication::rounds::FlushRounds;
use crate::engine::{Action, Event, GuestError, GuestKind, GuestRequest, Outbox, Suspension};
use crate::types::RequestId;

/// State of a suspension.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suspend {
    stage: Option<Stage>,
    /// Held writes, and reads of the blocks that they write, in order of arrival. The queue is bounded because each
    /// client connection limits its requests in flight.
    held: VecDeque<GuestRequest>,
    /// `resume-io` has ended the suspension, and this node has had no lease since: another one may have served.
    resume_awaits_lease: bool,
    /// Number of completed suspensions. A snapshot tool reads it to confirm that its suspension lasted until
    /// `resume-io`.
    resumes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting for writes that have begun.
    Writes,
    /// Waiting for the round that makes them durable.
    Flush,
    /// Earlier writes are durable, and no new one begins.
    Settled,
}

impl Suspend {
    /// The requests that wait here.
    pub(super) fn held(&self) -> impl Iterator<Item = &GuestRequest> {
        self.held.iter()
    }

    /// Counts a finished `resume-io` once this node has a lease. Returns `true` when the last earlier write has ended
    /// (`is_idle`), so that the caller starts the flush round.
    pub(super) fn advance(&mut self, has_lease: bool, is_idle: bool, out: &mut Outbox) -> bool {
        if self.resume_awaits_lease && has_lease {
            self.resume_awaits_lease = false;
            self.resumes += 1;
            out.push(Action::Event(Event::Changed));
        }
        if self.stage == Some(Stage::Writes) && is_idle {
            self.stage = Some(Stage::Flush);
            return true;
        }
        false
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            self.stage.is_some() || self.held.is_empty(),
            "nothing would release these requests"
        );
    }
}

impl GuestIo {
    pub(crate) fn is_suspended(&self) -> bool {
        self.suspend.stage.is_some()
    }

    pub(crate) fn begin_suspend(&mut self, out: &mut Outbox) {
        if self.suspend.stage.is_none() {
            self.suspend.stage = Some(Stage::Writes);
            out.push(Action::Event(Event::Changed));
        }
    }

    pub(crate) fn end_suspend(&mut self, rounds: &mut FlushRounds, out: &mut Outbox) {
        if self.suspend.stage.take().is_none() {
            return;
        }
        self.suspend.resume_awaits_lease = true;
        rounds.forget_suspend();
        // These requests came before the ones that wait at the gate now.
        let mut held = core::mem::take(&mut self.suspend.held);
        held.append(&mut self.queues.held);
        self.queues.held = held;
        out.push(Action::Event(Event::Changed));
    }

    /// Forgets any suspension, since an activation begins or ends.
    pub(crate) fn forget_suspend(&mut self, rounds: &mut FlushRounds) {
        self.suspend = Suspend {
            resumes: self.suspend.resumes,
            ..Suspend::default()
        };
        rounds.forget_suspend();
    }

    /// Releases the reads that waited only for the write `forgotten`, which was at index `at` of the held requests. A
    /// client that dies may leave thousands of requests, so only reads that overlap that write are checked against the
    /// others.
    fn release_reads_behind(&mut self, mut at: usize, forgotten: &GuestRequest) {
        while let Some(guest) = self.suspend.held.get(at) {
            let waited = reads_held_write(&guest.kind, [forgotten]);
            if waited && !reads_held_write(&guest.kind, self.suspend.held.iter().take(at)) {
                self.queues.held.extend(self.suspend.held.remove(at));
            } else {
                at += 1;
            }
        }
    }

    /// Forgets a held request whose client is gone, so that it does not reach the disk when the next client uses
    /// the volume. A request that has begun ends by itself.
    pub(crate) fn forget_guest(&mut self, gone: RequestId, out: &mut Outbox) {
        let held = &mut self.suspend.held;
        let Some(at) = held.iter().position(|it| it.request == gone) else {
            // It may be in the queue of paused zeroes instead.
            return self.cancel_in_zeroing_queue(gone, out);
        };
        let Some(forgotten) = held.remove(at) else {
            return;
        };
        crate::rare!("a client leaves while its request is suspended");
        let result = Err(GuestError::Forgotten);
        out.push(Action::Complete {
            request: gone,
            result,
        });
        self.release_reads_behind(at, &forgotten);
    }

    pub(crate) fn suspension(&self) -> Option<Suspension> {
        self.suspend.stage.map(|stage| match stage {
            Stage::Writes | Stage::Flush => Suspension::Settling,
            Stage::Settled => Suspension::Settled,
        })
    }

    /// How many suspensions `resume-io` has ended. Each counts only once this node has a lease: then no other node has
    /// served since the suspension began.
    pub(crate) fn resumes(&self) -> u64 {
        self.suspend.resumes
    }

    /// Holds a request if the suspension requires it, and returns it otherwise.
    pub(super) fn hold_if_suspended(&mut self, guest: GuestRequest) -> Option<GuestRequest> {
        let waits = match guest.kind {
            GuestKind::Write { .. } | GuestKind::Trim { .. } | GuestKind::Zeroes { .. } => {
                self.is_suspended()
            }
            GuestKind::Read { .. } => reads_held_write(&guest.kind, &self.suspend.held),
            GuestKind::Flush => false,
        };
        if !waits {
            return Some(guest);
        }
        self.suspend.held.push_back(guest);
        None
    }

    /// Called when the suspension's flush round has ended. If the round has not made the writes `durable` on every
    /// in-sync replica, the suspension goes back a stage, and flushes again.
    pub(super) fn on_suspend_round(&mut self, durable: bool, out: &mut Outbox) {
        if self.suspend.stage != Some(Stage::Flush) {
            return;
        }
        crate::rare!("a suspension flushes again", if !durable);
        let stage = if durable {
            Stage::Settled
        } else {
            Stage::Writes
        };
        self.suspend.stage = Some(stage);
        out.push(Action::Event(Event::Changed));
    }

    /// The payload bytes of the writes that a suspension keeps in memory.
    pub(crate) fn suspended_bytes(&self) -> usize {
        if !self.is_suspended() {
            return 0;
        }
        let held = self.suspend.held.iter().chain(self.queues.zeroing.held());
        let len = |guest: &GuestRequest| match &guest.kind {
            GuestKind::Write { payload, .. } => payload.len(),
            _ => 0,
        };
        held.map(len).sum()
    }
}

/// Whether `kind` is a read of something that a request in `held` writes. Such a read must wait: the writing
/// client may be gone, and the next client must not see the old data and later find it changed.
pub(super) fn reads_held_write<'a>(
    kind: &GuestKind,
    held: impl IntoIterator<Item = &'a GuestRequest>,
) -> bool {
    let GuestKind::Read { offset, len } = kind else {
        return false;
    };
    let mut written = held.into_iter().filter_map(|it| written(&it.kind));
    written.any(|(at, held_len)| at < offset.0 + len.0 && offset.0 < at + held_len)
}

/// Offset and length in bytes of what a request writes.
fn written(kind: &GuestKind) -> Option<(u64, u64)> {
    match kind {
        GuestKind::Write {
            offset, payload, ..
        } => Some((offset.0, payload.len() as u64)),
        GuestKind::Trim { offset, len, .. } | GuestKind::Zeroes { offset, len, .. } => {
            Some((offset.0, len.0))
        }
        GuestKind::Read { .. } | GuestKind::Flush => None,
    }
}
