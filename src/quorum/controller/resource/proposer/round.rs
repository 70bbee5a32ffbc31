//! Runs one Paxos round that changes a resource's *view*, the three voters' numbered record of the Primary and the
//! in-sync replicas. The voters' copies together form the *register*. For example, when the Primary has died, its peer
//! does this:
//!
//! 1. It sends a Prepare with a new *ballot*, the unique number of the round, and reads the current view from a
//!    majority of promises. A view that only a minority may have accepted is proposed again first.
//! 2. It applies the change that it wants, here a Takeover, to that view.
//! 3. It *seals* the old view, so that it never again grants the old Primary a lease for it, and has its *engine* (the
//!    data path) *drain*: write to disk everything that it acknowledged. Only a change that replaces the Primary has
//!    this step.
//! 4. It sends an Accept. Once a majority has accepted, the view is committed and the node is *activated*: it may
//!    serve.
//!
//! R13 and the like cite docs/dev/rules.md.

use replicator::types::{Ballot, CommittedView, Instant, NodeId, View, ViewNumber, VoterId};

use super::recheck::ProposalAssessment;
use super::{Attempt, Drain, Phase, Presence, SLOW_RETRY_INTERVAL, Undecided, apply};
use crate::controller::consensus::decision::{Knowledge, Outcome, Step, has_left};
use crate::controller::consensus::register::{Promise, Read, Round};
use crate::controller::consensus::view::{Abort, Change};
use crate::controller::context::Context;
use crate::controller::output::{ControllerEvent, EngineCommand, Evidence, StepDownReason};
use crate::controller::resource::Resource;
use crate::controller::rules::Rules;
use crate::controller::wire::message::Part;

impl Resource {
    /// Begins, continues or gives up a round, depending on what this node wants and what the voters answered.
    pub(crate) fn progress_rounds(&mut self, cx: &mut Context<'_>) {
        match self.proposer.attempt.as_deref().copied() {
            None => self.begin_round(cx),
            Some(attempt) => match attempt.phase {
                Phase::Preparing => self.progress_preparing(cx, &attempt),
                Phase::Draining(drain) => self.progress_draining(cx, &drain),
                Phase::Accepting { .. } => self.progress_accepting(cx, &attempt),
            },
        }
        self.proposer.retransmit(cx);
    }

    /// Begins a round with the next free number, if this node wants one and is not backing off.
    fn begin_round(&mut self, cx: &mut Context<'_>) {
        if cx.now < self.proposer.pause_until || !self.wants_round(cx) {
            return;
        }
        let promised = self.record().acceptor.promised.round;
        let highest = self.proposer.highest_round.max(promised);
        if highest >= Ballot::ROUND_MAX {
            return self.proposer.end_of_rounds(cx);
        }
        self.begin_round_at(cx, highest + 1, false);
    }

    /// Begins the round `number`, which must be higher than every earlier one. `alone` is set only for a forced
    /// promotion without a quorum.
    pub(super) fn begin_round_at(&mut self, cx: &mut Context<'_>, number: u32, alone: bool) {
        self.proposer.highest_round = number;
        let ballot = Ballot {
            round: number,
            node: cx.me.node.raw(),
            incarnation: cx.me.incarnation,
        };
        self.proposer.attempt = Some(Box::new(Attempt {
            round: Round::new(ballot),
            phase: Phase::Preparing,
            retry_at: cx.now.plus(cx.me.timing.beacon),
            retries: 0,
            committed_at_begin: self.committed_number(),
            refused_by: 0,
            alone,
            verdict: ProposalAssessment::Wanted,
        }));
        let resource = self.id;
        cx.send_others(&Part::Prepare { resource, ballot });
        self.on_prepare(cx, cx.me.node, ballot);
    }

