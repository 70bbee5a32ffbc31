//! This node as a proposer: one round of the register at a time, from the wanted change to the commit.

use replicator::types::{
    Ballot, CommittedView, InSync, Instant, NodeId, ReplicaFacts, View, ViewCause, ViewNumber,
    VoterId, VoterSet,
};

use super::{AddStage, Context, Me, Resource};
use crate::controller::consensus::decision::{Knowledge, Outcome, Step, has_left};
use crate::controller::consensus::register::{Promise, Read, Round};
use crate::controller::consensus::view::{Abort, Change, Proposal, ProposalKind};
use crate::controller::output::{ControllerEvent, EngineCommand, Evidence, StepDownReason};
use crate::controller::rules::Rules;
use crate::controller::wire::message::Part;

/// A round under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    round: Round,
    stage: Stage,
    /// When to repeat the message to voters that have not answered.
    again_at: Instant,
    repeats: u32,
    /// The newest committed view known when it began.
    committed_at_begin: ViewNumber,
    /// Voters that refused this round, as bits.
    refused_by: u8,
    /// This voter may decide alone: the ballot is higher than any round that this node may not have heard of.
    alone: bool,
}

#[derive(Clone, Copy, Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "one exists per resource under decision; a box would only cost Copy"
)]
enum Stage {
    /// Waiting for a majority of promises.
    Preparing,
    /// This node will propose to serve in place of the peer, and has sealed the old view: waits until the seal is
    /// durable and the engine has drained.
    Draining {
        view: View,
        change: Change,
        seal: ViewNumber,
        seal_version: u64,
        drained: bool,
    },
    /// Waiting for a majority of acceptances. `change` is this node's own, `None` if it finishes another node's
    /// view.
    Accepting { change: Option<Change> },
}

/// A view that this node proposed, with its Accept sent and its outcome unknown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Undecided {
    pub(super) view: View,
    pub(super) change: Change,
}

/// Whether a voter that should be dismissed is there, as far as a round shows.
enum Presence {
    /// Both other voters have promised. This one is silent, or answered with another store.
    Gone,
    /// Not every voter has had the time to answer.
    Open,
    /// The voter has promised: it is there, with the recorded store.
    Alive,
}

/// How often a voter is asked again before its silence counts.
const ASKED_AGAIN: u32 = 2;

/// Number of repetitions at the interval of beacons. Later ones come once a second, so that a long partition causes
/// little traffic.
const EAGER_REPEATS: u32 = 10;
const LAZY_REPEAT: core::time::Duration = core::time::Duration::from_secs(1);

/// Back-off windows double up to this power of two: 16 quarter beacons.
const BACK_OFF_DOUBLINGS_MAX: u32 = 4;

impl Attempt {
    pub(super) fn again_at(&self) -> Instant {
        self.again_at
    }

    pub(super) fn is_alone(&self) -> bool {
        self.alone
    }

    pub(super) fn round_number(&self) -> u32 {
        self.round.ballot.round
    }

    /// Number of the newest view that a promise named.
    pub(super) fn newest_promised(&self) -> ViewNumber {
        let promises = self.round.promises.iter().flatten();
        let accepted = promises.filter_map(|promise| promise.accepted);
        let numbers = accepted.map(|(_, view)| view.number);
        numbers.max().unwrap_or(ViewNumber::NONE)
    }

    fn presence_of(&self, voters: &VoterSet, voter: NodeId, id: VoterId) -> Presence {
        let votes = |node: &NodeId| {
            let promise = self.round.promises[node.index()];
            *node != voter && promise.is_some_and(|it| voters.recognises(*node, it.voter))
        };
        let both = NodeId::ALL.iter().filter(|node| votes(node)).count() == 2;
        match self.round.promises[voter.index()] {
            Some(promise) if promise.voter == id => Presence::Alive,
            Some(_) if both => Presence::Gone,
            None if both && self.repeats >= ASKED_AGAIN => Presence::Gone,
            _ => Presence::Open,
        }
    }

