//! TLS of a link to the peer, on the unbuffered API of rustls: records are decrypted where they were received.
//!
//! The buffered API first copies each record to a buffer of 32 KiB. The allocator usually puts the decrypted bytes
//! right behind that, and on AMD's Zen 3 a copy over a little more than whole pages takes longer than the cipher.
//!
//! Like [`Tls`](super::Tls), this only transforms bytes, and encrypts one round at a time.
//!
//! Bytes on the *wire* are encrypted, and those *inside* are plain. A *round* is a bounded batch of records.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use replicator::io::SendQueue;
use replicator::types::Payload;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, Error, ServerConfig};

use super::outgoing::Outgoing;
use super::{RECORD_BYTES_MAX, ROUND_BYTES_MAX};

/// Bytes that TLS 1.3 adds to a record: header, content type and tag.
const RECORD_OVERHEAD: usize = 5 + 1 + 16;
/// Most bytes that are kept of an unfinished record or handshake message. rustls allows messages of 64 KiB.
const UNFINISHED_LEN_MAX: usize = 96 << 10;
/// An unfinished record is extended to the longest one, but by at least this many bytes.
const EXTENSION_LEN_MIN: usize = 1 << 10;

/// TLS of one connection.
pub(crate) struct UnbufferedTls {
    endpoint: Endpoint,
    state: State,
    /// Received bytes that rustls has seen, and needs again together with later ones.
    unfinished: Vec<u8>,
    waiting: Outgoing,
    /// The plain bytes of a record that has several pieces.
    gathered: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    /// The other end will send nothing more.
    Ended,
    /// The other end has sent something invalid, and only gets an alert.
    Failed,
    /// A bug has ended it. That must cost this connection only, so rustls is not called any more.
    Crashed,
}

impl UnbufferedTls {
    pub(crate) fn server(config: ServerConfig) -> Result<Self, Error> {
        let connection = UnbufferedServerConnection::new(Arc::new(config))?;
        Ok(Self::over(Connection::Server(connection)))
    }

    pub(crate) fn client(config: ClientConfig, name: ServerName<'static>) -> Result<Self, Error> {
        let connection = UnbufferedClientConnection::new(Arc::new(config), name)?;
        Ok(Self::over(Connection::Client(connection)))
    }

    fn over(connection: Connection) -> Self {
        Self {
            endpoint: Endpoint {
                connection,
                control: Vec::new(),
            },
            state: State::Open,
            unfinished: Vec::new(),
            waiting: Outgoing::default(),
            gathered: Vec::new(),
        }
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.endpoint.common().is_handshaking()
    }

    /// Whether the other end has said that it will send nothing more.
    pub(crate) fn has_ended(&self) -> bool {
        self.state == State::Ended
    }

    /// Whether a bug has ended it. Nothing more can be sent, so the connection has to be dropped.
    pub(crate) fn has_crashed(&self) -> bool {
        self.state == State::Crashed
    }

