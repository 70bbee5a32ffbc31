//! The tables of rules that find the problems in a status, and their evaluation.
//!
//! A rule is a pure function that returns a sentence and advice if it applies. In the table for resources, causes stand
//! before their effects. Every rule is tried. A match is dropped only if an earlier one explains it and is at least as
//! grave: a silent peer explains its silent network paths, but a failed disk never hides that no node serves.

use core::cmp::Reverse;

use self::Subject::{Content, Guest, History, Inactive, Outage, Paths, Replicas};
use super::node::{host, links, upkeep};
use super::resource::{Facts, Text, disks, guest, held, peer, presence, resync, unserved, votes};
use crate::Problem;
use crate::catalogue::Code;
use crate::problem::Severity;
use crate::status::{ClusterStatus, ResourceStatus, Status};

/// The part of the resource that a rule judges, the error id of its problem, and the rule. A rule without an id yields
/// only a remark.
type ResourceRule = (Subject, Option<Code>, fn(Facts<'_>) -> Option<Text>);

#[rustfmt::skip]
const OF_RESOURCE: &[ResourceRule] = &[
    (Inactive, Some(Code::LocalDiskAway),   presence::down_here),
    (Inactive, Some(Code::Unserved),        presence::down_without_primary),
    (Inactive, Some(Code::LeftOver),        presence::removed),
    (Replicas, Some(Code::WritesSuspended), held::suspended_for_snapshots),
    (Replicas, Some(Code::Held),            held::held_by_fault),
    (Replicas, Some(Code::LocalDiskAway),   presence::not_running),
    (Replicas, Some(Code::Unserved),        unserved::awaits_disk),
    (Replicas, Some(Code::Unserved),        votes::survivor_has_no_vote),
    (Replicas, Some(Code::VoterForgot),     votes::survivor_has_no_vote_while_held),
    (Replicas, Some(Code::LocalDiskAway),   disks::detached),
    (Replicas, Some(Code::Unserved),        unserved::hook_refuses),
    (Guest,    Some(Code::GuestTrouble),    guest::fails),
    (Guest,    Some(Code::GuestTrouble),    guest::service_fails),
    (Replicas, Some(Code::Diverged),        disks::written_directly),
    (Replicas, Some(Code::LocalDiskAway),   disks::unusable),
    (Replicas, Some(Code::Unserved),        unserved::failover_is_manual),
    (Replicas, Some(Code::Unserved),        unserved::both_await_operator),
    (Replicas, Some(Code::Unserved),        unserved::no_takeover),
    (Replicas, Some(Code::PeerAway),        unserved::primary_unreachable),
    (Replicas, Some(Code::Unserved),        unserved::cannot_serve_again),
    (Replicas, Some(Code::Unserved),        unserved::only_copy_fails),
    (Replicas, Some(Code::VoterForgot),     votes::store_is_new),
    (Replicas, Some(Code::LinkStalled),     peer::link_stalled),
    (Replicas, Some(Code::SyncPaused),      resync::paused),
    (Replicas, Some(Code::LeftBehind),      peer::left_behind),
    (Replicas, Some(Code::Flapping),        peer::held_off),
    (Replicas, Some(Code::Resyncing),       resync::source_unreadable),
    (Replicas, Some(Code::StandsStill),     resync::stalled),
    (Replicas, Some(Code::Resyncing),       resync::running),
    (Replicas, Some(Code::Resyncing),       resync::to_primary),
    (Replicas, Some(Code::Forced),          peer::unseen_since_force),
    (History,  Some(Code::Diverged),        peer::diverged),
    (Replicas, Some(Code::PeerAway),        peer::disconnected),
    (Replicas, None,                        presence::never_promoted),
    (Replicas, Some(Code::PeerDiskAway),    disks::peer_disk_not_current),
    (Replicas, Some(Code::LocalDiskAway),   disks::outdated),
    (Replicas, None,                        presence::demoted),
    (Guest,    Some(Code::GuestTrouble),    guest::idles),
    (Guest,    Some(Code::GuestTrouble),    guest::would_not_start),
    (Guest,    Some(Code::GuestTrouble),    guest::service_would_not_start),
    (Content,  Some(Code::VerifyFound),     resync::verify_found),
    (Content,  Some(Code::EqualityAssumed), resync::equality_assumed),
    (Content,  Some(Code::VerifyStale),     resync::verify_overdue),
    (Paths,    Some(Code::PathAway),        peer::path_silent),
    (Paths,    Some(Code::PathAway),        peer::path_faulty),
    (Outage,   Some(Code::Unserved),        unserved::unserved_for_long),
];

/// The rules for the node and its cluster, which get the node's name. Their problems are independent, so all are
/// reported.
const OF_NODE: &[fn(&str, &ClusterStatus) -> Vec<Problem>] = &[
    host::voter_store,
    host::missing_files,
    links::blocked,
    links::mismatches,
    links::arbitrator_lost,
    upkeep::all,
    host::self_check,
    host::automation,
    host::no_failover,
    links::guest_network,
    host::differences,
];

/// The part of a resource that a rule judges. Each fails, and is repaired, independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    /// The resource is down or removed here. No other subject has facts then.
    Inactive,
    /// Whether it is served from two up-to-date replicas.
    Replicas,
    /// Whether the replicas have diverged.
    History,
    /// Whether two up-to-date replicas really are equal.
    Content,
    Guest,
    /// The network paths to the peer.
    Paths,
    /// No node has served for long, whatever the cause.
    Outage,
}

/// A rule that applies.
pub(super) struct Match {
    subject: Subject,
    /// The error id from the table; `None` for a remark.
    pub(super) cause: Option<Code>,
    pub(super) text: Text,
}

impl Match {
    /// A match with an error id is at least a warning. One without is only a note.
    pub(super) fn severity(&self) -> Severity {
        (self.cause).map_or(Severity::Note, |cause| {
            Severity::of(cause).max(Severity::Warning)
        })
    }

    /// Whether the `later` match is only an effect of this one, and no graver, so that it need not be reported. Apart
    /// from the pairs that are listed, a match explains later ones with the same subject or the same error id.
    fn explains(&self, later: &Self) -> bool {
        let is_effect = match (self.cause, later.subject) {
            // A long outage is an effect of any earlier match. Held or unserved I/O accounts for trouble with the guest
            // and the paths, a lost link for silent paths, and a split brain for the state of the replicas.
            (_, Outage)
            | (Some(Code::Held | Code::Unserved), Guest | Paths)
            | (Some(Code::PeerAway | Code::LinkStalled), Paths)
            | (Some(Code::Diverged), Replicas)
            // A resync may be about to repair the differences.
            | (Some(Code::Resyncing | Code::StandsStill | Code::SyncPaused), Content) => true,
            // The warning that the replicas were never compared is useless while they cannot be compared. So any
            // earlier match hides it, except one about the guest.
            _ if later.cause == Some(Code::EqualityAssumed) => self.subject != Guest,
            _ => self.subject == later.subject || self.cause == later.cause,
        };
        is_effect && self.severity() >= later.severity()
    }
}

/// The rules that apply to `resource`, the gravest first.
pub(super) fn of_resource(status: &Status, resource: &ResourceStatus) -> Vec<Match> {
    let Some(facts) = Facts::new(status, resource) else {
        return Vec::new();
    };
    let is_inactive = !resource.up || resource.removed;
    let mut found: Vec<Match> = Vec::new();
    for &(subject, cause, rule) in OF_RESOURCE {
        // An inactive resource gets only the `Inactive` rules, and an active one all others.
        if (subject == Inactive) == is_inactive
            && let Some(text) = rule(facts)
        {
            let new = Match {
                subject,
                cause,
                text,
            };
            if !found.iter().any(|earlier| earlier.explains(&new)) {
                found.push(new);
            }
        }
    }
    found.sort_by_key(|found| Reverse(found.severity()));
    // Two kinds of match are merged into the gravest one's sentence: the likely cause of an outage, and a remark, which
    // has no id under which it could be listed.
    let shared = match &found[..] {
        [first, _, ..] if first.subject == Outage => Some(found.remove(1)),
        [_, .., last] if last.cause.is_none() => found.pop(),
        _ => None,
    };
    if let Some(shared) = shared {
        found[0].text.include(shared.text);
    }
    found
}

/// The problems about `node` and its cluster.
pub(crate) fn of_node(node: &str, cluster: &ClusterStatus) -> Vec<Problem> {
    OF_NODE
        .iter()
        .flat_map(|rule| rule(node, cluster))
        .collect()
}