    /// Whether the voter of `node` has promised this round.
    pub(super) fn has_promise_of(&self, node: NodeId) -> bool {
        self.round.promises[node.index()].is_some()
    }
}

impl Resource {
    /// Name of the change that is being decided, for `status`.
    pub(super) fn proposal_kind(&self) -> Option<ProposalKind> {
        match self.attempt?.stage {
            Stage::Preparing => self.undecided.map(|undecided| undecided.change.kind()),
            Stage::Draining { change, .. } => Some(change.kind()),
            Stage::Accepting { change } => change.map(|change| change.kind()),
        }
    }

    /// Begins, continues or gives up a round, depending on what this node wants and what the voters answered.
    pub(super) fn progress_rounds(&mut self, cx: &mut Context<'_>) {
        match self.attempt.map(|attempt| attempt.stage) {
            None => self.begin_round(cx),
            Some(Stage::Preparing) => self.progress_preparing(cx),
            Some(Stage::Draining { .. }) => self.progress_draining(cx),
            Some(Stage::Accepting { .. }) => self.progress_accepting(cx),
        }
        self.repeat(cx);
    }

    fn begin_round(&mut self, cx: &mut Context<'_>) {
        if cx.now < self.pause_until || !self.wants_round(cx) {
            return;
        }
        let promised = self.record().acceptor.promised.round;
        let highest = self.highest_round.max(promised);
        if highest >= Ballot::ROUND_MAX {
            return self.end_of_rounds(cx);
        }
        self.begin_round_at(cx, highest + 1, false);
    }

    /// Begins the round `number`, which must be higher than every earlier one.
    pub(super) fn begin_round_at(&mut self, cx: &mut Context<'_>, number: u32, alone: bool) {
        self.highest_round = number;
        let ballot = Ballot {
            round: number,
            node: cx.me.node.raw(),
            incarnation: cx.me.incarnation,
        };
        self.attempt = Some(Attempt {
            round: Round::new(ballot),
            stage: Stage::Preparing,
            again_at: cx.now.plus(cx.me.timing.beacon),
            repeats: 0,
            committed_at_begin: self.committed_number(),
            refused_by: 0,
            alone,
        });
        cx.send_others(&Part::Prepare {
            resource: self.id,
            ballot,
        });
        self.on_prepare(cx, cx.me.node, ballot);
    }

    /// Reports once that no higher round is left. After two billion rounds only a forged ballot leads here.
    pub(super) fn end_of_rounds(&mut self, cx: &mut Context<'_>) {
        if !core::mem::replace(&mut self.exhausted, true) {
            cx.event(ControllerEvent::RoundsExhausted { resource: self.id });
        }
    }

    fn progress_preparing(&mut self, cx: &mut Context<'_>) {
        let Some(attempt) = self.attempt else { return };
        if !self.wants_round(cx) {
            self.attempt = None;
            return;
        }
        match self.read_round(cx, &attempt) {
            None => self.progress_alone(cx, &attempt),
            // The first view should record every voter that is there: wait a little for the third one.
            Some(Read::Empty) if self.awaits_third_voter(cx, &attempt) => {}
            Some(read) => self.decide(cx, read),
        }
    }

    /// What the promises say. If one vote decided the view, the promise of that voter alone proves it, even after
    /// others have overruled it. So such a view counts only if this node has promised, too, and knows no newer one.
    fn read_round(&self, cx: &Context<'_>, attempt: &Attempt) -> Option<Read> {
        let read = attempt.round.read(&cx.me.rules)?;
        let view = match &read {
            Read::Empty => return Some(read),
            Read::Chosen(committed) => committed.view(),
            Read::Unfinished(view) => view,
        };
        let alone = view.voters.needed() == 1;
        let known = view.number >= self.committed_number();
        (!alone || (known && attempt.has_promise_of(cx.me.node))).then_some(read)
    }

