//! Online verify on the Secondary: sends digests of its blocks to the Primary.
//!
//! The Primary announces the start and end of a verify with `VerifyState`, and sends a `VerifyRequest` for each range.
//! This node reads the range, and answers with `VerifyDigests`. A *session* is one connection between the nodes.
//!
//! A range requested "in turn" takes a range lock, so it is read after every write that arrived before the request. Any
//! other is read at once, beside writes under way, so its digests can only prove that blocks are equal.

use core::time::Duration;

use super::Verify;
use super::digest::digests;
use super::read_timeout::COMPARING_OPS_MAX;
use crate::engine::disk::ops::DiskOp;
use crate::engine::replication::session::Phase;
use crate::engine::request::overlap::{Access, LockOwner, Ticket};
use crate::engine::{Action, CloseReason, DiskCommand, Engine, Event, Outbox};
use crate::protocol::{Message, WriteId};
use crate::types::slab::Key;
use crate::types::{BlockRange, DiskError, Instant, Payload, SessionId};

/// A range whose digests the Primary requested.
#[derive(Clone, Debug)]
pub(crate) struct Digesting {
    session: SessionId,
    id: WriteId,
    range: BlockRange,
    /// Lock of a range that is read in turn.
    ticket: Option<Ticket>,
    /// When the read began; `None` while the range waits for its lock.
    began: Option<Instant>,
}

impl Engine {
    /// A verify has begun (`running`) or ended on the Primary. `same`: it has proved that replicas which were only
    /// assumed equal (`--assume-clean`) are equal, which this side records, too.
    pub(crate) fn on_verify_state(&mut self, running: bool, same: bool, out: &mut Outbox) {
        self.peer.note_verify_state(running);
        self.verify.begun += u64::from(running);
        if let Some(holes) = self.peer.holes_mut().filter(|_| running) {
            holes.begin_verify(self.now);
        }
        if same {
            self.disk.record_equal(self.now, out);
        }
        out.push(Action::Event(Event::Changed));
    }

    pub(crate) fn on_verify_request(
        &mut self,
        id: WriteId,
        range: BlockRange,
        in_turn: bool,
        out: &mut Outbox,
    ) {
        let fits = !range.is_empty()
            && range.count().0 <= Self::VERIFY_BLOCKS_MAX
            && range.end().0 <= self.disk.replica_blocks().0;
        let Some(session) = self.peer.session() else {
            return;
        };
        // Only a Secondary that has all data, and is not in a resync, can be verified.
        let whole = matches!(session.phase, Phase::MirrorTarget);
        if !fits || !whole || self.verify.digesting.len() >= Self::DIGESTS_MAX {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        let key = self.verify.digesting.insert(Digesting {
            session: session.id,
            id,
            range,
            ticket: None,
            began: None,
        });
        let held = if in_turn {
            let owner = LockOwner::Digests(key);
            let (ticket, held) = self.locks.acquire(range, Access::Shared, owner);
            if let Some(digesting) = self.verify.digesting.get_mut(key) {
                digesting.ticket = Some(ticket);
            }
            held
        } else {
            true
        };
        if held {
            self.on_digests_locked(key, out);
        }
    }

    pub(crate) fn on_digests_locked(&mut self, key: Key, out: &mut Outbox) {
        let Some(digesting) = self.verify.digesting.get_mut(key) else {
            return;
        };
        digesting.began = Some(self.now);
        let range = digesting.range;
        if self.disk.ops().comparing_ops() >= COMPARING_OPS_MAX {
            // A disk that answers none of these reads does not get ever more of them.
            return self.on_digest_read(key, Err(DiskError::Timeout), out);
        }
        self.submit_io(DiskOp::DigestRead(key), DiskCommand::Read(range), out);
    }

    pub(crate) fn on_digest_read(
        &mut self,
        key: Key,
        result: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(digesting) = self.verify.digesting.remove(key) else {
            return;
        };
        if self.peer.session_id() == Some(digesting.session) {
            let digest_key = self.peer.digest_key(&self.config);
            let (id, range) = (digesting.id, digesting.range);
            let digests = result.map(|data| digests(&data, &digest_key));
            let digests = digests.map_err(Into::into);
            self.peer
                .send(Message::VerifyDigests { id, range, digests }, out);
        }
        if let Some(ticket) = digesting.ticket {
            self.release_lock(ticket, out);
        }
    }

    /// Answers with a timeout for each range whose read began at least `timeout` ago.
    pub(super) fn give_up_digest_reads(&mut self, timeout: Duration, out: &mut Outbox) {
        let is_late = |it: &Digesting| it.began.is_some_and(|at| self.now.since(at) >= timeout);
        let late: Vec<Key> = (self.verify.digesting.iter())
            .filter_map(|(key, it)| is_late(it).then_some(key))
            .collect();
        for key in late {
            self.on_digest_read(key, Err(DiskError::Timeout), out);
        }
    }

    /// Forgets all requests for digests, because the session has ended. Their reads end by themselves.
    pub(crate) fn drop_digests(&mut self, out: &mut Outbox) {
        let gone = self.verify.digesting.remove_where(|_| true);
        self.release_locks(gone.into_iter().filter_map(|it| it.ticket), out);
    }
}

impl Verify {
    pub(super) fn oldest_digest_read(&self) -> Option<Instant> {
        self.digesting.iter().filter_map(|(_, it)| it.began).min()
    }
}
