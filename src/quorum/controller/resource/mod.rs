//! The failover state machine of one resource (a replicated disk) on one node. For example, when the Primary's
//! heartbeats stop, it waits until the Primary's lease has expired, has the three voters commit a new view, and tells
//! the local engine to serve.
//!
//! A *view* is the voters' numbered record of the Primary and the in-sync replicas, kept in a Paxos-style *register*.
//! The *engine* is the resource's data path. The *grant* is this node's promise to the Primary not to take over for a
//! while, and the *seal* is the highest view for which it refuses to promise that. R16 and the like cite
//! docs/dev/rules.md.
//!
//! Facts come in ([`Resource::on_report`], [`Resource::on_beacon`], [`Resource::on_command`], votes in `voter.rs`),
//! then [`Resource::drive`] compares the present state with what is wanted (`proposer/next_proposal.rs`) and runs at
//! most one round of the register at a time (`proposer/round.rs`). Nothing is decided from memory: a round reads the
//! register first, and what is wanted is then determined again from what it read.
//!
//! [`Resource`] is made of parts, each with its fields private to its file or folder. A part never calls the resource.
//! What concerns several parts is a method of `Resource` beside the part that it changes.

mod consent;
mod orders;
mod peer;
mod prepared;
mod proposer;
mod replica;
mod restart;
mod role;
mod situation;
mod status;
mod voter;

use replicator::types::{
    Instant, OpId, ReplicaMark, ReplicationProtocol, ResourceId, View, ViewNumber,
};

use super::Configured;
use super::consensus::record::VoterRecord;
use super::consensus::store::{Dependent, Store};
use super::context::{Context, Me};
use super::input::EngineReport;
use super::lease::Grant;
use super::output::{Action, ControllerEvent, EngineCommand, StepDownReason};
use super::promotion::consent::Reply;
use super::random::Random;
use consent::ConsentState;
use orders::{Commands, Stage};
use peer::claims::PeerClaims;
use peer::session::PeerSession;
use prepared::PreparedChanges;
use proposer::Proposer;
use replica::LocalReplica;
use restart::{OwnRestart, PeerRestart};
use role::Role;

pub use peer::claims::BOOT_TIMEOUT;

/// Everything this node knows and does about one resource.
#[derive(Debug)]
pub(super) struct Resource {
    id: ResourceId,
    configured: Option<Configured>,
    /// When this process started, or the resource was added to its configuration. Timeouts for reports of other nodes
    /// count from then.
    takes_part_since: Instant,
    /// The durable voter record, and the replies that wait for its write.
    store: Store,
    grant: Grant,
    /// What the engine has reported about the local replica.
    replica: LocalReplica,
    /// The state of the replication connection.
    session: PeerSession,
    /// What the peer's heartbeats report about this resource.
    peer: PeerClaims,
    /// Whether this node serves, and its lease.
    role: Role,
    /// View changes that the engines have prepared.
    prepared: PreparedChanges,
    /// The consensus round in progress.
    proposer: Proposer,
    /// The operator's running command.
    commands: Commands,
    /// The answers of the `pre-promote` hook.
    consent: ConsentState,
    /// A planned restart of this daemon, for which the peer postpones its takeover.
    own_restart: Option<OwnRestart>,
    /// The same for the peer's daemon.
    peer_restart: Option<PeerRestart>,
}

/// What a resource waits for. It changes only if an input concerns the resource, or if `deadline` passes.
///
/// Timeouts that every datagram of another node would postpone are flags here, not times: see
/// [`crate::controller::schedule`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Waits {
    /// The next deadline that does not depend on other nodes' datagrams.
    pub(super) deadline: Option<Instant>,
    /// The resource acts when the other data node becomes suspect.
    pub(super) suspicion: bool,
    /// The resource acts when all other voters have been silent for the grant time, counted from this instant at the
    /// earliest.
    pub(super) quiet_since: Option<Instant>,
}

