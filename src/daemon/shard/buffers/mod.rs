//! Decides which NBD client gets memory for its next request, so that none can take what the others need.

use nbd_frontend::session::limits::UNSENT_BYTES_MAX;
use replicator::io::{AlignedBuf, BUFFER_ALIGN, BufferPool};

use super::client::{Client, RECEIVE_LEN};
use super::counts::Counted;
use super::group::ShardGroup;
use super::memory::InUse;

/// Memory for all guests on all shards, in bytes: write payloads, data read for them that they have not taken, and
/// receive buffers. Beyond it, requests wait. Two clients with their largest requests fit; a thousand with small
/// ones do, too.
pub(super) const GUEST_BYTES_MAX: usize = 256 << 20;
/// Long receive buffers are given out while at most this much guest memory is in use, so that idle connections
/// cannot keep payloads of others waiting. Beyond it a client keeps the short buffer of its handshake.
const RECEIVE_BYTES_MAX: usize = GUEST_BYTES_MAX / 2;
/// Part of [`GUEST_BYTES_MAX`] for writes held by `suspend-io`, of all resources together: a suspension may last,
/// and must not stop guests of other resources. Beyond it, further writes to resources that hold some stay in their
/// sockets, with everything behind them.
pub(super) const SUSPENDED_BYTES_MAX: usize = GUEST_BYTES_MAX / 4;
/// Part of [`GUEST_BYTES_MAX`] for write payloads that have arrived only in part, so that a client that stops in
/// the middle cannot use up the memory of the others. Beyond it, payloads wait in their sockets.
const AWAITED_BYTES_MAX: usize = GUEST_BYTES_MAX / 2;
/// Longer payloads than [`LONE_REQUEST_LEN_MAX`] begin only while all awaited ones take at most this many bytes:
/// however many clients stop in the middle of those, there is room for the usual writes of guests.
const AWAITED_BYTES_MAX_FOR_LONG: usize = AWAITED_BYTES_MAX / 4 * 3;
/// Payloads shorter than this do not count towards [`AWAITED_BYTES_MAX`]: of many small writes, some are always
/// split between two receives.
const AWAITED_LEN_MIN: usize = 16 << 10;
/// A client with nothing else in flight gets a buffer up to this length even when memory is short, so that clients
/// that never read their answers, or stop in the middle of a payload, cannot starve the others.
const LONE_REQUEST_LEN_MAX: usize = 4 << 20;
/// Most bytes granted in this way beyond [`GUEST_BYTES_MAX`]; the more clients there are, the less each is sure
/// to get.
const LONE_BYTES_MAX: usize = 128 << 20;
/// Clients that came when there were fewer may hold all of those bytes. Then only a request of this length is sure
/// to get its buffer, until they are cut off (`stalled`).
const LONE_REQUEST_LEN_MIN: usize = 4 << 10;
/// Instead of one long request, a client may have a queue of short ones that take this many bytes each, at most. They
/// are what would suffer most from going one at a time.
const SHORT_ROOM_MAX: usize = 16 << 10;
/// Part of [`LONE_BYTES_MAX`] up to which such queues are granted; the rest is kept for single requests.
const QUEUED_BYTES_MAX: usize = LONE_BYTES_MAX / 4 * 3;

/// Bytes of memory for a read: one block more than its length, in case it is not aligned, rounded up to a buffer
/// size of the pool.
pub(super) fn room_of(read_len: usize) -> usize {
    match read_len {
        0 => 0,
        len => BufferPool::footprint(len + BUFFER_ALIGN),
    }
}

/// Memory that a client's next request needs; lengths in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Want {
    /// A buffer for a payload that has arrived.
    Whole(usize),
    /// A buffer for a payload that is still arriving.
    Ahead(usize),
    /// Memory for the data of a read.
    Read(usize),
}

/// What a client gets even when memory is short.
#[derive(Clone, Copy, Debug, Default)]
struct Sure {
    /// Longest request; 0 if it has others under way.
    lone_len_max: usize,
    /// How many more short requests.
    short_count: usize,
}

