//! Changes the replication protocol while guests write.
//!
//! Each write is sent under the protocol in force at that moment, and keeps that protocol's guarantee. The superblocks
//! of both replicas must change in the right order, because they decide after a crash whether a takeover loses
//! acknowledged writes. They must never claim a stricter protocol than the writes in flight have.
//!
//! ```text
//! weaker:    own record ──▶ PrepareProtocol ──▶ the peer's record ──▶ ProtocolReady ──▶ new writes
//! stricter:  new writes at once ──▶ a round makes the older ones durable on both ──▶ own record,
//!            PrepareProtocol ──▶ the peer's record
//! ```
//!
//! The Secondary reports its configured protocol (`Configured`) only after its controller knows it. The stricter
//! of both sides' protocols counts, as in the handshake.
//!
//! Protocols A, B and C are DRBD's; C is the strictest. A *record* is a durable write of the superblock.
//!
//! A *flush round* flushes the local disk and, by a barrier, the peer's. A *view* is the numbered, majority-agreed
//! record of which node is Primary and which replicas are in sync. The *controller* negotiates views with the other
//! nodes. A *session* is one replication connection to the peer; it begins with a *hello* from each side.
//!
//! In the superblock, `may_be_ahead` says that this Primary may hold acknowledged writes that the peer lacks, and
//! `may_be_behind` that this Secondary may lack some. `session.agreed` is the weakest protocol that the Secondary has
//! recorded.

use super::handshake::Rule;
use super::session::{Phase, Session};
use crate::engine::disk::ops::MetaThen;
use crate::engine::{Action, CloseReason, Engine, EngineConfig, Event, Outbox};
use crate::protocol::Message;
use crate::types::{Instant, Places, ReplicationProtocol};

/// Progress of a protocol change, on the Primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Switch {
    /// No change is under way.
    #[default]
    None,
    /// The flush round with this number makes durable what was sent under the weaker protocol.
    Settling(u64),
    /// The peer was asked to record this protocol.
    Asked(ReplicationProtocol),
}

/// Whether this Primary's superblock says that only its disk may have some acknowledged writes. Until this is
/// durable, no write is answered under protocol A.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AheadRecord {
    /// The number of the newest change. The completion of an older change's superblock write is ignored.
    change: u64,
    durable: bool,
}

impl AheadRecord {
    /// Notes that the superblock is being changed, and returns the number of the change. `durable` may be true at
    /// once if everything that relies on the change waits for that write.
    pub(crate) fn change(&mut self, durable: bool) -> u64 {
        self.change += 1;
        self.durable = durable;
        self.change
    }

    pub(crate) fn on_recorded(&mut self, change: u64) {
        crate::rare!("a record of being ahead ends after the next one began", if self.change != change);
        if self.change == change {
            self.durable = true;
        }
    }
}

impl Engine {
    /// The configured protocol has changed, and the controller knows it.
    pub(crate) fn set_protocol(&mut self, protocol: ReplicationProtocol, out: &mut Outbox) {
        self.config.protocol = protocol;
        self.peer.restart_switch();
        out.push(Action::Event(Event::Changed));
    }

    /// The protocol for a write submitted now, if the peer is equal and counts.
    pub(crate) fn protocol_of(&self, session: &Session) -> ReplicationProtocol {
        let protocol = session
            .agreed
            .stricter(wanted_protocol(&self.config, session));
        // Protocol A needs both records to be durable; until then C applies. Any completion from the peer's disk
        // (`disk_seen` is not zero) proves the peer's record, which precedes all its writes.
        let recorded = session.disk_seen != Instant::ZERO && self.ahead_record.durable;
        match protocol {
            ReplicationProtocol::A if !recorded => ReplicationProtocol::C,
            protocol => protocol,
        }
    }

