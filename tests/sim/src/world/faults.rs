//! The plan's faults, and the heal after which the cluster must recover.

use core::num::NonZeroU64;

use replicator::engine::{AdminRequest, Engine, Input, ResyncOrder, VerifyOrder};
use replicator::types::time::Duration;
use replicator::types::{
    DiskState, NodeId, ReplicationProtocol, ReplicationState, ResyncRate, Role, View, ViewCause,
};
use twinblk_quorum::controller::{Automation, Command, Input as ControllerInput};

use crate::checkers::{Violation, state};
use crate::clock::{MICROS, MILLIS, SECS, SimTime};
use crate::draws::Whose;
use crate::plan::{DAMAGE_FROM, Fault, FaultWhat, LASTING_FROM, LATE_DISKS_FROM};
use crate::rng::Stream;

use super::node::Arrival;
use super::{Event, World};

/// How often the healed world is looked at.
const LOOK_EVERY: u64 = 100 * MILLIS;

impl World {
    pub(super) fn fault_begins(&mut self, nr: usize) {
        if self.healed {
            return;
        }
        let fault = self.plan.faults[nr].clone();
        if let FaultWhat::Strike { .. } = fault.what {
            return self.await_strike(nr);
        }
        if let FaultWhat::OnCue { .. } = fault.what {
            return self.awaiting.push(nr);
        }
        if let FaultWhat::Rude(how) = fault.what {
            return self.be_rude(how, fault.length);
        }
        // Lasting faults begin only when all voters have a vote: without one more, nothing could be decided except by
        // force. Before the first view they do not begin either, since it may be decided without a node that is down.
        let has_all_voters = |view: &View| !view.voters.0.contains(&None);
        if fault.length == Fault::FOR_EVER && !self.writer.newest().is_some_and(has_all_voters) {
            return;
        }
        self.figures.faults += 1;
        self.atlas.note(&fault.what);
        self.trace
            .say(self.now, || format!("FAULT {nr} begins: {:?}", fault.what));
        self.expect_answers(nr);
        self.expect_answers_despite(nr, &fault);
        match fault.what {
            FaultWhat::Kill(node) => {
                self.node(node).held_down += 1;
                self.kill(node);
            }
            FaultWhat::Power(node) => {
                self.node(node).unpowered += 1;
                self.cut_power(node);
            }
            FaultWhat::PowerInWrite { node, of_marks } => {
                self.node(node).broken.doomed.push((nr, of_marks));
            }
            FaultWhat::KillAtView { node, grows } => self.node(node).doomed.push((nr, grows)),
            FaultWhat::DetachAtView(node) => self.node(node).doomed.push((nr, false)),
            FaultWhat::BadCopy { node, copy } => self.node(node).broken.copies.push(copy),
            FaultWhat::Exchange { node, .. } | FaultWhat::PutBack(node) => {
                self.node(node).held_down += 1;
                self.kill(node);
            }
            FaultWhat::Backup(node) => self.keep_disks(node),
            FaultWhat::BackupArbitrator => self.keep_arbitrator(),
            FaultWhat::Beyond(what) => self.beyond_begins(what),
            FaultWhat::Restore(what) => self.restore(what),
            FaultWhat::RemoveVolume(node) => self.remove_volume(node),
            FaultWhat::StoreFull(node) => self.node(node).broken.store_full += 1,
            FaultWhat::Hurry(node) => self.admin(node, AdminRequest::Hurry(true)),
            FaultWhat::Strike { .. } | FaultWhat::OnCue { .. } | FaultWhat::Rude(_) => {}
            FaultWhat::Detach(node) | FaultWhat::Swap { node, .. } => {
                self.admin(node, AdminRequest::Detach);
            }
            FaultWhat::GiveUpDisk(node) => self.give_up_disk(node),
            FaultWhat::DiskAway(node) => self.node(node).disk_away += 1,
            FaultWhat::Pause(node) => self.node(node).paused += 1,
            FaultWhat::Cut(wires) => wires.into_iter().for_each(|wire| self.wires.cut(wire)),
            FaultWhat::Mute(node) => self.node(node).muted += 1,
            FaultWhat::Late { to, extra } => self.node(to).heard_late += extra,
            FaultWhat::Slow { extra } => self.slow += extra,
            FaultWhat::Wire(mischief) => self.mischief_begins(nr, mischief),
            FaultWhat::Reset => self.reset_links(),
            FaultWhat::Narrow { per_byte } => self.links.per_byte += per_byte,
            FaultWhat::Impair { wires, how } => {
                let each = wires.into_iter().map(|wire| (nr, wire, how));
                self.links.impaired.extend(each);
            }
            FaultWhat::FlipBit(node) => self.links.flips.push((nr, node)),
            FaultWhat::DiskError {
                node,
                op,
                per_mille,
                on,
            } => {
                self.node(node).broken.data.push((op, per_mille, on));
            }
            FaultWhat::MetaError { node, per_mille } => {
                self.node(node).broken.meta.push(per_mille);
            }
            FaultWhat::DiskStall { node, on } => self.node(node).broken.stalls.push(on),
            FaultWhat::SlowFlush { node, extra } => self.node(node).broken.flush_extra += extra,
            FaultWhat::DiskHang { node, on } => self.disk_hangs(node, on),
            FaultWhat::StoreStall { node, extra } => self.node(node).broken.store_extra += extra,
            FaultWhat::HoldResync(node) => self.order_resync(node, self.hold_orders(fault.at)[0]),
            FaultWhat::PaceResync { node, rate } => {
                let rate =
                    NonZeroU64::new(rate).map_or(ResyncRate::Unlimited, ResyncRate::BytesPerSecond);
                self.order_resync(node, ResyncOrder::Rate(rate));
            }
            FaultWhat::Invalidate(node) => self.admin(node, AdminRequest::Invalidate),
            FaultWhat::Verify { node, repair } => {
                self.admin(node, AdminRequest::Verify(VerifyOrder::Start { repair }));
            }
            FaultWhat::Rot { node, block } => self.rot(node, block),
            FaultWhat::LoseWrite {
                node,
                block,
                lands_at,
            } => {
                self.node(node).broken.strays.insert(block, lands_at);
            }
            FaultWhat::NameVolume(node) => self.name_volume(node),
            FaultWhat::SuspendIo(node) => self.admin(node, AdminRequest::SuspendIo),
            FaultWhat::Grow { to } => self.grow(to),
            FaultWhat::Move { from, .. } => self.begin_move(from),
            FaultWhat::Stop(node) => {
                self.tell_controller(node, ControllerInput::Stopping);
                self.order(node, Command::HandOver);
            }
            FaultWhat::MoveAway(node) => {
                self.note_choice(node, node.peer());
                self.order(node, Command::Move);
            }
            FaultWhat::Promote(node) => {
                self.note_choice(node, node);
                self.order(node, Command::Primary);
            }
            FaultWhat::Disconnect(node) => self.admin(node, AdminRequest::Disconnect),
            FaultWhat::Hasty {
                node,
                order,
                within,
            } => self.order_in_haste(node, order, within),
            FaultWhat::Force(node) => self.order_beside_a_dead_peer(node, Command::Force),
            FaultWhat::Fenced(node) => self.order_beside_a_dead_peer(node, Command::Fenced),
            FaultWhat::Forget(node) => {
                self.node(node).held_down += 1;
                self.kill(node);
                self.lose_store(node);
            }
            FaultWhat::Configure { node, protocol } => self.configure(node, protocol),
            FaultWhat::Readmit { asked, voter } => self.order(asked, Command::ReadmitVoter(voter)),
            FaultWhat::Automation { node, maintenance } => {
                self.automate(
                    node,
                    Automation {
                        standby: !maintenance,
                        maintenance,
                        frozen: false,
                    },
                );
            }
        }
        self.active_faults.insert(nr);
        self.schedule(fault.length, Event::FaultEnds(nr));
    }

