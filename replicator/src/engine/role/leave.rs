//! Prepares a *Leave*: after the Primary's own disk has failed, or an operator has detached it, its replica is dropped
//! from the view, and guests are served from the peer's disk (R18 in docs/dev/rules.md).
//!
//! The Primary waits until the peer has every acknowledged write, records its own replica as failed, and sends
//! `LeaveMarks`. The peer records that it now holds the only copy, and confirms. Then the controller may propose the
//! view. This file has both sides.
//!
//! Invariant: a replica is recorded as failed only while the peer has every acknowledged write.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The
//! *controller* negotiates views with the other nodes. The peer is *equal* if it holds the same data, apart from writes
//! in flight. A *session* is one replication connection to the peer; it begins with a *hello* from each side. A *flush
//! round* flushes the local disk and, by a barrier, the peer's.
//!
//! `self.leaving()` means that the local disk is out of use, and the Leave is not committed yet. `ahead_bytes` counts
//! acknowledged writes that the peer has not completed (protocols A and B). An *epoch* is the group of writes between
//! two barriers. `self.strict()` means that the peer may be listed as in sync.

use crate::engine::disk::ops::MetaThen;
use crate::engine::{Action, CloseReason, Engine, Event, Outbox};
use crate::meta::ReplicaState;
use crate::protocol::Message;
use crate::types::{DiskError, SessionId, ViewNumber, WriteEpoch};

/// How far this Primary's replica is on its way out of the view.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leave {
    /// Session and view of the Leave that the peer was last asked to prepare.
    asked: Option<(SessionId, ViewNumber)>,
    /// An operator takes the disk from this Primary, which waits until the peer has every acknowledged write.
    pending_detach: Option<GiveUp>,
}

impl Leave {
    /// Whether a working disk is about to be given up.
    pub(crate) fn is_detach_pending(&self) -> bool {
        self.pending_detach.is_some()
    }

    /// The Leave that the peer was asked to prepare will never become a view.
    pub(super) fn forget_request(&mut self) {
        self.asked = None;
    }

    /// An equal peer has made the writes up to `epoch` durable. A round that began before the order does not count.
    pub(crate) fn note_peer_flushed(&mut self, epoch: WriteEpoch) {
        if matches!(self.pending_detach, Some(GiveUp::PeerFlush(awaited)) if awaited <= epoch) {
            self.pending_detach = Some(GiveUp::PeerWrites);
        }
    }
}

/// What a Primary waits for before it gives up a working disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GiveUp {
    /// The peer must flush the writes up to this epoch: with `flush-sync = false` guests may have flushed them here
    /// alone.
    PeerFlush(WriteEpoch),
    /// The peer must confirm every acknowledged write.
    PeerWrites,
}

impl Engine {
    /// An operator takes a working disk away from this Primary, for example because it reports bad sectors. Guests wait
    /// until the Leave is decided, so the peer must be there and have everything, apart from writes in flight.
    pub(crate) fn begin_leave(&mut self, out: &mut Outbox) {
        if self.authority.peer_is_only_in_sync()
            && !self.authority.is_adding_own_replica()
            && self.disk.is_attached()
        {
            // Guests are already served from the peer's disk, and this one is still being resynced, so it can be
            // dropped at once.
            self.missed.forget();
            self.stop_local_disk(DiskError::Gone, out);
        } else if !self.can_serve_from_peer() {
            self.leave.pending_detach = None;
        } else if self.disk.may_be_ahead() {
            // Protocol A has been in use, so guests may have flushed on this disk alone (`flush-sync = false`). The
            // peer must flush first, whatever is configured now.
            self.leave.pending_detach = Some(GiveUp::PeerFlush(self.rounds.open_epoch()));
            self.want_round(out);
        } else {
            self.leave.pending_detach = Some(GiveUp::PeerWrites);
        }
    }

    /// Whether this Primary's guests could use the peer's disk instead of the one here.
    fn can_serve_from_peer(&self) -> bool {
        let is_calm = !self.quiesce.holds_guests() && !self.authority.is_draining();
        let serves = self.authority.is_serving();
        let is_spare =
            self.authority.own_in_sync() && self.authority.peer_in_sync() && self.peer.is_equal();
        serves && is_calm && is_spare && self.disk.is_attached()
    }

