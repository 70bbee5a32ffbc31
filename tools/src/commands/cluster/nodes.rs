//! The `twinadm` commands about a whole node. Each sends its request to the daemons concerned, or with `--dry-run`
//! predicts the steps from the status.
//!
//! - `node drain` moves all resources to the peer, and puts the node on *standby*: it takes nothing over automatically.
//!   `node resume` ends the standby.
//! - `node evacuate` moves the resources whose guests run, restarting those that cannot migrate live.
//! - `maintenance` and `freeze-automation` switch automatic actions off or on, on both data nodes.
//! - `confirm-fenced` is the operator's assurance that a node is dead.

use replicator::types::Role;
use twinblk_api::{Code, Problem, Status, Verb, VoterReport, exit};

use crate::cli::{self, Switch};
use crate::client;
use crate::client::foreseen::is_unconnected;
use crate::client::orders::{after, put_plan, snapshot, with_user_timeout};
use crate::context::{Context, Failure};
use twinblk_host::rpc;

/// `node drain`.
///
/// # Errors
/// If the node cannot be reached, or something stays on it.
pub(crate) fn drain(context: &Context, arguments: &cli::NodeDrain) -> Result<u8, Failure> {
    let there = at(context, &arguments.which)?;
    if context.dry_run {
        let status = snapshot(&there, None)?;
        return put_plan(context, &drain_plan(&status, arguments.restart));
    }
    if !arguments.restart {
        return order(&there, &arguments.which, Verb::NodeDrain);
    }
    let done = client::query(&there, with_user_timeout(context, Verb::DrainRestarting));
    let done = done?;
    context.tell_done("node", &arguments.which, &done)
}

/// `node evacuate`.
///
/// # Errors
/// If the node cannot be reached, or a guest stays on it.
pub(crate) fn evacuate(context: &Context) -> Result<u8, Failure> {
    let mut status = snapshot(context, None)?;
    if !context.dry_run {
        return order(context, &status.node, Verb::NodeEvacuate);
    }
    if status.cluster.maintenance || status.cluster.frozen {
        return put_plan(context, &[]);
    }
    (status.resources).retain(|it| it.guest.iter().any(|it| it.phase().is_running()));
    // An evacuation is a drain of these resources that may restart guests.
    put_plan(context, &drain_plan(&status, true))
}

/// The steps of a drain. With `restarts`, a guest that cannot migrate live is moved by a restart.
fn drain_plan(status: &Status, restarts: bool) -> Vec<String> {
    let mut steps = Vec::new();
    if !status.cluster.standby {
        steps.push(format!("{}: stop taking over automatically", status.node));
    }
    for resource in &status.resources {
        if resource.role == Some(Role::Primary) {
            let peer = resource.peers.first().map_or("its peer", |peer| &peer.node);
            let name = &resource.name;
            let blocks =
                |it: &&Problem| it.is(Code::MigrationBlocked) && it.resource.as_ref() == Some(name);
            steps.push(match status.cluster.self_check.iter().find(blocks) {
                _ if is_unconnected(resource) => {
                    format!("{name}: stay, since {peer} is not connected")
                }
                None => format!("{name}: move to {peer}"),
                Some(Problem { what, .. }) if restarts => {
                    format!("{name}: move to {peer} with a restart, since {what}")
                }
                Some(Problem { what, .. }) => {
                    format!("{name}: stay without --restart, since {what}")
                }
            });
        }
    }
    steps
}

/// `node resume`.
///
/// # Errors
/// If the node cannot be reached.
pub(crate) fn resume(context: &Context, arguments: &cli::WhichNode) -> Result<u8, Failure> {
    let there = at(context, &arguments.which)?;
    if context.dry_run {
        let status = snapshot(&there, None)?;
        let step = format!("{}: take over automatically again", arguments.which);
        let steps: Vec<_> = status.cluster.standby.then_some(step).into_iter().collect();
        return put_plan(context, &steps);
    }
    order(&there, &arguments.which, Verb::NodeResume)
}

/// A setting that is turned on or off on both data nodes: its command name (`word`), the request that sets it
/// (`order`), and how to read it from the status.
pub(crate) struct AutomationSwitch {
    word: &'static str,
    order: fn(bool) -> Verb,
    is_on: fn(&Status) -> bool,
}

