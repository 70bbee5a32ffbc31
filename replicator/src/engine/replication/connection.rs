//! Runs the *session*, the replication connection to the peer: its handshake, the dispatch of its messages, its
//! timeouts, and its end.
//!
//! Each side *greets* with a hello that describes its role and replica (its *claim*). From both hellos,
//! `handshake::decide` derives whether the nodes mirror, resync or stay idle. A node that changes its role closes the
//! session, so that decision never becomes stale (R3, R21). The hello waits while a disk operation of an earlier
//! session or activation is under way, since that could overwrite newer data (R14).
//!
//! The peer *owes* the answers to writes, barriers and reads that it was sent (its *debts*). A session ends if the peer
//! is silent, owes an answer for too long, or the link carries only a trickle. All writes that the peer may lack are
//! then marked in the bitmap.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The
//! *controller* negotiates views with the other nodes. An *activation* is a node's right to serve guests, from a view
//! that it has committed until it steps down or restarts. A Primary is *strict* while the peer may be listed as in
//! sync: it then needs the peer's acknowledgements, and a *lease*, the peer's promise not to take over before a given
//! time. An *Add* is the view change that lists a replica as in sync. A *Remove* is the view change that drops the peer
//! from the in-sync replicas. A *Leave* is the view change that drops the Primary's own replica, so that it serves from
//! the peer's disk. Numbered rules and promises are in docs/dev/rules.md.
//!
//! The peer is *equal* if it holds the same data, apart from writes in flight. A Primary without a usable disk
//! *forwards* its I/O to the peer. A *lineage* is a data generation; different ones mean a split brain. The
//! *incarnation* is a random id of a process. To *drain* is to wait for all disk operations before a takeover.

use core::time::Duration;

use super::handshake;
use super::handshake::{Rule, SyncDecision};
use super::session::{Phase, Session};
use crate::engine::disk::AttachState;
use crate::engine::resize::volumes::{awaits_view_of, means_same_volumes, resource_id_for_peer};
use crate::engine::role::split_brain::{
    hello_shows_split_brain, known_view, was_forced_apart_from,
};
use crate::engine::{Action, CloseReason, Engine, Event, Outbox, VerifyEnd};
use crate::protocol::{Hello, Message, ReplicaClaim, SessionRefusal};
use crate::types::time::earliest;
use crate::types::{InSync, Instant, ReplicationProtocol, SessionId, View};

impl Engine {
    /// Begins a session on a new connection, which replaces any earlier one.
    pub(crate) fn handle_link_up(&mut self, id: SessionId, version: u16, out: &mut Outbox) {
        self.end_session(CloseReason::Replaced, out);
        if !self.may_connect() {
            out.push(Action::CloseLink {
                session: id,
                reason: CloseReason::Ordered,
            });
            return;
        }
        self.peer.session = Some(Session::new(id, version, self.now));
        self.peer.link_health.begin_session();
        self.disk.begin_era();
        out.push(Action::Event(Event::Changed));
        self.pump_greeting(out);
    }

    /// Whether this side accepts a session at all.
    fn may_connect(&self) -> bool {
        self.peer.connect_wanted && !self.authority.is_draining()
    }

    /// Sends this side's hello as soon as no earlier operation can reach the disk any more (R14), the state of the
    /// replica is settled, and it is known whether the view counts on the peer (R4).
    pub(crate) fn pump_greeting(&mut self, out: &mut Outbox) {
        let waiting = self
            .peer
            .session
            .as_ref()
            .is_some_and(|s| s.hello_sent.is_none());
        // The hello also waits for a snapshot that must precede a resync, for the vote on an Add that an earlier
        // session prepared, and for the back-off after repeated link failures.
        if !waiting
            || !self.is_drained()
            || !self.role_and_disk_are_settled()
            || self.target_snapshot.is_awaited()
            || self.awaits_add()
            || self.greeting_delayed_until().is_some()
        {
            return;
        }
        let hello = Box::new(self.hello());
        self.peer.send(Message::Hello(hello.clone()), out);
        if let Some(session) = &mut self.peer.session {
            session.reported = (hello.protocol, hello.unmaps);
            session.hello_sent = Some(hello);
        }
        self.end_greeting(out);
    }