    fn awaits_third_voter(&self, cx: &Context<'_>, attempt: &Attempt) -> bool {
        if attempt.round.promises[cx.me.node.index()].is_none() {
            // This node's own store may be the slowest. If the first view did not record this node it would have no
            // vote, and if one of the others is lost nothing could be changed any more.
            return true;
        }
        let missing_but_seen = cx.others().any(|node| {
            attempt.round.promises[node.index()].is_none()
                && cx.peers[node.index()].voter().is_some()
        });
        missing_but_seen && attempt.repeats < 2
    }

    /// Acts on what a majority says the register holds: finishes that view, or applies the wanted change to it.
    fn decide(&mut self, cx: &mut Context<'_>, read: Read) {
        let undecided = self.undecided;
        let step = Step::after(read, &self.knowledge(cx));
        self.may_be_behind &= matches!(step, Step::Finish { .. });
        match step {
            Step::Contradiction => {
                self.contradiction(cx, self.committed_number());
                self.give_up_round(cx);
                self.pause_until = cx.now.plus(LAZY_REPEAT);
            }
            Step::Overtaken => self.give_up_round(cx),
            Step::Resolved(committed) => {
                replicator::rare!("a proposal turns out to be decided");
                self.attempt = None;
                self.on_committed(cx, committed, undecided.map(|undecided| undecided.change));
            }
            Step::Finish {
                view,
                own,
                superseded,
            } => {
                if superseded {
                    self.step_down(cx, StepDownReason::Superseded);
                }
                replicator::rare!("a round finishes the view of another node", if !own);
                let change = undecided.filter(|_| own).map(|undecided| undecided.change);
                self.accept(cx, view, change);
            }
            Step::Decide {
                current,
                superseded,
            } => {
                if superseded {
                    self.step_down(cx, StepDownReason::Superseded);
                }
                if let Some(view) = current.filter(|view| self.is_news(view)) {
                    self.note_committed(cx, view);
                    cx.engine(self.id, EngineCommand::Learned(view));
                }
                self.decide_on(cx, current);
            }
        }
    }

    /// Whether `view`, which the voters hold, is not known here. It may also replace another view of its number, which
    /// this node takes for committed, if an arbitrator has forgotten that one and no node could repeat it.
    pub(super) fn is_news(&self, view: &View) -> bool {
        let number = self.committed_number();
        let differs = || {
            self.committed()
                .is_some_and(|it| it.primary != view.primary)
        };
        view.number > number || (view.number == number && self.active.is_none() && differs())
    }

    /// What this node knows besides the register.
    pub(super) fn knowledge(&self, cx: &Context<'_>) -> Knowledge {
        let proposed = self.attempt.and_then(|attempt| match attempt.stage {
            Stage::Accepting { change } => attempt.round.proposed.filter(|_| change.is_some()),
            Stage::Preparing | Stage::Draining { .. } => None,
        });
        Knowledge {
            node: cx.me.node,
            committed: self.committed(),
            committed_at_begin: self
                .attempt
                .map_or(ViewNumber::NONE, |attempt| attempt.committed_at_begin),
            active: self.active.map(|active| active.view),
            undecided: proposed.or(self.undecided.map(|undecided| undecided.view)),
        }
    }

