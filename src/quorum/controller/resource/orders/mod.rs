//! Executes an operator's commands ([`Command`]) on one resource, one at a time, as a state machine of [`Stage`]s. Each
//! command succeeds, is refused with its reasons, or ends as undecided while it may still take effect (`outcome.rs`).
//!
//! For example, `secondary` on the Primary first waits for a quorum. It then has the *engine* (the data path)
//! *quiesce*: suspend new requests and make all writes durable. The node steps down, and has the voters commit a
//! *hold*, which keeps both nodes from promoting themselves. If the quiesce times out, guest I/O resumes and the
//! command is refused.
//!
//! A *view* is the three voters' numbered record of the Primary and the in-sync replicas. The *Primary of record* is
//! the node that the view names; it is *active* while it really serves. A *beacon* is a heartbeat. A node is *parked*
//! while the whole cluster is being stopped. R20 cites docs/dev/rules.md.

mod foresight;
mod handover;
mod outcome;
mod removal;
mod voters;

use core::time::Duration;

use replicator::types::{Instant, NodeId, QuiesceId, View, ViewNumber, VoterId};

use super::Resource;
use super::peer::session::REJOIN_TIMEOUT;
use crate::controller::consensus::store::Dependent;
use crate::controller::context::{Context, Me, seen_window};
use crate::controller::input::{Command, OrderId};
use crate::controller::order::{Done, OrderRefusal};
use crate::controller::output::{Blocker, EngineCommand, StepDownReason};

/// How long the first promotion of a resource waits for a peer that is up but has not attached its replica yet.
pub(super) const ATTACH_TIMEOUT: Duration = Duration::from_secs(2);

/// The running command, and the lasting effects of earlier ones.
#[derive(Debug, Default)]
pub(super) struct Commands {
    running: Option<RunningCommand>,
    /// The version of the voter record that holds the newest command `up` or `down`. It may not be durable yet.
    up_version: u64,
    /// An operator issued `up` and this node has not served since. If it is the Primary of record, it may end the hold.
    ends_hold: bool,
}

/// A command being carried out.
#[derive(Clone, Copy, Debug)]
struct RunningCommand {
    id: OrderId,
    kind: Command,
    since: Instant,
    deadline: Instant,
    stage: Stage,
    /// When that stage began.
    stage_since: Instant,
    /// The newest view known when the command was given.
    about: ViewNumber,
    /// The store whose vote the command should end, as that view records it.
    vote: Option<VoterId>,
    /// Id of the newest quiesce request sent to the engine.
    quiesce: QuiesceId,
    /// Every acknowledged write is durable on all replicas in `in_sync`.
    quiesced: bool,
    /// The command is the `HandOver` of a parked node. The node only flushes and steps down, since the peer is
    /// stopping, too, and takes nothing over.
    parks: bool,
}

/// The stage that a command has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// `primary`: this node keeps proposing to serve.
    Promoting,
    /// A demotion waits until a majority is seen: without one the hold could not be recorded, and
    /// the node could not serve again either.
    AwaitingQuorum,
    /// The engine makes everything durable.
    Quiescing,
    /// The node serves no more; the hold is being committed.
    Holding,
    /// The node stepped down and said so; the peer should take over.
    Leaving,
    /// The peer did not take over: this node tries to serve again.
    Returning,
    /// A change of `up` is being written.
    Recording,
    /// A voter's vote is being ended, or given to another one.
    ChangingVoter,
    /// The last view, or one without the last volume, is being committed.
    Ending,
}

impl RunningCommand {
    /// Until when the command waits for a stale replica to rejoin the in-sync set: at most half of the command's time.
    fn awaits_rejoin_until(&self) -> Instant {
        let given = self.deadline.since(self.since);
        self.since.plus(REJOIN_TIMEOUT.min(given / 2))
    }

    fn is(&self, kind: Command) -> bool {
        self.kind == kind
    }
}

impl Commands {
    pub(super) fn stage(&self) -> Option<Stage> {
        self.running.map(|command| command.stage)
    }

