//! Carries an accepted connection of another node from the thread that accepted it to the thread that serves it.
//!
//! All TCP connections of other nodes arrive at the same listener, and begin with a *preamble*, a short fixed header
//! that says what the connection is for. A *shard*, an event-loop thread of the data path, reads the preamble and keeps
//! the *data links*, which replicate the volumes. It must not block, so it queues every other connection as an
//! [`IncomingCall`] for the control thread, which handles administrative requests.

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
    /// An administrative request, such as a `twinadm` command, that another node passes on.
    Relay(RelayPreamble),
    /// An NBD client that the Secondary forwards to the Primary.
    Forward(ForwardPreamble),
    /// TLS, within which a relay or an NBD client follows, or a node that wants to join.
    Secure(SecurePreamble),
}
