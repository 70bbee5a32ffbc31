//! Decides which node carries out a request. For example, a `verify` that is typed on the Secondary goes to the Primary.
//!
//! A request goes to the node that it names (`--node`), or else to the node whose role it needs. The [`Asker`] is its
//! sender, and says whether another node has forwarded it already. A [`Snapshot`] is a copy of the replication engine's
//! status.

use replicator::engine::Snapshot;
use replicator::types::{NodeId, Role};
use twinblk_api::{Code, ErrorReport, Request, Verb};

use super::access::authorize;
use crate::commands::checks::{find_node, find_resource};
use crate::commands::query::what_if::node_to_answer_what_if;
use crate::commands::resync::control::is_source;
use crate::commands::resync::invalidate::invalidate_remote;
use crate::commands::role::move_resource::{as_promotion, node_to_forward_move_to};
use crate::commands::volume::delete::has_left;
use crate::state::daemon::Daemon;
use twinblk_net::request::Asker;

/// The other node that must carry out the request, or `None` for this one, and the request as it must be carried out.
pub(super) fn route(
    daemon: &Daemon,
    request: Request,
    asker: Asker,
) -> Result<(Option<NodeId>, Request), ErrorReport> {
    // A `move` of a resource that an operator has demoted becomes `primary` on the target, since no node serves it.
    let mut request = as_promotion(daemon, request, asker);
    let named = addressee(daemon, &request, asker)?;
    authorize(daemon, &request.verb, asker, named.unwrap_or(daemon.node()))?;
    if named.is_some() {
        return Ok((named, request));
    }
    // Forward by role only once: nodes that disagree about their roles would pass the request back and forth.
    let to_peer_if = |name: &str, predicate: fn(&Snapshot) -> bool| {
        let is_there = daemon
            .board
            .engine(&*find_resource(daemon, name)?, predicate);
        Ok::<_, ErrorReport>((is_there && asker.relayed_by.is_none()).then(|| daemon.peer()))
    };
    // `has_left`: the voters have already dropped the volume, so the rest of its removal needs no Primary.
    let target = match &request.verb {
        Verb::VolumeDel { resource, volume }
            if has_left(daemon, &*find_resource(daemon, resource)?, *volume) =>
        {
            None
        }
        Verb::Verify { resource, .. }
        | Verb::Resize { resource, .. }
        | Verb::VolumeAdd { resource, .. }
        | Verb::VolumeDel { resource, .. } => to_peer_if(resource, |engine| {
            engine.role != Role::Primary && engine.peer_role == Role::Primary
        })?,
        // The target of the resyncs decides which one goes first, so the source forwards this request.
        Verb::ResyncFirst { resource } => to_peer_if(resource, is_source)?,
        Verb::InvalidateRemote {
            resource,
            peer,
            yes_discard,
        } => {
            request.verb = invalidate_remote(daemon, resource, peer, *yes_discard, asker)?;
            Some(daemon.peer())
        }
        Verb::Move {
            resource,
            to,
            passed_on,
            ..
        } => node_to_forward_move_to(daemon, resource, to, *passed_on)?,
        // The effect of a node's death is judged by a host that would survive it.
        Verb::WhatIf { kill } => node_to_answer_what_if(daemon, find_node(daemon, kill)?),
        _ => None,
    };
    if let Some(target) = target {
        request.node = Some(daemon.node_name(target).to_owned());
        if let Verb::Move { passed_on, .. } = &mut request.verb {
            *passed_on = true;
        }
    }
    Ok((target, request))
}

/// The node that the request names, unless it is this one.
fn addressee(
    daemon: &Daemon,
    request: &Request,
    asker: Asker,
) -> Result<Option<NodeId>, ErrorReport> {
    let Some(wanted) = request
        .node
        .as_deref()
        .filter(|wanted| *wanted != daemon.name())
    else {
        return Ok(None);
    };
    // Two nodes that disagree about names would pass a request to each other for ever.
    if let Some(by) = asker.relayed_by {
        let what = format!("{} does not forward a request twice", daemon.name());
        let why = format!("{} asked it for {wanted}", daemon.node_name(by));
        let next = "compare the configurations of the nodes: they must be the same";
        return Err(Code::BadRequest.error(what, why).next(next));
    }
    daemon.config().node_id(wanted).map(Some).ok_or_else(|| {
        let what = format!("there is no node {wanted}");
        Code::NoSuchNode.error(what, "it is not configured")
    })
}
