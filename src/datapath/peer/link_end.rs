//! Why a connection to the peer ends: what that says of its path, and the words for the log.
//!
//! A *path* is one of the network routes between the nodes. If a connection ends through a fault of its path, the
//! dialling node prefers another. *Beacons* are the nodes' periodic heartbeat datagrams, and a *drill* is a failover
//! test that an operator starts.

use core::fmt;
use core::time::Duration;

use nix::errno::Errno;
use replicator::engine::CloseReason;
use replicator::protocol::preamble::PreambleStatus;
use replicator::types::PathFault;

/// Why the connection of a session is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkEnd {
    /// The peer has closed it.
    Closed,
    /// The peer has made a new one.
    Replaced,
    /// A drill isolates this node.
    Drill,
    /// The kernel reports an error, such as a reset.
    Failed(Errno),
    /// Nothing got through in time, or too little.
    Stalled,
    /// No beacons arrive by its path, but they do by another one.
    Silent,
    /// What arrived is no valid frame or TLS record.
    Damaged,
}

impl LinkEnd {
    pub(super) fn of_error(errno: Errno) -> Self {
        match errno {
            // The peer's orderly close came first.
            Errno::EPIPE => Self::Closed,
            errno => Self::Failed(errno),
        }
    }

    /// Reclassifies an orderly close as a stall if nothing had arrived for half of `timeout`. The replication engines
    /// ping after a third of it, so the peer has then given up on a stalled path.
    pub(super) fn after(self, silence: Duration, timeout: Duration) -> Self {
        match self {
            Self::Closed | Self::Replaced if silence >= timeout / 2 => Self::Stalled,
            end => end,
        }
    }

    /// What may be wrong with the path.
    pub(super) fn fault(self) -> Option<PathFault> {
        match self {
            Self::Closed | Self::Replaced | Self::Drill => None,
            Self::Failed(_) | Self::Stalled | Self::Silent => Some(PathFault::Stalled),
            Self::Damaged => Some(PathFault::Corrupted),
        }
    }
}

impl fmt::Display for LinkEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Closed => "the peer has closed it",
            Self::Replaced => "a new connection replaces it",
            Self::Drill => "a drill isolates this node",
            Self::Failed(errno) => errno.desc(),
            Self::Stalled => "no data, or too few, got through in time",
            Self::Silent => "nothing arrives over this path any more",
            Self::Damaged => "damaged data arrived",
        })
    }
}

/// Why this node's engine has closed a session.
pub(super) fn close_words(reason: CloseReason) -> &'static str {
    match reason {
        CloseReason::Ordered => "one of the nodes was disconnected or stopped",
        CloseReason::RoleChanged => "the roles change",
        CloseReason::Removed => "the peer is outdated",
        CloseReason::Drained => "this node takes over",
        CloseReason::Timeout => "the peer did not answer in time",
        CloseReason::Protocol => "the peer sent an unexpected message",
        CloseReason::Refused(_) => "the handshake is refused",
        CloseReason::DiskChanged => "the state of a disk has changed",
        CloseReason::Replaced => "a new connection replaces it",
        CloseReason::LeftBehind => "the peer cannot keep up, or must catch up now",
        CloseReason::SnapshotFirst => "a snapshot is taken before the resync",
    }
}

/// What an answer to a preamble means.
pub(super) fn refusal_words(status: PreambleStatus) -> &'static str {
    match status {
        PreambleStatus::Accepted => "accepted",
        PreambleStatus::Version => "the nodes have no version of the protocol in common",
        PreambleStatus::Cluster => "the nodes belong to different clusters",
        PreambleStatus::Resource => "the resource is not up on both nodes",
        PreambleStatus::Node => "the nodes disagree about which of them is which",
        PreambleStatus::Busy => "the resource is disconnected or stopping",
        PreambleStatus::Tls => "[net] tls differs between the nodes",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_close_is_held_against_the_path_only_after_a_silence() {
        let timeout = Duration::from_secs(3);
        let fault = |millis| {
            let silence = Duration::from_millis(millis);
            LinkEnd::Closed.after(silence, timeout).fault()
        };
        assert_eq!(fault(1_250), None, "an idle session between two pings");
        assert_eq!(fault(2_000), Some(PathFault::Stalled));
    }
}
