//! `twinadm primary` and `secondary`: change this node's role for a resource.
//!
//! The role change itself is an order to the controller, the quorum thread, which has the voters commit a new view:
//! their agreed record of who is Primary. This file does what surrounds it. Before a demotion it stops the guest and
//! waits for NBD clients to leave. After a promotion it waits until the replication engine serves and has a lease, the
//! peer's time-limited promise not to take over. Progress is read from the board, the daemon's shared state.

use std::time::Duration;

use replicator::engine::HeldReason;
use replicator::types::Role;
use twinblk_api::{Code, ErrorReport};

use super::assumed_clean::check_assume_clean_matches;
use super::majority::check_majority;
use super::pre_promote::waive_hook;
use crate::commands::checks::{check_running, foresee, order_result};
use crate::commands::guest::halted::check_not_halted;
use crate::commands::guest::kills::name_kill;
use crate::commands::guest::stop::{GuestStopped, stop_guest};
use crate::commands::local::Local;
use crate::commands::power::cluster::check_not_stopped;
use crate::commands::resource::idle_clients::{forget_idle_clients, idle_clients, idle_passed_on};
use crate::commands::resource::suspend_io::check_not_suspended;
use crate::commands::volume::map::check_not_mapped;
use crate::commands::{Outcome, done};
use crate::quorum::handle::QuorumHandle;
use crate::report::errors;
use crate::report::progress::Progress;
use crate::state::board::ResourceBoard;
use crate::state::daemon::{Daemon, timing};
use crate::tasks::claims::Claims;
use twinblk_datapath::snapshot::NbdClient;
use twinblk_host::config::{ResourceConfig, service_of};
use twinblk_host::wait::{Deadline, Timeout, Wait};
use twinblk_net::request::Answers;
use twinblk_policy::guests::Stop;
use twinblk_quorum::controller::{Command, Done};

/// Carries out `primary`. With `skips_hook` the hook `pre-promote` is not asked.
pub(crate) fn promote(
    local: Local<'_>,
    quorum: &QuorumHandle,
    order: Command,
    skips_hook: bool,
    timeout: Option<Duration>,
    answers: &mut dyn Answers,
) -> Outcome {
    check_running(local)?;
    check_not_stopped(&local.daemon.board, || {
        format!("{} is not promoted", local.name())
    })?;
    check_assume_clean_matches(local)?;
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    if local.is_dry_run {
        let changes = foresee(local, quorum, order, timeout)?;
        if !changes {
            check_lease(local, timeout.min(Timeout::Peer.get()))?;
        }
        let asks = !skips_hook && local.daemon.read(|board| board.hooks.installed.pre_promote);
        let step = match order {
            Command::Force => "promote, by force if there is no other way",
            _ if asks => "promote, if the hook pre-promote agrees",
            _ => "promote",
        };
        return local.would_if(&[(changes, step)]);
    }
    let deadline = Deadline::after(timeout);
    let mut last_message = String::new();
    if skips_hook {
        waive_hook(local, quorum);
    }
    let outcome = quorum.order(local.resource, order, timeout, || {
        let waiting = waiting_for(local);
        if !waiting.is_empty() && waiting != last_message {
            Progress::new(answers).tell(waiting.clone());
            last_message = waiting;
        }
        // If the client has left, only its connection slot is freed: the controller goes on with the order.
        !answers.is_gone()
    });
    let ended = order_result(local, order, timeout, outcome)?;
    // The view is committed. The engine is informed, and serves within a few turns of its loop.
    let time_limit = deadline
        .left()
        .max(Timeout::Brief.get())
        .min(Timeout::Commit.get());
    let serves = local.wait_engine(time_limit, |engine| engine.role == Role::Primary);
    let (name, node) = (local.name(), local.node_name());
    match ended.already {
        true => check_lease(local, timeout)?,
        false => wait_first_lease(local, timeout),
    }
    if !serves {
        let what = format!("{name} does not serve on {node}");
        let why = format!(
            "view {} is committed, but the engine has not started to serve",
            ended.view
        );
        return Err(Code::Unconfirmed
            .error(what, why)
            .next(format!("twinadm why {name}")));
    }
    match ended.already {
        true => done(false, format!("{name} is Primary on {node} already")),
        false => {
            let (id, view) = (local.id(), ended.view);
            let missing = local
                .daemon
                .read(|board| errors::data_loss_warning(board, id));
            let text = format!("{name} is Primary on {node} in view {view}{missing}");
            done(true, text)
        }
    }
}

