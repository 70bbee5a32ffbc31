//! The gate: decides whether this node may serve guests now.
//!
//! It is checked when a request is admitted and again before the answer, so that a node that has lost its right to
//! serve never answers, and only one node acts as Primary (R2 in docs/dev/rules.md). No clock is read here: the time is
//! that of the engine's current input.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. An
//! *activation* is a node's right to serve guests, from a view that it has committed until it steps down or restarts. A
//! Primary is *strict* while the peer may be listed as in sync: it then needs the peer's acknowledgements, and a
//! *lease*, the peer's promise not to take over before a given time. The peer is *equal* if it holds the same data,
//! apart from writes in flight. A *Leave* is the view change that drops the Primary's own replica, so that it serves
//! from the peer's disk. To *quiesce* is to hold new requests and make all acknowledged writes durable before a
//! handover. A *turn* is a group of writes that the peer may run in parallel under protocols A and B.

use crate::engine::{Engine, HeldReason};
use crate::types::ReplicationProtocol;

/// Why a request is not admitted now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closed {
    /// This node is not Primary: the guest must go elsewhere.
    NotPrimary,
    /// This node is Primary, but the request must wait.
    Held(HeldReason),
    /// This node is Primary, but too much is in flight: the request waits until some of that has ended.
    Busy,
}

impl Engine {
    /// Whether every write needs the peer, and every answer a lease (R2, R4).
    pub(crate) fn strict(&self) -> bool {
        self.authority.needs_peer()
    }

    /// Whether the lease is valid now, or none is needed.
    pub(super) fn lease_holds(&self) -> bool {
        !self.strict() || self.now < self.authority.lease_end()
    }

    /// The gate before an answer: whether guests are served and the lease is valid.
    pub(crate) fn may_reply(&self) -> bool {
        self.authority.is_serving() && self.lease_holds()
    }

    /// The gate at admission: whether a request may begin now, or why not.
    pub(crate) fn may_admit(&self) -> Result<(), Closed> {
        if !self.authority.is_active() {
            return Err(Closed::NotPrimary);
        }
        // Requests wait during a handover, until an activation is complete, and while this Primary's own resynced
        // replica is being listed as in sync again.
        if self.quiesce.holds_guests()
            || !self.authority.is_serving()
            || self.authority.is_adding_own_replica()
        {
            return Err(Closed::Held(HeldReason::Quiesce));
        }
        if !self.lease_holds() {
            return Err(Closed::Held(HeldReason::Lease));
        }
        if self.strict() && !self.peer.is_equal() {
            return Err(Closed::Held(HeldReason::Peer));
        }
        // There is no local disk, and the peer does not serve this Primary's I/O from its own.
        if !self.local_usable() && !self.peer.is_forwarding() {
            return Err(Closed::Held(HeldReason::NoData));
        }
        if self.leaving() {
            return Err(Closed::Held(HeldReason::NoData));
        }
        let full = self.guests.is_full() || self.write_log.is_full() || self.is_many_turns_ahead();
        if full {
            return Err(Closed::Busy);
        }
        Ok(())
    }

    /// Whether the peer has too many turns to do. Under protocol A the configured limits of the lag apply instead.
    fn is_many_turns_ahead(&self) -> bool {
        self.write_log.owes_many_turns() && self.protocol_now() != ReplicationProtocol::A
    }

    /// Why guests' requests are held, for `status`; `None` if they are not.
    pub fn held_reason(&self) -> Option<HeldReason> {
        match self.may_admit() {
            Err(Closed::Held(reason)) => Some(reason),
            Ok(()) | Err(_) if self.disk.is_silent() => Some(HeldReason::Disk),
            Ok(()) | Err(Closed::Busy) if self.guests.is_suspended() => Some(HeldReason::User),
            Ok(()) | Err(Closed::NotPrimary | Closed::Busy) => None,
        }
    }

    /// Whether the local replica can serve reads and take writes. One attached after the Leave does not belong to
    /// this view, even if it holds everything (promise 3).
    pub(crate) fn local_usable(&self) -> bool {
        self.disk.is_attached() && (!self.authority.is_active() || self.authority.own_in_sync())
    }

    /// Whether the local disk failed in this activation and the Leave is not committed yet.
    pub(crate) fn leaving(&self) -> bool {
        self.authority.own_in_sync() && !self.local_usable()
    }
}
