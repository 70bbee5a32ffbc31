//! Hands connections over that arrive at one shard and are for a resource of another.
//!
//! All shards share the daemon's ports, and a connection says what it is for only after it was accepted. So the
//! listening shard greets it, and as soon as the resource is known hands it over with its session, its TLS and the
//! bytes that were received already. The receiving shard decides about what it asked for.
//!
//! Invariant: nothing is handed over while an operation on it is in flight, since its bytes could get out of order.
//!
//! A *shard* is a data path thread with its own I/O backend; each resource lives on exactly one. This file defines the
//! message that carries a connection between shards.

use core::fmt;

use replicator::types::ResourceId;

use super::api::ShardCommand;
use super::nbd::NbdHandover;
use super::peer::LinkHandover;
use twinblk_net::forward::ClientKind;
use twinblk_net::wire::Wire;

/// Something that one shard hands to another.
pub struct Moved(pub(super) MovedTo);

/// The connection, by the component that receives it.
pub(super) enum MovedTo {
    /// For the NBD server: a TCP client that has chosen a volume, or the news that TCP clients may be accepted again.
    Nbd(NbdHandover),
    /// A replication connection that the peer has dialled.
    Links(LinkHandover),
    /// An NBD client that connected to the peer, which forwards it here because this node is Primary. It comes from the
    /// thread that has accepted the peer's connection, with the peer's word on whether it is a guest.
    Forwarded(ResourceId, Wire, ClientKind),
}

impl ShardCommand {
    /// Like [`Self::Forwarded`], with what the peer says about the client.
    pub fn forwarded(resource: ResourceId, stream: Wire, kind: ClientKind) -> Self {
        Self::Moved(Moved(MovedTo::Forwarded(resource, stream, kind)))
    }
}

impl fmt::Debug for Moved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            MovedTo::Nbd(_) | MovedTo::Forwarded(..) => "Moved(nbd)",
            MovedTo::Links(_) => "Moved(link)",
        })
    }
}

impl From<NbdHandover> for ShardCommand {
    fn from(handover: NbdHandover) -> Self {
        Self::Moved(Moved(MovedTo::Nbd(handover)))
    }
}

impl From<LinkHandover> for ShardCommand {
    fn from(handover: LinkHandover) -> Self {
        Self::Moved(Moved(MovedTo::Links(handover)))
    }
}
