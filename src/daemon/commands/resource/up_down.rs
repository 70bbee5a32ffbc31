//! Brings resources up and down: the steps between the shard, the controller and the disks.

use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport};
use replicator::engine::{AdminRequest, AttachError, Equality, Input, ResyncOrder};
use replicator::io::clock;
use replicator::types::{
    AheadTerms, DiskState, Instant, NodeId, QuiesceId, ReplicationProtocol, ResourceId, Role,
};

use super::final_flush::await_flushes;
use crate::config::{OnNoQuorum, ResourceConfig, ResyncConfig, ResyncSnapshot, VolumeConfig};
use crate::controller::{Order, OrderRefusal};
use crate::daemon::commands::checks::no_such_resource;
use crate::daemon::commands::progress::{Voice, WORTH_TELLING};
use crate::daemon::commands::{Outcome, done};
use crate::daemon::net::request::Answers;
use crate::daemon::report::errors;
use crate::daemon::runtime::sinks::Node;
use crate::daemon::shard::api::{AttachSetup, ResourceSetup, ShardCommand};
use crate::daemon::state::board::{BoardState, Presence};
use crate::daemon::state::replicas;
use crate::daemon::state::shard_snapshot::{AttachFailure, NbdClient, ShardSnapshot};
use crate::disk_owner::neighbours;
use crate::guests::Stop;

/// How long bringing a resource up may take: the metadata of a large volume has to be read.
const UP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long taking a resource down may take: disk operations in flight must end first.
const DOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// First pause before retrying to attach a resource that was up before the restart. It doubles up to
/// `RETRY_PAUSE_MAX`.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);

/// How long opening a busy device is retried: the process that held it may still be exiting (R14).
const BUSY_PATIENCE: Duration = Duration::from_secs(5);

/// Pause between two attempts to open a busy device.
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// How long all replicas together may take to flush when they are taken away. After that they are taken away
/// unflushed: what they hold is marked in their metadata.
const DETACH_PATIENCE: Duration = Duration::from_secs(10);

/// How long an orderly stop then waits for operations still under way, for all resources together. One that hangs
/// longer may hang for ever: the process ends, and the operation keeps the device locked until it is over.
const LEAVE_PATIENCE: Duration = Duration::from_secs(5);

/// How long an orderly stop waits for the last flush on both replicas, for all resources together. By then a
/// hanging peer has been given up, and what was acknowledged survives a kill anyway.
const QUIESCE_PATIENCE: Duration = Duration::from_secs(5);

/// How long an orderly stop waits for the peer to take over: a flush, two round trips, two fsyncs.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(2);

/// How much longer it waits if the peer must be added first, or asks its hook `pre-promote`. Without an arbitrator the peer
/// cannot take over once this node is gone.
const SLOW_HAND_OVER_PATIENCE: Duration = Duration::from_secs(12);

fn hand_over_patience(board: &BoardState, resource: ResourceId) -> Duration {
    let is_held_off = board
        .controller_state(resource)
        .is_some_and(|it| it.hold_off.is_some());
    match is_held_off || board.hooks.may_ask() {
        true => HAND_OVER_PATIENCE + SLOW_HAND_OVER_PATIENCE,
        false => HAND_OVER_PATIENCE,
    }
}

/// Longest path of a Unix socket in bytes, without the terminating zero (unix(7)).
const SOCKET_PATH_MAX: usize = 107;

/// How long `up` waits for the view that ends a hold, which needs a majority.
const LIFTED_PATIENCE: Duration = Duration::from_secs(4);

/// The exclusive right to bring one resource up or down.
pub(crate) struct Claim<'a> {
    node: &'a Node,
    resource: ResourceId,
}

