//! Rules of `status` for a resource's connection to the peer, and for its network *paths*, one for each address of the
//! peer.
//!
//! Each rule gets the [`Facts`] of one resource as this node sees them, and returns the problem's sentence and advice
//! if it applies. To *hear* the peer means that its UDP heartbeats arrive, which shows that it runs even if the
//! resource's TCP connection is down.
//!
//! In `advice!`, a string in brackets is a command. `[node => …]` names the node on which to run it, and
//! `Place::Chosen` leaves that choice to the operator.

use super::{Facts, HEARD_SECONDS, Text, advice, presence};
use crate::{Advice, Place};
use replicator::types::ReplicationState::{Ahead, Behind};
use replicator::types::{PathFault, ReplicationProtocol};

const ONE_COPY: &str = "so there is at most one up-to-date copy";
const SAME_MTU: &str = "check that both hosts and every switch between them have the same MTU";

/// The resource is not connected: the session was refused, the peer is unreachable, or it was disconnected on purpose.
pub(crate) fn disconnected(facts: Facts<'_>) -> Option<Text> {
    let (name, _, peer) = facts.names();
    let text = match &facts.peer.refused {
        _ if facts.is_connected() || facts.reconnects() => return None,
        Some(why) => Text::new(
            format!("{peer} is refused: {why}"),
            match &facts.peer.refused_until {
                // `refused_until` is the daemon's own advice on this refusal, as plain text.
                Some(text) => Advice::parse(text, &[facts.node, peer]),
                None => advice!([Place::Chosen => "twinadm status {name}"] " on both nodes"),
            },
        ),
        // No refusal is on record. The node either keeps trying to connect, or is StandAlone, as DRBD calls it.
        None if facts.is_connecting() => unreachable(facts),
        None => {
            let how = match facts.resource.protocol {
                ReplicationProtocol::A => "by hand, or because it could not keep up",
                _ => "by hand",
            };
            let what = format!("disconnected from {peer} {how}, {ONE_COPY}");
            Text::new(what, advice!(["twinadm connect {name}"]))
        }
    };
    // If an operator has demoted the resource, the text says so, too.
    Some(presence::mention_demotion(facts, text))
}

/// Tells apart a peer that runs but does not connect, a cut link, and a peer that may be down.
fn unreachable(facts: Facts<'_>) -> Text {
    let (name, node, peer) = facts.names();
    let up = advice!("on {peer}: " [peer => "twinadm up {name}"]);
    let rejoins = "it then rejoins and resyncs automatically";
    let (state, advice) = match facts.hears_peer() {
        true if facts.peer.up == Some(false) => (
            "runs but does not connect: the resource is not up there".to_owned(),
            up,
        ),
        true => (
            "runs but does not connect".to_owned(),
            advice!(up "; if it is up already: " [peer => "twinadm connect {name}"] ", or see the log there"),
        ),
        false if facts.arbitrator_hears_peer() == Some(true) => (
            format!("runs, but {node} cannot reach it"),
            advice!("repair the link between {node} and {peer}; {rejoins}"),
        ),
        false => (
            "does not answer".to_owned(),
            advice!(
                "bring back {peer} or the link to it; {rejoins}. If it is lost for good: "["twinadm node replace {peer}"]
            ),
        ),
    };
    let what = format!("{peer} {state}, {ONE_COPY}");
    facts
        .explain_by_blocked_link(&what)
        .unwrap_or(Text::new(what, advice))
}

/// Split brain: the replicas have different histories, so the connection was refused.
pub(crate) fn diverged(facts: Facts<'_>) -> Option<Text> {
    let (name, _, peer) = facts.names();
    if !facts.peer.diverged || facts.peer.refused.is_none() || facts.is_connected() {
        return None;
    }
    let what = format!(
        "{peer} has a different history: each node served without the other, and neither copy is overwritten"
    );
    let text = Text::new(what, advice!(["twinadm split-brain show {name}"]));
    // A diverged peer that serves does not follow this node's demotion, so "no node serves it" would be wrong.
    Some(match facts.peer.serves {
        Some(true) => text,
        _ => presence::mention_demotion(facts, text),
    })
}

