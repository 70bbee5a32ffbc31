//! The Primary's bookkeeping of write epochs and flush rounds, which implement group commit across both replicas.
//!
//! An *epoch* is the writes between two barriers. A *round* closes the open epoch: once its writes have completed, the
//! local disk is flushed, and a barrier makes the peer flush, too. These are the round's two *legs*. One round runs at
//! a time, and whatever needs a flush meanwhile is queued for the next one:
//!
//! - guests' FLUSH requests;
//! - an *Add*, which lists a replica as in sync in the *view*, the cluster's majority-agreed state;
//! - a *quiesce* before a handover, a *suspension* (`suspend-io`), or a *switch* to a stricter protocol;
//! - the activity log, whose slots become free only when their writes are flushed.
//!
//! This file only keeps the state. `request/flush.rs` starts rounds, and acts on their end.
//!
//! A *session* is one replication connection to the peer. A replica *counts* if the view lists it as in sync, and the
//! peer is *equal* if it holds the same data, apart from writes in flight. Numbers such as R15 and F23 refer to
//! docs/dev/rules.md.

use crate::engine::Engine;
use crate::engine::request::pending_write::{Leg, WriteTotals};
use crate::types::slab::Key;
use crate::types::{DiskError, Instant, ViewNumber, WriteEpoch};

/// The open epoch, the round in progress, and what waits for the next one.
#[derive(Clone, Debug)]
pub(crate) struct FlushRounds {
    epoch: WriteEpoch,
    /// Writes of the open epoch that are not over on both replicas.
    open_writes: usize,
    running: Option<Round>,
    next: NextRound,
    /// When the newest round with the peer began.
    peer_round_began: Instant,
    /// How many changes of the protocol have waited for a round; the newest has this number.
    switches: u64,
    /// A write waits for a slot of the activity log: the next round must free some.
    starved: bool,
    coverage: Coverage,
}

/// Whether a FLUSH that arrives now can rely on the newest round, instead of starting another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// The FLUSH needs a new round. The newest one was not opened for sharing, or it was followed by a write without
    /// FUA, the end of the session, or a disk failure (interleavings F23).
    None,
    /// The round in progress covers every write, so the FLUSH can join it.
    Flushing,
    /// The last round has made every write durable on both replicas, so the FLUSH can be answered at once.
    Durable,
}

impl FlushRounds {
    pub(crate) fn new() -> Self {
        Self {
            epoch: WriteEpoch(1),
            open_writes: 0,
            running: None,
            next: NextRound::default(),
            peer_round_began: Instant::ZERO,
            switches: 0,
            starved: false,
            coverage: Coverage::None,
        }
    }

    pub(crate) fn open_epoch(&self) -> WriteEpoch {
        self.epoch
    }

    /// Begins the next epoch, and returns the one that was open.
    pub(crate) fn close_epoch(&mut self) -> WriteEpoch {
        let next = WriteEpoch(self.epoch.0 + 1);
        core::mem::replace(&mut self.epoch, next)
    }

    /// Counts a write that is submitted now, and returns its epoch. `is_durable`: it is durable on both replicas before it
    /// is answered, so no FLUSH has to cover it.
    pub(crate) fn begin_write(&mut self, is_durable: bool) -> WriteEpoch {
        if !is_durable {
            self.coverage = Coverage::None;
        }
        self.open_writes += 1;
        self.epoch
    }

