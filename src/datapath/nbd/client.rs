//! The state of one NBD connection: its protocol session, its socket, and its data in both directions.
//!
//! `Sessions` drives it from the event loop of a *shard*, a data path thread; a *turn* is one iteration of that loop.
//! The session is the I/O-free NBD state machine, and an *engine* the replication state machine that carries out its
//! requests. Write payloads and read replies take memory from a budget that all clients share, which this client's
//! `Account` tracks.

use std::collections::VecDeque;

use nbd_frontend::proto::constants::GREETING_LEN;
use nbd_frontend::session::limits::UNSENT_BYTES_MAX;
use nbd_frontend::{ExportIndex, Outbox, Output, Phase, RequestHandle, Session};
use replicator::io::{AlignedBuf, SendQueue, Socket};
use replicator::types::slab::Key;
use replicator::types::{Instant, Payload};

use super::delivery::Delivery;
use super::exports::Choice;
use super::memory_waiters::Arrival;
use super::successors::{Entry, TURNS_TO_POLL};
use crate::buffers::{Account, Allowance, Buffers, Incoming, RECEIVE_LEN, read_buffer_bytes};
use crate::frontend::{Identity, Stage, Volume};
use crate::net::Tls;
use crate::reactor::Counted;

/// Length of the receive buffer during the handshake, when hundreds of idle connections may be open.
const RECEIVE_LEN_HANDSHAKE: usize = 4 << 10;
/// Factor by which the receive buffer grows after a receive has filled it. Only busy clients thus get large buffers.
const RECEIVE_GROWTH: usize = 4;

/// What a session asks for.
pub(super) type SessionOutput = Output<AlignedBuf, Payload>;
pub(super) type SessionOutbox = Outbox<AlignedBuf, Payload>;

/// A request that an engine has not answered yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenRequest {
    pub(super) key: Key,
    /// Bytes reserved for its answer; 0 if that has no data.
    pub(super) read_len: usize,
    /// Its query, if it is a block status request.
    pub(super) status: Option<Key>,
}

/// The move of a client to another shard.
pub(super) struct Departure {
    pub(super) to: usize,
    /// What its session has asked for since the client chose a volume.
    pub(super) outputs: Vec<SessionOutput>,
}

/// An NBD client.
pub(super) struct Client {
    /// Volumes that it may choose from, in the order of its session's exports; empty once it has chosen.
    pub(super) choice: Vec<Choice>,
    /// The volume that it chose; before that, none of its requests is carried out.
    pub(super) volume: Option<Volume>,
    /// Set while it moves to another shard, which has the resource that it chose.
    pub(super) departure: Option<Departure>,
    /// Set while its attach is deferred until earlier, disconnected clients have no unread requests left.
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
    /// It is connected by TCP, itself or through the peer's daemon.
    pub(super) is_by_tcp: bool,
    /// It has filled its present receive buffer: the next receive gets a longer one.
    pub(super) needs_larger_buffer: bool,
    /// The last receive filled its buffer, or took only a payload: more may have arrived.
    pub(super) was_full: bool,
    /// Its socket may hold more than was received. Not so on a Unix socket while a receive is in flight after one
    /// that did not fill its buffer.
    unread: bool,
    /// How much of its reply stream was sent and acknowledged.
    pub(super) delivery: Delivery,
    /// Last known state of its socket, and the turn of the event loop in which it was read.
    cached_presence: Option<(u64, Presence)>,
    /// It no longer receives: answers are dropped, but the requests that it sent are still carried out.
    pub(super) is_deaf: bool,
    /// Its write-zeroes requests may punch holes, because a marker file for its process asks for that.
    pub(super) is_sparse: bool,
    pub(super) account: Account,
    reads: ReadAnswers,
    /// Progress of a write payload that is only partly received, to detect a stalled client.
    pub(super) arrival: Option<Arrival>,
    /// The session is over; queued answers are still sent.
    pub(super) closing: bool,
    /// Set once all answers were sent: what the client still sends is discarded until it closes, too.
    pub(super) lingering: Option<Counted>,
    /// Bytes discarded while lingering.
    pub(super) leftovers: usize,
    /// When it is cut off after the end of its session, unless it is still taking its answers.
    pub(super) close_deadline: Option<Instant>,
    /// It is in the list of clients whose queued bytes are sent at the end of this turn.
    pub(super) dirty: bool,
    /// It waits for free buffer memory.
    pub(super) starved: bool,
    /// At least one of its requests was answered, which gives it priority when memory is short.
    pub(super) has_been_answered: bool,
    /// Its requests that engines have not answered, by slot of the session, which limits their number.
    requests: Vec<Option<OpenRequest>>,
    /// Requests submitted since the connection began.
    submitted: u64,
}

