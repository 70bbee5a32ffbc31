//! One NBD client: its session, its socket, and its data in both directions.

use std::collections::VecDeque;

use nbd_frontend::session::limits::UNSENT_BYTES_MAX;
use nbd_frontend::{Phase, RequestHandle, Session};
use replicator::io::{AlignedBuf, BUFFER_ALIGN, BufferPool, SendQueue, Socket};
use replicator::types::slab::Key;
use replicator::types::{ByteOffset, Instant, Payload};

use super::counts::Counted;
use super::delivery::Delivery;
use super::group::ShardGroup;
use super::machine::Machine;
use super::memory::InUse;
use super::moving::Departure;
use super::stalled::Receive;
use super::standing::Standing;
use super::successors::{Entry, TURNS_TO_LOOK};
use super::tls::Tls;
use crate::daemon::shard_api::NbdClient;

/// Length of a receive buffer in bytes: the requests of a deep queue of small writes arrive at once.
const RECEIVE_LEN: usize = 256 << 10;
/// Length of the receive buffer during the handshake, when hundreds of idle connections may be open.
const RECEIVE_LEN_HANDSHAKE: usize = 4 << 10;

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
/// Most bytes granted in this way beyond [`GUEST_BYTES_MAX`]; the more clients there are, the shorter the request
/// that each is sure to get a buffer for.
const LONE_BYTES_MAX: usize = 128 << 20;
/// Clients that came when there were fewer may hold all of those bytes. Then only a request of this length is sure
/// to get its buffer, until they are cut off (`stalled`).
const LONE_REQUEST_LEN_MIN: usize = 4 << 10;

/// A guest request that an engine has not answered yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct GuestRef {
    pub(super) client: Key,
    pub(super) handle: RequestHandle,
    /// Bytes reserved for its answer; 0 if that has no data.
    pub(super) read_len: usize,
    /// The query in `Shard::statuses`, if this is a block status request.
    pub(super) status: Option<Key>,
}

/// An NBD client.
pub(super) struct Client {
    /// `None`: it came by TCP and has not chosen a volume yet.
    pub(super) resource: Option<Key>,
    /// Volumes that it may choose from, in the order of its session's exports; empty once it has chosen.
    pub(super) choice: Vec<Choice>,
    /// The volume that it chose; before that, none of its requests is carried out.
    pub(super) chosen: Option<Chosen>,
    /// Set while it moves to another shard, which has the resource that it chose.
    pub(super) departure: Option<Departure>,
    /// Set while it waits for clients that left before it chose (see `successors`).
    pub(super) entry: Option<Box<Entry>>,
    pub(super) tls: Option<Box<Tls>>,
    pub(super) socket: Socket,
    pub(super) session: Session<AlignedBuf>,
    pub(super) queue: SendQueue,
    pub(super) incoming: Incoming,
    /// The receive in flight for `incoming`; `None` while the client is lingering.
    pub(super) receive: Option<Receive>,
    /// When the send in flight began.
    pub(super) sends_since: Option<Instant>,
    pub(super) identity: NbdClient,
    /// Its process, if that is known to connect again by itself.
    pub(super) machine: Option<Machine>,
    /// It has once filled the receive buffer: the next receive gets a long one.
    pub(super) sends_much: bool,
    /// The last receive filled its buffer, or took only a payload: more may have arrived.
    pub(super) was_full: bool,
    /// Its socket may hold more than was received. Not so on a Unix socket while a receive is in flight after one
    /// that did not fill its buffer.
    unread: bool,
    /// How far its answers have got.
    pub(super) delivery: Delivery,
    /// Last known state of its socket, and the turn of the event loop in which it was read.
    seen: Option<(u64, Presence)>,
    /// It no longer receives: answers are dropped, but the requests that it sent are still carried out.
    pub(super) is_deaf: bool,
    pub(super) reads: ReadRoom,
    /// Bytes of memory for a payload that has arrived only in part; 0 if that is short.
    awaited: usize,
    /// The session is over; queued answers are still sent.
    pub(super) closing: bool,
    /// Set once all answers were sent: what the client still sends is discarded until it closes, too.
    pub(super) lingering: Option<Counted>,
    /// Bytes discarded while lingering.
    pub(super) leftovers: usize,
    /// When it is cut off after the end of its session, unless it is still taking its answers.
    pub(super) leave_by: Option<Instant>,
    pub(super) dirty: bool,
    /// It waits for free buffer memory.
    pub(super) starved: bool,
    /// A request of it was answered.
    pub(super) had_answer: bool,
    /// The memory that it was last denied.
    pub(super) denied: Option<Want>,
    /// Sequence number of the connection; older connections have smaller ones.
    pub(super) born: u64,
    /// The state under which it is listed in `Standings`.
    pub(super) standing: Option<Standing>,
    /// Its requests that engines have not answered, by slot of the session, which limits their number.
    requests: Vec<Option<Key>>,
    /// Requests submitted since the connection began.
    submitted: u64,
    /// Counts it among the clients of all shards.
    _counted: Counted,
}

