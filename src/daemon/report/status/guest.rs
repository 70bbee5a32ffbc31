//! The status of a resource's guest or service as one node sees it.
//!
//! The input is the board, the daemon's shared state: `shown` is what this node's workload supervisor has last
//! published about the guest, and the *view* is the voters' decision on which node is Primary. If that is the peer, the
//! guest's state is "unknown", and the reasons shown say why this node could not start it in a failover.

use replicator::types::{GuestPhase, View};
use twinblk_api::{Code, GuestObstacle, GuestStateStatus, GuestStatus, Problem};

use super::StatusContext;
use crate::report::{errors, freezes};
use crate::state::board::GuestShown;
use crate::state::board::{BoardState, GuestBoard, ResourceBoard};
use crate::state::guest_rules::{Departure, RulesBoard};
use std::sync::Arc;
use twinblk_host::config::{GuestConfig, Workloads};
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::freeze::FreezeObstacle;
use twinblk_policy::workloads::Separation;
use twinblk_quorum::controller::Automation;

/// The status of a guest. A node knows only its own side: if the guest is on the other one, that is taken from the
/// view.
pub(super) fn guest_status(
    context: StatusContext<'_>,
    guest: &GuestConfig,
    known: &ResourceBoard,
    view: Option<&View>,
    automation: Automation,
) -> GuestStatus {
    let shown = known.guest.shown.as_ref();
    let shortage = shown.and_then(|shown| shown.shortage);
    let wrong_disk = shown.and_then(|shown| shown.astray.as_ref());
    let move_back = known.guest.way_back.as_ref();
    // Set if the peer serves the resource. In a held view, an operator has demoted it and no node serves.
    let elsewhere = view.filter(|view| view.primary != context.node && !view.held);
    let mut obstacle = shown.and_then(|shown| shown.obstacle);
    let (node, state, why) = match (shown, elsewhere) {
        // The peer is Primary, but the guest still has a process here. One in phase `Off` does not count: it has
        // migrated, and only frees its memory.
        (Some(shown), Some(_)) if shown.here && shown.phase() != GuestPhase::Off => {
            (context.node, shown.word, shown.why.clone())
        }
        (_, Some(view)) => {
            // This reason concerns this side alone: why the guest could not be started here.
            let is_silent = known.guest.is_libvirt_silent && known.guest.incoming.is_none();
            let fault = shortage
                .map(Fault::NoRoom)
                .or(wrong_disk.cloned())
                .or(is_silent.then_some(Fault::TimedOut));
            obstacle = fault.as_ref().and_then(|fault| match fault {
                Fault::TimedOut => Some(GuestObstacle::LibvirtSilent),
                fault => errors::newer_data_obstacle(fault),
            });
            let why = fault.as_ref().map(errors::guest_fault);
            (view.primary, "unknown", why)
        }
        (Some(shown), None)
            if known.guest.is_paused_for_io
                && matches!(shown.phase(), GuestPhase::Running | GuestPhase::Paused) =>
        {
            (context.node, GuestPhase::Paused.word(), None)
        }
        (Some(shown), None) => {
            let why = shown.why.clone().map(|why| match move_back {
                Some(back) => format!("{why}; {}", back.text),
                None => why,
            });
            (context.node, shown.word, why)
        }
        (None, None) => (context.node, "unknown", None),
    };
    let mut rules = rule_words(context, guest, &known.guest.rules, elsewhere.is_none());
    // A guest whose lease expires is normally frozen until the lease returns. Warn if this one would be killed instead.
    if let Some(obstacle) = &known.guest.exits.freeze_obstacle
        && *obstacle != FreezeObstacle::Unknown
    {
        let (domain, why) = (&guest.domain, freezes::obstacle(obstacle));
        rules.push(format!(
            "{domain} cannot stay frozen, so a lost lease kills it: {why}"
        ));
    }
    GuestStatus {
        domain: guest.domain.clone(),
        service: guest.service.is_some(),
        program: (guest.qemu.as_ref()).map(|qemu| qemu.program.display().to_string()),
        node: Some(context.config.node_name(node).to_owned()),
        state: state.to_owned(),
        why,
        obstacle,
        unmirrored_disk: match wrong_disk {
            Some(Fault::BypassesReplication { target, file }) => {
                Some(format!("{target} is {file}"))
            }
            _ => None,
        },
        unmirrored_target: wrong_disk.and_then(|fault| Some(fault.bypassing_disk()?.to_owned())),
        freezer: shown.and_then(|shown| shown.freezer).map(str::to_owned),
        pid: shown.and_then(|shown| shown.pid),
        can_start: shown
            .filter(|shown| guest.start_on_failover && shown.looked)
            // While libvirt prepares an incoming migration, it answers no question about the domain.
            .filter(|shown| shown.can_start || known.guest.incoming.is_none())
            .map(|shown| shown.can_start),
        lacks_memory_bytes: shortage.map(|lack| lack.needed_bytes - lack.free_bytes),
        needed_limit_bytes: shown.and_then(|shown| shown.needed_limit_bytes),
        failed: known
            .guest
            .trial
            .as_ref()
            .and_then(|trial| trial.failed.clone()),
        takes_back: elsewhere.and_then(|_| takes_back(guest, &known.guest, automation)),
        goes_back: move_back.map(|back| back.goes),
        wanted_back: known.guest.rules.departure == Some(Departure::Shutdown),
        moved_by_hand: known.guest.rules.departure == Some(Departure::ByHand),
        rules,
        state_copy: guest.replicate_state.then(|| {
            let copy = &known.guest.state_copy;
            GuestStateStatus {
                current: copy.is_current,
                why: copy.error.clone(),
                overdue: copy.is_overdue,
                replaced: copy
                    .replaced
                    .as_ref()
                    .map(|path| path.display().to_string()),
            }
        }),
    }
}