impl<'a> Claim<'a> {
    /// Takes the claim, waiting at most `patience` while another order has it. Refuses if `adjust` has changed or
    /// removed the resource since it was looked up.
    pub(crate) fn take(
        node: &'a Node,
        resource: &ResourceConfig,
        patience: Duration,
    ) -> Result<Self, ErrorReport> {
        let claim = Self::take_unknown(node, resource, patience)?;
        match node.resources.with_id(resource.id()) {
            Some(known) if resource.with_live_values_of(&known).is_none() => Ok(claim),
            Some(_) => {
                let what = format!("the configuration of {} has just changed", resource.name);
                let why = "`adjust` applied its files in the meantime";
                Err(ErrorReport::new(ErrorId::OrderUnderWay, what, why))
            }
            None => Err(no_such_resource(&resource.name)),
        }
    }

    /// Like [`Self::take`], for a resource that need not be configured.
    pub(crate) fn take_unknown(
        node: &'a Node,
        resource: &ResourceConfig,
        patience: Duration,
    ) -> Result<Self, ErrorReport> {
        let taken = node.board.wait(patience, |board| {
            let known = board.resource(resource.id());
            (!core::mem::replace(&mut known.claimed, true)).then_some(())
        });
        if taken.is_some() {
            return Ok(Self {
                node,
                resource: resource.id(),
            });
        }
        let what = format!("another command is changing {}", resource.name);
        let why = "only one command at a time can bring a resource up or down";
        Err(ErrorReport::new(ErrorId::OrderUnderWay, what, why))
    }

    /// Takes over the claim that [`Node::claim_what_was_up`] set before any order could ask for it.
    fn inherited(node: &'a Node, resource: &ResourceConfig) -> Self {
        Self {
            node,
            resource: resource.id(),
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.node
            .board
            .update(|board| board.resource(self.resource).claimed = false);
    }
}

impl Node {
    pub(crate) fn up(
        &self,
        resource: &ResourceConfig,
        timeout: Option<Duration>,
        asker: &dyn Answers,
    ) -> Outcome {
        let timeout = timeout.unwrap_or(UP_TIMEOUT);
        let claim = Claim::take(self, resource, timeout)?;
        let changed;
        self.wait_left(resource, timeout)?;
        if self.check_running(resource).is_err() {
            changed = true;
            self.add(resource)?;
            if let Err(report) = self.attach(resource, timeout) {
                // Otherwise the daemon goes on trying, as it did before this order.
                if !self.is_retried(resource.id()) {
                    self.remove(resource, DOWN_TIMEOUT)?;
                }
                return Err(report);
            }
        } else {
            changed = self.make_whole(resource, timeout)?;
        }
        let held_by = self.held_by(resource);
        let outcome = self.order(resource, Order::Up, timeout, || !asker.is_gone());
        if matches!(outcome, Some(Err(OrderRefusal::UnknownResource))) {
            // The voter store has no room for this resource: remove what was just added.
            self.remove(resource, DOWN_TIMEOUT)?;
        }
        // Not before: a `down` that waits for the claim could overtake this order, and the resource would be down, but
        // recorded as up. Or it would be refused, because the controller carries out one order at a time.
        drop(claim);
        let ended = self.order_result(resource, Order::Up, timeout, outcome)?;
        let name = &resource.name;
        let word = if changed || !ended.already {
            "is up"
        } else {
            "is already up"
        };
        let hold = held_by.map_or_else(String::new, |node| self.tell_of_hold(resource, node));
        done(changed || !ended.already, format!("{name} {word}{hold}"))
    }

    /// The end of the answer to `up`: what has become of an operator's hold on `holder`, and what ends it.
    fn tell_of_hold(&self, resource: &ResourceConfig, holder: NodeId) -> String {
        let name = &resource.name;
        // It had served from its peer's disk, and gets a resync only from a Primary.
        if self.counts_on_only(resource, holder.peer()) {
            let peer = self.config.node_name(holder.peer());
            return format!(
                ", but an operator holds it, and only {peer} has the data; to serve it: twinadm primary {name} --node \
                 {peer}"
            );
        }
        if holder != self.node {
            let holder = self.config.node_name(holder);
            return format!(", but an operator holds it until: twinadm up {name} --node {holder}");
        }
        match self.is_lifted(resource) {
            true => ", and an operator's hold is lifted".to_owned(),
            false => format!(
                ", and an operator's hold ends once {name} can be served here: twinadm why {name}; if the daemon \
                 restarts before that, run `up` again"
            ),
        }
    }

