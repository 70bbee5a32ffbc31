//! Decides which client gets memory for its next request, so that none can take what the others need.
//!
//! Each client has an [`Account`], which its frontend keeps. While the frontend takes requests from the client, it
//! gets their memory from an [`Allowance`].
//!
//! A *frontend* is the NBD or the vhost-user server. A *shard* is one event loop thread of the data path, and a *turn*
//! is one iteration of its loop. All shards share one limit, [`GUEST_BYTES_MAX`]. A payload is *awaited* while it has
//! arrived only in part. A *lone* request is that of a client with nothing else in flight, and is granted even beyond
//! the limit.

mod shared;

use std::sync::Arc;

use core::time::Duration;

use replicator::io::{AlignedBuf, BUFFER_ALIGN, BufferPool, Op, Socket};
use replicator::types::Instant;

use super::reactor::{Counted, Reactor, Timer};
use shared::InUse;
pub(super) use shared::{LinkBuffers, SharedMemory};

/// Greatest length of a receive buffer in bytes: the requests of a deep queue of small writes arrive at once.
pub(super) const RECEIVE_LEN: usize = 256 << 10;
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
/// The reserve beyond [`GUEST_BYTES_MAX`] from which lone requests are granted. The more clients there are, the smaller
/// is each one's guaranteed part.
const LONE_BYTES_MAX: usize = 128 << 20;
/// Clients that got their buffers while there were fewer clients, and so larger guarantees, may hold the whole reserve.
/// Until their frontend cuts them off, only a lone request up to this length is sure to get its buffer.
const LONE_REQUEST_LEN_MIN: usize = 4 << 10;
/// Instead of one long request, a client may have a queue of short ones that take this many bytes each, at most. Short
/// requests would lose the most throughput if they went one at a time.
const SHORT_ROOM_MAX: usize = 16 << 10;
/// Part of [`LONE_BYTES_MAX`] up to which such queues are granted; the rest is kept for single requests.
const QUEUED_BYTES_MAX: usize = LONE_BYTES_MAX / 4 * 3;
/// How often a shard checks whether others have freed memory that its clients wait for.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// Bytes of memory for a read: one block more than its length, in case it is not aligned, rounded up to a buffer
/// size of the pool.
pub(super) fn read_buffer_bytes(read_len: usize) -> usize {
    match read_len {
        0 => 0,
        len => BufferPool::footprint(len + BUFFER_ALIGN),
    }
}

/// Memory that a client's next request needs; lengths in bytes.
#[derive(Clone, Copy, Debug)]
enum MemoryRequest {
    /// A buffer for a payload that has arrived.
    Whole(usize),
    /// A buffer for a payload that is still arriving.
    Ahead(usize),
    /// Memory for the data of a read.
    Read(usize),
}

/// What a client gets even when memory is short.
#[derive(Clone, Copy, Debug, Default)]
struct Guarantee {
    /// The length of the longest lone request; 0 if the client has other requests under way.
    lone_len_max: usize,
    /// How many more requests of up to [`SHORT_ROOM_MAX`] bytes the client gets.
    short_count: usize,
}

/// The memory that one client holds.
pub(super) struct Account {
    /// Bytes for reads under way and for answers that were not sent yet.
    read_room: usize,
    /// Bytes for a payload that has arrived only in part; 0 if that is short.
    awaited: usize,
    /// The memory that it was last denied.
    denied: Option<MemoryRequest>,
    /// Counts it among the clients of all shards.
    _counted: Counted,
}

impl Account {
    pub(super) fn read_room(&self) -> usize {
        self.read_room
    }

    /// Whether it holds memory for a payload that has arrived only in part.
    pub(super) fn holds_payload(&self) -> bool {
        self.awaited > 0
    }

    /// Notes that the client does not wait for what it was denied.
    pub(super) fn forget_denial(&mut self) {
        self.denied = None;
    }
}

/// How badly clients of a shard need memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pressure {
    None,
    /// Some clients wait, but only ones that do not read their replies.
    Waiting,
    /// A client that reads its replies waits.
    Starved,
}

/// This shard's part of the memory for guests.
pub(super) struct Buffers {
    /// Number of this shard.
    nr: usize,
    shared: Arc<SharedMemory>,
    /// Write payloads and receive buffers.
    pool: BufferPool,
    /// The sum of [`Account::read_room`].
    read_room: usize,
    /// The sum of [`Account::awaited`].
    awaited: usize,
    /// A client has left since [`Self::take_freed`].
    has_freed: bool,
    /// Whether the timer [`Timer::Memory`] is running, which makes this shard check again for freed memory.
    asks_again: bool,
}