impl Client {
    pub(super) fn new(
        socket: Socket,
        session: Session<AlignedBuf>,
        choice: Vec<Choice>,
        identity: &Identity,
        buffers: &Buffers,
    ) -> Self {
        let buffer = buffers.take_receive_buffer(RECEIVE_LEN_HANDSHAKE);
        Self {
            choice,
            volume: None,
            departure: None,
            entry: None,
            tls: None,
            socket,
            session,
            queue: SendQueue::default(),
            incoming: Incoming::holding(buffer, 0),
            receives_since: None,
            sends_since: None,
            // A TCP connection reveals no process id. A mapped device has none either, and is treated alike.
            is_by_tcp: identity.pid.is_none(),
            needs_larger_buffer: false,
            was_full: false,
            unread: false,
            delivery: Delivery::default(),
            cached_presence: None,
            is_deaf: false,
            is_sparse: false,
            account: buffers.open_account(),
            reads: ReadAnswers::default(),
            arrival: None,
            closing: false,
            lingering: None,
            leftovers: 0,
            close_deadline: None,
            dirty: false,
            starved: false,
            has_been_answered: false,
            requests: Vec::new(),
            submitted: 0,
        }
    }

    /// How far its session is.
    pub(super) fn stage(&self) -> Stage {
        if self.is_attached() {
            Stage::Attached
        } else if self.is_in_handshake() {
            Stage::Handshake
        } else if self.lingering.is_some() {
            Stage::Closed
        } else {
            Stage::Leaving
        }
    }

    /// Notes a request that was submitted to an engine.
    pub(super) fn note_submitted(&mut self, handle: RequestHandle, request: OpenRequest) {
        self.submitted += 1;
        self.arrival = None;
        let slot = handle.slot() as usize;
        if slot >= self.requests.len() {
            self.requests.resize(slot + 1, None);
        }
        self.requests[slot] = Some(request);
    }

    /// Takes a request that is being answered.
    pub(super) fn take_request(&mut self, handle: RequestHandle) -> Option<OpenRequest> {
        self.requests.get_mut(handle.slot() as usize)?.take()
    }

    /// Its requests that engines have not answered.
    pub(super) fn requests(&self) -> impl Iterator<Item = OpenRequest> {
        self.requests.iter().copied().flatten()
    }

    /// Requests submitted since the connection began.
    pub(super) fn submitted_count(&self) -> u64 {
        self.submitted
    }

    pub(super) fn is_in_handshake(&self) -> bool {
        let is_negotiated = self.session.phase() != Phase::Handshake && !self.is_attach_deferred();
        !is_negotiated && !self.closing
    }

    /// Whether it has been sent more than the greeting: it has asked for something.
    pub(super) fn has_sent_option(&self) -> bool {
        self.reads.sent + self.session.unsent_bytes() as u64 > GREETING_LEN as u64
    }

    /// Whether it has chosen a volume and is not served yet: it moves to another shard, or waits for clients that
    /// left before it chose.
    pub(super) fn is_attach_deferred(&self) -> bool {
        self.departure.is_some() || self.entry.is_some()
    }

    /// Whether it is past its handshake and takes part. A client that only waits for its last answers does not keep
    /// a resource from being demoted.
    pub(super) fn is_attached(&self) -> bool {
        matches!(self.session.phase(), Phase::Transmission(_)) && !self.is_attach_deferred()
    }

