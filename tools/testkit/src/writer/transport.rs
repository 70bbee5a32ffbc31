//! The protocol by which a connection of the writer reaches a volume, and NBD as one.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use nbd_frontend::proto::reply::ReplyStyle;
use nbd_frontend::{Client, ClientCommand};
use nix::poll::{PollFd, PollFlags};

use super::connection::Ended;
use crate::nbd::Endpoint;
use crate::pattern::BLOCK_LEN;

/// Bytes read from a socket at a time.
const CHUNK_LEN: usize = 64 * 1024;

/// Connects to the export with this name at a socket.
pub type Dial = fn(&Endpoint, &str) -> io::Result<Box<dyn Transport>>;

/// A request about the block at a byte offset.
#[derive(Clone, Copy)]
pub enum Request<'a> {
    Read(u64),
    Write(u64, &'a [u8]),
    Flush,
}

/// What the server has sent.
#[derive(Default)]
pub struct Received {
    /// Anything at all, if only a part of a reply.
    pub has_heard: bool,
    /// The connection was reset, which also happens in the backlog of a listener that closes.
    pub is_reset: bool,
    /// By cookie: the data of a read, or the server's error.
    pub replies: Vec<(u64, Result<Vec<u8>, String>)>,
}

/// No call blocks.
pub trait Transport {
    /// Whether requests may be submitted.
    fn is_attached(&self) -> bool;

    /// Returns a cookie that no other open request has.
    fn submit(&mut self, request: Request<'_>) -> Result<u64, Ended>;

    /// Sends as much of what is left to send as the socket takes.
    fn flush(&mut self) -> Result<(), Ended>;

    /// `received` gets every reply, even if the connection turns out to have ended.
    fn receive(&mut self, received: &mut Received) -> Result<(), Ended>;

    /// What is worth waiting for.
    fn watched(&self) -> PollFd<'_>;
}

pub struct Nbd {
    stream: UnixStream,
    client: Client,
    unsent: VecDeque<u8>,
}

impl Nbd {
    pub fn dial(endpoint: &Endpoint, export: &str) -> io::Result<Box<dyn Transport>> {
        let stream = endpoint.connect()?;
        stream.set_nonblocking(true)?;
        Ok(Box::new(Self {
            stream,
            client: Client::new(export, ReplyStyle::Simple),
            unsent: VecDeque::new(),
        }))
    }
}

impl Transport for Nbd {
    fn is_attached(&self) -> bool {
        self.client.export().is_some()
    }

    fn submit(&mut self, request: Request<'_>) -> Result<u64, Ended> {
        let len = u32::try_from(BLOCK_LEN).unwrap_or(u32::MAX);
        let command = match request {
            Request::Read(offset) => ClientCommand::Read { offset, len },
            Request::Write(offset, data) => ClientCommand::Write {
                offset,
                data,
                fua: false,
            },
            Request::Flush => ClientCommand::Flush,
        };
        self.client.submit(command).map_err(|_| Ended)
    }

    fn flush(&mut self) -> Result<(), Ended> {
        self.unsent.extend(self.client.take_output());
        while !self.unsent.is_empty() {
            match self.stream.write(self.unsent.as_slices().0) {
                Ok(len) => drop(self.unsent.drain(..len)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return Err(Ended),
            }
        }
        Ok(())
    }

    fn receive(&mut self, received: &mut Received) -> Result<(), Ended> {
        let mut buffer = [0; CHUNK_LEN];
        let ended = loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => break Err(Ended),
                Ok(len) => {
                    received.has_heard = true;
                    if self.client.handle_bytes(&buffer[..len]).is_err() {
                        // Says goodbye. It may fail: a server that refused may have closed the connection.
                        self.flush().ok();
                        break Err(Ended);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    received.is_reset = true;
                    break Err(Ended);
                }
            }
        };
        while let Some(reply) = self.client.next_reply() {
            let result = reply.result.map_err(|error| error.to_string());
            received.replies.push((reply.cookie, result));
        }
        ended
    }

    fn watched(&self) -> PollFd<'_> {
        let mut events = PollFlags::POLLIN;
        events.set(PollFlags::POLLOUT, !self.unsent.is_empty());
        PollFd::new(self.stream.as_fd(), events)
    }
}
