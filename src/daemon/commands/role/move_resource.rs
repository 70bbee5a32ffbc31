//! `twinadm move RES NODE`: the planned change of the Primary. `node drain` and automatic placement use the same
//! `Mover`.
//!
//! The command may be given on any node, and is passed on, once, to the current Primary. That node
//! 1. runs every check that can refuse while the workload (guest or service) still runs (`prepare`),
//! 2. migrates the guest live, or stops the workload and sends its definition, UEFI variables and TPM state to the
//!    peer,
//! 3. has the controller (the quorum thread) step down, so that the voters commit a view, their agreed record, that
//!    names the peer as Primary (`hand_over`),
//! 4. waits until the peer serves and the workload runs there.
//!
//! State is read from the board, the daemon's shared state. A peer's claim is what its last heartbeat (beacon) says
//! about a resource.
//!
//! `Stop` says how the workload leaves this host: `Migrates` is a live migration, `Asked` follows the setting
//! `on-demote`, `Graceful` does the same but never kills, and `KeptOff` only keeps a guest that is off from starting. A
//! resource is *held* if an operator has demoted it, so that no node serves it.

#[cfg(test)]
mod tests;

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{NodeId, ResourceId, Role};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, Reply, Request, Verb};

use super::assumed_clean::check_compared;
use super::catch_up::{Throttle, let_peer_catch_up};
use super::change_role::client_names;
use super::move_plan::guest_plan;
use crate::commands::checks::{
    ask_controller, check_running, find_node, find_resource, foresee, order_result,
};
use crate::commands::guest::arrival::{await_guest, await_guests_on_peer};
use crate::commands::guest::halted::check_not_halted;
use crate::commands::guest::kills::{KillWatch, name_kill};
use crate::commands::guest::migrate::{await_old_process, migrate, migrate_or_stop};
use crate::commands::guest::probe::notice_start;
use crate::commands::guest::readiness::check_nothing_stays_behind;
use crate::commands::guest::state::Transfer;
use crate::commands::guest::stop::{had_guest, stop_guest};
use crate::commands::guest::stranded::check_stranded_guests;
use crate::commands::local::Local;
use crate::commands::power::Power;
use crate::commands::power::cluster::check_not_stopped;
use crate::commands::query::why::controller_silent;
use crate::commands::resource::idle_clients::idle_clients;
use crate::commands::resource::suspend_io::{SuspensionGuard, check_not_suspended_after_snapshot};
use crate::commands::resource::up_down::held_by;
use crate::commands::role::destination::Destination;
use crate::commands::volume::map::check_not_mapped;
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::quorum::handle::QuorumHandle;
use crate::report::errors;
use crate::report::errors::guest_fault;
use crate::report::progress::Progress;
use crate::state::board::{Board, BoardState};
use crate::state::daemon::{Daemon, timing};
use crate::state::guest_moves::GuestMoves;
use crate::state::guest_rules::Departure;
use crate::state::placement::PlacementFile;
use crate::state::replicas;
use crate::state::shards::Shards;
use crate::state::workload_handle::WorkloadRequest;
use crate::tasks::claims::Claims;
use crate::tasks::guest_pause::forwarded::ForwardedPause;
use crate::tasks::undo::wait_until_thawed;
use twinblk_host::config::{GuestConfig, ResourceConfig, Workloads, service_of};
use twinblk_host::wait::Timeout;
use twinblk_net::request::Asker;
use twinblk_policy::guests::Stop;
use twinblk_policy::reception::{Load, Reason};
use twinblk_quorum::controller::{Blocker, Command, Done, Input, OrderRefusal, PeerClaim};

/// The steps before the Primary steps down get at least the command's timeout divided by this. The later steps are
/// bounded by the cluster's own deadlines.
const LEAVE_SHARE: u32 = 2;

/// The result of a handover that the voters have committed. `ended` has the number of the new view.
pub(crate) struct HandedOver {
    pub(crate) ended: Done,
    /// A verify has found that the two copies differ.
    differs: bool,
}

