//! Applies the quorum controller's decisions to the replication engine: becoming Primary, stepping down, new views, and
//! the preparations for a takeover or a handover. It also reports the replica's state and the loss of the peer back to
//! the controller.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. An
//! *activation* is a node's right to serve guests, from a view that it has committed until it steps down or restarts.
//! Guests are served only once the activation is in the superblock, and no earlier disk operation can still land (R14).
//! A Primary follows only views that it has *committed* itself; a Secondary also *learns* them from others.
//!
//! Before a takeover the Secondary *drains*: it ends the session, and waits for its disk (R13).
//!
//! A node *seals* a view before it takes over: it refuses that view and all earlier ones for good. To *quiesce* is to
//! hold new requests and make all acknowledged writes durable before a handover.
//!
//! An *Add* is the view change that lists a replica as in sync. A *Remove* is the view change that drops the peer from
//! the in-sync replicas. A *Leave* is the view change that drops the Primary's own replica, so that it serves from the
//! peer's disk. A view is *lossy* if acknowledged writes may be missing in it, so that guests must be restarted. A
//! Primary is *strict* while the peer may be listed as in sync: it then needs the peer's acknowledgements, and a
//! *lease*, the peer's promise not to take over before a given time. A *lineage* is a data generation: an id that
//! changes when the data get a history of their own, as with a forced promotion. A *stranger* is a peer that the view
//! lists as in sync, but whose replica cannot be relied on until it is removed and added again. A *session* is one
//! replication connection to the peer; it begins with a *hello* from each side. A *mark* is a dirty bit in the bitmap.
//! Numbered rules and promises are in docs/dev/rules.md.
//!
//! The peer is *equal* if it holds the same data, apart from writes in flight. `self.leaving()` means that the local
//! disk has failed, and the Leave is not committed yet. The *voter store* is this node's quorum state on the root disk.

use super::split_brain::superblock_shows_split_brain;
use crate::engine::disk::AttachState;
use crate::engine::disk::ops::MetaThen;
use crate::engine::{Action, CloseReason, Engine, Event, GrowEnd, Outbox, ReplicaMark, VerifyEnd};
use crate::meta::{ReplicaState, Superblock};
use crate::types::{Activation, CommittedView, QuiesceId, ReplicationProtocol, View, ViewNumber};