    /// The register certainly holds `current`: determines again what this node wants, and proposes that.
    fn decide_on(&mut self, cx: &mut Context<'_>, current: Option<View>) {
        let Some(attempt) = self.attempt else { return };
        let wanted = self
            .desire(cx)
            .filter(|change| !self.overlooks_peer(cx, change, current.as_ref()));
        let Some(mut change) = wanted else {
            return self.correct_own_vote(cx, current);
        };
        if let Change::AddVoter { voter, .. } = change
            && current.is_some_and(|view| view.voters.needed() == 1)
            && !attempt.has_promise_of(voter)
        {
            // From then on its vote is needed, so it must have promised: a node that only answers beacons may be
            // unable to vote.
            return;
        }
        // Not checked again if an Accept of this change was already sent: that has to be decided first.
        if let (Change::DismissVoter { voter, id }, Some(view), None) =
            (change, current, self.undecided)
        {
            match attempt.presence_of(&view.voters, voter, id) {
                Presence::Gone => {}
                Presence::Open => return,
                Presence::Alive => return self.give_up_round(cx),
            }
        }
        // Allowed: this round has proposed nothing yet, and another node's round could end it here, too.
        if !attempt.alone && replicator::buggify!("a round is given up and begun again") {
            return self.give_up_round(cx);
        }
        if let Change::Found { voters, .. } = &mut change {
            *voters = attempt.round.met();
        }
        let proposal = Proposal {
            node: cx.me.node,
            voter: cx.me.voter,
            change,
        };
        match proposal.apply(current.as_ref(), &cx.me.rules) {
            Ok(view) if change.succeeds_peer() => self.begin_drain(cx, view, change),
            Ok(view) => self.accept(cx, view, Some(change)),
            // The change follows from a view that only this node's own voter holds.
            Err(_) if self.holds_newer_than(current.as_ref()) => self.correct_own_vote(cx, current),
            Err(reason) => self.abort(cx, change, reason),
        }
    }

    /// Whether this inactive node's own voter holds a view that is newer than `current`, which the register holds.
    fn holds_newer_than(&self, current: Option<&View>) -> bool {
        self.active.is_none() && current.is_some_and(|view| self.newest_number() > view.number)
    }

    /// Ends a round in which nothing has to change. This node's own voter may hold a view that lost to a later
    /// round, and until that is corrected the node takes it for the newest. If so, the view that the register holds
    /// is proposed again.
    fn correct_own_vote(&mut self, cx: &mut Context<'_>, current: Option<View>) {
        let misled = self.active.is_none() && self.record().newest() != current.as_ref();
        match current.filter(|_| misled) {
            Some(view) => self.accept(cx, view, None),
            None => self.attempt = None,
        }
    }

    /// Seals the old view in the same step in which the grant is checked (R22), and lets the engine drain (R13).
    pub(super) fn begin_drain(&mut self, cx: &mut Context<'_>, view: View, change: Change) {
        let (seal, rules) = match change {
            // A forced view may skip numbers, so `seal_before` says up to which view the peer is refused.
            Change::Force { .. } => (self.seal_before(cx.me), cx.me.rules.of_force()),
            // The predecessor of the new view.
            _ => (ViewNumber(view.number.0 - 1), cx.me.rules),
        };
        let evidence = self.evidence(seal, &change, &rules);
        if evidence != Evidence::Silence {
            replicator::rare!("a takeover needs no wait: fenced, or handed over");
            self.grant.seal_handed_over(seal, &cx.me.rules);
        } else if !self.grant.seal_if_over(cx.now, seal, &rules) {
            // This view was only wanted because the same grant was over, in this same step.
            debug_assert!(false, "the grant runs on, and {view:?} was wished for");
            self.attempt = None;
            return;
        }
        let sealed = self.grant.seal();
        let seal_version = self.store.change(|record| {
            if cx.me.rules.durable_seal {
                record.seal = sealed;
            }
        });
        if let Some(attempt) = &mut self.attempt {
            attempt.stage = Stage::Draining {
                view,
                change,
                seal,
                seal_version,
                drained: false,
            };
        }
        cx.event(ControllerEvent::Sealed {
            resource: self.id,
            seal,
            evidence,
        });
        cx.engine(self.id, EngineCommand::Drain { seal });
    }

    /// What shows that the Primary of view `seal` serves no more, when `change` replaces it.
    fn evidence(&self, seal: ViewNumber, change: &Change, rules: &Rules) -> Evidence {
        let newest = self.record().newest().map(|view| view.number);
        // A view is held only once its Primary serves no more.
        if has_left(self.peer_left, seal, rules) || matches!(change, Change::Claim { .. }) {
            Evidence::HandedOver
        } else if self.peer_fenced.is_some() && self.peer_fenced == newest {
            Evidence::Fenced
        } else {
            Evidence::Silence
        }
    }

