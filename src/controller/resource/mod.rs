//! One resource on one node: what is known, what is wanted, and what is being decided.
//!
//! Facts come in ([`Resource::on_report`], [`Resource::on_beacon`], [`Resource::on_order`], votes in `vote.rs`),
//! then [`Resource::drive`] compares the present state with what is wanted (`desire.rs`) and runs at most one round
//! of the register at a time (`propose.rs`). Nothing is decided from memory: a round reads the register first, and
//! what is wanted is then determined again from what it read.

mod adding;
mod asking;
mod desire;
mod disk_away;
mod ending;
mod force;
mod hand_over;
mod hold_off;
mod orders;
mod preferred;
mod propose;
mod returning;
mod shown;
mod situation;
mod vote;
mod voter_change;
mod waits;
mod what_if;

use core::time::Duration;

use replicator::types::{
    Activation, AddId, DataGeneration, InSync, Instant, NodeId, OpId, ResourceId, View, ViewCause,
    ViewNumber, VoterId,
};

use super::Configured;
use super::consensus::decision::{News, answer_beacon};
use super::consensus::record::VoterRecord;
use super::consensus::store::{Dependent, Store};
use super::consensus::view::{Abort, ProposalKind};
use super::input::{Automation, EngineReport, OrderId, ReplicaFacts};
use super::lease::{Grant, GrantAnswer, Lease, Timing};
use super::order::{Done, OrderRefusal};
use super::output::{Action, ControllerEvent, EngineCommand, StepDownReason};
use super::random::Random;
use super::rules::Rules;
use super::transport::peer::Peer;
use super::wire::message::{BeaconEntry, Part};
use adding::AddStage;
use asking::Asking;
use desire::PeerFault;
use disk_away::PeerDiskAway;
use hold_off::Losses;
use orders::Pending;
pub use preferred::BOOT_PATIENCE;
use propose::{Attempt, Undecided};
pub(super) use waits::Waits;

/// What all resources of a node share. Only `automation` and `asks` change.
#[derive(Clone, Debug)]
pub(super) struct Me {
    pub(super) node: NodeId,
    pub(super) voter: VoterId,
    pub(super) boot_id: u128,
    pub(super) incarnation: u32,
    pub(super) timing: Timing,
    pub(super) answered: Timing,
    pub(super) rules: Rules,
    pub(super) has_arbitrator: bool,
    pub(super) starting_until: Instant,
    /// What this node must not do automatically, by order of an operator.
    pub(super) automation: Automation,
    /// This node needs the consent of the site before it takes a resource.
    pub(super) asks: bool,
}

impl Me {
    /// The timing of the grant after a start: it must also cover beacons that were answered before, under a longer
    /// timing.
    fn at_start(&self) -> Timing {
        self.timing.granting_to(self.answered.relied_on())
    }

    pub(super) fn others(&self) -> impl Iterator<Item = NodeId> + use<> {
        let (me, has_arbitrator) = (self.node, self.has_arbitrator);
        NodeId::ALL
            .into_iter()
            .filter(move |node| *node != me && (has_arbitrator || node.is_data()))
    }
}

/// What a step may use, and where its effects go.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) me: &'a Me,
    pub(super) peers: &'a [Peer; 3],
    pub(super) random: &'a mut Random,
    pub(super) ops: &'a mut u64,
    pub(super) outlet: &'a mut Outlet,
}

/// Effects of one `handle`. Its parts are packed into datagrams at the end.
#[derive(Debug, Default)]
pub(crate) struct Outlet {
    pub(super) actions: Vec<Action>,
    pub(super) parts: [Vec<Part>; 3],
    /// Resources to report to the peer at once, not with the next beacon.
    pub(super) urgent: Vec<ResourceId>,
}

