//! A blocking TCP connection between two nodes, in clear text or within TLS.
//!
//! [`Wire`] hides that difference from the threads that relay an administrative request to another node, or set up the
//! forwarding of an NBD client. Its reads can have a deadline for the whole message, so that a peer that sends slowly
//! cannot hold a thread for ever.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::poll::PollFlags;
use replicator::io::clock;
use replicator::types::Instant;
use rustls::Connection;
use twinblk_api::Reply;

use super::request::ClientStream;
use twinblk_host::identity::stream::{SecureStream, read_exact_within};

/// Longest first line of an answer that is read: an error with its next steps.
const FIRST_ANSWER_LEN_MAX: usize = 16 * 1024;

/// A blocking connection to another node.
#[derive(Debug)]
pub enum Wire {
    /// In clear text.
    Clear(TcpStream),
    /// Within TLS: the other end has shown its certificate.
    Secure(Box<SecureStream>),
}

impl Wire {
    /// The socket, for its options and addresses.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Clear(socket) => socket,
            Self::Secure(stream) => stream.socket(),
        }
    }

    /// Makes a TLS handshake on this connection.
    pub fn secure(self, connection: Connection, deadline: Instant) -> io::Result<Self> {
        match self {
            Self::Clear(socket) => {
                let left = || deadline.since(clock::now());
                let stream = SecureStream::new(connection, socket, left)?;
                Ok(Self::Secure(Box::new(stream)))
            }
            Self::Secure(_) => Err(io::Error::other("TLS within TLS")),
        }
    }

    /// Fills `bytes`, or fails at `deadline`, even if a byte arrives now and then.
    pub fn read_until(&mut self, bytes: &mut [u8], deadline: Instant) -> io::Result<()> {
        read_exact_within(self, Self::socket, bytes, || deadline.since(clock::now()))
    }

    /// Reads the first line of another node's answer. Reads single bytes, so as not to take any that follow the line.
    pub fn first_answer(&mut self, timeout: Duration) -> io::Result<Reply> {
        let deadline = clock::now().plus(timeout);
        let mut line = Vec::new();
        while line.last() != Some(&b'\n') {
            if line.len() == FIRST_ANSWER_LEN_MAX {
                return Err(io::Error::other("its answer is not a line"));
            }
            let mut byte = [0];
            self.read_until(&mut byte, deadline)?;
            line.push(byte[0]);
        }
        Ok(serde_json::from_slice(&line)?)
    }

    /// The TLS state, if any, and the socket, for use in an event loop.
    pub fn into_parts(self) -> (Option<Connection>, TcpStream) {
        match self {
            Self::Clear(socket) => (None, socket),
            Self::Secure(stream) => {
                let (connection, socket) = stream.into_parts();
                (Some(connection), socket)
            }
        }
    }
}

impl Read for Wire {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Clear(socket) => socket.read(buffer),
            Self::Secure(stream) => stream.read(buffer),
        }
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Clear(socket) => socket.write(bytes),
            Self::Secure(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Clear(socket) => socket.flush(),
            Self::Secure(stream) => stream.flush(),
        }
    }
}

impl AsFd for Wire {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket().as_fd()
    }
}

impl ClientStream for Wire {
    fn gone(&self) -> (PollFlags, PollFlags) {
        // A node that passes a request on sends nothing after it, so only the end of the connection can be
        // received. It never shuts down one direction alone.
        let gone = PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR;
        (PollFlags::POLLIN, gone)
    }

    fn limit_read(&self, timeout: Duration) -> io::Result<()> {
        self.socket().set_read_timeout(Some(timeout))
    }

    fn send_close_notify(&mut self) {
        if let Self::Secure(stream) = self {
            stream.send_close_notify();
        }
    }

    fn wire(&mut self) -> Option<&mut Wire> {
        Some(self)
    }
}
