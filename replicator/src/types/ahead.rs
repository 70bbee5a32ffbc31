//! The congestion settings of asynchronous replication (protocol A): how far acknowledged writes may be ahead of the
//! peer's replica, and what happens beyond that limit. They correspond to DRBD's `congestion-fill` and `on-congestion`.

use core::time::Duration;

/// What happens when the peer is further behind than [`AheadTerms`] allow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CongestionPolicy {
    /// Guests wait for the peer.
    #[default]
    Block,
    /// The peer is left behind: guests go on with one copy, and the peer catches up later.
    PullAhead,
    /// Like [`Self::PullAhead`], but the peer stays disconnected until an operator connects it again.
    Disconnect,
}

/// How far guests may be ahead of the peer under protocol A, as configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AheadTerms {
    /// Limit for the bytes of acknowledged writes that the peer may still lack.
    pub bytes: u64,
    /// Greatest age of an acknowledged write that the peer may still lack.
    pub age: Duration,
    /// What happens when one of these limits is exceeded.
    pub beyond: CongestionPolicy,
    /// Whether FLUSH and FUA wait for the peer, too.
    pub flush_sync: bool,
}

impl AheadTerms {
    /// Greatest value of `bytes`: what may wait in memory for a slow link.
    pub const BYTES_MAX: u64 = 64 << 20;
}

impl Default for AheadTerms {
    fn default() -> Self {
        Self {
            bytes: Self::BYTES_MAX,
            age: Duration::from_secs(2),
            beyond: CongestionPolicy::Block,
            flush_sync: true,
        }
    }
}
