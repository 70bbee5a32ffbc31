//! One NBD client: its session, its socket, and its data in both directions.

use std::collections::VecDeque;

use nbd_frontend::proto::constants::GREETING_LEN;
use nbd_frontend::{Phase, RequestHandle, Session};
use replicator::io::{AlignedBuf, SendQueue, Socket};
use replicator::types::slab::Key;
use replicator::types::{ByteOffset, Instant, Payload};

use super::api::NbdClient;
use super::counts::Counted;
use super::delivery::Delivery;
use super::guest_buffers::{GuestBuffers, Want, room_of};
use super::machine::Machine;
use super::moving::Departure;
use super::stalled::Arrival;
use super::standing::Standing;
use super::successors::{Entry, TURNS_TO_LOOK};
use super::tls::Tls;

/// Greatest length of a receive buffer in bytes: the requests of a deep queue of small writes arrive at once.
pub(super) const RECEIVE_LEN: usize = 256 << 10;
/// Length of the receive buffer during the handshake, when hundreds of idle connections may be open.
const RECEIVE_LEN_HANDSHAKE: usize = 4 << 10;
/// A buffer that was filled is followed by one this many times as long. So a client that writes a block now and then
/// does not take what a busy one needs.
const RECEIVE_GROWTH: usize = 4;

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
    /// The turn of the event loop in which the receive in flight for `incoming` began; `None` while the client is
    /// lingering.
    pub(super) receives_since: Option<u64>,
    /// When the send in flight began.
    pub(super) sends_since: Option<Instant>,
    pub(super) identity: NbdClient,
    /// Its process, if that is known to connect again by itself.
    pub(super) machine: Option<Machine>,
    /// It has filled its present receive buffer: the next receive gets a longer one.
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
    pub(super) awaited: usize,
    /// How that payload has come on so far.
    pub(super) arrival: Option<Arrival>,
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
        let buffer = buffers.to_receive(RECEIVE_LEN_HANDSHAKE);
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
            receives_since: None,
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
            arrival: None,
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
            _counted: buffers.one_more_client(),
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
        self.arrival = None;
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

    /// Whether it has been sent more than the greeting: it has asked for something.
    pub(super) fn has_asked(&self) -> bool {
        self.reads.sent + self.session.unsent_bytes() as u64 > GREETING_LEN as u64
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
    pub(super) fn receive_buffer(
        &mut self,
        buffer: AlignedBuf,
        buffers: &GuestBuffers,
    ) -> AlignedBuf {
        let longer = self.sends_much && self.is_attached() && buffer.len() < RECEIVE_LEN;
        if longer && buffers.has_room_to_receive() {
            self.sends_much = false;
            buffers.to_receive(buffer.len() * RECEIVE_GROWTH)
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
        let finds_nothing = |since: u64| turn >= since + u64::from(TURNS_TO_LOOK) - 1;
        // A receive into a payload stays in flight until that is complete, or has come a long way.
        let is_any = matches!(self.incoming, Incoming::Receiving);
        !(is_any && self.receives_since.is_some_and(finds_nothing))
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

/// Memory that a client's reads take from that of all guests.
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