    /// Until when a Primary does not greet over a stalled link. It does not wait if it may need the peer's disk.
    fn greeting_delayed_until(&self) -> Option<Instant> {
        let until = self.peer.link_health.retry_at(self.strict())?;
        let serves_from_own = self.authority.own_in_sync()
            && self.local_usable()
            && !self.disk.is_doubtful(self.now, &self.config);
        (serves_from_own && self.now < until).then_some(until)
    }

    /// Whether no operation from before this connection can still reach the disk (R14). A Primary that serves alone
    /// always has operations of its guests under way: newer ones are tracked and locked as usual, so only those from
    /// before the connection count. Any other node waits until nothing is under way; if it is Primary, its guests are
    /// held and submit nothing. A Primary that serves from the peer's disk does not wait for its own, which the session
    /// does not use.
    fn is_drained(&self) -> bool {
        if self.authority.is_active() && !self.strict() {
            !self.disk.ops().has_old()
        } else {
            (self.disk.is_quiet() || self.serves_without_own_disk()) && self.secondary.is_empty()
        }
    }

    fn role_and_disk_are_settled(&self) -> bool {
        let changes = matches!(
            self.disk.state(),
            AttachState::Attaching | AttachState::Detaching
        );
        (!changes || self.serves_without_own_disk()) && !self.authority.is_starting()
    }

    /// Ends the session with a peer that acts as Primary, if the newer `view` names another Primary, or says that an
    /// operator has stopped the resource (`held`).
    pub(crate) fn leave_superseded(&mut self, view: &View, out: &mut Outbox) {
        let superseded = self
            .peer
            .hello()
            .is_some_and(|peer| peer.active.is_some() && (view.primary != peer.node || view.held));
        if superseded {
            self.end_session(CloseReason::RoleChanged, out);
        }
    }

    pub(super) fn hello(&self) -> Hello {
        let replica = self.claim();
        let mut in_sync = self
            .authority
            .view()
            .map(|view| view.in_sync)
            .unwrap_or_default();
        if replica.is_none() && self.write_log.ahead_lost() {
            // Acknowledged writes that only the failed disk has cannot be served from the peer. The peer must not count
            // itself as whole either: it would serve without them, and nobody would know.
            in_sync = InSync::only(self.config.node);
        }
        Hello {
            node: self.config.node,
            resource: resource_id_for_peer(&self.config, &self.authority, &self.disk),
            volume: self.config.volume,
            replica,
            view: known_view(&self.authority, &self.disk),
            in_sync,
            active: self.authority.active_view().map(|view| view.number),
            seal: self.authority.seal(),
            boot_id: self.config.boot_id,
            incarnation: self.config.incarnation,
            protocol: self.acknowledged_under(),
            defers_resync: self.leaves_behind() || self.lets_others_first(),
            unmaps: self.disk_hints(),
        }
    }

    /// The protocol that counts for what this node has acknowledged. After a restart with another protocol, the
    /// peer may still lack writes that an earlier activation acknowledged under A.
    pub(super) fn acknowledged_under(&self) -> ReplicationProtocol {
        let record = self.disk.superblock();
        if self.authority.is_active() && record.is_some_and(|it| it.may_be_ahead) {
            ReplicationProtocol::A
        } else {
            self.config.protocol
        }
    }