impl Buffers {
    /// The part of shard `nr`.
    pub(super) fn new(shared: Arc<SharedMemory>, nr: usize) -> Self {
        Self {
            nr,
            shared,
            pool: BufferPool::new(),
            read_room: 0,
            awaited: 0,
            has_freed: false,
            asks_again: false,
        }
    }

    /// The account of a new client.
    pub(super) fn open_account(&self) -> Account {
        Account {
            read_room: 0,
            awaited: 0,
            denied: None,
            _counted: self.shared.one_more_client(),
        }
    }

    /// Counts the memory of a client that comes from another shard. `awaited_len` is the length of the payload that is
    /// still arriving from it, or 0.
    pub(super) fn adopt_account(&mut self, account: &mut Account, awaited_len: usize) {
        self.read_room += account.read_room;
        self.note_awaited(account, awaited_len);
    }

    /// Stops counting the memory of a client that leaves this shard.
    pub(super) fn forget(&mut self, account: &mut Account) {
        self.note_awaited(account, 0);
        self.read_room -= account.read_room;
        self.has_freed = true;
    }

    /// Whether a client has left since the last call: its memory may be enough for those that wait.
    pub(super) fn take_freed(&mut self) -> bool {
        std::mem::take(&mut self.has_freed)
    }

    /// Notes the length of the payload that is arriving from a client; 0 if there is none.
    pub(super) fn note_awaited(&mut self, account: &mut Account, len: usize) {
        let now = match len {
            0..AWAITED_LEN_MIN => 0,
            _ => BufferPool::footprint(len),
        };
        self.awaited = self.awaited - std::mem::replace(&mut account.awaited, now) + now;
    }

    /// Gives back memory for reads, in bytes.
    pub(super) fn free_read_room(&mut self, account: &mut Account, room: usize) {
        account.read_room -= room;
        self.read_room -= room;
    }

    /// A receive buffer of `len` bytes.
    pub(super) fn take_receive_buffer(&self, len: usize) -> AlignedBuf {
        self.pool.take(len)
    }

    /// Whether one more client can have a long receive buffer. Stalled payloads alone do not prevent that.
    pub(super) fn has_room_to_receive(&self) -> bool {
        let InUse { taken, awaited } = self.in_use(RECEIVE_LEN);
        let taken = taken + RECEIVE_LEN;
        taken <= RECEIVE_BYTES_MAX || taken.saturating_sub(awaited) <= RECEIVE_BYTES_MAX / 2
    }

