//! Encodes which component has submitted an I/O operation in the operation's 64-bit token (like `user_data` in
//! `io_uring`), so that the event loop can route the completion.
//!
//! From the top: 8 bits for the kind of operation, 24 for the slab index of its resource, client or link, and 32 for
//! that slot's generation. Disk operations keep only 16 bits of the generation, and leave the rest to the disk queue.

use replicator::io::{DiskQueue, Token};
use replicator::types::slab::Key;

/// Bits for the index of a value in a token; each kind of value has a lower limit of its own.
const INDEX_BITS: u32 = 24;

/// A resource's slab key with a shortened generation. That is enough to tell a resource from the next one in its slot,
/// which is added only after the last disk operation of the earlier one has ended (R14).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub index: u32,
    generation: u16,
}

impl Place {
    pub(crate) fn of(key: Key) -> Self {
        let [g0, g1, ..] = key.generation.to_le_bytes();
        Self {
            index: key.index,
            generation: u16::from_le_bytes([g0, g1]),
        }
    }

    /// The low half of a disk token: the generation, above the bits that the disk queue uses.
    fn low_bits(self) -> u32 {
        u32::from(self.generation) << DiskQueue::TOKEN_BITS
    }
}

/// The owner of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The data device of a resource. The low bits of the token are the disk queue's own.
    Disk(Place),
    /// The metadata area of a resource.
    Meta(Place),
    /// A read from the local replica on a Secondary, for a guest that is migrating here. The key is that of its
    /// request.
    Peek(Key),
    Link(LinkOp),
    Nbd(NbdOp),
    Vhost(VhostOp),
}

/// An operation of the links to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkOp {
    Accept { listener: u32 },
    Connect(Key),
    Recv(Key),
    Send(Key),
}

/// An operation of the NBD server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NbdOp {
    /// An accept on the socket of this resource.
    Accept(Key),
    TcpAccept,
    /// An accept on a socket whose resource is not up.
    IdleSocket(Key),
    Recv(Key),
    Send(Key),
    /// The search for holes of a block status request.
    Extents(Key),
    /// A receive from this side of a client that is passed on.
    ForwardRecv(Key, Side),
    /// A send of what came from this side, to the other side.
    ForwardSend(Key, Side),
}

/// An operation of the vhost-user server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VhostOp {
    /// An accept on this listener.
    Accept(Key),
    /// The wait for a message or a kick of this client.
    Readable(Key),
}

/// Which of the two connections of a forwarded client an operation is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Client,
    Primary,
}

impl Side {
    pub(crate) fn other(self) -> Self {
        match self {
            Self::Client => Self::Primary,
            Self::Primary => Self::Client,
        }
    }
}

impl From<LinkOp> for Owner {
    fn from(op: LinkOp) -> Self {
        Self::Link(op)
    }
}

impl From<NbdOp> for Owner {
    fn from(op: NbdOp) -> Self {
        Self::Nbd(op)
    }
}

impl From<VhostOp> for Owner {
    fn from(op: VhostOp) -> Self {
        Self::Vhost(op)
    }
}

impl Owner {
    pub(crate) fn token(self) -> Token {
        let (kind, index, low): (u8, u32, u32) = match self {
            Self::Disk(place) => (0, place.index, place.low_bits()),
            Self::Meta(place) => (1, place.index, place.low_bits()),
            Self::Nbd(NbdOp::Accept(key)) => (2, key.index, key.generation),
            Self::Nbd(NbdOp::Recv(key)) => (3, key.index, key.generation),
            Self::Nbd(NbdOp::Send(key)) => (4, key.index, key.generation),
            Self::Link(LinkOp::Accept { listener }) => (5, listener, 0),
            Self::Link(LinkOp::Connect(key)) => (6, key.index, key.generation),
            Self::Link(LinkOp::Recv(key)) => (7, key.index, key.generation),
            Self::Link(LinkOp::Send(key)) => (8, key.index, key.generation),
            Self::Nbd(NbdOp::Extents(key)) => (9, key.index, key.generation),
            Self::Nbd(NbdOp::ForwardRecv(key, Side::Client)) => (10, key.index, key.generation),
            Self::Nbd(NbdOp::ForwardRecv(key, Side::Primary)) => (11, key.index, key.generation),
            Self::Nbd(NbdOp::ForwardSend(key, Side::Client)) => (12, key.index, key.generation),
            Self::Nbd(NbdOp::ForwardSend(key, Side::Primary)) => (13, key.index, key.generation),
            Self::Nbd(NbdOp::TcpAccept) => (14, 0, 0),
            Self::Nbd(NbdOp::IdleSocket(key)) => (15, key.index, key.generation),
            Self::Peek(key) => (16, key.index, key.generation),
            Self::Vhost(VhostOp::Accept(key)) => (17, key.index, key.generation),
            Self::Vhost(VhostOp::Readable(key)) => (18, key.index, key.generation),
        };
        assert!(
            index < 1 << INDEX_BITS,
            "{index} values of one kind in one shard"
        );
        Token(u64::from(kind) << 56 | u64::from(index) << 32 | u64::from(low))
    }

