//! Decides which node carries out a request. For example, a `verify` that is typed on the Secondary goes to the Primary.

use replicator::engine::Snapshot;
use replicator::types::{NodeId, Role};
use twinblk_api::{Code, ErrorReport, Request, Verb};

use super::access::authorize;
use crate::commands::checks::{find_node, find_resource};
use crate::commands::query::what_if::left_by;
use crate::commands::resync::control::is_source;
use crate::commands::resync::invalidate::invalidate_remote;
use crate::commands::role::move_resource::{as_promotion, node_that_moves};
use crate::commands::volume::delete::has_left;
use crate::state::board::Board;
use crate::state::settings::Settings;
use twinblk_net::request::Asker;

/// The other node that must carry out the request, or `None` for this one, and the request as it must be carried out.
pub(super) fn route(
    settings: &Settings,
    board: &Board,
    request: Request,
    asker: Asker,
) -> Result<(Option<NodeId>, Request), ErrorReport> {
    let mut request = as_promotion(settings, board, request, asker);
    if let Some(wanted) = check(settings, &request, asker)? {
        return Ok((Some(wanted), request));
    }
    // The nodes may disagree about their roles, so a request follows those only once.
    let to_peer_if = |name: &str, is_so: fn(&Snapshot) -> bool| {
        let is_there = board.engine(&*find_resource(settings, name)?, is_so);
        Ok::<_, ErrorReport>((is_there && asker.relayed_by.is_none()).then(|| settings.peer()))
    };
    let target = match &request.verb {
        Verb::VolumeDel { resource, volume }
            if has_left(
                settings,
                board,
                &*find_resource(settings, resource)?,
                *volume,
            ) =>
        {
            None
        }
        Verb::Verify { resource, .. }
        | Verb::Resize { resource, .. }
        | Verb::VolumeAdd { resource, .. }
        | Verb::VolumeDel { resource, .. } => to_peer_if(resource, |engine| {
            engine.role != Role::Primary && engine.peer_role == Role::Primary
        })?,
        // The target decides which resync goes first.
        Verb::ResyncFirst { resource } => to_peer_if(resource, is_source)?,
        Verb::InvalidateRemote {
            resource,
            peer,
            yes_discard,
        } => {
            request.verb = invalidate_remote(settings, resource, peer, *yes_discard, asker)?;
            Some(settings.peer())
        }
        Verb::Move {
            resource,
            to,
            passed_on,
            ..
        } => node_that_moves(settings, board, resource, to, *passed_on)?,
        Verb::WhatIf { kill } => left_by(settings, find_node(settings, kill)?),
        _ => None,
    };
    if let Some(target) = target {
        request.node = Some(settings.node_name(target).to_owned());
        if let Verb::Move { passed_on, .. } = &mut request.verb {
            *passed_on = true;
        }
    }
    Ok((target, request))
}

/// Checks that the asker may make the request. Returns the other node that the request is for, if any.
fn check(
    settings: &Settings,
    request: &Request,
    asker: Asker,
) -> Result<Option<NodeId>, ErrorReport> {
    let other = addressee(settings, request, asker)?;
    let target = other.unwrap_or(settings.node());
    authorize(settings, &request.verb, asker, target)?;
    Ok(other)
}

/// The node that the request names, unless it is this one.
fn addressee(
    settings: &Settings,
    request: &Request,
    asker: Asker,
) -> Result<Option<NodeId>, ErrorReport> {
    let Some(wanted) = request
        .node
        .as_deref()
        .filter(|wanted| *wanted != settings.name())
    else {
        return Ok(None);
    };
    // Two nodes that disagree about names would pass a request to each other for ever.
    if let Some(by) = asker.relayed_by {
        let what = format!("{} does not forward a request twice", settings.name());
        let why = format!("{} asked it for {wanted}", settings.node_name(by));
        let next = "compare the configurations of the nodes: they must be the same";
        return Err(ErrorReport::new(Code::BadRequest, what, why).next(next));
    }
    settings.config().node_id(wanted).map(Some).ok_or_else(|| {
        let what = format!("there is no node {wanted}");
        ErrorReport::new(Code::NoSuchNode, what, "it is not configured")
    })
}
