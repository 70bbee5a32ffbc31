//! Brings resources up and down: for `twinadm up` and `down`, at the daemon's start, and at its orderly stop.
//!
//! Going up adds the resource to a shard (the event loop thread that runs its replication engine and NBD socket),
//! attaches its disks, and then gives the order `Up` to the controller, the quorum thread that decides who is Primary.
//! Going down does the reverse, after the guest and other clients have left. An orderly stop calls `hand_over_all`,
//! `quiesce_all` and `remove_all`.
//!
//! Both threads publish their state on the board, the daemon's shared state, where these functions wait for each step.
//! A `Claim` is a per-resource lock against concurrent ups and downs. The view is the voters' agreed record of the
//! Primary and the in-sync replicas. A hold is a flag in the view, set when an operator demotes the Primary, that
//! forbids automatic promotion.

use std::sync::Arc;
use std::time::Duration;

use replicator::engine::{AdminRequest, AttachError, Equality, Input, ResyncOrder};
use replicator::io::{OpenError, clock};
use replicator::types::{
    AheadTerms, DiskState, Instant, NodeId, QuiesceId, ReplicationProtocol, ResourceId, Role,
};
use twinblk_api::{Code, ErrorReport};

use super::deleted_disk::check_copy_outlasts_close;
use super::final_flush::await_flushes;
use super::idle_clients::idle_clients;
use super::suspend_io::check_not_suspended;
use crate::commands::checks::{check_running, foresee, no_such_resource, order_result};
use crate::commands::disk::attach::{
    check_peer_does_not_need_disk, is_only_one_in_sync, lacks_connection, lacks_disk,
    reattach_and_reconnect,
};
use crate::commands::disk::former_paths;
use crate::commands::guest::kills::name_kill;
use crate::commands::guest::stop::has_guest;
use crate::commands::local::Local;
use crate::commands::resync::control::resyncs_need_scheduling;
use crate::commands::role::change_role::{plan_demotion, stop_guest_and_order};
use crate::commands::role::majority::check_majority;
use crate::commands::snapshot::lock;
use crate::commands::{Outcome, done};
use crate::quorum::handle::QuorumHandle;
use crate::report::errors;
use crate::report::progress::{Progress, WORTH_TELLING};
use crate::state::board::{Board, BoardState, Presence};
use crate::state::daemon::Daemon;
use crate::state::replicas;
use crate::state::shards::Shards;
use crate::tasks;
use crate::tasks::claims::Claims;
use twinblk_datapath::api::{AttachSetup, ResourceSetup, ShardCommand, StampFile};
use twinblk_datapath::snapshot::{AttachFailure, NbdClient};
use twinblk_host::config::{
    OnNoQuorum, ResourceConfig, ResyncConfig, ResyncSnapshot, VolumeConfig, served_vhost_socket,
};
use twinblk_host::disk_owner::{neighbours, superblock_in};
use twinblk_host::wait::{Timeout, Wait, fixed};
use twinblk_net::request::Answers;
use twinblk_quorum::controller::{Command, OrderRefusal};

/// How long an orderly stop waits for the peer to take a resource over.
fn hand_over_timeout(board: &BoardState, resource: ResourceId) -> Duration {
    let is_held_off = board
        .controller_state(resource)
        .is_some_and(|controller| controller.hold_off.is_some());
    match is_held_off || board.hooks.peer_may_have_pre_promote() {
        // The peer must first rejoin the in-sync replicas, or run its hook `pre-promote`. The wait is worth it: without
        // an arbitrator, the peer cannot take over once this daemon is gone.
        true => fixed::PRE_PROMOTE_HOOK + Timeout::Peer,
        false => Timeout::Brief.get(),
    }
}

/// Longest path of a Unix socket in bytes, without the terminating zero (unix(7)).
const SOCKET_PATH_MAX: usize = 107;