    /// If a disk hangs and nothing else is wrong, guests must be answered within a bound (promise 10).
    fn expect_answers_despite(&mut self, nr: usize, fault: &Fault) {
        self.watched_hang = None;
        let FaultWhat::DiskHang { node: hangs, .. } = fault.what else {
            return;
        };
        let Some(node) = self.mirrors(hangs) else {
            return;
        };
        // Without a `disk-timeout` the Primary waits for its own disk, and for one of several disks of a peer whose
        // other ones answer.
        let waits = node == hangs || self.plan.options.row.is_several();
        let serves = !(self.plan.options.patient && waits);
        let arbitrator = self.nodes[NodeId::ARBITRATOR.index()].process.is_some();
        if self.active_faults.is_empty() && serves && arbitrator {
            self.watched_hang = Some(nr);
            self.schedule(self.hang_bound(), Event::HangLook { nr, node });
        }
    }

    /// Time to notice the hang, and to commit a Leave over a bad network.
    fn hang_bound(&self) -> u64 {
        let found_out = match self.plan.options.patient {
            true => Engine::PEER_STALLED_AFTER,
            false => self.disk_timeout() * Engine::SLOW_DISK_TIMEOUTS,
        };
        u64::try_from(found_out.as_nanos()).expect("seconds") + 2 * SECS
    }