    /// Phase one: acts on the register's content once a majority has promised.
    fn progress_preparing(&mut self, cx: &mut Context<'_>, attempt: &Attempt) {
        if !self.wants_round(cx) {
            self.proposer.attempt = None;
            return;
        }
        match self.read_round(cx, attempt) {
            // No majority has promised yet. Only a forced promotion can proceed without one.
            None => self.progress_alone(cx, attempt),
            // The first view should record every voter that is there: wait a little for the third one.
            Some(Read::Empty) if self.awaits_third_voter(cx, attempt) => {}
            Some(read) => {
                // If the view that was read is unfinished and no longer wanted, the round may replace it with the
                // committed one, or wait for the third voter.
                if let Some(read) = self.bypass_unwanted(cx, attempt, read) {
                    self.decide(cx, attempt, read);
                }
            }
        }
    }

    /// The register's content according to the promises. If a view was forced without a quorum, the promise of its only
    /// voter proves it, even after the others have overruled it. So such a view counts only if this node has promised,
    /// too, and knows no newer one.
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

    /// Whether the round for a resource's first view should wait for another promise, so that the view records that
    /// voter.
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
        // Wait for two retransmissions at most, and only for a voter that has been heard from.
        missing_but_seen && attempt.retries < 2
    }

    /// Acts on what a majority says the register holds: finishes that view, or applies the wanted change to it.
    fn decide(&mut self, cx: &mut Context<'_>, attempt: &Attempt, read: Read) {
        let undecided = self.proposer.undecided;
        let step = Step::after(read, &self.knowledge(cx));
        // The read has shown the current view, unless that view still has to be finished.
        self.proposer.may_be_behind &= matches!(step, Step::Finish { .. });
        match step {
            // The register contradicts a view that this node knows as committed. Report that, and retry slowly.
            Step::Contradiction => {
                self.contradiction(cx, self.committed_number());
                self.proposer.give_up_round(cx);
                self.proposer.pause_until = cx.now.plus(SLOW_RETRY_INTERVAL);
            }
            // A newer view was committed while the promises came in, so the read is stale.
            Step::Overtaken => self.proposer.give_up_round(cx),
            // This node's undecided proposal was chosen after all.
            Step::Resolved(committed) => {
                replicator::rare!("a proposal turns out to be decided");
                self.proposer.attempt = None;
                self.on_committed(cx, committed, undecided.map(|undecided| undecided.change));
            }
            // The view that was read may not be chosen yet, so it is proposed again unchanged. Here and below,
            // `superseded` says that the view ends this node's time as Primary.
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
                    cx.engine(EngineCommand::Learned(view));
                }
                self.decide_on(cx, attempt, current);
            }
        }
    }

    /// What this node knows besides the register.
    pub(crate) fn knowledge(&self, cx: &Context<'_>) -> Knowledge {
        let attempt = self.proposer.attempt.as_deref();
        let proposed = attempt.and_then(|attempt| match attempt.phase {
            Phase::Accepting { change } => attempt.round.proposed.filter(|_| change.is_some()),
            Phase::Preparing | Phase::Draining(_) => None,
        });
        Knowledge {
            node: cx.me.node,
            committed: self.committed(),
            committed_at_begin: attempt
                .map_or(ViewNumber::NONE, |attempt| attempt.committed_at_begin),
            active: self.role.view(),
            undecided: proposed.or(self.proposer.undecided.map(|undecided| undecided.view)),
        }
    }

    /// The register certainly holds `current`: determines again what this node wants, and proposes that.
    fn decide_on(&mut self, cx: &mut Context<'_>, attempt: &Attempt, current: Option<View>) {
        // This node has *withdrawn* a view: it has sent its Accept, but no longer wants it. The third voter may hold
        // that view, and only a commit under this higher ballot rules it out (R24).
        if let Some(view) = current.filter(|_| self.has_withdrawn(cx)) {
            return self.accept(cx, view, None);
        }
        let wanted = self
            .next_proposal(cx)
            .filter(|change| !self.would_drop_peers_writes(cx, change, current.as_ref()));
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
        // A voter loses its vote only if this round shows that it is gone. If an Accept of this change was already
        // sent, `recheck.rs` has checked that instead.
        if let (Change::DismissVoter { voter, id }, Some(view), None) =
            (change, current, self.proposer.undecided)
        {
            match attempt.presence_of(&view.voters, voter, id) {
                Presence::Gone => {}
                Presence::Open => return,
                Presence::Alive => return self.proposer.give_up_round(cx),
            }
        }
        // Fault injection for the simulator. It is legal: this round has proposed nothing yet, and another node's round
        // could end it here, too.
        if !attempt.alone && replicator::buggify!("a round is given up and begun again") {
            return self.proposer.give_up_round(cx);
        }
        if let Change::Found { voters, .. } = &mut change {
            *voters = attempt.round.met();
        }
        match apply(cx.me, change, current.as_ref()) {
            Ok(view) if change.takes_over_from_peer() => self.begin_drain(cx, view, change),
            Ok(view) => self.accept(cx, view, Some(change)),
            // The change follows from a view that only this node's own voter holds.
            Err(_) if self.holds_newer_than(current.as_ref()) => self.correct_own_vote(cx, current),
            Err(reason) => self.abort(cx, change, reason),
        }
    }

    /// Whether this inactive node's own voter holds a view that is newer than `current`, which the register holds.
    fn holds_newer_than(&self, current: Option<&View>) -> bool {
        !self.role.is_active() && current.is_some_and(|view| self.newest_number() > view.number)
    }

    /// Ends a round in which nothing has to change. This node's own voter may hold a view that lost to a later
    /// round, and until that is corrected the node takes it for the newest. If so, the view that the register holds
    /// is proposed again.
    fn correct_own_vote(&mut self, cx: &mut Context<'_>, current: Option<View>) {
        let own_vote_is_stale =
            !self.role.is_active() && self.record().newest() != current.as_ref();
        match current.filter(|_| own_vote_is_stale) {
            Some(view) => self.accept(cx, view, None),
            None => self.proposer.attempt = None,
        }
    }

    /// Seals the old view, and lets the engine drain (R13). The seal is set in the same step as the check that the
    /// *grant*, this node's promise not to take over yet, has expired (R22). So no lease can be renewed in between.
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
            self.proposer.attempt = None;
            return;
        }
        let sealed = self.grant.seal();
        let seal_version = self.store.change(|record| {
            if cx.me.rules.durable_seal {
                record.seal = sealed;
            }
        });
        if let Some(attempt) = &mut self.proposer.attempt {
            attempt.phase = Phase::Draining(Drain {
                view,
                change,
                seal,
                seal_version,
                drained: false,
            });
        }
        cx.event(ControllerEvent::Sealed {
            resource: self.id,
            seal,
            evidence,
        });
        cx.engine(EngineCommand::Drain { seal });
    }

    /// The evidence that the Primary of view `seal` has stopped serving, when `change` replaces it.
    fn evidence(&self, seal: ViewNumber, change: &Change, rules: &Rules) -> Evidence {
        let newest = self.record().newest().map(|view| view.number);
        // A Claim ends an operator's hold, and a view is marked as held only after its Primary has stopped serving.
        if has_left(self.peer.left(), seal, rules) || matches!(change, Change::Claim { .. }) {
            Evidence::HandedOver
        } else if newest.is_some() && self.peer.fenced() == newest {
            Evidence::Fenced
        } else {
            Evidence::Silence
        }
    }

    /// Handles the engine's report that a drain has completed, or failed.
    pub(crate) fn on_drained(&mut self, cx: &mut Context<'_>, seal: ViewNumber, ok: bool) {
        let Some(attempt) = &mut self.proposer.attempt else {
            return;
        };
        let drain = match &mut attempt.phase {
            Phase::Draining(drain) if drain.seal == seal => drain,
            _ => return,
        };
        // A forced promotion also accepts a replica that may lack writes, as long as no earlier write can land
        // later.
        if ok || matches!(drain.change, Change::Force { .. }) {
            drain.drained = true;
        } else {
            // Usually the engine has reported the fault before, and this node does not want the takeover any more.
            self.proposer.attempt = None;
            self.replica.veto();
            cx.event(ControllerEvent::Vetoed { resource: self.id });
        }
    }

    /// Sends the Accept once the engine has drained and the seal is durable, or ends the round if the takeover is no
    /// longer wanted.
    fn progress_draining(&mut self, cx: &mut Context<'_>, drain: &Drain) {
        let change = drain.change;
        // Meanwhile the replica may have been detached, or the command given up. Or the engine has reported late that
        // the replica may lack acknowledged writes: then the view must say so (R17).
        let is_lossy = |change| matches!(change, Change::Takeover { lossy: true, .. });
        let is_other = |wanted: Change| {
            wanted.kind() != change.kind() || is_lossy(wanted) && !is_lossy(change)
        };
        if self.next_proposal(cx).is_none_or(is_other) {
            replicator::rare!("a takeover is given up while it drains");
            self.proposer.attempt = None;
            return;
        }
        if (drain.drained || !cx.me.rules.drain) && self.store.is_durable(drain.seal_version) {
            self.accept(cx, drain.view, Some(change));
        }
    }

    /// Begins the second phase. `change` is this node's own change, `None` if it only repeats a view that it read.
    fn accept(&mut self, cx: &mut Context<'_>, view: View, change: Option<Change>) {
        let verdict = self.judge(cx, &view);
        let Some(attempt) = &mut self.proposer.attempt else {
            return;
        };
        attempt.round.propose(view);
        attempt.verdict = verdict;
        attempt.phase = Phase::Accepting { change };
        attempt.retry_at = cx.now.plus(cx.me.timing.beacon);
        attempt.retries = 0;
        let ballot = attempt.round.ballot;
        // From here on the outcome is unknown until a majority answers. If this node wants nothing any more by then, it
        // still has to find out: its own voter holds the view, and may be the only one.
        self.proposer.suspect_newer_view();
        if let Some(change) = change {
            self.proposer.undecided = Some(Undecided { view, change });
            if matches!(change, Change::Add { .. }) {
                self.prepared.note_add_proposed(view.number);
            }
        }
        cx.send_others(&Part::Accept {
            resource: self.id,
            ballot,
            view,
        });
        self.on_accept(cx, cx.me.node, ballot, &view);
    }

    /// Ends the round because `change` does not apply to the view that the register holds.
    pub(super) fn abort(&mut self, cx: &mut Context<'_>, change: Change, reason: Abort) {
        let kind = change.kind();
        self.proposer.attempt = None;
        // No successor will ever be possible, so there is no hurry to try again.
        let pause = match reason {
            Abort::Exhausted { .. } => SLOW_RETRY_INTERVAL,
            _ => cx.me.timing.beacon,
        };
        self.proposer.pause_until = cx.now.plus(pause);
        self.proposer.last_abort = Some((kind, reason));
        self.proposer.undecided = None;
        self.prepared.note_abort(cx, change);
        cx.event(ControllerEvent::Aborted {
            resource: self.id,
            kind,
            reason,
        });
    }

    /// Phase two: gives up the round if it cannot succeed, or if its view is no longer wanted. `on_reply` handles
    /// success.
    fn progress_accepting(&mut self, cx: &mut Context<'_>, attempt: &Attempt) {
        // After two refusals no majority is left. After one there may be, but it is not waited for long.
        let refusals = attempt.refused_by.count_ones();
        // The voters that should have accepted are gone, and a forced promotion does not wait for them.
        let is_futile = !attempt.alone && self.other_voters_are_gone(cx);
        // Until the Accept would be repeated, the answers to it may still come (R24).
        let is_withdrawn = |view: View| self.judge(cx, &view) > attempt.verdict;
        let stops_retrying = cx.now >= attempt.retry_at
            && (refusals == 1 || attempt.round.proposed.is_some_and(is_withdrawn));
        if is_futile || refusals >= 2 || stops_retrying {
            self.proposer.give_up_round(cx);
        }
    }

    /// Handles the return of `node`. If the newest view names this node Primary, it retransmits at once, to learn
    /// whether it may continue. Other nodes do not: one that wants to take over may not have heard yet that the Primary
    /// is alive.
    pub(crate) fn on_arrival(&mut self, me: NodeId, node: NodeId, now: Instant) {
        if node.is_data() {
            self.session.note_comparison(now);
        }
        let newest = self.record().newest();
        if newest.is_some_and(|view| view.primary == me)
            && let Some(attempt) = &mut self.proposer.attempt
        {
            attempt.retries = 0;
            attempt.retry_at = now;
        }
    }

    /// Handles a voter's answer, which may be for a round that was given up long ago.
    pub(crate) fn on_reply(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        voter: VoterId,
        part: &Part,
    ) {
        let Some(attempt) = &mut self.proposer.attempt else {
            return;
        };
        let round = &mut attempt.round;
        match part {
            Part::Promise {
                ballot, accepted, ..
            } if *ballot == round.ballot => {
                let accepted = *accepted;
                round.note_promise(from, Promise { voter, accepted });
            }
            Part::Accepted { ballot, .. } if *ballot == round.ballot => {
                if let Some(committed) = round.note_accepted(from, voter) {
                    let Phase::Accepting { change } = attempt.phase else {
                        return;
                    };
                    self.proposer.attempt = None;
                    self.on_committed(cx, committed, change);
                }
            }
            Part::Nack {
                ballot, promised, ..
            } if *ballot == round.ballot => {
                attempt.refused_by |= 1 << from.index();
                self.proposer.highest_round = self.proposer.highest_round.max(promised.round);
                if !matches!(attempt.phase, Phase::Accepting { .. }) {
                    self.proposer.give_up_round(cx);
                }
            }
            _ => {}
        }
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
        let undecided = self.proposer.undecided;
        if let Some(withdrawn) = undecided.filter(|own| own.view.number > view.number) {
            cx.event(ControllerEvent::Aborted {
                resource: self.id,
                kind: withdrawn.change.kind(),
                reason: Abort::Withdrawn { view: view.number },
            });
        }
        self.proposer.note_commit(cx.now);
        self.note_committed(cx, view);
        self.prepared.note_commit(view.number);
        let resource = self.id;
        cx.send_others(&Part::Learned { resource, view });
        cx.outbox.urgent.push(self.id);
        let newest = self.newest_number();
        // The node is the Primary of record even if it is not activated, and resumes when it may (R24).
        let is_wanted = self.takes_role(cx) && !self.commands.wants_down();
        match Outcome::of(committed, &self.knowledge(cx), change, newest) {
            // The disk may have failed, or the node may have been told to stop, while the voters decided.
            Outcome::Activate(activation) if self.replica.can_serve(cx.me, &view) && is_wanted => {
                self.activate(cx, activation);
            }
            Outcome::Activate(_) | Outcome::Learn => {
                cx.engine(EngineCommand::Committed(committed));
            }
            // This node stays Primary in the new view.
            Outcome::Continue => {
                self.role.continue_in(view);
                self.session.note_own_commit(cx, &self.peer, &view, change);
                self.prepared.note_own_commit(change);
                cx.engine(EngineCommand::Committed(committed));
                if !self.replica.is_attached() {
                    // The local replica was detached while the peer's was still in sync.
                    self.leave_without_replica(cx);
                }
            }
            Outcome::StepDown => {
                self.step_down(cx, StepDownReason::Superseded);
                cx.engine(EngineCommand::Learned(view));
            }
        }
    }
}