/// Hands resources to the peer, for `move`, `node drain` and automatic placement.
pub(crate) struct Mover {
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) claims: Arc<Claims>,
    pub(crate) moves: Arc<GuestMoves>,
    pub(crate) quorum: Arc<QuorumHandle>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) peers: Arc<PeerClient>,
    pub(crate) placement_file: Arc<PlacementFile>,
}

/// A move that has passed its checks, and has not touched the workload yet. `transfer` sends the guest's definition and
/// firmware state. While it lives, `_throttle` makes a lagging peer catch up, and `_suspension_guard` blocks
/// `suspend-io`.
pub(crate) struct Prepared<'a> {
    destination: Destination<'a>,
    transfer: Option<Transfer<'a>>,
    load: Load,
    /// What remains of the command's timeout.
    timeout: Duration,
    /// The guest was off and not about to start, so nothing was checked for it.
    was_off: bool,
    _throttle: Option<Throttle<'a>>,
    _suspension_guard: SuspensionGuard<'a>,
}

impl Mover {
    pub(crate) fn local<'a>(&'a self, resource: &'a ResourceConfig) -> Local<'a> {
        Local::new(&self.daemon, resource)
    }

    /// Detects a guest that was started or stopped outside twinblk, and tells the peer. A command calls this before it
    /// chooses how to stop the guest.
    pub(crate) fn notice_start(&self, resource: &ResourceConfig, progress: &mut Progress<'_>) {
        notice_start(self.power(), resource, progress);
    }

