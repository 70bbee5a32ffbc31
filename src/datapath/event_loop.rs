//! The event loop of a *shard*: one thread that does all disk, replication and client I/O for some resources.
//!
//! Each resource has an *engine*, a replication state machine without I/O. One *turn* of the loop waits for I/O
//! completions, commands or a deadline, and gives them to the engines as inputs. It carries out the actions that the
//! engines return, publishes a copy (*snapshot*) of each changed resource's state, and finally sends all queued replies
//! and messages.
//!
//! The *links* are the connections to the peer, and the *frontends* are the NBD and vhost-user servers. The *gate* is
//! the check that this node is Primary and holds its lease. It must hold when a reply is sent, since the peer may take
//! over once the lease has expired (R2).

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use core::ops::ControlFlow;
use core::time::Duration;

use nix::errno::Errno;
use replicator::engine::{Action, Event, Outbox, Snapshot};
use replicator::io::clock::SuspendWatch;
use replicator::io::{Completion, Op, clock};
use replicator::types::slab::Key;
use replicator::types::time::earliest;
use replicator::types::{ResourceId, Role};

use super::Surroundings;
use super::api::{ShardEvent, ShardSetup, ShardSink, ShardSnapshot};
use super::buffers::{Buffers, LinkBuffers};
use super::busy::BusyDisks;
use super::disk::Disks;
use super::dispatch::Frontends;
use super::frontend::{Admission, Clients, Context, LongWaits, Requests};
use super::nbd::NbdServer;
use super::peer::PeerLinks;
use super::reactor::{LargeReads, Owner, Place, Reactor, ShardQueue, TURN_BYTES_MAX, Timer};
use super::resources::{EngineFactory, Resources};
use super::vhost::VhostServer;

/// A longer turn means that the process was stopped for a while (SIGSTOP, a debugger, swapping). Its replies passed
/// the gate too long ago, so the gate is checked again before anything is sent. Below the clock allowance of the
/// fastest timing profile (100 ms).
const STALL: Duration = Duration::from_millis(50);

/// The parts of a shard. The fields are dropped in this order: the backend ends its operations before their devices
/// are closed.
pub(super) struct Shard {
    pub(super) io: Reactor,
    pub(super) resources: Resources,
    pub(super) disks: Disks,
    /// Tells an overloaded disk from a hung one, by the kernel's I/O statistics.
    busy: BusyDisks,
    large_reads: LargeReads<Completion>,
    pub(super) links: PeerLinks,
    buffers: Buffers,
    pub(super) clients: Clients,
    pub(super) admission: Admission,
    requests: Requests,
    /// Reports client requests that stay unanswered for long.
    long_waits: LongWaits,
    pub(super) nbd: NbdServer,
    pub(super) vhost: VhostServer,
    /// Returns the total time for which the machine has been suspended.
    suspended: Box<dyn Fn() -> Duration>,
    suspend: SuspendWatch,
    /// Scratch list of engine actions, kept for its capacity.
    actions: Outbox,
}

impl Shard {
    pub(super) fn new(
        surroundings: Surroundings,
        mut setup: ShardSetup,
        sink: Box<dyn ShardSink>,
        engines: EngineFactory,
    ) -> io::Result<Self> {
        let Surroundings {
            backend,
            suspended,
            opener,
            shared,
        } = surroundings;
        let nr = shared.group.nr();
        let mut io = Reactor::new(backend()?, sink, shared.group);
        let nbd = NbdServer::new(&mut io, &mut setup, &shared.nbd)?;
        let listeners = std::mem::take(&mut setup.listeners);
        let setup = Rc::new(setup);
        let link_buffers = LinkBuffers::new(Arc::clone(&shared.memory), nr);
        Ok(Self {
            links: PeerLinks::new(&mut io, Rc::clone(&setup), listeners, link_buffers)?,
            io,
            busy: BusyDisks::default(),
            large_reads: LargeReads::new(),
            disks: Disks::new(&setup, opener),
            buffers: Buffers::new(shared.memory, nr),
            clients: Clients::default(),
            admission: Admission::new(setup.node, setup.nbd_connections_max),
            requests: Requests::default(),
            long_waits: LongWaits::default(),
            nbd,
            vhost: VhostServer::default(),
            resources: Resources::new(setup, engines, shared.link_use),
            suspend: SuspendWatch::new(&suspended),
            suspended,
            actions: Outbox::new(),
        })
    }