/// This node was promoted with `primary --force`, and has not connected to the peer since. So it is unknown whether the
/// peer has writes that this copy lacks.
pub(crate) fn unseen_since_force(facts: Facts<'_>) -> Option<Text> {
    let (name, _, peer) = facts.names();
    if !facts.resource.forced || !facts.is_primary() || facts.peer.diverged || facts.is_connected()
    {
        return None;
    }
    Some(Text::new(
        format!(
            "made Primary by force: {peer} may have writes that this copy lacks, and is not overwritten"
        ),
        advice!("bring {peer} back, then: "["twinadm split-brain show {name}"]),
    ))
}

/// Under protocol A, the Primary has stopped replicating to a peer that could not keep up (DRBD's Ahead/Behind).
pub(crate) fn left_behind(facts: Facts<'_>) -> Option<Text> {
    let (peer, mut volumes) = (&facts.peer.node, facts.peer.volumes.iter());
    volumes.find(|volume| matches!(volume.replication, Ahead | Behind))?;
    let goes_on = "which continue without it";
    Some(facts.transient(match facts.is_primary() {
        true => format!("{peer} could not keep up with the guests' writes, {goes_on}: one copy"),
        false => {
            format!("this copy could not keep up with the writes of guests on {peer}, {goes_on}")
        }
    }))
}

/// The peer has all data, but its connection was flapping. It counts as in sync only after the connection has lasted
/// for a while.
pub(crate) fn held_off(facts: Facts<'_>) -> Option<Text> {
    let (peer, seconds) = (&facts.peer.node, facts.peer.hold_off_seconds?.ceil());
    let what = format!(
        "{peer} was lost several times within minutes: it cannot take over until the connection has lasted another \
         {seconds} s"
    );
    (facts.explain_by_blocked_link(&what))
        .or(Some(Text::new(what, advice!("check the link to {peer}"))))
}

/// Sessions keep failing although the peer runs.
pub(crate) fn link_stalled(facts: Facts<'_>) -> Option<Text> {
    let ((name, _, peer), paths) = (facts.names(), &facts.peer.paths);
    let runs = paths.iter().any(|path| path.up)
        && (facts.peer.last_seen_seconds).is_none_or(|ago| ago < HEARD_SECONDS);
    if !facts.peer.link_stalled || !runs {
        return None;
    }
    let addresses = Vec::from_iter(paths.iter().map(|path| path.address.as_str())).join(", ");
    Some(Text::new(
        format!("{peer} connects, but data do not get through ({addresses}), {ONE_COPY}"),
        advice!("{SAME_MTU}, and that no firewall or congestion holds up the link; it is tried again within 30 s, or \
                 at once after " [Place::Chosen => "twinadm connect {name}"] " on the Primary"),
    ))
}

/// One of several paths is down, so the next failure may be that of the whole link.
pub(crate) fn path_silent(facts: Facts<'_>) -> Option<Text> {
    let (peer, paths) = (&facts.peer.node, &facts.peer.paths);
    let away = &paths.iter().find(|path| !path.up)?.address;
    let other = &paths.iter().find(|path| path.up)?.address;
    Some(Text::new(
        format!("nothing arrives from {peer} over {away}; traffic uses {other}"),
        advice!(
            "repair the link to {away}; if it is the first path, traffic returns to it automatically"
        ),
    ))
}

/// The peer's heartbeats arrive over a path, but replication has had to move to a less preferred one.
pub(crate) fn path_faulty(facts: Facts<'_>) -> Option<Text> {
    let (peer, paths) = (facts.peer.node.as_str(), &facts.peer.paths);
    let (away, fault) = (paths.iter()).find_map(|path| Some((&path.address, path.fault?)))?;
    let used = &paths.iter().find(|path| path.used)?.address;
    let repair = match fault {
        PathFault::NoConnection => advice!("open the TCP port of {away} in the firewall"),
        PathFault::LargePacketsLost => advice!("{SAME_MTU}"),
        PathFault::Stalled => advice!("{SAME_MTU}, and that the link loses no packets"),
        PathFault::Corrupted => advice!("check the cable and the network cards of that link"),
        PathFault::Unused => advice!("see " [peer => "twinadm status"]
            " on {peer} for the cause; a verify or a lagging peer also delays the return"),
    };
    Some(Text::new(
        format!("{peer} is heard over {away}, but {fault}; traffic uses {used}"),
        advice!(repair "; traffic returns once that path works"),
    ))
}
