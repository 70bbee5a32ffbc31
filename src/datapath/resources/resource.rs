//! One resource on the shard: its engine, its lease, and its published state.
//!
//! The *shard* is the data path thread, the *engine* the I/O-free replication state machine, and the *lease* the time
//! until which this Primary may serve. A *snapshot* is a copy of the status, which is *published* for other threads.
//! The *row* is the address space that holds all volumes of the resource, and a *place* a volume's position in it;
//! removed volumes may leave gaps there.

use std::sync::Arc;

use core::time::Duration;

use replicator::engine::{
    Action, Counters, Engine, GuestError, GuestKind, HeldReason, Input, Outbox, Snapshot,
};
use replicator::io::clock;
use replicator::protocol::Message;
use replicator::types::time::earliest;
use replicator::types::{BlockCount, Instant, Role, VolumeRow};

use super::engine::InputHandler;
use super::lease::Lease;
use super::link_use::SharedLinkUse;
use super::publication::Publication;
use crate::api::{NbdClient, ResourceSetup, ShardSnapshot, Traffic, VolumeSnapshot};

type ClientList = Arc<[NbdClient]>;

/// A resource on the shard that runs it.
pub(crate) struct Resource {
    setup: ResourceSetup,
    engine: Box<Engine>,
    handler: InputHandler,
    lease: Lease,
    publication: Publication,
    /// Guests' traffic by volume, if the resource has or had several; the engine counts that of a single volume.
    traffic: Vec<Traffic>,
    /// The last argument and result of [`Self::by_disk_index`].
    renumbered: Option<(ClientList, ClientList)>,
    /// The engine was Primary after its last input.
    was_primary: bool,
    secondary_since: Duration,
    removing: bool,
    /// The last error that a client has got since the last publication.
    client_error: Option<GuestError>,
}

impl Resource {
    pub(super) fn new(
        setup: ResourceSetup,
        (engine, handler): (Box<Engine>, InputHandler),
        now: Instant,
    ) -> Self {
        let traffic = match setup.row.is_several() {
            true => vec![Traffic::default(); setup.row.count()],
            false => Vec::new(),
        };
        Self {
            lease: Lease::new(Arc::clone(&setup.lease)),
            publication: Publication::new(engine.snapshot(), now),
            setup,
            engine,
            handler,
            traffic,
            renumbered: None,
            was_primary: false,
            secondary_since: clock::since_boot(),
            removing: false,
            client_error: None,
        }
    }

    /// Gives one input to the engine, and records whether its status may have changed and whether it stopped being
    /// Primary.
    pub(crate) fn handle(&mut self, now: Instant, input: Input, out: &mut Outbox) {
        let (is_tick, is_keep_alive) = (matches!(input, Input::Tick), is_keep_alive(&input));
        (self.handler)(&mut self.engine, now, input, out);
        // A step that only exchanges keep-alives needs no new snapshot. A tick that sends nothing does not count as
        // idle, since it may have changed any part of the state.
        let may_be_idle = is_keep_alive || is_tick && !out.is_empty();
        let is_idle = may_be_idle
            && out.iter().all(is_ping)
            && self.engine.held_reason() == self.published().held;
        self.publication.note_activity(is_idle);
        let is_primary = self.role() == Role::Primary;
        if std::mem::replace(&mut self.was_primary, is_primary) && !is_primary {
            self.secondary_since = clock::since_boot();
        }
    }

    pub(crate) fn setup(&self) -> &ResourceSetup {
        &self.setup
    }

    pub(crate) fn name(&self) -> &str {
        &self.setup.name
    }