    pub(crate) fn power(&self) -> Power<'_> {
        Power {
            daemon: &self.daemon,
            peers: &self.peers,
        }
    }

    /// Moves the resource, and waits until its guest runs on the other node. `stop`: what happens to the guest here.
    pub(crate) fn move_resource(
        &self,
        stop: Stop,
        resource: &ResourceConfig,
        to: &str,
        timeout: Option<Duration>,
        progress: &mut Progress<'_>,
    ) -> Outcome {
        if !self.is_move_needed(resource, to)? {
            return done(
                false,
                format!("{} is Primary on {to} already", resource.name),
            );
        }
        let awaited = await_guest(&self.daemon, &self.moves, stop, resource);
        let watch = KillWatch::begin(&self.daemon.board, resource);
        let mut outcome =
            self.move_volume(Reason::Move, stop, resource, timeout, progress, || Ok(()));
        let kill = watch.kill();
        if let (Ok(Reply::Done { changed: true, .. }), Some(guest)) = (&outcome, &resource.guest) {
            let all = self.daemon.resources().all();
            let partners = Workloads::of(all.iter().map(|it| &**it)).partners(&guest.domain);
            // Partners are the workloads that `apart-from` keeps off this one's host. Record that an operator has moved
            // it, so that automatic separation does not undo the move.
            let departure = (!partners.is_empty()).then_some(Departure::ByHand);
            self.moves.set_departure(&self.daemon, resource, departure);
        }
        if let (Ok(Reply::Done { changed, message }), Some(awaited)) = (&mut outcome, awaited)
            && *changed
        {
            let domain = awaited.domain().to_owned();
            let mut absent = await_guests_on_peer(self, vec![awaited], progress);
            if let Some(not_running) = absent.not_running.pop() {
                return name_kill(Err(not_running.report), resource, kill);
            }
            *message += &match absent.stopped {
                0 => format!("; {domain} runs there"),
                _ => format!(
                    "; {domain} does not run there: it was switched off or stopped meanwhile"
                ),
            };
        }
        name_kill(outcome, resource, kill)
    }

    /// Whether this node has to hand the resource over for a move to the node `to`.
    pub(super) fn is_move_needed(
        &self,
        resource: &ResourceConfig,
        to: &str,
    ) -> Result<bool, ErrorReport> {
        check_not_stopped(&self.daemon.board, || {
            format!("{} was not moved to {to}", resource.name)
        })?;
        if successor(&self.daemon, to)? != self.daemon.node() {
            return Ok(true);
        }
        // This node is the target: either it serves by now, or no node does.
        match current_primary(self.local(resource)) == Some(self.daemon.node()) {
            true => Ok(false),
            false => Err(no_primary_error(&self.daemon, resource, to)),
        }
    }

    /// Like [`Self::move_resource`], but does not check that the guest runs on the other node. `final_check` may refuse
    /// once the guest has stopped.
    pub(crate) fn move_volume(
        &self,
        reason: Reason,
        stop: Stop,
        resource: &ResourceConfig,
        timeout: Option<Duration>,
        progress: &mut Progress<'_>,
        final_check: impl FnOnce() -> Result<(), ErrorReport>,
    ) -> Outcome {
        let local = self.local(resource);
        let clients = clients_left_behind(local);
        let guest = guest_left_off(local, stop);
        let to = self.daemon.peer_name();
        let mut outcome =
            self.move_stopping(reason, stop, resource, timeout, progress, final_check);
        if let Ok(Reply::Done { changed, message }) = &mut outcome
            && *changed
        {
            if let Some(clients) = clients {
                *message += &format!(
                    "; {clients} was not moved, and has no disk until it connects to {to}"
                );
            }
            if let Some(guest) = &guest {
                *message += &manual_start_advice(slice::from_ref(guest), to);
            }
        }
        if let (Err(report), Some(guest)) = (&mut outcome, &guest)
            && !local.has_guest()
        {
            // It was shut down for the move, and is not started here again either.
            let node = match current_primary(local) == Some(self.daemon.node()) {
                true => self.daemon.name(),
                false => to,
            };
            report.why += &manual_start_advice(slice::from_ref(guest), node);
        }
        outcome
    }

    /// Runs every check that can refuse a move while the workload still runs.
    pub(crate) fn prepare<'a>(
        &'a self,
        reason: Reason,
        stop: Stop,
        resource: &'a ResourceConfig,
        timeout: Option<Duration>,
        progress: &mut Progress<'_>,
    ) -> Result<Prepared<'a>, ErrorReport> {
        let local = self.local(resource);
        let mut checked = self.check(local, reason, stop, timeout, progress)?;
        let command = format!("twinadm move {} {}", resource.name, local.peer_name());
        let begun = clock::now();
        let throttle = let_peer_catch_up(local, &self.shards, &command, checked.timeout)?;
        checked.timeout = checked.timeout.saturating_sub(clock::now().since(begun));
        checked.destination.ask_hook(checked.load, progress)?;
        send_state(checked.transfer.as_ref(), stop, progress)?;
        checked.destination.assess(checked.load, progress)?;
        Ok(Prepared {
            _throttle: throttle,
            ..checked
        })
    }

    /// Like [`Self::prepare`], for a plan: it throttles no guest and runs no hook, and asks the controller instead.
    /// Returns whether the resource would move, which it does not if the peer serves it already.
    pub(super) fn check_move(
        &self,
        local: Local<'_>,
        reason: Reason,
        stop: Stop,
        timeout: Option<Duration>,
        progress: &mut Progress<'_>,
    ) -> Result<bool, ErrorReport> {
        // The other fields are dropped at once, so that a plan keeps no snapshot from beginning.
        let Prepared {
            mut destination,
            transfer,
            load,
            timeout,
            ..
        } = self.check(local, reason, stop, timeout, progress)?;
        send_state(
            transfer.filter(|_| !local.is_dry_run).as_ref(),
            stop,
            progress,
        )?;
        destination.assess(load, progress)?;
        foresee(local, &self.quorum, Command::Move, timeout)
    }

    /// The checks of a move that need nothing of the peer but its status.
    fn check<'a>(
        &'a self,
        local: Local<'a>,
        reason: Reason,
        stop: Stop,
        timeout: Option<Duration>,
        progress: &mut Progress<'_>,
    ) -> Result<Prepared<'a>, ErrorReport> {
        let (daemon, board, peers) = (&*self.daemon, &self.daemon.board, &*self.peers);
        let resource = local.resource;
        let (id, name, to) = (resource.id(), &resource.name, daemon.peer_name());
        let refused = || format!("{name} was not moved to {to}");
        check_not_stopped(board, refused)?;
        check_running(local)?;
        check_not_mapped(local)?;
        check_not_halted(local, refused)?;
        check_stranded_guests(local, refused)?;
        // A drain or a live evacuation must not switch guests to a copy that a verify found to differ. After this
        // refusal, a host that shuts down restarts the guest on the peer, as a failover would.
        if reason == Reason::Drain || reason == Reason::Evacuation && stop == Stop::Migrates {
            super::differing_copy::check_copies_agree(local)?;
        }
        let mut destination = Destination::new(self, reason, resource);
        // Before the waits, so that a drain of the peer during them is noticed.
        destination.check(Load::Volume)?;
        let suspension_guard = check_not_suspended_after_snapshot(local, &self.claims, progress)?;
        wait_until_thawed(daemon, name)?;
        await_old_process(local, peers, progress);
        let timeout = timeout.unwrap_or(Timeout::Commit.get());
        check_movable(local, &self.quorum, timeout)?;
        let (runs, was_off) = board.read(|board| {
            let guest = &board.known(id).guest;
            let stays_off =
                board.power.stays_off(name) || guest.shown.iter().any(|shown| shown.off_by_hand);
            (had_guest(board, id), stays_off && !guest.is_wanted())
        });
        let load = match stop {
            _ if !runs => Load::Volume,
            Stop::Migrates => Load::Live,
            _ => Load::Restart,
        };
        if runs {
            destination.check(load)?;
        }
        check_compared(local)?;
        check_nothing_stays_behind(local, reason)?;
        // The guest is off here because its newest data is in a file on the peer, such as an overlay. Send no
        // definition then: the peer's own names that file, and must not be overwritten.
        let is_newer_there = self.placement_file.newer_there().place(name).is_some()
            && local.guest_shown().is_none_or(|shown| !shown.here);
        let transfer = Transfer::of(daemon, peers, resource).filter(|_| !is_newer_there);
        Ok(Prepared {
            destination,
            transfer,
            load,
            timeout,
            was_off,
            _throttle: None,
            _suspension_guard: suspension_guard,
        })
    }

    /// Stops or migrates the guest as `stop` says, and moves the volume. `final_check` may refuse just before the
    /// handover, when the guest has stopped. A guest that migrates cannot come back, so in that case it is called
    /// before the migration.
    pub(crate) fn move_stopping(
        &self,
        reason: Reason,
        stop: Stop,
        resource: &ResourceConfig,
        timeout: Option<Duration>,
        progress: &mut Progress<'_>,
        final_check: impl FnOnce() -> Result<(), ErrorReport>,
    ) -> Outcome {
        let mut prepared = self.prepare(reason, stop, resource, timeout, progress)?;
        let (local, name, timeout) = (self.local(resource), &resource.name, prepared.timeout);
        // Stopping the guest may take a minute, and the peer may be drained meanwhile.
        let final_check = || {
            prepared
                .destination
                .check(Load::Volume)
                .and_then(|()| final_check())
        };
        let refused = || format!("{name} was not moved to {}", self.daemon.peer_name());
        // A *forwarded* guest runs on the peer, and reaches its volume through this node. If it could not survive the
        // gap, the peer keeps it paused until this value is dropped.
        let mut forwarded = ForwardedPause::new(&self.daemon);
        forwarded.on_peer(&self.peers, Some(name), &refused(), progress)?;
        // The guest may have powered off during these checks. It then moves without a migration, but is never killed.
        let stop = match stop {
            Stop::Migrates => migrate_or_stop(local, Stop::Graceful),
            stop => stop,
        };
        // A drain and an evacuation have shown the plan of all guests at their beginning.
        if reason == Reason::Move
            && local.is_primary()
            && let Some(plan) = guest_plan(local, stop)
        {
            progress.tell(plan.to_string());
        }
        if stop == Stop::Migrates {
            return migrate(self, resource, timeout, progress, final_check);
        }
        // A guest that was off was not checked. If somebody has started it meanwhile, `KeptOff` refuses the move
        // instead of stopping it.
        let request = match prepared.was_off {
            true => Stop::KeptOff,
            false => stop,
        };
        // Dropped at the end of this function: if the order failed, the guest then starts again.
        let _stopped = stop_guest(local, request, progress)?;
        // Send the state again, since the guest may have changed its UEFI variables or TPM while it shut down.
        send_state(prepared.transfer.as_ref(), stop, progress)?;
        final_check()?;
        let handed = hand_over(self, local, timeout, progress)?;
        await_successor_serving(local, &handed)
    }
}