/// Refuses `primary` on a Primary without a lease: a guest that is started now would hang.
fn check_lease(local: Local<'_>, timeout: Duration) -> Result<(), ErrorReport> {
    if has_lease(local, timeout) {
        return Ok(());
    }
    let (name, node) = (local.name(), local.node_name());
    let what = format!("{name} is Primary on {node}, but its requests are held now");
    Err(without_lease(local.daemon, what))
}

/// Waits until a new Primary answers guests, for which its peer must have connected again and granted a lease.
/// If the peer is gone, the view leaves it out by then.
fn wait_first_lease(local: Local<'_>, timeout: Duration) {
    let suspicion = timing(local.daemon.config().quorum.timing).suspicion;
    let time_limit = (suspicion + Timeout::Brief).min(timeout);
    let waits = |held| matches!(held, Some(HeldReason::Lease | HeldReason::Peer));
    local.wait_engine(time_limit, |engine| !waits(engine.held));
}

/// Whether this Primary has a lease, or needs none, within `timeout`. An engine whose peer is gone does not notice
/// the end of its lease; the controller does.
pub(crate) fn has_lease(local: Local<'_>, timeout: Duration) -> bool {
    let id = local.id();
    let has_one = local.daemon.wait(timeout, |board| {
        let lapsed = board.controller_state(id)?.lease_lapsed;
        let held = board.shard_state(id)?.engine.held;
        (!lapsed && held != Some(HeldReason::Lease)).then_some(())
    });
    has_one.is_some()
}

/// The refusal of a command that is of no use without a lease.
pub(crate) fn without_lease(daemon: &Daemon, what: String) -> ErrorReport {
    let why = format!(
        "{} has no lease, because it cannot reach a majority of the voters",
        daemon.name()
    );
    Code::NoQuorum.error(what, why)
}

/// What stands in the way of `primary`, for the progress line; empty if nothing is known.
fn waiting_for(local: Local<'_>) -> String {
    let names = local.names();
    local.read(|known| {
        let controller = known.controller.as_ref();
        controller.map_or_else(String::new, |it| errors::waiting_for(&it.blockers, names))
    })
}

/// Carries out `secondary`: stops the guest, waits for the clients to leave, and has the controller demote this node.
/// No node is promoted automatically afterwards.
pub(crate) fn demote(
    local: Local<'_>,
    claims: &Claims,
    quorum: &QuorumHandle,
    force: bool,
    timeout: Option<Duration>,
    answers: &mut dyn Answers,
) -> Outcome {
    let mut progress = Progress::new(answers);
    check_running(local)?;
    let _suspension_guard = check_not_suspended(local, claims, force)?;
    check_majority(local, Command::Secondary)?;
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    if local.is_dry_run {
        return plan_demotion(local, quorum, Command::Secondary, force, timeout);
    }
    let (stopped, ended) = stop_guest_and_order(
        local,
        quorum,
        Command::Secondary,
        force,
        timeout,
        &mut progress,
    )?;
    local.wait_engine(Timeout::Commit, |engine| engine.role != Role::Primary);
    let (name, node) = (local.name(), local.node_name());
    let outcome = match ended.already {
        true => done(false, format!("{name} is Secondary on {node} already")),
        false => done(
            true,
            format!("{name} is Secondary on {node}, and is not promoted automatically"),
        ),
    };
    name_kill(outcome, local.resource, stopped.kill())
}

/// The steps that `secondary` and `down` share: stops the guest, waits for the clients to leave, and gives the
/// controller the `order`. The guest stays off until the returned guard is dropped. After an error it starts again, if
/// this node is still Primary.
pub(crate) fn stop_guest_and_order(
    local: Local<'_>,
    quorum: &QuorumHandle,
    order: Command,
    force: bool,
    timeout: Duration,
    progress: &mut Progress<'_>,
) -> Result<(GuestStopped, Done), ErrorReport> {
    // If other clients stay, refuse while the guest still runs, and not after it was stopped for nothing.
    if local.has_guest() {
        await_clients_gone(local, order, force, timeout)?;
    }
    let stopped = stop_guest(local, Stop::ordered(force), progress)?;
    await_clients_gone(local, order, force, timeout)?;
    let outcome = quorum.order(local.resource, order, timeout, || {
        progress.remind(|| errors::demotion_progress_line(local.resource));
        !progress.is_unheard()
    });
    Ok((stopped, order_result(local, order, timeout, outcome)?))
}

