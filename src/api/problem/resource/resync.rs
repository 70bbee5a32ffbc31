//! Rules of `status` for resyncs, and for replicas that may differ although both count as up to date.
//!
//! Each rule gets the [`Facts`] of one resource as this node sees them, and returns the problem's sentence and advice
//! if it applies. A resync usually goes from the Primary to the Secondary. But a Primary whose disk was replaced serves
//! its guests from the peer's disk, and is itself the target.
//!
//! The *view* is the cluster's agreed record of the Primary and the in-sync replicas; `has_only_copy(node)` means that
//! it names only `node` as in sync. In `advice!`, a string in brackets is a command, and `[node => …]` names the node
//! on which to run it.

use super::{Advice, Facts, Text, advice};
use crate::status::{PeerVolumeStatus, ResyncStatus};
use replicator::types::{DiskState, ReplicationState, Role};

/// The running resyncs, with the numbers of their volumes.
fn resyncs(facts: Facts<'_>) -> impl Iterator<Item = (u16, &ResyncStatus)> {
    (facts.peer.volumes.iter()).filter_map(|volume| Some((volume.volume, volume.resync.as_ref()?)))
}

/// Whether this node serves guests from its peer's disk (docs/dev/design.md#a-new-disk-on-the-primary).
fn serves_from_peer(facts: Facts<'_>) -> bool {
    facts.is_primary() && facts.has_only_copy(&facts.peer.node)
}

/// Whether the peer is Primary, and resyncs its own disk from this node's. That resync appears only in the Primary's
/// status, so it is inferred from the disk states here.
fn is_copied_to_primary(facts: Facts<'_>) -> bool {
    facts.has_only_copy(facts.node)
        && facts.peer.role == Role::Primary
        && (facts.peer.volumes.iter()).any(|volume| volume.disk == DiskState::Inconsistent)
}

/// An operator has paused the resync with `pause-sync`. It has to be resumed on each node on which it was paused.
pub(crate) fn paused(facts: Facts<'_>) -> Option<Text> {
    let (name, _, peer) = facts.names();
    let (here, there) = (facts.resource.sync_paused, facts.peer.sync_paused);
    let is_shown = resyncs(facts).any(|(_, resync)| resync.is_paused());
    let is_paused = is_shown || (here || there) && is_copied_to_primary(facts);
    let advice = match (here, there) {
        _ if !is_paused => return None,
        (true, true) => {
            advice!(["twinadm resume-sync {name} && twinadm resume-sync {name} --node {peer}"])
        }
        (false, true) => advice!([peer => "twinadm resume-sync {name} --node {peer}"]),
        (_, false) => advice!(["twinadm resume-sync {name}"]),
    };
    let what = "one up-to-date copy, and an operator has paused the resync";
    Some(Text::new(what, advice))
}

/// The sentence on the reduced redundancy during a resync; `None` if none is running.
fn exposure(facts: Facts<'_>) -> Option<String> {
    let (_, node, peer) = facts.names();
    resyncs(facts).next()?;
    Some(match serves_from_peer(facts) {
        // Name the peer, so that the operator does not restart it in the belief that it is only a Secondary.
        true => format!(
            "guests are served from the disk of {peer}, the only up-to-date copy, until the resync to {node} ends"
        ),
        false => "one up-to-date copy until the resync ends".to_owned(),
    })
}

/// A resync is running, so only one copy is up to date until it ends.
pub(crate) fn running(facts: Facts<'_>) -> Option<Text> {
    Some(facts.transient(exposure(facts)?))
}

/// A resync makes no progress, and no blocked link explains that.
pub(crate) fn stalled(facts: Facts<'_>) -> Option<Text> {
    let (name, what) = (&facts.resource.name, exposure(facts)?);
    let reconnect =
        advice!("if it names nothing: "["twinadm disconnect {name} && twinadm connect {name}"]);
    let is_unexplained = facts.is_stalled() && facts.explain_by_blocked_link(&what).is_none();
    is_unexplained.then(|| facts.stalled(&what, reconnect))
}

/// This Secondary has the only up-to-date copy, which is being resynced to the Primary's disk.
pub(crate) fn to_primary(facts: Facts<'_>) -> Option<Text> {
    let (name, node, peer) = facts.names();
    if !is_copied_to_primary(facts) {
        return None;
    }
    Some(Text::new(
        format!(
            "guests on {peer} are served from the disk of {node}, the only up-to-date copy, until the resync to \
             {peer} ends"
        ),
        advice!("none; to see its progress: " [peer => "twinadm status {name} --node {peer}"]),
    ))
}

/// The volume and byte that the only up-to-date disk cannot read.
fn unreadable(facts: Facts<'_>) -> Option<(u16, &str)> {
    resyncs(facts).find_map(|(volume, resync)| Some((volume, resync.unreadable_byte()?)))
}

