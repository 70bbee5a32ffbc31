//! The `twinadm` commands about a whole node. Each sends its request to the daemons concerned.
//!
//! - `node drain` moves all resources to the peer, and puts the node on *standby*: it takes nothing over automatically.
//!   `node resume` ends the standby. Both can wait for resyncs, and `node resume` can then fail back.
//! - `node evacuate` moves the resources whose guests run, restarting those that cannot migrate live.
//! - `maintenance` and `freeze-automation` switch automatic actions off or on, on both data nodes.
//! - `voter readmit` and `voter replace` give a node's vote to another voter store.
//! - `confirm-fenced` is the operator's assurance that a node is dead.

use serde_json::json;
use twinblk_api::{Code, Verb, exit};

use super::failback::Failback;
use crate::cli::{self, Switch, VoterVerb};
use crate::client::orders::{put_plan, snapshot, with_user_timeout};
use crate::client::wait::{await_daemon, await_resyncs, needs_resync, user_wait};
use crate::client::{self, dry_run};
use crate::context::{Context, Failure};
use twinblk_host::rpc;

/// `node drain`.
///
/// # Errors
/// If the node cannot be reached, or something stays on it.
pub(crate) fn drain(context: &Context, arguments: &cli::NodeDrain) -> Result<u8, Failure> {
    let there = at(context, &arguments.which)?;
    if arguments.wait && !context.dry_run {
        await_resyncs(&there, &mut user_wait(context))?;
    } else if arguments.wait && needs_resync(&snapshot(&there, None)?) {
        return put_plan(context, &[after_resync(&arguments.which, "drain it")]);
    }
    let verb = match (arguments.restart, arguments.live_only) {
        (true, _) => Verb::DrainRestarting,
        (false, true) => Verb::DrainLive,
        (false, false) => Verb::NodeDrain,
    };
    send_to_node(&there, &arguments.which, verb)
}

/// `node evacuate`.
///
/// # Errors
/// If the node cannot be reached, or a guest stays on it.
pub(crate) fn evacuate(context: &Context) -> Result<u8, Failure> {
    send_to_node(context, &snapshot(context, None)?.node, Verb::NodeEvacuate)
}

/// `node resume`.
///
/// # Errors
/// If the node cannot be reached.
pub(crate) fn resume(context: &Context, arguments: &cli::NodeResume) -> Result<u8, Failure> {
    let (node, there) = (&arguments.which, at(context, &arguments.which)?);
    if context.dry_run && arguments.failback {
        let mut steps = dry_run::steps(&there, &Verb::NodeResume)?;
        if needs_resync(&snapshot(&there, None)?) {
            steps.push(after_resync(node, "fail back"));
            return put_plan(context, &steps);
        }
        let mut plan = Failback::of(&there, arguments.live_only)?.plan()?;
        plan.would = [steps, plan.would].concat();
        return dry_run::put(context, plan);
    }
    if context.dry_run || !(arguments.wait || arguments.failback) {
        return send_to_node(&there, node, Verb::NodeResume);
    }
    let wait = &mut user_wait(context);
    await_daemon(&there, None, wait)?;
    send_to_node(&there, node, Verb::NodeResume)?;
    await_resyncs(&there, wait)?;
    match arguments.failback {
        true => Failback::of(&there, arguments.live_only)?.run(),
        false => Ok(exit::OK),
    }
}

/// The plan of a dry run with `--wait` or `--failback` while a resync is pending. A dry run never waits, so it cannot
/// check the moves that would follow.
fn after_resync(node: &str, then: &str) -> String {
    format!("{node}: wait until all replicas are in sync, then check the moves and {then}")
}

/// Turns a setting on or off by the request that `verb` makes, on each data node or on the one of `--node`.
///
/// # Errors
/// If no daemon can be reached.
pub(crate) fn switch(
    context: &Context,
    arguments: &cli::OnOff,
    verb: fn(bool) -> Verb,
) -> Result<u8, Failure> {
    let nodes = match &context.node {
        Some(node) => vec![node.clone()],
        None => data_nodes(context)?,
    };
    send_to_each(context, &nodes, &verb(arguments.switch == Switch::On))
}

/// `voter readmit` and `voter replace`. A node's *voter store* is its on-disk record of its votes; a node that has lost
/// it has no vote until one of these commands is run. Each data node decides for the resources of which it is Primary,
/// so both are asked, and `--node` does not matter. A node that is itself replaced is not asked.
///
/// # Errors
/// If no daemon can be reached.
pub(crate) fn voter(context: &Context, arguments: &VoterVerb) -> Result<u8, Failure> {
    let mut nodes = data_nodes(context)?;
    let verb = match arguments {
        VoterVerb::Readmit(which) => Verb::VoterReadmit {
            voter: which.voter.clone(),
        },
        VoterVerb::Replace(which) => {
            nodes.retain(|node| *node != which.voter);
            Verb::VoterReplace {
                voter: which.voter.clone(),
            }
        }
    };
    send_to_each(context, &nodes, &verb)
}

/// Sends `verb` to each of the `nodes`, even if one fails. A dry run prints their steps as one plan.
fn send_to_each(context: &Context, nodes: &[String], verb: &Verb) -> Result<u8, Failure> {
    let (mut steps, mut errors) = (Vec::new(), Vec::new());
    for node in nodes {
        let there = context.at(node);
        let result = match context.dry_run {
            true => dry_run::steps(&there, verb)
                .map(|more| steps.extend(more))
                .map_err(Failure::from),
            false => send_to_node(&there, node, verb.clone()).map(drop),
        };
        match result {
            Ok(()) => {}
            // All nodes report the same about an unknown name.
            Err(Failure::Report(report)) if errors.contains(&report) => {}
            Err(Failure::Report(report)) => {
                context.tell_error(&report);
                errors.push(report);
            }
            Err(failure) => return Err(failure),
        }
    }
    steps.dedup();
    match errors.first() {
        Some(report) => Ok(report.exit),
        None if context.dry_run => put_plan(context, &steps),
        None => Ok(exit::OK),
    }
}

/// The names of the two hosts, without the arbitrator.
pub(crate) fn data_nodes(context: &Context) -> Result<Vec<String>, Failure> {
    let voters = client::query(context, rpc::quorum())?.voters.into_iter();
    Ok(voters
        .filter(|voter| voter.role == "data")
        .map(|voter| voter.node)
        .collect())
}

/// The context for requests to `node`. Fails if `--node` names another one.
pub(crate) fn at(context: &Context, node: &str) -> Result<Context, Failure> {
    match &context.node {
        Some(other) if other != node => {
            let what = format!("two nodes are named: {node} and, by --node, {other}");
            let report = Code::NoSuchNode.error(what, "the command is for one node");
            Err(report.next("leave --node out").into())
        }
        _ => Ok(context.at(node)),
    }
}

/// Sends `verb` to the daemon that `context` addresses, and prints its answer under the name `node`.
pub(crate) fn send_to_node(context: &Context, node: &str, verb: Verb) -> Result<u8, Failure> {
    if context.dry_run {
        return dry_run::put(context, dry_run::ask(context, &verb)?);
    }
    let done = client::query(context, with_user_timeout(context, verb))?;
    context.tell_as(
        json!({ "node": node, "changed": done.changed }),
        &done.message,
    )
}
