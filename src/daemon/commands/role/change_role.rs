//! `primary` and `secondary`: change the role of this node.

use std::time::Duration;

use replicator::admin::{Code, ErrorId, ErrorReport, Response};
use replicator::engine::HeldReason;
use replicator::types::Role;

use super::assumed_clean::check_said_equal;
use super::majority::check_majority;
use super::pre_promote::waive_hook;
use crate::daemon::commands::checks::{check_running, order_result};
use crate::daemon::commands::guest::kills::name_kill;
use crate::daemon::commands::guest::stop::{has_guest, stop_guest};
use crate::daemon::commands::power::cluster::check_not_stopped;
use crate::daemon::commands::resource::idle_clients::{
    forget_idle_clients, idle_clients, idle_passed_on,
};
use crate::daemon::commands::resource::suspend_io::check_not_suspended;
use crate::daemon::commands::volume::map::check_not_mapped;
use crate::daemon::commands::{Outcome, done};
use crate::daemon::net::request::Answers;
use crate::daemon::operations::claims::Claims;
use crate::daemon::quorum::handle::QuorumHandle;
use crate::daemon::report::errors::{self, names_of};
use crate::daemon::report::progress::Voice;
use crate::daemon::state::board::Board;
use crate::daemon::state::settings::{Settings, timing};
use crate::daemon::state::shard_snapshot::NbdClient;
use twinblk_control::controller::Order;
use twinblk_control::guests::Stop;
use twinblk_host::config::ResourceConfig;
use twinblk_host::config::service_of;
use twinblk_host::wait::{Deadline, Timeout, Wait};

/// The command `primary`.
pub(crate) struct Promote<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) board: &'a Board,
    pub(crate) quorum: &'a QuorumHandle,
}

impl Promote<'_> {
    /// Carries out `primary`. With `skips_hook` the hook `pre-promote` is not asked.
    pub(crate) fn run(
        &self,
        resource: &ResourceConfig,
        order: Order,
        skips_hook: bool,
        timeout: Option<Duration>,
        answers: &mut dyn Answers,
    ) -> Outcome {
        check_running(self.settings, self.board, resource)?;
        check_not_stopped(self.board, || format!("{} is not promoted", resource.name))?;
        check_said_equal(self.settings, self.board, resource)?;
        let timeout = timeout.unwrap_or(Timeout::Cluster.get());
        let deadline = Deadline::after(timeout);
        let mut told = String::new();
        if skips_hook {
            waive_hook(self.board, self.quorum, resource);
        }
        let outcome = self.quorum.order(resource, order, timeout, || {
            let waiting = waiting_for(self.settings, self.board, resource);
            if !waiting.is_empty() && waiting != told {
                answers
                    .send(&Response::Progress {
                        message: waiting.clone(),
                    })
                    .ok();
                told = waiting;
            }
            // If the client has left, only its connection slot is freed: the controller goes on with the order.
            !answers.is_gone()
        });
        let ended = order_result(self.settings, self.board, resource, order, timeout, outcome)?;
        // The view is committed. The engine is informed, and serves within a few turns of its loop.
        let patience = deadline
            .left()
            .max(Timeout::Brief.get())
            .min(Timeout::Commit.get());
        let serves = self
            .board
            .wait_engine(resource, patience, |engine| engine.role == Role::Primary);
        let (name, node) = (&resource.name, self.settings.name());
        if !ended.already {
            wait_first_lease(self.settings, self.board, resource, timeout);
        } else if !has_lease(self.board, resource, timeout) {
            // A guest that is started now would hang.
            let what = format!("{name} is Primary on {node}, but its requests are held now");
            return Err(without_lease(self.settings, what));
        }
        if !serves {
            let what = format!("{name} does not serve on {node}");
            let why = format!(
                "view {} is committed, but the engine has not started to serve",
                ended.view
            );
            return Err(
                ErrorReport::new(Code::Unconfirmed, what, why).next(format!("twinadm why {name}"))
            );
        }
        match ended.already {
            true => done(false, format!("{name} is Primary on {node} already")),
            false => {
                let (id, view) = (resource.id(), ended.view);
                let missing = self.board.read(|board| errors::what_is_missing(board, id));
                let text = format!("{name} is Primary on {node} in view {view}{missing}");
                done(true, text)
            }
        }
    }
}

