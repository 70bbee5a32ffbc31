//! Predicts the result of an operator's command on one resource, such as `primary` or `move`, for `--dry-run`.
//!
//! A real command runs through [`Stage`]s, and has the three voters commit a new *view*, their record of the Primary
//! and the in-sync replicas. This file runs only the checks of the first stage, and neither proposes nor records
//! anything. A [`Blocker`] is one reason why a command cannot proceed. `self.done(already)` is a success, with
//! `already` set if nothing would have to change.

use core::time::Duration;

use super::Stage;
use crate::controller::context::Context;
use crate::controller::input::Command;
use crate::controller::order::{Done, OrderRefusal};
use crate::controller::output::Blocker;
use crate::controller::resource::Resource;

impl Resource {
    /// The result of the command `kind`, if nothing but time changed while it ran.
    pub(crate) fn foresee(&self, cx: &Context<'_>, kind: Command) -> Result<Done, OrderRefusal> {
        self.check_may_begin(kind)?;
        // `confirm-fenced` has no stages: it only notes that the peer is dead.
        if kind == Command::Fenced {
            return self.check_fenced(cx);
        }
        let Some(stage) = self.first_stage(cx, kind) else {
            return Ok(self.done(true));
        };
        // `None`: no voter is assumed to be dead.
        let seen = self.votes_seen(cx, None);
        let no_quorum = (seen < self.votes_needed()).then_some(Blocker::NoQuorum { seen });
        let mut blockers = match kind {
            // `up`, and `down` on a node that does not serve, only write the local voter record, and need no quorum.
            _ if stage == Stage::Recording => Vec::new(),
            Command::Primary => self.blockers(cx),
            // On a serving Primary, a forced promotion only ends a stall, and the checks of a promotion do not apply.
            Command::Force if self.role.is_active() => Vec::new(),
            Command::Force => self.forced_situation(cx).blockers(),
            Command::Move => self.move_blockers(cx),
            // The boolean says whether the voter is replaced, so that its vote may end while no successor answers.
            Command::ReadmitVoter(voter) => self.vote_blockers(cx, voter, false, None),
            Command::ReplaceVoter(voter) => {
                self.vote_blockers(cx, voter, true, self.vote_to_end(kind))
            }
            // These remove the resource or its last volume.
            Command::End | Command::Shorten { .. } => {
                Vec::from_iter(self.end_blocker(cx).or(no_quorum))
            }
            _ => Vec::from_iter(no_quorum),
        };
        // A forced promotion goes on alone once the other voters have been silent for long enough.
        let is_overruled = |blocker: &Blocker| {
            kind == Command::Force && matches!(blocker, Blocker::NoQuorum { .. })
        };
        // A real command would also outwait the transient blockers, such as a running lease.
        blockers.retain(|blocker| !blocker.ends_by_itself() && !is_overruled(blocker));
        match blockers.is_empty() {
            true => Ok(self.done(false)),
            false => Err(OrderRefusal::Blocked {
                blockers,
                waited: Duration::ZERO,
            }),
        }
    }
}