impl Context<'_> {
    fn send(&mut self, to: NodeId, part: Part) {
        self.outlet.parts[to.index()].push(part);
    }

    fn send_others(&mut self, part: &Part) {
        for node in self.others() {
            self.send(node, part.clone());
        }
    }

    fn others(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.me.others()
    }

    /// Whether another voter was heard recently, be it one-way.
    fn others_heard(&self) -> bool {
        self.others().any(|node| {
            let heard = self.peers[node.index()].heard();
            heard.is_some_and(|at| self.now < at.plus(seen_window(node, self.me)))
        })
    }

    fn event(&mut self, event: ControllerEvent) {
        self.outlet.actions.push(Action::Event(event));
    }

    /// Sends a command to the engine. The arbitrator has none, and no engine hears of a resource's last view.
    fn engine(&mut self, resource: ResourceId, command: EngineCommand) {
        if self.me.node.is_data() && !ending::speaks_of_end(&command) {
            let action = Action::Engine { resource, command };
            self.outlet.actions.push(action);
        }
    }

    fn next_op(&mut self) -> OpId {
        *self.ops += 1;
        OpId(*self.ops)
    }

    fn peer(&self) -> &Peer {
        &self.peers[self.me.node.peer().index()]
    }

    /// Whether the peer has answered nothing for S, so that a Primary goes on without it.
    fn peer_is_suspect(&self) -> bool {
        self.peer().is_suspect(self.now, self.me.timing.suspicion)
    }
}

/// How old the newest answer of a node may be for it to count as seen. The arbitrator is sent three beacons in
/// that time, however calm it was before (`transport/pacing.rs`).
pub(super) fn seen_window(node: NodeId, me: &Me) -> Duration {
    if node.is_data() && me.node.is_data() {
        me.timing.suspicion
    } else {
        me.timing
            .suspicion
            .max(super::ARBITRATOR_BEACON * 3 + me.timing.beacon)
    }
}

/// How long an in-sync peer whose beacons arrive may be without a session before it is removed:
/// the longest pause between two attempts to connect, so that a single reset costs no resync.
const SESSION_GRACE: Duration = Duration::from_secs(1);

/// How long after the boot wait a replica that lost acknowledged writes still waits for the peer
/// that may have kept them (R16), before it serves without them (R17).
const KEPT_GRACE: Duration = Duration::from_secs(5);

/// The present activation of this node.
#[derive(Clone, Copy, Debug)]
struct Active {
    /// The newest view in which this node serves.
    view: View,
    /// The view that the activation began with, by which the engine knows it.
    began: ViewNumber,
    since: Instant,
}

/// Everything this node knows and does about one resource.
#[derive(Debug)]
pub(super) struct Resource {
    id: ResourceId,
    configured: Option<Configured>,
    /// Since when this node takes part. From then on it waits for what others may still report.
    takes_part_since: Instant,
    store: Store,
    grant: Grant,

    // What the engine reported.
    replica: Option<ReplicaFacts>,
    /// Only this node's last replica may have some of the acknowledged writes (protocol A). `true` until a replica
    /// reports otherwise. It stays so after a detach: without an orderly end those writes are lost.
    ahead: bool,
    /// The disk lost its cache with the last boot, and was not attached since.
    cache_lost: bool,
    /// A drain failed: this replica may lack acknowledged writes (R13).
    vetoed: bool,
    /// The local device failed since it was attached, or was taken from this Primary: no Remove, no Recover (R18).
    local_failed: bool,
    session_up: bool,
    /// When the last session began: earlier beacons of the peer may be outdated.
    session_since: Instant,
    /// When the replicas were last connected, disconnected or made equal.
    compared_at: Instant,
    peer_lost_at: Option<Instant>,
    peer_fault: Option<PeerFault>,
    losses: Losses,
    /// The view counts on the peer by an Add of which the peer has no record.
    peer_unprepared: bool,
    /// This activation began with blocks that may differ from the peer's: serve alone first, resync it later.
    remove_unclean: bool,
    add: AddStage,
    /// The newest attempt at an Add.
    add_attempt: AddId,
    leave: Option<ViewNumber>,
    /// A larger volume, in blocks, that both replicas are prepared for as this view.
    growth: Option<(ViewNumber, u64)>,

