//! Keeps automatic failback from undoing an operator's command, and describes a resource's placement for `status` and
//! `why`.
//!
//! A resource may have a preferred node, to which the placement monitor (a background thread) moves it back. A `move`
//! or `primary` that puts it on the other node is a choice against that preference. The choice is stored as a `Mark` in
//! the placement file, and suspends failback until `twinadm up`. That file also has each resource's `Trial`, which
//! records whether its guest has failed to start here.
//!
//! [`reached`] and [`lost_addresses`] return this node's ping results, by which placement compares the two hosts'
//! networks.
//!
//! An *order by hand* is such a `move` or `primary`. `Chosen` says where it puts the resource: on this node (`Here`) or
//! on the peer (`Away`).

use std::net::IpAddr;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Failback, Failover, NodeId};
use twinblk_api::{PlacementStatus, Reply, Verb};

use crate::commands::checks::describe_asker;
use crate::commands::local::Local;
use crate::commands::node::adjust::configured_now;
use crate::commands::{Outcome, add_step};
use crate::report::errors::directory_refusal;
use crate::report::placement;
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use crate::state::placement::{Chosen, Mark, PlacementFile};
use crate::state::readiness::{FailedMigration, migration_blockers};
use crate::state::replicas::{is_result_lost, serves};
use twinblk_host::config::{ResourceConfig, service_of};
use twinblk_host::wait::Timeout;
use twinblk_net::request::Asker;
use twinblk_policy::guests::Trial;
use twinblk_quorum::controller::placement::PlacementPolicy;
use twinblk_quorum::controller::placement::reach::{Seen, lost};

/// If `verb` puts a resource on the node that is not preferred, records that choice before the command is carried out,
/// so that it survives a crash of the daemon. `None` for any other command.
pub(crate) fn begin_choice(
    daemon: &Daemon,
    placement_file: &PlacementFile,
    verb: &Verb,
    asker: Asker,
) -> Option<Choice> {
    let (name, target) = match verb {
        Verb::Move { resource, to, .. } => (resource, daemon.config().node_id(to)?),
        Verb::Primary { resource, .. } => (resource, daemon.node()),
        _ => return None,
    };
    let resource = daemon
        .resources()
        .named(name)
        .filter(|_| target.is_data())?;
    let (chosen, bypassed_node) = match target == daemon.node() {
        true => (Chosen::Here, daemon.peer()),
        false => (Chosen::Away, daemon.node()),
    };
    if resource.prefer != Some(bypassed_node) {
        return None;
    }
    let mark = Mark {
        chosen,
        unix_seconds: clock::unix_millis() / 1000,
        by: describe_asker(daemon, asker),
    };
    let before = placement_file.mark(name);
    if !asker.is_dry_run {
        placement_file.begin(name, mark);
    }
    Some(Choice {
        is_dry_run: asker.is_dry_run,
        resource: name.clone(),
        preferred: bypassed_node,
        is_new: before.is_none_or(|before| before.chosen != chosen),
    })
}

/// Called when the order was answered. Its choice holds whatever the answer was: an order that timed out, or
/// whose client left, may have been carried out or still be. The placement monitor forgets the choice if the
/// resource is on its preferred node after that.
pub(crate) fn end_choice(
    daemon: &Daemon,
    placement_file: &PlacementFile,
    choice: &Choice,
    timeout: Option<Duration>,
    outcome: &mut Outcome,
) {
    let name = &choice.resource;
    // The time during which the command may still take effect. Until then the monitor keeps the mark, wherever the
    // resource is.
    let time_limit = match outcome {
        Ok(_) => Timeout::Thread.get(),
        Err(_) => timeout
            .unwrap_or_default()
            .max(Timeout::Cluster.get())
            .saturating_add(Timeout::Thread.get()),
    };
    if !choice.is_dry_run {
        placement_file.end(name, clock::now().plus(time_limit));
    }
    let Some(resource) = daemon.resources().named(name) else {
        return;
    };
    let policy = placement_policy(daemon, &resource);
    let goes_back = policy.failback != Failback::Never && !policy.manual;
    if choice.is_dry_run {
        if choice.is_new && goes_back {
            add_step(outcome, format!("{name}: suspend its failback until `up`"));
        }
    } else if let Ok(Reply::Done { message, changed }) = outcome
        && (*changed || choice.is_new)
        && goes_back
    {
        // Suspending failback is a change, even if the resource was already on that node.
        *changed = true;
        let preferred = daemon.node_name(choice.preferred);
        let node = daemon.name();
        *message += &format!(
            "; it goes back to {preferred} automatically only after: twinadm up {name} --node {node}"
        );
        if let Err(error) = placement_file.write_again() {
            *message += &format!(
                ", or if the daemon of {node} restarts before it can record this: {error}"
            );
        }
    }
}

