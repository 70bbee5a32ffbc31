//! What this node wants to propose, given what it knows. The functions only answer questions. They are asked before
//! a round begins, and again with what the round read.

use core::time::Duration;

use replicator::types::{InSync, ReplicationProtocol, View, VoterSet};

use super::orders::Stage;
use super::{Active, AddStage, Context, Resource, SESSION_GRACE};
use crate::controller::consensus::decision::Candidate;
use crate::controller::consensus::view::Change;
use crate::controller::input::{Order, ReplicaFacts};
use crate::controller::wire::message::BeaconEntry;

/// A node that only wants to know what was decided first waits until no other node has run a round for this time:
/// several times what a round with slow voter stores takes.
const ASK_AFTER_QUIET: Duration = Duration::from_secs(2);

/// Why an active Primary must go on without a peer that is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerFault {
    /// It is too far behind (protocol A), and may catch up.
    Lag,
    /// Its disk failed, or its data are given up.
    Lasting,
}

impl Resource {
    /// The change to propose now, if any.
    pub(super) fn desire(&self, cx: &Context<'_>) -> Option<Change> {
        if !self.takes_part() || !cx.me.node.is_data() {
            return None;
        }
        match &self.active {
            Some(active) => self.desire_active(cx, active),
            None => self.desire_inactive(cx),
        }
    }

    /// Whether to run a round of the register, be it only to read it.
    pub(super) fn wants_round(&self, cx: &Context<'_>) -> bool {
        self.desire(cx).is_some() || self.wants_to_know(cx)
    }

    /// Whether to ask the voters although there is nothing to change. A view may have been decided for this node
    /// while it was down or cut off, and the node that decided it may have died before it could report that. A read
    /// that finds such a view finishes it.
    fn wants_to_know(&self, cx: &Context<'_>) -> bool {
        // The peer may have decided something before it fell silent.
        let returning = self.order_stage() == Some(Stage::Returning);
        let could_serve = self.configured.is_some()
            && cx.me.node.is_data()
            && self.active.is_none()
            && self.record().up
            && self.replica.is_some()
            && (self.order.is_none() || returning);
        let peer_serves = self.fresh_claim(cx).is_some_and(|claim| claim.active);
        // A question must not get in the way of another node's decision.
        let others_decide = cx.now < self.others_round_at.plus(ASK_AFTER_QUIET) && !returning;
        self.may_be_behind
            && could_serve
            && !peer_serves
            && !others_decide
            && !self.grant.runs(cx.now)
    }

    fn desire_active(&self, cx: &Context<'_>, active: &Active) -> Option<Change> {
        let is_left_out = !active.view.in_sync.contains(cx.me.node);
        // A proposal that was sent but not decided comes first.
        if let Some(undecided) = &self.undecided {
            return match undecided.change {
                // This node's own replica returns. Unlike a peer it cannot fall behind meanwhile, because its guests
                // wait for the outcome. So the same view is proposed until it is decided. They also wait if this
                // node's disk has failed since, and then a view without the peer would leave them nothing.
                change @ Change::Add { .. } if is_left_out || self.local_failed => Some(change),
                change => change.retry(&cx.me.rules),
            };
        }
        if self.add_at_large.is_some() && cx.me.rules.end_undecided_add && !is_left_out {
            return Some(Change::Remove { ends_add: true });
        }
        if let Some(number) = self.leave {
            return Some(Change::Leave { number });
        }
        let view = &active.view;
        // No acknowledged write depends on the peer's being in sync, so this harms nobody. If the local disk failed
        // in between it is the only way on.
        if view.in_sync == InSync::BOTH && self.peer_unprepared {
            return Some(Change::Remove { ends_add: false });
        }
        if self.local_failed {
            if view.in_sync.contains(cx.me.node) {
                // The peer may have lost its cache since it prepared the Add. Then only the failed disk may have some
                // acknowledged writes, and it may work again later.
                let kept = |claim: BeaconEntry| claim.attached && claim.kept;
                let has_all = self.fresh_claim(cx).is_some_and(kept);
                return self.prepared_add(cx).filter(|_| has_all);
            }
            // The peer, from whose disk guests are served, may need its vote back before it can grant anything.
            return self.desire_voter_change(cx, &view.voters);
        }
        // A Primary whose own disk hangs depends on its peer (R18): it waits instead of removing it.
        let doubtful = self.replica.is_some_and(|replica| replica.doubtful);
        if view.in_sync == InSync::BOTH && self.peer_is_lost(cx, active) && !doubtful {
            return Some(Change::Remove { ends_add: false });
        }
        if let Some(change) = self.desire_voter_change(cx, &view.voters) {
            return Some(change);
        }
        // Not after any other view in between, which may name another replica.
        if let Some((number, size_blocks)) = self.growth
            && number == view.number.next()
        {
            return Some(Change::Resize {
                size_blocks,
                number,
            });
        }
        self.prepared_add(cx)
    }

    fn prepared_add(&self, cx: &Context<'_>) -> Option<Change> {
        match self.add {
            AddStage::Prepared { number, replica } if self.lease.holds(cx.now) => {
                Some(Change::Add { replica, number })
            }
            _ => None,
        }
    }

