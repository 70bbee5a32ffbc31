//! Rules of `status` for voters that have lost their *voter store*, the file in which they record their quorum votes.
//!
//! Such a node answers, but may have forgotten its promises, so it has no vote until an operator readmits it. Votes are
//! needed to change the *view*, the agreed record of which node is Primary (the *Primary of record*) and which replicas
//! are in sync. So a host without a vote cannot take over, even if it has all data.
//!
//! Each rule gets the [`Facts`] of one resource, and returns the problem's sentence and advice if it applies. `held`
//! means that an operator has demoted the resource.
//!
//! In `advice!`, a string in brackets is a command. `[node => …]` names the node on which to run it, and
//! `Place::Chosen` leaves that choice to the operator.

use super::{Advice, Facts, Text, advice};
use crate::Place;
use crate::status::{PeerStatus, ResourceStatus};
use replicator::types::{ReplicationProtocol, Role, VoterSet};

/// Describes how many voters that can vote on the resource this node sees, as in "1 of 3 voters". `None` if they are
/// enough to change the view.
pub(super) fn too_few(facts: Facts<'_>) -> Option<String> {
    let (without_vote, voters) = (&facts.resource.without_vote, facts.cluster.voters);
    let votes = usize::from(facts.cluster.voters_seen).saturating_sub(without_vote.len());
    (!facts.cluster.quorum || votes < VoterSet::MAJORITY).then(|| match without_vote.first() {
        None => format!("{votes} of {voters} voters"),
        Some(name) => format!("{votes} of {voters} voters with a vote ({name} lost its store)"),
    })
}

/// A voter has lost its store. If it is a data node, its replica does not count either until it has a vote again.
pub(crate) fn store_is_new(facts: Facts<'_>) -> Option<Text> {
    let (name, voter) = (&facts.resource.name, facts.resource.without_vote.first()?);
    let what = format!("the voter store of {voter} is new, so {voter} has no vote");
    Some(match facts.resource.too_few_votes {
        true => Text::new(
            what + ", and too few other voters are left to readmit it",
            advice!("on the node with the newest data, see what force would lose: "
                [Place::Chosen => "twinadm primary {name} --force"]),
        ),
        false => Text::new(what, restore_vote(facts, voter)),
    })
}

/// Advice that gives `voter` its vote back. Only a Primary can do that, so a demoted resource needs one first.
fn restore_vote(facts: Facts<'_>, voter: &str) -> Advice {
    let (name, resource) = (&facts.resource.name, facts.resource);
    let restore = advice!(["twinadm voter readmit {voter}"] "; for a new machine instead: " ["twinadm node replace {voter}"]);
    let mut hosts = (resource.view_primary.iter().chain(&resource.in_sync)).map(String::as_str);
    // Suggest a host that is in sync and still has its vote, preferably the Primary of record.
    let host = hosts.find(|host| *host != voter && facts.is_in_sync(host));
    match host
        .or(resource.view_primary.as_deref())
        .filter(|_| resource.held)
    {
        Some(host) => {
            advice!("no node serves it, so first: " [host => "twinadm primary {name} --node {host}"] "; then: " restore)
        }
        None => restore,
    }
}

/// The Primary of record cannot serve: its disk failed or was exchanged, or lost writes that the other node kept. That
/// other one lost its voter store, and without a vote it takes nothing over. So each waits for the other.
pub(crate) fn survivor_has_no_vote(facts: Facts<'_>) -> Option<Text> {
    let (name, resource) = (&facts.resource.name, facts.resource);
    let (primary, survivor) = deadlocked(resource).filter(|_| !resource.held)?;
    let waits = "does not take over, because it lost its voter store";
    Some(match promote_without_loss(resource) {
        Some(advice) => Text::new(
            format!("no node serves it: {survivor} has all data, but {waits}"),
            advice,
        ),
        None => Text::new(
            format!("no node serves it: {primary} was Primary, and {survivor} {waits}"),
            advice!([primary => "twinadm why {name} {primary}"] " says what {primary} waits for; to go on without it, \
                     which loses writes that were never sent to {survivor}: "
                [survivor => "twinadm secondary {name} --node {primary} && twinadm primary {name} --node {survivor}"]),
        ),
    })
}

/// The same deadlock as in [`survivor_has_no_vote`], after an operator has demoted the Primary of record.
pub(crate) fn survivor_has_no_vote_while_held(facts: Facts<'_>) -> Option<Text> {
    let (_, survivor) = deadlocked(facts.resource).filter(|_| facts.resource.held)?;
    let what = format!("demoted by hand; {survivor} has all data, but lost its voter store");
    Some(Text::new(what, promote_without_loss(facts.resource)?))
}

impl ResourceStatus {
    /// What to do if no node serves the resource because the one that has all data has no vote; `None` otherwise.
    pub fn steps_without_vote(&self) -> Option<[String; 2]> {
        let (_, survivor) = deadlocked(self)?;
        let readmit = format!("after that: twinadm voter readmit {survivor}");
        Some([promote_without_loss(self)?.to_string(), readmit])
    }
}

/// Advice that resolves the deadlock; `None` if the survivor may lack writes, under protocol A.
///
/// Once the Primary of record is demoted, the other node needs no vote of its own to be promoted. Force would work,
/// too, but it begins another history, and the disk of the old Primary would be refused when it returns.
fn promote_without_loss(resource: &ResourceStatus) -> Option<Advice> {
    let (name, (primary, survivor)) = (&resource.name, deadlocked(resource)?);
    let may_lack_writes = resource.in_sync.len() > 1 && resource.protocol == ReplicationProtocol::A;
    let hold = match resource.held {
        true => String::new(),
        false => format!("twinadm secondary {name} --node {primary} && "),
    };
    let promote = advice!([survivor => "{hold}twinadm primary {name} --node {survivor}"]);
    (!may_lack_writes).then(|| advice!("this gives up no data: " promote))
}

/// Detects the deadlock: neither node serves, and the peer of the Primary of record is in sync but has no vote. Returns
/// the names of the Primary of record and of that peer, the *survivor*.
fn deadlocked(resource: &ResourceStatus) -> Option<(&str, &str)> {
    let primary = resource.view_primary.as_deref()?;
    let survivor = resource.in_sync.iter().find(|node| *node != primary)?;
    let waits = resource.without_vote.contains(survivor) && neither_serves(resource);
    waits.then_some((primary, survivor.as_str()))
}

/// Whether both nodes are connected, and neither is Primary.
pub(super) fn neither_serves(resource: &ResourceStatus) -> bool {
    let waits = |peer: &PeerStatus| peer.is_connected() && peer.role == Role::Secondary;
    resource.role == Some(Role::Secondary) && resource.peers.iter().all(waits)
}