/// A volume that a client may choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Choice {
    /// Number of the shard that has its resource.
    pub(super) shard: usize,
    /// Key of the resource on that shard.
    pub(super) resource: Key,
    /// Place of the volume in the resource's row.
    pub(super) place: usize,
}

/// The volume that a client has chosen.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chosen {
    /// Its place in the row.
    pub(super) place: usize,
    /// Where the volume starts in the row.
    pub(super) start: ByteOffset,
}

/// The receiving side.
pub(super) enum Incoming {
    /// No receive in flight; `buffer[start..end]` was received and not taken by the session.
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

impl Client {
    pub(super) fn new(
        resource: Option<Key>,
        socket: Socket,
        session: Session<AlignedBuf>,
        identity: NbdClient,
        born: u64,
        buffers: &GuestBuffers,
    ) -> Self {
        let buffer = buffers.pool.take(RECEIVE_LEN_HANDSHAKE);
        Self {
            resource,
            choice: Vec::new(),
            chosen: None,
            departure: None,
            entry: None,
            tls: None,
            socket,
            session,
            queue: SendQueue::default(),
            incoming: Incoming::Here {
                buffer,
                start: 0,
                end: 0,
            },
            receive: None,
            sends_since: None,
            identity,
            machine: None,
            sends_much: false,
            was_full: false,
            unread: false,
            delivery: Delivery::default(),
            seen: None,
            is_deaf: false,
            reads: ReadRoom::default(),
            awaited: 0,
            closing: false,
            lingering: None,
            leftovers: 0,
            leave_by: None,
            dirty: false,
            starved: false,
            had_answer: false,
            denied: None,
            born,
            standing: None,
            requests: Vec::new(),
            submitted: 0,
            _counted: buffers.group.counts().clients.one_more(),
        }
    }

    /// How far its session is.
    pub(super) fn standing(&self) -> Standing {
        if self.is_attached() {
            Standing::Attached
        } else if self.is_shaking_hands() {
            Standing::Greeting
        } else {
            Standing::Leaving
        }
    }

    /// Notes a request that was submitted to an engine.
    pub(super) fn note_submitted(&mut self, handle: RequestHandle, request: Key) {
        self.submitted += 1;
        let slot = handle.slot() as usize;
        if slot >= self.requests.len() {
            self.requests.resize(slot + 1, None);
        }
        self.requests[slot] = Some(request);
    }

    /// Notes that a request was answered.
    pub(super) fn note_completed(&mut self, handle: RequestHandle) {
        if let Some(request) = self.requests.get_mut(handle.slot() as usize) {
            *request = None;
        }
    }

    /// Its requests that engines have not answered.
    pub(super) fn requests(&self) -> impl Iterator<Item = Key> {
        self.requests.iter().copied().flatten()
    }

    /// Requests submitted since the connection began.
    pub(super) fn submitted_count(&self) -> u64 {
        self.submitted
    }

    pub(super) fn is_shaking_hands(&self) -> bool {
        let is_greeted = self.session.phase() != Phase::Handshake && !self.is_on_its_way();
        !is_greeted && !self.closing
    }