    /// The node on which an operator demoted the resource; until that hold ends no node promotes itself.
    pub(crate) fn held_by(&self, resource: &ResourceConfig) -> Option<NodeId> {
        self.board.read(|board| {
            let view = board.controller_state(resource.id())?.view?;
            view.held.then_some(view.primary)
        })
    }

    /// Whether the voters record, within `LIFTED_PATIENCE`, that the hold is over.
    fn is_lifted(&self, resource: &ResourceConfig) -> bool {
        let lifted = self.board.wait(LIFTED_PATIENCE, |board| {
            let view = board.resource(resource.id()).controller.as_ref()?.view?;
            (!view.held).then_some(())
        });
        lifted.is_some()
    }

    /// Marks a resource that was up as running and claimed, before the control socket appears: an early order then
    /// waits for [`Self::up_again`] and is not refused because the resource is down. Returns whether it was up.
    pub(crate) fn claim_what_was_up(&self, resource: &ResourceConfig) -> bool {
        self.board.update(|board| {
            let known = board.resource(resource.id());
            if known.was_up {
                known.presence = Presence::Running;
            }
            known.claimed |= known.was_up;
            known.was_up
        })
    }

    /// Undoes [`Self::claim_what_was_up`], because nothing brings the resource up: orders would wait for that in vain.
    pub(crate) fn leave_down(&self, resource: &ResourceConfig) {
        let _claim = Claim::inherited(self, resource);
        self.board
            .update(|board| board.resource(resource.id()).presence = Presence::Away);
    }

    /// Brings a resource up again that was up when the daemon stopped. If its disk is missing or does not answer
    /// yet, that is logged and the resource comes up without it: it votes and learns, and attaching is retried
    /// until it succeeds or an operator takes over. The same goes for an NBD socket that cannot be created.
    pub(crate) fn up_again(&self, resource: &ResourceConfig) {
        let claim = Claim::inherited(self, resource);
        // The engine connects on its own. An explicit order to connect would clear a refusal by the peer.
        let Err(failure) = self.add_and_attach(resource) else {
            return tracing::info!(resource = resource.name, "is up");
        };
        let (name, what, why) = (&resource.name, &failure.what, &failure.why);
        tracing::error!(id = failure.id, resource = name, "{what} ({why})");
        if self.may_be_there_later(resource) {
            self.board
                .update(|board| board.resource(resource.id()).retried = true);
            drop(claim);
            self.attach_again(resource);
        }
    }

    fn add_and_attach(&self, resource: &ResourceConfig) -> Result<(), ErrorReport> {
        self.add(resource)?;
        self.attach(resource, UP_TIMEOUT)
    }

    /// Whether the newest attempt failed for a reason that may pass, and not for what the metadata says.
    fn may_be_there_later(&self, resource: &ResourceConfig) -> bool {
        self.board.read(|board| {
            let Some(known) = board.resources.get(&resource.id()) else {
                return false;
            };
            let failure = known.shard.as_ref().and_then(|it| it.attach_error.as_ref());
            match (known.presence, failure) {
                (Presence::Away, _) => known.add_failed.is_some(),
                (Presence::Leaving, _) => false,
                (Presence::Running, Some(AttachFailure::Engine(error))) => is_of_disk(error),
                (Presence::Running, Some(AttachFailure::Open(error))) => !error.is_for_people(),
                (Presence::Running, None) => true,
            }
        })
    }

