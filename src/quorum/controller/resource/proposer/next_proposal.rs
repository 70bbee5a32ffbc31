//! Chooses the change of the view that this node should propose next, if any. A *view* is the three voters' numbered
//! record of the Primary and the in-sync replicas, kept in a Paxos-style *register*.
//!
//! For example, a Primary whose peer has timed out proposes a Remove, which takes the peer out of `in_sync` so that
//! writes can continue. An Add puts a resynced replica back, and a Leave takes out the Primary's own failed one. A node
//! that does not serve proposes its own promotion, or carries out an operator's command, such as a Hold, which stops
//! the resource. R18 cites docs/dev/rules.md.
//!
//! The functions change nothing. They are called before a consensus round begins, and again once it has read the
//! register.
//!
//! A *claim* is the peer's report on its own state in its last heartbeat (*beacon*). `self.prepared` holds the changes
//! for which the data path has declared itself ready, such as an Add after a resync.

use replicator::types::{InSync, ReplicaFacts, View, VoterSet};

use crate::controller::consensus::decision::Candidate;
use crate::controller::consensus::view::Change;
use crate::controller::context::Context;
use crate::controller::input::Command;
use crate::controller::resource::Resource;
use crate::controller::resource::orders::Stage;

impl Resource {
    /// The change to propose now, if any.
    pub(crate) fn next_proposal(&self, cx: &Context<'_>) -> Option<Change> {
        if !self.takes_part() || !cx.me.node.is_data() {
            return None;
        }
        match self.role.view() {
            Some(view) => self.proposal_as_primary(cx, &view),
            None => self.proposal_as_secondary(cx),
        }
    }

    /// Whether to run a round of the register, be it only to read it.
    pub(super) fn wants_round(&self, cx: &Context<'_>) -> bool {
        // This node has proposed a view that it no longer wants, and must still find out whether it was decided.
        if self.proposer.may_be_behind && self.has_withdrawn(cx) {
            // Another node's round settles the view, too, and that node may be the only one that can serve.
            return cx.now >= self.proposer.others_round_end() || self.commands.kind().is_some();
        }
        self.next_proposal(cx).is_some() || self.wants_to_read(cx)
    }

    /// Whether to ask the voters although there is nothing to change. A view may have been decided for this node
    /// while it was down or cut off, and the node that decided it may have died before it could report that. A read
    /// that finds such a view finishes it.
    fn wants_to_read(&self, cx: &Context<'_>) -> bool {
        // A move has failed, and this node tries to serve again. The peer may have decided a view before it fell
        // silent.
        let returning = self.commands.stage() == Some(Stage::Returning);
        let could_serve = self.configured.is_some()
            && cx.me.node.is_data()
            && !self.role.is_active()
            && self.is_up()
            && self.replica.is_attached()
            && (self.commands.kind().is_none() || returning);

        // A mere read must not preempt another node's round.
        let others_decide = cx.now < self.proposer.others_round_end() && !returning;
        // While the peer serves, or this node's promise not to take over (the grant) runs, a read has no use.
        self.proposer.may_be_behind
            && could_serve
            && !self.peer.serves(cx)
            && !others_decide
            && !self.grant.runs(cx.now)
    }

    /// The next change of a node that serves in `view`, in order of urgency.
    fn proposal_as_primary(&self, cx: &Context<'_>, view: &View) -> Option<Change> {
        let is_left_out = !view.in_sync.contains(cx.me.node);
        // A proposal that was sent but not decided comes first.
        if let Some(undecided) = &self.proposer.undecided {
            return match undecided.change {
                // The Add is for this node's own replica. Unlike a peer, that cannot fall behind meanwhile, because
                // guests wait for the outcome. So the same view is proposed until it is decided. Guests also wait if
                // this node's disk has failed since, and then a Remove of the peer would leave them without a replica.
                change @ Change::Add { .. } if is_left_out || self.replica.has_failed() => {
                    Some(change)
                }
                // Any other change is proposed again. An Add of the peer is instead followed by a Remove, since the
                // peer may have fallen behind meanwhile.
                change => change.retry(&cx.me.rules),
            };
        }
        // An Add with an unknown outcome may have put the peer in sync. Only a committed Remove rules that out.
        if self.prepared.has_undecided_add() && cx.me.rules.end_undecided_add && !is_left_out {
            return Some(Change::Remove { ends_add: true });
        }
        if let Some(leave) = self.prepared.leave() {
            return Some(leave);
        }
        // The peer has no record of its Add. No acknowledged write depends on its being in sync, so removing it is
        // safe. If the local disk has failed in between, it is the only way to make progress.
        if view.in_sync == InSync::BOTH && self.session.is_peer_unprepared() {
            return Some(Change::Remove { ends_add: false });
        }
        let add = self.prepared.add(self.role.has_lease(cx.now));
        // This node's disk has failed, so it must never remove the peer (R18). If it is still in sync, only a prepared
        // Add of the peer can help.
        if self.replica.has_failed() {
            if view.in_sync.contains(cx.me.node) {
                // The peer may have lost its cache since it prepared the Add. Then only the failed disk may have some
                // acknowledged writes, and it may work again later.
                let peer_has_all_writes = self.peer.says(cx, |claim| claim.attached && claim.kept);
                return add.filter(|_| peer_has_all_writes);
            }
            // The peer, from whose disk guests are served, may need its vote back before it can grant anything.
            return self.voter_proposal(cx, &view.voters);
        }
        // A Primary whose own disk hangs depends on its peer (R18): it waits instead of removing it.
        let doubtful = self.replica.reports(|replica| replica.doubtful);
        if view.in_sync == InSync::BOTH && self.peer_is_lost(cx, view) && !doubtful {
            return Some(Change::Remove { ends_add: false });
        }
        self.voter_proposal(cx, &view.voters)
            .or_else(|| self.prepared.resize(view))
            .or(add)
    }

