//! The data path. Each shard is one thread that owns an I/O backend and everything that moves bytes on it: the
//! engines and disks of its resources, their NBD clients, and the links to the peer.
//!
//! One turn of the event loop: wait; give commands, completions and deadlines to engines and sessions as inputs;
//! carry out the actions that they return; then send, once per socket, everything that was queued for it. The shard
//! decides nothing: whether a write may be acknowledged is the engine's business, whether this node may serve is
//! the controller's.
//!
//! ```text
//!             ┌── completion ─────────────── backend.turn() ◀───────────────┐
//!             ▼                                                             │
//!   NBD session, link decoder ──▶ inputs ──▶ Engine::handle ──▶ actions ──▶ disk and metadata
//!             ▲                                                 │           queues, send queues
//!             └───────────── replies, frames ◀──────────────────┘
//! ```
//!
//! Invariant: actions are carried out in order, in the turn that produced them; queued data waits for nothing but
//! its socket.

#[path = "event_loop.rs"]
mod actions;
pub(crate) mod api;
#[path = "reactor/assignment.rs"]
mod assignment;
#[path = "disk/attach.rs"]
mod attach;
#[path = "nbd/block_status.rs"]
mod block_status;
#[path = "nbd/client.rs"]
mod client;
#[path = "nbd/sessions/closing.rs"]
mod closing;
mod commands;
#[path = "reactor/counter.rs"]
mod counts;
#[path = "nbd/delivery.rs"]
mod delivery;
#[path = "resources/engine.rs"]
mod engine;
#[path = "nbd/exports.rs"]
mod exports;
#[path = "disk/owner_check.rs"]
mod foreign_disks;
#[path = "nbd/forward.rs"]
mod forward;
#[path = "reactor/group.rs"]
mod group;
#[path = "buffers/mod.rs"]
mod guest_buffers;
#[path = "nbd/sessions/handshake.rs"]
mod handshakes;
#[path = "nbd/listeners.rs"]
mod idle_sockets;
#[path = "peer/link.rs"]
mod link;
#[path = "peer/link_end.rs"]
mod link_end;
#[path = "peer/mod.rs"]
mod links;
#[path = "frontend/process.rs"]
mod machine;
#[path = "buffers/shared.rs"]
mod memory;
#[path = "frontend/migration.rs"]
mod migration;
#[path = "handover.rs"]
mod moving;
#[path = "nbd/sessions/mod.rs"]
mod nbd;
#[path = "nbd/catalog.rs"]
mod offers;
pub(crate) mod offline_metadata;
#[path = "frontend/owners.rs"]
mod one_guest;
#[path = "disk/outside_writes.rs"]
mod past_writes;
#[path = "reactor/queue.rs"]
mod queue;
#[path = "frontend/admission.rs"]
mod reserved;
#[path = "resources/resource.rs"]
mod resource;
#[path = "resources/mod.rs"]
mod resources;
#[path = "peer/tls.rs"]
mod secure_link;
#[path = "router.rs"]
mod spread;
#[path = "nbd/memory_waiters.rs"]
mod stalled;
#[path = "frontend/roster.rs"]
mod standing;
#[path = "nbd/successors.rs"]
mod successors;
#[path = "disk/survey.rs"]
mod survey;
#[path = "nbd/tcp.rs"]
mod tcp;
#[cfg(test)]
mod tests;
#[path = "net/tls.rs"]
mod tls;
#[path = "reactor/token.rs"]
mod token;
#[path = "disk/unmapping.rs"]
mod unmapping;

pub(super) use one_guest::{guests_on_record, owners_file, owners_on_record, pids_passed_on};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::thread::JoinHandle;

use core::time::Duration;

use nbd_frontend::NbdError;
use nix::errno::Errno;
use replicator::engine::{HeldReason, Input, Outbox};
use replicator::io::clock::SuspendWatch;
use replicator::io::{Backend, BufferPool, Completion, OpKey, Wait, clock, open_backend};
use replicator::types::slab::{Key, Slab};
use replicator::types::{Instant, Payload, ResourceId, Role, time::earliest};

use self::api::{ShardCommand, ShardEvent, ShardSetup, ShardSink};
pub(in crate::daemon) use assignment::{SHARDS_MAX, shards_for};
pub use attach::{Devices, Opener};
use block_status::StatusQuery;
use client::{Client, GuestRef};
use counts::Counted;
pub use engine::{EngineFactory, ReplicationEngine, engines};
use forward::Forward;
use group::ShardGroup;
use guest_buffers::GuestBuffers;
use idle_sockets::IdleSocket;
use link::Link;
pub use moving::Moved;
pub use queue::ShardQueue;
use resource::Resource;
use resources::Resources;
pub use spread::{Spread, start};
use standing::Standings;
use token::Owner;