    /// Retries until the resource is attached, an operator takes over, or the daemon stops.
    fn attach_again(&self, resource: &ResourceConfig) {
        let id = resource.id();
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            let ended = self.board.wait(pause, |board| {
                let given_up = !board.resource(id).retried;
                (board.stopping || given_up).then_some(())
            });
            if ended.is_some() {
                return;
            }
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
            // `adjust` may have added volumes meanwhile.
            let Some(resource) = self.resources.with_id(id) else {
                return;
            };
            let resource = &*resource;
            // An order that holds the claim goes first.
            let Ok(_claim) = Claim::take(self, resource, Duration::ZERO) else {
                continue;
            };
            // The order that had the claim until now may have been `down`.
            if !self.is_retried(id) {
                return;
            }
            // An engine that is still reading its metadata is left alone.
            let over = match self.board.read(|board| self.disk_of(board, id)) {
                None if self.presence(resource) == Presence::Away => {
                    self.add_and_attach(resource).is_ok()
                }
                Some(DiskState::Diskless) => self.attach(resource, UP_TIMEOUT).is_ok(),
                Some(DiskState::Attaching | DiskState::Detaching) | None => false,
                Some(_) => true,
            };
            if over || !self.may_be_there_later(resource) {
                self.board
                    .update(|board| board.resource(id).retried = false);
                return;
            }
        }
    }

    /// Whether the daemon tries again and again to bring the resource up, because it was up before.
    fn is_retried(&self, id: ResourceId) -> bool {
        let known = |board: &BoardState| board.resources.get(&id).is_some_and(|it| it.retried);
        self.board.read(known)
    }

    fn disk_of(&self, board: &BoardState, id: ResourceId) -> Option<DiskState> {
        Some(board.shard_state(id)?.engine.disk)
    }

    pub(crate) fn down(
        &self,
        resource: &ResourceConfig,
        force: bool,
        timeout: Option<Duration>,
        answers: &mut dyn Answers,
    ) -> Outcome {
        let mut voice = Voice::new(answers);
        let timeout = timeout.unwrap_or(DOWN_TIMEOUT);
        let _claim = Claim::take(self, resource, timeout)?;
        let _passing = self.check_not_suspended(resource, force)?;
        if !force {
            self.check_no_guests_live_here(resource, "up", "down")?;
        }
        self.check_majority(resource, Order::Down)?;
        self.tools_leave(resource, Order::Down, force, timeout)?;
        let _stopped = self.stop_guest(resource, Stop::ordered(force), &mut voice)?;
        self.clients_leave(resource, Order::Down, force, timeout)?;
        let was_there = self.presence(resource) != Presence::Away;
        let outcome = self.order(resource, Order::Down, timeout, || {
            voice.remind(|| errors::waits_for_demotion(resource));
            !voice.is_unheard()
        });
        let ended = self.order_result(resource, Order::Down, timeout, outcome)?;
        if was_there {
            // Removing may take the whole timeout again. `twinadm` counts its own from the newest line that it
            // received.
            voice.remind_after(WORTH_TELLING, || {
                format!("{}: releasing its disk", resource.name)
            });
            self.remove(resource, timeout)?;
        } else {
            self.board
                .update(|board| board.resource(resource.id()).retried = false);
        }
        match was_there || !ended.already {
            true => done(true, format!("{} is down", resource.name)),
            false => done(false, format!("{} is already down", resource.name)),
        }
    }