    pub(crate) fn handle_received(&mut self, id: SessionId, message: Message, out: &mut Outbox) {
        let Some(session) = &mut self.peer.session else {
            return;
        };
        if session.id != id {
            return;
        }
        session.last_received = self.now;
        if self.peer.refused.is_some()
            && !matches!(message, Message::Hello(_) | Message::Refused(_))
        {
            // The peer goes on with the session, so it did not refuse.
            self.peer.refused = None;
            out.push(Action::Event(Event::Changed));
        }
        match message {
            Message::Ping => self.peer.send(Message::Pong, out),
            Message::Pong => self.on_pong(out),
            Message::Goodbye => {
                self.request_peer_removal(out);
                self.end_session(CloseReason::Ordered, out);
            }
            Message::Refused(refusal) => self.on_refused(refusal, out),
            Message::Hello(hello) => self.on_hello(hello, out),
            // A superblock write on which the session depends is in flight. Messages wait in order until it is durable.
            message if self.peer.recording => {
                if session.deferred.len() < Self::DEFERRED_MAX {
                    session.deferred.push_back(message);
                } else {
                    self.end_session(CloseReason::Protocol, out);
                }
            }
            message => self.on_message(message, out),
        }
    }

    fn on_pong(&mut self, out: &mut Outbox) {
        let Some(session) = &mut self.peer.session else {
            return;
        };
        let Some(sent) = session.pinged.take() else {
            return;
        };
        let rtt = self.now.since(sent);
        (session.rtt, session.last_pong) = (Some(rtt), self.now);
        let (timeout, guests_wait) = (self.config.timeout, self.guests_wait_for_link());
        let link = &mut self.peer.link_health;
        if link.note_pong(self.now, rtt, timeout, guests_wait) {
            self.ping(out);
        }
    }

    /// How long the oldest write has waited, if guests wait for what is on the link.
    fn guests_wait_for_link(&self) -> Option<Duration> {
        let oldest = || self.guests.oldest_write().unwrap_or(self.now);
        self.watches_rate().then(|| self.now.since(oldest()))
    }

    /// Sends a ping that measures the link, unless one is unanswered.
    fn ping(&mut self, out: &mut Outbox) {
        if !self.peer.awaits_pong() {
            self.peer.link_health.note_ping(self.now);
            self.peer.ping(self.now, out);
        }
    }