fn send_state(
    transfer: Option<&Transfer<'_>>,
    stop: Stop,
    progress: &mut Progress<'_>,
) -> Result<(), ErrorReport> {
    transfer.map_or(Ok(()), |transfer| transfer.before_move(stop, progress))
}

/// Turns a move of a held resource into `primary` on the node it goes to: an operator demoted the Primary, so
/// there is none to move from.
pub(crate) fn as_promotion(daemon: &Daemon, request: Request, asker: Asker) -> Request {
    let Verb::Move { resource, to, .. } = &request.verb else {
        return request;
    };
    let here = request.node.as_deref().is_none_or(|it| it == daemon.name());
    let known = daemon.resources().named(resource);
    let held = known.is_some_and(|it| held_by(&daemon.board, &it).is_some());
    let possible = daemon.config().node_id(to).is_some_and(NodeId::is_data);
    // A request is passed on only once.
    let reachable = asker.relayed_by.is_none() || to == daemon.name();
    if !(here && held && possible && reachable) {
        return request;
    }
    Request {
        node: Some(to.clone()),
        verb: Verb::Primary {
            resource: resource.clone(),
            force: false,
            yes_lose: None,
        },
        ..request
    }
}

/// The node that has to carry out this move, if it is the other one. `None` if this node answers.
pub(crate) fn node_to_forward_move_to(
    daemon: &Daemon,
    name: &str,
    to: &str,
    passed_on: bool,
) -> Result<Option<NodeId>, ErrorReport> {
    let successor = successor(daemon, to)?;
    // The move is carried out by the node that gives the resource up, the peer of its target.
    let mover = successor.peer();
    if mover == daemon.node() {
        return Ok(None);
    }
    if !daemon.node().is_data() {
        return Ok(Some(mover));
    }
    let resource = &*find_resource(daemon, name)?;
    check_not_stopped(&daemon.board, || {
        format!("{} was not moved to {to}", resource.name)
    })?;
    if passed_on {
        return Ok(None);
    }
    match current_primary(Local::new(daemon, resource)) {
        Some(serves) => Ok((serves == mover).then_some(mover)),
        None => Err(no_primary_error(daemon, resource, to)),
    }
}