    /// The engine answers a drain.
    pub(super) fn on_drained(&mut self, cx: &mut Context<'_>, seal: ViewNumber, ok: bool) {
        let Some(attempt) = &mut self.attempt else {
            return;
        };
        let Stage::Draining {
            seal: asked,
            change,
            drained,
            ..
        } = &mut attempt.stage
        else {
            return;
        };
        if *asked != seal {
            return;
        }
        // A forced promotion also accepts a replica that may lack writes, as long as no earlier write can land
        // later.
        if ok || matches!(change, Change::Force { .. }) {
            *drained = true;
        } else {
            // Usually the engine has reported the fault before, and this node does not want the takeover any more.
            self.attempt = None;
            self.vetoed = true;
            cx.event(ControllerEvent::Vetoed { resource: self.id });
        }
    }

    fn progress_draining(&mut self, cx: &mut Context<'_>) {
        let Some(Attempt {
            stage:
                Stage::Draining {
                    view,
                    change,
                    seal_version,
                    drained,
                    ..
                },
            ..
        }) = self.attempt
        else {
            return;
        };
        // Meanwhile the replica may have been detached, or the order given up. Or the engine has reported late that the
        // replica may lack acknowledged writes: then the view must say so (R17).
        let is_lossy = |change| matches!(change, Change::Takeover { lossy: true, .. });
        let is_other =
            |wish: Change| wish.kind() != change.kind() || is_lossy(wish) && !is_lossy(change);
        if self.desire(cx).is_none_or(is_other) {
            replicator::rare!("a takeover is given up while it drains");
            self.attempt = None;
            return;
        }
        if (drained || !cx.me.rules.drain) && self.store.is_durable(seal_version) {
            self.accept(cx, view, Some(change));
        }
    }

    fn accept(&mut self, cx: &mut Context<'_>, view: View, change: Option<Change>) {
        let Some(attempt) = &mut self.attempt else {
            return;
        };
        attempt.round.propose(view);
        attempt.stage = Stage::Accepting { change };
        attempt.again_at = cx.now.plus(cx.me.timing.beacon);
        attempt.repeats = 0;
        let ballot = attempt.round.ballot;
        if let Some(change) = change {
            // From here on the outcome is unknown until a majority answers.
            self.undecided = Some(Undecided { view, change });
            if matches!(change, Change::Add { .. }) {
                self.add_at_large = Some(view.number);
            }
        }
        cx.send_others(&Part::Accept {
            resource: self.id,
            ballot,
            view,
        });
        self.on_accept(cx, cx.me.node, ballot, &view);
    }

    pub(super) fn abort(&mut self, cx: &mut Context<'_>, change: Change, reason: Abort) {
        let kind = change.kind();
        self.attempt = None;
        // No successor will ever be possible, so there is no hurry to try again.
        let pause = match reason {
            Abort::Exhausted { .. } => LAZY_REPEAT,
            _ => cx.me.timing.beacon,
        };
        self.pause_until = cx.now.plus(pause);
        self.last_abort = Some((kind, reason));
        self.undecided = None;
        match change {
            // The change was never sent, or a newer view outranks it: the engine may prepare again.
            Change::Leave { .. } => {
                replicator::rare!("a leave is given up");
                self.leave = None;
                cx.engine(self.id, EngineCommand::ProposalAborted);
            }
            Change::Resize { .. } => self.growth = None,
            Change::Add { .. } if self.add_at_large.is_none() => {
                self.add = AddStage::Resynced;
                cx.engine(self.id, EngineCommand::ProposalAborted);
            }
            _ => {}
        }
        cx.event(ControllerEvent::Aborted {
            resource: self.id,
            kind,
            reason,
        });
    }