/// Warns if libvirt has missed two probes of a guest that runs here. For a guest on the peer, `guest_status` reports
/// that as an obstacle to failover instead.
pub(super) fn silent_libvirt(context: StatusContext<'_>, board: &BoardState) -> Option<Problem> {
    let mut guests = board.resources.values().map(|known| &known.guest);
    let is_silent = guests.any(|guest| {
        let runs = guest.shown.as_ref().map(GuestShown::phase) == Some(GuestPhase::Running);
        runs && guest.is_libvirt_silent && !guest.is_paused_for_io
    });
    let node = context.config.node_name(context.node);
    is_silent.then(|| {
        Problem::new(
            Code::LibvirtSilent,
            format!("libvirt on {node} does not answer"),
        )
        .why("its guests keep running, but cannot be started, shut down or migrated")
    })
}

/// Describes the guest's start order (`after`) and anti-affinity (`apart-from`), and their present effect.
fn rule_words(
    context: StatusContext<'_>,
    guest: &GuestConfig,
    rules: &RulesBoard,
    is_here: bool,
) -> Vec<String> {
    let (domain, mut words) = (&guest.domain, Vec::new());
    if !guest.after.is_empty() {
        let mut text = format!("{domain} starts after {}", guest.after.join(", "));
        if is_here && !rules.waits_for.is_empty() {
            text += &format!(
                "; it waits for {}, for about four minutes at most",
                rules.waits_for.join(", ")
            );
        }
        words.push(text);
    }
    // Most clusters have no such rule, and a status of hundreds of guests is made often.
    let mut guests = context
        .configured
        .iter()
        .filter_map(|other| other.guest.as_ref());
    if guests.all(|other| other.apart_from.is_empty()) {
        return words;
    }
    let partners = Workloads::of(context.configured.iter().map(Arc::as_ref)).partners(domain);
    let peer = context.config.node_name(context.node.peer());
    let now = match rules.separation {
        None => String::new(),
        Some(Separation::Stays) => {
            format!("; they share this host until the other one has moved to {peer}")
        }
        Some(Separation::Moves) => format!("; it moves to {peer} when a failback could"),
        Some(Separation::GoesHome) => {
            format!("; they share this host until it has gone back to {peer}")
        }
        Some(Separation::Overruled) => {
            "; they share this host by an operator's choice, until one is moved".to_owned()
        }
        Some(Separation::AwaitsPeer) => format!("; they share this host until {peer} is ready"),
    };
    if !partners.is_empty() {
        words.push(format!(
            "{domain} is kept apart from {}{now}",
            partners.join(", ")
        ));
    }
    words
}

/// Whether this node takes back a guest that does not start on the other node. A drained node does so only while the
/// drain still waits for its guests to run there. `None` until the guest was probed (`looked`).
fn takes_back(guest: &GuestConfig, known: &GuestBoard, automation: Automation) -> Option<bool> {
    let shown = known.shown.as_ref().filter(|shown| shown.looked)?;
    // The record of earlier attempts: whether the guest ran here before it left, and whether its last start failed.
    let trial = known.trial.as_ref()?;
    // `awaited` counts the moves that still wait for this guest to run on the peer.
    let drained = automation.standby && known.awaited == 0;
    let starts = guest.start_on_failover && shown.can_start && trial.failed.is_none();
    // A guest that was off when it left is not wanted back. A service is never off on purpose.
    let is_wanted = trial.ran || guest.service.is_some();
    // Maintenance and frozen automation (`forbids_automatic_moves`) forbid automatic moves.
    Some(starts && is_wanted && !drained && !automation.forbids_automatic_moves())
}