    /// The export that it has opened, once its handshake has ended with that.
    pub(super) fn opened(&self) -> Option<(ExportIndex, Choice)> {
        let (Phase::Transmission(export) | Phase::Draining(export)) = self.session.phase() else {
            return None;
        };
        Some((export, *self.choice.get(export.0)?))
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
            tls.discard_unsent();
            tls.end_session();
            let mut last = Vec::new();
            tls.seal(|bytes| last.extend_from_slice(bytes));
            self.socket.send_now(&last);
        }
        self.socket.shutdown();
    }

    /// Whether any reply bytes were sent to it since the last call.
    pub(super) fn has_send_progress(&mut self) -> bool {
        let before = std::mem::replace(&mut self.reads.sent_before, self.reads.sent);
        before != self.reads.sent
    }

    /// The buffer for the next receive: `buffer`, or a longer one if the client sends much.
    pub(super) fn receive_buffer(&mut self, buffer: AlignedBuf, buffers: &Buffers) -> AlignedBuf {
        let longer = self.needs_larger_buffer && self.is_attached() && buffer.len() < RECEIVE_LEN;
        if longer && buffers.has_room_to_receive() {
            self.needs_larger_buffer = false;
            buffers.take_receive_buffer(buffer.len() * RECEIVE_GROWTH)
        } else {
            buffer
        }
    }

    /// Whether the client is still there, according to its socket.
    pub(super) fn presence(&self) -> Presence {
        if self.socket.has_hung_up() {
            Presence::Gone
        } else if self.is_by_tcp && self.socket.has_ended() {
            Presence::Silent
        } else {
            Presence::Here
        }
    }

    /// Like [`Self::presence`], but reads the socket only once in each turn of the event loop.
    pub(super) fn presence_in(&mut self, turn: u64) -> Presence {
        match self.cached_presence {
            Some((cached_presence, presence)) if cached_presence == turn => presence,
            _ => {
                let presence = self.presence();
                self.cached_presence = Some((turn, presence));
                presence
            }
        }
    }

    /// Whether the client has left, as far as its socket shows.
    pub(super) fn is_gone(&self) -> bool {
        self.presence() != Presence::Here
    }

    /// Whether it may have sent more than was received. By TCP, a receive that does not fill its buffer proves
    /// nothing: the client's host sends on as soon as there is room. Only a receive that stays in flight while the
    /// event loop checks the sockets has found nothing.
    pub(super) fn has_unread(&self, turn: u64) -> bool {
        if !self.is_by_tcp {
            return self.unread;
        }
        // The receive has been in flight for enough turns that every socket was polled in between.
        let finds_nothing = |since: u64| turn >= since + u64::from(TURNS_TO_POLL) - 1;
        // A receive into a payload stays in flight until that is complete, or has come a long way.
        let is_stream_receive = matches!(self.incoming, Incoming::Receiving);
        !(is_stream_receive && self.receives_since.is_some_and(finds_nothing))
    }

    /// Updates whether the socket may hold unread data. `receives`: all received bytes were consumed, and the next
    /// receive is in flight. Returns `true` if the client had no unread data before, and may have some now.
    pub(super) fn note_receiving(&mut self, receives: bool) -> bool {
        let before = std::mem::replace(&mut self.unread, !receives || self.was_full);
        self.unread && !before
    }

    /// Whether memory that it was denied might be granted now.
    pub(super) fn might_get_memory(&self, buffers: &Buffers) -> bool {
        buffers.may_grant_denied_request(&self.account, self.session.in_flight_count())
    }

    /// Notes an answered request. The memory of a read is in use until the answer has been sent.
    pub(super) fn note_answered(&mut self, read_len: usize) {
        self.has_been_answered = true;
        if read_len > 0 {
            let end = self.reads.sent + self.session.unsent_bytes() as u64;
            self.reads
                .answers
                .push_back((end, read_buffer_bytes(read_len)));
        }
    }

    /// Notes that `len` bytes were sent, and gives back the memory of the reads that they answer.
    pub(super) fn note_sent(&mut self, len: usize, buffers: &mut Buffers) {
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
        buffers.free_read_room(&mut self.account, freed);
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

/// The answers to a client's reads, which take memory until they are sent.
#[derive(Debug, Default)]
struct ReadAnswers {
    /// Bytes sent since the connection began.
    sent: u64,
    /// Value of `sent` at the last call of [`Client::has_send_progress`].
    sent_before: u64,
    /// Answers to reads that were not sent yet: where each ends in the stream, and its bytes of memory.
    answers: VecDeque<(u64, usize)>,
}

/// Gives a session its memory from the budget of all frontends.
pub(super) struct SessionPool<'a> {
    allowance: Allowance<'a>,
    /// Set if the client no longer receives: the bytes that were reserved for its reads when this pool was made.
    reserved_at_disconnect: Option<usize>,
}

impl<'a> SessionPool<'a> {
    pub(super) fn new(allowance: Allowance<'a>, is_deaf: bool) -> Self {
        Self {
            reserved_at_disconnect: is_deaf.then(|| allowance.read_room()),
            allowance,
        }
    }
}

impl nbd_frontend::BufferPool for SessionPool<'_> {
    type Buffer = AlignedBuf;

    fn take(&mut self, len: usize) -> Option<AlignedBuf> {
        self.allowance.take(len)
    }

    fn take_ahead(&mut self, len: usize) -> Option<AlignedBuf> {
        self.allowance.take_ahead(len)
    }

    fn reserve_read(&mut self, len: usize) -> bool {
        self.allowance.reserve_read(len)
    }

    fn reserved(&self) -> usize {
        let room = self.allowance.read_room();
        // The session pauses when its unsent replies exceed this value, and resumes when a send completes. Replies to a
        // disconnected client are dropped without a send, so it must not pause for them. It therefore gets a generous
        // fixed amount plus the new reservations instead of the true total.
        self.reserved_at_disconnect
            .map_or(room, |before| UNSENT_BYTES_MAX + (room - before))
    }
}