    /// Whether it has chosen a volume and is not served yet: it moves to another shard, or waits for clients that
    /// left before it chose.
    pub(super) fn is_on_its_way(&self) -> bool {
        self.departure.is_some() || self.entry.is_some()
    }

    /// Whether it is past its handshake and takes part. A client that only waits for its last answers does not keep
    /// a resource from being demoted.
    pub(super) fn is_attached(&self) -> bool {
        matches!(self.session.phase(), Phase::Transmission(_)) && !self.is_on_its_way()
    }

    /// Whether it holds memory for a payload that has arrived only in part.
    pub(super) fn holds_payload(&self) -> bool {
        self.awaited > 0
    }

    /// Queues bytes to be sent to the client.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        match &mut self.tls {
            None => self.queue.push(bytes),
            Some(tls) => tls.push(bytes),
        }
    }

    /// Like [`Self::push`], for shared bytes that need not be copied.
    pub(super) fn push_shared(&mut self, bytes: Payload) {
        match &mut self.tls {
            None => self.queue.push_shared(bytes),
            Some(tls) => tls.push_shared(bytes),
        }
    }

    /// Ends the session; what is queued is still sent.
    pub(super) fn close(&mut self) {
        self.closing = true;
        if let Some(tls) = &mut self.tls {
            tls.end_session();
        }
    }

    /// Ends the connection at once and drops what was not sent yet. TLS is ended properly unless something is being
    /// sent.
    pub(super) fn hang_up(&mut self) {
        if let Some(tls) = &mut self.tls
            && self.queue.is_idle()
            && !self.is_deaf
        {
            tls.forget_waiting();
            tls.end_session();
            let mut last = Vec::new();
            tls.seal(|bytes| last.extend_from_slice(bytes));
            self.socket.send_now(&last);
        }
        self.socket.shutdown();
    }

    /// Whether it has taken any bytes since the last call.
    pub(super) fn has_taken_more(&mut self) -> bool {
        let before = std::mem::replace(&mut self.reads.sent_before, self.reads.sent);
        before != self.reads.sent
    }

    /// The buffer for the next receive: `buffer`, or a longer one if the client sends much.
    pub(super) fn receive_buffer(&self, buffer: AlignedBuf, buffers: &GuestBuffers) -> AlignedBuf {
        let longer = self.sends_much && self.is_attached() && buffer.len() < RECEIVE_LEN;
        if longer && buffers.has_room_to_receive() {
            buffers.pool.take(RECEIVE_LEN)
        } else {
            buffer
        }
    }

    /// Whether the client is still there, according to its socket.
    pub(super) fn presence(&self) -> Presence {
        if self.socket.has_hung_up() {
            Presence::Gone
        } else if self.is_by_tcp() && self.socket.has_ended() {
            Presence::Silent
        } else {
            Presence::Here
        }
    }

    /// Like [`Self::presence`], but reads the socket only once in each turn of the event loop.
    pub(super) fn presence_in(&mut self, turn: u64) -> Presence {
        match self.seen {
            Some((seen, presence)) if seen == turn => presence,
            _ => {
                let presence = self.presence();
                self.seen = Some((turn, presence));
                presence
            }
        }
    }

    /// Whether the client has left, as far as its socket shows.
    pub(super) fn is_gone(&self) -> bool {
        self.presence() != Presence::Here
    }

    /// Whether it is connected by TCP, itself or through the peer's daemon.
    pub(super) fn is_by_tcp(&self) -> bool {
        self.identity.pid.is_none()
    }

    /// Whether it may have sent more than was received. By TCP, a receive that does not fill its buffer proves
    /// nothing: the client's host sends on as soon as there is room. Only a receive that stays in flight while the
    /// event loop checks the sockets has found nothing.
    pub(super) fn has_unread(&self, turn: u64) -> bool {
        if !self.is_by_tcp() {
            return self.unread;
        }
        let finds_nothing = |it: Receive| turn >= it.turn + u64::from(TURNS_TO_LOOK) - 1;
        // A receive into a payload stays in flight until that is complete.
        let is_any = matches!(self.incoming, Incoming::Receiving);
        !(is_any && self.receive.is_some_and(finds_nothing))
    }

    /// `receives`: everything received was taken, and the next receive is in flight. Returns whether the client had
    /// nothing unread before, and may have now.
    pub(super) fn note_receiving(&mut self, receives: bool) -> bool {
        let before = std::mem::replace(&mut self.unread, !receives || self.was_full);
        self.unread && !before
    }

    /// Whether it has no request in flight, and no answer to a read that it has yet to take.
    pub(super) fn has_nothing_under_way(&self) -> bool {
        self.session.in_flight_count() == 0 && self.reads.room == 0
    }

    /// Notes an answered request. The memory of a read is in use until the answer has been sent.
    pub(super) fn note_answered(&mut self, read_len: usize) {
        self.had_answer = true;
        if read_len > 0 {
            let end = self.reads.sent + self.session.unsent_bytes() as u64;
            self.reads.answers.push_back((end, room_of(read_len)));
        }
    }

    /// Notes that `len` bytes were sent; returns how many bytes of memory for reads this freed.
    pub(super) fn note_sent(&mut self, len: usize) -> usize {
        self.session.note_sent(len);
        self.reads.sent += len as u64;
        let sent = self.reads.sent;
        let mut freed = 0;
        while let Some((end, room)) = self.reads.answers.front()
            && *end <= sent
        {
            freed += room;
            self.reads.answers.pop_front();
        }
        self.reads.room -= freed;
        freed
    }
}

