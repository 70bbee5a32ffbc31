//! `twinadm start`, `stop` and `restart`, which power managed *workloads* (guests and services) on or off, and `cluster
//! start` and `cluster stop`, which do so for the whole cluster. The daemon does the work, and also plans a dry run.
//! This file resolves the names, orders the workloads, and sends one request for each.

use serde_json::json;
use twinblk_api::{Code, ErrorReport, PowerAction, PowerRequest, Verb, exit};

use crate::cli::{ClusterSubcommand, PowerCommand};
use crate::client;
use crate::client::orders::{after, put_plan, snapshot};
use crate::context::{Context, Failure};
use twinblk_host::rpc::{self, Done, millis};
use twinblk_host::wait::{Timeout, Wait};

pub(crate) fn power(context: &Context, verb: &PowerCommand) -> Result<u8, Failure> {
    let dry_run = context.dry_run;
    let (action, names, force) = match verb {
        PowerCommand::Start(args) => (PowerAction::Start, &args.names, false),
        PowerCommand::Stop(args) => (PowerAction::Stop, &args.workloads.names, args.force),
        PowerCommand::Restart(args) => (PowerAction::Restart, &args.workloads.names, args.force),
        PowerCommand::Cluster(ClusterSubcommand::Start) => {
            return send(context, None, PowerRequest::ClusterStart { dry_run });
        }
        PowerCommand::Cluster(ClusterSubcommand::Stop {
            within,
            resume_after,
        }) => {
            let request = PowerRequest::ClusterStop {
                within_ms: millis(*within),
                resume_after_ms: millis(*resume_after),
                dry_run,
            };
            return send(context, None, request);
        }
    };
    let mut code = exit::OK;
    for name in resources(context, names, action)? {
        let request = PowerRequest::Workload {
            resource: name.clone(),
            action,
            force,
            dry_run,
        };
        // While a guest changes hosts, neither host can kill it, so a forced stop is retried.
        let must_repeat = |failure: &Failure| {
            action == PowerAction::Stop
                && force
                && matches!(failure, Failure::Report(report) if report.id == Code::OrderUnderWay)
        };
        let attempt = || send(context, Some(&name), request.clone());
        let result = Wait::new(context.timeout.unwrap_or(Timeout::Cluster.get()))
            .slow()
            .retry(must_repeat, attempt);
        code = after(context, code, result)?;
    }
    Ok(code)
}

/// The resources that `names` stand for, in start order, or in reverse for a stop. A name is that of a resource or of
/// its guest, or `all`. A wrong name is refused before anything is stopped.
fn resources(
    context: &Context,
    names: &[String],
    action: PowerAction,
) -> Result<Vec<String>, ErrorReport> {
    let report = snapshot(context, None)?;
    let all = &report.resources;
    // `restart all` skips the workloads that an operator has stopped.
    let stays_off = |name: &String| {
        let mut stopped = report.workloads.iter().filter(|workload| workload.stopped);
        action == PowerAction::Restart && stopped.any(|workload| workload.resource == *name)
    };
    let managed = || {
        all.iter()
            .filter_map(|resource| Some((&resource.name, &resource.guest.as_ref()?.domain)))
    };
    let mut found = Vec::new();
    for name in names {
        let named = managed()
            .find(|pair| pair.0 == name)
            .or_else(|| managed().find(|pair| pair.1 == name));
        match named {
            _ if name == "all" => {
                found.extend(managed().map(|it| it.0.clone()).filter(|it| !stays_off(it)))
            }
            Some((resource, _)) => found.push(resource.clone()),
            // The name is that of no workload. The status query fails if it is no resource either; a resource without a
            // workload is left for the daemon to judge.
            None => found.push(snapshot(context, Some(name)).map(|_| name.clone())?),
        }
    }
    // The daemon lists the workloads in start order.
    found.sort_by_key(|name| report.workloads.iter().position(|it| it.resource == *name));
    if action == PowerAction::Stop {
        found.reverse();
    }
    Ok(found)
}

fn send(context: &Context, resource: Option<&str>, request: PowerRequest) -> Result<u8, Failure> {
    let request = rpc::verb(Verb::Power(request)).with_callee_timeout(context.timeout);
    let Done { changed, message } = client::query(context, request)?;
    if context.dry_run {
        return put_plan(context, changed.then_some(message).as_slice());
    }
    let mut record = json!({ "changed": changed });
    if let Some(resource) = resource {
        record["resource"] = resource.into();
    }
    context.tell_as(record, message.trim_end())
}