    fn progress_accepting(&mut self, cx: &mut Context<'_>) {
        let Some(attempt) = self.attempt else { return };
        // After two refusals no majority is left. After one there may be, but it is not waited for long.
        let refusals = attempt.refused_by.count_ones();
        // The voters that should have accepted are gone, and a forced promotion does not wait for them.
        let in_vain = !attempt.alone && self.is_left_alone(cx);
        if in_vain || refusals >= 2 || (refusals == 1 && cx.now >= attempt.again_at) {
            self.give_up_round(cx);
        }
    }

    /// A node has come back. The Primary of record repeats its question at once, to learn whether it may go on.
    /// Other nodes do not: one that wants to take over may not have heard yet that the Primary is alive.
    pub(in super::super) fn on_arrival(&mut self, me: NodeId, now: Instant) {
        self.compared_at = now;
        let newest = self.record().newest();
        if newest.is_some_and(|view| view.primary == me)
            && let Some(attempt) = &mut self.attempt
        {
            attempt.repeats = 0;
            attempt.again_at = now;
        }
    }

    /// Repeats the message of the present phase to voters that have not answered. All messages are idempotent.
    fn repeat(&mut self, cx: &mut Context<'_>) {
        let Some(attempt) = &mut self.attempt else {
            return;
        };
        if cx.now < attempt.again_at {
            return;
        }
        attempt.repeats += 1;
        let pace = if attempt.repeats < EAGER_REPEATS {
            cx.me.timing.beacon
        } else {
            LAZY_REPEAT.max(cx.me.timing.beacon)
        };
        attempt.again_at = cx.now.plus(pace);
        let (round, resource) = (attempt.round, self.id);
        let ballot = round.ballot;
        for node in cx.others() {
            match round.proposed {
                None if round.promises[node.index()].is_none() => {
                    cx.send(node, Part::Prepare { resource, ballot });
                }
                Some(view) if round.accepted_by[node.index()].is_none() => {
                    cx.send(
                        node,
                        Part::Accept {
                            resource,
                            ballot,
                            view,
                        },
                    );
                }
                _ => {}
            }
        }
    }

    /// Handles a voter's answer, which may be for a round that was given up long ago.
    pub(in super::super) fn on_reply(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        voter: VoterId,
        part: &Part,
    ) {
        let Some(attempt) = &mut self.attempt else {
            return;
        };
        let round = &mut attempt.round;
        match part {
            Part::Promise {
                ballot, accepted, ..
            } if *ballot == round.ballot => {
                round.note_promise(
                    from,
                    Promise {
                        voter,
                        accepted: *accepted,
                    },
                );
            }
            Part::Accepted { ballot, .. } if *ballot == round.ballot => {
                if let Some(committed) = round.note_accepted(from, voter) {
                    let Stage::Accepting { change } = attempt.stage else {
                        return;
                    };
                    self.attempt = None;
                    self.on_committed(cx, committed, change);
                }
            }
            Part::Nack {
                ballot, promised, ..
            } if *ballot == round.ballot => {
                attempt.refused_by |= 1 << from.index();
                self.highest_round = self.highest_round.max(promised.round);
                if !matches!(attempt.stage, Stage::Accepting { .. }) {
                    self.give_up_round(cx);
                }
            }
            _ => {}
        }
    }

    /// Gives way to a higher round of another node if this node has sent no Accept yet: its own round would only be
    /// an obstacle. So a node that has sealed a view does not block the Primary's Recover (F18).
    pub(super) fn yield_to(&mut self, cx: &mut Context<'_>, ballot: Ballot) {
        self.highest_round = self.highest_round.max(ballot.round);
        let gives_way = self.attempt.is_some_and(|attempt| {
            ballot > attempt.round.ballot && !matches!(attempt.stage, Stage::Accepting { .. })
        });
        if gives_way {
            self.give_up_round(cx);
        }
    }