    // What the peer reported.
    claim: Option<(Instant, BeaconEntry)>,
    /// That entry is certainly not from before the start of this process.
    claim_is_recent: bool,
    first_claim_at: Option<Instant>,
    /// When the peer last said that it has a whole replica that kept everything.
    peer_kept_at: Option<Instant>,
    /// The peer was last heard without its disk, however long ago.
    peer_disk_away: Option<PeerDiskAway>,
    /// The peer was last heard with a replica that holds data, however long ago; `down` on either node resets this.
    peer_holds_data: bool,
    /// The newest view in which the peer was Primary and, as it said, will never serve again. This cannot become
    /// outdated, since another activation needs a newer view.
    peer_left: Option<ViewNumber>,
    /// The newest view when an operator confirmed that the peer is dead. Reset when the peer is heard.
    peer_fenced: Option<ViewNumber>,

    /// Since when the peer could have taken over from this active node at any moment.
    peer_well_since: Option<Instant>,

    // What this node is and does.
    /// The newest view in which this node served and will never serve again, so that the peer can take over. This
    /// node may serve in a later view, if the register decides so.
    handed_over: Option<ViewNumber>,
    /// The process is about to stop: it must not begin to serve any more.
    stopping: bool,
    active: Option<Active>,
    lease: Lease,
    lease_lapsed: bool,
    attempt: Option<Attempt>,
    undecided: Option<Undecided>,
    /// View of an Add whose Accept was sent: the peer may count until a round of this node commits this view or a newer
    /// one (R4). That another node reports it is not enough: the engine does not go by that.
    add_at_large: Option<ViewNumber>,
    /// No new round begins before this time: back-off.
    pause_until: Instant,
    nacks: u32,
    highest_round: u32,
    /// It was reported that no round above `highest_round` is left.
    exhausted: bool,
    /// The newest view that only another voter's promise named, and that made this node refuse a forced promotion.
    refused_for: ViewNumber,
    last_abort: Option<(ProposalKind, Abort)>,
    /// The register may hold a view that this node has not heard of.
    may_be_behind: bool,
    /// When another node last ran a round here.
    others_round_at: Instant,