/// The dry run of `secondary` or `down`, from the step on that stops the guest.
pub(crate) fn plan_demotion(
    local: Local<'_>,
    quorum: &QuorumHandle,
    order: Command,
    force: bool,
    timeout: Duration,
) -> Outcome {
    await_clients_gone(local, order, force, timeout)?;
    if !force {
        check_not_halted(local, || local.stays_here_text())?;
    }
    let changes = foresee(local, quorum, order, timeout)?;
    let is_down = order == Command::Down;
    let demotes = changes && (!is_down || local.is_primary());
    let releases = is_down && (changes || local.snapshot().is_some());
    local.would_if(&[
        (changes && local.has_guest() && force, "kill its guest"),
        (
            changes && local.has_guest() && !force,
            "shut down its guest",
        ),
        (
            demotes,
            "demote; no node serves it until `primary`, `move` or `up`",
        ),
        (releases, "stop exporting, disconnect, detach"),
    ])
}

/// Waits a while for NBD clients to leave that the order would cut off: those of a Primary, and for `down` also
/// those that a Secondary forwards. Refuses, naming them, if they stay. The same applies to processes that will
/// connect again. A running guest does not count, since the order stops it.
pub(crate) fn await_clients_gone(
    local: Local<'_>,
    order: Command,
    force: bool,
    timeout: Duration,
) -> Result<(), ErrorReport> {
    if force {
        return Ok(());
    }
    check_not_mapped(local)?;
    let until = Deadline::after(Timeout::Thread.get().min(timeout));
    let mut wait = Wait::new(until);
    loop {
        let mut users = None;
        local.daemon.wait(until, |board| {
            users = Users::affected_by(order, local.resource, board.known(local.id()));
            users
                .as_ref()
                .is_none_or(|users| users.connected.is_empty())
                .then_some(())
        });
        let Some(users) = users else {
            return Ok(());
        };
        let stays = match users.role {
            Role::Primary => "stays Primary",
            Role::Secondary | Role::Unknown => "stays up",
        };
        let what = format!("{} {stays} on {}", local.name(), local.node_name());
        if !users.connected.is_empty() {
            let why = format!(
                "NBD clients are attached: {}",
                client_names(&users.connected)
            );
            return Err(Code::ClientsAttached.error(what, why));
        }
        // Idle clients have the volume open without a connection, and reconnect at their next request.
        let mut idle = match users.role {
            Role::Primary => idle_clients(local),
            Role::Secondary | Role::Unknown => idle_passed_on(local),
        };
        idle.retain(|client| !users.is_workload(client));
        if idle.is_empty() {
            return Ok(());
        }
        if wait.pause().is_err() {
            let why = format!("{} has it, and will connect again", client_names(&idle));
            return Err(Code::ClientsAttached
                .error(what, why)
                .next("stop that process, or use --force")
                .next(forget_idle_clients(local)));
        }
    }
}

/// Who uses a resource on this node at one moment.
struct Users {
    role: Role,
    /// The connected clients that are in the way of the order.
    connected: Vec<NbdClient>,
    /// The process of the guest that the order stops.
    guest_pid: Option<i32>,
    /// A service runs here, and has mounted the resource's block devices. Stopping it unmounts them.
    has_mounting_service: bool,
}

impl Users {
    /// `None` if `order` cuts off no client: the resource has no engine here, or it stays up as a Secondary.
    fn affected_by(
        order: Command,
        resource: &ResourceConfig,
        known: &ResourceBoard,
    ) -> Option<Self> {
        let (shard, shown) = (known.shard.as_ref()?, known.guest.shown.as_ref());
        let (role, is_down) = (shard.engine.role, order == Command::Down);
        if !is_down && role != Role::Primary {
            return None;
        }
        let has_mounts = service_of(resource).is_some_and(|service| !service.mounts.is_empty());
        let mut users = Self {
            role,
            connected: Vec::new(),
            // A guest that counts as stopped but runs was migrated here. No order stops it, so it counts as a client.
            guest_pid: shown
                .filter(|shown| shown.stopped.is_none())
                .and_then(|shown| shown.pid),
            has_mounting_service: has_mounts && shown.is_some_and(|shown| shown.here),
        };
        // A backup, which only reads, does not hold up a change of roles.
        let is_in_way =
            |client: &&NbdClient| !users.is_workload(client) && (is_down || !client.only_reads);
        users.connected = shard
            .nbd_clients
            .iter()
            .filter(is_in_way)
            .cloned()
            .collect();
        Some(users)
    }

    /// Whether `client` is the guest or service that the order stops.
    fn is_workload(&self, client: &NbdClient) -> bool {
        self.guest_pid.is_some() && client.pid == self.guest_pid
            || self.has_mounting_service && client.is_device
    }
}

pub(crate) fn client_names(clients: &[NbdClient]) -> String {
    let names = clients.iter().map(NbdClient::describe);
    // One guest may have several connections.
    let mut names: Vec<_> = names.collect();
    names.dedup();
    names.join(", ")
}
