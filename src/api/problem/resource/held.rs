//! Rules of `status` for a Primary that holds its clients' I/O, which is DRBD's `suspended`.
//!
//! The status gives the reason as a word, such as `quorum` or `no-data`. These rules turn it and the other [`Facts`] of
//! the resource into a sentence and advice. The *view* is the majority-agreed record of which replicas are in sync: a
//! Primary can stop waiting for a lost peer or a failed disk only after a new view leaves it out.
//!
//! The *voters* on a view are both hosts and the arbitrator. While its peer is in sync, a Primary serves only under a
//! *lease* that the peer renews. In `advice!`, a string in brackets is a command, and `[node => …]` names the node on
//! which to run it. `facts.transient` describes a state that ends by itself.

use super::{Facts, Text, advice, votes};
use replicator::types::DiskState::{Diskless, Failed, Inconsistent};

/// An operator or a snapshot command has suspended writes on purpose.
pub(crate) fn suspended_for_snapshots(facts: Facts<'_>) -> Option<Text> {
    let name = &facts.resource.name;
    (facts.resource.suspended.as_deref()? == "user").then(|| Text::new(
        "writes are suspended for snapshots: guests' writes wait, reads continue",
        advice!("`snapshot create` and `backup` resume them automatically. After `suspend-io`, once your \
                 snapshots are taken: " ["twinadm resume-io {name}"]),
    ))
}

/// I/O is held for any other reason. The remaining word, `peer`, means that the Primary waits for its peer.
pub(crate) fn held_by_fault(facts: Facts<'_>) -> Option<Text> {
    let node = facts.node;
    Some(match facts.resource.suspended.as_deref()? {
        "user" => return None,
        // The Primary waits for its peer for a moment at each change of roles, and while a new view leaves a lost peer
        // out. Neither is a problem.
        "peer" if facts.reconnects() => return None,
        "quorum" => no_quorum(facts, "holds all reads and writes"),
        "io-error" => no_quorum(
            facts,
            "answers all reads and writes with errors, as `on-no-quorum` says",
        ),
        "no-data" => no_copy(facts),
        "disk" => Text::new(
            format!("the disk of {node} has the only copy and does not answer: requests wait"),
            advice!(
                "fix the disk; the waiting requests then continue, and no data is lost by waiting"
            ),
        ),
        "quiesce" => facts.transient("reads and writes are held while the role changes".to_owned()),
        _ => no_disk(facts).unwrap_or_else(|| peer_silent(facts)),
    })
}

/// The Primary sees too few voters (both hosts and the arbitrator). `effect`: what it does to requests meanwhile.
fn no_quorum(facts: Facts<'_>, effect: &str) -> Text {
    let (name, node, peer) = facts.names();
    let (seen, voters) = (facts.cluster.voters_seen, facts.cluster.voters);
    let votes = votes::too_few(facts).unwrap_or(format!("{seen} of {voters} voters"));
    let sees = format!("{node} sees {votes} and {effect}");
    let returns = match &facts.resource.guest {
        Some(guest) if guest.phase() == replicator::types::GuestPhase::Frozen && !guest.service => {
            "the frozen guest then continues"
        }
        // A service, or a guest that could not be frozen, was killed when the lease expired.
        Some(_) => "the guest then boots again",
        None => "I/O then resumes",
    };
    match facts.cluster.arbitrator.as_ref().map(|voter| &voter.node) {
        Some(arbitrator) => Text::new(
            format!("{sees}; {peer} may have taken over"),
            advice!(
                "restore the link to {peer} or {arbitrator}; {returns}, or, if {peer} took over, {node} rejoins as \
                 Secondary automatically"
            ),
        ),
        // Without an arbitrator no node takes over automatically.
        None => Text::new(
            sees,
            advice!("bring back {peer} or the link to it; {returns}. If {peer} is lost permanently: "
                ["twinadm why {name}"] " says what helps"),
        ),
    }
}

/// The local disk has failed, and no other up-to-date replica is reachable.
fn no_copy(facts: Facts<'_>) -> Text {
    let (name, node, peer) = facts.names();
    let what = "no up-to-date copy is reachable, so all reads and writes are held";
    if facts.is_in_sync(node) && facts.is_in_sync(peer) && !facts.is_connected() {
        return Text::new(
            what,
            advice!(
                "bring back {peer} or the link to it; no data is lost then. Otherwise fix the disk: it is attached \
                 automatically, which may lose unflushed writes and restart the guest"
            ),
        );
    }
    Text::new(
        what,
        advice!("fix the disk and run `" ["twinadm attach {name}"] "`, or bring {peer} back"),
    )
}

/// Explains why requests wait for the peer if the local disk cannot serve them. `None` if the local disk is not the
/// cause.
fn no_disk(facts: Facts<'_>) -> Option<Text> {
    let (name, node, peer) = facts.names();
    let here = |state| (facts.resource.volumes.iter()).any(|volume| volume.disk == Some(state));
    let there = |state| {
        facts.is_connected() && facts.peer.volumes.iter().any(|volume| volume.disk == state)
    };
    // The reason `peer` also appears while the Primary waits for a peer that was about to count as in sync again. If
    // the only copy in the view has failed meanwhile, that is the real problem.
    if facts.has_only_copy(node) && here(Failed) {
        return Some(no_copy(facts));
    }
    // Both disks may fail together: if they have the same size, they run full at the same write.
    if (here(Failed) || here(Diskless)) && (there(Failed) || there(Diskless)) {
        return Some(Text::new(
            "neither disk accepts writes, so reads and writes are held",
            advice!("free space on both disks, or fix them, then on {peer}: " [peer => "twinadm attach {name}"]),
        ));
    }
    if facts.has_only_copy(peer) && there(Inconsistent) {
        return Some(Text::new(
            format!(
                "the last copy is on {peer}, and is marked failed or inconsistent: reads and writes are held"
            ),
            advice!(["twinadm secondary {name}"] "; then, on {peer}: " [peer => "twinadm primary {name} --force"]
                ", which first says what may be lost"),
        ));
    }
    // The local disk has failed, and the peer fell silent before a new view could leave that disk out. The peer then
    // has the only good copy, although the view names both.
    let is_leaving = here(Failed) && !facts.is_connected() && facts.is_in_sync(peer);
    if !facts.has_only_copy(peer) && !is_leaving {
        return None;
    }
    Some(Text::new(
        format!(
            "the only up-to-date copy is on {peer}, which does not answer: reads and writes are held"
        ),
        advice!("bring back {peer} or the link to it; I/O then resumes. If {peer} is lost permanently, once the disk \
                 here works: " ["twinadm secondary {name} && twinadm attach {name} && twinadm primary {name} --force"]
            ", which first says what this copy may lack"),
    ))
}

/// The Primary waits for a silent peer. That ends by itself if enough voters are left to mark the peer outdated.
fn peer_silent(facts: Facts<'_>) -> Text {
    let (name, _, peer) = facts.names();
    let what = format!("reads and writes are held until {peer} answers or is marked outdated");
    // `without_vote` lists the voters that have lost their record of votes. They answer, but cannot help to agree on a
    // view.
    let repair = match (facts.cluster.quorum, facts.resource.without_vote.first()) {
        (true, None) => return facts.transient(what),
        (true, Some(voter)) => format!(
            "{voter} lost its store and has no vote, so I/O cannot continue without {peer}: bring {peer} back"
        ),
        (false, _) => {
            format!("there is no quorum to continue without {peer}: bring it or another voter back")
        }
    };
    Text::new(
        what,
        advice!("{repair}; " ["twinadm why {name}"] " says what else helps"),
    )
}
