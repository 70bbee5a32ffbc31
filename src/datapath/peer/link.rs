//! One TCP connection to the peer (a *link*): its state, and the decoder of its byte stream.
//!
//! A link begins with a *preamble*, which names its resource, and the reply to that. Then it carries the *frames* of
//! one replication session: a header and a payload each. The *packer* may send a large payload as *pieces* of up to 64
//! KiB, each raw, compressed or marked as zeroes; they are restored here. `PeerLinks` submits the I/O.

use replicator::io::{AlignedBuf, BufferPool, Op, OpKey, SendQueue, Socket};
use replicator::protocol::frame::{FrameError, HEADER_LEN, Header};
use replicator::protocol::packing::{self, Packer, Round, Unpacker};
use replicator::protocol::preamble::{PREAMBLE_LEN, PREAMBLE_REPLY_LEN, Preamble, VersionRange};
use replicator::protocol::{Message, codec};
use replicator::types::slab::Key;
use replicator::types::{Instant, Payload, SessionId, ViewNumber};

use super::outlet::LinkOutlet;
use super::send_limit::SendLimit;
use super::tls::LinkTls;
use crate::buffers::{Incoming, receive_into};
use crate::reactor::Reactor;

/// Length of the receive buffer in bytes: a batch of many small writes arrives at once.
const RECEIVE_LEN: usize = 256 << 10;
/// Shortest missing part of a payload, in bytes, that is received straight into its buffer.
const DIRECT_LEN_MIN: usize = 64 << 10;

/// A connection to the peer.
pub(super) struct Link {
    pub(super) socket: Socket,
    /// Known from the start where this side dials, after the preamble where it listens.
    pub(super) resource: Option<Key>,
    pub(super) phase: LinkPhase,
    /// Version of the protocol that the preambles have agreed.
    pub(super) version: u16,
    /// Compresses outgoing frames on their way to TLS and `queue`.
    pub(super) packer: Packer,
    pub(super) queue: SendQueue,
    pub(super) send_limit: SendLimit,
    /// TLS, once it has begun: everything is then sent and received within it.
    pub(super) tls: Option<Box<LinkTls>>,
    pub(super) incoming: Incoming,
    /// The link is dropped once its queued bytes are sent; nothing more is read.
    pub(super) closing: bool,
    /// It is in the list of links that send at the end of this iteration of the event loop.
    pub(super) dirty: bool,
    /// Sequence number of the connection; older connections have smaller ones.
    pub(super) connection_seq: u64,
    /// Number of the address that it uses: the peer's where this side dials, else this node's own.
    pub(super) path: usize,
    /// Set while it moves to the shard that has its resource: the number of that shard, and the preamble.
    pub(super) departure: Option<(usize, Preamble)>,
    /// It comes from one of the peer's addresses: a flood of connections from elsewhere does not displace it.
    pub(super) is_from_peer: bool,
    /// It only finds out whether its path carries a large packet.
    pub(super) is_probe: bool,
    /// When it is dropped, unless it carries a session by then.
    pub(super) deadline: Instant,
    /// When bytes last arrived.
    pub(super) heard_at: Instant,
    /// The frame whose payload is being received.
    pub(super) partial: Option<Partial>,
    /// The frame whose payload is being restored from pieces.
    unpacking: Option<Unpacking>,
    /// Bytes restored from pieces, until [`Self::take_unpacked_len`].
    unpacked_len: usize,
}

/// Stage of a link's set-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkPhase {
    /// This side dials; the connection is being made.
    Connecting {
        operation: OpKey,
        session: SessionId,
    },
    /// This side dialled and asked for TLS; the answer to that is awaited.
    AwaitTls { session: SessionId },
    /// This side dialled; the answer to its preamble is awaited.
    AwaitReply { session: SessionId },
    /// The peer dialled; its preamble is awaited.
    AwaitPreamble,
    /// Frames go both ways.
    Up { session: SessionId },
}

/// A frame whose payload is not complete.
pub(super) struct Partial {
    header: Header,
    /// `None` while the kernel receives into it.
    payload: Option<AlignedBuf>,
    filled: usize,
}

/// A frame in pieces that is not complete.
struct Unpacking {
    header: Header,
    unpacker: Unpacker,
    /// From the links' pool, so the plain length counts against their memory budget.
    payload: AlignedBuf,
}

/// A complete message from the stream.
#[derive(Debug)]
pub(super) enum Arrived {
    Preamble([u8; PREAMBLE_LEN]),
    Reply([u8; PREAMBLE_REPLY_LEN]),
    Frame(SessionId, Message),
}