    /// Decodes a token. `None` if its kind is not one that [`Self::token`] produces.
    pub(crate) fn of(token: Token) -> Option<Self> {
        let [kind, i0, i1, i2, g0, g1, g2, g3] = token.0.to_be_bytes();
        let index = u32::from_be_bytes([0, i0, i1, i2]);
        let key = Key {
            index,
            generation: u32::from_be_bytes([g0, g1, g2, g3]),
        };
        let place = Place {
            index,
            generation: u16::from_be_bytes([g0, g1]),
        };
        Some(match kind {
            0 => Self::Disk(place),
            1 => Self::Meta(place),
            2 => Self::Nbd(NbdOp::Accept(key)),
            3 => Self::Nbd(NbdOp::Recv(key)),
            4 => Self::Nbd(NbdOp::Send(key)),
            5 => Self::Link(LinkOp::Accept { listener: index }),
            6 => Self::Link(LinkOp::Connect(key)),
            7 => Self::Link(LinkOp::Recv(key)),
            8 => Self::Link(LinkOp::Send(key)),
            9 => Self::Nbd(NbdOp::Extents(key)),
            10 => Self::Nbd(NbdOp::ForwardRecv(key, Side::Client)),
            11 => Self::Nbd(NbdOp::ForwardRecv(key, Side::Primary)),
            12 => Self::Nbd(NbdOp::ForwardSend(key, Side::Client)),
            13 => Self::Nbd(NbdOp::ForwardSend(key, Side::Primary)),
            14 => Self::Nbd(NbdOp::TcpAccept),
            15 => Self::Nbd(NbdOp::IdleSocket(key)),
            16 => Self::Peek(key),
            17 => Self::Vhost(VhostOp::Accept(key)),
            18 => Self::Vhost(VhostOp::Readable(key)),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_owner_comes_back_from_its_token() {
        let key = Key {
            index: 0x00ab_cdef,
            generation: 0xfedc_ba98,
        };
        for owner in [
            Owner::Disk(Place::of(key)),
            Owner::Meta(Place::of(key)),
            Owner::Nbd(NbdOp::Accept(key)),
            Owner::Nbd(NbdOp::Recv(key)),
            Owner::Nbd(NbdOp::Send(key)),
            Owner::Link(LinkOp::Accept { listener: 3 }),
            Owner::Link(LinkOp::Connect(key)),
            Owner::Link(LinkOp::Recv(key)),
            Owner::Link(LinkOp::Send(key)),
            Owner::Nbd(NbdOp::Extents(key)),
            Owner::Nbd(NbdOp::ForwardRecv(key, Side::Client)),
            Owner::Nbd(NbdOp::ForwardRecv(key, Side::Primary)),
            Owner::Nbd(NbdOp::ForwardSend(key, Side::Client)),
            Owner::Nbd(NbdOp::ForwardSend(key, Side::Primary)),
            Owner::Nbd(NbdOp::TcpAccept),
            Owner::Nbd(NbdOp::IdleSocket(key)),
            Owner::Peek(key),
            Owner::Vhost(VhostOp::Accept(key)),
            Owner::Vhost(VhostOp::Readable(key)),
        ] {
            assert_eq!(Owner::of(owner.token()), Some(owner));
        }
        let disk = Owner::Disk(Place::of(key));
        let last = DiskQueue::COMMANDS_MAX as u64 - 1;
        assert_eq!(Owner::of(Token(disk.token().0 + last)), Some(disk));
        let next = Key {
            generation: key.generation + 1,
            ..key
        };
        assert_ne!(Place::of(next), Place::of(key), "a place used again");
        assert_eq!(Owner::of(Token(u64::MAX)), None);
    }
}
