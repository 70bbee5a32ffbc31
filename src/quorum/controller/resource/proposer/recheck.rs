//! Checks again whether a proposed view is still wanted, before each retransmission of its Accept and before a round
//! finishes it (R24 in docs/dev/rules.md). A *view* is the three voters' numbered record of the Primary and the in-sync
//! replicas.
//!
//! The voters may take hours. For example, a Primary that is cut off proposes to continue without its peer, and its
//! disk fails before any other voter has heard of that. If it completed the view once the network is back, the peer,
//! which has every write, could never serve.
//!
//! An Accept that was sent cannot be recalled: any voter may hold it, and any later round may finish it. So a view that
//! is no longer wanted is *withdrawn* in three steps, each of which Paxos allows any proposer:
//!
//! 1. Its Accept is not sent again.
//! 2. A new round waits for a majority that has not accepted it (`consensus/bypass.rs`).
//! 3. That round commits the previous view once more. Only then can the withdrawn view never be chosen.
//!
//! If there is no such majority, the view is finished after all. Until either is done it stays undecided.
//!
//! A Paxos *round* sends an Accept to propose a view, and *finishes* a view by proposing it again unchanged. A Remove
//! takes the peer out of the in-sync set, an Add puts a replica back, and a Leave takes out the Primary's own. A
//! *claim* is the peer's report on its own state in its last heartbeat (*beacon*).

use replicator::types::{InSync, View};

use super::Attempt;
use crate::controller::consensus::bypass::Bypass;
use crate::controller::consensus::register::Read;
use crate::controller::consensus::view::Change;
use crate::controller::context::Context;
use crate::controller::input::Command;
use crate::controller::promotion::precondition::Situation;
use crate::controller::resource::Resource;
use crate::controller::resource::orders::Stage;

/// What this node thinks now of a view that is proposed, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProposalAssessment {
    /// It should be decided.
    Wanted,
    /// Its reason is gone, but the resource can be served after it. It is finished unless the third voter answers soon.
    Obsolete,
    /// It takes a good replica out of `in_sync`, and leaves only one that cannot serve, or not with every write. The
    /// third voter is waited for as long as that holds.
    Harmful,
}

impl Resource {
    /// Judges a view that a voter may have accepted, whoever proposed it.
    pub(super) fn judge(&self, cx: &Context<'_>, view: &View) -> ProposalAssessment {
        if view.number <= self.committed_number() {
            return ProposalAssessment::Wanted;
        }
        let own = self.proposer.undecided.filter(|own| own.view == *view);
        let by_reason = match own.is_none_or(|own| self.reason_holds(cx, own.change)) {
            true => ProposalAssessment::Wanted,
            false => ProposalAssessment::Obsolete,
        };
        by_reason.max(self.judge_replicas(cx, view))
    }

    /// Whether this node has an undecided view that it no longer wants.
    pub(super) fn has_withdrawn(&self, cx: &Context<'_>) -> bool {
        let undecided = self.proposer.undecided;
        undecided.is_some_and(|own| self.judge(cx, &own.view) != ProposalAssessment::Wanted)
    }

    /// Whether this node would still propose `change`.
    fn reason_holds(&self, cx: &Context<'_>, change: Change) -> bool {
        match change {
            Change::Found { .. }
            | Change::Recover { .. }
            | Change::Takeover { .. }
            | Change::Claim { .. } => {
                // These four changes make this node Primary, so its preconditions must still hold. Check them against
                // the committed view, since the newest view of this node's voter is the proposed one itself.
                let committed = self.committed().filter(|view| !view.is_end());
                let situation = Situation {
                    view: committed.as_ref(),
                    ..self.situation(cx, self.commands.wants_primary())
                };
                situation.still_allows()
            }
            Change::Force { .. } => self.commands.kind() == Some(Command::Force),
            Change::Hold { .. } => self.commands.stage() == Some(Stage::Holding),
            Change::End => self.commands.kind() == Some(Command::End),
            // On a Primary, the data path waits for the outcome of a Resize, and both disks already have the new size.
            Change::Resize { .. } if self.role.is_active() => true,
            Change::Resize { .. } => matches!(self.commands.kind(), Some(Command::Shorten { .. })),
            Change::DismissVoter { .. } => {
                let voters = self.role.view().map(|view| view.voters);
                voters.and_then(|voters| self.voter_proposal(cx, &voters)) == Some(change)
            }
            // Only the state of the replicas can make a Remove unwanted (`judge_replicas`). The peer's return does
            // not, since the peer is added again within moments.
            Change::Remove { .. } => true,
            // Guests need the peer until a newer view is committed (R4), and a Remove follows if it is lost.
            Change::Add { .. } => true,
            // This replica is recorded as failed before a Leave is proposed, so it cannot count again.
            Change::Leave { .. } => true,
            // The previous view records two voters at most, so no majority could bypass this one.
            Change::AddVoter { .. } => true,
        }
    }