    pub(super) fn hang_look(&mut self, nr: usize, node: NodeId) {
        if self.watched_hang != Some(nr) || !self.active_faults.contains(&nr) {
            return;
        }
        if self.is_only_copy_by_choice(nr, node) {
            self.watched_hang = None;
            return;
        }
        let asked_by = self.now.0 - self.hang_bound();
        let Some(side) = self.node(node).engine_side() else {
            return;
        };
        let waits = side
            .asked
            .values()
            .find(|asked| asked.invoked.0 <= asked_by);
        if let Some(waits) = waits {
            let detail = format!("a disk hangs, and {waits:?} of {node:?} waits for it");
            self.fail(Violation::new("bounded stall", detail));
        }
        self.schedule(LOOK_EVERY, Event::HangLook { nr, node });
    }

    pub(super) fn fault_ends(&mut self, nr: usize) {
        if !self.active_faults.remove(&nr) {
            return;
        }
        let fault = self.plan.faults[nr].clone();
        self.trace
            .say(self.now, || format!("FAULT {nr} ends: {:?}", fault.what));
        match fault.what {
            FaultWhat::Kill(node) | FaultWhat::Forget(node) => {
                self.node(node).held_down -= 1;
                self.schedule(0, Event::Start { node });
            }
            FaultWhat::Power(node) => self.power_returns(node),
            FaultWhat::PowerInWrite { node, .. } => {
                let broken = &mut self.node(node).broken;
                broken.doomed.retain(|(other, _)| *other != nr);
                if let Some(at) = broken.dark.iter().position(|other| *other == nr) {
                    broken.dark.remove(at);
                    self.power_returns(node);
                }
            }
            FaultWhat::KillAtView { node, .. } => {
                let target = self.node(node);
                target.doomed.retain(|(other, _)| *other != nr);
                if let Some(at) = target.broken.dark.iter().position(|other| *other == nr) {
                    target.broken.dark.remove(at);
                    target.held_down -= 1;
                    self.schedule(0, Event::Start { node });
                }
            }
            FaultWhat::Exchange { node, place, empty } => {
                self.node(node).held_down -= 1;
                self.exchange(node, place, empty);
                self.schedule(0, Event::Start { node });
            }
            FaultWhat::Swap { node, place, empty } => self.swap(node, place, empty),
            FaultWhat::PutBack(node) => {
                self.node(node).held_down -= 1;
                self.revert(node);
                self.schedule(0, Event::Start { node });
            }
            FaultWhat::StoreFull(node) => self.node(node).broken.store_full -= 1,
            FaultWhat::Hurry(node) => self.admin(node, AdminRequest::Hurry(false)),
            FaultWhat::BadCopy { node, copy } => {
                let copies = &mut self.node(node).broken.copies;
                if let Some(at) = copies.iter().position(|it| *it == copy) {
                    copies.remove(at);
                }
            }
            FaultWhat::Detach(node) | FaultWhat::DetachAtView(node) => {
                self.node(node).doomed.retain(|(other, _)| *other != nr);
                let engine = self.nodes[node.index()].engine();
                if engine.is_some_and(|engine| engine.disk_state() == DiskState::Diskless) {
                    self.want_attach(node);
                }
            }
            FaultWhat::DiskAway(node) => {
                self.node(node).disk_away -= 1;
                self.attach_if_quiet(node);
            }
            FaultWhat::Pause(node) => {
                let target = self.node(node);
                target.paused = target.paused.saturating_sub(1);
                self.resume(node);
            }
            FaultWhat::Cut(wires) => wires.into_iter().for_each(|wire| self.wires.mend(wire)),
            FaultWhat::Mute(node) => self.node(node).muted -= 1,
            FaultWhat::Late { to, extra } => self.node(to).heard_late -= extra,
            FaultWhat::Slow { extra } => self.slow -= extra,
            FaultWhat::Narrow { per_byte } => self.links.per_byte -= per_byte,
            FaultWhat::Wire(mischief) => self.mischief_ends(nr, mischief),
            FaultWhat::Impair { .. } => self.links.impaired.retain(|(other, ..)| *other != nr),
            FaultWhat::FlipBit(_) => self.links.flips.retain(|(other, _)| *other != nr),
            FaultWhat::DiskError {
                node,
                op,
                per_mille,
                on,
            } => {
                let errors = &mut self.node(node).broken.data;
                let ended = (op, per_mille, on);
                if let Some(at) = errors.iter().position(|error| *error == ended) {
                    errors.remove(at);
                }
                if errors.is_empty() {
                    self.node(node).broken.sectors.clear();
                }
            }
            FaultWhat::MetaError { node, per_mille } => {
                let errors = &mut self.node(node).broken.meta;
                if let Some(at) = errors.iter().position(|error| *error == per_mille) {
                    errors.remove(at);
                }
            }
            FaultWhat::DiskStall { node, on } => self.disk_resumes(node, on),
            FaultWhat::SlowFlush { node, extra } => self.node(node).broken.flush_extra -= extra,
            FaultWhat::DiskHang { node, on } => self.disk_answers(node, on),
            FaultWhat::StoreStall { node, extra } => self.node(node).broken.store_extra -= extra,
            FaultWhat::HoldResync(node) => self.order_resync(node, self.hold_orders(fault.at)[1]),
            FaultWhat::PaceResync { node, .. } => {
                self.order_resync(node, ResyncOrder::Rate(ResyncRate::Unlimited));
            }
            FaultWhat::Invalidate(node) => self.admin(node, AdminRequest::KeepData),
            FaultWhat::Verify { node, .. } => {
                self.admin(node, AdminRequest::Verify(VerifyOrder::Stop));
            }
            FaultWhat::LoseWrite { node, block, .. } => {
                self.node(node).broken.strays.remove(&block);
            }
            FaultWhat::Rot { .. }
            | FaultWhat::Reset
            | FaultWhat::GiveUpDisk(_)
            | FaultWhat::Grow { .. }
            | FaultWhat::Backup(_)
            | FaultWhat::Rude(_)
            | FaultWhat::BackupArbitrator
            | FaultWhat::Restore(_)
            | FaultWhat::OnCue { .. }
            | FaultWhat::Strike { .. } => {}
            FaultWhat::Beyond(what) => self.beyond_ends(what),
            FaultWhat::NameVolume(node) => self.unname_volume(node),
            FaultWhat::RemoveVolume(_) => self.unname_removed(),
            FaultWhat::SuspendIo(node) => self.admin(node, AdminRequest::ResumeIo),
            FaultWhat::Move { to, .. } => self.end_move(to),
            FaultWhat::Hasty { node, order, .. } => self.end_haste(node, order),
            FaultWhat::Disconnect(node) => self.admin(node, AdminRequest::Connect),
            FaultWhat::MoveAway(_)
            | FaultWhat::Promote(_)
            | FaultWhat::Force(_)
            | FaultWhat::Fenced(_)
            | FaultWhat::Readmit { .. } => {}
            FaultWhat::Configure { node, .. } => {
                self.configure(node, self.plan.options.protocol);
            }
            FaultWhat::Automation { node, .. } => self.automate(node, Automation::default()),
            FaultWhat::Stop(node) => {
                self.kill(node);
                self.schedule(MILLIS, Event::Start { node });
            }
        }
    }

