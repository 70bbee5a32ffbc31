//! Rules of `status` for a resource that is down, removed, new or demoted.
//!
//! Each rule gets the [`Facts`] of one resource as this node sees them, and returns the problem's sentence and advice
//! if it applies. The *view* is the cluster's agreed record of which node is Primary. `held` means that an operator has
//! demoted the resource, so that no node promotes itself.
//!
//! In `advice!`, a string in brackets is a command. `[node => …]` names the node on which to run it, and
//! `Place::Chosen` leaves that choice to the operator.

use super::{Facts, Text, advice};
use crate::Place;

/// The resource is down here while the peer serves it, so only one copy is in use. If it is down on both nodes, that is
/// taken as intended.
pub(crate) fn down_here(facts: Facts<'_>) -> Option<Text> {
    let (name, node, peer) = facts.names();
    (!facts.resource.up && facts.peer.serves == Some(true)).then(|| {
        let what = format!("it is not up on {node}, so {peer} serves it from the only copy");
        Text::new(what, advice!(["twinadm up {name}"]))
    })
}

/// The resource is down here, and the peer, which the view names as Primary, has fallen silent.
pub(crate) fn down_without_primary(facts: Facts<'_>) -> Option<Text> {
    let ((name, node, peer), resource) = (facts.names(), facts.resource);
    let primary = facts.cluster.other_node(resource.view_primary.as_ref()?)?;
    // A peer with `udp_blocked` sends no heartbeats that arrive, but answers by TCP, so it is alive.
    let is_silent = !primary.heard && !primary.udp_blocked && facts.peer.serves != Some(true);
    (is_silent && !resource.held && !resource.removed).then(|| {
        Text::new(
            format!("it is not up on {node}, and {peer}, which served it last, does not answer"),
            advice!("bring back {peer}, or try to serve it here: "["twinadm up {name}"]),
        )
    })
}

/// The resource was removed from the cluster while this node was away, so this node still has its replica. A new
/// resource may have the same name by now. So the suggested commands must affect only the leftover here, however late
/// the operator runs them.
pub(crate) fn removed(facts: Facts<'_>) -> Option<Text> {
    let (name, node, peer) = facts.names();
    if !(facts.resource.up && facts.resource.removed) {
        return None;
    }
    let advice = match facts.resource.view {
        // Without a view, no new resource of this name is known.
        None => advice!(["twinadm remove {name} --left-over"]),
        // A new resource has this name. Its other node has refused the leftover replica, and does not connect again by
        // itself.
        Some(_) => advice!("to have a copy of the present {name} on {node}, run there: "
            [node => "twinadm down {name} && twinadm wipe-md {name} --yes && twinadm create-md {name} && \
                      twinadm up {name}"]
            "; then, on the other node: " [peer => "twinadm connect {name}"]),
    };
    let what = format!(
        "{node} still has data of a removed resource that was also called {name}; nothing uses it"
    );
    Some(Text::new(what, advice))
}

/// The resource is recorded as up, but has neither disk nor connection, although neither is broken. Either it is being
/// attached or detached (`changing`), or the daemon found no valid configuration file for it at its start.
pub(crate) fn not_running(facts: Facts<'_>) -> Option<Text> {
    let ((name, node, _), resource) = (facts.names(), facts.resource);
    let has_error = (resource.volumes.iter()).any(|volume| volume.disk_error.is_some());
    if resource.changing && !facts.is_primary() && !facts.is_connected() && !has_error {
        return Some(facts.transient(format!("{node} is attaching or detaching its disk")));
    }
    resource.not_started.then(|| {
        Text::new(
            format!("it was not started on {node}, because its file was missing or had an error"),
            advice!(["twinadm up {name}"]),
        )
    })
}

/// The resource is new, and waits for an operator to choose its first Primary.
pub(crate) fn never_promoted(facts: Facts<'_>) -> Option<Text> {
    let name = &facts.resource.name;
    facts.is_new().then(|| {
        Text::new(
            "new: no node has been Primary yet",
            advice!([Place::Chosen => "twinadm primary {name}"] " on the node that has the data"),
        )
    })
}

pub(crate) fn demoted(facts: Facts<'_>) -> Option<Text> {
    let name = &facts.resource.name;
    facts.resource.held.then(|| Text::new(
        "demoted by hand: no node promotes itself",
        advice!([Place::Chosen => "twinadm primary {name}"] " on the node that should serve it"),
    ))
}

/// Adds to another problem's text that the resource was demoted by hand. An operator who reads that the peer is away
/// would otherwise expect this node to take over.
pub(super) fn mention_demotion(facts: Facts<'_>, text: Text) -> Text {
    let (name, node, peer) = facts.names();
    if !facts.resource.held || facts.is_primary() {
        return text;
    }
    // Without a majority this node would not learn of a later promotion.
    let what = match facts.cluster.quorum || facts.is_connected() {
        true => format!("demoted by hand, so no node serves it; {}", text.what),
        false => format!(
            "demoted by hand, so {node} does not take over; {}",
            text.what
        ),
    };
    let advice = text.advice.map(|repair| match facts.has_only_copy(peer) {
        true => repair,
        false => advice!("to serve it here: " ["twinadm primary {name}"] "; otherwise: " repair),
    });
    Text { what, advice }
}
