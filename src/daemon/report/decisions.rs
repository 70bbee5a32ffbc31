//! Puts the controller's events and changes of states into words: one sentence each, for the log and for `history`.
//!
//! The controller is the state machine that decides, with the other voters, who is Primary. A view is their agreed,
//! numbered record of a resource's Primary and in-sync replicas. A lease is the peer's time-limited promise not to take
//! over. Before a takeover a node seals the older views: it refuses them for good. `twinadm history` shows each
//! resource's stored entries; other modules add theirs through `note_local`.

use replicator::io::clock;
use replicator::types::{BLOCK_LEN, ResourceId, View, ViewCause};
use tracing::Level;
use twinblk_api::HistoryEntry;

use super::transitions::Transition;
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::state::hook_state::FENCE;
use twinblk_os::log::message_ids;
use twinblk_policy::fencing::Witness;
use twinblk_quorum::controller::{ControllerEvent, Evidence, StepDownReason};

/// Logs an event, and adds it to `history` if it is a decision.
#[deny(clippy::wildcard_enum_match_arm)]
pub(crate) fn note_event(daemon: &Daemon, history: &History, event: &ControllerEvent) {
    let mut by = daemon.name();
    let (id, level, kind, view, text) = match event {
        ControllerEvent::NodeSeen { node } => {
            let (message_id, peer) = (message_ids::NODE, daemon.node_name(*node));
            return tracing::info!(message_id, peer, "{peer} answers");
        }
        ControllerEvent::NodeLost { node } => {
            let (message_id, peer) = (message_ids::NODE, daemon.node_name(*node));
            return tracing::warn!(message_id, peer, "{peer} does not answer");
        }
        ControllerEvent::Activated { resource, view } => {
            let number = view.number;
            let text = format!("Primary here in view {number}");
            (resource, Level::INFO, "primary", Some(number), text)
        }
        ControllerEvent::SteppedDown { resource, reason } => {
            let text = format!("no longer Primary here: {}", step_down_words(*reason));
            (resource, Level::WARN, "secondary", None, text)
        }
        ControllerEvent::ViewChanged { resource, view } => {
            by = daemon.node_name(view.primary);
            let text = view_words(daemon, view);
            (resource, Level::INFO, "view", Some(view.number), text)
        }
        ControllerEvent::LeaseLapsed { resource } => {
            let text = "the lease is over, requests are held".to_owned();
            (resource, Level::WARN, "lease", None, text)
        }
        ControllerEvent::LeaseReturned { resource } => {
            let text = "the lease is back".to_owned();
            (resource, Level::INFO, "lease", None, text)
        }
        ControllerEvent::Sealed {
            resource,
            seal,
            evidence,
        } => {
            let peer = daemon.peer_name();
            let why = match evidence {
                Evidence::HandedOver => format!("{peer} reported that it no longer serves"),
                Evidence::Fenced => format!("{peer} was confirmed as dead"),
                Evidence::Silence => {
                    format!("{peer} was silent until its lease had expired")
                }
            };
            let text = format!("taking over, because {why}; views up to {seal} are refused");
            (resource, Level::INFO, "takeover", Some(*seal), text)
        }
        ControllerEvent::Vetoed { resource } => {
            let text = "the replica here is marked as unfit for promotion".to_owned();
            (resource, Level::ERROR, "refused", None, text)
        }
        ControllerEvent::Aborted {
            resource,
            kind,
            reason,
        } => {
            let text = format!("{kind} cancelled: {reason}");
            (resource, Level::INFO, "refused", None, text)
        }
        ControllerEvent::StoreFailed { resource } => {
            let text = "the voter store failed, so this node has no vote".to_owned();
            (resource, Level::ERROR, "store", None, text)
        }
        ControllerEvent::StoreReturned { resource } => {
            let text = "the voter store can be written again".to_owned();
            (resource, Level::INFO, "store", None, text)
        }
        ControllerEvent::Contradiction { resource, view } => {
            let text = format!("voters contradict each other about view {view}");
            (resource, Level::ERROR, "alarm", Some(*view), text)
        }
        ControllerEvent::RoundsExhausted { resource } => {
            let text = "no further vote is possible: a forged or damaged ballot has used the highest number";
            (resource, Level::ERROR, "alarm", None, text.to_owned())
        }
        ControllerEvent::PeerRestart { .. } | ControllerEvent::ConsentWanted { .. } => return,
    };
    let (resource, message_id) = (daemon.resource_name(*id), message_id(kind));
    let view = view.map(|view| view.0);
    match level {
        Level::ERROR => tracing::error!(message_id, resource, view, "{text}"),
        Level::WARN => tracing::warn!(message_id, resource, view, "{text}"),
        _ => tracing::info!(message_id, resource, view, "{text}"),
    }
    let by = Some(by.to_owned());
    note_history(daemon, history, *id, kind, view, by, text);
}