    /// Begins to take requests from a client that has `in_flight` others under way. `suspended`: the bytes that writes
    /// held by `suspend-io` take on this shard; 0 if the client's resource holds none.
    pub(super) fn allowance<'a>(
        &'a mut self,
        account: &'a mut Account,
        in_flight: usize,
        suspended: usize,
    ) -> Allowance<'a> {
        account.denied = None;
        let all = || self.shared.tell_suspended(self.nr, suspended);
        Allowance {
            guarantee: self.guarantee_for(account, in_flight),
            suspended_full: suspended > 0 && all() >= SUSPENDED_BYTES_MAX,
            buffers: self,
            account,
        }
    }

    /// Whether a client that was denied memory might get it now. Asked in each turn for each client that waits;
    /// ignores suspensions, which show only when the client is served.
    pub(super) fn may_grant_denied_request(&self, account: &Account, in_flight: usize) -> bool {
        let fits = |want| self.has_room_for(want, self.guarantee_for(account, in_flight));
        account.denied.is_none_or(fits)
    }

    /// Whether there is no other shard to share the memory with.
    pub(super) fn is_alone(&self) -> bool {
        self.shared.has_one_shard()
    }

    /// Called once a turn: reports this shard's use and need of memory to the other shards. `suspended`: the bytes of
    /// all writes that are held here.
    pub(super) fn report(
        &self,
        now: Instant,
        pressure: Pressure,
        suspended: impl FnOnce() -> usize,
    ) {
        self.tell();
        if self.shared.has_suspended(self.nr) {
            // These writes may have been released, but the other shards still count them.
            self.shared.tell_suspended(self.nr, suspended());
        }
        if pressure >= Pressure::Waiting {
            self.shared.note_short(now);
        }
        if pressure == Pressure::Starved {
            self.shared.note_starved(now);
        }
    }

    /// Makes sure that there is another turn soon, since memory that other shards free wakes nobody here.
    pub(super) fn ask_again(&mut self, io: &mut Reactor) {
        if !std::mem::replace(&mut self.asks_again, true) {
            io.set_timer(io.now().plus(ASK_EVERY), Timer::Memory);
        }
    }

    pub(super) fn on_timer(&mut self) {
        self.asks_again = false;
    }

    /// Whether a client of another shard waits for memory, or did so lately.
    pub(super) fn is_short_elsewhere(&self, now: Instant) -> bool {
        !self.is_alone() && self.shared.is_short(now)
    }

    /// Whether any shard has just reported [`Pressure::Starved`].
    pub(super) fn is_starved_elsewhere(&self, now: Instant) -> bool {
        self.shared.is_starved(now)
    }

    /// `accounts`: those of all clients of this shard.
    pub(super) fn check_invariants<'a>(&self, accounts: impl Iterator<Item = &'a Account>) {
        let add =
            |(read_room, awaited), it: &Account| (read_room + it.read_room, awaited + it.awaited);
        assert_eq!((self.read_room, self.awaited), accounts.fold((0, 0), add));
    }

    fn own(&self) -> InUse {
        InUse {
            taken: self.pool.out_bytes() + self.read_room,
            awaited: self.awaited,
        }
    }

    /// Guest memory in use, as it counts for a request of `more` bytes.
    fn in_use(&self, more: usize) -> InUse {
        self.shared.in_use(self.nr, self.own(), more)
    }

    /// Publishes this shard's use of memory to the other shards.
    fn tell(&self) {
        if !self.is_alone() {
            self.shared.tell(self.nr, self.own());
        }
    }

    fn guarantee_for(&self, account: &Account, in_flight: usize) -> Guarantee {
        let part = self.guaranteed_bytes();
        let queue = part.saturating_sub(account.read_room) / SHORT_ROOM_MAX;
        let is_idle = in_flight == 0 && account.read_room == 0;
        Guarantee {
            lone_len_max: if is_idle { part } else { 0 },
            short_count: queue.saturating_sub(in_flight),
        }
    }

    /// Bytes that any client may have under way, on whichever shard.
    fn guaranteed_bytes(&self) -> usize {
        let clients = self.shared.client_count();
        LONE_REQUEST_LEN_MAX.min(LONE_BYTES_MAX / clients.max(1))
    }

    /// Whether a request can be granted: under the client's guarantee, from the reserve, or else within
    /// [`GUEST_BYTES_MAX`] and the limit for awaited payloads.
    fn has_room_for(&self, want: MemoryRequest, guarantee: Guarantee) -> bool {
        let (len, room) = match want {
            MemoryRequest::Whole(len) | MemoryRequest::Ahead(len) => {
                (len, BufferPool::footprint(len))
            }
            MemoryRequest::Read(len) => (len, read_buffer_bytes(len)),
        };
        let InUse { taken, awaited } = self.in_use(room);
        let is_within_reserve = taken + room <= GUEST_BYTES_MAX + LONE_BYTES_MAX;
        let is_lone =
            len <= guarantee.lone_len_max && (is_within_reserve || len <= LONE_REQUEST_LEN_MIN);
        let is_short = room <= SHORT_ROOM_MAX && taken + room <= GUEST_BYTES_MAX + QUEUED_BYTES_MAX;
        if is_lone || is_short && guarantee.short_count > 0 {
            return true;
        }
        let is_ahead = matches!(want, MemoryRequest::Ahead(AWAITED_LEN_MIN..));
        let awaited_max = match len {
            0..=LONE_REQUEST_LEN_MAX => AWAITED_BYTES_MAX,
            _ => AWAITED_BYTES_MAX_FOR_LONG,
        };
        if is_ahead && awaited + room > awaited_max {
            return false;
        }
        // Awaited payloads count as at most `AWAITED_BYTES_MAX`, so stalled ones always leave half of the memory to the
        // others.
        let without_awaited = taken.saturating_sub(awaited) + AWAITED_BYTES_MAX;
        taken.min(without_awaited) + room <= GUEST_BYTES_MAX
    }
}

/// Grants memory to one client, for the requests that are taken from it at once.
pub(super) struct Allowance<'a> {
    buffers: &'a mut Buffers,
    account: &'a mut Account,
    /// What the client gets in any case.
    guarantee: Guarantee,
    /// The client belongs to a suspended resource, and held writes take all of [`SUSPENDED_BYTES_MAX`].
    suspended_full: bool,
}

