//! Hands connections over that arrive at one shard and are for a resource of another.
//!
//! All shards share the daemon's ports, and a connection says what it is for only after it was accepted. So the
//! listening shard greets it, and as soon as the resource is known hands it over with its session, its TLS and the
//! bytes that were received already. The receiving shard decides about what it asked for.
//!
//! Invariant: nothing is handed over while an operation on it is in flight, since its bytes could get out of order.

use core::fmt;

use super::api::ShardCommand;
use super::nbd::NbdHandover;
use super::peer::LinkHandover;

/// Something that one shard hands to another.
pub struct Moved(pub(super) MovedTo);

/// The part that it is for.
pub(super) enum MovedTo {
    Nbd(NbdHandover),
    Links(LinkHandover),
}

impl fmt::Debug for Moved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            MovedTo::Nbd(_) => "Moved(nbd)",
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