/// Whether a client is still there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Here,
    /// By TCP: it sends nothing more. It may still read, as libnbd does after a DISC, or be gone, which shows only
    /// when its host refuses an answer. A Unix socket tells the two apart.
    Silent,
    Gone,
}

/// Memory that a client's reads take from [`GUEST_BYTES_MAX`].
#[derive(Debug, Default)]
pub(super) struct ReadRoom {
    /// Bytes for reads under way and for answers that were not sent yet.
    pub(super) room: usize,
    /// Bytes sent since the connection began.
    sent: u64,
    /// Value of `sent` at the last call of [`Client::has_taken_more`].
    sent_before: u64,
    /// Answers to reads that were not sent yet: where each ends in the stream, and its bytes of memory.
    answers: VecDeque<(u64, usize)>,
}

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
    /// Longest request that the client being served gets memory for in any case; 0 if it has others under way.
    lone_len_max: usize,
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
    fn has_room_to_receive(&self) -> bool {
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
        self.lone_len_max = self.lone_len_max_of(client);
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
        let lone_len_max = self.lone_len_max_of(client);
        let fits = |want| self.has_room_for(want, lone_len_max);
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

    /// Longest request that this client gets memory for in any case.
    fn lone_len_max_of(&self, client: &Client) -> usize {
        match client.has_nothing_under_way() {
            true => self.lone_part(),
            false => 0,
        }
    }

    /// Longest request that any client with nothing under way gets memory for, on whichever shard.
    fn lone_part(&self) -> usize {
        let clients = self.group.counts().clients.get();
        LONE_REQUEST_LEN_MAX.min(LONE_BYTES_MAX / clients.max(1))
    }

    fn has_room_for(&self, want: Want, lone_len_max: usize) -> bool {
        let (len, room) = match want {
            Want::Whole(len) | Want::Ahead(len) => (len, BufferPool::footprint(len)),
            Want::Read(len) => (len, room_of(len)),
        };
        let InUse { taken, awaited } = self.in_use(room);
        let is_left = taken + room <= GUEST_BYTES_MAX + LONE_BYTES_MAX;
        if len <= lone_len_max && (is_left || len <= LONE_REQUEST_LEN_MIN) {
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
        let fits = !is_held && self.has_room_for(want, self.lone_len_max);
        // Only one request of a client with nothing under way is granted in any case.
        self.lone_len_max = 0;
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
            buffers.lone_len_max = 1 << 20;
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
            buffers.lone_len_max = buffers.lone_part();
            buffers.reserve_read(buffers.lone_len_max);
        }
        assert!(buffers.read_room <= GUEST_BYTES_MAX + LONE_BYTES_MAX);
        buffers.lone_len_max = buffers.lone_part();
        assert!(buffers.reserve_read(LONE_REQUEST_LEN_MIN));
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
