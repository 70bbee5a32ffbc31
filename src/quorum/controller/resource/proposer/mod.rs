//! The state of this node as a Paxos proposer for one resource: the running round, retransmissions and back-off.
//!
//! A *round* tries to change the *view*, the three voters' numbered record of the Primary and the in-sync replicas; its
//! *ballot* is its unique number. Messages get lost and rounds collide. For example, after the link between the hosts
//! breaks, both begin a round at once: the one with the lower ballot gives up and waits for a random time. If an Accept
//! was sent and no majority has answered, the view is *undecided*, and is remembered until its outcome is known.
//!
//! Before a takeover, a round *seals* the old view, so that this node grants no more leases for it, and *drains* the
//! acknowledged writes to disk. `next_proposal.rs` chooses the change, `round.rs` has the steps of a round,
//! `recheck.rs` withdraws a view that is no longer wanted, and `force.rs` handles `primary --force`. F18 and R22 cite
//! docs/dev/rules.md.

mod force;
mod next_proposal;
mod recheck;
mod round;

use core::time::Duration;

use replicator::types::{
    Ballot, DataGeneration, Instant, NodeId, View, ViewNumber, VoterId, VoterSet,
};

use crate::controller::consensus::register::Round;
use crate::controller::consensus::view::{Abort, Change, Proposal, ProposalKind};
use crate::controller::context::{Context, Me};
use crate::controller::output::ControllerEvent;
use crate::controller::random::Random;
use crate::controller::rules::Rules;
use crate::controller::wire::message::Part;
use recheck::ProposalAssessment;

/// Number of retransmissions before a silent voter may be dismissed.
const RETRIES_BEFORE_DISMISSAL: u32 = 2;

/// Number of retransmissions at the beacon (heartbeat) interval. Later ones come once a second, so that a long
/// partition causes little traffic.
const FAST_RETRIES: u32 = 10;
const SLOW_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A round that changes nothing waits until no other node has run a round for this time: several times the length of a
/// round with slow voter stores.
const READ_ROUND_DELAY: Duration = Duration::from_secs(2);

/// Back-off windows double up to this power of two: 16 quarter beacons.
const BACK_OFF_DOUBLINGS_MAX: u32 = 4;

/// The running round, and the state that outlasts a round.
#[derive(Debug)]
pub(super) struct Proposer {
    /// Boxed: an arbitrator has hundreds of resources, and never proposes.
    attempt: Option<Box<Attempt>>,
    /// The view that this node has proposed without learning the outcome.
    undecided: Option<Undecided>,
    /// The voter whose promise is awaited, so that a view that is no longer wanted can be withdrawn.
    third_promise: Option<AwaitedPromise>,
    /// No new round begins before this time: back-off.
    pause_until: Instant,
    /// Rounds given up since the last commit; sets the back-off window.
    abandoned_rounds: u32,
    /// The highest round number that this node has used or seen. Its next round is above it.
    highest_round: u32,
    /// It was reported that no round above `highest_round` is left.
    exhausted: bool,
    /// The newest view that only another voter's promise named, and that made this node refuse a forced promotion.
    force_refused_for_view: ViewNumber,
    /// The last change that did not apply to the current view, and the reason, for `status`.
    last_abort: Option<(ProposalKind, Abort)>,
    /// The voters may have decided a newer view than this node knows, so a round should read it.
    may_be_behind: bool,
    /// When another node last ran a round here.
    others_round_at: Instant,
    /// The data generation (lineage) for the next view that begins a new one.
    generation: DataGeneration,
}

/// A round under way.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    round: Round,
    phase: Phase,
    /// When to repeat the message to voters that have not answered.
    retry_at: Instant,
    retries: u32,
    /// The newest committed view known when it began.
    committed_at_begin: ViewNumber,
    /// Voters that refused this round, as bits.
    refused_by: u8,
    /// This is a forced promotion without a quorum: the ballot is higher than any round that this node may not have
    /// heard of.
    alone: bool,
    /// How this node judged the proposed view when it first sent its Accept. A view that was already unwanted then is
    /// sent only because no majority could *bypass* it, that is, commit another view in its place.
    verdict: ProposalAssessment,
}

#[derive(Clone, Copy, Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "one exists per resource under decision; a box would only cost Copy"
)]
enum Phase {
    /// Waiting for a majority of promises.
    Preparing,
    /// This node will propose to serve in place of the peer, and has sealed the old view: waits until the seal is
    /// durable and the engine has drained.
    Draining(Drain),
    /// Waiting for a majority of acceptances. `change` is this node's own, `None` if it finishes another node's
    /// view.
    Accepting { change: Option<Change> },
}

/// A view that waits to be proposed until the seal of the old view is durable and the engine has drained.
#[derive(Clone, Copy, Debug)]
struct Drain {
    view: View,
    change: Change,
    seal: ViewNumber,
    /// The version of the voter record that holds the seal.
    seal_version: u64,
    drained: bool,
}