impl Resource {
    pub(super) fn new(
        id: ResourceId,
        configured: Option<Configured>,
        record: VoterRecord,
        now: Instant,
        me: &Me,
        random: &mut Random,
    ) -> Self {
        let cache_lost = record.lost_cache_before(me.life());
        let mut store = Store::new(record);
        if cache_lost {
            // The host went down with the disk in use, so the disk's write cache may be lost. Record this process as
            // its user, so that the loss is still known after another power cut.
            store.change(|record| record.begin_without_cache(me.life()));
        }
        Self {
            id,
            configured,
            takes_part_since: now,
            store,
            grant: Grant::at_start(now, record.seal, &me.at_start(), &me.rules),
            replica: LocalReplica::new(cache_lost),
            session: PeerSession::default(),
            peer: PeerClaims::default(),
            role: Role::default(),
            prepared: PreparedChanges::default(),
            proposer: Proposer::new(now, record.acceptor.promised.round, random),
            commands: Commands::default(),
            consent: ConsentState::default(),
            own_restart: None,
            peer_restart: None,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.record().up
    }

    pub(super) fn record(&self) -> &VoterRecord {
        self.store.record()
    }

    fn committed(&self) -> Option<View> {
        self.record().committed
    }

    fn committed_number(&self) -> ViewNumber {
        self.committed()
            .map_or(ViewNumber::NONE, |view| view.number)
    }

    fn newest_number(&self) -> ViewNumber {
        self.record()
            .newest()
            .map_or(ViewNumber::NONE, |view| view.number)
    }

    /// Whether the newest view known here is the final one of a removed resource.
    pub(super) fn has_ended(&self) -> bool {
        self.record().newest().is_some_and(|view| view.is_end())
    }

    pub(super) fn configured(&self) -> bool {
        self.configured.is_some()
    }

    /// Whether this node proposes anything for the resource. A resource that is no longer configured can still be
    /// removed.
    fn takes_part(&self) -> bool {
        self.configured.is_some() || self.commands.is_ending()
    }

    /// Whether the Primary may acknowledge writes that only its own disk has: according to the configured protocol,
    /// or to what this replica recorded about the last one.
    fn answers_ahead(&self) -> bool {
        let configured = self.configured.map(|configured| configured.protocol);
        configured == Some(ReplicationProtocol::A) || self.replica.reports(|facts| facts.behind)
    }

    pub(super) fn configure(&mut self, now: Instant, configured: Option<Configured>) {
        if self.configured.is_none() {
            self.takes_part_since = now;
        }
        self.configured = configured;
    }

    /// Applies a changed configuration. The engine hears of another protocol only after the controller has begun to
    /// decide by it.
    pub(super) fn reconfigure(&mut self, cx: &mut Context<'_>, configured: Configured) {
        let protocol = configured.protocol;
        let old = self.configured.map(|configured| configured.protocol);
        self.configure(cx.now, Some(configured));
        if old.is_some_and(|old| old != protocol) {
            cx.engine(EngineCommand::Protocol(protocol));
        }
    }

    /// Handles a report of the engine: first each part updates its own state, then come the reactions that involve
    /// several parts.
    pub(super) fn on_report(&mut self, cx: &mut Context<'_>, report: EngineReport) {
        self.replica.on_report(&report);
        self.session.on_report(cx.now, &self.role, &report);
        self.prepared.on_report(&report);
        match report {
            EngineReport::Replica(_) => self.on_replica(cx),
            // The session goes on: guests of this Primary may be served from the peer's disk.
            EngineReport::Detached => self.leave_without_replica(cx),
            // The report may have been in flight while another view was committed, so compare with the first view of
            // this activation.
            EngineReport::NotActivated { view } if self.role.activation_began_in(view) => {
                replicator::rare!("a Primary steps down, since its engine has no fit replica");
                self.step_down(cx, StepDownReason::NoReplica);
            }
            // The only replica left is the peer's, and it restarted without acknowledged writes of this activation
            // (R16). Guests cannot go on as if nothing had happened (R17): the peer's lossy takeover must follow.
            EngineReport::PeerLostWrites if self.depends_on_peer(cx) => {
                replicator::rare!("a Primary makes way for a lossy takeover (R17)");
                self.step_down(cx, StepDownReason::WritesLost);
            }
            EngineReport::Disconnected => self.on_session_end(cx),
            EngineReport::AddAborted { attempt } => self.on_add_aborted(cx, attempt),
            EngineReport::Drained { seal, ok } => self.on_drained(cx, seal, ok),
            EngineReport::Quiesced(order) => self.on_quiesced(cx, order),
            EngineReport::Mark { op, mark } => self.on_mark(cx.me, op, mark),
            // No wildcard: the parts ignore unknown reports, so a new variant must cause a compile error here.
            EngineReport::NotActivated { .. }
            | EngineReport::PeerLostWrites
            | EngineReport::DiskFailed
            | EngineReport::Connected { .. }
            | EngineReport::PeerLost
            | EngineReport::PeerBack
            | EngineReport::PeerDiskFailed
            | EngineReport::PeerGivesUpData
            | EngineReport::PeerBehind
            | EngineReport::PeerCaughtUp
            | EngineReport::PeerUnprepared
            | EngineReport::ResyncDone
            | EngineReport::AddPrepared { .. }
            | EngineReport::LeavePrepared { .. }
            | EngineReport::ResizePrepared { .. } => {}
        }
    }

    /// Sends the engine of a newly attached replica the view and the seal that it may have missed.
    fn on_replica(&mut self, cx: &mut Context<'_>) {
        // The engine may have been made after the view was learned.
        if let Some(view) = self.committed().filter(|_| !self.role.is_active()) {
            cx.engine(EngineCommand::Learned(view));
        }
        let seal = self.grant.seal();
        // A takeover has sealed the newest view. The engine must close that view's sessions and flush (`Drain`).
        if seal > ViewNumber::NONE && seal >= self.committed_number() {
            cx.engine(EngineCommand::Drain { seal });
        }
    }

    /// Stores a *mark*, a fact about the local replica such as its failure, in the voter record, which is on another
    /// disk than the replica (R23). The engine's request `op` is confirmed once that is durable.
    fn on_mark(&mut self, me: &Me, op: OpId, mark: ReplicaMark) {
        // When the disk is opened, also record which process and boot have it in use. After a power cut, `Self::new`
        // concludes from this that the disk's cache may be lost.
        let opened_in = matches!(mark, ReplicaMark::Opened(_)).then(|| me.life());
        let version = self.store.change(|record| {
            record.note(mark);
            record.opened_in = opened_in.or(record.opened_in);
        });
        self.store.when_durable(version, Dependent::Mark { op });
    }

    /// Handles a restart of the peer's process: its last report and its count of link losses are stale.
    pub(super) fn on_peer_restart(&mut self) {
        self.peer.forget();
        self.session.forget_losses();
    }

    pub(super) fn on_consent(&mut self, now: Instant, reply: Reply) {
        self.consent.on_reply(now, reply);
    }

    /// Acts on everything that is due. Called after every input that concerns the resource.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) {
        self.release(cx);
        if self.takes_part() {
            self.role.note_lease(cx, self.serves_alone(cx.me));
            self.note_peer_ready(cx);
            self.progress_command(cx);
            self.ask_for_consent(cx);
            self.cancel_add_without_lease(cx);
            self.begin_add(cx);
            self.progress_rounds(cx);
            self.release(cx);
        }
        self.end_own_restart(cx);
        let (op, resource) = (cx.next_op(), self.id);
        if let Some(record) = self.store.next_write(cx.now, op) {
            cx.outbox.actions.push(Action::Persist {
                op,
                resource,
                record,
            });
        }
    }

