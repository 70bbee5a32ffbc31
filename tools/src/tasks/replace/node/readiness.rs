//! The last part of `twinadm node replace`: prepares the new host for the guests, and lists the "gaps", which are the
//! problems that would still keep the cluster from surviving the next failure.
//!
//! A remedy is a fix that the new host's daemon offers to apply itself, such as copying an ISO image from its peer.

use twinblk_api::{Code, ErrorReport, GuestStateStep, Problem, Status};

use super::nodes::NodeRoles;
use super::plan::{Facts, Replica, Stage};
use crate::context::Failure;
use crate::tasks::resource::{find, is_primary};
use twinblk_host::rpc;
use twinblk_host::wait::{FOREVER, Timeout, Wait};

/// A remedy can bring up the next one, as the copy of an image does for its backing file.
const ROUNDS_MAX: usize = 16;

/// Gives the new host the networks, read-only files, definition, UEFI variables and TPM state of a libvirt guest.
pub(super) fn prepare_guest(nodes: &NodeRoles<'_>, name: &str) -> Result<(), Failure> {
    let config = nodes.context.load_config()?.config;
    let guest = config.resource(name).and_then(|it| it.guest.as_ref());
    let Some(guest) = guest.filter(|it| it.qemu.is_none()) else {
        return Ok(());
    };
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
        let serves = find(&nodes.status(nodes.new)?, name).is_some_and(is_primary);
        let describe = rpc::describe_guest(&domain);
        // Without `replicate-state` a host keeps its own definition.
        if serves || !guest.replicate_state && nodes.ask(nodes.new, describe).is_ok() {
            return Ok(());
        }
        match nodes.ask(
            nodes.remaining,
            rpc::guest_state_step(name, GuestStateStep::Send { domain }),
        ) {
            // A transfer is refused if the view changes meanwhile.
            Err(_) if wait.pause().is_ok() => {}
            sent => return Ok(sent.map(drop)?),
        }
    }
}

/// Everything that is left to an operator, except for the `failed` resources.
pub(super) fn gaps(nodes: &NodeRoles<'_>, failed: &[String]) -> Result<Vec<Problem>, ErrorReport> {
    let limit = nodes.context.timeout.unwrap_or(FOREVER);
    let mut wait = Wait::new(limit.min(Timeout::Query + Timeout::Disk)).slow();
    loop {
        let (remaining, new) = (nodes.status(nodes.remaining)?, nodes.status(nodes.new)?);
        let mut replicas = Facts::of(nodes.new, &remaining, Some(&new)).replicas;
        replicas.retain(|it| !failed.contains(&it.name));
        let mut gaps = status_gaps(&remaining, &new, &replicas);
        if !gaps.is_empty() && wait.pause().is_ok() {
            continue;
        }
        for Replica { name, .. } in replicas {
            if find(&new, &name).is_some_and(|it| it.guest.is_some()) {
                gaps.extend(nodes.ask(nodes.new, rpc::assess(&name))?.obstacles);
            }
        }
        return Ok(gaps);
    }
}

/// Pure.
fn status_gaps(remaining: &Status, new: &Status, replicas: &[Replica]) -> Vec<Problem> {
    let (node, is_host) = (&new.node, !new.resources.is_empty());
    let mut gaps = Vec::new();
    let mut gap = |what, next| gaps.push(Problem::new(Code::NotProtected, what).steps([next]));
    for Replica { name, .. } in replicas.iter().filter(|it| it.stage < Stage::Mirrored) {
        gap(
            format!("{name} is not in sync on {node}"),
            format!("for the reason: twinadm status {name} --node {node}"),
        );
    }
    let concerns = |name: &String| !is_host || replicas.iter().any(|it| it.name == *name);
    for resource in remaining.resources.iter().filter(|it| concerns(&it.name)) {
        let name = &resource.name;
        for voter in &resource.without_vote {
            gap(
                format!("{voter} has no vote on {name}"),
                format!("twinadm why {name}"),
            );
        }
    }
    for status in [remaining, new]
        .into_iter()
        .filter(|it| it.cluster.voters_seen < it.cluster.voters)
    {
        let asker = &status.node;
        gap(
            format!("{asker} does not hear all nodes"),
            format!("twinadm status --node {asker}"),
        );
    }
    for other in &remaining.cluster.without_new_keys {
        let next = format!("twinadm init --token {other}; then, on {other}: twinadm join TOKEN");
        gap(format!("{other} lacks the new keys"), next);
    }
    for hook in remaining
        .cluster
        .veto_hooks
        .iter()
        .filter(|it| is_host && !new.cluster.veto_hooks.contains(it))
    {
        gap(
            format!("{node} lacks the hook {hook}"),
            format!("copy it from {}, and adapt it", remaining.node),
        );
    }
    let blockers = [
        Code::Standby,
        Code::NoWatchdog,
        Code::HookUnusable,
        Code::GuestTrouble,
        Code::StoreUnwritable,
    ];
    let blocks = |it: &Problem| {
        it.is_alarm()
            && blockers.iter().any(|id| it.is(*id))
            && it.resource.as_ref().is_none_or(concerns)
    };
    gaps.extend(new.problems().into_iter().filter(blocks));
    gaps
}
