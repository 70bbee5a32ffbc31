//! Connects the model checker to the controller's rules on who may be promoted to Primary, in scopes where a replica
//! can lack acknowledged writes.
//!
//! Example: under protocol B a write is acknowledged once it is in the Secondary's memory. If the Secondary crashes, it
//! may lose that write, so it must wait for a peer that still has it instead of taking over. This file builds the
//! inputs of that decision from the model's state. The production [`Precondition`]s and [`Candidate::promotion`] then
//! decide.
//!
//! A *view* is the voters' numbered record of who is Primary and which replicas are in sync. It is marked *lossy* if
//! acknowledged writes may be missing. To take over, a node *seals* (refuses) the old view, normally after its *grant*
//! of the peer's lease has expired.
//!
//! Invariant: an acknowledged write is missing only from a lossy view on (R17 in docs/dev/rules.md). Under protocols B
//! and C even that takes two faults.

use replicator::types::{
    Failover, Instant, ReplicationProtocol, ResourceId, View, ViewNumber, VoterSet,
};

use super::check::Violation;
use super::machine::{Action, LINEAGE, Machine, NOW, Successor, node_id, replica, voter_id};
use super::state::{Kind, Node, Record, State};
use crate::controller::consensus::decision::{Candidate, has_left};
use crate::controller::consensus::view::Change;
use crate::controller::input::{Automation, ReplicaFacts};
use crate::controller::promotion::consent::Consent;
use crate::controller::promotion::precondition::{Precondition, Situation};
use crate::controller::wire::message::BeaconEntry;

impl Machine {
    /// Whether a Primary acknowledges writes that only its own disk has (protocol A).
    pub(super) fn acks_locally(&self) -> bool {
        self.scope.protocol == ReplicationProtocol::A
    }

    /// Resets the record of a Secondary that was just made equal to the Primary, and notes whether its protocol lets it
    /// lag.
    pub(super) fn note_in_sync(&self, secondary: &mut Node) {
        secondary.record = Record {
            may_lag: self.scope.protocol != ReplicationProtocol::C,
            ..Record::default()
        };
    }

    /// Whether the peer has announced a handover of `view`, so that `me` may seal it before its grant has expired
    /// (R12).
    pub(super) fn peer_has_left(&self, me: &Node, view: ViewNumber) -> bool {
        has_left(peer_left(me), view, &self.rules)
    }

    /// A node that lost writes times out while it waits for its peer. That is a second fault, so a loss is allowed from
    /// then on. Until this step the peer's beacons always arrive.
    pub(super) fn silence(state: &State, out: &mut Vec<Successor>) {
        let waits = |node: &Node| node.record.lost && node.record.may_lag;
        if !state.loss_allowed && state.nodes.iter().any(waits) {
            let next = State {
                loss_allowed: true,
                ..*state
            };
            out.push((Action::Silence, next, None));
        }
    }

    /// Called when `node` begins to serve in `view`. In a lossy view its guests are restarted, so writes that its disk
    /// lacks no longer count as acknowledged. That is a violation unless a loss is allowed.
    pub(super) fn accept_loss(
        &self,
        next: &mut State,
        node: usize,
        view: &View,
    ) -> Option<Violation> {
        let missing = next.acked & !next.nodes[node].data;
        // The writes that a forced promotion discards still exist in the old Primary's data generation.
        if !view.lossy || missing == 0 || !self.scope.has_facts() {
            return None;
        }
        next.acked &= !missing;
        (!next.loss_allowed).then_some(Violation::NeedlessLoss)
    }