/// A view that this node proposed, with its Accept sent and its outcome unknown.
#[derive(Clone, Copy, Debug)]
struct Undecided {
    view: View,
    change: Change,
}

/// The wait for a third voter's promise. With that promise a round could bypass the unwanted `view` (`recheck.rs`). The
/// wait is kept across rounds: if both data nodes wait, each preempts the other's rounds long before the timeout.
#[derive(Clone, Copy, Debug)]
struct AwaitedPromise {
    view: ViewNumber,
    voter: Option<NodeId>,
    since: Instant,
}

/// Whether a voter whose vote is to be revoked is alive, as far as a round shows.
enum Presence {
    /// Both other voters have promised. This one is silent, or answered with another store.
    Gone,
    /// Not every voter has had the time to answer.
    Open,
    /// The voter has promised: it is there, with the recorded store.
    Alive,
}

impl Attempt {
    /// Number of the newest view that a promise named.
    fn newest_promised(&self) -> ViewNumber {
        let promises = self.round.promises.iter().flatten();
        let accepted = promises.filter_map(|promise| promise.accepted);
        let numbers = accepted.map(|(_, view)| view.number);
        numbers.max().unwrap_or(ViewNumber::NONE)
    }

    /// Whether `voter`, which the view records with the store id `id`, is alive. It counts as gone only if both other
    /// recorded voters have promised: that shows that this node is not the isolated one.
    fn presence_of(&self, voters: &VoterSet, voter: NodeId, id: VoterId) -> Presence {
        let votes = |node: &NodeId| {
            let promise = self.round.promises[node.index()];
            *node != voter && promise.is_some_and(|promise| voters.recognises(*node, promise.voter))
        };
        let both_others_promised = NodeId::ALL.iter().filter(|node| votes(node)).count() == 2;
        match self.round.promises[voter.index()] {
            Some(promise) if promise.voter == id => Presence::Alive,
            Some(_) if both_others_promised => Presence::Gone,
            None if both_others_promised && self.retries >= RETRIES_BEFORE_DISMISSAL => {
                Presence::Gone
            }
            _ => Presence::Open,
        }
    }

    /// Whether the voter of `node` has promised this round.
    fn has_promise_of(&self, node: NodeId) -> bool {
        self.round.promises[node.index()].is_some()
    }
}

impl Proposer {
    pub(super) fn new(now: Instant, promised_round: u32, random: &mut Random) -> Self {
        Self {
            attempt: None,
            undecided: None,
            third_promise: None,
            pause_until: now,
            abandoned_rounds: 0,
            highest_round: promised_round,
            exhausted: false,
            force_refused_for_view: ViewNumber::NONE,
            last_abort: None,
            // A view may have been decided while this process was not running.
            may_be_behind: true,
            others_round_at: now,
            generation: DataGeneration(random.next_u128()),
        }
    }

    /// Whether no back-off or round is running, and no view that this node proposed is undecided.
    pub(super) fn is_idle(&self, now: Instant) -> bool {
        now >= self.pause_until && !self.is_in_round() && !self.is_undecided()
    }

    pub(super) fn is_in_round(&self) -> bool {
        self.attempt.is_some()
    }

    pub(super) fn is_undecided(&self) -> bool {
        self.undecided.is_some()
    }

    pub(super) fn undecided_view(&self) -> Option<View> {
        Some(self.undecided?.view)
    }

    /// Whether this node has proposed a forced view and does not know if it will be decided.
    pub(super) fn is_force_undecided(&self) -> bool {
        self.undecided
            .is_some_and(|undecided| matches!(undecided.change, Change::Force { .. }))
    }

    /// Name of the change that is being decided, for `status`.
    pub(super) fn proposal_kind(&self) -> Option<ProposalKind> {
        match self.attempt.as_ref()?.phase {
            Phase::Preparing => self.undecided.map(|undecided| undecided.change.kind()),
            Phase::Draining(drain) => Some(drain.change.kind()),
            Phase::Accepting { change } => change.map(|change| change.kind()),
        }
    }

    pub(super) fn last_abort(&self) -> Option<(ProposalKind, Abort)> {
        self.last_abort
    }