/// This shard's part of the memory for guests.
#[derive(Default)]
pub(super) struct GuestBuffers {
    group: ShardGroup,
    /// Write payloads and receive buffers.
    pool: BufferPool,
    /// Bytes for reads under way and for answers that were not sent yet.
    read_room: usize,
    /// Part of `read_room` that was granted to the client being served.
    granted: usize,
    /// Part of `read_room` that the client being served had before.
    held: usize,
    /// Bytes for payloads that have arrived only in part.
    awaited: usize,
    /// What the client being served gets in any case.
    sure: Sure,
    /// The memory that the client being served was denied.
    denied: Option<Want>,
    /// The client being served belongs to a suspended resource, and held writes take all of
    /// [`SUSPENDED_BYTES_MAX`].
    suspended_full: bool,
}

impl GuestBuffers {
    pub(super) fn in_group(group: &ShardGroup) -> Self {
        Self {
            group: group.clone(),
            ..Self::default()
        }
    }

    /// Counts a client among those of all shards.
    pub(super) fn one_more_client(&self) -> Counted {
        self.group.counts().clients.one_more()
    }

    /// A receive buffer of `len` bytes.
    pub(super) fn to_receive(&self, len: usize) -> AlignedBuf {
        self.pool.take(len)
    }

    fn own(&self) -> InUse {
        InUse {
            taken: self.pool.out_bytes() + self.read_room,
            awaited: self.awaited,
        }
    }

    /// Guest memory in use, as it counts for a request of `more` bytes.
    fn in_use(&self, more: usize) -> InUse {
        self.group.memory_in_use(self.own(), more)
    }

    /// Reports this shard's use of memory to the other shards.
    pub(super) fn tell(&self) {
        self.group.tell_memory(self.own());
    }

    /// Updates the memory counted for a payload that is arriving from the client.
    pub(super) fn note_awaited(&mut self, client: &mut Client) {
        self.await_instead(client, client.session.awaited_len());
    }

    /// Counts the memory of a client that comes from another shard.
    pub(super) fn welcome(&mut self, client: &mut Client) {
        self.read_room += client.reads.room;
        self.note_awaited(client);
    }

    /// Stops counting the memory of a client that leaves this shard.
    pub(super) fn forget(&mut self, client: &mut Client) {
        self.await_instead(client, 0);
        self.free_read_room(client.reads.room);
    }

    fn await_instead(&mut self, client: &mut Client, len: usize) {
        let now = match len {
            0..AWAITED_LEN_MIN => 0,
            _ => BufferPool::footprint(len),
        };
        self.awaited = self.awaited - std::mem::replace(&mut client.awaited, now) + now;
    }

    /// Whether one more client can have a long receive buffer. Payloads that have stalled must not keep the others
    /// from that, either.
    pub(super) fn has_room_to_receive(&self) -> bool {
        let InUse { taken, awaited } = self.in_use(RECEIVE_LEN);
        let taken = taken + RECEIVE_LEN;
        taken <= RECEIVE_BYTES_MAX || taken.saturating_sub(awaited) <= RECEIVE_BYTES_MAX / 2
    }

    /// Notes the bytes that held writes take on this shard; 0 if the client served next belongs to a resource
    /// without any.
    pub(super) fn note_suspended(&mut self, bytes: usize) {
        self.suspended_full = bytes > 0 && self.group.tell_suspended(bytes) >= SUSPENDED_BYTES_MAX;
    }

    /// Begins to serve a client: memory is granted to it until [`Self::end_serving`].
    pub(super) fn begin_serving(&mut self, client: &Client) {
        self.sure = self.sure_for(client);
        self.granted = 0;
        // The answers to a client that has gone are dropped at once, and nothing would end a pause for them.
        self.held = match client.is_deaf {
            true => UNSENT_BYTES_MAX,
            false => client.reads.room,
        };
        self.denied = None;
    }

    /// The memory that the client being served was denied, if any.
    pub(super) fn denied(&self) -> Option<Want> {
        self.denied
    }

    /// Whether a client that was denied memory might get it now. Asked in each turn for each client that waits;
    /// ignores suspensions, which show only when the client is served.
    pub(super) fn might_serve(&self, client: &Client) -> bool {
        let fits = |want| self.has_room_for(want, self.sure_for(client));
        client.denied.is_none_or(fits)
    }

    /// Ends serving a client; returns the bytes for reads that it was granted.
    pub(super) fn end_serving(&mut self) -> usize {
        self.tell();
        std::mem::take(&mut self.granted)
    }

    /// Gives back memory for reads, in bytes.
    pub(super) fn free_read_room(&mut self, room: usize) {
        self.read_room -= room;
    }