impl Engine {
    /// Makes this node Primary in the activation's view, and records that in the superblock. Refuses unless the
    /// attached replica is the one that the view names, on its own disks, with all volumes and with current data.
    pub(crate) fn activate(&mut self, activation: &Activation, out: &mut Outbox) {
        let view = *activation.view();
        if activation.node() != self.config.node {
            return;
        }
        let has_known_disks =
            !self.disk.is_doubted() && self.disk.replaced_device_in(&self.config, &view).is_none();
        let fit = self.disk.mismatch_with_view(&self.config, &view).is_none()
            && has_known_disks
            && self.disk.is_named_in(&self.config, &view);
        if !self.disk.is_attached() || !fit || !self.disk.is_current_for(&view) {
            crate::rare!("an activation finds no fit replica");
            out.push(Action::Event(Event::NotActivated { view: view.number }));
            return;
        }
        self.end_session(CloseReason::RoleChanged, out);
        self.shrink.abort(out);
        self.guests.forget_suspend(&mut self.rounds);
        self.target_snapshot.forget();
        self.missed.forget();
        // Disk operations that are under way count as old from now on, and `pump_serving` waits for them.
        self.disk.begin_era();
        self.quiesce.forget();
        // Under protocol A a write is acknowledged before the peer has it, and the superblock says `may_be_ahead`. If
        // blocks are still marked, the peer may lack such writes of an earlier activation.
        let peer_in_sync = view.in_sync.contains(self.config.node.peer());
        let peer_lacks_writes = peer_in_sync && self.disk.dirty_blocks() > 0;
        let record = self.disk.superblock();
        let was_ahead = record.is_some_and(|it| it.may_be_ahead);
        let is_first = record.is_some_and(crate::meta::Superblock::is_new);
        self.write_log
            .set_ahead_lost(peer_lacks_writes && was_ahead);
        crate::rare!(
            "the peer lacks what an earlier activation answered (R17)",
            if self.write_log.ahead_lost()
        );
        self.reports.forget_peer();
        self.authority.activate(view, is_first);
        // In a lossy view the boot id is recorded as 0, which means "unflushed writes were lost", until guests are
        // served (`record_loss_visible`). If this process dies before that, the next activation is then lossy, too
        // (R17).
        self.disk.set_lost_volatile(view.lossy);
        // From now on this replica may have marks that the peer lacks, and that are not durable yet.
        self.disk.set_has_served(true);
        // An earlier failure is forgotten: a failed replica gets here only if it is new, or was promoted by force.
        self.disk.note_whether_failed(false);
        let boot_id = if view.lossy { 0 } else { self.config.boot_id };
        let under_a = self.config.protocol == ReplicationProtocol::A;
        // What only this disk has from an earlier activation does not matter once the peer has left the view.
        let ahead = under_a || (was_ahead && peer_in_sync);
        let only_copy_in = self.authority.only_copy_in(&view);
        // Guests are served only after this is recorded.
        self.ahead_record.change(ahead);
        self.disk.record(
            self.now,
            |superblock| {
                if superblock.state == ReplicaState::Failed {
                    // The replica was promoted by force, or is new. Its disk may have lost blocks that no mark covers,
                    // so the bitmap is no longer relative to anything, and the next resync is a full one.
                    superblock.bitmap_base = None;
                    superblock.zero_proven = false;
                }
                superblock.may_be_ahead = ahead;
                superblock.may_be_behind = false;
                superblock.state = ReplicaState::InSync { since: view.number };
                superblock.data_generation = Some(view.data_generation);
                superblock.last_view = view.number;
                superblock.in_sync_from = None;
                superblock.only_copy_in = only_copy_in;
                superblock.open = true;
                superblock.boot_id = boot_id;
            },
            MetaThen::Activated(view.number),
            out,
        );
        self.disk
            .forget_devices(self.now, &self.config, self.authority.view_number(), out);
        out.push(Action::Event(Event::Changed));
    }

    pub(crate) fn on_activation_recorded(&mut self, view: ViewNumber, out: &mut Outbox) {
        if self.authority.note_recorded(view) {
            // This is a new replica's first use. The voter store records the superblock's write count, so that a
            // restored backup from before is recognised as older.
            self.disk.note_written(out);
        }
        self.pump_serving(out);
    }

    /// Begins to serve once the activation is recorded and no operation of an earlier session or activation can
    /// still reach the disk (R14). Otherwise a slow write of the old Primary could land after a flush that did
    /// not cover it. Before a takeover the disk was drained, before this node's own view is renewed it was not.
    pub(crate) fn pump_serving(&mut self, out: &mut Outbox) {
        let drained =
            (!self.disk.ops().has_old() && self.secondary.is_empty()) || !self.local_usable();
        if let Some(view) = self.authority.begin_serving(drained) {
            let lossy = view.lossy;
            out.push(Action::Event(Event::Serving));
            out.push(Action::Event(Event::Changed));
            if lossy && self.disk.is_attached() {
                crate::rare!("guests are served over a loss (R17)");
                self.disk.record_loss_visible(self.now, &self.config, out);
            }
        }
    }

