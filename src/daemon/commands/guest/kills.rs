//! Tells the administrator when a command has killed a guest instead of shutting it down.
//!
//! `twinadm move` succeeds either way, but a killed guest recovers as after a crash, and may have lost what it had not
//! written yet. Only the guest's state machine knows how it ended, so commands read its last exit from the *board*, the
//! daemon's shared state.

use std::sync::Arc;

use replicator::types::ResourceId;
use twinblk_api::Reply;

use super::stop::has_guest;
use crate::commands::Outcome;
use crate::report::exits::kill_reason;
use crate::state::board::Board;
use twinblk_host::config::ResourceConfig;
use twinblk_policy::guests::exit::{Exit, Kill};

/// Finds out whether a guest has been killed since this value was made.
pub(crate) struct KillWatch {
    board: Board,
    /// The resource to watch. `None` if its guest had no process when the watch began, since the last recorded exit is
    /// then not caused by this command.
    resource: Option<ResourceId>,
}

impl KillWatch {
    pub(crate) fn begin(board: &Board, resource: &ResourceConfig) -> Self {
        let id = resource.id();
        Self {
            board: board.clone(),
            resource: board.read(|board| has_guest(board, id)).then_some(id),
        }
    }

    /// Why the guest was killed, or `None` if it was not. Call this before the guest is started again on this node.
    pub(crate) fn kill(&self) -> Option<Kill> {
        let id = self.resource?;
        match self.board.read(|board| board.known(id).guest.exits.last)? {
            Exit::Killed(kill) => Some(kill),
            _ => None,
        }
    }
}

/// Adds to the outcome of a command that it has killed the resource's guest.
pub(crate) fn name_kill(
    mut outcome: Outcome,
    resource: &ResourceConfig,
    kill: Option<Kill>,
) -> Outcome {
    if let Some((guest, kill)) = resource.guest.as_ref().zip(kill) {
        let killed = was_killed(&guest.domain, kill);
        match &mut outcome {
            Ok(Reply::Done { message, .. }) => *message += &format!("\nwarning: {killed}"),
            Ok(_) => {}
            Err(report) => report.why += &format!("; {killed}"),
        }
    }
    outcome
}

/// Like [`name_kill`], for a command that has moved several resources.
pub(crate) fn name_kills(outcome: Outcome, kills: &[(Arc<ResourceConfig>, Kill)]) -> Outcome {
    kills.iter().fold(outcome, |outcome, (resource, kill)| {
        name_kill(outcome, resource, Some(*kill))
    })
}

pub(super) fn was_killed(domain: &str, kill: Kill) -> String {
    format!("{domain} was killed: {}", kill_reason(kill))
}