    /// The order requires a dead peer, so it is only given if that is true. It times out before the node would decide
    /// alone, which only a story of its own may do: two lineages that live at once no checker here understands.
    fn order_beside_a_dead_peer(&mut self, node: NodeId, order: Command) {
        const LESS_THAN_A_GRANT: Duration = Duration::from_millis(500);
        if self.nodes[node.peer().index()].process.is_none() {
            self.order_within(node, order, LESS_THAN_A_GRANT);
        }
    }

    /// Sets standby or maintenance. The daemon keeps them across restarts; here a new process has forgotten them.
    fn automate(&mut self, node: NodeId, automation: Automation) {
        if self.nodes[node.index()].process.is_some() {
            self.places[node.index()].automation = automation;
            self.tell_controller(node, ControllerInput::Automation(automation));
        }
    }

    /// `adjust` after the file was changed; a process that is down reads it when it starts.
    fn configure(&mut self, node: NodeId, protocol: ReplicationProtocol) {
        self.node(node).protocol = protocol;
        let configured = vec![self.configured(node)];
        self.tell_controller(node, ControllerInput::Configured(configured));
    }

    /// The orders that hold resyncs from `at` on and let them go on: an operator's, or those of a node whose resyncs
    /// take turns.
    fn hold_orders(&self, at: SimTime) -> [ResyncOrder; 2] {
        match self.plan.seed >= LATE_DISKS_FROM && at.0.is_multiple_of(2) {
            true => [true, false].map(ResyncOrder::Wait),
            false => [ResyncOrder::Pause, ResyncOrder::Resume],
        }
    }