    /// A write of `epoch` is over on both replicas. Returns whether the round in progress has waited for it.
    pub(crate) fn end_write(&mut self, epoch: WriteEpoch) -> bool {
        let round = self.running.as_mut().filter(|it| epoch <= it.epoch);
        let was_awaited = round.is_some();
        *round.map_or(&mut self.open_writes, |it| &mut it.writes) -= 1;
        was_awaited
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether a guest's FLUSH waits for a round.
    pub(crate) fn has_guests(&self) -> bool {
        !self.next.guests.is_empty()
            || self
                .running
                .as_ref()
                .is_some_and(|it| !it.guests.is_empty())
    }

    pub(crate) fn peer_round_began(&self) -> Instant {
        self.peer_round_began
    }

    pub(crate) fn coverage(&self) -> Coverage {
        self.coverage
    }

    /// Whether every write so far is over, and durable on both replicas. No round runs then.
    pub(crate) fn all_are_durable(&self) -> bool {
        self.coverage == Coverage::Durable && self.open_writes == 0
    }

    /// Lets later FLUSH requests share the round that has just begun. The caller has checked that both replicas count
    /// and are equal.
    pub(crate) fn offer_running(&mut self) {
        if self.is_running() {
            self.coverage = Coverage::Flushing;
        }
    }

    /// Lets the round in progress answer a guest's FLUSH. Only with [`Coverage::Flushing`].
    pub(crate) fn join_running(&mut self, request: Key) {
        let round = self.running.as_mut().expect("a round is flushing");
        round.guests.push(request);
    }

    // --- What waits for the next round -------------------------------------------------------

    /// Whether anything waits for a round.
    pub(crate) fn is_awaited(&self) -> bool {
        let next = &self.next;
        next.wanted || next.quiesce || next.suspend || next.add.is_some() || !next.guests.is_empty()
    }

    /// Whether a round that began now would serve anything that waits. See [`RoundTerms`] for the parameters.
    pub(crate) fn is_due(&self, can_answer: bool, can_close: bool) -> bool {
        let next = &self.next;
        next.wanted
            || (!next.guests.is_empty() && can_answer)
            || ((next.quiesce || next.suspend) && can_close)
    }

    /// Requests a round for the engine's own needs, even if no guest waits.
    pub(crate) fn want(&mut self) {
        self.next.wanted = true;
    }

    pub(crate) fn queue_guest(&mut self, request: Key) {
        self.next.guests.push(request);
    }

    pub(crate) fn queue_add(&mut self, view: ViewNumber) {
        self.next.add = Some(view);
    }

    pub(crate) fn queue_quiesce(&mut self) {
        self.next.quiesce = true;
    }

    pub(crate) fn queue_suspend(&mut self) {
        self.next.suspend = true;
    }

    /// Queues a change to a stricter protocol, and returns its number.
    pub(super) fn queue_switch(&mut self) -> u64 {
        self.switches += 1;
        self.next.switch = Some(self.switches);
        self.switches
    }

    pub(crate) fn unqueue_quiesce(&mut self) {
        self.next.quiesce = false;
    }

    /// A new quiesce begins, which the round in progress must not complete: that round may be for a cancelled quiesce,
    /// and guests may have written since it began.
    pub(crate) fn outdate_quiesce(&mut self) {
        if let Some(round) = &mut self.running {
            crate::rare!("a flush is for an order that was taken back", if round.quiesce);
            round.quiesce = false;
        }
    }

    pub(crate) fn forget_queued(&mut self) {
        self.next = NextRound::default();
    }

    /// A write has found no free slot in the activity log, if `starved`.
    pub(crate) fn note_starved(&mut self, starved: bool) {
        self.starved |= starved;
    }

    pub(crate) fn is_starved(&self) -> bool {
        self.starved
    }

    /// Whether the activity log is out of slots, so that a round must free some. Returns `true` once for each shortage.
    pub(crate) fn take_starved(&mut self) -> bool {
        core::mem::take(&mut self.starved)
    }

    /// Takes the Add out of the flush round that runs or comes next. That round must not prepare a later attempt, which
    /// may be for the same view: guests may have been answered without the peer since it began.
    pub(crate) fn forget_add(&mut self) {
        self.next.add = None;
        if let Some(round) = &mut self.running {
            round.add = None;
        }
    }

    /// Takes the suspension out of the flush round that runs or comes next. That round must not settle a later
    /// suspension: guests may have written after it began.
    pub(crate) fn forget_suspend(&mut self) {
        self.next.suspend = false;
        if let Some(round) = &mut self.running {
            round.suspend = false;
        }
    }

    // --- The round in progress ---------------------------------------------------------------

    /// Closes the open epoch with a round, and returns that epoch.
    pub(crate) fn start(&mut self, now: Instant, terms: RoundTerms) -> WriteEpoch {
        assert!(self.running.is_none(), "a round would be forgotten");
        let epoch = self.close_epoch();
        let next = &mut self.next;
        next.wanted = false;
        let add = next.add.take();
        let leg = |asked: bool| if asked { Leg::Pending } else { Leg::Unneeded };
        self.running = Some(Round {
            epoch,
            writes: core::mem::take(&mut self.open_writes),
            // Before this Primary's own replica returns to the view, its disk is flushed, too.
            local: leg(terms.local_usable || (add.is_some() && terms.resyncs_own)),
            local_flush_started: false,
            peer: leg(terms.replicating),
            overtaken_at: None,
            equal: terms.peer_is_equal,
            // Guests that this round cannot answer wait for one that can, and do not hold it up.
            guests: match terms.can_answer {
                true => core::mem::take(&mut next.guests),
                false => Vec::new(),
            },
            add,
            quiesce: terms.can_close && core::mem::take(&mut next.quiesce),
            suspend: terms.can_close && core::mem::take(&mut next.suspend),
            switch: next.switch.take(),
        });
        if terms.replicating {
            self.peer_round_began = now;
        }
        self.coverage = Coverage::None;
        epoch
    }

    /// The epoch for which this disk is to be flushed now: all its writes are over. Returns it once.
    pub(crate) fn begin_local_flush(&mut self) -> Option<WriteEpoch> {
        let is_due =
            |it: &&mut Round| it.local == Leg::Pending && !it.local_flush_started && it.writes == 0;
        let round = self.running.as_mut().filter(is_due)?;
        round.local_flush_started = true;
        Some(round.epoch)
    }

    pub(crate) fn end_local_flush(&mut self, epoch: WriteEpoch, result: Result<(), DiskError>) {
        if let Some(round) = self.running.as_mut().filter(|it| it.epoch == epoch) {
            round.local = result.map_or_else(Leg::Failed, |()| Leg::Done);
        }
    }

    /// The peer has answered the barrier of `epoch`. Returns the round, if it has waited for that.
    pub(crate) fn end_barrier(&mut self, epoch: WriteEpoch) -> Option<&Round> {
        let round = self
            .running
            .as_mut()
            .filter(|it| it.epoch == epoch && it.peer == Leg::Pending)?;
        round.peer = Leg::Done;
        Some(round)
    }

    /// The peer acknowledged a write of `epoch`, which may have been sent after the barrier.
    pub(crate) fn note_barrier_passed(&mut self, now: Instant, epoch: WriteEpoch) {
        if let Some(round) = self.running.as_mut().filter(|it| epoch > it.epoch) {
            round.overtaken_at.get_or_insert(now);
        }
    }

    /// When the peer will have owed its answer to the barrier for longer than any disk takes, although it answers
    /// later writes. Delays by a slow link do not count.
    pub(super) fn barrier_stalls_at(&self) -> Option<Instant> {
        let round = self.running.as_ref().filter(|it| it.peer == Leg::Pending)?;
        Some(
            round
                .overtaken_at?
                .plus(Engine::PEER_STALLED_AFTER * Engine::SLOW_DISK_TIMEOUTS),
        )
    }

    /// Whether the peer has yet to answer a barrier.
    pub(crate) fn owes_barrier(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|round| round.peer == Leg::Pending)
    }