    pub(super) fn kind(&self) -> Option<Command> {
        self.running.map(|command| command.kind)
    }

    /// The newest view known when the command was given.
    pub(super) fn about(&self) -> Option<ViewNumber> {
        self.running.map(|command| command.about)
    }

    pub(super) fn since(&self) -> Option<Instant> {
        self.running.map(|command| command.since)
    }

    pub(super) fn wants_primary(&self) -> bool {
        matches!(self.kind(), Some(Command::Primary | Command::Force))
    }

    /// Whether the running command is making this node stop serving, or needs it to stay inactive.
    pub(super) fn wants_down(&self) -> bool {
        match self.kind() {
            Some(
                Command::Secondary
                | Command::Down
                | Command::HandOver
                | Command::End
                | Command::Shorten { .. },
            ) => true,
            Some(Command::Move) => {
                matches!(self.stage(), Some(Stage::Quiescing | Stage::Leaving))
            }
            Some(
                Command::Primary
                | Command::Force
                | Command::Fenced
                | Command::Up
                | Command::ReadmitVoter(_)
                | Command::ReplaceVoter(_),
            )
            | None => false,
        }
    }

    /// Whether a command to end the resource or its last volume is being carried out.
    pub(super) fn is_ending(&self) -> bool {
        self.stage() == Some(Stage::Ending)
    }

    pub(super) fn has_quiesced(&self) -> bool {
        self.running.is_some_and(|command| command.quiesced)
    }

    pub(super) fn ends_hold(&self) -> bool {
        self.ends_hold
    }

    pub(super) fn note_activation(&mut self) {
        self.ends_hold = false;
    }

    /// The times at which the running command may advance or fail without any other input.
    pub(super) fn deadlines(&self, me: &Me) -> Option<[Instant; 6]> {
        let command = self.running?;
        Some([
            command.deadline,
            command.since.plus(ATTACH_TIMEOUT),
            command.awaits_rejoin_until(),
            // At the first of these a move gives up a silent peer, at the second a demotion gives up a missing
            // majority.
            command.since.plus(me.timing.suspicion),
            command.since.plus(seen_window(NodeId::ARBITRATOR, me)),
            command.stage_since.plus(command.timeout(me)),
        ])
    }

    /// Whether the running command's stage has lasted as long as it may.
    fn stage_is_over(&self, cx: &Context<'_>) -> bool {
        self.running
            .is_some_and(|command| cx.now >= command.stage_since.plus(command.timeout(cx.me)))
    }

    fn set_stage(&mut self, cx: &Context<'_>, stage: Stage) {
        if let Some(command) = &mut self.running {
            command.stage = stage;
            command.stage_since = cx.now;
        }
    }

    pub(super) fn check_invariants(&self) {
        let Some(order) = &self.running else { return };
        let demotes = matches!(order.kind, Command::Secondary | Command::Down);
        let hands_over = matches!(order.kind, Command::HandOver | Command::Move);
        let fits = match order.stage {
            Stage::Promoting => self.wants_primary(),
            Stage::AwaitingQuorum | Stage::Quiescing => demotes || hands_over,
            Stage::Holding => demotes,
            Stage::Leaving => hands_over,
            Stage::Returning => order.is(Command::Move),
            Stage::Recording => matches!(order.kind, Command::Up | Command::Down),
            Stage::ChangingVoter => {
                matches!(
                    order.kind,
                    Command::ReadmitVoter(_) | Command::ReplaceVoter(_)
                )
            }
            Stage::Ending => matches!(order.kind, Command::End | Command::Shorten { .. }),
        };
        debug_assert!(fits, "an order is in a stage of another one: {order:?}");
        debug_assert!(!order.quiesced || matches!(order.stage, Stage::Holding | Stage::Recording));
    }
}

