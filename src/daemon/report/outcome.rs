//! The result of a command, as `twinadm` receives it: a [`Reply`], or an [`ErrorReport`] that says what has failed,
//! why, and what to do next. A dry run (`-n`) replies with the steps that the command would take.

use twinblk_api::{CommandPlan, ErrorReport, Reply};

/// How a command ended, as the client sees it.
pub(crate) type Outcome = Result<Reply, ErrorReport>;

/// The outcome of a successful command; `changed` is false if nothing had to be done.
pub(crate) fn done(changed: bool, message: impl Into<String>) -> Outcome {
    Ok(Reply::Done {
        changed,
        message: message.into(),
    })
}

/// The outcome of a dry run whose command would pass its checks, and then take these steps.
pub(crate) fn would(steps: impl IntoIterator<Item = String>) -> Outcome {
    Ok(Reply::Plan(Box::new(CommandPlan {
        would: Vec::from_iter(steps),
        ..CommandPlan::default()
    })))
}

/// Adds a step to the outcome of a dry run, if that is a plan.
pub(crate) fn add_step(outcome: &mut Outcome, step: String) {
    if let Ok(Reply::Plan(plan)) = outcome {
        plan.would.push(step);
    }
}
