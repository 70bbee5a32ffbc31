//! TLS over a blocking socket, for short conversations between nodes, such as a relayed command or a join.
//!
//! The handshake and each message have a deadline as a whole, so that a peer that sends slowly cannot hold a thread for
//! ever.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustls::Connection;
use rustls::pki_types::CertificateDer;

use super::message::MESSAGE_LEN_MAX;

/// A TLS connection. If it is dropped without [`Self::send_close_notify`], it looks cut off to the other end.
pub struct SecureStream {
    connection: Connection,
    socket: TcpStream,
}

impl core::fmt::Debug for SecureStream {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("SecureStream")
            .field("socket", &self.socket)
            .finish_non_exhaustive()
    }
}

impl SecureStream {
    /// Performs the handshake; `left` returns how long it may still take.
    ///
    /// # Errors
    /// If the handshake fails, or is not over in time.
    pub fn new(
        connection: Connection,
        socket: TcpStream,
        mut left: impl FnMut() -> Duration,
    ) -> io::Result<Self> {
        let mut stream = Self { connection, socket };
        while stream.connection.is_handshaking() {
            stream.send()?;
            if stream.connection.is_handshaking() {
                let left = left();
                if left.is_zero() {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                stream.socket.set_read_timeout(Some(left))?;
                stream.receive()?;
            }
        }
        stream.send()?;
        Ok(stream)
    }

    /// The other end's certificate. Its signature and its authority have been checked.
    pub fn peer_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.connection.peer_certificates()?.first()
    }

    /// The socket, for its options and addresses.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// The parts, for a caller that continues without this type.
    pub fn into_parts(self) -> (Connection, TcpStream) {
        (self.connection, self.socket)
    }

    /// Tells the other end that nothing more will come.
    pub fn send_close_notify(&mut self) {
        self.connection.send_close_notify();
        // It does not matter if the other end is gone already.
        self.send().ok();
    }

    /// Sends one message: its length, then its bytes.
    ///
    /// # Errors
    /// If the connection fails or the message is too long.
    pub fn write_message(&mut self, bytes: &[u8]) -> io::Result<()> {
        let len = u16::try_from(bytes.len()).map_err(io::Error::other)?;
        self.write_all(&[&len.to_le_bytes(), bytes].concat())
    }

    /// Receives one message: a length of two bytes, then the content. `left` returns how long that may still take.
    ///
    /// # Errors
    /// If the connection fails or the message is longer than [`MESSAGE_LEN_MAX`].
    pub fn read_message(&mut self, mut left: impl FnMut() -> Duration) -> io::Result<Vec<u8>> {
        let mut len = [0; 2];
        read_exact_within(self, Self::socket, &mut len, &mut left)?;
        let len = usize::from(u16::from_le_bytes(len));
        if len > MESSAGE_LEN_MAX {
            return Err(io::Error::other("a message longer than any"));
        }
        let mut bytes = vec![0; len];
        read_exact_within(self, Self::socket, &mut bytes, &mut left)?;
        Ok(bytes)
    }

    /// Writes all pending TLS records to the socket.
    fn send(&mut self) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut self.socket)?;
        }
        Ok(())
    }

    /// Reads once from the socket, and processes the TLS records. Returns whether the other end has closed.
    fn receive(&mut self) -> io::Result<bool> {
        let count = self.connection.read_tls(&mut self.socket)?;
        let processed = self.connection.process_new_packets();
        if processed.is_err() {
            // Sends the alert that tells the other end the reason.
            self.send().ok();
        }
        processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if count == 0 && self.connection.is_handshaking() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(count == 0)
    }
}

/// Fills `bytes` from `stream`, which reads from `socket`, within the time that `left` returns. A sender that sends a
/// byte now and then gets no more time.
///
/// # Errors
/// If the connection fails or the time is over.
pub fn read_exact_within<S: Read>(
    stream: &mut S,
    socket: fn(&S) -> &TcpStream,
    mut bytes: &mut [u8],
    mut left: impl FnMut() -> Duration,
) -> io::Result<()> {
    while !bytes.is_empty() {
        let left = left();
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        socket(stream).set_read_timeout(Some(left))?;
        match stream.read(bytes) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => bytes = &mut bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// A read is `Interrupted` if it has received something of which nothing can be read yet. A caller with a deadline
/// checks it then, since a TLS record may come byte by byte for ever.
impl Read for SecureStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.connection.reader().read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
        let ended = self.receive()?;
        self.send()?;
        match self.connection.reader().read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && !ended => {
                Err(io::ErrorKind::Interrupted.into())
            }
            result => result,
        }
    }
}

impl Write for SecureStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.connection.writer().write(bytes)?;
        self.send()?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send()
    }
}