    fn order_resync(&mut self, node: NodeId, order: ResyncOrder) {
        self.admin(node, AdminRequest::Resync(order));
    }

    /// Gives an operator's order to the engine. A process that is down does not get it, and a paused one gets it when
    /// it goes on.
    pub(super) fn admin(&mut self, node: NodeId, request: AdminRequest) {
        let input = Input::Admin(request);
        if self.plan.seed < LASTING_FROM {
            return self.step_engine(node, input);
        }
        let life = self.node(node).life;
        self.arrive(node, life, Arrival::Engine(input));
    }

    /// The moment that a fault waited for has come. Nothing happens if the fault has ended.
    pub(super) fn power_goes(&mut self, nr: usize, node: NodeId) {
        if !self.active_faults.contains(&nr) {
            return;
        }
        self.note_effect();
        if let FaultWhat::DetachAtView(_) = self.plan.faults[nr].what {
            return self.admin(node, AdminRequest::Detach);
        }
        self.node(node).broken.dark.push(nr);
        if let FaultWhat::KillAtView { .. } = self.plan.faults[nr].what {
            self.node(node).held_down += 1;
            self.kill(node);
            self.take_volume_back(node);
        } else {
            self.node(node).unpowered += 1;
            self.cut_power(node);
        }
    }

    /// A view was decided: some faults waited for that.
    pub(super) fn end_doomed(&mut self) {
        let newest = self.writer.newest();
        let grew = newest.is_some_and(|view| view.cause == ViewCause::Resized);
        for node in [NodeId::A, NodeId::B] {
            let target = self.node(node);
            let due = target.doomed.iter().position(|(_, grows)| grew || !grows);
            if target.process.is_some()
                && let Some(at) = due
            {
                let (nr, _) = target.doomed.remove(at);
                // Before the node can have heard of the view, or soon after.
                let after = self
                    .rng(Whose::Node(node), Stream::Power)
                    .log_between(MICROS, 10 * MILLIS);
                self.schedule(after, Event::PowerGoes { nr, node });
            }
        }
    }

    fn power_returns(&mut self, node: NodeId) {
        self.node(node).unpowered -= 1;
        if self.node(node).unpowered > 0 {
            return;
        }
        let now = self.now;
        self.nodes[node.index()].boot(now, &self.plan);
        self.trace.say(now, || format!("{node:?} has power"));
        self.schedule(MILLIS, Event::Start { node });
    }

    /// Ends all faults for ever, except lasting ones. From here on the cluster must recover in bounded time.
    pub(super) fn heal(&mut self) {
        self.trace.say(self.now, || "HEAL".into());
        for nr in self.active_faults.clone() {
            if self.plan.faults[nr].length != Fault::FOR_EVER {
                self.fault_ends(nr);
            }
        }
        self.healed = true;
        self.end_floods();
        self.end_choices();
        self.schedule(LOOK_EVERY, Event::Look);
    }

    /// The healed pair: settled, still on its way, or stuck.
    pub(super) fn look(&mut self) {
        self.reattach();
        let in_sync = self.writer.newest().map(|view| view.in_sync);
        if let Some(in_sync) = in_sync.filter(|_| self.no_good_replica_left()) {
            let nodes = [NodeId::A, NodeId::B].into_iter();
            self.exceed_budget(nodes.filter(|node| in_sync.contains(*node)));
        }
        let unsettled = self.unsettled();
        if unsettled.is_none() && self.serves_at_end() && self.is_verified_at_end() {
            self.watch_end();
            self.watch_doomed_sessions();
            self.done = true;
            return;
        }
        let limit = self.plan.options.safety.plus(self.settle_limit());
        if self.now > limit {
            self.done = true;
            let keeper = self.withdrawal_without_arbitrator();
            if let Some(keeper) = keeper.filter(|node| self.is_lost(*node)) {
                self.exceed_budget([keeper]);
            }
            if self.over_budget {
                self.watch_over_budget();
            } else {
                let seconds = self.settle_limit() / SECS;
                let detail = format!("{seconds} s after the heal: {}", self.who_waits());
                self.fail(Violation::new("liveness", detail));
            }
            return;
        }
        self.schedule(LOOK_EVERY, Event::Look);
    }