/// A longer turn means that the process was stopped for a while (SIGSTOP, a debugger, swapping). Its replies passed
/// the gate too long ago, so the gate is checked again before anything is sent. Below the clock allowance of the
/// fastest timing profile (100 ms).
const STALL: Duration = Duration::from_millis(50);

/// Snapshots of a busy resource are published this often; state changes are published at once.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between snapshots of a resource that only exchanges pings with its peer.
const IDLE_PUBLISH_INTERVAL: Duration = Duration::from_secs(10);

/// A running shard.
#[derive(Debug)]
pub struct ShardThread {
    /// The shard's command queue.
    pub queue: Arc<ShardQueue>,
    /// The event loop; it ends after [`ShardCommand::Stop`].
    pub thread: JoinHandle<()>,
}

/// The environment of a shard's thread; tests replace parts of it.
pub struct Surroundings {
    /// Makes the I/O backend; called on the thread that uses it.
    pub backend: Box<dyn FnOnce() -> Result<Box<dyn Backend>, Errno> + Send>,
    /// Time the machine has been suspended since it booted.
    pub suspended: Box<dyn Fn() -> Duration + Send>,
    /// Opens devices; called on a separate thread, since it may block.
    pub opener: Opener,
    /// The other shards of this daemon.
    group: ShardGroup,
}

impl Surroundings {
    /// The real backend, clock and devices of this host.
    #[must_use]
    pub fn real() -> Self {
        Self {
            backend: Box::new(open_backend),
            suspended: Box::new(clock::suspended),
            opener: Arc::new(attach::open_devices),
            group: ShardGroup::default(),
        }
    }
}

/// Starts a shard's thread and waits until it takes commands.
///
/// # Errors
/// When a thread, the backend or a socket cannot be created.
pub fn start_in(
    surroundings: Surroundings,
    setup: ShardSetup,
    sink: Box<dyn ShardSink>,
    engines: EngineFactory,
) -> io::Result<ShardThread> {
    let (ready, is_ready) = mpsc::channel();
    let thread = std::thread::Builder::new()
        .name(surroundings.group.thread_name())
        .spawn(move || {
            // The thread that uses the ring must create it: the kernel accepts submissions from one thread only.
            let shard = Shard::new(surroundings, setup, sink, engines);
            match shard {
                Ok(shard) => {
                    if ready.send(Ok(Arc::clone(&shard.queue))).is_ok() {
                        shard.run();
                    }
                }
                // If the caller no longer waits, nothing is lost: nothing was started.
                Err(error) => drop(ready.send(Err(error))),
            }
        })?;
    let queue = is_ready
        .recv()
        .map_err(|_| io::Error::other("the shard ended at once"))??;
    Ok(ShardThread { queue, thread })
}

/// Deadlines other than those of resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// A client's handshake or the end of its connection takes too long, or a waiting client is checked again.
    Client(Key),
    /// Setting up or closing a link takes too long.
    Link(Key),
    /// A link's TLS handshake may continue after a pause; the oldest link comes first.
    LinkHandshake { born: u64, link: Key },
    /// Searching a file for holes takes too long.
    Look(Key),
    /// A client to be passed on has waited long enough for earlier clients that have left.
    Forward(Key),
    /// A client that a newcomer overtook may have acknowledged an answer by now (see `delivery`).
    Passed(Key),
    /// A client's TLS handshake may continue after a pause; the oldest client comes first.
    Handshake { born: u64, client: Key },
    /// Accepting NBD clients by TCP begins, or resumes after an error.
    Accept,
    /// Accepting connections of the peer resumes after an error.
    LinkAccept { listener: u32 },
    /// Checks whether devices that free nothing on a trim do so by now.
    Unmapping(Key),
    /// Payloads whose memory other clients wait for may have stalled.
    Payloads,
    /// Other shards may have released memory that clients here wait for.
    Memory,
    /// Clients of a socket whose resource is not up are closed from now on: it did not come up in time, or
    /// accepting had failed.
    IdleSocket(Key),
}

