//! One NBD connection: the production session at one end, the production client at the other, and bytes between them.
//!
//! Both directions are cut into pieces at drawn places. The world says when the client's bytes arrive. Replies take no
//! time, because the checkers look at the disks in the moment in which a request is answered.

use nbd_frontend::proto::reply::ReplyStyle;
use nbd_frontend::{
    BufferPool, Client, ClientError, CloseReason, Completion, ExportList, Outbox, Output, Request,
    RequestHandle, Session,
};
use replicator::types::Payload;

use crate::rng::Rng;

/// A little longer than any header.
const HEADER_LEN: u64 = 40;

/// A request that the session has submitted.
pub type Submitted = Request<Vec<u8>>;

/// A connection.
#[derive(Debug)]
pub struct Socket {
    /// The server's end.
    pub session: Session<Vec<u8>>,
    /// The client's end.
    pub client: Client,
    /// Why the session has closed it, if it has.
    pub closed: Option<CloseReason>,
    /// Why the client cannot go on, if it cannot.
    pub broken: Option<ClientError>,
    /// Bytes of replies that wait for a client that reads none; `None`: it reads them.
    pub unread: Option<usize>,
    /// All that is drawn for this connection.
    pub rng: Rng,
    out: Outbox<Vec<u8>, Payload>,
    /// What the client has sent and the session has not taken.
    wire: Vec<u8>,
    /// Places in the client's stream: up to here the session has taken it, and up to here it has arrived.
    taken: usize,
    arrived: usize,
}

/// Memory that is now and then exhausted, and never clean.
struct Pool<'a>(&'a mut Rng);

impl BufferPool for Pool<'_> {
    type Buffer = Vec<u8>;

    fn take(&mut self, len: usize) -> Option<Vec<u8>> {
        (!self.0.chance(20)).then(|| vec![0xa5; len])
    }

    fn reserve_read(&mut self, _: usize) -> bool {
        !self.0.chance(20)
    }
}

impl Socket {
    /// Connects, and shakes hands until the client is attached to the export `name` or has given up.
    #[must_use]
    pub fn open(exports: ExportList, name: &str, style: ReplyStyle, rng: Rng) -> Self {
        let mut out = Outbox::new();
        let mut socket = Self {
            session: Session::new(exports, &mut out),
            client: Client::new(name, style),
            closed: None,
            broken: None,
            unread: None,
            rng,
            out,
            wire: Vec::new(),
            taken: 0,
            arrived: 0,
        };
        socket.carry_out();
        loop {
            let bytes = socket.client.take_output();
            if bytes.is_empty() {
                return socket;
            }
            for upto in socket.send(&bytes) {
                socket.receive(upto);
            }
        }
    }

    /// The client sends bytes. Returns the places in its stream at which their pieces end.
    pub fn send(&mut self, bytes: &[u8]) -> Vec<usize> {
        let start = self.taken + self.wire.len();
        self.wire.extend_from_slice(bytes);
        let mut ends = cut(&mut self.rng, bytes.len());
        for end in &mut ends {
            *end += start;
        }
        ends
    }

    /// The client's stream has arrived up to this place. Returns what the session submits.
    pub fn receive(&mut self, upto: usize) -> Vec<Submitted> {
        self.arrived = self.arrived.max(upto);
        let bytes = &self.wire[..self.arrived - self.taken];
        let pool = &mut Pool(&mut self.rng);
        let taken = self.session.handle_bytes(bytes, pool, &mut self.out);
        self.wire.drain(..taken);
        self.taken += taken;
        self.carry_out()
    }

    /// The rest of the client's stream arrives, and its end. Returns what the session submits.
    pub fn receive_end(&mut self) -> Vec<Submitted> {
        let mut submitted = self.receive(self.taken + self.wire.len());
        if self.session.can_receive() {
            self.session.handle_eof(&mut self.out);
            submitted.extend(self.carry_out());
        }
        submitted
    }

    /// Ends a request, and gives the bytes of its reply to the client.
    pub fn complete(&mut self, handle: RequestHandle, completion: Completion<Payload>) {
        self.session.complete(handle, completion, &mut self.out);
        self.carry_out();
    }

    /// Does what the session asks for, and returns the requests among it.
    fn carry_out(&mut self) -> Vec<Submitted> {
        let (mut bytes, mut submitted) = (Vec::new(), Vec::new());
        for output in self.out.drain() {
            match output {
                Output::Send(head) => bytes.extend_from_slice(head.as_ref()),
                Output::SendPayload(data, range) => bytes.extend_from_slice(&data[range]),
                Output::Submit(request) => submitted.push(request),
                Output::Close(reason) => self.closed = Some(reason),
                Output::StartTls => unreachable!("no client asks for TLS"),
            }
        }
        match &mut self.unread {
            Some(unread) => *unread += bytes.len(),
            None if bytes.is_empty() => {}
            None => self.reply(&bytes),
        }
        submitted
    }

    fn reply(&mut self, bytes: &[u8]) {
        let mut start = 0;
        for end in cut(&mut self.rng, bytes.len()) {
            self.session.note_sent(end - start);
            if let Err(error) = self.client.handle_bytes(&bytes[start..end]) {
                self.broken = Some(error);
            }
            start = end;
        }
    }
}

/// Where the pieces of `len` bytes end, in order. Half of the cuts are in or near the first header.
fn cut(rng: &mut Rng, len: usize) -> Vec<usize> {
    let mut ends = vec![len];
    while ends.len() < 4 && rng.chance(400) {
        let within = rng.pick(&[HEADER_LEN, u64::MAX]).min(len as u64);
        ends.push(usize::try_from(rng.below(within)).expect("below a length"));
    }
    ends.sort_unstable();
    ends
}
