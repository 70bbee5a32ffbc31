//! Ends a command that has not succeeded: as refused if it has no effect, and as *undecided* if it still may
//! (promise 13 in docs/dev/rules.md).
//!
//! For example, `remove` has proposed the resource's last *view*, the three voters' numbered record of the Primary and
//! the in-sync replicas, and then reaches no other voter until its deadline. One of them may have accepted that view,
//! and any later round may finish it. An operator who is told that nothing happened would lose the resource unawares.

use replicator::types::{View, ViewCause};

use super::{RunningCommand, Stage};
use crate::controller::context::Context;
use crate::controller::input::Command;
use crate::controller::order::OrderRefusal;
use crate::controller::output::Blocker;
use crate::controller::resource::Resource;

impl RunningCommand {
    /// Whether `view` carries out this command, or a step of it.
    fn is_advanced_by(&self, cx: &Context<'_>, view: &View) -> bool {
        use ViewCause::{
            Claimed, Ended, Forced, Founded, Held, Recovered, Resized, TookOver, VoterAdded,
            VoterDismissed,
        };
        // Each view records its cause. `Founded`, `Recovered`, `TookOver`, `Claimed` and `Forced` are the ways in which
        // a node becomes Primary, and `Held` means that an operator has stopped the resource.
        match self.kind {
            Command::Primary | Command::Force => {
                view.primary == cx.me.node
                    && matches!(
                        view.cause,
                        Founded | Recovered | TookOver | Claimed | Forced
                    )
            }
            Command::Secondary | Command::Down => view.cause == Held,
            Command::End => view.cause == Ended,
            Command::Shorten { .. } => view.cause == Resized,
            Command::ReadmitVoter(_) | Command::ReplaceVoter(_) => {
                matches!(view.cause, VoterAdded | VoterDismissed)
            }
            // These commands propose no view of their own.
            Command::HandOver | Command::Move | Command::Fenced | Command::Up => false,
        }
    }
}

impl Resource {
    /// Ends the running command, which `blockers` keep from succeeding now.
    pub(crate) fn fail_command(&mut self, cx: &mut Context<'_>, blockers: Vec<Blocker>) {
        let Some(command) = self.commands.running.take() else {
            return;
        };
        let waited = cx.now.since(command.since);
        let refusal = match self.may_take_effect(cx, &command) {
            true => OrderRefusal::Undecided { blockers, waited },
            false => OrderRefusal::Blocked { blockers, waited },
        };
        cx.command_done(command.id, Err(refusal));
    }

    /// Ends the running command because another command or another view replaces it.
    pub(super) fn supersede_command(&mut self, cx: &mut Context<'_>) {
        let Some(command) = self.commands.running.take() else {
            return;
        };
        let refusal = match self.may_take_effect(cx, &command) {
            true => OrderRefusal::Undecided {
                blockers: vec![Blocker::Undecided],
                waited: cx.now.since(command.since),
            },
            false => OrderRefusal::Superseded,
        };
        cx.command_done(command.id, Err(refusal));
    }

    /// The views that were proposed, and may still be committed as far as this node knows: its own undecided proposal,
    /// and the view that its voter has accepted, perhaps in an earlier process.
    pub(super) fn open_views(&self) -> impl Iterator<Item = View> {
        let committed = self.committed_number();
        let views = [
            self.proposer.undecided_view(),
            self.record().newest().copied(),
        ];
        let views = views.into_iter().flatten();
        views.filter(move |view| view.number > committed)
    }

    /// Whether `command` may still take effect after it has been given up in its present stage.
    fn may_take_effect(&self, cx: &Context<'_>, command: &RunningCommand) -> bool {
        let advances = |view: View| command.is_advanced_by(cx, &view);
        let is_proposed = self.open_views().any(advances);
        match command.stage {
            // Nothing has been proposed yet, and this node has not stepped down.
            Stage::AwaitingQuorum | Stage::Quiescing => false,
            // The voter store goes on trying to write the record.
            Stage::Recording => true,
            // The peer may take over until this node serves again.
            Stage::Leaving | Stage::Returning => !self.role.is_active(),
            // A forced promotion of a stalled Primary begins with a step-down, and that has not happened.
            Stage::Promoting if self.role.is_active() => false,
            // These commands need no further input once their first view is committed: the node that the view names as
            // Primary starts to serve, and a new voter gets a vacant vote. `about` is the newest view at the command's
            // start.
            Stage::Promoting | Stage::ChangingVoter => {
                let newer = self.committed().filter(|view| view.number > command.about);
                is_proposed || newer.is_some_and(advances)
            }
            // `Holding` commits the view of a demotion, and `Ending` that of a removal.
            Stage::Holding | Stage::Ending => is_proposed,
        }
    }
}