    pub(super) fn queue(&self) -> Arc<ShardQueue> {
        self.io.queue()
    }

    /// Runs until [`ShardCommand::Stop`]. A broken backend or a violated invariant ends it with
    /// [`ShardEvent::Fatal`]: the process must not go on without it.
    pub(super) fn run(mut self) {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.turns()));
        let error = match outcome {
            Ok(Ok(())) => return,
            Ok(Err(errno)) => format!("the event loop failed: {errno}"),
            Err(_) => "the event loop panicked; its message is above".to_owned(),
        };
        self.io.tell(ShardEvent::Fatal { error });
    }

    /// The loop itself. Returns after a stop command, or when the I/O backend fails.
    fn turns(&mut self) -> Result<(), Errno> {
        let mut completions = Vec::new();
        let mut is_stopping = false;
        while !is_stopping {
            let deadline = self.resources.settle(|key, it| self.links.dial_at(key, it));
            let deadline = earliest(deadline, self.long_waits.deadline());
            // With a single guest write in flight, nothing can be done before both the disk and the peer have
            // answered. Waiting for two completions saves a wake-up.
            let awaits_disk_and_peer =
                self.links.take_sent_write_count() == 1 && self.requests.count() == 1;
            self.io.wait(
                deadline,
                awaits_disk_and_peer,
                &mut self.vhost,
                &mut completions,
            )?;
            self.poll_suspension();
            self.poll_leases();
            self.drive_links(PeerLinks::poll_paths);
            self.work();
            self.drive_links(PeerLinks::poll_isolation);
            self.work();
            is_stopping = self.take_commands().is_break();
            // Each completion reaches its engine before anything else does: after a failed metadata write, the
            // engine must not ask for operations that rely on those dropped with it.
            for completion in completions.drain(..) {
                if let Some(completion) = self.hold_if_large_read(completion) {
                    self.on_completion(completion);
                    self.work();
                }
            }
            self.end_large_reads();
            self.end_disk_jobs();
            self.handle_expired_timers();
            self.drive_links(PeerLinks::retry_starved);
            self.frontends().resume_waiting();
            self.share_memory();
            self.work();
            self.frontends().end_turn();
            self.publish();
            self.flush();
            self.long_waits
                .poll(&self.io, &self.requests, &self.clients, &self.resources);
            if cfg!(test) {
                self.check_invariants();
            }
        }
        Ok(())
    }

    /// Borrows both servers together with the shard's parts that they use.
    pub(super) fn frontends(&mut self) -> Frontends<'_> {
        Frontends {
            cx: Context {
                io: &mut self.io,
                resources: &mut self.resources,
                disks: &mut self.disks,
                links: &self.links,
                buffers: &mut self.buffers,
                clients: &mut self.clients,
                admission: &mut self.admission,
                requests: &mut self.requests,
            },
            nbd: &mut self.nbd,
            vhost: &mut self.vhost,
        }
    }

    pub(super) fn drive_nbd<T>(
        &mut self,
        step: impl FnOnce(&mut NbdServer, &mut Context<'_>) -> T,
    ) -> T {
        let Frontends { mut cx, nbd, .. } = self.frontends();
        step(nbd, &mut cx)
    }

    /// Lets the links make a step, and tells the frontends of the sessions that it ends.
    pub(super) fn drive_links(
        &mut self,
        step: impl FnOnce(&mut PeerLinks, &mut Reactor, &mut Resources),
    ) {
        step(&mut self.links, &mut self.io, &mut self.resources);
        while let Some(resource) = self.links.next_ended_session() {
            self.frontends().on_session_ended(resource);
        }
    }

    fn take_commands(&mut self) -> ControlFlow<()> {
        for command in self.io.take_commands() {
            self.on_command(command)?;
            self.work();
        }
        ControlFlow::Continue(())
    }

    /// Queues the completion of a large disk read for [`Self::end_large_reads`], and returns any other. Copying the
    /// data of many such reads in one turn would delay the commits of other guests.
    fn hold_if_large_read(&mut self, completion: Completion) -> Option<Completion> {
        if let (Op::Read { .. }, Ok(len)) = (&completion.op, completion.count())
            && let Some(Owner::Disk(place)) = Owner::of(completion.token)
        {
            return self.large_reads.hold(place.index, len, completion);
        }
        Some(completion)
    }

    /// Handles this turn's share of the large reads that have completed.
    fn end_large_reads(&mut self) {
        let mut room = TURN_BYTES_MAX;
        while let Some(completion) = self.large_reads.next(&mut room) {
            self.on_completion(completion);
            self.work();
        }
        if !self.large_reads.is_empty() {
            self.io.wake();
        }
    }

    fn on_completion(&mut self, completion: Completion) {
        match Owner::of(completion.token) {
            Some(Owner::Disk(place)) => self.on_disk(place, completion, Disks::on_disk),
            Some(Owner::Meta(place)) => self.on_disk(place, completion, Disks::on_meta),
            // A read that bypassed the engine, for the QEMU on the target of a live migration.
            Some(Owner::Peek(request)) => {
                let result = self.requests.on_peeked(request, completion);
                self.frontends().reply(request, result);
            }
            Some(Owner::Link(op)) => self.drive_links(|links, io, resources| {
                links.on_completion(io, resources, op, completion)
            }),
            Some(Owner::Nbd(op)) => self.drive_nbd(|nbd, cx| nbd.on_completion(cx, op, completion)),
            Some(Owner::Vhost(op)) => {
                let Frontends { mut cx, vhost, .. } = self.frontends();
                vhost.on_completion(&mut cx, op, completion);
            }
            None => tracing::error!(
                token = completion.token.0,
                "completion of nobody's operation"
            ),
        }
    }

    /// Passes the completion of a data or metadata operation to `take`. `place` identifies the resource.
    fn on_disk(
        &mut self,
        place: Place,
        completion: Completion,
        take: impl FnOnce(&mut Disks, &mut Reactor, &mut Resources, Key, Completion),
    ) {
        let Some(key) = self.resources.key_at(place) else {
            tracing::error!("a disk operation ended after its resource was taken down");
            return;
        };
        take(
            &mut self.disks,
            &mut self.io,
            &mut self.resources,
            key,
            completion,
        );
        self.end_removal(key);
    }

    fn end_disk_jobs(&mut self) {
        while let Some(key) = self.disks.end_next_job(&mut self.io, &mut self.resources) {
            self.work();
            self.end_removal(key);
        }
    }

    fn handle_expired_timers(&mut self) {
        while let Some(key) = self.resources.next_due(self.io.now()) {
            self.links.dial(&mut self.io, &mut self.resources, key);
        }
        while let Some(timer) = self.io.next_expired() {
            match timer {
                Timer::Attach(key) => {
                    self.disks
                        .on_attach_timer(&mut self.io, &mut self.resources, key)
                }
                Timer::Probe(key) => self.disks.on_probe_timer(&self.io, &self.resources, key),
                Timer::Busy(key) => {
                    self.busy
                        .sample(&mut self.io, &mut self.resources, &self.disks, key)
                }
                Timer::Memory => self.buffers.on_timer(),
                Timer::Link(timer) => {
                    self.drive_links(|links, io, resources| links.on_timer(io, resources, timer))
                }
                Timer::Nbd(timer) => self.drive_nbd(|nbd, cx| nbd.on_timer(cx, timer)),
                Timer::Vhost(timer) => self.vhost.on_timer(&mut self.io, timer),
            }
        }
    }

    /// Gives inputs to engines and carries out their actions, until nothing is left to do.
    fn work(&mut self) {
        loop {
            if self.clients.has_evicted() {
                self.frontends().disconnect_evicted();
            }
            if self.resources.has_inputs() {
                self.work_inputs();
            }
            if !self.drive_nbd(NbdServer::refuse_next) {
                return;
            }
        }
    }

    fn work_inputs(&mut self) {
        let mut actions = std::mem::take(&mut self.actions);
        while let Some((key, input)) = self.resources.next_input() {
            let Some(resource) = self.resources.get_mut(key).filter(|it| !it.is_removing()) else {
                continue;
            };
            let blamed = self.disks.take_failed_place(key, &input);
            resource.handle(self.io.now(), input, &mut actions);
            for action in actions.drain(..) {
                self.act(key, action, blamed);
            }
            self.nbd.after_input(&mut self.io, &self.resources, key);
        }
        self.actions = actions;
    }

    /// Carries out one action of an engine. `blamed`: position of the volume whose I/O error the engine has just
    /// received.
    fn act(&mut self, key: Key, action: Action, blamed: Option<usize>) {
        let (io, resources) = (&mut self.io, &mut self.resources);
        match action {
            Action::Disk { op, command } => self.disks.begin_disk(io, resources, key, op, command),
            Action::Meta { op, request } => self.disks.begin_meta(io, resources, key, op, request),
            // A `Mark` is a fact about the replica, which another thread stores on the root disk.
            Action::Mark { op, mark } => {
                self.disks.note_mark(key, mark);
                if let Some(resource) = resources.get(key).map(|it| it.setup().resource) {
                    io.tell(ShardEvent::Mark { resource, op, mark });
                }
            }
            Action::Send { session, message } => self
                .links
                .send_message(io, resources, key, session, &message),
            Action::CloseLink { session, reason } => {
                self.drive_links(|links, io, resources| {
                    links.close_session(io, resources, key, session, reason)
                });
            }
            Action::Complete { request, result } => {
                self.frontends().reply(Key::from_u64(request.0), result)
            }
            Action::DropClients => self.frontends().disconnect_all(key),
            Action::Event(event) => self.on_event(key, event, blamed),
        }
    }

    /// Passes an engine's event to the disks and frontends, and then reports it to the rest of the daemon.
    fn on_event(&mut self, key: Key, event: Event, blamed: Option<usize>) {
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        resource.note_change();
        // Report a disk failure, and whether the failed replica still holds every acknowledged write.
        let is_intact = resource.engine().failed_without_loss();
        if is_intact || matches!(event, Event::DiskFailed(_)) {
            self.io
                .tell_disk_failed(resource.setup().resource, is_intact);
        }
        let resource = resource.setup().resource;
        // `doubtful`: a disk request is overdue. Start sampling the disk's statistics, to tell overload from a hang.
        if matches!(event, Event::Replica(facts) if facts.doubtful) && !self.busy.is_sampled(key) {
            self.busy
                .sample(&mut self.io, &mut self.resources, &self.disks, key);
        }
        let event = self
            .disks
            .on_event(&self.io, &self.resources, key, event, blamed);
        if event == Some(Event::VolumeClosed) {
            self.frontends().on_volume_closed(key);
        }
        self.frontends().on_resource_changed(key);
        if let Some(event) = event {
            self.io.tell(ShardEvent::Engine { resource, event });
        }
    }

    fn poll_leases(&mut self) {
        self.resources.poll_leases();
        self.work();
    }

    /// Voids all leases after the machine was suspended: their clock stood still meanwhile, so nothing may be
    /// answered under them (R2). Takes two clock readings without a system call, so it can run in every turn before
    /// anybody is answered.
    fn poll_suspension(&mut self) {
        let Some(slept) = self.suspend.look((self.suspended)()) else {
            return;
        };
        tracing::warn!(
            slept_ms = slept.as_millis(),
            "this machine was suspended, so its leases are void"
        );
        self.resources.void_leases();
        self.work();
        self.disconnect_clients_without_lease();
    }

    /// After a stall or suspend: disconnects the clients of each Primary that has lost its lease, so that their queued
    /// replies are never sent.
    fn disconnect_clients_without_lease(&mut self) {
        for key in self.resources.keys_where(|it| it.role() == Role::Primary) {
            self.resources.recheck_lease(key);
            self.work();
            if let Some(resource) = self
                .resources
                .get(key)
                .filter(|it| it.lacks_role_or_lease())
            {
                tracing::warn!(
                    resource = resource.name(),
                    "the daemon was held up, and has no lease for this resource; its guests have to reconnect"
                );
                self.frontends().disconnect_all(key);
            }
        }
    }

    /// Whether clients or links wait for free buffer memory.
    fn has_memory_waiters(&mut self) -> bool {
        self.links.has_memory_waiters() || self.frontends().has_memory_waiters()
    }

    /// Reports to the other shards how much memory guests use and need here, and makes sure that those that wait are
    /// checked again.
    fn share_memory(&mut self) {
        // This is the daemon's only shard.
        if self.buffers.is_alone() {
            return;
        }
        let pressure = self.frontends().poll_memory();
        self.buffers
            .report(self.io.now(), pressure, || self.resources.suspended_bytes());
        if self.has_memory_waiters() {
            self.buffers.ask_again(&mut self.io);
        }
    }

    /// Publishes a new snapshot of each resource that has changed and is due for one.
    fn publish(&mut self) {
        let mut snapshots = Vec::new();
        let mut nr = 0;
        // The *stirred* resources are those that may have changed in this turn.
        while let Some(key) = self.resources.stirred(nr) {
            nr += 1;
            if self
                .resources
                .get(key)
                .is_some_and(|it| it.is_publication_due(self.io.now()))
            {
                self.frontends().on_resource_changed(key);
                snapshots.extend(self.next_snapshot(key).map(|(id, it)| (id, Some(it))));
                self.links.dial(&mut self.io, &mut self.resources, key);
            }
        }
        if !snapshots.is_empty() {
            self.io.publish(snapshots);
        }
    }

    /// Puts the snapshot of a resource together; `None` if nothing has changed since the last one.
    fn next_snapshot(&mut self, key: Key) -> Option<(ResourceId, ShardSnapshot)> {
        let (resource, now) = (self.resources.get_mut(key)?, self.io.now());
        let is_regular = resource.begin_publication(now);
        if let Some(error) = resource.take_client_error() {
            self.io.tell_client_error(resource.setup().resource, error);
        }
        let (nbd_clients, nbd_returns) = self.clients.publish(key, resource, is_regular);
        let disks = self
            .disks
            .status(&self.io, key, resource.published().disk)?;
        let paths = self.links.status(key, now)?;
        self.links
            .report_compression(&self.io, key, resource.setup().resource);
        let row = &resource.setup().row;
        let failed_place = disks.failed_place.and_then(|it| row.disk_index(it));
        let nbd_clients = resource.by_disk_index(nbd_clients);
        let snapshot = ShardSnapshot {
            engine: Snapshot {
                disk: disks.state,
                ..resource.published().clone()
            },
            at: now,
            nbd_clients,
            nbd_returns,
            device_claims: self.admission.device_claims(&self.clients, key, resource),
            vhost_interruptions: self.vhost.interruptions(key),
            volumes: resource.volumes(),
            io_backend: disks.io_backend,
            attach_error: disks.attach_error,
            failed_place,
            disk_failure: disks.disk_failure,
            unfinished: disks.unfinished,
            devices: disks.devices,
            path: paths.path,
            path_faults: paths.path_faults,
            by_path: paths.by_path,
        };
        Some((
            resource.setup().resource,
            resource.end_publication(snapshot)?,
        ))
    }

    /// Sends everything queued, one send per socket.
    fn flush(&mut self) {
        self.poll_suspension();
        if clock::now().since(self.io.now()) > STALL {
            // R2: the replies that wait to be sent were made while the lease held. If it has lapsed, they are dropped
            // with their connections.
            self.io.read_clock();
            self.poll_leases();
            self.disconnect_clients_without_lease();
        }
        self.frontends().flush();
        self.drive_links(PeerLinks::flush);
        if self.buffers.take_freed() && self.has_memory_waiters() {
            // Otherwise the loop might sleep although the freed memory is enough for those that wait for it.
            self.io.wake();
        }
    }

    /// Allocates nothing, since tests count the allocations of this thread.
    fn check_invariants(&mut self) {
        self.resources
            .check_invariants(|key, it| self.links.dial_at(key, it));
        self.disks.check_invariants(&self.resources);
        self.links.check_invariants(&self.resources);
        self.clients.check_invariants(&self.resources);
        self.admission
            .check_invariants(&self.resources, &self.clients);
        self.requests.check_invariants(&self.clients);
        self.frontends().check_invariants();
    }
}