    /// The weakest protocol under which writes were acknowledged that the peer may still lack.
    pub(crate) fn protocol_in_force(&self) -> ReplicationProtocol {
        let session = self.peer.session.as_ref();
        let replicating = session.filter(|it| !matches!(it.phase, Phase::Greeting | Phase::Idle));
        let record = self.disk.superblock();
        match replicating {
            // A Primary without a disk writes to the only disk there is.
            Some(session) if session.rule == Some(Rule::PrimaryDiskless) => ReplicationProtocol::C,
            Some(session) => session.agreed,
            None if record.is_some_and(|it| it.may_be_behind) => ReplicationProtocol::A,
            None => self.acknowledged_under(),
        }
    }

    /// Runs after the engine's inputs, and starts whichever step of a protocol change is due.
    pub(crate) fn pump_switch(&mut self, out: &mut Outbox) {
        if !self.authority.is_active() {
            self.send_configured(out);
        } else if self.may_switch() {
            self.begin_switch(out);
        } else {
            self.clear_ahead_record_if_alone(out);
        }
    }

    /// Secondary: reports a changed configuration to the Primary.
    fn send_configured(&mut self, out: &mut Outbox) {
        let (protocol, unmaps) = (self.config.protocol, self.disk_hints());
        let Some(session) = &mut self.peer.session else {
            return;
        };
        let replica = matches!(
            session.phase,
            Phase::MirrorTarget | Phase::SyncTarget(_) | Phase::ForwardTarget
        );
        if replica && session.reported != (protocol, unmaps) {
            session.reported = (protocol, unmaps);
            self.peer
                .send(Message::Configured { protocol, unmaps }, out);
        }
    }

    /// Whether a change may begin: both disks have everything, the view counts on both, and no change is under way.
    fn may_switch(&self) -> bool {
        let idle = |session: &Session| {
            matches!(session.phase, Phase::MirrorSource)
                && !session.stranger
                && session.switch == Switch::None
        };
        let serving = self.authority.is_serving();
        serving
            && self.authority.peer_in_sync()
            && self.local_usable()
            && self.peer.session.as_ref().is_some_and(idle)
    }

    /// Starts a change if the configured protocol differs from the recorded one. For a weaker protocol the peer is
    /// asked at once, but for A only after `may_be_ahead` is durable here. For a stricter one a flush round comes
    /// first.
    fn begin_switch(&mut self, out: &mut Outbox) {
        let Some(session) = &self.peer.session else {
            return;
        };
        let (wanted, agreed) = (wanted_protocol(&self.config, session), session.agreed);
        let ahead = self.disk.may_be_ahead();
        if wanted == ReplicationProtocol::A && !ahead {
            // Sets `may_be_ahead`.
            self.record_ahead(true, out);
        }
        let weaker = wanted.stricter(agreed) != wanted;
        if weaker && (wanted != ReplicationProtocol::A || self.ahead_record.durable) {
            self.ask_for_protocol(wanted, out);
        } else if !weaker && (wanted != agreed || (ahead && wanted != ReplicationProtocol::A)) {
            let number = self.rounds.queue_switch();
            if let Some(session) = &mut self.peer.session {
                session.switch = Switch::Settling(number);
            }

            self.want_round(out);
        }
    }

    /// The flush round for a change to a stricter protocol has ended.
    pub(crate) fn on_switch_round(&mut self, number: u64, durable: bool, out: &mut Outbox) {
        let Some(session) = &mut self.peer.session else {
            return;
        };
        if session.switch != Switch::Settling(number) {
            return;
        }
        crate::rare!("the round for a stricter protocol fails", if !durable);
        session.switch = Switch::None;
        if !durable || !self.may_switch() {
            return;
        }
        let Some(session) = &self.peer.session else {
            return;
        };
        let (wanted, agreed) = (wanted_protocol(&self.config, session), session.agreed);
        if self.disk.may_be_ahead() && wanted != ReplicationProtocol::A {
            self.record_ahead(false, out);
        }
        if wanted != agreed {
            self.ask_for_protocol(wanted, out);
        }
    }

