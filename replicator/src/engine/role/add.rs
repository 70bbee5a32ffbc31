//! Add: the view counts on the peer again, in the five steps of R19.
//!
//! ```text
//!   begin_add        every new write needs the peer from now on (`strict`); this replica must record that it may soon
//!                    not be the only one that counts (`split_brain.rs`)
//!   on_add_recorded  a flush round begins
//!   on_add_round     everything earlier is on both disks and no block is marked: the peer must record the Add
//!   on_add_ready     it has, so the controller may propose the view
//! ```
//! The new view ends it (`activation.rs`). If a block is marked before that, the attempt ends.
//!
//! After a Leave it is the Primary's own replica that returns (`resync/primary_target.rs`). The steps are the same,
//! except that guests' requests wait meanwhile, and that this replica, too, records "in sync from this view on" before
//! the peer is asked.

use crate::engine::disk::attach::MetaThen;
use crate::engine::replication::session::{Phase, Session};
use crate::engine::{Action, Engine, Event, Outbox};
use crate::meta::Superblock;
use crate::protocol::Message;
use crate::types::{AddId, ReplicaId, ViewNumber};

/// An Add under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Add {
    /// The view that the Add will make.
    pub(crate) view: ViewNumber,
    stage: AddStage,
    /// `Event::AddPrepared` was sent, be it in an earlier session, so the accept may have left: only a view, or the
    /// controller's word that none will come, ends `strict` (R4).
    pub(crate) may_be_decided: bool,
}

/// Stage of an Add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddStage {
    /// This replica is recording it.
    Recording,
    /// Its flush round is requested or runs.
    Round,
    /// This Primary's own replica returns, and is recording that. An answer of the peer is to an earlier attempt.
    Returning,
    /// The peer was asked to record it.
    Asked,
    /// `Event::AddPrepared` was sent. If its session has ended since, the Add can be prepared again.
    Prepared,
}

impl Engine {
    /// Starts an Add (R19).
    pub(crate) fn begin_add(&mut self, view: ViewNumber, attempt: AddId, out: &mut Outbox) {
        self.add_attempt = attempt;
        let mirrors = self.peer_is_equal() && self.session_is_source() && self.local_usable();
        let ready = mirrors || self.own_is_whole();
        let replica = self.added_replica();
        let Some(active) = self.active.as_mut().filter(|_| ready) else {
            return self.tell_add_aborted(out);
        };
        let known = active.add.filter(|add| add.view == view);
        if known.is_some_and(|add| add.stage != AddStage::Prepared) {
            return; // The request was repeated; one answer is enough.
        }
        let session = self.session.as_ref();
        let is_prepared = session.is_some_and(|session| session.prepared == Some(view));
        if let Some(replica) = replica.filter(|_| is_prepared)
            && known.is_some()
        {
            return self.tell_add_prepared(view, replica, out);
        }
        active.add = Some(Add {
            view,
            stage: AddStage::Recording,
            may_be_decided: known.is_some_and(|add| add.may_be_decided),
        });
        // The peer must not begin later writes, under protocol A or B, before the earlier ones under C are over.
        self.turns.close();
        let change = |superblock: &mut Superblock| superblock.only_copy_in = None;
        self.record(change, MetaThen::AddBegun(view), out);
    }

    /// This replica has recorded the Add `view`. Starts its round, which includes every write admitted before `strict`
    /// became true.
    pub(crate) fn on_add_recorded(&mut self, view: ViewNumber, out: &mut Outbox) {
        if let Some(add) = self.add_at(AddStage::Recording, view) {
            add.stage = AddStage::Round;
            self.next_round.add = Some(view);
            self.want_round(out);
        }
    }

    /// Whether the voters may be deciding to count on the peer, which has recorded that in this session.
    pub(crate) fn peer_may_count(&self) -> bool {
        let add = self.active.as_ref().and_then(|active| active.add);
        let prepared = self.session.as_ref().and_then(|session| session.prepared);
        add.is_some_and(|add| add.may_be_decided && prepared == Some(add.view))
    }

    /// Whether a new session must wait for the end of an Add of the peer that an earlier session has prepared. Its hello
    /// would say that the peer does not count, and the resync that follows would make half a copy of a replica that the
    /// voters may just have named. If this disk failed then, no whole copy would be left (R4).
    pub(crate) fn awaits_add(&self) -> bool {
        let add = self.active.as_ref().and_then(|active| active.add);
        // Without this disk there is no resync.
        let awaits = add.is_some_and(|add| add.may_be_decided) && self.local_usable();
        crate::rare!("a new session waits for the end of an add (R4)", if awaits);
        awaits
    }