/// Waits until a new Primary answers guests, for which its peer must have connected again and granted a lease.
/// If the peer is gone, the view leaves it out by then.
fn wait_first_lease(
    settings: &Settings,
    board: &Board,
    resource: &ResourceConfig,
    timeout: Duration,
) {
    let suspicion = timing(settings.config().quorum.timing).suspicion;
    let patience = (suspicion + Timeout::Brief).min(timeout);
    let waits = |held| matches!(held, Some(HeldReason::Lease | HeldReason::Peer));
    board.wait_engine(resource, patience, |engine| !waits(engine.held));
}

/// Whether this Primary has a lease, or needs none, within `patience`. An engine whose peer is gone does not notice
/// the end of its lease; the controller does.
pub(crate) fn has_lease(board: &Board, resource: &ResourceConfig, patience: Duration) -> bool {
    let id = resource.id();
    let has_one = board.wait(patience, |board| {
        let lapsed = board.controller_state(id)?.lease_lapsed;
        let held = board.shard_state(id)?.engine.held;
        (!lapsed && held != Some(HeldReason::Lease)).then_some(())
    });
    has_one.is_some()
}

/// The refusal of a command that is of no use without a lease.
pub(crate) fn without_lease(settings: &Settings, what: String) -> ErrorReport {
    let why = format!(
        "{} has no lease, because it cannot reach a majority of the voters",
        settings.name()
    );
    ErrorReport::new(ErrorId::NoQuorum, what, why)
}

/// What stands in the way of `primary`, for the progress line; empty if nothing is known.
fn waiting_for(settings: &Settings, board: &Board, resource: &ResourceConfig) -> String {
    let names = names_of(settings, resource);
    board.read(|board| {
        let controller = board.controller_state(resource.id());
        controller.map_or_else(String::new, |it| errors::waiting_for(&it.blockers, names))
    })
}

/// The command `secondary`.
pub(crate) struct Demote<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) board: &'a Board,
    pub(crate) claims: &'a Claims,
    pub(crate) quorum: &'a QuorumHandle,
}

impl Demote<'_> {
    pub(crate) fn run(
        &self,
        resource: &ResourceConfig,
        force: bool,
        timeout: Option<Duration>,
        answers: &mut dyn Answers,
    ) -> Outcome {
        let Self {
            settings,
            board,
            claims,
            quorum,
        } = *self;
        let mut voice = Voice::new(answers);
        check_running(settings, board, resource)?;
        let _passing = check_not_suspended(settings, board, claims, resource, force)?;
        check_majority(settings, board, resource, Order::Secondary)?;
        // Dropped at the end of this function: if the order failed, the guest then starts again.
        let timeout = timeout.unwrap_or(Timeout::Cluster.get());
        tools_leave(settings, board, resource, Order::Secondary, force, timeout)?;
        let stopped = stop_guest(settings, board, resource, Stop::ordered(force), &mut voice)?;
        clients_leave(settings, board, resource, Order::Secondary, force, timeout)?;
        let outcome = quorum.order(resource, Order::Secondary, timeout, || {
            voice.remind(|| errors::waits_for_demotion(resource));
            !voice.is_unheard()
        });
        let ended = order_result(
            settings,
            board,
            resource,
            Order::Secondary,
            timeout,
            outcome,
        )?;
        board.wait_engine(resource, Timeout::Commit, |engine| {
            engine.role != Role::Primary
        });
        let (name, node) = (&resource.name, settings.name());
        let outcome = match ended.already {
            true => done(false, format!("{name} is Secondary on {node} already")),
            false => done(
                true,
                format!("{name} is Secondary on {node}, and is not promoted automatically"),
            ),
        };
        name_kill(outcome, resource, stopped.kill())
    }
}