impl Link {
    pub(super) fn new(
        socket: Socket,
        resource: Option<Key>,
        phase: LinkPhase,
        connection_seq: u64,
        pool: &BufferPool,
    ) -> Self {
        Self {
            socket,
            resource,
            phase,
            version: VersionRange::LINK.min,
            packer: Packer::new(VersionRange::LINK.min),
            queue: SendQueue::default(),
            send_limit: SendLimit::default(),
            tls: None,
            incoming: Incoming::holding(pool.take(RECEIVE_LEN), 0),
            closing: false,
            dirty: false,
            connection_seq,
            path: 0,
            departure: None,
            is_from_peer: false,
            is_probe: false,
            deadline: Instant::ZERO,
            heard_at: Instant::ZERO,
            partial: None,
            unpacking: None,
            unpacked_len: 0,
        }
    }

    /// Sets the negotiated protocol version. Called before the first frame.
    pub(super) fn set_version(&mut self, version: u16) {
        self.version = version;
        self.packer = Packer::new(version);
    }

    /// Bytes that have been restored from pieces since the last call.
    pub(super) fn take_unpacked_len(&mut self) -> usize {
        std::mem::take(&mut self.unpacked_len)
    }

    /// The session, once frames go both ways.
    pub(super) fn session(&self) -> Option<SessionId> {
        match self.phase {
            LinkPhase::Up { session } => Some(session),
            _ => None,
        }
    }

    /// Whether everything that was received has been taken, and no receive is in flight.
    pub(super) fn is_input_consumed(&self) -> bool {
        matches!(&self.incoming, Incoming::Here { start, end, .. } if start == end)
    }

    /// Queues a message of its session.
    pub(super) fn push(
        &mut self,
        io: &Reactor,
        session: SessionId,
        view: ViewNumber,
        message: &Message,
    ) {
        let frame = codec::encode(session, view, message);
        let (packer, mut outlet) = self.sending();
        packer.push(
            io.now(),
            message.kind(),
            frame,
            || io.compression(),
            &mut outlet,
        );
    }

    /// Whether frames wait in the packer, and the socket has taken everything before them.
    pub(super) fn is_round_due(&self) -> bool {
        self.packer.has_waiting()
            && self.queue.is_idle()
            && !self.tls.as_ref().is_some_and(|it| it.tls.has_waiting())
    }

    /// Queues the next of those frames, or a part of one.
    pub(super) fn send_round(&mut self) -> Round {
        let (packer, mut outlet) = self.sending();
        packer.send_round(&mut outlet)
    }

    /// Borrows the packer together with the destination of its output.
    fn sending(&mut self) -> (&mut Packer, LinkOutlet<'_>) {
        let outlet = LinkOutlet {
            socket: &self.socket,
            queue: &mut self.queue,
            tls: self.tls.as_deref_mut(),
        };
        (&mut self.packer, outlet)
    }

    /// Queues bytes that are no frame.
    pub(super) fn push_bytes(&mut self, bytes: &[u8]) {
        match &mut self.tls {
            None => self.queue.push(bytes),
            Some(secure) => secure.tls.push(bytes),
        }
    }