struct Shard {
    setup: ShardSetup,
    group: ShardGroup,
    sink: Box<dyn ShardSink>,
    engines: EngineFactory,
    backend: Box<dyn Backend>,
    suspended: Box<dyn Fn() -> Duration>,
    suspend: SuspendWatch,
    queue: Arc<ShardQueue>,
    /// Buffers for disk operations; bounded by the engines' own limits.
    pool: BufferPool,
    /// Buffers for what the peer sends. Separate from those of guests, so that no guest can keep the
    /// acknowledgements for all others from being received.
    link_pool: BufferPool,
    /// Buffers for clients that are passed on to the Primary.
    forward_pool: BufferPool,
    guest_buffers: GuestBuffers,
    /// The time used for all inputs of this turn.
    now: Instant,
    /// The daemon has begun to stop.
    is_closing: bool,
    stopping: bool,

    resources: Resources,
    /// Value of [`ShardSetup::lease_changes`] when the leases were last checked; `None`: check them in any case,
    /// since a resource was added or activated.
    leases_seen: Option<u64>,
    by_id: BTreeMap<ResourceId, Key>,
    opener: Opener,
    /// Resources whose devices a thread is opening, with the number of the attach that it works for.
    opening: BTreeMap<ResourceId, u64>,
    attach_orders: u64,
    clients: Slab<Client>,
    /// States of the TCP clients that have not chosen a resource yet.
    undecided: Standings,
    /// Clients whose sessions are over, and since when.
    leavers: BTreeMap<Key, Instant>,
    forwards: Slab<Forward>,
    links: Slab<Link>,
    /// Guest requests that engines have not answered.
    requests: Slab<GuestRef>,
    /// Block status requests under way, with the holes found so far.
    statuses: Slab<StatusQuery>,
    /// One for each search for holes under way, including those whose client no longer waits.
    looks: Vec<Counted>,
    /// Surveys of thin volumes that were begun so far.
    surveys: u64,
    /// Reads under way for guests that are being migrated here, by their requests: which bytes of its blocks each wants.
    peeks: BTreeMap<Key, Range<usize>>,
    timers: BTreeSet<(Instant, Timer)>,
    link_listeners: Vec<links::Listener>,
    /// Last value read from [`ShardSetup::silent_paths`].
    silent_paths: u8,
    link_ration: tcp::Ration,
    /// Ration of TLS handshakes for links from the peer's addresses; `link_ration` is for all other addresses.
    peer_ration: tcp::Ration,
    tcp: Option<tcp::NbdListener>,
    /// The accept in flight on the TCP listener of NBD.
    tcp_accept: Option<OpKey>,
    idle_sockets: Slab<IdleSocket>,
    /// The daemon is restarting: this process accepts no more clients, the next one will.
    keeps_listeners: bool,
    /// Connections made so far, NBD clients and links together.
    connections: u64,

    /// Inputs that engines have yet to handle in this turn.
    inputs: VecDeque<(Key, Input)>,
    /// Guest requests to be answered with an error, without asking an engine.
    refused: VecDeque<(Key, NbdError)>,
    dirty_clients: Vec<Key>,
    dirty_links: Vec<Key>,
    /// Clients that wait until requests of clients that left before them have been read, in order of arrival (see
    /// `successors`).
    entering: Vec<Key>,
    /// Connections that wait for free buffer memory.
    starved: Vec<Owner>,
    /// From when on a client that was never answered goes before those that were, see [`Self::put_in_order`].
    newcomer_next: Instant,
    /// [`Timer::Payloads`] is set.
    watches_payloads: bool,
    /// [`Timer::Memory`] is set.
    asks_for_memory: bool,
    /// Scratch buffer for decrypted bytes, kept for its capacity.
    inside: Vec<u8>,

    /// Number of writes sent to the peer in this turn.
    fresh_mirrored_writes: usize,

    /// Scratch list of engine actions, kept for its capacity, like `nbd_out` for sessions.
    actions: Outbox,
    nbd_out: nbd_frontend::Outbox<replicator::io::AlignedBuf, Payload>,
}