    /// The certificate of the other end; its signature and its authority have been checked.
    pub(crate) fn peer_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.endpoint.common().peer_certificates()?.first()
    }

    /// Takes bytes from the front of `wire` up to the end of the first record with data, and gives that to `inside`.
    /// Returns how many it took; it may have overwritten them. After an error, nothing more can be decrypted.
    pub(crate) fn open(
        &mut self,
        wire: &mut [u8],
        mut inside: impl FnMut(&[u8]),
    ) -> Result<usize, Error> {
        if self.state != State::Open {
            return Ok(wire.len());
        }
        let step = AssertUnwindSafe(|| {
            self.decrypt(wire, &mut inside).inspect_err(|_| {
                self.state = State::Failed;
                self.endpoint.take_alert();
            })
        });
        catch_unwind(step).unwrap_or_else(|_| {
            self.state = State::Crashed;
            Err(Error::General("bug in the daemon: TLS panicked".to_owned()))
        })
    }

    fn decrypt(&mut self, wire: &mut [u8], inside: &mut dyn FnMut(&[u8])) -> Result<usize, Error> {
        let (taken, stop) = match self.unfinished.len() {
            0 => self.decrypt_in_place(wire, inside)?,
            _ => self.decrypt_unfinished(wire, inside)?,
        };
        if stop == Stop::Closed {
            self.state = State::Ended;
        }
        Ok(taken)
    }

    /// Decrypts within `wire`. An incomplete record at its end is copied to `unfinished`.
    fn decrypt_in_place(
        &mut self,
        wire: &mut [u8],
        inside: &mut dyn FnMut(&[u8]),
    ) -> Result<(usize, Stop), Error> {
        let (used, stop) = self.endpoint.advance(wire, inside)?;
        if stop != Stop::Blocked {
            return Ok((used, stop));
        }
        self.append_unfinished(&wire[used..])?;
        Ok((wire.len(), stop))
    }

    /// Completes the record in `unfinished` with bytes from `wire`. Only rustls knows where that record ends, so too
    /// much may be copied. The excess is dropped again, since it is still intact in `wire`.
    fn decrypt_unfinished(
        &mut self,
        wire: &[u8],
        inside: &mut dyn FnMut(&[u8]),
    ) -> Result<(usize, Stop), Error> {
        let kept = self.unfinished.len();
        let missing_max = (RECORD_BYTES_MAX + RECORD_OVERHEAD).saturating_sub(kept);
        let copied = missing_max.max(EXTENSION_LEN_MIN).min(wire.len());
        self.append_unfinished(&wire[..copied])?;
        let (used, stop) = self.endpoint.advance(&mut self.unfinished, inside)?;
        let taken = match stop {
            Stop::Blocked => copied,
            Stop::Data | Stop::Closed => used.saturating_sub(kept),
        };
        self.unfinished.truncate(kept + taken);
        self.unfinished.drain(..used);
        Ok((taken, stop))
    }

    fn append_unfinished(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.unfinished.len() + bytes.len() > UNFINISHED_LEN_MAX {
            return Err(rustls::InvalidMessage::HandshakePayloadTooLarge.into());
        }
        self.unfinished.reserve_exact(bytes.len());
        self.unfinished.extend_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.waiting.push(bytes);
    }

    pub(crate) fn push_shared(&mut self, bytes: Payload) {
        self.waiting.push_shared(bytes);
    }

    /// Whether plain bytes wait to be encrypted.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Encrypts a round of what waits into `queue`, while that is idle. If it fails, [`Self::has_crashed`] tells.
    pub(crate) fn seal(&mut self, queue: &mut SendQueue) {
        match self.state {
            State::Open => match catch_unwind(AssertUnwindSafe(|| self.encrypt(queue))) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::error!(%error, "TLS cannot encrypt for the peer");
                    self.state = State::Crashed;
                }
                Err(_) => self.state = State::Crashed,
            },
            State::Ended | State::Failed => self.endpoint.send_control(queue),
            State::Crashed => {}
        }
    }

    fn encrypt(&mut self, queue: &mut SendQueue) -> Result<(), Error> {
        // `unfinished` has no whole record, so this only fetches what rustls has to say, such as a client's hello.
        self.endpoint.advance(&mut self.unfinished, &mut |_| {})?;
        self.endpoint.send_control(queue);
        for _ in 0..ROUND_BYTES_MAX / RECORD_BYTES_MAX {
            if self.waiting.is_empty() || self.is_handshaking() {
                break;
            }
            let plain = next_record(&self.waiting, &mut self.gathered);
            self.endpoint.encrypt(&mut self.unfinished, plain, queue)?;
            let len = plain.len();
            self.waiting.consume(len);
        }
        Ok(())
    }
}

/// The plain bytes of the next record, in one piece.
fn next_record<'a>(waiting: &'a Outgoing, gathered: &'a mut Vec<u8>) -> &'a [u8] {
    let mut pieces = waiting.front(RECORD_BYTES_MAX);
    let first = pieces.next().unwrap_or_default();
    let Some(second) = pieces.next() else {
        return first;
    };
    gathered.clear();
    for piece in [first, second].into_iter().chain(pieces) {
        gathered.extend_from_slice(piece);
    }
    gathered
}

/// rustls in either role, and the records that it sends of its own accord.
struct Endpoint {
    connection: Connection,
    /// Handshake messages and alerts. They are encrypted already, so they go before any further data.
    control: Vec<u8>,
}

