//! `-n` for a command that the daemon carries out: asks the daemon what the command would do, and prints that plan.
//! The daemon runs the command's own checks for it, so `twinadm` predicts nothing itself.

use twinblk_api::{CommandPlan, ErrorReport, Verb, exit};
use twinblk_host::rpc::{self, RpcError};
use twinblk_host::wait::Timeout;

use crate::client;
use crate::context::{Context, Failure, Output};

/// The plan of `verb`, from the daemon that `context` addresses. It may hold a refusal.
pub(crate) fn ask(context: &Context, verb: &Verb) -> Result<CommandPlan, ErrorReport> {
    let default = Timeout::Cluster.get();
    let request = rpc::dry_run(verb)
        .with_time(context.timeout.or(Some(verb.work_time() + default)))
        .with_callee_timeout(context.timeout.or(Some(default)));
    client::query(context, request).map_err(RpcError::of_dry_run)
}

/// The steps of `verb`, or its refusal, for a command that sends several requests.
pub(crate) fn steps(context: &Context, verb: &Verb) -> Result<Vec<String>, ErrorReport> {
    let plan = ask(context, verb)?;
    plan.refusal.map_or(Ok(plan.would), Err)
}

/// Prints a plan. Returns its refusal, or else an exit code that says whether anything would change.
pub(crate) fn put(context: &Context, mut plan: CommandPlan) -> Result<u8, Failure> {
    let refusal = plan.refusal.take();
    match context.output {
        // A refused command shows only its refusal, unless the plan says what would happen to each guest.
        _ if refusal.is_some() && plan.guests.is_empty() => {}
        Output::Json => context.put_json(&plan, true)?,
        Output::Plain => {
            // A guest that moves is named in the step of its resource.
            let staying = plan.guests.iter().filter(|guest| !guest.fate.moves());
            let lines = plan
                .would
                .iter()
                .cloned()
                .chain(staying.map(ToString::to_string));
            for line in lines {
                context.put(&format!("{line}\n"))?;
            }
        }
    }
    match refusal {
        Some(report) => Err(report.into()),
        None if plan.would.is_empty() => Ok(exit::OK),
        None => Ok(exit::PENDING),
    }
}