    /// Ends the round without a result, and waits for a random time, which grows each time in a row: so two nodes do
    /// not interrupt each other for ever.
    fn give_up_round(&mut self, cx: &mut Context<'_>) {
        self.attempt = None;
        let doublings = self.nacks.min(BACK_OFF_DOUBLINGS_MAX);
        self.nacks = self.nacks.saturating_add(1);
        let window = cx.me.timing.beacon / 4 * (1 << doublings);
        self.pause_until = cx.now.plus(cx.random.below(window));
    }

    /// Handles `committed`, which a majority has durably accepted. `change` is this node's own, `None` if the view
    /// was another node's.
    fn on_committed(
        &mut self,
        cx: &mut Context<'_>,
        committed: CommittedView,
        change: Option<Change>,
    ) {
        let view = *committed.view();
        self.nacks = 0;
        self.pause_until = cx.now;
        self.undecided = None;
        self.may_be_behind = false;
        self.note_committed(cx, view);
        if self.add_at_large.is_some_and(|add| view.number >= add) {
            self.add_at_large = None;
        }
        cx.send_others(&Part::Learned {
            resource: self.id,
            view,
        });
        cx.outlet.urgent.push(self.id);
        let newest = self
            .record()
            .newest()
            .map_or(ViewNumber::NONE, |view| view.number);
        match Outcome::of(committed, &self.knowledge(cx), change, newest) {
            Outcome::Activate(activation) if self.can_serve(cx.me, &view) => {
                self.activate(cx, activation);
            }
            Outcome::Activate(_) | Outcome::Learn => {
                cx.engine(self.id, EngineCommand::Committed(committed));
            }
            Outcome::Continue => {
                if let Some(active) = &mut self.active {
                    active.view = view;
                }
                if view.in_sync != InSync::BOTH {
                    // Even if this round only finished an undecided view: the flag is about a view that is over, and
                    // must not remove the peer from a later one.
                    self.peer_unprepared = false;
                }
                self.note_own_commit(cx, change);
                cx.engine(self.id, EngineCommand::Committed(committed));
                if self.replica.is_none() {
                    // It was detached while the view still counted on the peer's, too.
                    self.leave_without_replica(cx);
                }
            }
            Outcome::StepDown => {
                self.step_down(cx, StepDownReason::Superseded);
                cx.engine(self.id, EngineCommand::Learned(view));
            }
        }
    }

    /// Whether this node still can and wants to serve, now that the voters agreed to `view`. They may have taken hours.
    fn can_serve(&self, me: &Me, view: &View) -> bool {
        let is_meant = |it: &ReplicaFacts| view.replicas[me.node.index()] == Some(it.replica);
        // The same replica may have been attached again, and lack by now what the view says that it has.
        let is_whole = |it: &ReplicaFacts| {
            let kept = it.eligible && (view.lossy || !it.lost_volatile);
            kept || it.is_new() || view.cause == ViewCause::Forced
        };
        let is_fit = self
            .replica
            .is_some_and(|it| is_meant(&it) && is_whole(&it));
        replicator::rare!(
            "a decision is about a disk that is there no more",
            if self.replica.is_some() && !is_fit
        );
        is_fit && self.record().up && !self.local_failed && !self.wants_down()
    }

    fn note_own_commit(&mut self, cx: &Context<'_>, change: Option<Change>) {
        match change {
            Some(Change::Remove { .. }) => {
                self.note_removal(cx);
                self.peer_lost_at = None;
                self.peer_fault = None;
                self.peer_unprepared = false;
                self.remove_unclean = false;
                self.add = AddStage::Idle;
            }
            Some(Change::Add { .. }) => self.add = AddStage::Idle,
            Some(Change::Leave { .. }) => {
                self.leave = None;
                // It was about the replica that has left. The next one here gets everything from the peer.
                self.remove_unclean = false;
            }
            Some(Change::Resize { .. }) => self.growth = None,
            _ => {}
        }
    }
}