/// `maintenance`.
pub(crate) const MAINTENANCE: AutomationSwitch = AutomationSwitch {
    word: "maintenance",
    order: |on| Verb::Maintenance { on },
    is_on: |status| status.cluster.maintenance,
};

/// `freeze-automation`.
pub(crate) const FREEZE: AutomationSwitch = AutomationSwitch {
    word: "freeze-automation",
    order: |on| Verb::FreezeAutomation { on },
    is_on: |status| status.cluster.frozen,
};

/// Turns it on or off, on each data node or on the one of `--node`. If one fails, the other is still tried.
///
/// # Errors
/// If no daemon can be reached.
pub(crate) fn switch(
    context: &Context,
    arguments: &cli::OnOff,
    what: &AutomationSwitch,
) -> Result<u8, Failure> {
    let on = arguments.switch == Switch::On;
    let nodes = match &context.node {
        Some(node) => vec![node.clone()],
        None => data_nodes(context)?,
    };
    let mut code = exit::OK;
    let mut steps = Vec::new();
    for node in nodes {
        let there = at(context, &node)?;
        let outcome = if context.dry_run {
            snapshot(&there, None).map_err(Failure::from).map(|status| {
                if (what.is_on)(&status) != on {
                    let word = if on { "on" } else { "off" };
                    steps.push(format!("{node}: {} {word}", what.word));
                }
                exit::OK
            })
        } else {
            order(&there, &node, (what.order)(on))
        };
        code = after(context, code, outcome)?;
    }
    if context.dry_run && code == exit::OK {
        return put_plan(context, &steps);
    }
    Ok(code)
}

/// The names of the two hosts, without the arbitrator.
pub(crate) fn data_nodes(context: &Context) -> Result<Vec<String>, Failure> {
    let voters = voters(context)?.into_iter();
    Ok(voters
        .filter(|voter| voter.role == "data")
        .map(|voter| voter.node)
        .collect())
}

fn voters(context: &Context) -> Result<Vec<VoterReport>, Failure> {
    Ok(client::query(context, rpc::quorum())?.voters)
}

/// Refuses a node that is not configured, as the daemon would, so that a dry run plans nothing for it.
pub(crate) fn check_name(context: &Context, name: &str) -> Result<(), Failure> {
    let names: Vec<String> = voters(context)?.into_iter().map(|it| it.node).collect();
    if names.iter().any(|it| it == name) {
        return Ok(());
    }
    let why = format!("the nodes are {}", names.join(", "));
    let report = Code::NoSuchNode.error(format!("there is no node {name}"), why);
    Err(report.next("name one of them").into())
}

/// `confirm-fenced`: reports a node as dead to the node that answers.
///
/// # Errors
/// If the daemon cannot be reached, or the node is alive.
pub(crate) fn confirm_fenced(
    context: &Context,
    arguments: &cli::ConfirmFenced,
) -> Result<u8, Failure> {
    let dead = arguments.dead.clone();
    if context.dry_run {
        check_name(context, &dead)?;
        let step = format!("{dead}: treat it as dead until it is heard again");
        return put_plan(context, &[step]);
    }
    order(context, &arguments.dead, Verb::ConfirmFenced { dead })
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
pub(crate) fn order(context: &Context, node: &str, verb: Verb) -> Result<u8, Failure> {
    let request = with_user_timeout(context, verb);
    context.tell_done("node", node, &client::query(context, request)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::samples::healthy;

    #[test]
    fn a_drain_is_planned_from_what_the_node_serves() {
        let mut status = healthy();
        assert_eq!(
            drain_plan(&status, false),
            [
                "kvm-a: stop taking over automatically",
                "vm-web: move to kvm-b"
            ]
        );
        status.cluster.standby = true;
        let blocker = Problem::new(Code::MigrationBlocked, "web cannot migrate");
        status.cluster.self_check.push(blocker.about("vm-web"));
        assert_eq!(
            drain_plan(&status, false),
            ["vm-web: stay without --restart, since web cannot migrate"]
        );
        assert_eq!(
            drain_plan(&status, true),
            ["vm-web: move to kvm-b with a restart, since web cannot migrate"]
        );
        status.resources.remove(1);
        assert!(drain_plan(&status, false).is_empty());
    }
}