    /// Ends the activation. Everything in flight fails for ever, and its blocks stay marked (R9).
    pub(crate) fn step_down(&mut self, out: &mut Outbox) {
        if !self.authority.step_down() {
            return;
        }
        self.guests.drop_guests(&mut self.rounds, out);
        // This comes first, or these writes would get the locks that a verify or a resync releases.
        self.drop_waiting_writes(out);
        self.forget_own_resync(out);
        // Others may write to the peer's disk from now on.
        self.missed.forget();
        self.end_verify(VerifyEnd::RoleChanged, out);
        self.grow.end(GrowEnd::RoleChanged, out);
        self.shrink.abort(out);
        self.repair.forget();
        self.end_session(CloseReason::RoleChanged, out);
        self.write_log.mark_unretired(&mut self.disk);
        // Again, for writes that have ended or were started as a result of the steps above.
        self.drop_waiting_writes(out);
        self.drop_waiting_reads(out);
        self.rounds.forget_queued();
        self.quiesce.forget();
        out.push(Action::Event(Event::NotServing));
        out.push(Action::Event(Event::Changed));
    }

    /// Applies a view that this node has committed. On a Primary it ends a resize, an Add, a Remove or a Leave, and is
    /// recorded in the superblock.
    pub(crate) fn committed(&mut self, committed: &CommittedView, out: &mut Outbox) {
        let view = *committed.view();

        if !self.authority.is_news(&view) {
            return;
        }
        if !self.authority.is_active() {
            return self.learned(view, out);
        }
        let Some(change) = self.authority.commit(view) else {
            return;
        };
        let (added, peer_in_sync) = (change.peer_added, self.authority.peer_in_sync());
        self.note_view_of_growth(&view, out);
        self.note_view_of_shortening(&view, out);
        if change.add_overtaken {
            self.rounds.forget_add();
            self.revoke_own_add_record(out);
            self.authority.report_add_aborted(out);
        }
        if change.peer_removed {
            self.note_removed();
            self.end_session(CloseReason::Removed, out);
        }
        // The disk failed while the peer was being removed. The only copy must not stay recorded as failed, or no node
        // could serve again.
        if self.authority.is_primary_alone_in_sync() && self.disk.state() == AttachState::Failed {
            self.disk.record_only_copy(self.now, view.number, out);
        }
        if added && self.leaving() && !self.peer.is_equal() {
            // This disk has failed since. In the next session the peer serves for it, or says that it lacks something.
            self.end_session(CloseReason::DiskChanged, out);
        } else if let Some(session) = self.peer.session()
            && added
            && session.hello_sent.is_some()
            && session.prepared != Some(view.number)
        {
            // The view adds the peer, but the peer has not recorded this Add in the present session; `awaits_add`
            // normally prevents that. It would never count itself as in sync. It has to be removed and added again;
            // until then no Leave may hand over to it.
            self.peer.set_stranger(true);
            out.push(Action::Event(Event::PeerUnprepared));
        }
        let under_a = self.config.protocol == ReplicationProtocol::A;
        if !under_a && !peer_in_sync {
            self.ahead_record.change(false);
        }
        let only_copy_in = self.authority.only_copy_in(&view);
        self.disk.record(
            self.now,
            |superblock| {
                superblock.last_view = view.number;
                superblock.only_copy_in = only_copy_in;
                superblock.may_be_ahead &= under_a || peer_in_sync;
            },
            MetaThen::Nothing,
            out,
        );
        if change.own_returns {
            self.end_own_resync(&view, out);
        }
        out.push(Action::Event(Event::Changed));
    }

    /// Takes note of a committed view that was heard by gossip. A Secondary brings its own record in line.
    pub(crate) fn learned(&mut self, view: View, out: &mut Outbox) {
        if !self.authority.is_news(&view) || self.authority.is_active() {
            return;
        }
        let has_other_history = self.authority.has_other_history(&view);
        self.authority.learn(view);
        out.push(Action::Event(Event::Changed));
        self.leave_superseded(&view, out);
        // The view shows a split brain. Record that first: after a crash, the record "outdated" alone would let a
        // resync overwrite this replica.
        if has_other_history {
            self.take_own_lineage(out);
        }
        self.align_with_view(out);
    }