impl Resource {
    /// Begins a command, or refuses it.
    pub(crate) fn on_command(
        &mut self,
        cx: &mut Context<'_>,
        id: OrderId,
        kind: Command,
        deadline: Instant,
    ) {
        let is_waived = self.consent.take_waiver(kind);
        if let Err(refusal) = self.check_may_begin(kind) {
            return cx.command_done(id, Err(refusal));
        }
        if kind == Command::Fenced {
            // `confirm-fenced`, by which an operator declares the peer dead, only records a fact. So it leaves a
            // running command alone, which may be waiting for that fact.
            let result = self.check_fenced(cx);
            if result.as_ref().is_ok_and(|done| !done.already) {
                self.peer.fence(self.newest_number());
            }
            return cx.command_done(id, result);
        }
        self.supersede_command(cx);
        if let Err(refusal) = self.check_end(cx, kind) {
            return cx.command_done(id, Err(refusal));
        }
        // The effect of an earlier `up`, to end the hold, stays pending until this node serves. `secondary` and `down`
        // cancel it.
        self.commands.ends_hold &= !matches!(kind, Command::Secondary | Command::Down);
        match self.first_stage(cx, kind) {
            // `true`: the resource is already as the command wants it.
            None => cx.command_done(id, Ok(self.done(true))),
            Some(stage) => {
                self.consent.begin_command(is_waived);
                self.commands.running = Some(RunningCommand {
                    id,
                    kind,
                    since: cx.now,
                    deadline,
                    stage,
                    stage_since: cx.now,
                    about: self.newest_number(),
                    vote: self.vote_to_end(kind),
                    quiesce: QuiesceId::default(),
                    quiesced: false,
                    parks: kind == Command::HandOver && cx.me.is_parked,
                });
                if kind == Command::Force || self.has_ended() {
                    // A forced or a first view needs a fresh data generation, the random id of a history of writes. The
                    // id drawn earlier may already be that of the view which this command replaces.
                    self.proposer.renew_generation(cx);
                }
                if stage == Stage::Recording {
                    self.record_up(kind);
                }
            }
        }
    }

    /// Refuses a command for an unknown resource, or one that must not interrupt the running command.
    fn check_may_begin(&self, kind: Command) -> Result<(), OrderRefusal> {
        if self.configured.is_none() && kind != Command::End {
            return Err(OrderRefusal::UnknownResource);
        }
        // Only a pending promotion can be superseded, and not by another promotion, a move or a removal.
        let promotes = |command| matches!(command, Command::Primary | Command::Force);
        let may_overrule = !promotes(kind)
            && !matches!(kind, Command::Move | Command::End | Command::Shorten { .. });
        match self.commands.kind().filter(|_| kind != Command::Fenced) {
            Some(running) if !(promotes(running) && may_overrule) => Err(OrderRefusal::Busy),
            _ => Ok(()),
        }
    }

    /// The first stage of a command; `None` if there is nothing to do.
    fn first_stage(&self, cx: &Context<'_>, kind: Command) -> Option<Stage> {
        let active = self.role.is_active();
        let up = self.is_up();
        // An earlier command may have been given up before its record was durable.
        let recorded = self.store.is_durable(self.commands.up_version);
        match kind {
            Command::Primary => (!active).then_some(Stage::Promoting),
            // An active Primary can be forced, too, if it is stalled without a lease or has lost its quorum for good.
            Command::Force => (!active || self.is_stuck(cx)).then_some(Stage::Promoting),
            Command::Up => (!up || !recorded || self.is_held_here(cx)).then_some(Stage::Recording),
            Command::Secondary | Command::Down if active => Some(Stage::AwaitingQuorum),
            Command::Fenced => None,
            Command::End | Command::Shorten { .. } => Some(Stage::Ending),
            Command::ReadmitVoter(_) | Command::ReplaceVoter(_) => {
                (!self.has_changed_voter(cx, kind)).then_some(Stage::ChangingVoter)
            }
            Command::HandOver if cx.me.is_parked => active.then_some(Stage::AwaitingQuorum),
            Command::HandOver => {
                // Hand over only if the peer is in sync or about to be, and no operator has disabled automatic moves.
                let follows = self.role.peer_is_in_sync(cx.me) || (active && self.may_rejoin(cx));
                let moves = follows && !cx.me.automation.forbids_automatic_moves();
                moves.then_some(Stage::AwaitingQuorum)
            }
            Command::Move => (!self.peer_serves(cx)).then_some(Stage::AwaitingQuorum),
            Command::Down => (up || !recorded).then_some(Stage::Recording),
            Command::Secondary => {
                // The Primary of record would serve again by itself, so it must be held, too. The same goes for a node
                // whose promotion may still be chosen, or whose hold may still be lost.
                let of_record = self
                    .record()
                    .standing()
                    .is_some_and(|view| view.primary == cx.me.node && !view.held);
                let names_me = |view: View| view.primary == cx.me.node && !view.is_end();
                let is_open = self.open_views().any(names_me);
                ((of_record || is_open) && up).then_some(Stage::Holding)
            }
        }
    }