    /// Takes the next complete message from what was received, if there is one.
    ///
    /// # Errors
    /// When the bytes are no valid frame; the stream is then of no use any more.
    pub(super) fn next(&mut self, pool: &BufferPool) -> Result<Option<Arrived>, FrameError> {
        let Incoming::Here { buffer, start, end } = &mut self.incoming else {
            return Ok(None);
        };
        let (bytes, start) = match &mut self.tls {
            None => (&buffer.as_ref()[*start..*end], start),
            Some(secure) => (&secure.plain[secure.taken..], &mut secure.taken),
        };
        match self.phase {
            LinkPhase::Connecting { .. } => Ok(None),
            LinkPhase::AwaitPreamble => Ok(bytes.first_chunk().map(|preamble| {
                *start += PREAMBLE_LEN;
                Arrived::Preamble(*preamble)
            })),
            LinkPhase::AwaitTls { .. } | LinkPhase::AwaitReply { .. } => {
                Ok(bytes.first_chunk().map(|reply| {
                    *start += PREAMBLE_REPLY_LEN;
                    Arrived::Reply(*reply)
                }))
            }
            LinkPhase::Up { .. } => {
                let mut rest = bytes;
                if let Some(frame) = &mut self.unpacking {
                    let missing = frame.unpacker.missing();
                    frame.unpacker.unpack(&mut rest, frame.payload.as_mut())?;
                    *start += bytes.len() - rest.len();
                    self.unpacked_len += missing - frame.unpacker.missing();
                    let whole = self.unpacking.take_if(|it| it.unpacker.missing() == 0);
                    return whole
                        .map(|it| frame_of(&it.header, it.payload.freeze()))
                        .transpose();
                }
                if self.partial.is_none() {
                    let Some((header, behind)) = bytes.split_first_chunk::<HEADER_LEN>() else {
                        return Ok(None);
                    };
                    let (header, unpacker) = packing::parse_header(header, self.version)?;
                    *start += HEADER_LEN;
                    let len = header.payload_len();
                    if let Some(unpacker) = unpacker {
                        self.unpacking = Some(Unpacking {
                            header,
                            unpacker,
                            payload: pool.take(len),
                        });
                        return self.next(pool);
                    }
                    // Small frames have nearly always arrived as a whole, and half of them have no payload.
                    if let Some(payload) = behind.get(..len) {
                        *start += len;
                        let payload = match len {
                            0 => Payload::default(),
                            _ => pool.copy_of(payload),
                        };
                        return frame_of(&header, payload).map(Some);
                    }
                    rest = behind;
                    self.partial = Some(Partial {
                        header,
                        payload: Some(pool.take(len)),
                        filled: 0,
                    });
                }
                let Some(partial) = &mut self.partial else {
                    return Ok(None);
                };
                *start += partial.fill(rest);
                self.take_complete()
            }
        }
    }

    /// Decodes the partial frame if its payload is now complete.
    fn take_complete(&mut self) -> Result<Option<Arrived>, FrameError> {
        let Some(partial) = self.partial.take_if(|partial| partial.missing() == 0) else {
            return Ok(None);
        };
        let Partial {
            header, payload, ..
        } = partial;
        let payload = payload.map(AlignedBuf::freeze).unwrap_or_default();
        frame_of(&header, payload).map(Some)
    }

    /// The next receive, after `next` found nothing complete; `None` while one is in flight.
    pub(super) fn begin_receive(&mut self) -> Option<Op> {
        let Incoming::Here { .. } = self.incoming else {
            return None;
        };
        let Incoming::Here {
            mut buffer,
            start,
            end,
        } = std::mem::replace(&mut self.incoming, Incoming::Receiving)
        else {
            return None;
        };
        // TLS records have to be decrypted first, so they are not received into a payload.
        if let Some(partial) = self
            .partial
            .as_mut()
            .filter(|p| self.tls.is_none() && p.missing() >= DIRECT_LEN_MIN)
            && let Some(payload) = partial.payload.take()
        {
            debug_assert_eq!(start, end, "a partial payload took everything received");
            self.incoming = Incoming::Direct { buffer };
            let end = partial.header.payload_len();
            return Some(Op::Recv {
                socket: self.socket.clone(),
                buf: payload,
                start: partial.filled,
                end,
                fill: true,
            });
        }
        buffer.as_mut().copy_within(start..end, 0);
        Some(receive_into(self.socket.clone(), buffer, end - start))
    }

    /// Takes back the buffer of a receive that brought `count` more bytes.
    pub(super) fn end_receive(&mut self, buf: AlignedBuf, start: usize, count: usize) {
        match std::mem::replace(&mut self.incoming, Incoming::Receiving) {
            Incoming::Direct { buffer } => {
                self.incoming = Incoming::holding(buffer, 0);
                if let Some(partial) = &mut self.partial {
                    partial.payload = Some(buf);
                    partial.filled = start + count;
                }
            }
            Incoming::Receiving | Incoming::Here { .. } => {
                self.incoming = Incoming::holding(buf, start + count);
            }
        }
    }
}

fn frame_of(header: &Header, payload: Payload) -> Result<Arrived, FrameError> {
    let message = Message::from_parts(header, payload)?;
    Ok(Arrived::Frame(header.session(), message))
}

impl Partial {
    fn missing(&self) -> usize {
        self.header.payload_len() - self.filled
    }

    /// Copies the missing part of the payload from the front of `bytes`; returns how many bytes that was.
    pub(super) fn fill(&mut self, bytes: &[u8]) -> usize {
        let count = self.missing().min(bytes.len());
        if let Some(payload) = &mut self.payload {
            payload.as_mut()[self.filled..self.filled + count].copy_from_slice(&bytes[..count]);
        }
        self.filled += count;
        count
    }
}