    /// Judges a view by the replica that it leaves as the only one in sync.
    fn judge_replicas(&self, cx: &Context<'_>, view: &View) -> ProposalAssessment {
        let Some(committed) = self.committed() else {
            return ProposalAssessment::Wanted;
        };
        // Only a view that takes the other replica out of `in_sync` can lose a good copy.
        let drops_other = view.number == committed.number.next()
            && view.in_sync == InSync::only(view.primary)
            && committed.in_sync.contains(view.primary.peer());
        if !drops_other {
            ProposalAssessment::Wanted
        } else if view.primary == cx.me.node {
            self.judge_own_replica(cx, view)
        } else if self.replica.is_usable_in(cx.me, &committed) {
            self.judge_peer_replica(cx, view)
        } else {
            // This node's replica is unusable, so nothing is lost by leaving it out.
            ProposalAssessment::Wanted
        }
    }

    /// Judges a view that leaves only this node's replica in sync. It is harmful if this replica cannot serve alone.
    fn judge_own_replica(&self, cx: &Context<'_>, view: &View) -> ProposalAssessment {
        // The peer has no record of its Add, or reports that its replica must not be promoted. Then this replica is the
        // better one even if its disk has failed: it may work again.
        let peer_is_worse = self.session.is_peer_unprepared()
            || (self.peer).says(cx, |claim| claim.attached && !claim.eligible);
        let is_active = self.role.is_active();
        let serves_alone = match is_active {
            // `doubtful`: the disk has stalled.
            true => !self.replica.has_failed() && !self.replica.reports(|facts| facts.doubtful),
            false => self.replica.is_usable_in(cx.me, view) && self.takes_role(cx),
        };
        if peer_is_worse {
            ProposalAssessment::Wanted
        } else if !serves_alone {
            ProposalAssessment::Harmful
        } else if !is_active && !view.lossy && self.replica.reports(|facts| facts.lost_volatile) {
            // This disk has lost its write cache since, and the view is not marked `lossy`, as one that may lack
            // acknowledged writes. The peer may have kept those writes, and is waited for (R16).
            match cx.now < self.peer.kept_wait_end(self.takes_part_since, cx.me) {
                true => ProposalAssessment::Harmful,
                false => ProposalAssessment::Obsolete,
            }
        } else {
            ProposalAssessment::Wanted
        }
    }

    /// Judges a view that leaves only the peer's replica in sync, although this node's is usable. It is wanted if the
    /// peer already knows it as committed or is silent, and harmful if the peer reports that it cannot serve.
    fn judge_peer_replica(&self, cx: &Context<'_>, view: &View) -> ProposalAssessment {
        match self.peer.fresh(cx) {
            Some(claim) if claim.view >= view.number => ProposalAssessment::Wanted,
            Some(claim) if !(claim.up && claim.attached && claim.eligible) => {
                ProposalAssessment::Harmful
            }
            // The peer may have withdrawn it for a reason that beacons do not show. If not, it proposes it again.
            _ if cx.hears_peer() => ProposalAssessment::Obsolete,
            _ => ProposalAssessment::Wanted,
        }
    }

    /// Whether this node takes the role of Primary at all: the resource is up, and neither this process nor the cluster
    /// is being stopped.
    pub(super) fn takes_role(&self, cx: &Context<'_>) -> bool {
        self.configured() && self.is_up() && !self.role.is_stopping() && !cx.me.is_parked
    }

    /// Decides what the round acts on, given the view that it has `read` from the voters. That is `read` itself, unless
    /// it is an unfinished and unwanted view that can be bypassed. `None` while the round waits for the third voter.
    pub(super) fn bypass_unwanted(
        &mut self,
        cx: &Context<'_>,
        attempt: &Attempt,
        read: Read,
    ) -> Option<Read> {
        let (Read::Unfinished(view), Some(committed)) = (read, self.committed()) else {
            return Some(read);
        };
        let verdict = self.judge(cx, &view);
        if verdict == ProposalAssessment::Wanted {
            return Some(read);
        }
        match Bypass::of(&attempt.round, &view, &committed, &cx.me.rules) {
            Bypass::Found(other) => Some(other),
            // No majority without the unwanted view exists, so the round must finish it.
            Bypass::Closed => Some(read),
            // The third voter's promise could still form such a majority.
            Bypass::Open => {
                let since = self.proposer.await_third_voter(cx, view.number);
                let is_over = cx.now >= since.plus(cx.me.timing.suspicion);
                let may_finish =
                    verdict == ProposalAssessment::Obsolete || self.command_insists(cx, attempt);
                (is_over && may_finish).then_some(read)
            }
        }
    }

    /// Whether the running command finishes a harmful view rather than wait for the third voter. If the missing voter
    /// is the peer, only a command that gives up data anyway does so. If it is the arbitrator, every command does:
    /// otherwise the operator could not even find out that force is needed.
    fn command_insists(&self, cx: &Context<'_>, attempt: &Attempt) -> bool {
        match self.commands.kind() {
            None => false,
            Some(Command::Force | Command::End) => true,
            Some(_) => attempt.has_promise_of(cx.me.node.peer()),
        }
    }
}