    /// Whether this node, the Primary of record, does not serve because an operator held the resource.
    fn is_held_here(&self, cx: &Context<'_>) -> bool {
        let standing = self.record().standing();
        standing.is_some_and(|view| view.held && view.primary == cx.me.node)
    }

    /// Checks an operator's confirmation that the peer is dead. It is refused if anything shows the contrary, and
    /// counts as `already` done if no takeover is waiting for it.
    fn check_fenced(&self, cx: &Context<'_>) -> Result<Done, OrderRefusal> {
        // A one-way datagram is enough, and so is a data connection.
        if cx.hears_peer() || self.session.is_connected() || !cx.peer_is_suspect() {
            let last_seen = cx.now.since(cx.peer().heard().unwrap_or(cx.now));
            return Err(OrderRefusal::Blocked {
                blockers: vec![Blocker::PeerHeard { last_seen }],
                waited: Duration::ZERO,
            });
        }
        // The confirmation matters only while a takeover waits: for the peer's lease to expire, for a preferred peer to
        // boot, or for the Primary to return after a network outage.
        let is_founded = self.record().newest().is_some();
        let wait_ends = [
            self.grant.until(),
            self.head_start_until(cx.me),
            cx.me.outages.head_start_until(),
        ];
        let is_early = wait_ends.into_iter().any(|end| cx.now < end);
        let waits = !self.role.is_active() && is_early && is_founded;
        Ok(self.done(!waits))
    }

    /// Writes `up` or `down` to the voter record. The command completes when that is durable.
    fn record_up(&mut self, kind: Command) {
        let up = kind == Command::Up;
        self.commands.ends_hold = up;
        if !up {
            // Forget that the peer holds data. Otherwise that stale report could block the first promotion of a
            // recreated resource.
            self.peer.forget_data();
        }
        self.commands.up_version = self.store.change(|record| record.up = up);
        self.store
            .when_durable(self.commands.up_version, Dependent::UpRecorded);
    }

    /// Advances the running command.
    pub(super) fn progress_command(&mut self, cx: &mut Context<'_>) {
        let Some(command) = self.commands.running else {
            return;
        };
        match command.stage {
            _ if command.parks && !self.role.is_active() => self.complete_command(cx, true),
            Stage::AwaitingQuorum if command.parks => self.begin_quiesce(cx),
            Stage::Promoting => self.progress_promotion(cx),
            Stage::AwaitingQuorum | Stage::Quiescing if command.kind == Command::Move => {
                self.progress_move(cx, command.stage);
            }
            Stage::AwaitingQuorum => self.progress_awaiting_quorum(cx, &command),
            // This node stepped down meanwhile for another reason.
            Stage::Quiescing if !self.role.is_active() => {
                let next = match command.kind {
                    Command::HandOver => Stage::Leaving,
                    _ => Stage::Holding,
                };
                self.commands.set_stage(cx, next);
            }
            // Without any usable replica, the flush would never end. Acknowledged writes stay where they are, as after
            // a crash of this process.
            Stage::Quiescing
                if command.kind != Command::HandOver && self.has_no_usable_replica(cx) =>
            {
                self.step_down(cx, StepDownReason::Ordered);
                self.commands.set_stage(cx, Stage::Holding);
            }
            Stage::Holding => self.progress_hold(cx, command.kind),
            Stage::Leaving => self.progress_leaving(cx, command.kind),
            Stage::Returning => self.progress_returning(cx),
            Stage::ChangingVoter => self.progress_voter_change(cx),
            Stage::Ending => self.progress_ending(cx),
            Stage::Quiescing | Stage::Recording => {}
        }
        let over =
            |command: RunningCommand| cx.now >= command.deadline && !command.outlives_deadline();
        if self.commands.running.is_some_and(over) {
            self.abandon_command(cx);
        }
    }