    fn sure_for(&self, client: &Client) -> Sure {
        let part = self.lone_part();
        let queue = part.saturating_sub(client.reads.room) / SHORT_ROOM_MAX;
        Sure {
            lone_len_max: if client.has_nothing_under_way() {
                part
            } else {
                0
            },
            short_count: queue.saturating_sub(client.session.in_flight_count()),
        }
    }

    /// Bytes that any client may have under way, on whichever shard.
    fn lone_part(&self) -> usize {
        let clients = self.group.counts().clients.get();
        LONE_REQUEST_LEN_MAX.min(LONE_BYTES_MAX / clients.max(1))
    }

    fn has_room_for(&self, want: Want, sure: Sure) -> bool {
        let (len, room) = match want {
            Want::Whole(len) | Want::Ahead(len) => (len, BufferPool::footprint(len)),
            Want::Read(len) => (len, room_of(len)),
        };
        let InUse { taken, awaited } = self.in_use(room);
        let is_left = taken + room <= GUEST_BYTES_MAX + LONE_BYTES_MAX;
        let is_lone = len <= sure.lone_len_max && (is_left || len <= LONE_REQUEST_LEN_MIN);
        let is_short = room <= SHORT_ROOM_MAX && taken + room <= GUEST_BYTES_MAX + QUEUED_BYTES_MAX;
        if is_lone || is_short && sure.short_count > 0 {
            return true;
        }
        let is_ahead = matches!(want, Want::Ahead(AWAITED_LEN_MIN..));
        let awaited_max = match len {
            0..=LONE_REQUEST_LEN_MAX => AWAITED_BYTES_MAX,
            _ => AWAITED_BYTES_MAX_FOR_LONG,
        };
        if is_ahead && awaited + room > awaited_max {
            return false;
        }
        // Payloads that have stalled leave half of the memory to the others, whatever they take.
        let without_awaited = taken.saturating_sub(awaited) + AWAITED_BYTES_MAX;
        taken.min(without_awaited) + room <= GUEST_BYTES_MAX
    }

    /// Whether the client being served gets this memory.
    fn grant(&mut self, want: Want) -> bool {
        let is_held = self.suspended_full && !matches!(want, Want::Read(_));
        let fits = !is_held && self.has_room_for(want, self.sure);
        self.sure = Sure {
            lone_len_max: 0,
            short_count: self.sure.short_count.saturating_sub(1),
        };
        if !fits {
            self.denied = Some(want);
        }
        fits
    }
}

impl nbd_frontend::BufferPool for GuestBuffers {
    type Buffer = AlignedBuf;

    fn take(&mut self, len: usize) -> Option<AlignedBuf> {
        self.grant(Want::Whole(len)).then(|| self.pool.take(len))
    }

    fn take_ahead(&mut self, len: usize) -> Option<AlignedBuf> {
        self.grant(Want::Ahead(len)).then(|| self.pool.take(len))
    }

    fn reserve_read(&mut self, len: usize) -> bool {
        let fits = self.grant(Want::Read(len));
        if fits {
            let room = room_of(len);
            self.read_room += room;
            self.granted += room;
        }
        fits
    }

    fn reserved(&self) -> usize {
        self.held + self.granted
    }
}

#[cfg(test)]
mod tests {
    use nbd_frontend::BufferPool as _;

    use super::*;

    #[test]
    fn payloads_that_do_not_come_leave_room_for_others() {
        let mut buffers = GuestBuffers::default();
        let mut stalled = Vec::new();
        while let Some(buffer) = buffers.take_ahead(1 << 20) {
            buffers.awaited += 1 << 20;
            stalled.push(buffer);
        }
        assert_eq!(stalled.len(), AWAITED_BYTES_MAX >> 20);
        // Single requests of many more clients, which are granted in any case.
        for _ in 0..LONE_BYTES_MAX >> 20 {
            buffers.sure.lone_len_max = 1 << 20;
            stalled.extend(buffers.take_ahead(1 << 20));
            buffers.awaited += 1 << 20;
        }
        assert!(buffers.has_room_to_receive(), "many requests at once");
        let whole: Vec<_> = (0..32).map_while(|_| buffers.take(1 << 20)).collect();
        assert_eq!(whole.len(), 32, "what is here already");
        assert!(buffers.take_ahead(4096).is_some(), "or nearly");
        assert!(buffers.reserve_read(1 << 20));
    }

