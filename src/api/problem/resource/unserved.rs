//! Rules of `status` for a resource that no node is known to serve. Each gets the [`Facts`] of one resource as this
//! node sees them, and returns a sentence on why nobody takes over, with advice, if it applies.
//!
//! The *view* is the record of which node is Primary and which replicas are in sync. Changing it needs a majority of
//! the *voters*: both hosts and the arbitrator. While both replicas are in sync, the Primary serves only as long as its
//! peer renews its *lease*. `held` means that an operator has demoted the resource.
//!
//! A silent peer is not necessarily down: once a view has left this node's replica out, the Primary needs neither a
//! lease nor the arbitrator. So the rules say "no node serves it" only if this node can know that.
//!
//! In `advice!`, a string in brackets is a command. `[node => …]` names the node on which to run it, and
//! `Place::Chosen` leaves that choice to the operator.

use super::{Advice, Facts, Text, advice, disks, is_below, votes};
use crate::{DiskFault, Place};
use replicator::types::{Failover, ReplicationProtocol, Role};

/// Longest time from the loss of the connection to the end of a takeover, with the slowest profile.
const TAKEOVER_SECONDS: f64 = 15.0;

/// Whether the peer serves; `None` if this node cannot know.
fn peer_serves(facts: Facts<'_>) -> Option<bool> {
    if facts.is_connected() {
        return Some(facts.peer.role == Role::Primary);
    }
    // With a quorum, this node would learn of any newer view, so the known view is current. Under that view the peer
    // cannot serve if this node is the Primary, or if the peer needs a lease from this node and nobody hears it.
    let is_unheard = !facts.hears_peer() && facts.arbitrator_hears_peer() != Some(true);
    let lacks_lease = facts.is_in_sync(facts.node) && is_unheard;
    let cannot_serve = facts.cluster.quorum && (facts.is_view_primary(facts.node) || lacks_lease);
    facts.peer.serves.or(cannot_serve.then_some(false))
}

/// Says as much about an outage as this node knows.
fn outage(facts: Facts<'_>) -> String {
    let (_, node, peer) = facts.names();
    match peer_serves(facts) {
        Some(false) => "no node serves it".to_owned(),
        _ => format!("{node} cannot tell whether {peer} still serves it"),
    }
}

/// One node lost acknowledged writes when its host went down, and the other one's disk, which is away, may have kept
/// them. No node serves until that disk is back, however long that takes.
pub(crate) fn awaits_disk(facts: Facts<'_>) -> Option<Text> {
    let ((name, node, peer), resource) = (facts.names(), facts.resource);
    let owner = resource.awaited_disk.as_ref().filter(|_| !resource.held)?;
    let error = (resource.volumes.iter()).find_map(|volume| volume.disk_error.as_ref());
    let error =
        (error.filter(|_| owner == node)).map_or_else(String::new, |error| format!(" ({error})"));
    let waiting = if owner == node { peer } else { node };
    Some(Text::new(
        format!(
            "no node serves it: {waiting} lost acknowledged writes when its host went down, and waits for the disk of \
             {owner}{error}, which may have kept them"
        ),
        advice!("bring back the disk on {owner}; the rest is automatic. If that disk is lost permanently: "
            [waiting => "twinadm why {name} {waiting}"] " says what force would lose"),
    ))
}

/// This node would take over, but its hook `pre-promote` refuses.
pub(crate) fn hook_refuses(facts: Facts<'_>) -> Option<Text> {
    let ((name, node, _), refusal) = (facts.names(), facts.resource.hook_refusal.as_ref()?);
    Some(Text::new(
        format!("no node serves it: the hook pre-promote on {node} refuses: {refusal}"),
        advice!("fix that; the hook is asked again every few seconds. To serve it without asking, on {node}: "
            [node => "twinadm primary {name} --force"]),
    ))
}

/// Whether the view names the peer as Primary, and the connection has been lost for longer than a normal reconnect.
fn is_primary_away(facts: Facts<'_>) -> bool {
    let is_away = facts.is_connecting() && !facts.reconnects();
    is_away && facts.is_view_primary(&facts.peer.node) && !facts.resource.held
}

