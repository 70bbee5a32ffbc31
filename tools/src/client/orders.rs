//! Sends the commands that change a resource (`up`, `primary`, `resize` and so on) to the daemon, waits, and prints the
//! results. An *order* is one such command, a [`Verb`], for one resource. With `--dry-run` the daemon only checks
//! it, and the exit code `PENDING` means that something would change.
//!
//! This file also has the status queries that most commands share. A [`snapshot`] here is a copy of the daemon's
//! status, not a snapshot of a volume.

use std::collections::VecDeque;

use serde_json::json;
use twinblk_api::{Code, CommandPlan, ErrorCause, ErrorReport, ResourceStatus, Status, Verb, exit};

use crate::cli;
use crate::cli::selector::Selector;
use crate::client::unknown_resource::explained;
use crate::client::{self, Pending, dry_run};
use crate::context::{Context, Failure};
use twinblk_host::rpc::{self, Done, Rpc};
use twinblk_host::wait::Timeout;
use twinblk_policy::move_waves::WAVE_LEN_MAX;

/// How many resources are brought up or made Primary concurrently, so that the voting nodes can batch their disk
/// writes. The limit is low because, with `--node`, each first `primary` takes two of a daemon's few slots for requests
/// between nodes.
const CONCURRENT_ORDERS_MAX: usize = 4;

/// `twinadm resync`: sets the rate limit, or which resources are copied first.
///
/// # Errors
/// As [`give`].
pub(crate) fn resync(context: &Context, arguments: &cli::Resync) -> Result<u8, Failure> {
    let resources = &arguments.resources;
    let mut code = exit::OK;
    if let Some(max_rate) = arguments.max_rate {
        code = give(context, resources, |resource, _| Verb::Resync {
            resource,
            max_rate,
        })?;
    }
    if arguments.first || arguments.max_rate.is_none() {
        let this = give(context, resources, |resource, _| Verb::ResyncFirst {
            resource,
        })?;
        code = first_failure(code, this);
    }
    Ok(code)
}

/// Sends one order for each selected resource; `make` builds it from the resource's name and selector. If one fails,
/// the others are still tried; the first failure decides the exit code. Answers are printed in the order of the
/// resources.
///
/// # Errors
/// If the daemon cannot be reached or a selector fits nothing.
pub(crate) fn give(
    context: &Context,
    selectors: &[Selector],
    make: impl Fn(String, &Selector) -> Verb,
) -> Result<u8, Failure> {
    let mut code = exit::OK;
    // Each order that was sent: its pending answer, its resource, and the concurrency that it allows.
    let mut under_way: VecDeque<(_, String, usize)> = VecDeque::new();
    for (name, selector, is_bare) in expand(context, selectors)? {
        let verb = make(name.clone(), selector);
        if context.dry_run {
            code = after(context, code, show_plan(context, &verb, &name))?;
            continue;
        }
        let limit = concurrency_limit(&verb, is_bare);
        // A resource that was named twice would refuse the second order while it carries out the first.
        while (under_way.iter()).any(|(_, other, other_limit)| {
            *other == name || under_way.len() >= limit.min(*other_limit)
        }) && let Some((pending_answer, name, _)) = under_way.pop_front()
        {
            code = after(context, code, end(context, pending_answer, &name))?;
        }
        under_way.push_back((begin(context, verb), name, limit));
    }
    for (pending_answer, name, _) in under_way {
        code = after(context, code, end(context, pending_answer, &name))?;
    }
    Ok(code)
}

/// How many orders of this kind may be in flight at a time. Most run one by one, because they load the disks or stop
/// guests, or because the user may want to interrupt the list.
fn concurrency_limit(verb: &Verb, is_bare: bool) -> usize {
    match verb {
        Verb::Up { .. } | Verb::Primary { force: false, .. } => CONCURRENT_ORDERS_MAX,
        // A resource without a guest or service (`is_bare`) moves without stopping anything, so several move at once.
        Verb::Move { .. } if is_bare => WAVE_LEN_MAX,
        _ => 1,
    }
}

/// Combines `code`, the exit code so far, with the result of one more order. An error report is printed instead of
/// returned, so that the remaining orders still run.
pub(crate) fn after(
    context: &Context,
    code: u8,
    ended: Result<u8, Failure>,
) -> Result<u8, Failure> {
    let this = match ended {
        Ok(code) => code,
        Err(Failure::Report(report)) => {
            context.tell_error(&report);
            report.exit
        }
        Err(failure) => return Err(failure),
    };
    Ok(first_failure(code, this))
}

/// Combines the exit code so far, `before`, with that of the next step. The first failure wins. Without a failure,
/// `PENDING` wins over `OK`.
pub(crate) fn first_failure(before: u8, this: u8) -> u8 {
    if before == exit::OK || (before == exit::PENDING && this != exit::OK) {
        this
    } else {
        before
    }
}

/// Sends one order for the resource `name`, and prints its result, or its plan in a dry run.
///
/// # Errors
/// The error that the daemon reports, or if it cannot be reached.
pub(crate) fn send_order(context: &Context, name: &str, verb: Verb) -> Result<u8, Failure> {
    if context.dry_run {
        show_plan(context, &verb, name)
    } else {
        end(context, begin(context, verb), name)
    }
}

/// The names of the selected resources.
///
/// # Errors
/// If the daemon cannot be reached.
pub(crate) fn names(context: &Context, selectors: &[Selector]) -> Result<Vec<String>, Failure> {
    let targets = expand(context, selectors)?;
    Ok(targets.into_iter().map(|(name, ..)| name).collect())
}