    /// Whether the Primary must go on without its in-sync peer.
    fn peer_is_lost(&self, cx: &Context<'_>, view: &View) -> bool {
        // A beacon that says `down` is stale if this node became Primary, or the session began, after it arrived.
        let valid_since = self.role.since().max(self.session.since());
        let last = self.peer.last();
        let peer_went_down = last.is_some_and(|(at, claim)| at >= valid_since && !claim.up);
        cx.peer_is_suspect()
            || peer_went_down
            || self.session.has_failed(cx)
            || cx.peer_store_was_replaced(view)
    }

    /// The next change of a node that does not serve: that of a running command, or else its own promotion.
    fn proposal_as_secondary(&self, cx: &Context<'_>) -> Option<Change> {
        let newest = self.record().standing();
        // The command removes the resource (End), or cuts volumes off its end (Shorten).
        if self.commands.is_ending() {
            return Some(match self.commands.kind() {
                Some(Command::Shorten { blocks, about }) => Change::Resize {
                    size_blocks: blocks,
                    number: about.next(),
                },
                _ => Change::End,
            });
        }
        if self.commands.stage() == Some(Stage::Holding) {
            // Under protocol A the Primary acknowledges writes before the peer has them. Unless it has flushed
            // everything to both disks (quiesced), the view must record that the peer may lack some.
            let lossy = (self.answers_ahead() || self.replica.may_be_ahead())
                && !self.commands.has_quiesced();
            return newest.map(|_| Change::Hold { lossy });
        }
        let ordered = self.commands.wants_primary();
        if let Some(change) = self.forced_proposal(cx) {
            return Some(change);
        }
        let situation = self.situation(cx, ordered);
        if !situation.allows() {
            return None;
        }
        let facts = *self.replica.facts()?;
        // The resource has no view yet, so this is its first promotion.
        let Some(view) = newest else {
            return Some(self.found(cx, &facts));
        };
        let candidate = Candidate {
            node: cx.me.node,
            facts,
            answers_ahead: self.answers_ahead(),
            ends_hold: ordered || self.commands.ends_hold(),
            peer_left: self.peer.left(),
        };
        Some(candidate.promotion(view, &cx.me.rules))
    }

    /// The change that creates the resource's first view. Its size is normally that of the smaller disk.
    ///
    /// The local size is kept in two cases. If this disk holds existing data (`protected`), it must not be truncated.
    /// If the resource has several volumes, the peer may have another configuration: only the data paths can find out
    /// whether both mean the same volumes, and they then use the smaller size.
    fn found(&self, cx: &Context<'_>, replica: &ReplicaFacts) -> Change {
        // `blocks_min` is 0 if the resource has a single volume.
        let several = self
            .configured
            .is_some_and(|configured| configured.blocks_min > 0);
        let keeps_size = several || replica.protected;
        let peer_size = self
            .peer
            .fresh(cx)
            .filter(|claim| claim.attached && claim.size_blocks > 0 && !keeps_size)
            .map_or(u64::MAX, |claim| claim.size_blocks);
        Change::Found {
            replica: replica.replica,
            data_generation: self.proposer.generation,
            size_blocks: replica.size_blocks.min(peer_size),
            // The round fills in the voters that answer it.
            voters: VoterSet::default(),
        }
    }
}