/// The node that serves, as far as this one knows. Waits a moment, since the news of a beacon may not be on the
/// board yet.
fn current_primary(local: Local<'_>) -> Option<NodeId> {
    let primary = |board: &BoardState| primary_now(local.daemon, board, local.id());
    local.daemon.wait(Timeout::Brief.get() / 4, primary)
}

pub(crate) fn primary_now(daemon: &Daemon, board: &BoardState, id: ResourceId) -> Option<NodeId> {
    let shard = board.shard_state(id);
    if shard.is_some_and(|shard| shard.engine.role == Role::Primary) {
        return Some(daemon.node());
    }
    let claim = board.controller_state(id)?.peer?;
    claim.active.then(|| daemon.peer())
}

/// Finds the data node named `to`.
fn successor(daemon: &Daemon, to: &str) -> Result<NodeId, ErrorReport> {
    match find_node(daemon, to)? {
        node if node.is_data() => Ok(node),
        _ => {
            let what = format!("{to} cannot be Primary");
            let why = "it is the arbitrator: it votes and holds no data";
            let report = Code::ArbitratorHoldsNoData.error(what, why);
            Err(report.next("name a data node"))
        }
    }
}

pub(crate) fn peer_claim(board: &Board, resource: &ResourceConfig) -> Option<PeerClaim> {
    let id = resource.id();
    board.read(|board| board.controller_state(id)?.peer)
}