/// The selected resources; for `all`, those that the daemon knows. The flag marks one that is known to be *bare*: it
/// has no guest or service.
fn expand<'s>(
    context: &Context,
    selectors: &'s [Selector],
) -> Result<Vec<(String, &'s Selector, bool)>, Failure> {
    let mut targets = Vec::new();
    for selector in selectors {
        match &selector.resource {
            Some(name) => targets.push((name.clone(), selector, false)),
            None => {
                let all = snapshot(context, None)?.resources;
                targets.extend(
                    all.into_iter()
                        .map(|resource| (resource.name, selector, resource.guest.is_none())),
                );
            }
        }
    }
    Ok(targets)
}

/// Sends an order; [`end`] waits for its answer.
pub(crate) fn begin(context: &Context, verb: Verb) -> Result<Pending<Done>, ErrorReport> {
    client::begin(
        context,
        context.node.as_deref(),
        with_user_timeout(context, verb),
    )
}

/// The request for `command`, with `--timeout` as its time limit. Without that option, a command that fills disks gets
/// its own, longer limit.
pub(crate) fn with_user_timeout(context: &Context, command: Verb) -> Rpc<Done> {
    let fills_disks = matches!(command, Verb::Resize { .. } | Verb::VolumeAdd { .. });
    let request = rpc::verb(command);
    let default = match fills_disks {
        true => request.time(),
        false => Timeout::Cluster.get(),
    };
    // `time` limits how long this process waits for an answer, and the callee timeout how long the daemon waits for the
    // new state. The daemon may be silent during its checks and then during that wait, so `time` covers both.
    let time = context.timeout.unwrap_or(request.time() + default);
    request
        .with_time(Some(time))
        .with_callee_timeout(context.timeout.or(Some(default)))
}

/// Waits for the answer to an order, and prints its progress and result.
pub(crate) fn end(
    context: &Context,
    pending_answer: Result<Pending<Done>, ErrorReport>,
    name: &str,
) -> Result<u8, Failure> {
    let Done { changed, message } = pending_answer
        .and_then(|pending| Ok(pending.finish(|message| context.tell(&with_name(name, message)))?))
        .map_err(|report| explained(context, name, report))?;
    let record = json!({ "resource": name, "changed": changed, "message": message });
    context.tell_as(record, &with_name(name, &message))
}

/// Puts the name of the resource before a message that does not contain it, since there may be messages about
/// several.
fn with_name(name: &str, message: &str) -> String {
    if message.split([' ', ':', ',']).any(|word| word == name) {
        message.to_owned()
    } else {
        format!("{name}: {message}")
    }
}

/// The dry run of an order: prints its steps, or returns the refusal that the daemon would give.
fn show_plan(context: &Context, verb: &Verb, name: &str) -> Result<u8, Failure> {
    let plan = dry_run::ask(context, verb).map_err(|report| explained(context, name, report))?;
    dry_run::put(context, plan)
}

/// Prints what would change; the exit code says whether anything would.
///
/// # Errors
/// If stdout is closed.
pub(crate) fn put_plan(context: &Context, steps: &[String]) -> Result<u8, Failure> {
    let would = steps.to_vec();
    dry_run::put(
        context,
        CommandPlan {
            would,
            ..CommandPlan::default()
        },
    )
}

/// The daemon's status, of one resource or all.
///
/// # Errors
/// If the daemon cannot be reached or there is no such resource.
pub(crate) fn snapshot(context: &Context, resource: Option<&str>) -> Result<Status, ErrorReport> {
    match resource {
        Some(name) => narrowed(context, name, rpc::status(resource)),
        None => Ok(client::query(context, rpc::status(None))?),
    }
}

/// The status of the resource `name`. Unlike a [`snapshot`], it costs the same however many others there are.
pub(crate) fn status_of(context: &Context, name: &str) -> Result<ResourceStatus, ErrorReport> {
    let mut status = narrowed(context, name, rpc::brief_status(name))?;
    Ok(status.resources.remove(0))
}

fn narrowed(context: &Context, name: &str, request: Rpc<Status>) -> Result<Status, ErrorReport> {
    let answer = client::query(context, request);
    let mut status = answer.map_err(|error| explained(context, name, error.into()))?;
    status.resources.retain(|found| found.name == name);
    if status.resources.is_empty() {
        let what = format!("no resource is called {name}");
        let report = Code::NoSuchResource
            .error(what, "it is not configured")
            .caused_by(ErrorCause::NotConfigured);
        return Err(explained(context, name, report));
    }
    Ok(status)
}

/// The daemon's status of what is selected, or of everything.
///
/// # Errors
/// If the daemon cannot be reached or there is no such resource, peer or volume.
pub(crate) fn selected(
    context: &Context,
    selector: Option<&Selector>,
) -> Result<Status, ErrorReport> {
    let name = selector.and_then(|selector| selector.resource.as_deref());
    let mut report = snapshot(context, name)?;
    if let Some(selector) = selector {
        selector.narrow(&mut report)?;
    }
    Ok(report)
}

/// The resource of a [`snapshot`] of one resource.
pub(crate) fn only_resource(status: &Status) -> Result<&ResourceStatus, ErrorReport> {
    status
        .resources
        .first()
        .ok_or_else(|| missing("the status of the resource"))
}

/// The error for something that an earlier step should have provided.
pub(crate) fn missing(subject: &str) -> ErrorReport {
    let why = "something else may have changed it while this command ran";
    Code::BadRequest
        .error(format!("{subject} is missing or invalid"), why)
        .next("run the command again")
        .next("if that fails too, report it with: twinadm support-bundle")
}