/// `up` ends an order by hand that overrides a preference. It also dismisses a failed migration, and lets this node try
/// again to start a guest that has failed to start here, unless the resource is here now.
pub(crate) fn end_choice_by_up(
    daemon: &Daemon,
    placement_file: &PlacementFile,
    name: &str,
    outcome: &mut Outcome,
) {
    let Ok(Reply::Done { changed, message }) = outcome else {
        return;
    };
    let trial = placement_file.trial(name);
    let resource = daemon.resources().named(name);
    let guest = resource.as_ref().and_then(|it| it.guest.as_ref());
    let noun = guest.map_or("guest", |it| it.noun());
    let is_here = resource.is_some_and(|it| daemon.read(|board| serves(board, &it)));
    if trial.failed.is_some() && !is_here {
        let failed = None;
        placement_file.note_trial(name, &Trial { failed, ..trial });
        *changed = true;
        *message += &format!(", and its {noun} may be started here again");
    }
    if FailedMigration::of(daemon, name).forget() {
        *changed = true;
        *message += ", and its failed migration is dismissed";
    }
    match placement_file.clear(name) {
        Ok(true) => {
            *changed = true;
            *message += ", and its preferred node counts again";
        }
        Ok(false) => {}
        Err(error) => {
            *outcome = Err(directory_refusal(daemon.state_dir(), &error));
        }
    }
}

/// Adds what [`end_choice_by_up`] would do to the plan of `up`.
pub(crate) fn plan_end_of_choice(
    local: Local<'_>,
    placement_file: &PlacementFile,
    outcome: &mut Outcome,
) {
    let name = local.name();
    if placement_file.trial(name).failed.is_some() && !local.is_primary() {
        add_step(outcome, format!("{name}: let its guest start here again"));
    }
    if FailedMigration::of(local.daemon, name).why().is_some() {
        add_step(outcome, format!("{name}: dismiss its failed migration"));
    }
    if placement_file.mark(name).is_some() {
        add_step(outcome, format!("{name}: allow its failback again"));
    }
}

pub(crate) fn placement_policy(daemon: &Daemon, resource: &ResourceConfig) -> PlacementPolicy {
    PlacementPolicy {
        prefer: resource.prefer,
        failback: resource.failback,
        hold_down: resource.hold_down,
        priority: resource.priority,
        manual: configured_now(daemon, resource).failover == Failover::Manual,
    }
}

/// Describes, for `status` and `why`, whether the resource is on its preferred node and what prevents a failback.
/// `None` without a preference.
pub(crate) fn place_of(
    local: Local<'_>,
    placement_file: &PlacementFile,
) -> Option<PlacementStatus> {
    let prefer = local.resource.prefer?;
    let name = local.name();
    let failed = placement_file.trial(name).failed;
    let failed =
        failed.map(|why| format!("{why}; once that is fixed, on that node: twinadm up {name}"));
    let obstacle = local.read(|known| Some(known.guest.readiness.obstacles.first()?.what.clone()));
    let shown = local.read(|known| known.placement);
    let automation = local.daemon.read(|board| board.automation);
    let can_start = local.guest_shown().is_some_and(|guest| guest.can_start);
    let blockers = migration_blockers(&local.daemon.board, name);
    let mark = placement_file.mark(local.name());
    // The times of the latest automatic moves away from this node. Too many of them pause failback.
    let departures = placement_file.went(name);
    Some(placement::tell(&placement::PlacementDescription {
        names: local.names(),
        is_preferred: prefer == local.daemon.node(),
        mark: mark.as_ref(),
        automation,
        guest_fails: match local.resource.guest.is_some() && !can_start {
            true if service_of(local.resource).is_some() => Some("`status` there says why"),
            true => Some(placement::CANNOT_START),
            false => obstacle.as_deref().or(failed.as_deref()),
        },
        migration_blocker: blockers.first().map(|it| it.what.as_str()),
        went: &departures,
        is_verify_lost: is_result_lost(&local.daemon.board, local.id()),
        failback: &placement::policy_text(&placement_policy(local.daemon, local.resource)),
        shown,
        now: clock::now(),
        unix_seconds: clock::unix_millis() / 1000,
    }))
}

/// An order by hand against a preference, while it is carried out.
pub(crate) struct Choice {
    resource: String,
    /// The preferred node, which the order bypasses.
    preferred: NodeId,
    /// Whether no earlier order had chosen the same.
    is_new: bool,
    /// Nothing is recorded.
    is_dry_run: bool,
}

/// Which of the addresses that both nodes ping this node reaches.
pub(crate) fn reached(board: &Board) -> Vec<Seen> {
    let now = clock::now();
    board.read(|board| {
        let targets = board.reach.iter();
        targets.filter_map(|it| it.seen(now)).collect()
    })
}

/// The addresses that this node has reached, and reaches no more.
pub(crate) fn lost_addresses(board: &Board) -> Vec<IpAddr> {
    let seen = reached(board).into_iter();
    seen.filter(lost).map(|it| it.address).collect()
}