    /// Gives up a working disk once the peer's has every acknowledged write, and durably what guests have flushed. If
    /// the connection broke or the peer lost power before that, it would have to serve without some of them, although
    /// this disk has them. Meanwhile new writes and flushes follow protocol C (`protocol_now`), so this ends.
    pub(crate) fn pump_give_up(&mut self, out: &mut Outbox) {
        self.leave.pending_detach = self
            .leave
            .pending_detach
            .filter(|_| self.can_serve_from_peer());
        if self.leave.pending_detach == Some(GiveUp::PeerWrites)
            && self.write_log.ahead_bytes() == 0
        {
            self.leave.pending_detach = None;
            // Track the writes that the disk misses from now on, so that it needs no full resync if it returns.
            self.begin_tracking_missed_writes();
            self.give_up_local_disk(out);
        }
    }

    /// After a failure of the local disk: prepares the Leave as soon as the peer is equal. Once it is committed, the
    /// peer's replica serves. The peer is asked once for each session and view.
    pub(crate) fn pump_leave(&mut self, out: &mut Outbox) {
        if !self.leaving() {
            return;
        }
        if !self.peer.is_equal() {
            // A peer that was still being made equal gets a new handshake, as the only replica left.
            if self.strict() && (self.peer.is_source() || self.peer.waits_for_remove()) {
                self.end_session(CloseReason::DiskChanged, out);
            }
            return;
        }
        // After the Leave the view counts on the peer alone. Acknowledged writes that the peer has not confirmed
        // could still be lost with the link, and this disk may work again later.
        if self.write_log.ahead_bytes() > 0 {
            return;
        }
        let peer = self.config.node.peer();
        let (Some(view), Some(session)) = (self.authority.active_view(), self.peer.session())
        else {
            return;
        };
        let asked = (session.id, view.number.next());
        if self.leave.asked == Some(asked) || !view.in_sync.contains(peer) {
            return;
        }
        self.leave.asked = Some(asked);
        // The failure is recorded only now. Had the link broken with acknowledged writes in flight, only this disk
        // would have them.
        if self
            .disk
            .replica_state()
            .is_some_and(|it| it != ReplicaState::Failed)
        {
            self.disk.record_failed(self.now, out);
        }
        self.peer.begin_forwarding();
        self.peer.send(Message::LeaveMarks { view: asked.1 }, out);
    }

    /// The peer has recorded the Leave. Only an answer to this side's question counts: otherwise a wrong peer could have
    /// a working disk taken out of the view.
    pub(crate) fn on_leave_ready(&self, view: ViewNumber, out: &mut Outbox) {
        let answered = self.peer.session().map(|session| (session.id, view));
        if answered == self.leave.asked {
            out.push(Action::Event(Event::LeavePrepared { view }));
        }
    }

    /// On the Secondary: handles `LeaveMarks`. This replica keeps no dirty bits for the Primary's, so its bitmap loses
    /// its base, the replica that it was relative to (R18). It has every acknowledged write, and gets the next ones
    /// under protocol C, so it no longer `may_be_behind`, even if it had recorded another protocol.
    pub(crate) fn on_leave_marks(&mut self, view: ViewNumber, out: &mut Outbox) {
        let Some(session) = self.peer.session_id() else {
            return;
        };
        self.peer.note_primary_leaves();
        let boot_id = self.config.boot_id;
        // A stale `boot_id` shows that unflushed writes were lost in an earlier boot. It must stay while they are
        // missing.
        let whole = self.disk.has_unflushed_writes_intact();
        // Cancels a pending invalidate, even if a Remove is on its way: this is the only whole copy now.
        self.invalidate.cancel(out);
        self.disk.record(
            self.now,
            |superblock| {
                superblock.bitmap_base = None;
                superblock.zero_proven = false;
                superblock.assumed_equal = false;
                superblock.may_be_behind = false;
                if whole {
                    superblock.boot_id = boot_id;
                }
            },
            MetaThen::LeaveRecorded(view, session),
            out,
        );
    }
}