    // What people want.
    order: Option<Pending>,
    asking: Asking,
    /// The version of the voter record that holds the newest order `up` or `down`. It may not be durable yet.
    up_version: u64,
    /// An operator ordered `up` on the Primary of record: the hold ends.
    ends_hold: bool,
    /// Lineage for the next view that begins one.
    generation: DataGeneration,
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
        Self {
            id,
            configured,
            takes_part_since: now,
            grant: Grant::at_start(now, record.seal, &me.at_start(), &me.rules),
            highest_round: record.acceptor.promised.round,
            cache_lost: record.lost_cache_before(me.life()),
            store: disk_away::store_at_start(record, me),
            replica: None,
            ahead: true,
            vetoed: false,
            local_failed: false,
            session_up: false,
            session_since: Instant::ZERO,
            compared_at: Instant::ZERO,
            peer_lost_at: None,
            peer_fault: None,
            losses: Losses::default(),
            peer_unprepared: false,
            remove_unclean: false,
            add: AddStage::Idle,
            add_attempt: AddId::default(),
            leave: None,
            growth: None,
            claim: None,
            claim_is_recent: false,
            first_claim_at: None,
            peer_kept_at: None,
            peer_disk_away: None,
            peer_holds_data: false,
            peer_left: None,
            peer_fenced: None,
            peer_well_since: None,
            handed_over: None,
            stopping: false,
            active: None,
            lease: Lease::default(),
            lease_lapsed: false,
            attempt: None,
            undecided: None,
            add_at_large: None,
            pause_until: now,
            nacks: 0,
            exhausted: false,
            refused_for: ViewNumber::NONE,
            last_abort: None,
            may_be_behind: true,
            others_round_at: now,
            order: None,
            asking: Asking::default(),
            up_version: 0,
            ends_hold: false,
            generation: DataGeneration(random.next_u128()),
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

    // ---- facts ----

    /// Handles a report of the engine.
    pub(super) fn on_report(&mut self, cx: &mut Context<'_>, report: EngineReport) {
        self.note_comparison(cx.now, &report);
        match report {
            EngineReport::Replica(facts) => self.on_replica(cx, facts),
            EngineReport::Detached => {
                // The session goes on: guests of this Primary may be served from the peer's disk.
                self.replica = None;
                self.leave_without_replica(cx);
            }
            EngineReport::NotActivated { view } => {
                // It may have been on its way while another view followed.
                if self.active.is_some_and(|active| active.began == view) {
                    replicator::rare!("a Primary steps down, since its engine has no fit replica");
                    self.step_down(cx, StepDownReason::NoReplica);
                }
            }
            EngineReport::Connected { peer_replica } => {
                self.session_up = true;
                self.session_since = cx.now;
                self.peer_lost_at = None;
                // A peer without a disk answers but acknowledges nothing: as good as failed.
                self.peer_fault = peer_replica.is_none().then_some(PeerFault::Lasting);
            }
            EngineReport::Disconnected => {
                self.session_up = false;
                // The peer may come back without the data that it vouched for: it is asked again in each session.
                self.leave = None;
                self.forget_add(cx, AddStage::Idle);
            }
            EngineReport::PeerLost => {
                replicator::rare!("a peer is lost");
                self.peer_lost_at.get_or_insert(cx.now);
            }
            EngineReport::PeerBack => self.peer_lost_at = None,
            EngineReport::PeerDiskFailed | EngineReport::PeerGivesUpData => {
                self.peer_fault = Some(PeerFault::Lasting);
            }
            EngineReport::PeerBehind => {
                self.peer_fault.get_or_insert(PeerFault::Lag);
            }
            EngineReport::PeerCaughtUp => {
                self.peer_fault = self.peer_fault.filter(|it| *it != PeerFault::Lag);
            }
            EngineReport::PeerUnprepared => {
                // If the peer was removed meanwhile, the report is late and does not concern the next Add.
                self.peer_unprepared = self
                    .active
                    .as_ref()
                    .is_some_and(|active| active.view.in_sync == InSync::BOTH);
            }
            EngineReport::DiskFailed => self.local_failed = true,
            EngineReport::PeerLostWrites => self.on_peer_lost_writes(cx),
            EngineReport::ResyncDone => {
                if self.add == AddStage::Idle {
                    self.add = AddStage::Resynced;
                }
            }
            EngineReport::AddPrepared {
                view,
                replica,
                attempt,
            } => self.on_add_prepared(attempt, view, replica),
            EngineReport::AddAborted { attempt } => self.on_add_aborted(cx, attempt),
            EngineReport::LeavePrepared { view } => self.leave = Some(view),
            EngineReport::ResizePrepared { view, size_blocks } => {
                self.growth = Some((view, size_blocks));
            }
            EngineReport::Drained { seal, ok } => self.on_drained(cx, seal, ok),
            EngineReport::Quiesced(order) => self.on_quiesced(cx, order),
            EngineReport::Mark { op, mark } => self.on_mark(cx.me, op, mark),
        }
    }

    /// Steps down after the replica was detached if the view counts on no other one: nothing is left to serve.
    fn leave_without_replica(&mut self, cx: &mut Context<'_>) {
        let only_here = InSync::only(cx.me.node);
        if self
            .active
            .is_some_and(|active| active.view.in_sync == only_here)
        {
            self.step_down(cx, StepDownReason::NoReplica);
        }
    }

    /// Whether this active node has no replica of its own that counts: its disk failed, or is still being copied to.
    fn depends_on_peer(&self, cx: &Context<'_>) -> bool {
        self.active
            .is_some_and(|it| self.local_failed || !it.view.in_sync.contains(cx.me.node))
    }

    /// The only replica left is the peer's, and it restarted without acknowledged writes of this activation (R16).
    /// Guests cannot go on as if nothing had happened (R17): this node steps down for the peer's lossy takeover.
    fn on_peer_lost_writes(&mut self, cx: &mut Context<'_>) {
        if self.depends_on_peer(cx) {
            replicator::rare!("a Primary makes way for a lossy takeover (R17)");
            self.step_down(cx, StepDownReason::WritesLost);
        }
    }

    /// Handles what the peer's beacon says about this resource. Returns the answer if the peer is active.
    pub(super) fn on_beacon(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        entry: BeaconEntry,
        is_recent: bool,
    ) -> Option<GrantAnswer> {
        // What may be a recording does not replace what this life of the peer has certainly said.
        if is_recent || !self.claim_is_recent || self.claim.is_none() {
            self.note_claim(cx.now, entry, is_recent);
        }
        if !entry.active {
            return None;
        }
        // The peer may die before it can report its last decision.
        self.may_be_behind = true;
        let committed = self.committed_for_others(cx.me);
        let now = cx.now;
        let relied_on = cx.peer().relied_on;
        let timing = relied_on.map_or(cx.me.timing, |it| cx.me.timing.granting_to(it));
        Some(answer_beacon(
            &mut self.grant,
            committed,
            from,
            entry.view,
            now,
            &timing,
        ))
    }

    /// Notes what the peer's beacon says. `is_recent`: it was certainly sent after this process began.
    fn note_claim(&mut self, now: Instant, entry: BeaconEntry, is_recent: bool) {
        self.claim_is_recent = is_recent;
        self.claim = Some((now, entry));
        self.first_claim_at.get_or_insert(now);
        self.peer_fenced = None;
        if entry.attached && entry.eligible && entry.kept {
            self.peer_kept_at = Some(now);
        }
        // What may be a recording can give a reason to wait for the peer's disk, but takes none away.
        let away = PeerDiskAway::of(&entry);
        if is_recent || self.peer_disk_away.is_none() || away == Some(PeerDiskAway::MayHaveKept) {
            self.peer_disk_away = away;
        }
        let holds_data = entry.attached && !entry.blank;
        if holds_data || (is_recent && (entry.attached || !entry.up)) {
            self.peer_holds_data = holds_data;
        }
        if entry.handed_over {
            self.peer_left = self.peer_left.max(Some(entry.view));
        }
    }

    /// The peer granted the beacon sent at `sent`: it does not take over for a while.
    pub(super) fn on_granted(
        &mut self,
        cx: &mut Context<'_>,
        voter: VoterId,
        view: ViewNumber,
        sent: Instant,
    ) {
        // A grant for an earlier activation does not count for this one. Nor does that of a voter that may have
        // forgotten that it sealed the view (R11).
        let knows = |view: &View| {
            view.voters.recognises(cx.me.node.peer(), voter) || !cx.me.rules.known_granters
        };
        let counts = self.active.is_some_and(|active| {
            sent >= active.since && view <= active.view.number && knows(&active.view)
        });
        if !counts {
            replicator::rare!("a grant does not count (R11)");
            return;
        }
        if let Some(until) = self.lease.note_ack(sent, &cx.me.timing) {
            cx.engine(self.id, EngineCommand::Lease { until });
        }
    }

    /// The peer sealed the views up to `seal`: this node must step down at once, and ask for a new view (F18).
    pub(super) fn on_refused(&mut self, cx: &mut Context<'_>, seal: ViewNumber) {
        if self.active.is_some_and(|active| active.view.number <= seal) {
            replicator::rare!("a sealed Primary steps down (R22)");
            self.step_down(cx, StepDownReason::Refused);
        }
    }

    /// Another node says that `view` is committed.
    pub(super) fn on_learned(&mut self, cx: &mut Context<'_>, view: View) {
        self.yield_to_others(cx, &view);
        match News::of(&view, &self.knowledge(cx)) {
            News::Old => {}
            News::Contradiction => self.contradiction(cx, view.number),
            News::Own => self.note_committed(cx, view),
            News::StepDown => {
                replicator::rare!("a Primary learns of its successor");
                self.note_committed(cx, view);
                self.step_down(cx, StepDownReason::Superseded);
                cx.engine(self.id, EngineCommand::Learned(view));
            }
            News::Learn => {
                self.note_committed(cx, view);
                cx.engine(self.id, EngineCommand::Learned(view));
            }
        }
    }

    fn note_committed(&mut self, cx: &mut Context<'_>, view: View) {
        if !self.is_news(&view) {
            return;
        }
        self.expect_primary(cx, &view);
        // Nothing waits for this write.
        self.store.change(|record| record.committed = Some(view));
        self.last_abort = None;
        cx.event(ControllerEvent::ViewChanged {
            resource: self.id,
            view,
        });
    }

    fn contradiction(&mut self, cx: &mut Context<'_>, view: ViewNumber) {
        cx.event(ControllerEvent::Contradiction {
            resource: self.id,
            view,
        });
    }

    // ---- this node's role ----

    fn activate(&mut self, cx: &mut Context<'_>, activation: Activation) {
        let view = *activation.view();
        self.active = Some(Active {
            view,
            began: view.number,
            since: cx.now,
        });
        self.forget_activation();
        self.peer_lost_at = None;
        self.peer_fault = None;
        self.peer_unprepared = false;
        self.ends_hold = false;
        self.remove_unclean =
            view.in_sync == InSync::BOTH && self.replica.is_some_and(|replica| replica.unclean);
        if view.cause == ViewCause::Forced {
            // An earlier failure of this disk no longer counts: what it holds is the resource now.
            self.store.change(|record| record.replica_failed = false);
        }
        cx.engine(self.id, EngineCommand::Activate(activation));
        cx.event(ControllerEvent::Activated {
            resource: self.id,
            view,
        });
        cx.outlet.urgent.push(self.id);
    }

    fn step_down(&mut self, cx: &mut Context<'_>, reason: StepDownReason) {
        if self.active.take().is_none() {
            return;
        }
        self.forget_activation();
        self.undecided = None;
        self.add_at_large = None;
        self.remove_unclean = false;
        cx.engine(self.id, EngineCommand::StepDown);
        cx.event(ControllerEvent::SteppedDown {
            resource: self.id,
            reason,
        });
        cx.outlet.urgent.push(self.id);
    }

    /// Forgets what was under way in the last activation: it means nothing to the next one, or to an inactive node.
    fn forget_activation(&mut self) {
        self.lease.clear();
        self.lease_lapsed = false;
        self.add = AddStage::Idle;
        self.leave = None;
        self.growth = None;
    }

    // ---- time ----

    /// Acts on everything that is due. Called after every input that concerns the resource.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) {
        self.release(cx);
        if self.takes_part() {
            self.note_lease(cx);
            self.note_peer_well(cx);
            self.progress_order(cx);
            self.ask_for_consent(cx);
            self.cancel_add_without_lease(cx);
            self.begin_add(cx);
            self.progress_rounds(cx);
            self.release(cx);
        }
        let op = cx.next_op();
        if let Some(record) = self.store.next_write(cx.now, op) {
            cx.outlet.actions.push(Action::Persist {
                op,
                resource: self.id,
                record,
            });
        }
    }

