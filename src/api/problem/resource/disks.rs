//! Rules of `status` for a replica that is detached, unusable or outdated, on this node or on its peer.
//!
//! Each rule gets the [`Facts`] of one resource as this node sees them, and returns the problem's sentence and advice
//! if it applies. The table in `rules.rs` gives each rule its error id and its precedence. The *view* is the cluster's
//! agreed record of which node is Primary; it is `held` after an operator has demoted the resource.
//!
//! In `advice!`, a string in brackets is a command, and `[node => …]` names the node on which to run it.
//! `facts.transient` describes a state that ends by itself, and so needs no advice.

use std::path::Path;

use super::{Advice, Facts, Text, advice, presence};
use crate::status::VolumeStatus;
use crate::text::quoted;
use crate::{DiskFault, Place};
use replicator::types::DiskState::{
    Attaching, Consistent, Detaching, Diskless, Failed, Inconsistent, Outdated, UpToDate,
};
use replicator::types::{Ailment, Role};

/// This node's replica has failed or is not attached. The advice depends on the cause.
pub(crate) fn detached(facts: Facts<'_>) -> Option<Text> {
    let ((name, node, _), volumes) = (facts.names(), &facts.resource.volumes);
    let is_away =
        |volume: &&VolumeStatus| matches!(volume.shown_disk(), None | Some(Diskless | Detaching));
    // When one disk fails, all volumes of the replica are detached. Report the disk that has failed, if there is one.
    let failed = volumes.iter().find(|volume| volume.disk == Some(Failed));
    let volume = failed.or_else(|| volumes.iter().find(is_away))?;
    let path = (volume.disk_path.as_ref()).filter(|_| volumes.len() > 1 && failed.is_some());
    let place = path.map(|path| format!(" (volume {}, {path})", volume.volume));
    let why = match &volume.disk_error {
        Some(why) => format!("{}: {why}", place.unwrap_or_default()),
        None => place.unwrap_or_else(|| ", so there is at most one copy".to_owned()),
    };
    let attach = advice!(["twinadm attach {name}"]);
    let pool = quoted(pool_of(facts, volume).unwrap_or("PLACE"));
    let replace = advice!(["twinadm replace-disk {name} --pool {pool}"]);
    let advice = match (volume.disk, volume.disk_fault) {
        (Some(Attaching), _) => {
            advice!("fix that; it is then attached automatically. On a new disk: "
            ["twinadm create-md {name}"] "; to create one: " replace)
        }
        // The resource is being taken down, and `attach` is refused until it is up again.
        (_, Some(DiskFault::StillLeaving)) => {
            advice!("fix the disk; to use {name} again after that: "["twinadm up {name}"])
        }
        (_, Some(DiskFault::NoSpace)) => advice!("free space, then: " attach),
        (Some(Failed), _) => {
            advice!("fix the disk, then: " attach "; or, once the hardware is exchanged, for a new disk: " replace)
        }
        _ => advice!("fix the disk, then: " attach),
    };
    let state = volume.shown_disk().unwrap_or(Diskless);
    let what = format!("the replica on {node} is {state}{why}");
    Some(Text::new(what, advice))
}

/// The directory, volume group or thin pool that holds this node's disk of `volume`, as `--pool` names it. `None` for a
/// device that is not a logical volume, or if its volume group is gone.
fn pool_of<'a>(facts: Facts<'a>, volume: &'a VolumeStatus) -> Option<&'a str> {
    let directory = Path::new(volume.disk_path.as_deref()?).parent()?;
    let Ok(group) = directory.strip_prefix("/dev") else {
        return directory.to_str();
    };
    let own = facts.pools.iter().filter(|pool| pool.node == facts.node);
    let mut names = own.map(|pool| pool.name.as_str());
    names.find(|name| name.split('/').next() == group.to_str())
}

/// The first volume that has an error although it is attached, and that error.
fn attached_with_error(facts: Facts<'_>) -> Option<(&VolumeStatus, &str)> {
    facts.resource.volumes.iter().find_map(|volume| {
        let is_attached = matches!(
            volume.disk?,
            UpToDate | Consistent | Outdated | Inconsistent
        );
        is_attached.then_some((volume, volume.disk_error.as_deref()?))
    })
}