enum Connection {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// Why rustls does not go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// It has decrypted a record with data.
    Data,
    /// It needs more bytes.
    Blocked,
    /// The other end will send nothing more.
    Closed,
}

impl Endpoint {
    fn common(&self) -> &CommonState {
        match &self.connection {
            Connection::Client(client) => client,
            Connection::Server(server) => server,
        }
    }

    /// Lets rustls work until it stops. Returns how many bytes of `wire` it does not need again.
    fn advance(
        &mut self,
        wire: &mut [u8],
        inside: &mut dyn FnMut(&[u8]),
    ) -> Result<(usize, Stop), Error> {
        let mut used = 0;
        loop {
            let (more, stop) = self.step(&mut wire[used..], inside)?;
            used += more;
            if let Some(stop) = stop {
                return Ok((used, stop));
            }
        }
    }

    fn step(
        &mut self,
        wire: &mut [u8],
        inside: &mut dyn FnMut(&[u8]),
    ) -> Result<(usize, Option<Stop>), Error> {
        let control = &mut self.control;
        match &mut self.connection {
            Connection::Client(it) => handle_status(it.process_tls_records(wire), control, inside),
            Connection::Server(it) => handle_status(it.process_tls_records(wire), control, inside),
        }
    }

    /// After an error, moves the alert for the other end to `control`. rustls hands it over before it reads any input.
    fn take_alert(&mut self) {
        while self.common().wants_write() && self.step(&mut [], &mut |_| {}).is_ok() {}
    }

    fn send_control(&mut self, queue: &mut SendQueue) {
        queue.push(&std::mem::take(&mut self.control));
    }

    /// Makes one record. `unfinished`: rustls wants to see those bytes in every call.
    fn encrypt(
        &mut self,
        unfinished: &mut [u8],
        plain: &[u8],
        queue: &mut SendQueue,
    ) -> Result<(), Error> {
        match &mut self.connection {
            Connection::Client(it) => write(it.process_tls_records(unfinished), plain, queue),
            Connection::Server(it) => write(it.process_tls_records(unfinished), plain, queue),
        }
    }
}

/// Does what rustls asks for. Returns how many received bytes it has used, and whether it stops.
fn handle_status<Side>(
    status: UnbufferedStatus<'_, '_, Side>,
    control: &mut Vec<u8>,
    inside: &mut dyn FnMut(&[u8]),
) -> Result<(usize, Option<Stop>), Error> {
    let mut used = status.discard;
    let stop = match status.state? {
        ConnectionState::ReadTraffic(mut traffic) => {
            while let Some(record) = traffic.next_record() {
                let record = record?;
                used += record.discard;
                inside(record.payload);
            }
            Some(Stop::Data)
        }
        ConnectionState::EncodeTlsData(mut record) => {
            let start = control.len();
            if let Err(EncodeError::InsufficientSize(size)) = record.encode(&mut []) {
                control.resize(start + size.required_size, 0);
                let encoded = record.encode(&mut control[start..]);
                encoded.map_err(|_| Error::EncryptError)?;
            }
            None
        }
        ConnectionState::TransmitTlsData(records) => {
            records.done();
            None
        }
        ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => Some(Stop::Blocked),
        ConnectionState::PeerClosed | ConnectionState::Closed => Some(Stop::Closed),
        // Early data is never allowed.
        other => return Err(Error::General(format!("unexpected state {other:?}"))),
    };
    Ok((used, stop))
}

/// Encrypts `plain` as one record, straight into the send queue.
fn write<Side>(
    status: UnbufferedStatus<'_, '_, Side>,
    plain: &[u8],
    queue: &mut SendQueue,
) -> Result<(), Error> {
    let ConnectionState::WriteTraffic(mut traffic) = status.state? else {
        return Err(Error::HandshakeNotComplete);
    };
    let mut push = |len| queue.push_with(len, |wire| traffic.encrypt(plain, wire));
    let pushed = match push(plain.len() + RECORD_OVERHEAD) {
        // rustls needs more room if it sends a key update before the record.
        Err(EncryptError::InsufficientSize(size)) => push(size.required_size),
        pushed => pushed,
    };
    pushed.map_err(|_| Error::EncryptError)
}

#[cfg(test)]
mod tests;
