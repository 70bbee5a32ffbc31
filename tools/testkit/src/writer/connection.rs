//! One NBD connection of the writer, nonblocking.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use nbd_frontend::proto::reply::ReplyStyle;
use nbd_frontend::{Client, ClientCommand};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::pattern::{self, BLOCK_LEN, Stamp};

/// Bytes read from a socket at a time.
const CHUNK_LEN: usize = 64 * 1024;

/// A request to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Write {
        stamp: Stamp,
    },
    /// `floor`: number of the last acknowledged write of the block when the read was sent.
    Read {
        block: u64,
        floor: u64,
    },
    /// A read that only asks whether the node still answers.
    Probe {
        block: u64,
    },
    /// `acknowledged`: how many writes were acknowledged when the flush was sent.
    Flush {
        acknowledged: u64,
    },
}

/// The result of a request: the data of a read, or the server's error.
pub struct Answer {
    pub order: Order,
    pub result: Result<Vec<u8>, String>,
}

/// The connection is of no further use: closed, refused, or not NBD.
#[derive(Debug, PartialEq, Eq)]
pub struct Ended;

pub struct Connection {
    /// Its name in the journal.
    pub(super) nr: u64,
    node: usize,
    stream: UnixStream,
    client: Client,
    /// What is unanswered, by cookie, and when it was sent.
    orders: BTreeMap<u64, (Order, Instant)>,
    unsent: VecDeque<u8>,
    /// When the server last sent something, or first owed an answer.
    heard: Instant,
}

impl Connection {
    pub fn open(node: usize, socket: &Path, export: &str, at: Instant) -> io::Result<Self> {
        let stream = UnixStream::connect(socket)?;
        stream.set_nonblocking(true)?;
        let client = Client::new(export, ReplyStyle::Simple);
        Ok(Self {
            nr: 0,
            node,
            stream,
            client,
            orders: BTreeMap::new(),
            unsent: VecDeque::new(),
            heard: at,
        })
    }

    pub fn node(&self) -> usize {
        self.node
    }

    pub fn is_attached(&self) -> bool {
        self.client.export().is_some()
    }

    pub fn outstanding(&self) -> usize {
        self.orders.len()
    }

    /// When the oldest request was sent that is not answered.
    pub fn owed_since(&self) -> Option<Instant> {
        self.orders.values().map(|(_, sent)| *sent).min()
    }

    /// How long the server has been silent although it owes an answer; zero while it owes none.
    pub fn silent_for(&self, at: Instant) -> Duration {
        if self.is_attached() && self.orders.is_empty() {
            return Duration::ZERO;
        }
        at.saturating_duration_since(self.heard)
    }

    /// Sends a request, or as much of it as the socket takes now.
    pub fn send(&mut self, order: Order, at: Instant) -> Result<(), Ended> {
        if self.orders.is_empty() {
            self.heard = at;
        }
        let len = u32::try_from(BLOCK_LEN).unwrap_or(u32::MAX);
        let offset = |block: u64| block * u64::from(len);
        let cookie = match order {
            Order::Write { stamp } => {
                let data = pattern::encode(stamp);
                let offset = offset(stamp.block);
                self.client.submit(ClientCommand::Write {
                    offset,
                    data: &data,
                    fua: false,
                })
            }
            Order::Read { block, .. } | Order::Probe { block } => {
                self.client.submit(ClientCommand::Read {
                    offset: offset(block),
                    len,
                })
            }
            Order::Flush { .. } => self.client.submit(ClientCommand::Flush),
        };
        self.orders.insert(cookie.map_err(|_| Ended)?, (order, at));
        self.flush()
    }

    /// Reads what has arrived. `answers` gets every answer, even if the connection turns out to have ended.
    pub fn receive(&mut self, at: Instant, answers: &mut Vec<Answer>) -> Result<(), Ended> {
        let mut buffer = [0; CHUNK_LEN];
        let ended = loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => break Err(Ended),
                Ok(len) => {
                    self.heard = at;
                    if self.client.handle_bytes(&buffer[..len]).is_err() {
                        // Says goodbye. It may fail: a server that refused may have closed the connection.
                        self.flush().ok();
                        break Err(Ended);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break Err(Ended),
            }
        };
        while let Some(reply) = self.client.next_reply() {
            let Some((order, _)) = self.orders.remove(&reply.cookie) else {
                return Err(Ended);
            };
            let result = reply.result.map_err(|error| error.to_string());
            answers.push(Answer { order, result });
        }
        if self.is_attached() && self.orders.is_empty() {
            self.heard = at;
        }
        ended.and_then(|()| self.flush())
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
}

/// Waits until a connection can be read or written, for at most `limit`.
pub fn wait<'a>(
    connections: impl Iterator<Item = &'a mut Connection>,
    limit: Duration,
) -> io::Result<()> {
    let mut fds: Vec<PollFd<'_>> = connections
        .map(|connection| {
            let mut events = PollFlags::POLLIN;
            events.set(PollFlags::POLLOUT, !connection.unsent.is_empty());
            PollFd::new(connection.stream.as_fd(), events)
        })
        .collect();
    let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::ZERO);
    match poll(&mut fds, timeout) {
        Ok(_) | Err(nix::errno::Errno::EINTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
