//! Planned changes of the Primary: before the daemon stops (`HandOver`), and on an operator's command (`Move`). After a
//! crash the peer must wait until the Primary's lease has expired; here it can take over at once. This node *quiesces*:
//! it suspends guest I/O until every write is durable on both replicas. It then steps down, and reports in its
//! heartbeat (*beacon*) that it will never serve in the current view again (R20 in docs/dev/rules.md). A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas.
//!
//! Invariant: a move never leaves a resource without a Primary. If the peer falls silent or does not take over within
//! the takeover delay (`timing.grant`), this node proposes to serve again, in a newer view. If the peer then takes over
//! after all, the voters decide for one of the two.
//!
//! The stages are `AwaitingQuorum`, `Quiescing`, `Leaving` (stepped down, waiting for the peer) and, if a move fails,
//! `Returning`. The peer's *claim* is its last beacon: it can take over if the resource is `up` there, its disk is
//! `attached`, its metadata make it `eligible`, and it has `kept` all acknowledged writes. `complete_command(cx,
//! false)` reports a success that has changed something.

use core::time::Duration;

use replicator::types::View;

use super::{RunningCommand, Stage};
use crate::controller::consensus::view::Change;
use crate::controller::context::{Context, Me};
use crate::controller::input::Command;
use crate::controller::output::{Blocker, EngineCommand, StepDownReason};
use crate::controller::resource::Resource;

/// How long a move may suspend guest I/O until everything is durable on both replicas: longer than a healthy disk
/// needs, and shorter than guests wait before they give up.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long this node may try to serve again after a failed move, as a multiple of the takeover delay: enough to commit
/// a view over a bad network, and then to get a lease or remove the peer.
const RETURN_GRANTS: u32 = 2;

impl RunningCommand {
    /// How long the present stage may last; zero if only the command's own deadline limits it.
    pub(super) fn timeout(&self, me: &Me) -> Duration {
        match self.stage {
            Stage::Quiescing => QUIESCE_TIMEOUT,
            // As long as the peer would have waited before an unplanned takeover.
            Stage::Leaving => me.timing.grant,
            Stage::Returning => me.timing.grant * RETURN_GRANTS,
            Stage::Promoting if self.is(Command::Force) => me.timing.grant,
            Stage::Promoting
            | Stage::AwaitingQuorum
            | Stage::Holding
            | Stage::Recording
            | Stage::ChangingVoter
            | Stage::Ending => Duration::ZERO,
        }
    }

    /// Whether the command goes on after its deadline: a move must not be given up while no node serves.
    pub(super) fn outlives_deadline(&self) -> bool {
        self.is(Command::Move) && matches!(self.stage, Stage::Leaving | Stage::Returning)
    }
}

impl Resource {
    /// Whether the next view must be known before this node hands over. That view may remove the peer from the in-sync
    /// set. Or it may have been committed already: then what this node says about the present view means nothing to the
    /// peer.
    pub(super) fn awaits_view(&self, cx: &Context<'_>) -> bool {
        self.proposer.is_undecided()
            || matches!(self.next_proposal(cx), Some(Change::Remove { .. }))
    }

    /// Whether the peer would take over at once if this node stepped down.
    pub(super) fn peer_could_follow(&self, cx: &Context<'_>) -> bool {
        self.role.peer_is_in_sync(cx.me)
            && self
                .peer
                .says(cx, |claim| claim.up && claim.attached && claim.eligible)
    }

    /// Whether the newest view names the peer and the peer says that it serves.
    pub(super) fn peer_serves(&self, cx: &Context<'_>) -> bool {
        !self.role.is_active() && self.names_peer(cx) && self.peer.serves(cx)
    }

    fn names_peer(&self, cx: &Context<'_>) -> bool {
        self.committed()
            .is_some_and(|view| view.primary == cx.me.node.peer())
    }

    /// Why this node cannot hand over to its peer now; empty if it can.
    pub(crate) fn move_blockers(&self, cx: &Context<'_>) -> Vec<Blocker> {
        let Some(view) = self.role.view().map(|view| view.number) else {
            return vec![Blocker::NobodyServes];
        };
        let mut blockers = Vec::new();
        if !self.role.peer_is_in_sync(cx.me) {
            let returns = self.may_rejoin(cx);
            blockers.push(Blocker::PeerNotInSync { view, returns });
        }
        let silent = cx.peer_is_suspect();
        match self.peer.fresh(cx).filter(|_| !silent) {
            None => blockers.push(Blocker::PeerSilent),
            Some(claim) if !claim.up => blockers.push(Blocker::PeerNotUp),
            // If the peer lost acknowledged writes, it would wait for this node instead of taking over.
            Some(claim) if !(claim.attached && claim.eligible && claim.kept) => {
                blockers.push(Blocker::PeerNotReady);
            }
            Some(_) => {}
        }
        let seen = self.votes_seen(cx, None);
        if seen < self.votes_needed() {
            blockers.push(Blocker::NoQuorum { seen });
        }
        // A proposal that was sent must be decided first.
        if self.proposer.is_undecided() {
            blockers.push(Blocker::Undecided);
        }
        blockers
    }