    /// The session ended: it is unknown what the peer has made durable.
    pub(super) fn lose_session(&mut self) {
        self.coverage = Coverage::None;
        if let Some(round) = &mut self.running
            && matches!(round.peer, Leg::Pending | Leg::Done)
        {
            round.peer = Leg::Lost;
        }
    }

    /// The local disk failed: a round that has not begun its flush never will.
    pub(crate) fn fail_local(&mut self, error: DiskError) {
        self.coverage = Coverage::None;
        if let Some(round) = &mut self.running
            && round.local == Leg::Pending
            && !round.local_flush_started
        {
            crate::rare!("a disk fails before its round has flushed");
            round.local = Leg::Failed(error);
        }
    }

    /// The guests' FLUSH requests that can be answered now, and the error that they get if their data did not become
    /// durable. `strict`: the peer may be listed as in sync, so its flush is needed, too. `own_in_sync`: the view lists
    /// this replica as in sync.
    pub(crate) fn take_answers(
        &mut self,
        strict: bool,
        own_in_sync: bool,
    ) -> Option<(Vec<Key>, Option<DiskError>)> {
        let round = self.running.as_mut()?;
        // A local disk that failed, or was not flushed, matters only while the view lists it as in sync.
        let local_durable = match round.local {
            Leg::Done => true,
            Leg::Failed(_) | Leg::Unneeded => !own_in_sync,
            Leg::Pending | Leg::Lost => false,
        };
        // Only without a peer does the guest get the error. After a timeout it waits, since the flush may still
        // complete.
        let failed = match round.local {
            Leg::Failed(error) if !strict && error != DiskError::Timeout => Some(error),
            Leg::Unneeded if !strict => Some(DiskError::Gone),
            _ => None,
        };
        let durable = local_durable && (!strict || (round.peer == Leg::Done && round.equal));
        (durable || failed.is_some()).then(|| (core::mem::take(&mut round.guests), failed))
    }