fn no_primary_error(daemon: &Daemon, resource: &ResourceConfig, to: &str) -> ErrorReport {
    let name = &resource.name;
    let what = format!("{name} was not moved to {to}");
    let (one, other) = (NodeId::A, NodeId::B);
    let why = format!(
        "neither {} nor {} is Primary now, as far as {} knows",
        daemon.node_name(one),
        daemon.node_name(other),
        daemon.name()
    );
    let report = Code::NobodyServes.error(what, why);
    report
        .next(format!("twinadm why {name} {to}"))
        .next(format!(
            "on the node that should serve it: twinadm primary {name}"
        ))
}

/// Refuses a move that cannot succeed, before the guest is stopped for it.
fn check_movable(
    local: Local<'_>,
    quorum: &QuorumHandle,
    timeout: Duration,
) -> Result<(), ErrorReport> {
    local.check_peer_disk(&local.stays_here_text())?;
    if local.resource.guest.is_none() {
        return Ok(());
    }
    // A peer that the view leaves out only for a moment is waited for while the guest still runs.
    if !local.is_dry_run {
        quorum.tell(Input::PeerNeeded(local.id()));
    }
    let time_limit = (Timeout::Peer + Timeout::Peer).min(timeout / LEAVE_SHARE);
    local.daemon.wait(time_limit, |board| {
        let controller = board.controller_state(local.id());
        let blocker = controller.and_then(|controller| controller.move_blocker);
        let returns = matches!(blocker, Some(Blocker::PeerNotInSync { returns: true, .. }));
        (!returns).then_some(())
    });
    let Some(why) = ask_controller(local.daemon, quorum, local.id())? else {
        return Err(controller_silent(local.daemon));
    };
    let is_lasting = |blocker: &Blocker| !blocker.may_clear_by_waiting();
    if why.active.is_none() {
        return Ok(());
    }
    if !why.move_blockers.iter().any(is_lasting) {
        return check_all_mirrored(local);
    }
    let refusal = OrderRefusal::Blocked {
        blockers: why.move_blockers,
        waited: Duration::ZERO,
    };
    Err(errors::refusal_report(
        &refusal,
        Command::Move,
        local.names(),
    ))
}

/// Refuses to move a guest if the other host lacks data that it wrote last.
fn check_all_mirrored(local: Local<'_>) -> Result<(), ErrorReport> {
    let (runs, left_out) = local.daemon.read(|board| {
        // `left_out` is set if the guest has written to a file outside the volume, such as a snapshot's overlay.
        let left_out = board.known(local.id()).guest.left_out();
        (had_guest(board, local.id()), left_out.cloned())
    });
    let (Some(guest), Some(fault)) = (local.guest(), left_out) else {
        return Ok(());
    };
    let (name, domain) = (local.name(), &guest.domain);
    let (here, there) = (local.node_name(), local.peer_name());
    let what =
        format!("{name} stays on {here}: {there} does not have everything that {domain} wrote");
    let domain = quoted(domain);
    let disk = quoted(fault.bypassing_disk().unwrap_or("DISK"));
    let mut merge = format!("virsh blockcommit {domain} {disk} --active --pivot");
    if !runs {
        merge = format!("start {domain} by `virsh start`, then: {merge}");
    }
    let give_up = format!(
        "or give that data up: twinadm stop {name}, then: twinadm guest bind {domain} {disk} --into {name}; \
    then: twinadm start {name}"
    );
    Err(Code::GuestStays
        .error(what, guest_fault(&fault))
        .next(format!("bring its data back into the volume: {merge}"))
        .next(give_up))
}

/// Has a guest that could not be started here checked again, because the other node asks about its resource.
pub(crate) fn recheck_guest(daemon: &Daemon, name: &str) {
    let Some(id) = daemon.resources().named(name).map(|it| it.id()) else {
        return;
    };
    let cannot_start = daemon.read(|board| {
        let shown = board.guest(id);
        shown.is_some_and(|shown| !shown.can_start && !shown.here && shown.shortage.is_none())
    });
    if cannot_start {
        daemon.workloads().send(id, WorkloadRequest::Recheck);
    }
}

/// The guest that runs here and is stopped for a move, if nothing starts it on the other node (`on-failover =
/// "leave"`).
pub(crate) fn guest_left_off(local: Local<'_>, stop: Stop) -> Option<GuestConfig> {
    let is_left_off = |guest: &&GuestConfig| {
        !guest.start_on_failover && stop != Stop::Migrates && local.has_guest()
    };
    local.guest().filter(is_left_off).cloned()
}