    /// Story: clients come one after the other, ask for as much as they are sure to get, and never read.
    #[test]
    fn what_is_granted_in_any_case_has_a_limit_for_all_together() {
        let mut buffers = GuestBuffers::default();
        while buffers.reserve_read(1 << 20) {}
        let mut clients = Vec::new();
        for _ in 0..1024 {
            clients.push(buffers.group.counts().clients.one_more());
            buffers.sure.lone_len_max = buffers.lone_part();
            buffers.reserve_read(buffers.sure.lone_len_max);
        }
        assert!(buffers.read_room <= GUEST_BYTES_MAX + LONE_BYTES_MAX);
        buffers.sure.lone_len_max = buffers.lone_part();
        assert!(buffers.reserve_read(LONE_REQUEST_LEN_MIN));
    }

    /// Story: four backups stop reading. A guest with a deep queue of small writes had only one of them at a time.
    #[test]
    fn a_client_keeps_its_queue_when_others_hold_all_the_memory() {
        let mut buffers = GuestBuffers::default();
        while buffers.reserve_read(1) {}
        assert!(buffers.take(4096).is_none());
        buffers.sure.short_count = 33;
        assert!(buffers.take(SHORT_ROOM_MAX + 1).is_none());
        let queue: Vec<_> = std::iter::from_fn(|| buffers.take(4096)).collect();
        assert_eq!(queue.len(), 32);
    }

    /// Story: hundreds of clients of a broken tool stop in the middle of long writes.
    #[test]
    fn long_payloads_that_do_not_come_leave_room_for_the_usual_ones() {
        let mut buffers = GuestBuffers::default();
        let mut stalled = Vec::new();
        while let Some(buffer) = buffers.take_ahead(8 << 20) {
            buffers.awaited += 8 << 20;
            stalled.push(buffer);
        }
        assert_eq!(stalled.len(), AWAITED_BYTES_MAX_FOR_LONG >> 23);
        for _ in 0..8 {
            let usual = buffers.take_ahead(LONE_REQUEST_LEN_MAX);
            assert!(usual.is_some(), "guests go on");
            buffers.awaited += LONE_REQUEST_LEN_MAX;
            stalled.extend(usual);
        }
    }

    /// Story: 16 connections of a backup and a guest are on one of eight shards, and the backup stops reading. The
    /// guest writes as much at once as Linux does.
    #[test]
    fn what_a_client_gets_in_any_case_is_not_less_beside_other_shards() {
        let group = ShardGroup::of(8, false);
        let buffers = GuestBuffers::in_group(&group);
        let clients = &group.counts().clients;
        let mut all: Vec<_> = (0..17).map(|_| clients.one_more()).collect();
        assert_eq!(buffers.lone_part(), LONE_REQUEST_LEN_MAX);
        // Clients of other shards have their part, too.
        all.extend((17..256).map(|_| clients.one_more()));
        assert_eq!(buffers.lone_part(), LONE_BYTES_MAX / 256);
    }

    #[test]
    fn writes_that_are_held_on_one_of_many_shards_may_take_as_much_as_on_one() {
        let group = ShardGroup::of(8, false);
        let [mut here, mut there] = [0, 1].map(|nr| GuestBuffers::in_group(&group.seen_by(nr)));
        here.note_suspended(SUSPENDED_BYTES_MAX - 1);
        assert!(here.take(4096).is_some());
        there.note_suspended(1);
        assert!(there.take(4096).is_none(), "together they have it all");
        there.note_suspended(0);
        assert!(there.take(4096).is_some(), "it has no part in it");
        here.group.tell_suspended(0);
        there.note_suspended(1);
        assert!(there.take(4096).is_some(), "the others were let go");
    }

    #[test]
    fn writes_that_are_held_do_not_take_all_the_memory_of_guests() {
        let mut buffers = GuestBuffers::default();
        buffers.note_suspended(SUSPENDED_BYTES_MAX - 1);
        assert!(buffers.take(4096).is_some());
        buffers.note_suspended(SUSPENDED_BYTES_MAX);
        assert!(buffers.take(4096).is_none());
        assert!(buffers.reserve_read(4096), "a read takes none of it");
        buffers.note_suspended(0);
        assert!(buffers.take(4096).is_some());
    }
}