    /// Ends the round if both replicas are done with it.
    pub(crate) fn take_finished(&mut self) -> Option<Round> {
        let round = self.running.take_if(|round| {
            round.local != Leg::Pending && round.peer != Leg::Pending && round.writes == 0
        })?;
        self.coverage = match (self.coverage, round.local, round.peer) {
            (Coverage::Flushing, Leg::Done, Leg::Done) => Coverage::Durable,
            _ => Coverage::None,
        };
        Some(round)
    }

    pub(crate) fn check_invariants(&self, writes: &WriteTotals) {
        let closed = self.running.as_ref().map_or(0, |round| round.writes);
        assert_eq!(self.open_writes + closed, writes.unreleased);
    }

    pub(crate) fn check_safety(&self) {
        assert!(self.coverage != Coverage::Flushing || self.is_running());
        assert!(self.coverage != Coverage::Durable || !self.is_running());
        if let Some(round) = &self.running {
            assert!(round.epoch < self.epoch);
            assert!(
                !round.local_flush_started || round.writes == 0,
                "a flush began before the writes that it is for had ended"
            );
        }
    }
}

/// What a round that begins now can do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundTerms {
    /// The round can answer guests' FLUSH requests: `can_close` holds, and this node may reply to guests.
    pub(crate) can_answer: bool,
    /// The round makes every acknowledged write durable on every replica that counts, as a quiesce or a suspension
    /// needs.
    pub(crate) can_close: bool,
    /// The local disk is attached and in sync.
    pub(crate) local_usable: bool,
    /// This Primary's own disk is being copied to.
    pub(crate) resyncs_own: bool,
    /// Writes are sent to the peer, so the round includes a barrier.
    pub(crate) replicating: bool,
    /// The peer holds the same data, apart from writes in flight.
    pub(crate) peer_is_equal: bool,
}

/// A round in progress.
#[derive(Clone, Debug)]
pub(crate) struct Round {
    pub(crate) epoch: WriteEpoch,
    /// Writes of the epoch that are not over on both replicas.
    writes: usize,
    pub(crate) local: Leg,
    local_flush_started: bool,
    pub(crate) peer: Leg,
    /// When the peer first acknowledged a write that was sent after the barrier.
    overtaken_at: Option<Instant>,
    /// The peer was equal when the barrier was sent: only then does its answer mean that every acknowledged write is
    /// durable there (R15, R16).
    pub(crate) equal: bool,
    /// Guests' FLUSH requests that this round answers.
    pub(crate) guests: Vec<Key>,
    pub(crate) add: Option<ViewNumber>,
    pub(crate) quiesce: bool,
    pub(crate) suspend: bool,
    /// The change to a stricter protocol that waits for this round, by its number.
    pub(crate) switch: Option<u64>,
}

/// What waits for the next round.
#[derive(Clone, Debug, Default)]
struct NextRound {
    /// The engine itself needs a round: it starts even if it can answer no guest.
    wanted: bool,
    guests: Vec<Key>,
    add: Option<ViewNumber>,
    quiesce: bool,
    suspend: bool,
    switch: Option<u64>,
}