impl Shard {
    fn new(
        surroundings: Surroundings,
        mut setup: ShardSetup,
        sink: Box<dyn ShardSink>,
        engines: EngineFactory,
    ) -> io::Result<Self> {
        let Surroundings {
            backend,
            suspended,
            opener,
            group,
        } = surroundings;
        let backend = backend()?;
        let listeners = std::mem::take(&mut setup.listeners);
        let nbd_tcp = setup.nbd_tcp.take();
        let mut shard = Self {
            queue: Arc::new(ShardQueue::new(backend.waker())),
            guest_buffers: GuestBuffers::in_group(&group),
            pool: BufferPool::new(),
            link_pool: group.memory().links(group.nr),
            forward_pool: BufferPool::new(),
            setup,
            group,
            sink,
            engines,
            backend,
            suspend: SuspendWatch::new(&suspended),
            suspended,
            now: clock::now(),
            is_closing: false,
            stopping: false,
            resources: Resources::new(),
            leases_seen: None,
            by_id: BTreeMap::new(),
            opener,
            opening: BTreeMap::new(),
            attach_orders: 0,
            clients: Slab::default(),
            undecided: Standings::default(),
            leavers: BTreeMap::new(),
            forwards: Slab::default(),
            links: Slab::default(),
            requests: Slab::default(),
            statuses: Slab::default(),
            looks: Vec::new(),
            surveys: 0,
            peeks: BTreeMap::new(),
            timers: BTreeSet::new(),
            link_listeners: Vec::new(),
            silent_paths: 0,
            link_ration: tcp::Ration::new(clock::now()),
            peer_ration: tcp::Ration::new(clock::now()),
            tcp: None,
            tcp_accept: None,
            idle_sockets: Slab::default(),
            keeps_listeners: false,
            connections: 0,
            inputs: VecDeque::new(),
            refused: VecDeque::new(),
            dirty_clients: Vec::new(),
            dirty_links: Vec::new(),
            entering: Vec::new(),
            starved: Vec::new(),
            newcomer_next: Instant::ZERO,
            watches_payloads: false,
            asks_for_memory: false,
            inside: Vec::new(),
            fresh_mirrored_writes: 0,
            actions: Outbox::new(),
            nbd_out: nbd_frontend::Outbox::new(),
        };
        shard.listen_for_links(listeners)?;
        shard.listen_for_clients(nbd_tcp)?;
        shard.adopt_inherited_sockets()?;
        Ok(shard)
    }