    /// Advances a demotion or a hand-over until the quiesce can begin.
    fn progress_awaiting_quorum(&mut self, cx: &mut Context<'_>, command: &RunningCommand) {
        let handover = command.kind == Command::HandOver;
        if self.awaits_rejoin(cx) {
            // Wait: the next view will list both replicas as in sync.
        } else if handover && !self.role.peer_is_in_sync(cx.me) {
            // The peer was removed meanwhile, or this node serves no more.
            self.complete_command(cx, true);
        } else if handover && !self.peer_could_follow(cx) {
            // Wait: the peer's next beacon may say that it can.
        } else if handover && self.awaits_view(cx) {
            // Wait: the next view may leave no other node that could serve.
        } else if !self.role.is_active() {
            self.commands.set_stage(cx, Stage::Holding);
        } else if self.votes_seen(cx, None) >= self.votes_needed() {
            self.begin_quiesce(cx);
        } else if !handover && cx.now >= command.since.plus(seen_window(NodeId::ARBITRATOR, cx.me))
        {
            // Both other voters were asked, and none answered. Tell the operator, and go on serving guests.
            self.abandon_command(cx);
        }
    }

    /// Lets the engine make everything durable. New requests of guests wait from now on.
    fn begin_quiesce(&mut self, cx: &mut Context<'_>) {
        self.commands.set_stage(cx, Stage::Quiescing);
        if let Some(command) = &mut self.commands.running {
            command.quiesce = QuiesceId(cx.next_op().0);
            cx.engine(EngineCommand::Quiesce(command.quiesce));
        }
    }

    /// Completes `primary` once this node serves. Refuses it early if a blocker cannot clear by waiting.
    fn progress_promotion(&mut self, cx: &mut Context<'_>) {
        if self.role.is_active() {
            if !self.progress_forced_primary(cx) {
                self.complete_command(cx, false);
            }
            return;
        }
        let blockers = self.promotion_blockers(cx);
        // The peer's last beacon may say that it serves although it has died since: its next beacon decides, or its
        // silence. That does not apply if this replica is not in sync: then the peer may go on serving unheard.
        let heard = self
            .peer
            .is_heard_since(self.commands.since().unwrap_or(cx.now));
        let newest = self.record().newest();
        let is_in_sync = newest.is_some_and(|view| view.in_sync.contains(cx.me.node));
        let serves = |blocker: &Blocker| matches!(blocker, Blocker::PeerActive { .. });
        // The beacon may also describe a replica that was removed a moment ago, and has a blank successor by now. No
        // other reason goes away with the peer's silence.
        let has_old_data = blockers.contains(&Blocker::LeftOver { here: false });
        let claim_may_be_stale =
            !heard && (has_old_data || is_in_sync && blockers.iter().any(serves));
        if !claim_may_be_stale
            && blockers
                .iter()
                .any(|blocker| !blocker.may_clear_by_waiting())
        {
            self.fail_command(cx, blockers);
        }
    }