/// The exclusive right to bring one resource up or down.
pub(crate) struct Claim<'a> {
    claims: &'a Claims,
    resource: ResourceId,
}

impl<'a> Claim<'a> {
    /// Takes the claim, waiting at most `timeout` while another order has it. Refuses if `adjust` has changed or
    /// removed the resource since it was looked up.
    pub(crate) fn take(
        daemon: &Daemon,
        claims: &'a Claims,
        resource: &ResourceConfig,
        timeout: Duration,
    ) -> Result<Self, ErrorReport> {
        let claim = Self::take_unchecked(claims, resource, timeout)?;
        match daemon.resources().with_id(resource.id()) {
            Some(known) if resource.with_live_values_of(&known).is_none() => Ok(claim),
            Some(_) => {
                let what = format!("the configuration of {} has just changed", resource.name);
                let why = "`adjust` applied its files in the meantime";
                Err(Code::OrderUnderWay.error(what, why))
            }
            None => Err(no_such_resource(&resource.name)),
        }
    }

    /// Like [`Self::take`], for a resource that need not be configured.
    pub(crate) fn take_unchecked(
        claims: &'a Claims,
        resource: &ResourceConfig,
        timeout: Duration,
    ) -> Result<Self, ErrorReport> {
        if claims.take(resource.id(), timeout) {
            return Ok(Self::inherited(claims, resource));
        }
        let what = format!("another command is changing {}", resource.name);
        let why = "only one command at a time can bring a resource up or down";
        Err(Code::OrderUnderWay.error(what, why))
    }

