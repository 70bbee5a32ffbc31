//! The last part of `twinadm node replace`: prepares the new host for the guests, and lists the "gaps", which are the
//! problems that would still keep the cluster from surviving the next failure.
//!
//! A remedy is a fix that the new host's daemon offers to apply itself, such as copying an ISO image from its peer.

use twinblk_api::{Code, ErrorReport, GuestStateStep, Problem, Status};

use super::nodes::NodeRoles;
use super::plan::{Facts, Replica, Stage};
use crate::context::Failure;
use twinblk_host::rpc;
use twinblk_host::wait::{FOREVER, Timeout, Wait};

/// The most rounds of remedies. Applying one can reveal the need for another, as a copied image does for its backing
/// file.
const ROUNDS_MAX: usize = 16;

/// Gives the new host the networks, read-only files, definition, UEFI variables and TPM state of a libvirt guest.
pub(super) fn prepare_guest(nodes: &NodeRoles<'_>, name: &str) -> Result<(), Failure> {
    let config = nodes.context.load_config()?.config;
    let guest = config.resource(name).and_then(|own| own.guest.as_ref());
    // A guest with a `qemu` command line runs without libvirt, and has nothing of this.
    let Some(guest) = guest.filter(|guest| guest.qemu.is_none()) else {
        return Ok(());
    };
    // In each round, the new host applies the remedies in `agreed`, and offers those that are still needed. An
    // unchanged offer means that they have had no effect.
    let mut agreed = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let request = rpc::prepare_host(&guest.domain, nodes.remaining, agreed.clone());
        let left = nodes.ask(nodes.new, request)?.remedies;
        if left.is_empty() || left == agreed {
            break;
        }
        agreed = left;
    }
    let mut wait = Wait::new(Timeout::Query + Timeout::Disk).slow();
    loop {
        let domain = guest.domain.clone();
        let serves = nodes
            .status(nodes.new)?
            .resource(name)
            .is_some_and(|it| it.is_primary());
        let describe = rpc::describe_guest(&domain);
        // Have the remaining host send the guest's definition and state, unless the new host is Primary already.
        // Without the setting `replicate-state`, a new host that has a definition of its own keeps it.
        if serves || !guest.replicate_state && nodes.ask(nodes.new, describe).is_ok() {
            return Ok(());
        }
        let send = rpc::guest_state_step(name, GuestStateStep::Send { domain });
        match nodes.ask(nodes.remaining, send) {
            // Retry, since a transfer is refused if the resource's Primary or in-sync replicas change meanwhile.
            Err(_) if wait.pause().is_ok() => {}
            sent => return Ok(sent.map(drop)?),
        }
    }
}

/// The gaps, except those of the `failed` resources. Waits a little for gaps that close by themselves.
pub(super) fn gaps(nodes: &NodeRoles<'_>, failed: &[String]) -> Result<Vec<Problem>, ErrorReport> {
    let limit = nodes.context.timeout.unwrap_or(FOREVER);
    let mut wait = Wait::new(limit.min(Timeout::Query + Timeout::Disk)).slow();
    loop {
        let (remaining, new) = (nodes.status(nodes.remaining)?, nodes.status(nodes.new)?);
        let mut replicas = Facts::of(nodes.new, &remaining, Some(&new)).replicas;
        replicas.retain(|replica| !failed.contains(&replica.name));
        let mut gaps = status_gaps(&remaining, &new, &replicas);
        if !gaps.is_empty() && wait.pause().is_ok() {
            continue;
        }
        for Replica { name, .. } in replicas {
            if new.resource(&name).is_some_and(|own| own.guest.is_some()) {
                gaps.extend(nodes.ask(nodes.new, rpc::assess(&name))?.obstacles);
            }
        }
        return Ok(gaps);
    }
}

/// The gaps that the status of both nodes shows. Pure.
fn status_gaps(remaining: &Status, new: &Status, replicas: &[Replica]) -> Vec<Problem> {
    let (node, is_host) = (&new.node, !new.resources.is_empty());
    let mut gaps = Vec::new();
    let mut gap = |what, next| gaps.push(Problem::new(Code::NotProtected, what).steps([next]));
    for Replica { name, .. } in replicas
        .iter()
        .filter(|replica| replica.stage < Stage::Mirrored)
    {
        let next = format!("for the reason: twinadm status {name} --node {node}");
        gap(format!("{name} is not in sync on {node}"), next);
    }
    // A new arbitrator has no replicas, but must vote on every resource.
    let concerns = |name: &String| !is_host || replicas.iter().any(|replica| replica.name == *name);
    for resource in remaining.resources.iter().filter(|own| concerns(&own.name)) {
        let name = &resource.name;
        for voter in &resource.without_vote {
            let next = format!("twinadm why {name}");
            gap(format!("{voter} has no vote on {name}"), next);
        }
    }
    for Status { node, cluster, .. } in [remaining, new] {
        if cluster.voters_seen < cluster.voters {
            let next = format!("twinadm status --node {node}");
            gap(format!("{node} does not hear all nodes"), next);
        }
    }
    for other in &remaining.cluster.without_new_keys {
        let next = format!("twinadm init --token {other}; then, on {other}: twinadm join TOKEN");
        gap(format!("{other} lacks the new keys"), next);
    }
    // These are the `pre-promote` and `fence` hooks, which can forbid a takeover. Both hosts need them.
    for hook in &remaining.cluster.veto_hooks {
        if is_host && !new.cluster.veto_hooks.contains(hook) {
            let next = format!("copy it from {}, and adapt it", remaining.node);
            gap(format!("{node} lacks the hook {hook}"), next);
        }
    }
    let blockers = [
        Code::Standby,
        Code::NoWatchdog,
        Code::HookUnusable,
        Code::GuestTrouble,
        Code::StoreUnwritable,
    ];
    let blocks = |problem: &Problem| {
        problem.is_alarm()
            && blockers.iter().any(|id| problem.is(*id))
            && problem.resource.as_ref().is_none_or(concerns)
    };
    gaps.extend(new.problems().into_iter().filter(blocks));
    gaps
}