/// Names the NBD clients that lose the volume by a move, connected or not. Not among them are clients that the
/// peer forwards, and the guest of `[guest]`, which is started on the other node.
pub(crate) fn clients_left_behind(local: Local<'_>) -> Option<String> {
    let (mut clients, guest) = local.read(|known| {
        let guest = known.guest.shown.as_ref().and_then(|shown| shown.pid);
        Some((known.shard.as_ref()?.nbd_clients.to_vec(), guest))
    })?;
    clients.extend(idle_clients(local));
    clients.retain(|it| !it.forwarded && (guest.is_none() || it.pid != guest));
    clients.retain(|it| !(guest.is_some() && service_of(local.resource).is_some() && it.is_device));
    (!clients.is_empty()).then(|| client_names(&clients))
}

/// Has the other node take the resource, whose guest does not run here.
pub(crate) fn hand_over(
    mover: &Mover,
    local: Local<'_>,
    timeout: Duration,
    progress: &mut Progress<'_>,
) -> Result<HandedOver, ErrorReport> {
    let (name, to) = (local.name(), local.peer_name());
    // Read these while still Primary: whether a verify found differences, and whether the guest has run here.
    let (differs, ran) = local.read(|known| (replicas::differs(known), known.guest.ran));
    // Once the Primary has stepped down, it waits for its successor or for its own return. That time is added
    // to the order's.
    let after = timing(local.daemon.config().quorum.timing).grant * 3;
    let before = timeout.saturating_sub(after).max(timeout / LEAVE_SHARE);
    let mut order = mover
        .quorum
        .begin_order(local.resource, Command::Move, before);
    order.prolong(after);
    // The wait is bounded, and goes on even if the client is gone: the order is still being carried out, and
    // until it ends the guest must stay stopped.
    let outcome = mover.quorum.end_order(order, || {
        progress.remind(|| format!("{name}: waiting until {to} serves it"));
        true
    });
    let ended = order_result(local, Command::Move, timeout, outcome)?;
    mover.moves.note_left(local.resource, ran);
    Ok(HandedOver { ended, differs })
}

/// Waits until the other node serves what it was handed.
pub(crate) fn await_successor_serving(local: Local<'_>, handed: &HandedOver) -> Outcome {
    let (name, to) = (local.name(), local.peer_name());
    let HandedOver { ended, differs } = handed;
    let (from, view) = (local.node_name(), ended.view);
    if ended.already {
        return done(false, format!("{name} is Primary on {to} already"));
    }
    let serves = local.wait_engine(Timeout::Brief, |engine| engine.peer_role == Role::Primary)
        || peer_claim(&local.daemon.board, local.resource).is_some_and(|claim| claim.active);
    // Operators move a resource to choose the other copy. One who did not intend that should know.
    let other = match differs {
        true if replicas::is_result_lost(&local.daemon.board, local.id()) => {
            format!("; the two copies may differ, and guests now use that of {to}")
        }
        true => format!("; the two copies differ, and guests now use that of {to}"),
        false => String::new(),
    };
    match serves {
        true => done(
            true,
            format!("{name} moved from {from} to {to} in view {view}{other}"),
        ),
        false => {
            let what = format!("{name} left {from}, but {to} does not serve it yet");
            let why =
                format!("view {view} names {to} Primary, but {to} has not reported that it serves");
            let report = Code::Unconfirmed.error(what, why);
            Err(report.next(format!("twinadm status {name} --node {to}")))
        }
    }
}

/// The end of a message about a move: that these guests were shut down for it, and are off. Their volumes are served on
/// `node`.
pub(crate) fn manual_start_advice(guests: &[GuestConfig], node: &str) -> String {
    let names: Vec<_> = guests.iter().map(|it| it.domain.as_str()).collect();
    let steps: Vec<_> = guests.iter().map(GuestConfig::start_command).collect();
    format!(
        "; off now, since `on-failover` starts no guest: {}; on {node}: {}",
        names.join(", "),
        steps.join("; ")
    )
}
