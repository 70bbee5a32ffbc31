//! TLS of one NBD connection, as client or server, between the bytes of the socket and those of the session.
//!
//! This only transforms bytes: those on the *wire* are encrypted, those *inside* are plain. It knows no socket and
//! never waits. More is encrypted only when everything encrypted before has been sent, so a client that does not read
//! costs one round of encrypted bytes; the session limits the plain ones.

mod outgoing;
mod unbuffered;

use std::io::{self, BufRead, IoSlice, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use replicator::types::Payload;
use rustls::Connection;
use rustls::pki_types::CertificateDer;
use rustls::server::{ServerConfig, ServerConnection};

use outgoing::Outgoing;
pub(crate) use unbuffered::UnbufferedTls;

/// Most plain bytes in a TLS record (RFC 8446, section 5.1).
const RECORD_BYTES_MAX: usize = 16 << 10;
/// Plain bytes that are encrypted at once. With their record headers they are just below what a send queue keeps
/// allocated, and far more than a socket takes at a time.
const ROUND_BYTES_MAX: usize = 15 * RECORD_BYTES_MAX;
/// [`Tls::open`] stops when it has given this many plain bytes, or up to one record more.
const OPEN_BYTES_MAX: usize = 64 << 10;
/// Most pieces in a record: enough for a full one of the shortest payloads that are not copied, and their headers.
const RECORD_PIECES_MAX: usize = 2 * RECORD_BYTES_MAX / outgoing::COPY_LEN_MAX + 2;

/// TLS of one connection.
pub(crate) struct Tls {
    connection: Connection,
    /// Nothing more can be encrypted or decrypted; at most an alert is sent.
    failed: bool,
    /// A step of it panicked. That is a bug, which must cost this connection only: it is not touched any more.
    has_crashed: bool,
    /// The other end will send nothing more.
    ended: bool,
    /// The session is over, and `close_notify` is yet to be sent.
    must_notify: bool,
    waiting: Outgoing,
    /// Plain bytes in what was last handed over to be sent.
    plaintext_in_flight: usize,
    /// Decrypted bytes that the session has not taken yet.
    kept: Vec<u8>,
}

impl Tls {
    /// `in_the_clear`: bytes that were queued before TLS began and may not have been sent yet.
    pub(crate) fn new(
        config: Arc<ServerConfig>,
        in_the_clear: usize,
    ) -> Result<Self, rustls::Error> {
        let connection = ServerConnection::new(config)?;
        Ok(Self::over(Connection::Server(connection), in_the_clear))
    }

    /// Continues a connection, as client or server. What it has decrypted already is kept.
    pub(crate) fn over(mut connection: Connection, in_the_clear: usize) -> Self {
        // `seal` limits what may wait.
        connection.set_buffer_limit(None);
        let mut tls = Self {
            connection,
            failed: false,
            has_crashed: false,
            ended: false,
            must_notify: false,
            waiting: Outgoing::default(),
            plaintext_in_flight: in_the_clear,
            kept: Vec::new(),
        };
        let mut kept = Vec::new();
        // This fails when nothing more has arrived, which is no error here. An end of the stream is reported again
        // later.
        tls.connection.reader().read_to_end(&mut kept).ok();
        tls.kept = kept;
        tls
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the other end has said that it will send nothing more.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Whether a bug has ended it. Nothing more can be sent, so the connection has to be dropped.
    pub(crate) fn has_crashed(&self) -> bool {
        self.has_crashed
    }

    /// Carries out a step of this connection. A panic in it ends this connection, and no other.
    fn catch_panic<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> Result<T, rustls::Error> {
        catch_unwind(AssertUnwindSafe(|| step(self))).map_err(|_| {
            self.has_crashed = true;
            rustls::Error::General("bug in the server: TLS panicked".to_owned())
        })
    }

    /// The certificate of the other end; its signature and its authority have been checked.
    pub(crate) fn peer_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.connection.peer_certificates()?.first()
    }

    /// Decrypts bytes from the front of `wire`, appends the result to `inside`, and returns how many it took. That is
    /// all of them, except after [`OPEN_BYTES_MAX`] or at the end of the handshake, when the client has to be
    /// identified first. After an error, nothing more can be decrypted.
    pub(crate) fn open(
        &mut self,
        wire: &[u8],
        inside: &mut Vec<u8>,
    ) -> Result<usize, rustls::Error> {
        if self.has_crashed {
            return Ok(wire.len());
        }
        self.catch_panic(|tls| tls.decrypt(wire, inside))?
    }

    fn decrypt(&mut self, wire: &[u8], inside: &mut Vec<u8>) -> Result<usize, rustls::Error> {
        let was_handshaking = self.is_handshaking();
        let mut rest = wire;
        while !rest.is_empty() && inside.len() < OPEN_BYTES_MAX {
            // Reading from memory cannot fail, and takes nothing only after the end.
            if self.connection.read_tls(&mut rest).unwrap_or(0) == 0 {
                self.ended = true;
            }
            if self.ended || self.failed {
                // Bytes behind the end are ignored.
                return Ok(wire.len());
            }
            let state = self
                .connection
                .process_new_packets()
                .inspect_err(|_| self.failed = true)?;
            self.ended = state.peer_has_closed();
            self.drain_decrypted(inside);
            if was_handshaking && !self.is_handshaking() {
                break;
            }
        }
        Ok(wire.len() - rest.len())
    }

    /// Moves everything that is decrypted to `inside`.
    fn drain_decrypted(&mut self, inside: &mut Vec<u8>) {
        let mut reader = self.connection.reader();
        loop {
            // Reading fails only when there is nothing to read.
            let piece = reader.fill_buf().unwrap_or_default();
            if piece.is_empty() {
                return;
            }
            inside.extend_from_slice(piece);
            let len = piece.len();
            reader.consume(len);
        }
    }

    /// Decrypted bytes that the session has not taken yet.
    pub(crate) fn kept(&self) -> &[u8] {
        &self.kept
    }

    pub(crate) fn take_unread_plaintext(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.kept)
    }

    /// Stores decrypted bytes that the session cannot take yet.
    pub(crate) fn keep(&mut self, inside: &[u8]) {
        self.kept.extend_from_slice(inside);
    }

    /// Discards the first `len` stored bytes, which the session has now taken.
    pub(crate) fn consume_unread_plaintext(&mut self, len: usize) {
        self.kept.drain(..len);
        if self.kept.is_empty() {
            self.kept = Vec::new();
        }
    }

    /// Queues plain bytes for the next [`Self::seal`].
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.waiting.push(bytes);
    }

    pub(crate) fn push_shared(&mut self, bytes: Payload) {
        self.waiting.push_shared(bytes);
    }

    /// Drops what waits to be encrypted, since nobody is there to receive it.
    pub(crate) fn discard_unsent(&mut self) {
        self.waiting = Outgoing::default();
    }

    /// Ends the session: `close_notify` is sent once everything that waits has been encrypted.
    pub(crate) fn end_session(&mut self) {
        self.must_notify = true;
    }

    /// Encrypts a round of what waits and hands it to `wire`. Called only while nothing else has to be sent. If that
    /// panics, [`Self::has_crashed`] tells.
    pub(crate) fn seal(&mut self, wire: impl FnMut(&[u8])) {
        if !self.has_crashed {
            // The error is ignored: the caller checks `has_crashed`, which also covers an earlier panic.
            self.catch_panic(|tls| tls.encrypt(wire)).ok();
        }
    }

    fn encrypt(&mut self, mut wire: impl FnMut(&[u8])) {
        // Each record is copied to `wire` while it is in the processor's cache, and the next one gets its memory.
        for _ in 0..ROUND_BYTES_MAX / RECORD_BYTES_MAX {
            if self.waiting.is_empty() || self.failed || self.is_handshaking() {
                break;
            }
            self.seal_record();
            self.write_records(&mut wire);
        }
        if self.must_notify && self.waiting.is_empty() {
            self.must_notify = false;
            if !self.failed && !self.is_handshaking() {
                self.connection.send_close_notify();
            }
        }
        self.write_records(&mut wire);
    }

    /// Encrypts one record from the front of the queue.
    fn seal_record(&mut self) {
        let mut pieces = [IoSlice::new(&[]); RECORD_PIECES_MAX];
        let (mut count, mut len) = (0, 0);
        for (place, piece) in pieces.iter_mut().zip(self.waiting.front(RECORD_BYTES_MAX)) {
            *place = IoSlice::new(piece);
            (count, len) = (count + 1, len + piece.len());
        }
        // Without a buffer limit it takes everything, and writing to memory cannot fail on a sound connection.
        match self.connection.writer().write_vectored(&pieces[..count]) {
            Ok(written) if written == len => self.plaintext_in_flight += len,
            Ok(_) | Err(_) => self.failed = true,
        }
        self.waiting.consume(len);
    }

    /// Hands everything that is encrypted to `wire`.
    fn write_records(&mut self, wire: &mut impl FnMut(&[u8])) {
        while self.connection.wants_write() {
            if self.connection.write_tls(&mut Sink(&mut *wire)).is_err() {
                self.failed = true;
                return;
            }
        }
    }

    /// Called when everything that was handed over has been sent. Returns how many plain bytes that was.
    pub(crate) fn take_sent(&mut self) -> usize {
        std::mem::take(&mut self.plaintext_in_flight)
    }
}

/// Lets a connection write to a function.
struct Sink<'a, F>(&'a mut F);

impl<F: FnMut(&[u8])> Write for Sink<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.0)(bytes);
        Ok(bytes.len())
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        pieces.iter().for_each(|piece| (self.0)(piece));
        Ok(pieces.iter().map(|piece| piece.len()).sum())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