    /// Brings a Secondary's own record in line with the newest view, after either of them has become known.
    pub(crate) fn align_with_view(&mut self, out: &mut Outbox) {
        let Some(view) = self
            .authority
            .view()
            .copied()
            .filter(|_| !self.authority.is_active())
        else {
            return;
        };
        if self.disk.is_attached()
            && let Some(error) = self.disk.mismatch_with_view(&self.config, &view)
        {
            crate::rare!("a replica lacks a volume of the view");
            return self.undo_attach(error, out);
        }
        self.recheck_devices_for_view(&view, out);
        self.disk
            .forget_devices(self.now, &self.config, self.authority.view_number(), out);
        // The view drops a replica that was the only copy, without an Add in between: a split brain.
        if superblock_shows_split_brain(&self.config, &self.disk, &view) {
            self.take_own_lineage(out);
        }
        let is_in_sync = view.in_sync.contains(self.config.node);
        let Some(superblock) = self.disk.replica().map(|r| r.superblock.current().clone()) else {
            return;
        };
        // The voter store may be older than what the replica had heard before its process died.
        let newer = view.number > superblock.last_view;
        let recorded = superblock
            .in_sync_from
            .is_some_and(|from| from <= view.number);
        match superblock.state {
            // A Primary's hello may have told it of its Add before the voters have.
            ReplicaState::InSync { since } if !is_in_sync && newer && view.number >= since => {
                crate::rare!("a replica hears that it is outdated (R10)");
                let change = |s: &mut crate::meta::Superblock| {
                    s.state = ReplicaState::Outdated;
                    s.last_view = view.number;
                };
                self.disk.record(self.now, change, MetaThen::Nothing, out);
            }
            ReplicaState::Outdated | ReplicaState::SyncTarget if is_in_sync && recorded => {
                crate::rare!("a replica hears from others that it was added (R19)");
                let change = |s: &mut crate::meta::Superblock| {
                    s.state = ReplicaState::InSync { since: view.number };
                    s.in_sync_from = None;
                    s.last_view = view.number;
                };
                self.disk.record(self.now, change, MetaThen::Nothing, out);
                self.disk.record_in_store(ReplicaMark::Clean, out);
            }
            // This disk failed while it was attached, and the view now lists it as the only copy, so it is reinstated.
            // A replica that was already failed at the attach is not: its data may be old.
            ReplicaState::Failed
                if newer
                    && self.disk.state() == AttachState::Failed
                    && self.authority.is_only_in_sync() =>
            {
                crate::rare!("a failed replica hears that it is the last");
                self.disk.record_only_copy(self.now, view.number, out);
            }
            _ => {}
        }
    }

    /// Records a lineage that no other replica has: neither is copied over the other before an operator has decided.
    /// Also while the disk is detached or after it has failed: the record that it is outdated follows, and would hide
    /// this from the next attach.
    pub(crate) fn take_own_lineage(&mut self, out: &mut Outbox) {
        let replica = self.disk.replica();
        let has_data = replica.is_some_and(|it| it.superblock.current().data_generation.is_some());
        if has_data {
            self.end_session(CloseReason::DiskChanged, out);
            self.disk.record(
                self.now,
                Superblock::take_own_lineage,
                MetaThen::Nothing,
                out,
            );
        }
    }

    /// The controller reports that the Add or Leave prepared here, or the takeover that this engine drains for, will
    /// never become a view.
    pub(crate) fn on_proposal_aborted(&mut self, out: &mut Outbox) {
        if self.authority.abort_proposal() {
            crate::rare!("an add is given up by the controller (R19)");
            self.rounds.forget_add();
            self.revoke_own_add_record(out);
            self.authority.report_add_aborted(out);
            if self.leaving() && !self.strict() {
                // Only this Add could have let the peer serve for the failed disk (`stop_local_disk`).
                self.end_session(CloseReason::DiskChanged, out);
            }
        }
        // `pump_leave` prepares another Leave.
        self.leave.forget_request();
    }

    // --- Drain before a takeover -----------------------------------------------------------