/// A resync cannot end, because its source has a bad block.
pub(crate) fn source_unreadable(facts: Facts<'_>) -> Option<Text> {
    let name = &facts.resource.name;
    let place = match unreadable(facts)? {
        (0, byte) => format!("byte {byte} of {name}"),
        (volume, byte) => format!("byte {byte} of volume {volume} of {name}"),
    };
    let last_resort = promote_target(facts, "");
    Some(Text::new(
        format!("one up-to-date copy, and its disk cannot read {place}: the resync cannot end"),
        advice!("overwrite that block in the guest (restore the file that is stored there, or trim free space); the \
                 resync then finishes automatically. If that fails, too: " last_resort),
    ))
}

/// Advice for a guest that is paused because its disk returned an error.
pub(super) fn advice_for_read_error(facts: Facts<'_>) -> Advice {
    let peer = &facts.peer.node;
    if !facts.is_connected() || facts.is_in_sync(peer) {
        return advice!("bring the other node back, which may have what cannot be read here");
    }
    match unreadable(facts) {
        // A paused guest cannot be shut down.
        Some(_) => promote_target(facts, " --force"),
        // The peer is being resynced, and may already hold the unreadable block.
        None => advice!("wait until {peer} is in sync: it may have what cannot be read here"),
    }
}

/// Advice for a resync that cannot end because its source cannot read a block, if the guest cannot overwrite that
/// block: promote the target by force. It has all other blocks, and after a power cut perhaps that one, too. The resync
/// in the other direction then rewrites the bad sector, which may repair the old source's disk.
///
/// `options` are those of `secondary`. With `--force` it kills the guest, which loses what it has not written yet.
fn promote_target(facts: Facts<'_>, options: &str) -> Advice {
    let (name, (primary, secondary)) = (&facts.resource.name, facts.names_by_role());
    let (target, source) = match serves_from_peer(facts) {
        true => (primary, secondary),
        false => (secondary, primary),
    };
    advice!("once the rest is copied, on {primary}: " [primary => "twinadm secondary {name}{options}"]
        "; then, on {target}: " [target => "twinadm primary {name} --force"]
        ", and replace the disk of {source} if a resync to it fails")
}

/// A verify has found differences. Both replicas count as in sync, so twinblk cannot tell which one is good. A repair
/// always keeps the Primary's copy, so keeping the other one takes a move first.
pub(crate) fn verify_found(facts: Facts<'_>) -> Option<Text> {
    let (name, (primary, other)) = (&facts.resource.name, facts.names_by_role());
    let mut results = (facts.peer.volumes.iter()).filter_map(|volume| volume.last_verify.as_ref());
    results.find(|result| result.unrepaired_bytes() > 0)?;
    Some(Text::new(
        "the last verify found blocks that differ between the two replicas",
        advice!("find out which copy is good. If it is that of {primary}: "
            ["twinadm verify {name} --repair --keep {primary}"] ". If it is that of {other}, which restarts a guest: "
            ["twinadm move {name} {other} --restart && twinadm verify {name} --repair --keep {other}"]),
    ))
}

/// The automatic verifies do not get done, so a difference would go unnoticed until a failover.
pub(crate) fn verify_overdue(facts: Facts<'_>) -> Option<Text> {
    let (name, volume) = (&facts.resource.name, facts.peer.volumes.first()?);
    let verification = volume.verification.as_ref().filter(|found| found.overdue)?;
    let what = match &verification.last_complete {
        Some(date) => format!("a verify is overdue: the replicas were last compared at {date}"),
        None => "a verify is overdue: the replicas were not compared for five weeks".to_owned(),
    };
    let advice = match volume.replication {
        ReplicationState::VerifyS | ReplicationState::VerifyT => {
            advice!("none; they are being compared")
        }
        _ => advice!("compare them: "["twinadm verify {name}"]),
    };
    Some(Text::new(what, advice))
}

/// Both replicas count as equal because an operator said so, and nobody has compared them yet.
pub(crate) fn equality_assumed(facts: Facts<'_>) -> Option<Text> {
    let (name, node, peer) = facts.names();
    let any = |holds: fn(&PeerVolumeStatus) -> bool| facts.peer.volumes.iter().any(holds);
    if !any(|volume| volume.assumed_equal) || !facts.is_wanted() {
        return None;
    }
    let is_compared =
        any(|volume| volume.verify.is_some() || volume.replication == ReplicationState::VerifyT);
    // The daemon starts the first verify by itself. If a verify has ended without confirming the equality, the operator
    // has to start another.
    let advice = match (is_compared, any(|volume| volume.last_verify.is_some())) {
        (true, _) => advice!("none; they are being compared"),
        (false, true) => advice!("compare them: "["twinadm verify {name}"]),
        (false, false) => advice!("none; they are compared automatically"),
    };
    let what = format!(
        "both copies count as equal only because `create-md --assume-clean` was used on {node} and {peer}"
    );
    Some(Text::new(what, advice))
}