    /// Takes over a claim that is already set, as by [`claim_if_previously_up`].
    fn inherited(claims: &'a Claims, resource: &ResourceConfig) -> Self {
        Self {
            claims,
            resource: resource.id(),
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.claims.release(self.resource);
    }
}

/// Carries out `down`: stops the guest, waits for clients to leave, has the controller record the resource as down, and
/// releases its disks and sockets.
pub(crate) fn down(
    local: Local<'_>,
    claims: &Claims,
    quorum: &QuorumHandle,
    shards: &Shards,
    force: bool,
    timeout: Option<Duration>,
    answers: &mut dyn Answers,
) -> Outcome {
    let mut progress = Progress::new(answers);
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    let _claim = Claim::take(local.daemon, claims, local.resource, timeout)?;
    let _suspension_guard = check_not_suspended(local, claims, force)?;
    if !force {
        check_peer_does_not_need_disk(local, "up", "down")?;
        check_copy_outlasts_close(local, &format!("{} stays up", local.name()))?;
    }
    check_majority(local, Command::Down)?;
    if local.is_dry_run {
        return plan_demotion(local, quorum, Command::Down, force, timeout);
    }
    let was_present = local.presence() != Presence::Away;
    let (stopped, ended) =
        stop_guest_and_order(local, quorum, Command::Down, force, timeout, &mut progress)?;
    let kill = stopped.kill();
    if was_present {
        // Removing may take the whole timeout again. `twinadm` counts its own from the newest line that it
        // received.
        progress.remind_after(WORTH_TELLING, || {
            format!("{}: releasing its disk", local.name())
        });
        remove(local, shards, timeout)?;
    } else {
        shards.attachments.end_retries(local.id());
    }
    shards.attachments.set_detached(local.name(), false);
    let outcome = match was_present || !ended.already {
        true => done(true, format!("{} is down", local.name())),
        false => done(false, format!("{} is already down", local.name())),
    };
    name_kill(outcome, local.resource, kill)
}

/// Carries out `up`: adds the resource and attaches its disks, or supplies what a running one lacks, then has the
/// controller record it as up.
pub(crate) fn up(
    local: Local<'_>,
    claims: &Claims,
    quorum: &QuorumHandle,
    shards: &Shards,
    timeout: Option<Duration>,
    answers: &dyn Answers,
) -> Outcome {
    let timeout = timeout.unwrap_or(Timeout::Change.get());
    if local.is_dry_run {
        return plan_up(local, quorum, timeout);
    }
    let claim = Claim::take(local.daemon, claims, local.resource, timeout)?;
    wait_until_removed(local, timeout)?;
    let changed = if check_running(local).is_err() {
        add(local, shards)?;
        if let Err(report) = attach_disk(local, shards, timeout) {
            // A resource whose attach the daemon was already retrying stays, and the retries go on.
            if !local.read(|known| known.retried) {
                remove(local, shards, Timeout::Cluster.get())?;
            }
            return Err(report);
        }
        true
    } else {
        reattach_and_reconnect(local, shards, timeout)?
    };
    let held_by = held_by(&local.daemon.board, local.resource);
    let outcome = quorum.order(local.resource, Command::Up, timeout, || !answers.is_gone());
    if matches!(outcome, Some(Err(OrderRefusal::UnknownResource))) {
        // The voter store has no room for this resource: remove what was just added.
        remove(local, shards, Timeout::Cluster.get())?;
    }
    // Release the claim only now. A `down` that waits for it could otherwise overtake this order, leaving the resource
    // down but recorded as up, or be refused because the controller runs one order at a time.
    drop(claim);
    let ended = order_result(local, Command::Up, timeout, outcome)?;
    let name = local.name();
    let changed = changed || !ended.already;
    let word = if changed { "is up" } else { "is already up" };
    let hold = held_by.map_or_else(String::new, |node| describe_hold(local, node));
    done(changed, format!("{name} {word}{hold}"))
}

/// The dry run of `up`. The daemon need not have loaded the resource.
fn plan_up(local: Local<'_>, quorum: &QuorumHandle, timeout: Duration) -> Outcome {
    wait_until_removed(local, timeout)?;
    if check_running(local).is_err() {
        check_attachable(local)?;
        return local.would("attach, connect, export");
    }
    if lacks_disk(local) {
        check_attachable(local)?;
    }
    let ends_hold = foresee(local, quorum, Command::Up, timeout)?;
    local.would_if(&[
        (lacks_disk(local), "attach"),
        (lacks_connection(local), "connect"),
        (ends_hold, "let a node serve it again"),
    ])
}

/// Refuses, as an attach would, if a disk or the metadata are missing. The other checks of an attach need the disks
/// open and locked, so a dry run leaves them out.
pub(crate) fn check_attachable(local: Local<'_>) -> Result<(), ErrorReport> {
    let (node, resource) = (local.daemon.node(), local.resource);
    let meta = resource.meta(node);
    let disks = resource
        .volumes
        .iter()
        .map(|volume| &volume.replica(node).disk);
    let failure = match disks.chain([&meta.path]).find(|path| !path.exists()) {
        Some(path) => AttachFailure::Open(OpenError::NotFound { path: path.clone() }),
        None if superblock_in(&meta).is_none() => AttachFailure::Engine(AttachError::NoMetadata),
        None => return Ok(()),
    };
    Err(attach_error(local, &failure))
}

/// Words a failed attach, with advice if the data are at the replica's former paths.
fn attach_error(local: Local<'_>, failure: &AttachFailure) -> ErrorReport {
    let (node, name) = (local.daemon.node(), local.node_name());
    let report = errors::attach_report(failure, local.resource, node, name, local.is_primary());
    former_paths::with_advice(local, report)
}

/// The end of the answer to `up`: what has become of an operator's hold on `holder`, and what ends it.
fn describe_hold(local: Local<'_>, holder: NodeId) -> String {
    let name = local.name();
    // The holder served from its peer's disk, so its own replica is stale, and only a Primary can resync it.
    if is_only_one_in_sync(local, holder.peer()) {
        let peer = local.daemon.node_name(holder.peer());
        return format!(
            ", but an operator holds it, and only {peer} has the data; to serve it: twinadm primary {name} --node \
             {peer}"
        );
    }
    if holder != local.daemon.node() {
        let holder = local.daemon.node_name(holder);
        return format!(", but an operator holds it until: twinadm up {name} --node {holder}");
    }
    match is_lifted(local) {
        true => ", and an operator's hold is lifted".to_owned(),
        false => format!(
            ", and an operator's hold ends once {name} can be served here: twinadm why {name}; if the daemon \
             restarts before that, run `up` again"
        ),
    }
}

/// The node on which an operator demoted the resource; until that hold ends no node promotes itself.
pub(crate) fn held_by(board: &Board, resource: &ResourceConfig) -> Option<NodeId> {
    let view = board.read(|board| board.view(resource.id()))?;
    view.held.then_some(view.primary)
}

/// Whether the voters record, within `Timeout::Peer`, that the hold is over.
fn is_lifted(local: Local<'_>) -> bool {
    let lifted = local.daemon.wait(Timeout::Peer, |board| {
        let view = board.view(local.id())?;
        (!view.held).then_some(())
    });
    lifted.is_some()
}

/// Marks a resource that was up as running and claimed, before the control socket appears: an early order then
/// waits for [`up_again`] and is not refused because the resource is down. Returns whether it was up.
pub(crate) fn claim_if_previously_up(
    board: &Board,
    claims: &Claims,
    shards: &Shards,
    resource: &ResourceConfig,
) -> bool {
    let id = resource.id();
    let was_up = board.read(|board| board.known(id).was_up);
    if was_up {
        claims.take(id, Duration::ZERO);
        shards.attachments.expect(id);
    }
    was_up
}

/// Undoes [`claim_if_previously_up`], because nothing brings the resource up: orders would wait for that in vain.
pub(crate) fn leave_down(claims: &Claims, shards: &Shards, resource: &ResourceConfig) {
    let _claim = Claim::inherited(claims, resource);
    shards.attachments.stop_expecting(resource.id());
}

/// Brings a resource up again that was up when the daemon stopped. If its disk is missing or does not answer
/// yet, that is logged and the resource comes up without it: it votes and learns, and `monitors::reattach` retries
/// until it succeeds or an operator takes over. The same goes for an NBD socket that cannot be created.
pub(crate) fn up_again(
    daemon: &Daemon,
    claims: &Claims,
    shards: &Shards,
    resource: &ResourceConfig,
) {
    let local = Local::new(daemon, resource);
    let _claim = Claim::inherited(claims, resource);
    // The engine connects on its own. An explicit order to connect would clear a refusal by the peer.
    let Err(failure) = add_and_attach(local, shards) else {
        return tracing::info!(resource = resource.name, "is up");
    };
    let (name, what, why) = (&resource.name, &failure.what, &failure.why);
    tracing::error!(id = failure.id.code(), resource = name, "{what} ({why})");
    if is_attach_worth_retrying(local) {
        shards.attachments.begin_retries(resource.id());
    }
}

/// Adds the resource, and attaches its replica unless a command has detached that.
pub(crate) fn add_and_attach(local: Local<'_>, shards: &Shards) -> Result<(), ErrorReport> {
    add(local, shards)?;
    if shards.attachments.is_detached(local.name()) {
        shards.attachments.end_retries(local.id());
        return Ok(());
    }
    attach_disk(local, shards, Timeout::Change.get())
}

/// Whether the newest attempt failed for a reason that may pass, and not for what the metadata says.
pub(crate) fn is_attach_worth_retrying(local: Local<'_>) -> bool {
    local.read(|known| {
        let failure = known.shard.as_ref().and_then(|it| it.attach_error.as_ref());
        match (known.presence, failure) {
            (Presence::Away, _) => known.add_failed.is_some(),
            (Presence::Leaving, _) => false,
            (Presence::Running, Some(AttachFailure::Engine(error))) => {
                is_retryable_attach_error(error)
            }
            // An open error that only an operator can fix is not retried.
            (Presence::Running, Some(AttachFailure::Open(error))) => !error.needs_administrator(),
            (Presence::Running, None) => true,
        }
    })
}

/// Adds the resource to the shard: its engine and its NBD socket, but no disk yet.
fn add(local: Local<'_>, shards: &Shards) -> Result<(), ErrorReport> {
    let id = local.id();
    let terms = current_protocol_settings(local);
    shards.attachments.begin_add(id);
    // Held until the command is sent, so that a change of these settings reaches the new engine.
    let resync = local.daemon.resync();
    let setup = setup_of(local, terms, &resync);
    shards.send(ShardCommand::Add(Box::new(setup)));
    drop(resync);
    // Give the engine the locks of unfinished tasks before a disk is attached, and so before any client can be served.
    lock::import_file(local, shards);
    tasks::enforce(local.daemon, shards, local.name());
    // An `adjust` at the same moment may have sent its change before this engine existed.
    let (protocol, ahead) = current_protocol_settings(local);
    if (protocol, ahead) != terms {
        shards.admin(local.resource, AdminRequest::Protocol(protocol));
        shards.admin(local.resource, AdminRequest::AheadTerms(ahead));
    }
    let known = local.daemon.resources().with_id(id);
    let snapshot = known.as_deref().unwrap_or(local.resource).resync_snapshot;
    shards.admin(
        local.resource,
        AdminRequest::SnapshotFirst(snapshot == ResyncSnapshot::Lvm),
    );
    let waits = ResyncOrder::Wait(resyncs_need_scheduling(local.daemon));
    shards.admin(local.resource, AdminRequest::Resync(waits));
    let board = &local.daemon.board;
    let added = board.wait_for_resource(id, Timeout::Cluster, |board| {
        let known = board.known(id);
        match &known.add_failed {
            Some(error) => Some(Err(error.clone())),
            None => known.shard.is_some().then_some(Ok(())),
        }
    });
    match added {
        Some(Ok(())) => Ok(()),
        Some(Err(error)) => Err(add_refusal(local, Some(error))),
        None => Err(add_refusal(local, None)),
    }
}

/// The settings in force. `adjust` may have changed them since the resource was looked up, while this command waited
/// for the claim.
fn current_protocol_settings(local: Local<'_>) -> (ReplicationProtocol, AheadTerms) {
    let known = local.daemon.resources().with_id(local.id());
    let now = known.as_deref().unwrap_or(local.resource);
    (local.daemon.protocol_of(now), now.ahead)
}

/// What the shard needs to know of a resource.
fn setup_of(
    local: Local<'_>,
    (protocol, ahead): (ReplicationProtocol, AheadTerms),
    resync: &ResyncConfig,
) -> ResourceSetup {
    let (daemon, resource) = (local.daemon, local.resource);
    ResourceSetup {
        resource: local.id(),
        name: resource.name.clone(),
        row: resource.row(),
        nbd_socket: local.nbd_socket(),
        vhost_socket: served_vhost_socket(resource, daemon.run_dir(), resource.row().first()),
        nbd_allow: resource.nbd_allow.clone(),
        lease: daemon.resources().lease(local.id()).unwrap_or_default(),
        save_watch: daemon.save_watch(&resource.name),
        peer_timeout: daemon.config().net.timeout,
        disk_timeout: resource
            .volumes
            .first()
            .and_then(|volume| volume.disk_timeout),
        protocol,
        ahead,
        resync_rate: resync.max_rate.resync_rate(),
        guest_latency_target: resync.guest_latency_target,
        checksum_first: resync.checksum_first,
        error_without_quorum: daemon.config().quorum.on_no_quorum == OnNoQuorum::IoError,
        forward: resource.forward,
        read_only_export: resource.read_only_export,
        shareable: resource.shareable,
    }
}

/// Why a resource was not added; `error` is `None` if the shard does not answer.
fn add_refusal(local: Local<'_>, error: Option<String>) -> ErrorReport {
    let what = format!(
        "{} cannot be exported on {}",
        local.name(),
        local.node_name()
    );
    let Some(error) = error else {
        let why = "the event loop does not answer";
        return Code::TimedOut.error(what, why);
    };
    let report = Code::DirectoryUnusable.error(what, error);
    let socket = local.nbd_socket();
    match socket.as_os_str().len() > SOCKET_PATH_MAX {
        true => report
            .next("use a shorter run directory or name: a socket's path has at most 107 bytes"),
        false => report,
    }
}

/// Opens and attaches the backing devices of the resource's volumes.
pub(crate) fn attach_disk(
    local: Local<'_>,
    shards: &Shards,
    timeout: Duration,
) -> Result<(), ErrorReport> {
    let (daemon, resource) = (local.daemon, local.resource);
    // The process that held a busy device may still be exiting (R14).
    let mut busy = Wait::new(Timeout::Thread).slow();
    loop {
        match attach_once(local, shards, timeout)? {
            Ok(()) => {
                shards.attachments.set_detached(local.name(), false);
                former_paths::note_attached(daemon, resource);
                return Ok(());
            }
            Err(AttachFailure::Open(error)) if error.is_transient() && busy.pause().is_ok() => {}
            Err(failure) => {
                let report = attach_error(local, &failure);
                let has_other_volumes = matches!(
                    failure,
                    AttachFailure::Engine(AttachError::Foreign | AttachError::DeviceTooSmall)
                );
                let may_be_left_over =
                    local.read(|known| has_other_volumes && known.has_replica_of_removed_resource);
                let name = local.name();
                return Err(match may_be_left_over {
                    true => report.next(format!(
                        "if this copy is from before {name} was removed: twinadm remove {name} --left-over"
                    )),
                    false => report,
                });
            }
        }
    }
}

/// Makes one attempt to attach. The outer error is a timeout, and the inner one the shard's refusal.
fn attach_once(
    local: Local<'_>,
    shards: &Shards,
    timeout: Duration,
) -> Result<Result<(), AttachFailure>, ErrorReport> {
    let (daemon, resource) = (local.daemon, local.resource);
    let id = local.id();
    let Some(first) = resource.volumes.first() else {
        return Ok(Ok(()));
    };
    let disk = |volume: &VolumeConfig| volume.replica(daemon.node()).disk.clone();
    let others = daemon.resources().all();
    shards.attachments.begin_attach(id);
    shards.send(ShardCommand::Attach {
        resource: id,
        setup: Box::new(AttachSetup {
            disks: resource.volumes.iter().map(disk).collect(),
            meta: resource.meta(daemon.node()),
            options: first.options,
            stored: local.daemon.board.marks(id),
            stamp: StampFile::of(daemon.state_dir(), local.name()),
            neighbours: neighbours(others.iter().map(|it| &**it), daemon.node(), local.name()),
        }),
    });
    let ended = shards.attachments.await_attach(id, timeout);
    let ended = ended.map(|result| result.map(|_| ()));
    ended.ok_or_else(|| {
        let what = format!("{} is not attached on {}", local.name(), local.node_name());
        let why = "opening the disk and reading its metadata takes too long";
        Code::TimedOut.error(what, why)
    })
}

/// Flushes and closes the replica, then takes the resource off the shard.
fn remove(local: Local<'_>, shards: &Shards, timeout: Duration) -> Result<(), ErrorReport> {
    let begun = clock::now();
    let detached_by = begun.plus(Timeout::Disk.get().min(timeout));
    // `false`: the replica is not expected back soon.
    begin_to_leave(shards, local.resource, false);
    end_leaving(local, shards, detached_by, begun.plus(timeout))
}

/// Waits until an earlier instance of the resource has no operations on its devices left: they could land among
/// those of a new instance (R14).
fn wait_until_removed(local: Local<'_>, timeout: Duration) -> Result<(), ErrorReport> {
    let id = local.id();
    let left = local.daemon.board.wait_for_resource(id, timeout, |board| {
        (board.known(id).presence != Presence::Leaving).then_some(())
    });
    left.ok_or_else(|| still_leaving(local))
}

fn still_leaving(local: Local<'_>) -> ErrorReport {
    let name = local.name();
    let what = format!("{name} is not down on {} yet", local.node_name());
    Code::TimedOut
        .error(what, errors::STILL_LEAVING)
        .next("fix the disk that does not answer; the rest is then done automatically")
        .next(format!("then: twinadm up {name}"))
}

/// Makes the engine step down, if it is still Primary, and release its replica: one that is left open would
/// count as having lost writes when the host boots next. The requests are sent in this order, whatever the
/// engine's newest snapshot says.
fn begin_to_leave(shards: &Shards, resource: &ResourceConfig, comes_back: bool) {
    shards.attachments.end_retries(resource.id());
    // `comes_back`: the daemon is only restarting. The link is then interrupted instead of disconnected, so that the
    // peer keeps this replica in the view, and a quick comparison replaces a resync.
    let parting = match comes_back {
        true => AdminRequest::Interrupt,
        false => AdminRequest::Disconnect,
    };
    shards.admin(resource, parting);
    shards.send(ShardCommand::Engine {
        resource: resource.id(),
        input: Box::new(Input::StepDown),
    });
    shards.admin(resource, AdminRequest::Detach);
}

/// Waits until `detached_by` for the replica to be closed, then takes the resource away.
fn end_leaving(
    local: Local<'_>,
    shards: &Shards,
    detached_by: Instant,
    gone_by: Instant,
) -> Result<(), ErrorReport> {
    let id = local.id();
    let timeout = detached_by.since(clock::now());
    // A resource that is already leaving has received all these requests.
    if local.presence() == Presence::Running {
        if !local.wait_engine(timeout, |engine| engine.disk == DiskState::Diskless) {
            tracing::warn!(resource = local.name(), "the disk was not released in time");
        }
        shards.attachments.begin_removal(id);
        shards.send(ShardCommand::Remove { resource: id });
    }
    wait_until_removed(local, gone_by.since(clock::now()))
}

/// Whether a guest or another NBD client will wait for this daemon while it is stopped.
pub(crate) fn has_clients(daemon: &Daemon) -> bool {
    let is_connected = daemon.read(|board| {
        board.resources.iter().any(|(id, known)| {
            let shard = known.shard.as_ref();
            shard.is_some_and(|shard| !shard.nbd_clients.is_empty()) || has_guest(board, *id)
        })
    });
    let mut running = running_resources(daemon).into_iter();
    is_connected || running.any(|it| !idle_clients(Local::new(daemon, &it)).is_empty())
}

/// Before an orderly stop: hands each resource that nothing uses here to the peer, if the peer can take it.
/// With a client attached this node stays Primary in the view, since the daemon is expected back within the
/// client's reconnect delay. A resource is not handed to a copy that nobody has compared yet or that is known
/// to differ. Resources whose guests are off are handed over, too: when the host shuts down, libvirt stops all
/// guests before this daemon.
pub(crate) fn hand_over_all(daemon: &Daemon, quorum: &QuorumHandle) {
    let running = running_resources(daemon).into_iter();
    let idle = running.filter(|resource| may_hand_over(Local::new(daemon, resource)));
    let begun: Vec<_> = idle
        .map(|resource| {
            let timeout = daemon.read(|board| hand_over_timeout(board, resource.id()));
            let order = quorum.begin_order(&resource, Command::HandOver, timeout);
            (resource, order)
        })
        .collect();
    for (resource, order) in begun {
        match quorum.end_order(order, || true) {
            Some(Ok(done)) if !done.already => {
                let peer = daemon.peer_name();
                tracing::info!(resource = resource.name, "handed over to {peer}");
                // Wait for the demotion to reach the board, since the role change there triggers the operator's hooks.
                let local = Local::new(daemon, &resource);
                local.wait_engine(Timeout::Brief, |engine| engine.role != Role::Primary);
            }
            Some(Ok(_)) => {}
            _ => tracing::info!(resource = resource.name, "not handed over in time"),
        }
    }
}

/// Whether this node is the Primary of a resource that nothing uses here, and the peer's copy is not in doubt.
fn may_hand_over(local: Local<'_>) -> bool {
    let may_go = local.daemon.read(|board| {
        let known = board.known(local.id());
        let is_unused_primary = known.shard.as_ref().is_some_and(|shard| {
            shard.engine.role == Role::Primary
                && shard.engine.equality != Equality::Assumed
                && !shard.nbd_clients.iter().any(NbdClient::needs_this_node)
        });
        is_unused_primary && !replicas::differs(known) && !has_guest(board, local.id())
    });
    // A guest that is between two connections keeps its disk here, too.
    may_go && idle_clients(local).is_empty()
}

/// First half of an orderly stop: makes everything acknowledged durable and holds new requests. The controller
/// still runs, so that a lease or a view without the peer can be waited for.
pub(crate) fn quiesce_all(daemon: &Daemon, shards: &Shards) {
    let running = running_resources(daemon);
    for resource in &running {
        shards.admin(resource, AdminRequest::Quiesce(QuiesceId::LAST));
    }
    let ids: Vec<_> = running.iter().map(|resource| resource.id()).collect();
    // By then a peer that hangs is dropped, and acknowledged writes survive a kill anyway.
    let unflushed = await_flushes(&daemon.board, &ids, Timeout::Thread.get());
    for resource in running.iter().filter(|it| unflushed.contains(&it.id())) {
        tracing::warn!(
            resource = resource.name,
            "stopping although the last flush has not ended"
        );
    }
}

/// Second half of an orderly stop, after the controller has ended: it must not take the closing sessions for a
/// lost peer and remove it from the view, since that peer should take over. Nothing is recorded as `down`, so
/// all resources come up again at the next start, and a Primary in the view is Primary again.
pub(crate) fn remove_all(daemon: &Daemon, shards: &Shards, comes_back: bool) {
    let running = running_resources(daemon);
    for resource in &running {
        begin_to_leave(shards, resource, comes_back);
    }
    // A replica that is not flushed by then has its marks in the metadata. I/O that hangs keeps its device locked.
    let detached_by = clock::now().plus(Timeout::Disk.get());
    let gone_by = detached_by.plus(Timeout::Thread.get());
    for resource in running {
        let local = Local::new(daemon, &resource);
        if let Err(report) = end_leaving(local, shards, detached_by, gone_by) {
            tracing::warn!(resource = resource.name, "{} ({})", report.what, report.why);
        }
    }
}

pub(crate) fn running_resources(daemon: &Daemon) -> Vec<Arc<ResourceConfig>> {
    let all = daemon.resources().all().into_iter();
    all.filter(|resource| check_running(Local::new(daemon, resource)).is_ok())
        .collect()
}

/// Whether a failed attach is worth retrying. It is after an I/O error, and if the disk is another one than expected,
/// is new in place of the only copy, or was restored from a backup (`PutBack`). The disk may recover, the right one may
/// appear, or a newer view may show that the peer has the data. Missing, damaged or foreign metadata do not change by
/// waiting.
fn is_retryable_attach_error(error: &AttachError) -> bool {
    matches!(
        error,
        AttachError::Disk(_)
            | AttachError::OnlyCopyMissing
            | AttachError::PutBack
            | AttachError::OtherDevice { .. }
    )
}