/// The Primary is away, and this node could take over, but failover is configured as manual.
pub(crate) fn failover_is_manual(facts: Facts<'_>) -> Option<Text> {
    let (name, node, peer) = facts.names();
    let is_manual_and_in_sync =
        facts.resource.failover == Failover::Manual && facts.is_in_sync(node);
    let is_served = facts.hears_peer() && facts.peer.serves == Some(true);
    let lost = match facts.resource.protocol {
        ReplicationProtocol::A => "; writes that were not sent here yet are then lost",
        ReplicationProtocol::B | ReplicationProtocol::C => "",
    };
    (is_manual_and_in_sync && is_primary_away(facts) && !is_served).then(|| Text::new(
        format!("{peer} is away, and failover is manual: {}", outage(facts)),
        advice!("bring {peer} back; or, to serve it here: " ["twinadm primary {name}"] "{lost}"),
    ))
}

/// Both nodes are connected, neither serves, and automatic failover is off. The Primary of the view may have lost
/// writes that its peer has kept, so an operator has to choose the next Primary.
pub(crate) fn both_await_operator(facts: Facts<'_>) -> Option<Text> {
    let (name, resource) = (&facts.resource.name, facts.resource);
    let is_manual = resource.failover == Failover::Manual || automation_off(facts).is_some();
    let is_wanted = resource.view_primary.is_some() && !resource.held;
    (is_manual && is_wanted && votes::neither_serves(resource)).then(|| Text::new(
        "no node serves it: an operator has to choose one",
        advice!([Place::Chosen => "twinadm why {name}"] " on both nodes shows what data each of them has; then, on \
                 the node that you choose: " [Place::Chosen => "twinadm primary {name}"]),
    ))
}

/// The mode that keeps this node from taking over automatically, if any, and the command that ends that mode.
fn automation_off(facts: Facts<'_>) -> Option<(&'static str, Advice)> {
    let Facts { node, cluster, .. } = facts;
    if cluster.standby {
        Some(("in standby", advice!(["twinadm node resume {node}"])))
    } else if cluster.maintenance {
        Some(("in maintenance", advice!(["twinadm maintenance off"])))
    } else {
        let thaw = || advice!(["twinadm freeze-automation off"]);
        cluster.frozen.then(|| ("under freeze-automation", thaw()))
    }
}

/// Whether the Primary is away, and its heartbeats do not arrive either.
fn is_primary_silent(facts: Facts<'_>) -> bool {
    is_primary_away(facts) && !facts.hears_peer() && !facts.is_primary()
}

/// Whether the Primary continues without this node: the view has left this replica out, and the arbitrator still hears
/// the Primary.
fn continued_alone(facts: Facts<'_>) -> bool {
    !facts.is_in_sync(facts.node) && facts.arbitrator_hears_peer() == Some(true)
}

/// The Primary is silent, and this node does not take its place.
pub(crate) fn no_takeover(facts: Facts<'_>) -> Option<Text> {
    let (name, node, peer) = facts.names();
    if !is_primary_silent(facts) || continued_alone(facts) {
        return None;
    }
    // A usable snapshot from before an interrupted resync lets this node return to a consistent, older state. `taken`
    // is the snapshot's time, and `why` is set if it is unusable.
    let snapshot = facts.resource.resync_snapshot.as_ref();
    let last_resort = match snapshot
        .and_then(|kept| kept.taken.as_ref().filter(|_| kept.why.is_none()))
    {
        Some(taken) => {
            advice!("if it is lost permanently: " ["twinadm undo-resync {name}"] " goes back to {taken}")
        }
        None => advice!(["twinadm why {name}"] " says what else helps"),
    };
    let repair = advice!("bring back {peer} or the link to it; " last_resort);
    let (obstacle, advice) = if !facts.is_in_sync(node) {
        (format!("the replica on {node} is not up to date"), repair)
    } else if let Some(votes) = votes::too_few(facts) {
        (format!("{votes} are too few to take over"), repair)
    } else if let Some((mode, end)) = automation_off(facts) {
        let advice = advice!(end "; or, for this resource only: " ["twinadm primary {name}"]);
        (format!("{node} is {mode}"), advice)
    } else if is_below(facts.peer.disconnected_seconds, TAKEOVER_SECONDS) {
        return None;
    } else {
        let advice = advice!(["twinadm why {name}"] " says what prevents it");
        (format!("{node} has not taken over yet"), advice)
    };
    let outage = outage(facts);
    let what = format!("{peer} served it and does not answer, and {obstacle}: {outage}");
    Some(Text::new(what, advice))
}