    /// Advances a move before this node steps down. It is refused at once if waiting does not help, and guests are
    /// not held for a peer that has gone away meanwhile.
    pub(super) fn progress_move(&mut self, cx: &mut Context<'_>, stage: Stage) {
        if self.peer_serves(cx) {
            return self.complete_command(cx, false);
        }
        let mut blockers = self.move_blockers(cx);
        let quiescing = stage == Stage::Quiescing;
        if quiescing && blockers.is_empty() && self.commands.stage_is_over(cx) {
            blockers.push(Blocker::NotQuiet);
        }
        // A beacon from before the command may be outdated. So wait for the next one before suspending guest I/O, and
        // before refusing because the resource is down on the peer.
        let since = self.commands.since().unwrap_or(cx.now);
        let heard = self.peer.is_heard_since(since);
        let is_permanent = blockers.iter().any(|blocker| {
            !blocker.may_clear_by_waiting() && (heard || *blocker != Blocker::PeerNotUp)
        });
        // The peer fell silent just before the command: no beacon will come.
        let silent = !heard && cx.now >= since.plus(cx.me.timing.suspicion) && !blockers.is_empty();
        if quiescing && !blockers.is_empty() {
            self.unquiesce(cx);
            self.fail_command(cx, blockers);
        } else if is_permanent || silent {
            self.fail_command(cx, blockers);
        } else if !quiescing && blockers.is_empty() && heard {
            self.begin_quiesce(cx);
        }
    }

    /// Resumes the guest I/O that the running command has suspended.
    pub(super) fn unquiesce(&mut self, cx: &mut Context<'_>) {
        if let Some(command) = self.commands.running.filter(|_| self.role.is_active()) {
            cx.engine(EngineCommand::Unquiesce(command.quiesce));
        }
    }

    /// Steps down, now that everything is durable on both replicas, and tells the peer at once.
    pub(super) fn leave_to_peer(&mut self, cx: &mut Context<'_>, view: &View, kind: Command) {
        if kind == Command::Move {
            let blockers = self.move_blockers(cx);
            if !blockers.is_empty() {
                self.unquiesce(cx);
                return self.fail_command(cx, blockers);
            }
        }
        // `awaits_view`: a pending view change may still take the peer out of the in-sync set.
        let peer_can_take_over = self.role.peer_is_in_sync(cx.me) && !self.awaits_view(cx);
        if kind == Command::HandOver && !peer_can_take_over {
            replicator::rare!("a stop waits for the next view (R20)");
            // Another view may be chosen already, and then no node might take over. Guests are served until that is
            // known.
            self.unquiesce(cx);
            return self.commands.set_stage(cx, Stage::AwaitingQuorum);
        }
        // After a `HandOver` the process ends, so the flag also keeps this node from serving in any later view.
        self.role.hand_over(view.number, kind == Command::HandOver);
        self.step_down(cx, StepDownReason::Ordered);
        self.commands.set_stage(cx, Stage::Leaving);
    }

    /// After the step-down: completes the command once a view names the peer. A move that the peer does not take up
    /// goes on to `Returning`.
    pub(super) fn progress_leaving(&mut self, cx: &mut Context<'_>, kind: Command) {
        if self
            .committed()
            .is_none_or(|view| view.primary != cx.me.node)
        {
            return self.complete_command(cx, false);
        }
        // A view that was being decided when this node stepped down may have removed the peer.
        let peer = cx.me.node.peer();
        let peer_is_stale = self
            .committed()
            .is_some_and(|view| !view.in_sync.contains(peer));
        let silent = cx.peer_is_suspect();
        if kind == Command::Move && (peer_is_stale || silent || self.commands.stage_is_over(cx)) {
            self.commands.set_stage(cx, Stage::Returning);
        }
    }

    /// Ends a move whose peer did not take over in time: it fails if this node serves again, and succeeds if the peer
    /// has taken over after all.
    pub(super) fn progress_returning(&mut self, cx: &mut Context<'_>) {
        if self.role.is_active() {
            replicator::rare!("a Primary serves again after a move that was not taken");
            self.fail_command(cx, vec![Blocker::NotTaken]);
        } else if self.names_peer(cx) {
            self.complete_command(cx, false);
        } else if self.commands.stage_is_over(cx) {
            // Only the command ends. No operator has stopped the resource, so this node keeps trying to serve again.
            let mut blockers = self.blockers(cx);
            blockers.push(Blocker::Undecided);
            self.fail_command(cx, blockers);
        }
    }
}