    /// Runs until [`ShardCommand::Stop`]. A broken backend or a violated invariant ends it with
    /// [`ShardEvent::Fatal`]: the process must not go on without it.
    fn run(mut self) {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.turns()));
        let error = match outcome {
            Ok(Ok(())) => return,
            Ok(Err(errno)) => format!("the event loop failed: {errno}"),
            Err(_) => "the event loop panicked; its message is above".to_owned(),
        };
        self.sink.tell(ShardEvent::Fatal { error });
    }

    fn turns(&mut self) -> Result<(), Errno> {
        let mut done = Vec::new();
        while !self.stopping {
            let timeout = self
                .next_deadline()
                .map(|deadline| deadline.since(clock::now()));
            // A single guest write on an idle pair: nothing can be done before both the disk and the peer have
            // answered.
            let for_two = self.requests.len() == 1 && self.fresh_mirrored_writes == 1;
            self.fresh_mirrored_writes = 0;
            self.backend.turn(Wait { timeout, for_two }, &mut done)?;
            self.queue.note_turn();
            self.now = clock::now();
            self.look_at_suspension();
            self.look_at_leases();
            self.look_at_paths();
            self.look_at_isolation();
            self.take_commands();
            // Each completion reaches its engine before anything else does: after a failed metadata write, the
            // engine must not ask for operations that rely on those dropped with it.
            self.work();
            for completion in done.drain(..) {
                self.on_completion(completion);
                self.work();
            }
            self.meet_deadlines();
            self.retry_starved();
            self.let_in();
            self.share_memory();
            self.work();
            self.end_forwards_that_are_over();
            self.call_primaries();
            self.publish();
            self.flush();
        }
        Ok(())
    }

    fn on_completion(&mut self, completion: Completion) {
        match Owner::of(completion.token) {
            Some(Owner::Disk(place)) => self.on_disk(place, completion),
            Some(Owner::Meta(place)) => self.on_meta(place, completion),
            Some(Owner::NbdAccept(key)) => self.on_client_accepted(key, completion),
            Some(Owner::NbdTcpAccept) => self.on_tcp_accepted(completion),
            Some(Owner::ClientRecv(key)) => self.on_client_received(key, completion),
            Some(Owner::ClientSend(key)) => self.on_client_sent(key, completion),
            Some(Owner::LinkAccept { listener }) => self.on_link_accepted(listener, completion),
            Some(Owner::LinkConnect(key)) => self.on_link_connected(key, &completion),
            Some(Owner::LinkRecv(key)) => self.on_link_received(key, completion),
            Some(Owner::LinkSend(key)) => self.on_link_sent(key, completion),
            Some(Owner::ForwardRecv(key, side)) => self.on_forward_received(key, side, completion),
            Some(Owner::ForwardSend(key, side)) => self.on_forward_sent(key, side, completion),
            Some(Owner::IdleSocket(key)) => self.on_turned_away(key, completion),
            Some(Owner::Extents(key)) => self.on_extents_found(key, completion),
            Some(Owner::Peek(key)) => self.on_peeked(key, completion),
            None => tracing::error!(
                token = completion.token.0,
                "completion of nobody's operation"
            ),
        }
    }

    /// Gives inputs to engines and carries out their actions, until nothing is left to do.
    fn work(&mut self) {
        loop {
            self.work_inputs();
            let Some((request, error)) = self.refused.pop_front() else {
                return;
            };
            self.answer_request(request, |_, _| nbd_frontend::Completion::Failed(error));
        }
    }

    fn work_inputs(&mut self) {
        if self.inputs.is_empty() {
            return;
        }
        let mut actions = std::mem::take(&mut self.actions);
        while let Some((key, input)) = self.inputs.pop_front() {
            let Some(resource) = self.resources.get_mut(key) else {
                continue;
            };
            if resource.removing {
                continue;
            }
            resource.handle(self.now, input, &mut actions);
            for action in actions.drain(..) {
                self.act(key, action);
            }
            self.look_at_returning(key);
        }
        self.actions = actions;
    }

    /// Passes leases that have changed to their engines: returned after a lapse, prolonged, or revoked (R5).
    fn look_at_leases(&mut self) {
        let changes = self.setup.lease_changes.load(Ordering::Acquire);
        if self.leases_seen == Some(changes) {
            return;
        }
        self.leases_seen = Some(changes);
        for key in self.resources.keys_where(Resource::lease_changed) {
            if let Some(resource) = self.resources.get_mut(key) {
                let until = resource.take_lease();
                self.inputs.push_back((key, Input::Lease { until }));
            }
        }
        self.work();
    }

    /// Voids all leases after the machine was suspended: their clock stood still meanwhile, so nothing may be
    /// answered under them (R2). Takes two clock readings without a system call, so it can run in every turn before
    /// anybody is answered.
    fn look_at_suspension(&mut self) {
        let Some(slept) = self.suspend.look((self.suspended)()) else {
            return;
        };
        tracing::warn!(
            slept_ms = slept.as_millis(),
            "this machine was suspended, so its leases are void"
        );
        for key in self.resources.keys_where(|_| true) {
            if let Some(resource) = self.resources.get_mut(key) {
                resource.void_lease();
            }
            let until = Instant::ZERO;
            self.inputs.push_back((key, Input::Lease { until }));
        }
        self.work();
        self.drop_clients_at_shut_gates();
    }

    fn next_deadline(&mut self) -> Option<Instant> {
        let of_timers = self.timers.first().map(|&(deadline, _)| deadline);
        earliest(of_timers, self.resources.settle())
    }

    fn meet_deadlines(&mut self) {
        while let Some(key) = self.resources.next_due(self.now) {
            let resource = self.resources.get(key);
            let Some(duties) = resource.and_then(|it| it.duties(self.now)) else {
                continue;
            };
            if duties.tick {
                self.inputs.push_back((key, Input::Tick));
            }
            if duties.attach {
                self.try_attach(key);
            }
            if duties.dial {
                self.dial(key);
            }
            if duties.accept {
                self.arm_nbd_accept(key);
            }
        }
        while let Some(&(deadline, timer)) = self.timers.first() {
            if deadline > self.now {
                break;
            }
            self.timers.pop_first();
            match timer {
                Timer::Client(key) => self.on_client_timer(key),
                Timer::Link(key) => self.on_link_timer(key),
                Timer::Look(key) => self.end_look(key, Vec::new()),
                Timer::Handshake { client, .. } | Timer::Passed(client) => {
                    self.pump_client(client);
                }
                Timer::LinkHandshake { link, .. } => self.pump_link(link),
                Timer::Accept => self.arm_tcp_accept(),
                Timer::LinkAccept { listener } => self.arm_link_accept(listener),
                Timer::Unmapping(key) => self.look_at_unmapping(key),
                Timer::Payloads => self.end_stalled_payloads(),
                // Clients that wait to be passed on are checked in every turn.
                Timer::Forward(_) => {}
                Timer::Memory => self.asks_for_memory = false,
                Timer::IdleSocket(key) => self.turn_away(key),
            }
        }
    }

    fn note_starved(&mut self, owner: Owner) {
        let known = match owner {
            Owner::ClientRecv(key) => self
                .clients
                .get_mut(key)
                .is_none_or(|client| std::mem::replace(&mut client.starved, true)),
            // There are only a few links.
            _ => self.starved.contains(&owner),
        };
        if !known {
            self.starved.push(owner);
        }
    }

    /// Retries connections that waited for buffers. Buffers return through this loop's own work, so no wake-up is
    /// needed; for those of other shards see [`Self::share_memory`].
    fn retry_starved(&mut self) {
        let mut waiting = std::mem::take(&mut self.starved);
        self.put_in_order(&mut waiting);
        for owner in waiting {
            match owner {
                Owner::ClientRecv(key) => {
                    if let Some(client) = self.clients.get_mut(key) {
                        if !self.guest_buffers.might_serve(client) {
                            self.starved.push(owner);
                            self.watch_payloads();
                            continue;
                        }
                        client.starved = false;
                        if !client.had_answer {
                            self.newcomer_next = self.now.plus(memory::NEWCOMER_EVERY);
                        }
                    }
                    self.pump_client(key);
                }
                Owner::LinkRecv(key) => self.pump_link(key),
                _ => {}
            }
        }
    }

    fn publish(&mut self) {
        let of_loop = self.backend.kind();
        let mut news = Vec::new();
        let mut nr = 0;
        while let Some(key) = self.resources.stirred(nr) {
            nr += 1;
            let resource = self.resources.get(key);
            if !resource.is_some_and(|it| it.is_publication_due(self.now)) {
                continue;
            }
            self.renew_list(key);
            self.put_up_offer(key);
            let Some(resource) = self.resources.get_mut(key) else {
                continue;
            };
            if let Some(snapshot) = resource.next_publication(self.now, of_loop) {
                news.push((resource.setup.resource, Some(snapshot)));
            }
            if resource.due_dial(self.now).is_some() {
                self.dial(key);
            }
        }
        if !news.is_empty() {
            self.sink.publish(news);
        }
    }

    /// Sends everything queued, one send per socket.
    fn flush(&mut self) {
        self.look_at_suspension();
        if clock::now().since(self.now) > STALL {
            self.check_gates_again();
        }
        let mut dirty = std::mem::take(&mut self.dirty_clients);
        dirty.drain(..).for_each(|key| self.flush_client(key));
        keep_capacity(&mut self.dirty_clients, dirty);
        let mut dirty = std::mem::take(&mut self.dirty_links);
        dirty.drain(..).for_each(|key| self.flush_link(key));
        keep_capacity(&mut self.dirty_links, dirty);
    }

    /// Applies R2 after a stall: the replies that wait to be sent were made while the lease held. If it has lapsed,
    /// they are dropped with their connections.
    fn check_gates_again(&mut self) {
        self.now = clock::now();
        self.look_at_leases();
        self.drop_clients_at_shut_gates();
    }

    fn drop_clients_at_shut_gates(&mut self) {
        for key in self
            .resources
            .keys_where(|resource| resource.role() == Role::Primary)
        {
            let Some(resource) = self.resources.get(key) else {
                continue;
            };
            // Not a tick: that would end the session of a peer whose last messages have not been read yet.
            let until = resource.lease_in_force();
            self.inputs.push_back((key, Input::Lease { until }));
            self.work();
            let closed = self.resources.get(key).is_some_and(|resource| {
                let snapshot = resource.snapshot();
                snapshot.role != Role::Primary || snapshot.held == Some(HeldReason::Lease)
            });
            if closed {
                tracing::warn!(
                    "stopped or suspended for longer than the lease; guests have to reconnect"
                );
                self.drop_clients(key);
            }
        }
    }

    /// Sequence number of a new connection; older connections have smaller ones.
    fn next_born(&mut self) -> u64 {
        self.connections += 1;
        self.connections
    }

    fn take_commands(&mut self) {
        for command in self.queue.take() {
            if matches!(command, ShardCommand::Stop) {
                self.stopping = true;
                return;
            }
            self.on_command(command);
            self.work();
        }
    }
}

/// Puts back a list that was taken and emptied, keeping its capacity and the entries added meanwhile.
fn keep_capacity(list: &mut Vec<Key>, mut emptied: Vec<Key>) {
    emptied.append(list);
    *list = emptied;
}