    /// The change of this kind, if `node` may propose it when the register holds `current`.
    pub(super) fn allowed_change(
        &self,
        state: &State,
        node: usize,
        kind: Kind,
        current: Option<&View>,
    ) -> Option<Change> {
        let change = self.change(state, node, kind)?;
        if !self.scope.has_facts() || !change.activates() {
            return Some(change);
        }
        let current = current?;
        let me = &state.nodes[node];
        let candidate = Candidate {
            node: node_id(node),
            facts: self.facts(me, node),
            answers_ahead: self.acks_locally(),
            ends_hold: matches!(kind, Kind::Resume | Kind::Claim),
            peer_left: peer_left(me),
        };
        let checked = ReplicaFacts {
            lost_volatile: candidate.facts.lost_volatile && self.rules.wait_for_kept,
            ..candidate.facts
        };
        let situation = |view| self.situation_of(state, node, view, &checked, candidate.ends_hold);
        let kept = Precondition::KeptEverything.check(&situation(current));
        // A node acts on the newest view that its own voter has accepted, chosen or not, until it has corrected that
        // vote.
        let own = self.table.view(state.voters[node].accepted.view);
        let newer = own.as_ref().filter(|view| view.number > current.number);
        let views = newer.into_iter().chain([current]);
        views
            .filter(|view| kept.blocker().is_none() && situation(view).allows())
            .map(|view| candidate.promotion(view, &self.rules))
            .find(|promotion| promotion.kind() == change.kind())
    }

    fn facts(&self, me: &Node, node: usize) -> ReplicaFacts {
        ReplicaFacts {
            replica: replica(node),
            data_generation: Some(LINEAGE),
            size_blocks: 1,
            eligible: !(me.record.failed && self.rules.own_record),
            lost_volatile: me.record.lost,
            behind: me.record.may_lag && self.acks_locally(),
            ahead: !me.record.may_lag && self.acks_locally(),
            blank: false,
            failed_new: false,
            protected: false,
            stranger: false,
            unclean: false,
            other_device: false,
            outside_writes: false,
            doubtful: false,
            unvouched: None,
        }
    }

    /// The content of the beacon (heartbeat) of `node`.
    fn entry(&self, state: &State, node: usize) -> BeaconEntry {
        let me = &state.nodes[node];
        let facts = self.facts(me, node);
        BeaconEntry {
            resource: RESOURCE,
            view: ViewNumber(self.number(me.committed).into()),
            up: true,
            active: !me.active.is_none(),
            attached: true,
            eligible: facts.eligible && !me.failed,
            kept: !facts.lost_volatile,
            cache_lost: false,
            blank: false,
            handed_over: false,
            size_blocks: facts.size_blocks,
        }
    }

    /// The input of the preconditions. Only the state of the replicas can block a promotion here: failover is enabled,
    /// and the grant expires whenever the seal needs that.
    fn situation_of<'a>(
        &self,
        state: &State,
        node: usize,
        view: &'a View,
        facts: &'a ReplicaFacts,
        ordered: bool,
    ) -> Situation<'a> {
        let me = &state.nodes[node];
        let heard = !state.loss_allowed;
        Situation {
            now: NOW,
            node: node_id(node),
            voter: voter_id(node, false),
            up: true,
            leaving: me.stopped,
            ordered,
            ends_hold: false,
            view: Some(view),
            ended: false,
            replica: Some(facts),
            returns: false,
            disk_failed: me.failed,
            vetoed: false,
            forced: false,
            claim: heard.then(|| (NOW, self.entry(state, 1 - node))),
            claim_is_recent: true,
            kept_wait_end: if heard { LATER } else { Instant::ZERO },
            peer_may_have_kept: false,
            peer_holds_data: true,
            awaits_peer: false,
            peer_left: peer_left(me),
            fenced: None,
            grant_until: Instant::ZERO,
            grant_counts: true,
            has_arbitrator: true,
            failover: Failover::Auto,
            automation: Automation::default(),
            outage_wait_end: Instant::ZERO,
            head_start_until: Instant::ZERO,
            votes_seen: VoterSet::MAJORITY,
            others_heard: true,
            quiet_at: LATER,
            consent: Consent::NotNeeded,
        }
    }
}

const LATER: Instant = Instant(NOW.0 + 1);
const RESOURCE: ResourceId = ResourceId(1);

fn peer_left(me: &Node) -> Option<ViewNumber> {
    (me.peer_left != 0).then_some(ViewNumber(me.peer_left.into()))
}