    /// Asks the peer to record `protocol`. The peer's superblock may say so at any moment from now on, so no write is
    /// sent under a weaker protocol until the peer has confirmed a later change.
    fn ask_for_protocol(&mut self, protocol: ReplicationProtocol, out: &mut Outbox) {
        if let Some(session) = &mut self.peer.session {
            session.agreed = session.agreed.stricter(protocol);
            session.switch = Switch::Asked(protocol);
        }
        self.peer.send(Message::PrepareProtocol { protocol }, out);
        out.push(Action::Event(Event::Changed));
    }

    /// Clears the record that only this disk may have some writes, once the view does without the peer.
    fn clear_ahead_record_if_alone(&mut self, out: &mut Outbox) {
        let alone = !self.strict();
        if alone && self.config.protocol != ReplicationProtocol::A && self.disk.may_be_ahead() {
            self.record_ahead(false, out);
        }
    }

    /// Writes `ahead` as the superblock's `may_be_ahead`. Protocol A is off until a `true` is durable.
    fn record_ahead(&mut self, ahead: bool, out: &mut Outbox) {
        let change = self.ahead_record.change(false);
        self.disk.record(
            self.now,
            |superblock| superblock.may_be_ahead = ahead,
            if ahead {
                MetaThen::AheadRecorded(change)
            } else {
                MetaThen::Nothing
            },
            out,
        );
    }

    // --- Messages --------------------------------------------------------------------------

    /// Primary: the Secondary reports its configured protocol, and the volumes whose disks support discard.
    pub(super) fn on_configured(&mut self, protocol: ReplicationProtocol, unmaps: Places) {
        self.guests.set_peer_unmaps(unmaps);
        let session = self.peer.session.as_mut();
        if let Some(peer) = session.and_then(|session| session.hello_received.as_mut())
            && peer.protocol != protocol
        {
            peer.protocol = protocol;
            self.peer.restart_switch();
        }
    }

    /// Secondary: records in the superblock under which protocol this replica receives writes from now on.
    /// `ProtocolReady` is sent once that is durable.
    pub(super) fn on_prepare_protocol(&mut self, protocol: ReplicationProtocol, out: &mut Outbox) {
        let Some(session) = &mut self.peer.session else {
            return;
        };
        if !matches!(session.phase, Phase::MirrorTarget) {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        session.agreed = protocol;
        let id = session.id;
        let (boot_id, behind) = (
            self.peer.volatile_scope_id(&self.config),
            self.peer.receives_under_protocol_a(),
        );
        // A stale `boot_id` shows that unflushed writes were lost in an earlier boot. It must stay while they are
        // missing.
        let whole = self.disk.has_unflushed_writes_intact();
        self.disk.record(
            self.now,
            |superblock| {
                if whole {
                    superblock.boot_id = boot_id;
                }
                superblock.may_be_behind = behind;
            },
            MetaThen::ProtocolRecorded(protocol, id),
            out,
        );
        out.push(Action::Event(Event::Changed));
    }

    /// Primary: the Secondary has recorded `protocol`, so writes may be sent under it.
    pub(super) fn on_protocol_ready(&mut self, protocol: ReplicationProtocol, out: &mut Outbox) {
        let Some(session) = &mut self.peer.session else {
            return;
        };
        if session.switch != Switch::Asked(protocol) {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        crate::rare!("a disk fails during a change of the protocol", if session.is_forwarding());
        session.switch = Switch::None;
        // If this disk has failed meanwhile, protocol C counts.
        if !session.is_forwarding() {
            session.agreed = protocol;
        }
        out.push(Action::Event(Event::Changed));
    }
}

/// The stricter of the protocols that both sides are configured with now.
fn wanted_protocol(config: &EngineConfig, session: &Session) -> ReplicationProtocol {
    let peer = session.hello_received.as_ref();
    peer.map_or(ReplicationProtocol::C, |it| {
        config.protocol.stricter(it.protocol)
    })
}
