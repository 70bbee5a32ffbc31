//! Serves `twinadm -n`, the dry run of a command.
//!
//! The command is taken out of its [`Verb::DryRun`], and then goes the same way as the real one: it needs the same
//! access, is passed on to the same node, waits for the same tasks, and runs its own checks there. Only the flag
//! `is_dry_run` of its [`Asker`] differs. At the place where its checks end and its changes begin, a command that sees
//! this flag returns its plan.
//!
//! Invariant: only verbs with [`Verb::has_dry_run`] get that flag, and a dry run leaves this node only inside a
//! [`Verb::DryRun`].
//!
//! The [`Asker`] describes the sender of a request. `Verb::DryRun` carries its command as JSON text.

#[cfg(test)]
mod tests;

use twinblk_api::{Code, CommandPlan, ErrorReport, Reply, Request, Verb};
use twinblk_host::rpc::dry_run_of;
use twinblk_net::request::Asker;

use crate::commands::Outcome;
use crate::state::daemon::Daemon;

/// If `request` is a dry run, puts its command in its place, and marks `asker`.
pub(super) fn unpack(request: &mut Request, asker: &mut Asker) -> Result<(), ErrorReport> {
    if let Verb::DryRun { command } = &request.verb {
        let verb = serde_json::from_str(command).ok();
        request.verb = verb.filter(Verb::has_dry_run).ok_or_else(|| {
            let why = "the daemon has no dry run for it; nothing was changed";
            Code::CannotCheck.error("cannot check this command", why)
        })?;
        asker.is_dry_run = true;
    }
    Ok(())
}

/// Undoes [`unpack`], for a request that goes to another node.
pub(super) fn pack(mut request: Request, asker: Asker) -> Request {
    if asker.is_dry_run {
        request.verb = dry_run_of(&request.verb);
    }
    request
}

/// The last line of the answer to a command, whether that is a dry run or not.
pub(super) fn reply(daemon: &Daemon, asker: Asker, outcome: Outcome) -> Reply {
    let mut plan = match outcome {
        Ok(Reply::Plan(plan)) => plan,
        // `twinadm` takes a plain `BadRequest` to mean that the daemon is too old for dry runs. So a command's own
        // `BadRequest` is sent inside a plan.
        Err(report) if asker.is_dry_run && report.id == Code::BadRequest => Box::new(CommandPlan {
            refusal: Some(report),
            ..CommandPlan::default()
        }),
        outcome => return outcome.unwrap_or_else(Reply::Error),
    };
    // The user is on another node, so the advice has to say on which node its commands run.
    if asker.relayed_by.is_some() {
        plan.refusal = (plan.refusal.take()).map(|report| report.read_elsewhere(daemon.name()));
    }
    Reply::Plan(plan)
}