    /// What has not settled yet, and why.
    pub(super) fn who_waits(&self) -> String {
        let why = self.unsettled();
        let why = why.unwrap_or_else(|| "settled, as far as the nodes say".to_owned());
        let view = self.writer.newest().copied();
        let blockers = [NodeId::A, NodeId::B].map(|node| self.blockers(node));
        format!("{why}; blockers {blockers:?}; newest {view:?}")
    }

    /// Why a node does not serve, in its controller's words.
    fn blockers(&self, node: NodeId) -> String {
        let now = self.local_now(node);
        let process = self.nodes[node.index()].process.as_ref();
        let snapshot = process.and_then(|process| process.controller.snapshot(now, self.resource));
        snapshot.map_or_else(String::new, |snapshot| {
            format!(
                "{:?} {:?} {:?}",
                snapshot.blockers, snapshot.proposal, snapshot.last_abort
            )
        })
    }

    fn unsettled(&self) -> Option<String> {
        let snapshots = [NodeId::A, NodeId::B].map(|node| {
            self.nodes[node.index()]
                .engine()
                .map(|engine| engine.snapshot())
        });
        let [Some(a), Some(b)] = snapshots else {
            return Some("a node is down".into());
        };
        if a.lag_bytes + b.lag_bytes > 0 {
            return Some("the peer has not got everything yet".to_owned());
        }
        if let Some(why) = state::unsettled([&a, &b]) {
            return Some(why);
        }
        let primary = match a.role {
            Role::Primary => NodeId::A,
            Role::Secondary | Role::Unknown => NodeId::B,
        };
        if let Some(why) = self.not_at_home(primary) {
            return Some(why);
        }
        if !self.clients_done() {
            return Some(format!("clients wait: {:?}", self.clients));
        }
        let engines = [NodeId::A, NodeId::B].map(|node| self.nodes[node.index()].engine());
        let kept: usize = engines.into_iter().flatten().map(Engine::under_way).sum();
        (kept > 0 && self.plan.seed >= DAMAGE_FROM)
            .then(|| format!("{kept} requests stay in memory"))
    }

    /// After the heal an operator attaches failed replicas again; they come back by a resync.
    fn reattach(&mut self) {
        for node in [NodeId::A, NodeId::B] {
            let Some(engine) = self.nodes[node.index()].engine() else {
                continue;
            };
            let snapshot = engine.snapshot();
            if snapshot.replication == ReplicationState::Ahead {
                // An operator says that the link works, so the peer need not wait for its time.
                self.admin(node, AdminRequest::Connect);
                continue;
            }
            if snapshot.role == Role::Primary {
                continue;
            }
            match snapshot.disk {
                // As the daemon does it: the controller must hear that the failed device is gone, or it
                // would count as failed for as long as the process lives.
                DiskState::Failed => self.admin(node, AdminRequest::Detach),
                DiskState::Diskless => self.want_attach(node),
                _ => {}
            }
        }
    }

    /// Whether every replica that the view counts on has failed, or one has and the other's disk was exchanged for
    /// good: only an operator could help then, and this one does not.
    fn no_good_replica_left(&self) -> bool {
        let Some(view) = self.writer.newest() else {
            return false;
        };
        let counted = [NodeId::A, NodeId::B]
            .into_iter()
            .filter(|node| view.in_sync.contains(*node));
        let exchanged = |node: NodeId| self.nodes[node.index()].exchanged.is_foreign;
        let is_lost = |node| match exchanged(node) {
            // Its old disk is put back (`put_disks_back`).
            true => !self.is_remembered(node) || self.is_marked_failed(node),
            false => self.is_lost(node),
        };
        counted.clone().all(|node| self.is_marked_failed(node))
            || (counted.clone().any(exchanged) && counted.clone().all(is_lost))
    }

    pub(super) fn is_marked_failed(&self, node: NodeId) -> bool {
        self.nodes[node.index()].record().replica_failed || self.superblock_says_failed(node)
    }
}
