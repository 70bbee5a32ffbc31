//! Connections of other nodes that are not data links, on their way from the shard to the control thread.

use std::os::fd::OwnedFd;

use replicator::protocol::{ForwardPreamble, RelayPreamble, SecurePreamble};

/// How many calls from the shard may wait for the control thread, which takes them at once. More are closed, and
/// the calling node reports that.
pub const INCOMING_CALLS_MAX: usize = 64;

/// A connection that the shard hands over. Only its preamble was read, and nothing was answered.
#[derive(Debug)]
pub struct IncomingCall {
    /// The connection.
    pub stream: OwnedFd,
    /// The preamble.
    pub call: Call,
}

/// What a connection of another node is for, if it is not a data link.
#[derive(Clone, Copy, Debug)]
pub enum Call {
    /// A request of a control socket.
    Relay(RelayPreamble),
    /// An NBD client.
    Forward(ForwardPreamble),
    /// TLS, within which a relay or an NBD client follows, or a node that wants to join.
    Secure(SecurePreamble),
}