/// Logs that a state of a resource changed.
pub(crate) fn note_transition(daemon: &Daemon, resource: ResourceId, transition: &Transition) {
    let resource = daemon.resource_name(resource);
    let peer = daemon.peer_name();
    let text = transition.sentence(peer);
    let peer = transition.of_peer.then_some(peer);
    let (message_id, old, new) = (transition.message_id, &transition.old, &transition.new);
    match transition.is_worse {
        true => tracing::warn!(message_id, resource, peer, old, new, "{text}"),
        false => tracing::info!(message_id, resource, peer, old, new, "{text}"),
    }
}

/// Adds a decision to `history`, if its resource is configured here.
pub(crate) fn note_history(
    daemon: &Daemon,
    history: &History,
    resource: ResourceId,
    kind: &str,
    view: Option<u64>,
    by: Option<String>,
    text: String,
) {
    // The arbitrator votes on thousands of resources, and nobody asks it for their history.
    let resource = daemon.resources().with_id(resource);
    let Some(resource) = resource.filter(|_| daemon.node().is_data()) else {
        return;
    };
    let entry = HistoryEntry {
        unix_millis: clock::unix_millis(),
        kind: kind.to_owned(),
        view,
        by,
        text,
    };
    history.note(&resource, entry);
}

/// Describes a view, such as `view 7 (TookOver), Primary kvm-b: kvm-b serves instead of kvm-a, alone`.
fn view_words(daemon: &Daemon, view: &View) -> String {
    let name = |node| daemon.node_name(node);
    let (primary, other) = (name(view.primary), name(view.primary.peer()));
    let why = match view.cause {
        ViewCause::Founded => {
            format!("first Primary, chosen by an operator: {primary} serves alone")
        }
        ViewCause::Recovered => format!("{primary} serves again"),
        ViewCause::TookOver => format!("{primary} serves instead of {other}"),
        ViewCause::Removed => format!("{primary} continues without {other}"),
        ViewCause::Added => format!("{primary} and {other} hold the same data"),
        ViewCause::Left => {
            format!(
                "{primary} serves from the disk of {other}: its own disk failed or was detached"
            )
        }
        ViewCause::Held => "demoted by an operator: no node promotes itself".to_owned(),
        ViewCause::Claimed => format!("{primary} serves instead of {other}, by hand"),
        ViewCause::VoterAdded => "a voter has joined".to_owned(),
        ViewCause::VoterDismissed => "a voter that lost its store no longer has a vote".to_owned(),
        ViewCause::Ended => "removed by an operator: its name is free".to_owned(),
        ViewCause::Forced => format!(
            "an operator made {primary} Primary by force: writes that it lacked are lost, and a replica that has them \
             is in split brain"
        ),
        ViewCause::Resized => format!(
            "its size is now {}",
            twinblk_host::config::size_text(view.size_blocks.saturating_mul(BLOCK_LEN))
        ),
    };
    let lossy = if view.lossy {
        "; acknowledged writes may be missing"
    } else {
        ""
    };
    let (number, cause) = (view.number, view.cause);
    format!("view {number} ({cause:?}), Primary {primary}: {why}{lossy}")
}

/// The message id in the journal for a `kind` of `history`.
fn message_id(kind: &str) -> &'static str {
    match kind {
        "primary" => message_ids::PRIMARY,
        "secondary" => message_ids::SECONDARY,
        "view" => message_ids::VIEW,
        "lease" => message_ids::LEASE,
        "takeover" => message_ids::TAKEOVER,
        "store" => message_ids::STORE,
        "alarm" => message_ids::ALARM,
        _ => message_ids::REFUSED,
    }
}

fn step_down_words(reason: StepDownReason) -> &'static str {
    match reason {
        StepDownReason::Superseded => "the voters have agreed on a newer view",
        StepDownReason::Refused => "the peer takes over",
        StepDownReason::Ordered => "as ordered",
        StepDownReason::NoReplica => "its replica failed or was detached",
        StepDownReason::WritesLost => {
            "its disk failed, and the peer lost power with acknowledged writes"
        }
    }
}

/// Raises the alarm that the peer is alive, although `witness` (an operator or the fence hook) has confirmed it as
/// dead.
pub(crate) fn note_alive(daemon: &Daemon, history: &History, witness: Witness) {
    let peer = daemon.peer_name();
    let text = match witness {
        Witness::Operator => format!(
            "{peer} was confirmed as dead, but has run all the time: guests may have run on both hosts, and \
             read old data there"
        ),
        Witness::Hook => format!(
            "the hook {FENCE} reported success, but {peer} has run all the time: check that it acts on the \
             right host"
        ),
    };
    tracing::error!(message_id = message_ids::ALARM, peer, "{text}");
    for id in daemon.resources().ids() {
        note_local(daemon, history, id, "alarm", text.clone());
    }
}

/// Adds what a hook did to the history of a resource.
pub(crate) fn note_hook(daemon: &Daemon, history: &History, id: ResourceId, text: String) {
    note_local(daemon, history, id, "hook", text);
}

/// Adds what this node did by itself to the history of a resource.
pub(crate) fn note_local(
    daemon: &Daemon,
    history: &History,
    id: ResourceId,
    kind: &str,
    text: String,
) {
    let by = Some(daemon.name().to_owned());
    note_history(daemon, history, id, kind, None, by, text);
}