/// The Primary is silent, but it has continued alone or is being replaced.
pub(crate) fn primary_unreachable(facts: Facts<'_>) -> Option<Text> {
    let (_, node, peer) = facts.names();
    let text = match continued_alone(facts) {
        _ if !is_primary_silent(facts) => return None,
        true => Text::new(
            format!(
                "{peer} runs and continued alone, but {node} cannot reach it: the copy here is outdated"
            ),
            advice!("repair the link between {node} and {peer}; to see whether guests are served: "
                [peer => "twinadm status"] " on {peer}"),
        ),
        false => Text::new(
            format!("{peer} served it and does not answer; {node} is taking over"),
            advice!(
                "none; it takes a few seconds, or up to a minute if {peer} has announced a restart"
            ),
        ),
    };
    facts.explain_by_blocked_link(&text.what).or(Some(text))
}

/// This node is Primary in the view, and sees too few voters to serve again: for example after a power cut of all
/// hosts, while the others are not back yet.
pub(crate) fn cannot_serve_again(facts: Facts<'_>) -> Option<Text> {
    let (name, node, peer) = facts.names();
    // `StillLeaving` means that an operator has taken the resource down, and its disk has yet to finish its I/O. More
    // voters would not help then.
    let mut volumes = facts.resource.volumes.iter();
    let is_leaving = volumes.any(|volume| volume.disk_fault == Some(DiskFault::StillLeaving));
    if !facts.is_view_primary(node) || facts.is_primary() || facts.resource.held || is_leaving {
        return None;
    }
    let votes = votes::too_few(facts)?;
    let arbitrator = facts.cluster.arbitrator.as_ref();
    let arbitrator = arbitrator.map_or_else(String::new, |voter| format!(" or {}", voter.node));
    Some(Text::new(
        format!(
            "{node} served it, but sees {votes}, too few to serve again: unless {peer} took over, no node serves it"
        ),
        advice!("bring back {peer}{arbitrator} or the link there; " ["twinadm why {name}"] " says what else helps"),
    ))
}

/// The disk of the Primary has failed after it had left this node out. It is still Primary and connected, but neither
/// serves nor resyncs this replica. Only its heartbeats say so: the connection carries the disk's state just
/// once, in the handshake.
pub(crate) fn only_copy_fails(facts: Facts<'_>) -> Option<Text> {
    let ((name, node, peer), ailment) = (facts.names(), facts.peer.disk_ailment?);
    if !facts.has_only_copy(peer) || facts.is_primary() || facts.resource.held {
        return None;
    }
    let repair = disks::repair_on_peer(facts);
    Some(Text::new(
        format!("no node serves it: {peer} has the only up-to-date copy, and its disk {ailment}"),
        advice!(repair ". If that disk is lost permanently: "
            [node => "twinadm secondary {name} --node {peer} && twinadm primary {name} --force --node {node}"]
            ", which first says what may be lost"),
    ))
}

/// No node has been seen to serve for longer than any takeover takes.
pub(crate) fn unserved_for_long(facts: Facts<'_>) -> Option<Text> {
    let (name, resource) = (&facts.resource.name, facts.resource);
    let lasts = resource.unserved_seconds? >= TAKEOVER_SECONDS;
    // If it is unknown whether the peer serves, assume that it does, unless the arbitrator does not hear it either.
    let may_serve = peer_serves(facts).unwrap_or(facts.arbitrator_hears_peer() != Some(false));
    (lasts && resource.view.is_some() && !resource.held && !may_serve).then(|| {
        let advice = advice!("to see what prevents it: "["twinadm why {name}"]);
        Text::new(outage(facts), advice)
    })
}