    /// A write of the record ended.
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

    /// Carries out what waited for a write of the record.
    fn release(&mut self, cx: &mut Context<'_>) {
        for dependent in self.store.take_ready() {
            match dependent {
                Dependent::Reply { to, part } if to == cx.me.node => {
                    self.on_reply(cx, to, cx.me.voter, &part);
                }
                Dependent::Reply { to, part } => cx.send(to, part),
                Dependent::Mark { op } => {
                    cx.engine(self.id, EngineCommand::MarkDone { op, ok: true });
                }
                Dependent::UpRecorded => self.end_order(cx, false),
            }
        }
    }

    fn note_lease(&mut self, cx: &mut Context<'_>) {
        let Some(active) = self.active else { return };
        let over = match self.lease.until() {
            Some(until) => cx.now >= until,
            None => cx.now >= active.since.plus(cx.me.timing.suspicion),
        };
        let lapsed = !self.serves_alone(cx.me) && over;
        if lapsed == self.lease_lapsed {
            return;
        }
        self.lease_lapsed = lapsed;
        let resource = self.id;
        cx.event(if lapsed {
            ControllerEvent::LeaseLapsed { resource }
        } else {
            ControllerEvent::LeaseReturned { resource }
        });
    }

    // ---- answers to orders ----

    fn order_done(
        &mut self,
        cx: &mut Context<'_>,
        order: OrderId,
        result: Result<Done, OrderRefusal>,
    ) {
        cx.outlet.actions.push(Action::OrderDone { order, result });
    }
}