impl Allowance<'_> {
    /// A buffer for a payload that has arrived.
    pub(super) fn take(&mut self, len: usize) -> Option<AlignedBuf> {
        self.grant(MemoryRequest::Whole(len))
            .then(|| self.buffers.pool.take(len))
    }

    /// A buffer for a payload that is still arriving.
    pub(super) fn take_ahead(&mut self, len: usize) -> Option<AlignedBuf> {
        self.grant(MemoryRequest::Ahead(len))
            .then(|| self.buffers.pool.take(len))
    }

    /// Reserves [`read_buffer_bytes`] for a read, until [`Buffers::free_read_room`].
    pub(super) fn reserve_read(&mut self, len: usize) -> bool {
        let fits = self.grant(MemoryRequest::Read(len));
        if fits {
            let room = read_buffer_bytes(len);
            self.buffers.read_room += room;
            self.account.read_room += room;
        }
        fits
    }

    /// Bytes that the client has reserved for reads, now and before.
    pub(super) fn read_room(&self) -> usize {
        self.account.read_room
    }

    /// Whether the client gets this memory. Each request uses up part of its guarantee, and only the first can be lone.
    fn grant(&mut self, want: MemoryRequest) -> bool {
        let is_held = self.suspended_full && !matches!(want, MemoryRequest::Read(_));
        let fits = !is_held && self.buffers.has_room_for(want, self.guarantee);
        self.guarantee = Guarantee {
            lone_len_max: 0,
            short_count: self.guarantee.short_count.saturating_sub(1),
        };
        if !fits {
            self.account.denied = Some(want);
        }
        fits
    }
}

/// Reports what was granted to the other shards.
impl Drop for Allowance<'_> {
    fn drop(&mut self) {
        self.buffers.tell();
    }
}

/// The receiving side of a connection to a client or to the peer.
pub(super) enum Incoming {
    /// No receive is in flight; `buffer[start..end]` was received, and is not taken yet.
    Here {
        buffer: AlignedBuf,
        start: usize,
        end: usize,
    },
    /// A receive is in flight, into the buffer.
    Receiving,
    /// A receive is in flight, into a payload; the stream's buffer waits here, empty.
    Direct { buffer: AlignedBuf },
}

impl Incoming {
    /// No receive is in flight, and the first `end` bytes of `buffer` are not taken yet.
    pub(super) fn holding(buffer: AlignedBuf, end: usize) -> Self {
        let start = 0;
        Self::Here { buffer, start, end }
    }
}