    /// The replica that an Add brings back: the peer's or, after a Leave, this Primary's own.
    fn added_replica(&self) -> Option<ReplicaId> {
        match self.own_in_sync() {
            true => self.session.as_ref().and_then(Session::peer_replica),
            false => self.replica_id(),
        }
    }

    /// The Add `view`, if it is at this stage.
    fn add_at(&mut self, stage: AddStage, view: ViewNumber) -> Option<&mut Add> {
        let add = self.active.as_mut()?.add.as_mut()?;
        (add.view == view && add.stage == stage).then_some(add)
    }

    /// The flush round of an Add has ended. If both sides are flushed and no block is marked, the peer is asked
    /// to record the Add.
    pub(crate) fn on_add_round(&mut self, view: ViewNumber, durable: bool, out: &mut Outbox) {
        if self.add_at(AddStage::Round, view).is_none() {
            return;
        }
        let equal = matches!(
            self.session.as_ref().map(|session| &session.phase),
            Some(Phase::MirrorSource)
        ) || self.own_is_settled();
        if durable && !equal && self.own_is_whole() && self.may_reply() {
            // Requests of before the Add were still under way. No new ones begin, so another round covers them.
            self.next_round.add = Some(view);
            return self.want_round(out);
        }
        if durable
            && equal
            && self.dirty_blocks() == 0
            // Allowed: a block that was marked meanwhile ends an attempt here, too, and the controller begins again.
            && !crate::buggify!("an add is given up and begun again")
        {
            let own_returns = !self.own_in_sync();
            if let Some(add) = self.add_at(AddStage::Round, view) {
                add.stage = match own_returns {
                    true => AddStage::Returning,
                    false => AddStage::Asked,
                };
            }
            match own_returns {
                true => self.record_own_return(view, out),
                false => self.send(Message::PrepareAdd { view }, out),
            }
        } else {
            self.abort_add(out);
        }
    }

    /// This Primary's own replica has recorded the Add: now the peer must.
    pub(crate) fn on_own_return_recorded(&mut self, view: ViewNumber, out: &mut Outbox) {
        if let Some(add) = self.add_at(AddStage::Returning, view) {
            add.stage = AddStage::Asked;
            self.send(Message::PrepareAdd { view }, out);
        }
    }

    /// Gives up the Add that is being prepared. The peer stays needed only if the accept may already have left.
    pub(crate) fn abort_add(&mut self, out: &mut Outbox) {
        let Some(active) = &mut self.active else {
            return;
        };
        let Some(add) = active.add else {
            return;
        };
        active.add = add.may_be_decided.then_some(Add {
            stage: AddStage::Prepared,
            ..add
        });
        crate::rare!(
            "an add is aborted after its accept may have left (R19)",
            if active.add.is_some()
        );
        if !add.may_be_decided {
            self.void_own_return(out);
        }
        self.forget_add_round();
        self.tell_add_aborted(out);
    }

    /// Takes the Add out of the flush round that runs or comes next. That round must not prepare a later attempt, which
    /// may be for the same view: guests may have been answered without the peer since it began.
    pub(super) fn forget_add_round(&mut self) {
        self.next_round.add = None;
        if let Some(round) = &mut self.round {
            round.add = None;
        }
    }

    pub(crate) fn on_add_ready(&mut self, view: ViewNumber, out: &mut Outbox) {
        let replica = self.added_replica();
        let add = self.active.as_mut().and_then(|active| active.add.as_mut());
        if let (Some(add), Some(replica)) = (add, replica)
            && add.view == view
            && matches!(add.stage, AddStage::Asked | AddStage::Prepared)
        {
            add.stage = AddStage::Prepared;
            add.may_be_decided = true;
            self.coarse = false;
            self.note_own_base();
            if let Some(session) = &mut self.session {
                session.prepared = Some(view);
            }
            self.tell_add_prepared(view, replica, out);
        }
    }

    fn tell_add_prepared(&self, view: ViewNumber, replica: ReplicaId, out: &mut Outbox) {
        let attempt = self.add_attempt;
        out.push(Action::Event(Event::AddPrepared {
            view,
            replica,
            attempt,
        }));
    }

    pub(super) fn tell_add_aborted(&self, out: &mut Outbox) {
        let attempt = self.add_attempt;
        out.push(Action::Event(Event::AddAborted { attempt }));
    }
}