    /// Waits until a committed view is held or names the peer, and no proposal of this node is undecided. `down` then
    /// goes on to record that the resource is down.
    fn progress_hold(&mut self, cx: &mut Context<'_>, kind: Command) {
        let held_or_not_ours = self
            .committed()
            .is_none_or(|view| view.held || view.primary != cx.me.node);
        if !held_or_not_ours || self.open_views().next().is_some() {
            return;
        }
        if kind == Command::Down {
            self.commands.set_stage(cx, Stage::Recording);
            self.record_up(kind);
        } else {
            self.complete_command(cx, false);
        }
    }

    /// Continues the command once the engine has quiesced. A late answer to an abandoned command is ignored, since
    /// guests may have written since.
    pub(super) fn on_quiesced(&mut self, cx: &mut Context<'_>, answered: QuiesceId) {
        let awaits = |command: &RunningCommand| {
            command.stage == Stage::Quiescing && command.quiesce <= answered
        };
        let Some(command) = self.commands.running.filter(awaits) else {
            replicator::rare!(
                "a late answer is to an order that was given up (R20)",
                if self.commands.stage() == Some(Stage::Quiescing)
            );
            return;
        };
        let Some(view) = self.role.view() else { return };
        match command.kind {
            _ if command.parks => {
                self.step_down(cx, StepDownReason::Ordered);
                self.complete_command(cx, true);
            }
            Command::HandOver | Command::Move => self.leave_to_peer(cx, &view, command.kind),
            _ => {
                self.step_down(cx, StepDownReason::Ordered);
                self.commands.set_stage(cx, Stage::Holding);
                if let Some(command) = &mut self.commands.running {
                    command.quiesced = true;
                }
            }
        }
    }

    /// Ends the running command with success. `already` says that there was nothing to change.
    pub(super) fn complete_command(&mut self, cx: &mut Context<'_>, already: bool) {
        if let Some(command) = self.commands.running.take() {
            cx.command_done(command.id, Ok(self.done(already)));
        }
    }

    /// Ends the running command with the reasons why it is stuck, and undoes its current stage.
    fn abandon_command(&mut self, cx: &mut Context<'_>) {
        let mut blockers = match self.commands.stage() {
            Some(Stage::Promoting) if self.proposer.is_force_undecided() => Vec::new(),
            Some(Stage::Promoting) => self.promotion_blockers(cx),
            Some(Stage::Quiescing) => {
                self.unquiesce(cx);
                vec![Blocker::NotQuiet]
            }
            Some(Stage::Recording) => {
                replicator::rare!("an up or down is given up before it is recorded");
                // The record may still be written, and would then end whichever command runs by that time.
                self.store.forget(&Dependent::UpRecorded);
                vec![Blocker::StoreSlow]
            }
            Some(Stage::ChangingVoter) => self.voter_change_blockers(cx),
            Some(Stage::Holding) => {
                // A voter may have accepted the hold. Guests must not stay off because of a command that has failed.
                self.commands.ends_hold = true;
                Vec::new()
            }
            Some(Stage::AwaitingQuorum) if self.commands.kind() == Some(Command::Move) => {
                self.move_blockers(cx)
            }
            Some(Stage::AwaitingQuorum | Stage::Leaving | Stage::Returning | Stage::Ending)
            | None => Vec::new(),
        };
        let seen = self.votes_seen(cx, None);
        if blockers.is_empty() && seen < self.votes_needed() && !self.proposer.is_force_undecided()
        {
            blockers.push(Blocker::NoQuorum { seen });
        }
        if blockers.is_empty() {
            blockers.push(Blocker::Undecided);
        }
        self.fail_command(cx, blockers);
    }

    fn done(&self, already: bool) -> Done {
        Done {
            already,
            view: self.committed_number(),
        }
    }

    /// Whether a command that makes this node step down should wait for a returning replica. The view that this node
    /// leaves behind decides which node may serve next, so it should list both replicas as in sync.
    fn awaits_rejoin(&self, cx: &Context<'_>) -> bool {
        let in_time = |command: RunningCommand| cx.now < command.awaits_rejoin_until();
        self.role.is_active()
            && !self.role.peer_is_in_sync(cx.me)
            && self.may_rejoin(cx)
            && self.commands.running.is_some_and(in_time)
    }
}
