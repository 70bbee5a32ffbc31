//! One connection of the writer: what it has asked, and since when the server is silent.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollTimeout, poll};

use super::transport::{Received, Request, Transport};
use crate::pattern::{self, BLOCK_LEN, Stamp};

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

/// The connection is of no further use: closed, refused, or of another protocol.
#[derive(Debug, PartialEq, Eq)]
pub struct Ended;

pub struct Connection {
    /// Its name in the journal.
    pub(super) nr: u64,
    /// See [`Received::is_reset`].
    pub(super) is_reset: bool,
    node: usize,
    transport: Box<dyn Transport>,
    /// What is unanswered, by cookie, and when it was sent.
    orders: BTreeMap<u64, (Order, Instant)>,
    /// When the server last sent something, or first owed an answer.
    heard: Instant,
}

impl Connection {
    pub(super) fn new(node: usize, transport: Box<dyn Transport>, at: Instant) -> Self {
        Self {
            nr: 0,
            is_reset: false,
            node,
            transport,
            orders: BTreeMap::new(),
            heard: at,
        }
    }

    pub fn node(&self) -> usize {
        self.node
    }

    pub fn is_attached(&self) -> bool {
        self.transport.is_attached()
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
        let offset = |block: u64| block * BLOCK_LEN as u64;
        let cookie = match order {
            Order::Write { stamp } => {
                let data = pattern::encode(stamp);
                (self.transport).submit(Request::Write(offset(stamp.block), &data))
            }
            Order::Read { block, .. } | Order::Probe { block } => {
                self.transport.submit(Request::Read(offset(block)))
            }
            Order::Flush { .. } => self.transport.submit(Request::Flush),
        };
        self.orders.insert(cookie?, (order, at));
        self.transport.flush()
    }

    /// Reads what has arrived. `answers` gets every answer, even if the connection turns out to have ended.
    pub fn receive(&mut self, at: Instant, answers: &mut Vec<Answer>) -> Result<(), Ended> {
        let mut received = Received::default();
        let ended = self.transport.receive(&mut received);
        self.is_reset = received.is_reset;
        for (cookie, result) in received.replies {
            let (order, _) = self.orders.remove(&cookie).ok_or(Ended)?;
            answers.push(Answer { order, result });
        }
        if received.has_heard || (self.is_attached() && self.orders.is_empty()) {
            self.heard = at;
        }
        ended.and_then(|()| self.transport.flush())
    }
}

/// Waits until a connection can be read or written, for at most `limit`.
pub fn wait<'a>(
    connections: impl Iterator<Item = &'a mut Connection>,
    limit: Duration,
) -> io::Result<()> {
    let mut fds: Vec<PollFd<'_>> = connections.map(|it| it.transport.watched()).collect();
    let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::ZERO);
    match poll(&mut fds, timeout) {
        Ok(_) | Err(nix::errno::Errno::EINTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