/// Another program wrote to the disk while it was detached, so the replicas may have diverged.
pub(crate) fn written_directly(facts: Facts<'_>) -> Option<Text> {
    let ((name, node, _), (volume, why)) = (facts.names(), attached_with_error(facts)?);
    (volume.disk_fault? == DiskFault::OutsideWrites).then(|| {
        Text::new(
            format!("the replica on {node} is not used: {why}"),
            advice!("decide which copy to keep: "["twinadm split-brain show {name}"]),
        )
    })
}

/// The replica is attached, but an error keeps it from being used.
pub(crate) fn unusable(facts: Facts<'_>) -> Option<Text> {
    let (_, why) = attached_with_error(facts)?;
    Some(Text::new(
        format!("the replica on {} cannot be used: {why}", facts.node),
        advice!("fix the disk; the replica is then used again automatically"),
    ))
}

/// The replica is attached and connected, but not up to date. That lasts only a moment, or needs a resync, which
/// only a Primary starts.
pub(crate) fn outdated(facts: Facts<'_>) -> Option<Text> {
    let ((name, node, peer), resource) = (facts.names(), facts.resource);
    let mut states = resource.volumes.iter().filter_map(|volume| volume.disk);
    let state = states.find(|state| *state != UpToDate)?;
    // This is normal during a brief reconnect, and for a resource that has never had a Primary.
    if facts.reconnects() || facts.is_new() {
        return None;
    }
    let what = format!("the replica on {node} is {state}");
    // The peer's own report may still be on its way, but the view names it Primary.
    if facts.peer.role == Role::Primary || facts.is_view_primary(peer) && !resource.held {
        return Some(facts.transient(what));
    }
    let advice = match facts.has_only_copy(peer) {
        true => advice!([peer => "twinadm primary {name} --node {peer}"]),
        false => {
            advice!([Place::Chosen => "twinadm primary {name}"] " on the node that is up to date")
        }
    };
    Some(Text::new(what, advice))
}

/// The peer's replica is not up to date.
pub(crate) fn peer_disk_not_current(facts: Facts<'_>) -> Option<Text> {
    let (name, _, peer) = facts.names();
    let volume = (facts.peer.volumes.iter()).find(|volume| volume.disk != UpToDate)?;
    let (number, state) = (volume.volume, volume.disk);
    // The replicas of a new resource are not up to date, and the peer may still be creating its own.
    if facts.reconnects() || facts.is_new() && state != Failed && facts.peer.disk_ailment.is_none()
    {
        return None;
    }
    // The volume is in the configuration, but `volume add` has not made it part of the resource yet.
    if state == Attaching && facts.resource.waiting_volume() == Some(number) {
        return Some(Text::new(
            format!("{name}/{number} is configured, but not served until it has been added"),
            advice!(["twinadm volume add {name}/{number}"] "; or, if it was removed, delete it from the file and run "
                ["twinadm apply"]),
        ));
    }
    let what = match facts.peer.disk_ailment {
        Some(ailment) => format!("the replica on {peer} is {state}: its disk {ailment}"),
        None => format!("the replica on {peer} is {state}"),
    };
    Some(match state {
        // Getting a new disk may take days. If an operator has demoted the resource, also say that it can be promoted
        // here meanwhile.
        Diskless | Failed if facts.resource.may_promote => {
            presence::mention_demotion(facts, Text::new(what, repair_on_peer(facts)))
        }
        Diskless | Failed => Text::new(what, repair_on_peer(facts)),
        _ if facts.is_primary() || facts.peer.role == Role::Primary => facts.transient(what),
        _ => Text::new(what, advice!(["twinadm primary {name}"])),
    })
}

/// Advice to repair the peer's disk and attach it again.
pub(super) fn repair_on_peer(facts: Facts<'_>) -> Advice {
    let (name, _, peer) = facts.names();
    let repair = match facts.peer.disk_ailment {
        Some(Ailment::Full) => "free space",
        _ => "fix the disk",
    };
    advice!("{repair} on {peer}, then there: " [peer => "twinadm attach {name}"])
}
