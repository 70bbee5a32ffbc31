//! The timers of a shard (a data path thread). Each value names the component and the object that the event loop calls
//! when the timer expires.
//!
//! The deadlines of the replication engines, of dialling and of status publication change too often for this. The table
//! of resources tracks those itself.

use replicator::types::slab::Key;

/// Whose deadline has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// An attach of this resource is tried again, or given up.
    Attach(Key),
    /// Checks whether a resource's block devices have a cache, and whether trims free space by now.
    Probe(Key),
    /// Checks whether this resource's unresponsive disks still complete other I/O, and so are only overloaded.
    Busy(Key),
    /// Other shards may have released memory that clients here wait for.
    Memory,
    Link(LinkTimer),
    Nbd(NbdTimer),
    Vhost(VhostTimer),
}

/// A deadline of the links to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkTimer {
    /// Setting up or closing a link takes too long.
    Deadline(Key),
    /// A link's TLS handshake may continue after a pause; the oldest link comes first.
    Handshake { connection_seq: u64, link: Key },
    /// Accepting connections of the peer resumes after an error.
    Accept { listener: u32 },
}

/// A deadline of the NBD server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NbdTimer {
    /// A client's handshake or the end of its connection takes too long, or a waiting client is checked again.
    Client(Key),
    /// A block status request has waited too long for a search for holes, and is answered without it.
    Look(Key),
    /// A client that this Secondary is to forward to the Primary has waited long enough, either for the last requests
    /// of earlier clients or for this node to become Primary.
    Forward(Key),
    /// Checks whether a TCP client that may have disconnected has acknowledged a reply, so that it can be read again.
    Passed(Key),
    /// A client's TLS handshake may continue after a pause; the oldest client comes first.
    Handshake { connection_seq: u64, client: Key },
    /// Accepting on the socket of this resource begins, or resumes after an error.
    Accept(Key),
    /// The same for the TCP listener.
    TcpAccept,
    /// Payloads whose memory other clients wait for may have stalled.
    Payloads,
    /// Clients of a socket whose resource is not up are closed from now on: it did not come up in time, or
    /// accepting had failed.
    IdleSocket(Key),
}

/// A deadline of the vhost-user server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VhostTimer {
    /// Accepting on this listener resumes after an error.
    Accept(Key),
    /// A client that waits for its volume is judged again.
    Admission(Key),
    /// A client has sent no vhost-user message for a while, so guest memory that its device no longer needs is
    /// unmapped.
    Settle(Key),
}

impl From<VhostTimer> for Timer {
    fn from(timer: VhostTimer) -> Self {
        Self::Vhost(timer)
    }
}

impl From<LinkTimer> for Timer {
    fn from(timer: LinkTimer) -> Self {
        Self::Link(timer)
    }
}

impl From<NbdTimer> for Timer {
    fn from(timer: NbdTimer) -> Self {
        Self::Nbd(timer)
    }
}