    /// Adds the resource to the shard: its engine and its NBD socket, but no disk yet.
    fn add(&self, resource: &ResourceConfig) -> Result<(), ErrorReport> {
        let id = resource.id();
        let terms = self.terms_of(resource);
        self.board.update(|board| {
            let known = board.resource(id);
            known.presence = Presence::Running;
            known.add_failed = None;
            known.attach = None;
        });
        // Held until the command is sent, so that a change of these settings reaches the new engine.
        let resync = self.resync();
        let setup = self.setup_of(resource, terms, &resync);
        self.command(ShardCommand::Add(Box::new(setup)));
        drop(resync);
        // An `adjust` at the same moment may have sent its change before this engine existed.
        let now = self.terms_of(resource);
        if now != terms {
            self.admin(resource, AdminRequest::Protocol(now.0));
            self.admin(resource, AdminRequest::AheadTerms(now.1));
        }
        let known = self.resources.with_id(id);
        let snapshot = known.as_deref().unwrap_or(resource).resync_snapshot;
        self.admin(
            resource,
            AdminRequest::SnapshotFirst(snapshot == ResyncSnapshot::Lvm),
        );
        let waits = ResyncOrder::Wait(self.resyncs_take_turns());
        self.admin(resource, AdminRequest::Resync(waits));
        let added = self.board.wait(DOWN_TIMEOUT, |board| {
            let known = board.resource(id);
            match &known.add_failed {
                Some(error) => Some(Err(error.clone())),
                None => known.shard.is_some().then_some(Ok(())),
            }
        });
        match added {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) => Err(self.add_refusal(resource, Some(error))),
            None => Err(self.add_refusal(resource, None)),
        }
    }

    /// Settings that `adjust` may have changed since the resource was looked up: this order waited for others.
    fn terms_of(&self, resource: &ResourceConfig) -> (ReplicationProtocol, AheadTerms) {
        let known = self.resources.with_id(resource.id());
        let now = known.as_deref().unwrap_or(resource);
        (self.protocol_of(now), now.ahead)
    }

    /// What the shard needs to know of a resource.
    fn setup_of(
        &self,
        resource: &ResourceConfig,
        (protocol, ahead): (ReplicationProtocol, AheadTerms),
        resync: &ResyncConfig,
    ) -> ResourceSetup {
        ResourceSetup {
            resource: resource.id(),
            name: resource.name.clone(),
            row: resource.row(),
            nbd_socket: self
                .config
                .nbd_socket(self.node, &self.run_dir, &resource.name),
            nbd_allow: resource.nbd_allow.clone(),
            lease: self.resources.lease(resource.id()).unwrap_or_default(),
            peer_timeout: self.config.net.timeout,
            disk_timeout: resource
                .volumes
                .first()
                .and_then(|volume| volume.disk_timeout),
            protocol,
            ahead,
            resync_rate: resync.max_rate.resync_rate(),
            guest_latency_target: resync.guest_latency_target,
            checksum_first: resync.checksum_first,
            error_without_quorum: self.config.quorum.on_no_quorum == OnNoQuorum::IoError,
            forward: resource.forward,
            read_only_export: resource.read_only_export,
            shareable: resource.shareable,
        }
    }

    /// Why a resource was not added; `error` is `None` if the shard does not answer.
    fn add_refusal(&self, resource: &ResourceConfig, error: Option<String>) -> ErrorReport {
        let what = format!("{} cannot be exported on {}", resource.name, self.name());
        let Some(error) = error else {
            let why = "the event loop does not answer";
            return ErrorReport::new(ErrorId::TimedOut, what, why);
        };
        let report = ErrorReport::new(ErrorId::DirectoryUnusable, what, error);
        let socket = self
            .config
            .nbd_socket(self.node, &self.run_dir, &resource.name);
        match socket.as_os_str().len() > SOCKET_PATH_MAX {
            true => report
                .next("use a shorter run directory or name: a socket's path has at most 107 bytes"),
            false => report,
        }
    }

    /// Opens and attaches the backing devices of the resource's volumes.
    pub(crate) fn attach(
        &self,
        resource: &ResourceConfig,
        timeout: Duration,
    ) -> Result<(), ErrorReport> {
        let busy_until = clock::now().plus(BUSY_PATIENCE);
        loop {
            match self.attach_once(resource, timeout)? {
                Ok(()) => return Ok(()),
                Err(AttachFailure::Open(error))
                    if error.is_transient() && clock::now() < busy_until =>
                {
                    // Sleeps for the whole pause.
                    self.board.wait(BUSY_PAUSE, |_| None::<()>);
                }
                Err(failure) => {
                    return Err(errors::attach_report(
                        &failure,
                        resource,
                        self.node,
                        self.name(),
                    ));
                }
            }
        }
    }

    fn attach_once(
        &self,
        resource: &ResourceConfig,
        timeout: Duration,
    ) -> Result<Result<(), AttachFailure>, ErrorReport> {
        let id = resource.id();
        let Some(first) = resource.volumes.first() else {
            return Ok(Ok(()));
        };
        let disk = |volume: &VolumeConfig| volume.replica(self.node).disk.clone();
        let others = self.resources.all();
        self.board.update(|board| board.resource(id).attach = None);
        self.command(ShardCommand::Attach {
            resource: id,
            setup: Box::new(AttachSetup {
                disks: resource.volumes.iter().map(disk).collect(),
                meta: resource.meta(self.node),
                options: first.options,
                stored: self.marks(id),
                neighbours: neighbours(others.iter().map(|it| &**it), self.node, &resource.name),
            }),
        });
        let ended = self.board.wait(timeout, |board| {
            let ended = board.resource(id).attach.take().map(Some);
            // An orderly stop does not wait for a disk.
            ended.or(board.stopping.then_some(None))
        });
        let ended = ended.flatten().map(|result| result.map(|_| ()));
        ended.ok_or_else(|| {
            let what = format!("{} is not attached on {}", resource.name, self.name());
            let why = "opening the disk and reading its metadata takes too long";
            ErrorReport::new(ErrorId::TimedOut, what, why)
        })
    }

    /// Flushes and closes the replica, then takes the resource off the shard.
    fn remove(&self, resource: &ResourceConfig, timeout: Duration) -> Result<(), ErrorReport> {
        let begun = clock::now();
        let detached_by = begun.plus(DETACH_PATIENCE.min(timeout));
        self.begin_to_leave(resource, false);
        self.end_leaving(resource, detached_by, begun.plus(timeout))
    }

    /// Waits until an earlier instance of the resource has no operations on its devices left: they could land among
    /// those of a new instance (R14).
    fn wait_left(&self, resource: &ResourceConfig, timeout: Duration) -> Result<(), ErrorReport> {
        let id = resource.id();
        let left = self.board.wait(timeout, |board| {
            (board.resource(id).presence != Presence::Leaving).then_some(())
        });
        left.ok_or_else(|| self.still_leaving(resource))
    }

    fn still_leaving(&self, resource: &ResourceConfig) -> ErrorReport {
        let name = &resource.name;
        let what = format!("{name} is not down on {} yet", self.name());
        ErrorReport::new(ErrorId::TimedOut, what, errors::STILL_LEAVING)
            .next("fix the disk that does not answer; the rest is then done automatically")
            .next(format!("then: twinadm up {name}"))
    }

    /// Makes the engine step down, if it is still Primary, and release its replica: one that is left open would
    /// count as having lost writes when the host boots next. The requests are sent in this order, whatever the
    /// engine's newest snapshot says.
    fn begin_to_leave(&self, resource: &ResourceConfig, comes_back: bool) {
        self.board
            .update(|board| board.resource(resource.id()).retried = false);
        // If the peer left this replica out of the view, a resync would be needed instead of a quick comparison.
        let parting = match comes_back {
            true => AdminRequest::Interrupt,
            false => AdminRequest::Disconnect,
        };
        self.admin(resource, parting);
        self.command(ShardCommand::Engine {
            resource: resource.id(),
            input: Box::new(Input::StepDown),
        });
        self.admin(resource, AdminRequest::Detach);
    }

    /// Waits until `detached_by` for the replica to be closed, then takes the resource away.
    fn end_leaving(
        &self,
        resource: &ResourceConfig,
        detached_by: Instant,
        gone_by: Instant,
    ) -> Result<(), ErrorReport> {
        let id = resource.id();
        let patience = detached_by.since(clock::now());
        // A resource that is already leaving has received all these requests.
        if self.presence(resource) == Presence::Running {
            if !self.wait_engine(resource, patience, |it| it.disk == DiskState::Diskless) {
                tracing::warn!(
                    resource = resource.name,
                    "the disk was not released in time"
                );
            }
            self.board
                .update(|board| board.resource(id).presence = Presence::Leaving);
            self.command(ShardCommand::Remove { resource: id });
        }
        self.wait_left(resource, gone_by.since(clock::now()))
    }

    /// Whether a guest or another NBD client will wait for this daemon while it is stopped.
    pub(crate) fn has_clients(&self) -> bool {
        let is_connected = self.board.read(|board| {
            board.resources.iter().any(|(id, known)| {
                let shard = known.shard.as_ref();
                shard.is_some_and(|it| !it.nbd_clients.is_empty()) || Self::has_guest(board, *id)
            })
        });
        let mut running = self.running().into_iter();
        is_connected || running.any(|it| !self.idle_clients(&it).is_empty())
    }

    /// Before an orderly stop: hands each resource that nothing uses here to the peer, if the peer can take it.
    /// With a client attached this node stays Primary in the view, since the daemon is expected back within the
    /// client's reconnect delay. A resource is not handed to a copy that nobody has compared yet or that is known
    /// to differ. Resources whose guests are off are handed over, too: when the host shuts down, libvirt stops all
    /// guests before this daemon.
    pub(crate) fn hand_over_all(&self) {
        let idle = self.running().into_iter().filter(|resource| {
            let id = resource.id();
            let may_go = self.board.read(|board| {
                let known = board.resources.get(&id);
                let shard = board.shard_state(id);
                let serves_here =
                    |it: &ShardSnapshot| it.nbd_clients.iter().any(NbdClient::needs_this_node);
                shard.is_some_and(|it| {
                    it.engine.role == Role::Primary
                        && it.engine.equality != Equality::Assumed
                        && !serves_here(it)
                }) && !known.is_some_and(replicas::differs)
                    && !Self::has_guest(board, id)
            });
            // A guest that is between two connections keeps its disk here, too.
            may_go && self.idle_clients(resource).is_empty()
        });
        let begun: Vec<_> = idle
            .map(|resource| {
                let patience = self
                    .board
                    .read(|board| hand_over_patience(board, resource.id()));
                let order = self.begin_order(&resource, Order::HandOver, patience);
                (resource, order)
            })
            .collect();
        for (resource, order) in begun {
            match self.end_order(order, || true) {
                Some(Ok(done)) if !done.already => {
                    let peer = self.config.node_name(self.node.peer());
                    tracing::info!(resource = resource.name, "handed over to {peer}");
                    // Hooks go by the role on the board.
                    self.wait_engine(&resource, HAND_OVER_PATIENCE, |it| it.role != Role::Primary);
                }
                Some(Ok(_)) => {}
                _ => tracing::info!(resource = resource.name, "not handed over in time"),
            }
        }
    }

    /// First half of an orderly stop: makes everything acknowledged durable and holds new requests. The controller
    /// still runs, so that a lease or a view without the peer can be waited for.
    pub(crate) fn quiesce_all(&self) {
        let running = self.running();
        for resource in &running {
            self.admin(resource, AdminRequest::Quiesce(QuiesceId::LAST));
        }
        let ids: Vec<_> = running.iter().map(|resource| resource.id()).collect();
        let unflushed = await_flushes(&self.board, &ids, QUIESCE_PATIENCE);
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
    pub(crate) fn remove_all(&self, comes_back: bool) {
        let running = self.running();
        for resource in &running {
            self.begin_to_leave(resource, comes_back);
        }
        let detached_by = clock::now().plus(DETACH_PATIENCE);
        let gone_by = detached_by.plus(LEAVE_PATIENCE);
        for resource in running {
            if let Err(report) = self.end_leaving(&resource, detached_by, gone_by) {
                tracing::warn!(resource = resource.name, "{} ({})", report.what, report.why);
            }
        }
    }

    pub(crate) fn running(&self) -> Vec<Arc<ResourceConfig>> {
        let all = self.resources.all().into_iter();
        all.filter(|resource| self.check_running(resource).is_ok())
            .collect()
    }
}

/// Whether the attach failed because of the disk itself, which may recover or be replaced by the right one, or
/// because of the view, of which others may know a newer one. Not for what is on the disk.
fn is_of_disk(error: &AttachError) -> bool {
    matches!(
        error,
        AttachError::Disk(_)
            | AttachError::OnlyCopyMissing
            | AttachError::PutBack
            | AttachError::OtherDevice { .. }
    )
}