    fn on_hello(&mut self, hello: Box<Hello>, out: &mut Outbox) {
        let Some(session) = &mut self.peer.session else {
            return;
        };
        if session.hello_received.is_some() {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        self.guests.set_peer_unmaps(hello.unmaps);
        let incarnation = hello.incarnation;
        session.hello_received = Some(hello);
        // While guests wait for the peer, one that crashes in each session is as bad as a stalled link.
        if !self.strict() {
            self.peer.link_health.note_incarnation(incarnation);
        }
        self.end_greeting(out);
    }

    fn on_refused(&mut self, refusal: SessionRefusal, out: &mut Outbox) {
        self.peer.refused = Some(refusal);
        out.push(Action::Event(Event::Refused(refusal)));
        self.end_session(CloseReason::Refused(refusal), out);
    }

    /// Decides what this side does in the session, once both hellos are known, and begins it.
    pub(crate) fn end_greeting(&mut self, out: &mut Outbox) {
        let Some(session) = &self.peer.session else {
            return;
        };
        let (Some(own), Some(peer)) = (&session.hello_sent, &session.hello_received) else {
            return;
        };
        // The peer is a diskless Primary with a newer view, without which its volumes cannot be compared with those
        // here. Close instead of refusing: the nodes then reconnect by themselves, while a refusal needs an operator.
        if awaits_view_of(&self.config, own, peer) {
            return self.end_session(CloseReason::RoleChanged, out);
        }
        let (mut decision, mut rule) = match means_same_volumes(&self.config, own, peer) {
            true => handshake::decide(own, peer),
            false => (SyncDecision::Refuse(SessionRefusal::Foreign), Rule::Foreign),
        };
        // A diskless Primary's hello has no lineage. But its view shows whether this replica was promoted by force
        // since, which is a split brain.
        if decision == SyncDecision::ForwardTarget && was_forced_apart_from(&self.disk, peer) {
            (decision, rule) = (
                SyncDecision::Refuse(SessionRefusal::Diverged),
                Rule::Diverged,
            );
        }
        let is_refused = matches!(decision, SyncDecision::Refuse(_));
        // The peer serves in a view that contradicts what this node has recorded: a split brain that the lineages do
        // not show. This replica gets a lineage of its own below, so that no resync overwrites it.
        let has_other_history =
            !is_refused && hello_shows_split_brain(&self.config, &self.authority, &self.disk, peer);
        if has_other_history {
            (decision, rule) = (
                SyncDecision::Refuse(SessionRefusal::Diverged),
                Rule::Diverged,
            );
        }
        // The stricter of both, since only one side may have the new configuration yet.
        let agreed = own.protocol.stricter(peer.protocol);
        // An earlier refusal is cleared only if both sides use the same resource id. Otherwise the peer may still
        // refuse.
        let same_name = own.resource == peer.resource;
        let Some(session) = &mut self.peer.session else {
            return;
        };
        session.rule = Some(rule);
        session.agreed = agreed;
        if let SyncDecision::Refuse(refusal) = decision {
            self.peer.send(Message::Refused(refusal), out);
            self.on_refused(refusal, out);
            if has_other_history {
                self.take_own_lineage(out);
            }
            return;
        }
        self.peer.refused = self.peer.refused.filter(|_| !same_name);
        let peer_replica = session.peer_replica();
        // A resync that has waited for its turn begins in the same session.
        if matches!(session.phase, Phase::Greeting) {
            out.push(Action::Event(Event::Connected { peer_replica }));
        }
        out.push(Action::Event(Event::Changed));
        let mirror = matches!(
            decision,
            SyncDecision::MirrorSource | SyncDecision::MirrorTarget
        );
        if mirror && self.disk.dirty_blocks() > 0 {
            // Blocks were marked after the hello was sent, so the decision does not hold.
            self.end_session(CloseReason::DiskChanged, out);
            return;
        }
        self.apply_sync_decision(decision, rule, out);
    }

    /// Begins this side's part in the session.
    fn apply_sync_decision(&mut self, decision: SyncDecision, rule: Rule, out: &mut Outbox) {
        self.begin_resync_control(out);
        match decision {
            SyncDecision::Refuse(_) => unreachable!("a refused session has ended"),
            SyncDecision::Idle => {
                self.report_lost_writes(rule, out);
                self.report_unprepared(rule, out);
                // A resync would make the peer inconsistent, so the controller must first drop it from the in-sync
                // replicas.
                if self.peer.waits_for_remove() && self.authority.is_active() {
                    out.push(Action::Event(Event::PeerBehind));
                }
                self.enter(Phase::Idle, out);
                // A resync that waited for those of other resources may have been released since the hello was sent.
                self.begin_resync_if_released(out);
            }
            SyncDecision::MirrorSource => self.enter(Phase::MirrorSource, out),
            SyncDecision::MirrorTarget => {
                self.enter(Phase::MirrorTarget, out);
                self.record_whole(out);
            }
            // The peer has another replica than the view names, so it must not serve for this Primary.
            SyncDecision::ForwardSource if !self.peer_replica_matches_view() => {
                self.enter(Phase::Idle, out)
            }
            SyncDecision::ForwardSource => {
                // The peer's disk may have changed between the sessions, so a resync of this Primary's own disk starts
                // over.
                if !self.missed.check_peer(&self.peer) {
                    self.copy_all_again();
                }
                self.enter(Phase::ForwardSource, out);
            }
            SyncDecision::ForwardTarget => {
                self.enter(Phase::ForwardTarget, out);
                self.record_whole(out);
            }
            SyncDecision::SyncSource(sync) => self.begin_source(sync, out),
            SyncDecision::SyncTarget(sync) if self.needs_snapshot(sync) => {
                self.ask_for_snapshot(sync, out);
            }
            SyncDecision::SyncTarget(sync) => self.begin_target(sync, out),
        }
    }

    pub(crate) fn enter(&mut self, phase: Phase, out: &mut Outbox) {
        if let Some(session) = &mut self.peer.session {
            session.phase = phase;
        }
        out.push(Action::Event(Event::Changed));
        if self.peer.is_forwarding() {
            self.resend_forwarded(out);
        } else if self.peer.is_equal() {
            self.guests.complete_legs_after_resync(&mut self.write_log);
        }
    }

    /// Reports that a Primary without a disk has met the replica that its view counts on, and that this replica
    /// lacks acknowledged writes.
    fn report_lost_writes(&mut self, rule: Rule, out: &mut Outbox) {
        let lost = self
            .peer
            .claim()
            .filter(|claim| !claim.blank && !claim.inconsistent)
            .is_some_and(|claim| claim.lost_volatile || self.write_log.ahead_lost());
        let diskless = rule == Rule::PrimaryDiskless && self.authority.is_active();
        if diskless && lost && self.peer_replica_matches_view() && self.authority.peer_in_sync() {
            out.push(Action::Event(Event::PeerLostWrites));
        }
    }

    /// Reports that the local disk has failed while the peer, which the view counts on too, says itself that it
    /// is not whole. No Leave can hand over to such a peer, and the local disk may recover.
    fn report_unprepared(&mut self, rule: Rule, out: &mut Outbox) {
        let partial = self
            .peer
            .claim()
            .is_some_and(|claim| claim.blank || claim.inconsistent);
        if rule == Rule::PrimaryDiskless
            && self.leaving()
            && partial
            && self.authority.peer_in_sync()
        {
            out.push(Action::Event(Event::PeerUnprepared));
        }
    }

    /// Whether the peer's replica is the one that the view counts on. Also true if the view does not say which
    /// one that is.
    pub(crate) fn peer_replica_matches_view(&self) -> bool {
        let peer = self.peer.session.as_ref().and_then(Session::peer_replica);
        self.authority.active_view().is_some_and(|view| {
            let recorded = view.replicas[self.config.node.peer().index()];
            recorded.is_none() || recorded == peer
        })
    }

    /// Handles a message other than a greeting, according to this side's part in the session.
    fn on_message(&mut self, message: Message, out: &mut Outbox) {
        let Some(session) = &self.peer.session else {
            return;
        };
        // `source`: this side is the Primary, and sends writes or resync data. `target`: this side receives them.
        let source = session.is_replicating() || self.peer.is_source();
        let target = session.is_replica();
        match message {
            Message::WriteAck { write, took } if source => self.on_write_ack(write, took, out),
            Message::ReceiveAck { write } if source => self.on_receive_ack(write, out),
            Message::NegAck { write, error } if source => {
                self.on_neg_ack(write, error.into(), out);
            }
            Message::BarrierAck { epoch } if source => self.on_barrier_ack(epoch, out),
            Message::ReadReply { read, range, data } if source => {
                self.peer.link_health.note_delivered(range);
                self.on_read_reply(read, range, data.map_err(Into::into), out);
            }
            Message::AddReady { view } if source => self.on_add_ready(view, out),
            Message::LeaveReady { view } if source => self.on_leave_ready(view, out),
            Message::BitmapChunk { first_block, bits } => {
                self.on_bitmap_chunk(first_block, &bits, out);
            }
            Message::BitmapEnd => self.on_bitmap_end(out),
            Message::ResyncReady if source => {
                self.peer.record_peer_progress(self.now);
                self.on_resync_ready(out);
            }
            Message::ResyncRequest { id, range, digests } if source => {
                self.peer.record_peer_progress(self.now);
                self.on_resync_request(id, range, digests, out);
            }
            Message::ResyncAck { id, range } if source => {
                self.peer.record_peer_progress(self.now);
                self.peer.link_health.note_delivered(range);
                self.on_resync_ack(id, range, out);
            }
            Message::Data {
                write,
                range,
                kind,
                terms,
            } if target => {
                self.on_data(write, range, kind, terms, out);
            }
            Message::Barrier { epoch } if target => self.on_barrier(epoch, out),
            Message::ReadRequest { read, range } if target => {
                self.on_read_request(read, range, out);
            }
            Message::ResyncData {
                id,
                range,
                reply,
                last,
            } if target => {
                self.peer.link_health.note_delivered(range);
                self.on_resync_data(id, range, reply, last, out);
            }
            Message::ResyncControl {
                paused,
                waits,
                rate,
            } => self.on_resync_control((paused, waits), rate, out),
            Message::ResyncAdvice { pace, latency } => {
                self.on_resync_advice(pace, latency, out);
            }
            Message::VerifyState { running, same } if target => {
                self.on_verify_state(running, same, out);
            }
            Message::VerifyRequest { id, range, in_turn } if target => {
                self.on_verify_request(id, range, in_turn, out);
            }
            Message::VerifyDigests { id, range, digests } if source => {
                self.on_verify_digests(id, range, digests.map_err(Into::into), out);
            }
            Message::HolesRequest { range } if source || target => {
                self.on_holes_request(range, out)
            }
            Message::Holes(map) => self.on_peer_holes(&map, out),
            Message::Grow { id, range, joins } if target => self.on_grow(id, range, joins, out),
            Message::Grown { id, range, result } if source => {
                self.on_peer_grown(id, range, result.map_err(Into::into), out);
            }
            Message::Configured { protocol, unmaps } if source => {
                self.on_configured(protocol, unmaps);
            }
            Message::PrepareProtocol { protocol } if target => {
                self.on_prepare_protocol(protocol, out);
            }
            Message::ProtocolReady { protocol } if source => self.on_protocol_ready(protocol, out),
            // From a Secondary, `Invalidate` asks to be removed from the view, so that it can discard its data. From a
            // Primary, it says that a verify has disproved the assumed equality of the replicas.
            Message::Invalidate if source => self.request_peer_removal(out),
            Message::Invalidate if target => self.on_equality_refuted(out),
            Message::PrepareAdd { view } if target => self.on_prepare_add(view, out),
            Message::LeaveMarks { view } if target => self.on_leave_marks(view, out),
            // The message does not fit this side's part in the session.
            _ => self.end_session(CloseReason::Protocol, out),
        }
    }

    /// Handles the deferred messages once this side's record is durable.
    pub(crate) fn pump_deferred(&mut self, out: &mut Outbox) {
        while !self.peer.recording {
            let next = self
                .peer
                .session
                .as_mut()
                .and_then(|session| session.deferred.pop_front());
            let Some(message) = next else { return };
            self.on_message(message, out);
        }
    }

    pub(crate) fn handle_link_down(&mut self, id: SessionId, out: &mut Outbox) {
        if self
            .peer
            .session
            .as_ref()
            .is_some_and(|session| session.id == id)
        {
            // `true`: the link has ended the session, not this node.
            self.record_link_outcome(true);
            self.forget_session(out);
        }
    }

    /// Records what the session that is ending has shown of the link; `lost`: the link has ended it.
    fn record_link_outcome(&mut self, lost: bool) {
        let has_pending_data = self.awaits_peer_disk()
            || self.guests.reads_from_peer()
            || self.peer.resync().is_some();
        let failed = lost && has_pending_data;
        // A session counts as stalled if it was stuck for longer than it worked, or delivered little and was stuck for
        // half the timeout. It must not reset the back-off: a link that passes a few writes in each session would make
        // guests wait for a timeout again and again.
        let stalled = |it: &Session| {
            let (worked, stalled) = it.worked_and_stalled(self.now);
            let did_little = !self.peer.link_health.has_delivered();
            failed && (stalled > worked || (did_little && stalled > self.config.timeout / 2))
        };
        if self.peer.is_proven(self.strict()) && !self.peer.session.as_ref().is_some_and(stalled) {
            self.peer.link_health.forget_failures();
        }
        if let Some(hello) = self.peer.hello().filter(|_| failed) {
            let waited = self.guests_wait_for_link().unwrap_or_default();
            let overdue = waited.saturating_sub(self.config.timeout);
            self.peer
                .link_health
                .note_failure(self.now, hello.incarnation, overdue);
        }
    }

    /// Ends the session by order. The nodes do not wait for each other, as they would after a broken link: the
    /// one that serves goes on alone, and the other one gets what it missed later.
    pub(crate) fn say_goodbye(&mut self, out: &mut Outbox) {
        let greeted = |session: &Session| !matches!(session.phase, Phase::Greeting);
        if self.peer.session.as_ref().is_some_and(greeted) {
            self.peer.send(Message::Goodbye, out);
        }
        self.request_peer_removal(out);
        self.end_session(CloseReason::Ordered, out);
    }

    /// Closes the session from this side.
    pub(crate) fn end_session(&mut self, reason: CloseReason, out: &mut Outbox) {
        let Some(session) = &self.peer.session else {
            return;
        };
        if reason == CloseReason::Protocol && self.peer.awaits_turn() {
            // An older version on the peer does not know that a target may wait, and has begun to copy.
            self.resync.stop_waiting();
        }
        out.push(Action::CloseLink {
            session: session.id,
            reason,
        });
        self.record_link_outcome(matches!(
            reason,
            CloseReason::Timeout | CloseReason::Replaced
        ));
        self.forget_session(out);
    }

    /// Forgets the session; its id is void from now on (R21). What the peer has not made durable is marked before
    /// anything is acknowledged without it.
    fn forget_session(&mut self, out: &mut Outbox) {
        let Some(session) = self.peer.session.take() else {
            return;
        };
        // A failed handshake does not count: a peer that never gets further is away all the time.
        if !matches!(session.phase, Phase::Greeting) {
            self.peer.disconnected_at = Some(self.now);
        }
        self.peer.recording = false;
        self.guests.lose_legs(&mut self.write_log);
        self.write_log.mark_unretired(&mut self.disk);
        self.rounds.lose_session();
        self.abandon_resync(session.phase, out);
        self.lose_verify(out);
        self.drop_peer_work(out);
        self.drop_digests(out);
        self.grow.lose_session(out);
        self.lose_remote_reads(session.id, out);
        self.abort_add(out);
        out.push(Action::Event(Event::Disconnected));
        out.push(Action::Event(Event::Changed));
        self.settle_round(out);
    }

    /// Sends pings, and ends the session if the peer does not answer.
    pub(crate) fn tick_session(&mut self, out: &mut Outbox) {
        let Some(session) = &self.peer.session else {
            return;
        };
        let silent = self.now.since(session.last_received);
        let stalled = self.peer_stalls_at().is_some_and(|at| at <= self.now);
        let is_lost = silent >= self.config.timeout || stalled;
        // After a pause of the process, what the peer has sent meanwhile is handled before the tick.
        if is_lost && self.is_tick {
            crate::rare!("a peer owes for too long", if silent < self.config.timeout);
            self.end_session(CloseReason::Timeout, out);
            return;
        }
        let timeout = self.config.timeout;
        if self.is_tick
            && self.watches_rate()
            && self.peer.link_health.judge_rate(self.now, timeout)
        {
            crate::rare!("a link carries only a trickle");
            self.end_session(CloseReason::Timeout, out);
            return;
        }
        if self.barrier_due_at().is_some_and(|at| at <= self.now) {
            self.want_round(out);
        }
        if silent >= timeout / 3 || self.rate_ping_at().is_some_and(|at| at <= self.now) {
            self.ping(out);
        }
    }

    /// Whether the link's throughput is monitored: guests wait for the peer, and the local disk could serve alone.
    /// Under protocol A the limits for the lag apply instead.
    fn watches_rate(&self) -> bool {
        self.awaits_peer_disk()
            && self.local_usable()
            && self.protocol_now() != ReplicationProtocol::A
    }

    /// When a ping follows data that have not been answered: it tells a slow link from a slow disk.
    fn rate_ping_at(&self) -> Option<Instant> {
        let session = self
            .peer
            .session
            .as_ref()
            .filter(|it| it.pinged.is_none())?;
        let since = session.debts_since.max(session.last_pong);
        self.watches_rate()
            .then(|| since.plus(self.config.timeout / 3))
    }

    /// Whether guests may be waiting for something that the peer has to do.
    fn peer_owes(&self) -> bool {
        let equalising = self.peer.resync().is_some_and(|sync| sync.equalise);
        self.awaits_peer_disk()
            || self.guests.reads_from_peer()
            || equalising
            || self.verify.owes_digests()
    }

    /// Whether the peer's disk has something to write or to flush for this side.
    pub(crate) fn awaits_peer_disk(&self) -> bool {
        self.write_log.owes_acks() || self.rounds.owes_barrier()
    }

    /// Whether the peer owes nothing but digests.
    pub(crate) fn owes_only_digests(&self) -> bool {
        !self.awaits_peer_disk() && !self.guests.has_remote_reads()
    }

    /// Called before something is requested from the peer. If the peer owed nothing so far, its time starts now.
    pub(crate) fn note_request_to_peer(&mut self) {
        if !self.peer_owes() {
            self.peer.record_peer_progress(self.now);
        }
        if !self.awaits_peer_disk() {
            self.peer.note_peer_answered_all(self.now);
        }
    }

    /// When [`Self::tick_session`] has to run next, or a delayed hello may be sent.
    pub(crate) fn session_deadline(&self) -> Option<Instant> {
        let session = self.peer.session.as_ref()?;
        let timeout = self.config.timeout;
        let silence = match session.pinged {
            Some(_) => session.last_received.plus(timeout),
            // Rounded, so that idle resources of a host ping together: a few wake-ups instead of one for each resource.
            None => (session.last_received.plus(timeout / 3)).rounded_up(timeout / 12),
        };
        let disk = earliest(self.peer_stalls_at(), self.barrier_due_at());
        let rate = self.peer.link_health.rate_due_at(timeout);
        let rate = earliest(self.rate_ping_at(), rate.filter(|_| self.watches_rate()));
        let link = earliest(rate, self.greeting_delayed_until());
        earliest(Some(silence), earliest(disk, link))
    }

    /// When the peer will have owed something for so long that its disk must be hanging.
    fn peer_stalls_at(&self) -> Option<Instant> {
        let session = self.peer.session.as_ref()?;
        let stall = session.last_peer_progress.plus(Self::PEER_STALLED_AFTER);
        let stall = self.peer_owes().then_some(stall);
        earliest(stall, self.rounds.barrier_stalls_at())
    }

    /// When the peer is asked to flush although no guest needs it. Its answers for one volume can hide that
    /// another volume's disk hangs (if the peer has no disk timeout); a barrier waits for all of them.
    fn barrier_due_at(&self) -> Option<Instant> {
        let since = self.peer.session.as_ref()?.debts_since;
        let due =
            self.write_log.owes_acks() && !self.rounds.is_running() && self.peer.is_replicating();
        due.then(|| since.plus(Self::PEER_STALLED_AFTER))
    }

    /// What the hello says about this replica. `None` if it cannot be used, or if this node serves from the peer's
    /// replica because the view leaves its own out, unless everything is being copied to it.
    pub(crate) fn claim(&self) -> Option<ReplicaClaim> {
        // A Primary reports the size of the volume, any other node what it has room for: it may not know yet of the
        // view that made the volume larger.
        let size = match self.authority.is_active() {
            true => self.volume_blocks(),
            false => self.disk.replica_blocks(),
        };
        self.disk
            .claim(size)
            .filter(|_| !self.serves_without_own_disk())
    }

    /// The peer reported that its disk failed, so it acknowledges nothing any more.
    pub(crate) fn on_peer_disk_failed(&mut self, out: &mut Outbox) {
        // The same cause may hit this disk. The controller must hear of that doubt first, or it would remove the peer
        // at once.
        self.disk.note_peer_failure(self.now);
        self.report_facts(out);
        out.push(Action::Event(Event::PeerDiskFailed));
        self.end_verify(VerifyEnd::DiskFailed, out);
        self.end_session(CloseReason::DiskChanged, out);
    }

    /// Primary: has the controller remove the Secondary from `in_sync`. It stays equal until then, or until its
    /// session ends.
    fn request_peer_removal(&mut self, out: &mut Outbox) {
        // A Secondary that the view leaves out already will hear of that. A Primary whose own disk failed has no
        // other replica, and cannot propose a Remove (R18).
        if self.authority.peer_in_sync() && self.local_usable() {
            out.push(Action::Event(Event::PeerGivesUpData));
        }
    }
}
