//! Prepares an *Add*: the change of the view that lists a resynced replica as in sync again. From then on that replica may
//! be promoted, so it must have every acknowledged write before the change is proposed (R19):
//!
//! The Primary asks the peer with `PrepareAdd`. The Add is over when the new view is committed (`activation.rs`), and
//! is aborted if a block is marked before that.
//!
//! After a Leave it is the Primary's own replica that returns (`resync/primary_target.rs`). The steps are the same,
//! except that guests' requests wait meanwhile, and that this replica, too, records "in sync from this view on" before
//! the peer is asked.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The
//! *controller* negotiates views with the other nodes.
//!
//! Once the controller's *accept*, its request for votes, has left, the Add may be decided without this node knowing,
//! so the peer must be treated as in sync (R4).
//!
//! A *flush round* flushes the local disk and, by a barrier, the peer's. A *mark* is a dirty bit in the bitmap. A
//! *Leave* is the view change that drops the Primary's own replica, so that it serves from the peer's disk. A *session*
//! is one replication connection to the peer; it begins with a *hello* from each side. Numbered rules and promises are
//! in docs/dev/rules.md.
//!
//! The peer is *equal* if it holds the same data, apart from writes in flight. `is_own_resync_complete` says that the resync of
//! the Primary's own disk is complete, and `is_own_resync_flushed` that no write is in flight or unflushed either.

use super::authority::AddStage;
use crate::engine::disk::ops::MetaThen;
use crate::engine::replication::session::Phase;
use crate::engine::{Engine, Outbox};
use crate::meta::Superblock;
use crate::protocol::Message;
use crate::types::{AddId, ReplicaId, ViewNumber};

impl Engine {
    /// Starts an Add that would become `view`, if the replicas are equal. `attempt` is repeated in the answer to the
    /// controller.
    pub(crate) fn begin_add(&mut self, view: ViewNumber, attempt: AddId, out: &mut Outbox) {
        let mirrors = self.peer.is_equal() && self.peer.is_source() && self.local_usable();
        let ready = mirrors || self.is_own_resync_complete();
        let session = self.peer.session();
        // A repeated request is answered at once if the peer has recorded this Add in the present session.
        let is_prepared = session.is_some_and(|session| session.prepared == Some(view));
        let prepared = self.added_replica().filter(|_| is_prepared);
        if !self
            .authority
            .begin_add(view, attempt, ready, prepared, out)
        {
            return;
        }
        // Under protocols A and B the peer may run writes in parallel. This makes the next write wait there for all
        // that were sent so far under protocol C.
        self.write_log.close_turn();
        // The replica stops recording that it is the only copy. Otherwise a later view without it would look like a
        // split brain.
        let change = |superblock: &mut Superblock| superblock.only_copy_in = None;
        self.disk
            .record(self.now, change, MetaThen::AddBegun(view), out);
    }

    /// This replica has recorded the Add `view`. Starts its round, which includes every write admitted before `strict`
    /// became true.
    pub(crate) fn on_add_recorded(&mut self, view: ViewNumber, out: &mut Outbox) {
        if self
            .authority
            .advance_add(view, AddStage::Recording, AddStage::Round)
        {
            self.rounds.queue_add(view);
            self.want_round(out);
        }
    }

    /// Whether the voters may be deciding to count on the peer, which has recorded that in this session.
    pub(crate) fn peer_may_count(&self) -> bool {
        let prepared = self.peer.session().and_then(|session| session.prepared);
        prepared.is_some() && prepared == self.authority.undecided_add()
    }

    /// Whether a new session must wait for the end of an Add of the peer that an earlier session has prepared. Its hello
    /// would say that the peer does not count, and the resync that follows would make half a copy of a replica that the
    /// voters may just have named. If this disk failed then, no whole copy would be left (R4).
    pub(crate) fn awaits_add(&self) -> bool {
        // Without this disk there is no resync.
        let awaits = self.authority.undecided_add().is_some() && self.local_usable();
        crate::rare!("a new session waits for the end of an add (R4)", if awaits);
        awaits
    }

    /// The replica that an Add brings back: the peer's or, after a Leave, this Primary's own.
    fn added_replica(&self) -> Option<ReplicaId> {
        match self.authority.own_in_sync() {
            true => self.peer.replica(),
            false => self.disk.replica_id(),
        }
    }

    /// The flush round of an Add has ended. If both sides are flushed and no block is marked, the peer is asked
    /// to record the Add.
    pub(crate) fn on_add_round(&mut self, view: ViewNumber, durable: bool, out: &mut Outbox) {
        if !self.authority.is_add_at(AddStage::Round, view) {
            return;
        }
        let equal =
            matches!(self.peer.phase(), Some(Phase::MirrorSource)) || self.is_own_resync_flushed();
        // The Primary's own disk returns, and requests from before the Add were still under way. No new ones begin, so
        // another round covers them.
        if durable && !equal && self.is_own_resync_complete() && self.may_reply() {
            self.rounds.queue_add(view);
            return self.want_round(out);
        }
        if durable
            && equal
            && self.disk.dirty_blocks() == 0
            // Only the simulator aborts here. That is legal: a newly marked block has the same effect, and the
            // controller retries.
            && !crate::buggify!("an add is given up and begun again")
        {
            let own_returns = !self.authority.own_in_sync();
            let next = match own_returns {
                true => AddStage::Returning,
                false => AddStage::Asked,
            };
            self.authority.advance_add(view, AddStage::Round, next);
            match own_returns {
                true => self.record_own_add(view, out),
                false => self.peer.send(Message::PrepareAdd { view }, out),
            }
        } else {
            self.abort_add(out);
        }
    }

    /// This Primary's own replica has recorded the Add: now the peer must.
    pub(crate) fn on_own_return_recorded(&mut self, view: ViewNumber, out: &mut Outbox) {
        if self
            .authority
            .advance_add(view, AddStage::Returning, AddStage::Asked)
        {
            self.peer.send(Message::PrepareAdd { view }, out);
        }
    }

    /// Gives up the Add that is being prepared. The peer stays needed only if the accept may already have left.
    pub(crate) fn abort_add(&mut self, out: &mut Outbox) {
        if !self.authority.abort_add() {
            return;
        }
        if !self.authority.is_adding() {
            self.revoke_own_add_record(out);
        }
        self.rounds.forget_add();
        self.authority.report_add_aborted(out);
    }

    /// The peer has recorded the Add. Tells the controller that it may propose the view.
    pub(crate) fn on_add_ready(&mut self, view: ViewNumber, out: &mut Outbox) {
        let Some(replica) = self.added_replica() else {
            return;
        };
        if self
            .authority
            .advance_add(view, AddStage::Asked, AddStage::Prepared)
            || self.authority.is_add_at(AddStage::Prepared, view)
        {
            // The replicas are equal, so later marks are exact, and need no comparison by digests.
            self.disk.set_coarse(false);
            self.own_resync.note_base(&self.peer);
            self.peer.note_prepared(view);
            self.authority.report_add_prepared(view, replica, out);
        }
    }
}