    /// Whether the Primary must go on without its in-sync peer.
    fn peer_is_lost(&self, cx: &Context<'_>, active: &Active) -> bool {
        let silent = cx.peer_is_suspect();
        let no_session = self
            .peer_lost_at
            .is_some_and(|lost| cx.now >= lost.plus(SESSION_GRACE.max(cx.me.timing.suspicion)));
        // A peer that came up a moment ago may not have reported that yet. That it is connected is newer.
        let current = active.since.max(self.session_since);
        let left = self
            .claim
            .is_some_and(|(at, claim)| at >= current && !claim.up);
        silent
            || no_session
            || left
            || self.peer_fault.is_some()
            || self.remove_unclean
            || self.peer_forgot(cx, &active.view)
    }

    /// Whether the peer answers with another voter store than the view records. Then its grants are no lease (R11),
    /// and nothing can be served together with it until it has a vote again.
    fn peer_forgot(&self, cx: &Context<'_>, view: &View) -> bool {
        let peer = cx.me.node.peer();
        let recorded = view.voters.0[peer.index()];
        let there = cx.peer().voter();
        cx.me.rules.known_granters && recorded.is_some() && there.is_some() && there != recorded
    }

    fn desire_inactive(&self, cx: &Context<'_>) -> Option<Change> {
        let record = self.record();
        let newest = record.standing();
        if self.is_ending() {
            return Some(match self.order_what() {
                Some(Order::Shorten { blocks, about }) => Change::Resize {
                    size_blocks: blocks,
                    number: about.next(),
                },
                _ => Change::End,
            });
        }
        if self.order_stage() == Some(Stage::Holding) {
            let lossy =
                (self.answers_ahead() || self.ahead) && !self.order.is_some_and(|it| it.quiesced);
            return newest.map(|_| Change::Hold { lossy });
        }
        let ordered = self.wants_primary();
        if let Some(change) = self.desire_force(cx) {
            return Some(change);
        }
        let situation = self.situation(cx, ordered);
        if !situation.allows() {
            return None;
        }
        let facts = self.replica?;
        let Some(view) = newest else {
            return Some(self.found(cx, &facts));
        };
        let candidate = Candidate {
            node: cx.me.node,
            facts,
            answers_ahead: self.answers_ahead(),
            ends_hold: ordered || self.ends_hold,
            peer_left: self.peer_left,
        };
        Some(candidate.promotion(view, &cx.me.rules))
    }

    /// Whether the Primary may acknowledge writes that only its own disk has: according to the configured protocol,
    /// or to what this replica recorded about the last one.
    pub(super) fn answers_ahead(&self) -> bool {
        let configured = self.configured.map(|it| it.protocol);
        configured == Some(ReplicationProtocol::A) || self.replica.is_some_and(|it| it.behind)
    }

    /// The first view, with a size that both disks have. With several volumes, the peer's size is not used to cut
    /// the last one: the peer may have another configuration, and only the engines find out whether both mean the
    /// same volumes. They then use the smaller size. If this disk holds data, no peer's size cuts them off.
    fn found(&self, cx: &Context<'_>, replica: &ReplicaFacts) -> Change {
        let several = self.configured.is_some_and(|it| it.blocks_min > 0);
        let keeps_size = several || replica.protected;
        let peer_size = self
            .fresh_claim(cx)
            .filter(|claim| claim.attached && claim.size_blocks > 0 && !keeps_size)
            .map_or(u64::MAX, |claim| claim.size_blocks);
        Change::Found {
            replica: replica.replica,
            data_generation: self.generation,
            size_blocks: replica.size_blocks.min(peer_size),
            // The round fills in the voters that answer it.
            voters: VoterSet::default(),
        }
    }

    /// Begins an Add when nothing speaks against it.
    pub(super) fn begin_add(&mut self, cx: &mut Context<'_>) {
        let Some(active) = self.active else { return };
        let free = cx.now >= self.pause_until
            && self.attempt.is_none()
            && self.undecided.is_none()
            && self.desire(cx).is_none();
        let peer_there = self.session_up && !cx.peer_is_suspect();
        if self.add == AddStage::Resynced
            && active.view.in_sync != InSync::BOTH
            && free
            && peer_there
            && self.hold_off_left(cx.now, cx.me).is_none()
            && !self.peer_forgot(cx, &active.view)
            && self.lease.holds(cx.now)
        {
            self.prepare_add(cx, active.view.number.next());
        }
    }

    pub(super) fn wants_primary(&self) -> bool {
        matches!(self.order_what(), Some(Order::Primary | Order::Force))
    }

    pub(super) fn wants_down(&self) -> bool {
        match self.order_what() {
            Some(
                Order::Secondary
                | Order::Down
                | Order::HandOver
                | Order::End
                | Order::Shorten { .. },
            ) => true,
            Some(Order::Move) => {
                matches!(self.order_stage(), Some(Stage::Quiescing | Stage::Leaving))
            }
            Some(
                Order::Primary
                | Order::Force
                | Order::Fenced
                | Order::Up
                | Order::ReadmitVoter(_)
                | Order::ReplaceVoter(_),
            )
            | None => false,
        }
    }
}