    /// The times at which the proposer must run again: for a retransmission, to settle an undecided view, and at the
    /// end of the back-off.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Instant> {
        let retry_at = self.attempt.as_ref().map(|attempt| attempt.retry_at);
        let settle_at = self.undecided.map(|_| self.others_round_end());
        [retry_at, settle_at, Some(self.pause_until)]
            .into_iter()
            .flatten()
    }

    /// Until when another node's round may still be running.
    fn others_round_end(&self) -> Instant {
        self.others_round_at.plus(READ_ROUND_DELAY)
    }

    /// Lets the round wait for its third promise in order to bypass `view`, and returns since when that voter is
    /// awaited. At first the Prepare is repeated at the fast rate again, since a partition may just have ended.
    fn await_third_voter(&mut self, cx: &Context<'_>, view: ViewNumber) -> Instant {
        let Some(attempt) = &mut self.attempt else {
            return cx.now;
        };
        let mut voters = NodeId::ALL.into_iter();
        let voter = voters.find(|node| !attempt.has_promise_of(*node));
        let known = self.third_promise;
        if let Some(known) = known.filter(|known| (known.view, known.voter) == (view, voter)) {
            return known.since;
        }
        attempt.retries = 0;
        attempt.retry_at = attempt.retry_at.min(cx.now.plus(cx.me.timing.beacon));
        let since = cx.now;
        self.third_promise = Some(AwaitedPromise { view, voter, since });
        since
    }

    pub(super) fn forget_abort(&mut self) {
        self.last_abort = None;
    }

    pub(super) fn forget_undecided(&mut self) {
        self.undecided = None;
    }

    pub(super) fn suspect_newer_view(&mut self) {
        self.may_be_behind = true;
    }

    pub(super) fn note_foreign_round(&mut self, now: Instant) {
        self.others_round_at = now;
    }

    pub(super) fn pause(&mut self, until: Instant) {
        self.pause_until = self.pause_until.max(until);
    }

    pub(super) fn renew_generation(&mut self, cx: &mut Context<'_>) {
        self.generation = DataGeneration(cx.random.next_u128());
    }

    /// Resets the back-off and all uncertainty about the current view, since a round of this node has committed one.
    fn note_commit(&mut self, now: Instant) {
        self.abandoned_rounds = 0;
        self.pause_until = now;
        self.undecided = None;
        self.third_promise = None;
        self.may_be_behind = false;
    }

    /// Reports once that no higher round number is left. Short of two billion rounds, only a forged ballot causes this.
    fn end_of_rounds(&mut self, cx: &mut Context<'_>) {
        if !core::mem::replace(&mut self.exhausted, true) {
            cx.event(ControllerEvent::RoundsExhausted {
                resource: cx.resource,
            });
        }
    }

    /// Repeats the message of the present phase to voters that have not answered. All messages are idempotent.
    fn retransmit(&mut self, cx: &mut Context<'_>) {
        let Some(attempt) = &mut self.attempt else {
            return;
        };
        if cx.now < attempt.retry_at {
            return;
        }
        attempt.retries += 1;
        let interval = if attempt.retries < FAST_RETRIES {
            cx.me.timing.beacon
        } else {
            SLOW_RETRY_INTERVAL.max(cx.me.timing.beacon)
        };
        attempt.retry_at = cx.now.plus(interval);
        let (round, resource) = (attempt.round, cx.resource);
        let ballot = round.ballot;
        for node in cx.others() {
            match round.proposed {
                None if round.promises[node.index()].is_none() => {
                    cx.send(node, Part::Prepare { resource, ballot });
                }
                Some(view) if round.accepted_by[node.index()].is_none() => {
                    let accept = Part::Accept {
                        resource,
                        ballot,
                        view,
                    };
                    cx.send(node, accept);
                }
                _ => {}
            }
        }
    }

    /// Gives way to a higher round of another node if this node has sent no Accept yet: its own round would only be an
    /// obstacle. So a node that has sealed a view does not block the Primary's attempt to resume in a new view (F18).
    pub(super) fn yield_to(&mut self, cx: &mut Context<'_>, ballot: Ballot) {
        self.highest_round = self.highest_round.max(ballot.round);
        let gives_way = self.attempt.as_ref().is_some_and(|attempt| {
            ballot > attempt.round.ballot && !matches!(attempt.phase, Phase::Accepting { .. })
        });
        if gives_way {
            self.give_up_round(cx);
        }
    }

    /// Ends the round without a result, and waits for a random time, which grows each time in a row: so two nodes do
    /// not interrupt each other for ever.
    fn give_up_round(&mut self, cx: &mut Context<'_>) {
        self.attempt = None;
        let doublings = self.abandoned_rounds.min(BACK_OFF_DOUBLINGS_MAX);
        self.abandoned_rounds = self.abandoned_rounds.saturating_add(1);
        let window = cx.me.timing.beacon / 4 * (1 << doublings);
        self.pause_until = cx.now.plus(cx.random.below(window));
    }

    pub(super) fn check_invariants(&self, sealed: ViewNumber, rules: &Rules) {
        let Some(attempt) = &self.attempt else { return };
        assert!(attempt.round.ballot.round <= self.highest_round);
        let is_accepting = matches!(attempt.phase, Phase::Accepting { .. });
        assert_eq!(is_accepting, attempt.round.proposed.is_some());
        if let Phase::Draining(drain) = attempt.phase {
            assert!(drain.seal <= sealed || !rules.seal, "not sealed (R22)");
        }
    }
}

/// The successor of `current` if this node proposes `change`.
fn apply(me: &Me, change: Change, current: Option<&View>) -> Result<View, Abort> {
    let (node, voter) = (me.node, me.voter);
    Proposal {
        node,
        voter,
        change,
    }
    .apply(current, &me.rules)
}