    /// Handles the completion of a write of the voter record.
    pub(super) fn on_persisted(&mut self, cx: &mut Context<'_>, op: OpId, ok: bool) {
        if !self.store.note_written(cx.now, op, ok) {
            return;
        }
        let resource = self.id;
        cx.event(match ok {
            true => ControllerEvent::StoreReturned { resource },
            false => ControllerEvent::StoreFailed { resource },
        });
    }

    /// Sends the replies and confirmations that waited for the voter record to be durable.
    fn release(&mut self, cx: &mut Context<'_>) {
        for dependent in self.store.take_ready() {
            match dependent {
                Dependent::Reply { to, part } if to == cx.me.node => {
                    self.on_reply(cx, to, cx.me.voter, &part);
                }
                Dependent::Reply { to, part } => cx.send(to, part),
                Dependent::Mark { op } => cx.engine(EngineCommand::MarkDone { op, ok: true }),
                // `false`: the command has changed something.
                Dependent::UpRecorded => self.complete_command(cx, false),
            }
        }
    }

    /// Collects the timeouts of all parts, so that the controller knows when to call [`Self::drive`] again.
    pub(super) fn waits(&self, now: Instant, me: &Me) -> Waits {
        let retry_at = self.store.next_deadline();
        if !self.takes_part() || !me.node.is_data() {
            return Waits {
                deadline: retry_at,
                ..Waits::default()
            };
        }
        let mut next = retry_at;
        let mut at = |deadline: Instant| {
            if deadline > now {
                next = Some(next.map_or(deadline, |next: Instant| next.min(deadline)));
            }
        };
        self.proposer.deadlines().for_each(&mut at);
        let restart_ends = self.own_restart.and_then(|restart| restart.deadline());
        restart_ends.into_iter().for_each(&mut at);
        self.held_off_until(me).into_iter().for_each(&mut at);
        if let Some(deadlines) = self.commands.deadlines(me) {
            deadlines.into_iter().for_each(&mut at);
            at(self.session.rejoin_deadline(self.role.since()));
        }
        let active = self.role.is_active();
        if active {
            self.role.lease_deadline(me).into_iter().for_each(&mut at);
            self.session.deadline(me).into_iter().for_each(&mut at);
        } else {
            at(self.grant.until());
            at(self.peer.kept_wait_end(self.takes_part_since, me));
            at(self.takes_part_since.plus(me.timing.suspicion));
            at(self.head_start_until(me));
            at(me.outages.head_start_until());
            self.consent.deadline().into_iter().for_each(&mut at);
        }
        Waits {
            deadline: next,
            suspicion: active || self.commands.stage() == Some(Stage::Leaving),
            quiet_since: (!active).then_some(self.takes_part_since),
        }
    }

    /// Panics if a part contradicts itself or another one. Runs after every input that concerns the resource. Release
    /// builds check only what safety depends on, and no datagram or stored record can make false: a panic stops guests.
    pub(super) fn check_invariants(&self, me: &Me) {
        let (is_active, seal) = (self.role.is_active(), self.grant.seal());
        self.store.check_invariants();
        self.replica.check_invariants();
        self.session.check_invariants(is_active);
        self.peer.check_invariants();
        self.role.check_invariants(me);
        self.prepared.check_invariants(is_active);
        self.proposer.check_invariants(seal, &me.rules);
        self.commands.check_invariants();
        self.consent.check_invariants();
        assert!(self.record().seal <= seal, "a stored seal is void (R6)");
    }
}