    /// The engine, for questions; inputs go through [`Resources::push`](super::Resources::push).
    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    /// The engine, to tell it facts about its devices, which cause no actions.
    pub(crate) fn engine_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }

    /// Tells the engine how all resources of the host use the network link, and adds its own recent use to that sum.
    pub(super) fn trade_link_use(&mut self, host: &SharedLinkUse) {
        host.add(self.engine.trade_link_use(host.get()));
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.engine.snapshot()
    }

    pub(crate) fn role(&self) -> Role {
        self.engine.role()
    }

    /// The engine's state at the last publication, which follows each of its events in the same turn.
    pub(crate) fn published(&self) -> &Snapshot {
        self.publication.state()
    }

    /// Time since boot at which the resource was added, or this node last ceased to be its Primary.
    pub(crate) fn secondary_since(&self) -> Duration {
        self.secondary_since
    }

    /// Whether the engine would answer no request now, for its role or its lease (R2).
    pub(crate) fn lacks_role_or_lease(&self) -> bool {
        let snapshot = self.snapshot();
        snapshot.role != Role::Primary || snapshot.held == Some(HeldReason::Lease)
    }

    pub(super) fn lease(&self) -> &Lease {
        &self.lease
    }

    pub(super) fn lease_mut(&mut self) -> &mut Lease {
        &mut self.lease
    }

    /// From now on the engine gets no input; the resource stays only until its last disk operation has ended.
    pub(crate) fn begin_removal(&mut self) {
        self.removing = true;
    }

    pub(crate) fn is_removing(&self) -> bool {
        self.removing
    }

    /// Whether the volume at `place` still exists with at least the `len` bytes that a client was offered. Every volume
    /// but the first can be removed, and another may then get its place or its blocks.
    pub(crate) fn still_has_volume(&self, place: usize, len: u64) -> bool {
        let row = &self.setup.row;
        place == 0 || row.size_of(place, self.engine.offered_blocks()).bytes().0 >= len.max(1)
    }

    /// Renumbers the clients' volumes from places to the indexes of the configuration, which has no gaps. The result is
    /// cached, since readers detect changes by comparing pointers.
    pub(crate) fn by_disk_index(&mut self, clients: Arc<[NbdClient]>) -> Arc<[NbdClient]> {
        let row = &self.setup.row;
        if row.disk_places().count() == row.count() {
            return clients;
        }
        let known = self
            .renumbered
            .take()
            .filter(|(from, _)| Arc::ptr_eq(from, &clients));
        let renumber = |it: &NbdClient| NbdClient {
            place: row.disk_index(it.place).unwrap_or(0),
            ..it.clone()
        };
        let to = known.map_or_else(|| clients.iter().map(renumber).collect(), |(_, to)| to);
        self.renumbered = Some((clients, Arc::clone(&to)));
        to
    }

    /// Replaces the row, after volumes were added or dropped at its end, or a removed volume has lost its disk.
    pub(crate) fn set_row(&mut self, row: VolumeRow) {
        if self.traffic.is_empty() {
            // The engine counted the traffic of the only volume so far.
            let Counters {
                reads,
                read_bytes,
                writes,
                written_bytes,
                flushes,
                discarded_bytes,
                ..
            } = self.snapshot().counters;
            self.traffic.push(Traffic {
                reads,
                read_bytes,
                writes,
                written_bytes,
                flushes,
                discarded_bytes,
            });
        }
        self.traffic.resize(row.count(), Traffic::default());
        self.renumbered = None;
        self.setup.row = row;
        self.note_change();
    }

    /// Counts a guest's request to the volume at `place`.
    pub(crate) fn count_request(&mut self, place: usize, kind: &GuestKind) {
        if let Some(traffic) = self.traffic.get_mut(place) {
            traffic.note(kind);
        }
    }

    /// Notes that the resource's state may differ from the published one, and has it published in this turn.
    pub(crate) fn note_change(&mut self) {
        self.publication.note_change();
    }

    /// Notes a change that can wait for the next regular publication.
    pub(crate) fn note_minor_change(&mut self) {
        self.publication.note_activity(/* is_idle */ false);
    }

    pub(crate) fn note_client_error(&mut self, error: GuestError) {
        self.client_error = Some(error);
        self.note_minor_change();
    }

    pub(crate) fn take_client_error(&mut self) -> Option<GuestError> {
        self.client_error.take()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.removing {
            true => None,
            false => earliest(self.engine.next_deadline(), self.publication.publish_at()),
        }
    }

    pub(crate) fn is_publication_due(&self, now: Instant) -> bool {
        !self.removing && self.publication.is_due(now)
    }

    /// Begins a publication. Returns whether it is a regular one, which includes minor changes.
    pub(crate) fn begin_publication(&mut self, now: Instant) -> bool {
        let is_regular = self.publication.is_interval_over(now);
        self.publication.begin(self.engine.snapshot(), now);
        is_regular
    }

    /// Returns the snapshot to publish; `None` if nothing has changed since the last one.
    pub(crate) fn end_publication(&mut self, snapshot: ShardSnapshot) -> Option<ShardSnapshot> {
        self.publication.end(snapshot)
    }

    /// The state of each volume; empty if there is only one.
    pub(crate) fn volumes(&self) -> Vec<VolumeSnapshot> {
        let total = BlockCount(self.published().size_blocks.unwrap_or(0));
        let row = &self.setup.row;
        if self.traffic.is_empty() {
            return Vec::new();
        }
        row.disk_places()
            .map(|place| {
                let marked = row
                    .ranges(place, total)
                    .map(|it| self.engine.marked_blocks(it).0);
                VolumeSnapshot {
                    start: row.start(place),
                    size_blocks: row.size_of(place, total).0,
                    marked_blocks: marked.sum(),
                    traffic: self.traffic.get(place).copied().unwrap_or_default(),
                }
            })
            .collect()
    }
}

/// Whether the input is a mere keep-alive: a ping, a pong or a lease renewal.
fn is_keep_alive(input: &Input) -> bool {
    match input {
        Input::Lease { until } => *until > Instant::ZERO,
        Input::Received { message, .. } => matches!(message, Message::Ping | Message::Pong),
        _ => false,
    }
}

fn is_ping(action: &Action) -> bool {
    matches!(
        action,
        Action::Send {
            message: Message::Ping | Message::Pong,
            ..
        }
    )
}