/// A receive of whatever has arrived, into `buf` from `start` on.
pub(super) fn receive_into(socket: Socket, buf: AlignedBuf, start: usize) -> Op {
    Op::Recv {
        socket,
        end: buf.len(),
        buf,
        start,
        fill: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// So many requests that their client is sure to get nothing more.
    const BUSY: usize = usize::MAX;

    /// The only shard, and the account of a client.
    fn alone() -> (Buffers, Account) {
        let buffers = Buffers::new(Arc::new(SharedMemory::of(1)), 0);
        let account = buffers.open_account();
        (buffers, account)
    }

    #[test]
    fn payloads_that_do_not_come_leave_room_for_others() {
        let (mut buffers, mut account) = alone();
        let mut client = buffers.allowance(&mut account, BUSY, 0);
        let mut stalled = Vec::new();
        while let Some(buffer) = client.take_ahead(1 << 20) {
            client.buffers.awaited += 1 << 20;
            stalled.push(buffer);
        }
        assert_eq!(stalled.len(), AWAITED_BYTES_MAX >> 20);
        // Single requests of many more clients, which are granted in any case.
        for _ in 0..LONE_BYTES_MAX >> 20 {
            client.guarantee.lone_len_max = 1 << 20;
            stalled.extend(client.take_ahead(1 << 20));
            client.buffers.awaited += 1 << 20;
        }
        assert!(
            client.buffers.has_room_to_receive(),
            "many requests at once"
        );
        let whole: Vec<_> = (0..32).map_while(|_| client.take(1 << 20)).collect();
        assert_eq!(whole.len(), 32, "what is here already");
        assert!(client.take_ahead(4096).is_some(), "or nearly");
        assert!(client.reserve_read(1 << 20));
    }

    /// Story: clients come one after the other, ask for as much as they are sure to get, and never read.
    #[test]
    fn what_is_granted_in_any_case_has_a_limit_for_all_together() {
        let (mut buffers, mut account) = alone();
        let mut client = buffers.allowance(&mut account, BUSY, 0);
        while client.reserve_read(1 << 20) {}
        let mut clients = Vec::new();
        for _ in 0..1024 {
            clients.push(client.buffers.open_account());
            client.guarantee.lone_len_max = client.buffers.guaranteed_bytes();
            client.reserve_read(client.guarantee.lone_len_max);
        }
        assert!(client.buffers.read_room <= GUEST_BYTES_MAX + LONE_BYTES_MAX);
        client.guarantee.lone_len_max = client.buffers.guaranteed_bytes();
        assert!(client.reserve_read(LONE_REQUEST_LEN_MIN));
    }

    /// Story: four backups stop reading. A guest with a deep queue of small writes had only one of them at a time.
    #[test]
    fn a_client_keeps_its_queue_when_others_hold_all_the_memory() {
        let (mut buffers, mut account) = alone();
        let mut client = buffers.allowance(&mut account, BUSY, 0);
        while client.reserve_read(1) {}
        assert!(client.take(4096).is_none());
        client.guarantee.short_count = 33;
        assert!(client.take(SHORT_ROOM_MAX + 1).is_none());
        let queue: Vec<_> = std::iter::from_fn(|| client.take(4096)).collect();
        assert_eq!(queue.len(), 32);
    }

    /// Story: hundreds of clients of a broken tool stop in the middle of long writes.
    #[test]
    fn long_payloads_that_do_not_come_leave_room_for_the_usual_ones() {
        let (mut buffers, mut account) = alone();
        let mut client = buffers.allowance(&mut account, BUSY, 0);
        let mut stalled = Vec::new();
        while let Some(buffer) = client.take_ahead(8 << 20) {
            client.buffers.awaited += 8 << 20;
            stalled.push(buffer);
        }
        assert_eq!(stalled.len(), AWAITED_BYTES_MAX_FOR_LONG >> 23);
        for _ in 0..8 {
            let usual = client.take_ahead(LONE_REQUEST_LEN_MAX);
            assert!(usual.is_some(), "guests go on");
            client.buffers.awaited += LONE_REQUEST_LEN_MAX;
            stalled.extend(usual);
        }
    }

    /// Story: 16 connections of a backup and a guest are on one of eight shards, and the backup stops reading. The
    /// guest writes as much at once as Linux does.
    #[test]
    fn what_a_client_gets_in_any_case_is_not_less_beside_other_shards() {
        let shared = Arc::new(SharedMemory::of(8));
        let [here, there] = [0, 1].map(|nr| Buffers::new(Arc::clone(&shared), nr));
        let mut all: Vec<_> = (0..17).map(|_| here.open_account()).collect();
        assert_eq!(here.guaranteed_bytes(), LONE_REQUEST_LEN_MAX);
        // Clients of other shards have their part, too.
        all.extend((17..256).map(|_| there.open_account()));
        assert_eq!(here.guaranteed_bytes(), LONE_BYTES_MAX / 256);
    }

    /// Whether a client gets a buffer for a write while held writes take `suspended` bytes on its shard.
    fn may_write(buffers: &mut Buffers, suspended: usize) -> bool {
        let mut account = buffers.open_account();
        let mut client = buffers.allowance(&mut account, BUSY, suspended);
        client.take(4096).is_some()
    }

    #[test]
    fn writes_that_are_held_on_one_of_many_shards_may_take_as_much_as_on_one() {
        let shared = Arc::new(SharedMemory::of(8));
        let [mut here, mut there] = [0, 1].map(|nr| Buffers::new(Arc::clone(&shared), nr));
        assert!(may_write(&mut here, SUSPENDED_BYTES_MAX - 1));
        assert!(!may_write(&mut there, 1), "together they have it all");
        assert!(may_write(&mut there, 0), "it has no part in it");
        here.report(Instant::ZERO, Pressure::None, || 0);
        assert!(may_write(&mut there, 1), "the others were let go");
    }

    #[test]
    fn writes_that_are_held_do_not_take_all_the_memory_of_guests() {
        let (mut buffers, mut account) = alone();
        assert!(may_write(&mut buffers, SUSPENDED_BYTES_MAX - 1));
        assert!(!may_write(&mut buffers, SUSPENDED_BYTES_MAX));
        let mut client = buffers.allowance(&mut account, BUSY, SUSPENDED_BYTES_MAX);
        assert!(client.reserve_read(4096), "a read takes none of it");
        drop(client);
        assert!(may_write(&mut buffers, 0));
    }
}