    /// Prepares a takeover (R13): ends the session and waits until nothing that was submitted can land later.
    pub(crate) fn drain(&mut self, seal: ViewNumber, out: &mut Outbox) {
        self.authority.begin_drain(seal);
        self.end_session(CloseReason::Drained, out);
    }

    pub(crate) fn pump_drain(&mut self, out: &mut Outbox) {
        crate::rare!(
            "a takeover waits for what was submitted (R13)",
            if self.authority.is_draining() && !self.disk.is_quiet()
        );
        let is_drained = self.disk.is_quiet() && self.secondary.is_empty();
        if is_drained && let Some(seal) = self.authority.end_drain() {
            out.push(Action::Event(Event::Drained {
                seal,
                ok: self.disk.eligible(),
            }));
        }
    }

    // --- An orderly end of writing (R20) ----------------------------------------------------

    pub(crate) fn begin_quiesce(&mut self, order: QuiesceId, out: &mut Outbox) {
        if !self.authority.is_active() {
            out.push(Action::Event(Event::Quiesced(order)));
        } else if self.quiesce.begin(order, out) {
            self.rounds.outdate_quiesce();
        }
    }

    /// Cancels an order to quiesce. Guests' requests stay held if a later order is in force.
    pub(crate) fn end_quiesce(&mut self, order: QuiesceId) {
        if self.quiesce.cancel(order) {
            self.rounds.unqueue_quiesce();
        }
    }

    pub(crate) fn pump_quiesce(&mut self, out: &mut Outbox) {
        if self.guests.is_quiet() && self.quiesce.begin_flush() {
            crate::rare!("a demotion leaves the rest of long zeroes", if self.guests.has_requests());

            self.rounds.queue_quiesce();
            self.pump_round(out);
        }
        // A replica that has left the view has no activity log to close.
        if self.quiesce.awaits_activity_log()
            && (!self.local_usable() || self.disk.reset_activity_log(self.now, out))
        {
            self.quiesce.finish(out);
        }
    }

    /// The closing flush of a quiesce has ended; it began after the last request was answered. `retired`: it has made
    /// the earlier writes durable, so that their extents may leave the activity log. `with_peer`: the peer has flushed,
    /// too, which a strict Primary needs. Otherwise another flush must follow.
    pub(crate) fn on_quiesce_round(&mut self, retired: bool, with_peer: bool, out: &mut Outbox) {
        if self
            .quiesce
            .end_flush(retired && (with_peer || !self.strict()))
        {
            self.pump_quiesce(out);
        }
    }

    // --- Reports to the controller -----------------------------------------------------------

    /// Reports the facts about the replica to the controller whenever they change: it decides from them.
    pub(crate) fn report_facts(&mut self, out: &mut Outbox) {
        let has_marks = self.authority.is_active() && self.disk.dirty_blocks() > 0;
        self.reports.note_marks(self.now, has_marks);
        self.reports.tell_facts(self.replica_facts(), out);
    }

    /// Reports to the controller, once each time, that guests wait for the peer or its Remove. A peer that is being
    /// made equal again is not lost, unless that takes long or is impossible because of a block that cannot be read.
    /// One that needs a resync as a stranger is lost even while connected, because only a Remove and an Add can make
    /// it a replica again.
    pub(crate) fn report_lost_peer(&mut self, out: &mut Outbox) {
        let serving = self.authority.is_serving();
        let awaited = self.peer.equality_awaited_until();
        let equalising = awaited.is_some_and(|until| self.now < until);
        // A new session may be waiting for this side's own disk. That is no reason to do without the replica that may
        // answer.
        let waits_for_own_disk =
            !self.peer.is_replicating() && !self.peer.is_source() && !self.disk.is_quiet();
        let lost =
            serving && self.strict() && !self.peer.is_equal() && !equalising && !waits_for_own_disk;
        self.reports.tell_peer(lost, self.peer.is_equal(), out);
    }
}