/// Waits for clients other than the guest to leave, before the guest is stopped. If they stay, the order is
/// refused while the guest still runs, and not after it was stopped for nothing.
pub(crate) fn tools_leave(
    settings: &Settings,
    board: &Board,
    resource: &ResourceConfig,
    order: Order,
    force: bool,
    timeout: Duration,
) -> Result<(), ErrorReport> {
    let id = resource.id();
    match board.read(|board| has_guest(board, id)) {
        true => clients_leave(settings, board, resource, order, force, timeout),
        false => Ok(()),
    }
}

/// Waits a while for NBD clients to leave that the order would cut off: those of a Primary, and for `down` also
/// those that a Secondary forwards. Refuses, naming them, if they stay. The same applies to processes that will
/// connect again. A running guest does not count, since the order stops it.
pub(crate) fn clients_leave(
    settings: &Settings,
    board: &Board,
    resource: &ResourceConfig,
    order: Order,
    force: bool,
    timeout: Duration,
) -> Result<(), ErrorReport> {
    if force {
        return Ok(());
    }
    check_not_mapped(settings, board, resource)?;
    let until = Deadline::after(Timeout::Thread.get().min(timeout));
    let mut wait = Wait::new(until);
    let (mut clients, mut role) = (Vec::new(), Role::Primary);
    let (mut counts, mut guest) = (false, None);
    let has_mounts = service_of(resource).is_some_and(|it| !it.mounts.is_empty());
    let mut has_service = false;
    let idle = loop {
        let left = board.wait(until, |board| {
            let known = board.resources.get(&resource.id());
            let shard = board.shard_state(resource.id());
            let shard = shard.filter(|it| order == Order::Down || it.engine.role == Role::Primary);
            counts = shard.is_some();
            role = shard.map_or(role, |it| it.engine.role);
            clients = shard.map_or_else(Vec::new, |it| it.nbd_clients.to_vec());
            // A guest that counts as stopped but runs was migrated here: no order stops it, so it counts as a
            // client.
            let shown = known.and_then(|it| it.guest.shown.as_ref());
            guest = shown
                .filter(|it| it.stopped.is_none())
                .and_then(|it| it.pid);
            clients.retain(|it| guest.is_none() || it.pid != guest);
            has_service = has_mounts && shown.is_some_and(|it| it.here);
            clients.retain(|it| !(has_service && it.is_device));
            // A backup does not hold up a change of roles.
            clients.retain(|it| order == Order::Down || !it.only_reads);
            clients.is_empty().then_some(())
        });
        if left.is_none() {
            break Vec::new();
        }
        let mut idle = match role {
            _ if !counts => Vec::new(),
            Role::Primary => idle_clients(settings, board, resource),
            Role::Secondary | Role::Unknown => idle_passed_on(settings, board, resource),
        };
        idle.retain(|it| guest.is_none() || it.pid != guest);
        idle.retain(|it| !(has_service && it.is_device));
        if idle.is_empty() {
            return Ok(());
        }
        if wait.pause().is_err() {
            break idle;
        }
    };
    let stays = match role {
        Role::Primary => "stays Primary",
        Role::Secondary | Role::Unknown => "stays up",
    };
    let what = format!("{} {stays} on {}", resource.name, settings.name());
    if !idle.is_empty() {
        let why = format!("{} has it, and will connect again", client_names(&idle));
        return Err(ErrorReport::new(ErrorId::ClientsAttached, what, why)
            .next("stop that process, or use --force")
            .next(forget_idle_clients(settings, resource)));
    }
    let why = format!("NBD clients are attached: {}", client_names(&clients));
    Err(ErrorReport::new(ErrorId::ClientsAttached, what, why))
}

pub(crate) fn client_names(clients: &[NbdClient]) -> String {
    let names = clients.iter().map(NbdClient::describe);
    // One guest may have several connections.
    let mut names: Vec<_> = names.collect();
    names.dedup();
    names.join(", ")
}
