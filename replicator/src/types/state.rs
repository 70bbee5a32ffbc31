//! The states that users see, with DRBD's names and spelling, and the settings for failover, replication protocol and
//! resync rate.
//!
//! The *view* is the majority-agreed record of which node is Primary and which replicas are in sync (`in_sync`). A node
//! is *activated* once it has committed a view that makes it Primary. A *session* is one replication connection, and
//! R14 is a rule in docs/dev/rules.md.

use core::fmt;
use core::num::NonZeroU64;

use serde::{Deserialize, Serialize};

macro_rules! state {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident),+ $(,)? }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
        $(#[$doc])*
        pub enum $name { $($(#[$vdoc])* $variant),+ }

        impl $name {
            /// All values, in the order of their declaration.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// The word users see in every output.
            pub fn word(self) -> &'static str {
                match self { $(Self::$variant => stringify!($variant)),+ }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.word())
            }
        }
    };
}

state!(
    /// Whether a node serves the resource. Primary only while activated.
    Role {
        /// Serves the guests.
        Primary,
        /// Replicates the data, serves no guests.
        Secondary,
        /// The peer's role while it is unreachable.
        Unknown,
    }
);

state!(
    /// State of a replica's data.
    DiskState {
        /// No backing device is attached.
        Diskless,
        /// The metadata is being read, or operations of an earlier process may still reach the disk (R14).
        Attaching,
        /// The device is being flushed and closed, so that the next start finds it clean.
        Detaching,
        /// The device failed and will become Diskless.
        Failed,
        /// Incomplete data: the target of a resync, or a blank replica.
        Inconsistent,
        /// Complete but old data: the view does not count on this replica.
        Outdated,
        /// Complete data, but it is not known yet whether it is the newest.
        Consistent,
        /// The committed view names this replica in `in_sync`.
        UpToDate,
        /// The state of the peer's disk is unknown while the peer is unreachable.
        DUnknown,
    }
);

state!(
    /// State of the connection to the peer.
    ConnectionState {
        /// Disconnected by a command, or refused for a reason that waiting does not remove.
        StandAlone,
        /// The node is trying to connect.
        Connecting,
        /// A session is established.
        Connected,
    }
);

state!(
    /// How a connected pair replicates a volume.
    ReplicationState {
        /// Not connected, or no Primary.
        Off,
        /// Writes are mirrored; no resync or verify runs.
        Established,
        /// Bitmaps are being exchanged; this node is the source.
        WFBitMapS,
        /// Bitmaps are being exchanged; this node is the target.
        WFBitMapT,
        /// This node sends the data that the peer lacks.
        SyncSource,
        /// This node receives the data that it lacks.
        SyncTarget,
        /// This node is the source of a paused resync.
        PausedSyncS,
        /// This node is the target of a paused resync.
        PausedSyncT,
        /// This node, the Primary, compares both replicas.
        VerifyS,
        /// The peer, the Primary, compares both replicas.
        VerifyT,
        /// This node, the Primary, continues without the peer for now, because the peer could not keep up.
        Ahead,
        /// The peer, the Primary, continues without this node for now, because this node could not keep up.
        Behind,
    }
);

state!(
    /// Whether a surviving node takes over automatically.
    #[derive(Default)]
    #[serde(rename_all = "lowercase")]
    Failover {
        /// Automatically, as soon as it is certain that the Primary no longer serves.
        #[default]
        Auto,
        /// Automatically, even under protocol A. Up to as much data is lost as the peer may be behind
        /// (`congestion`).
        Bounded,
        /// Only by an operator's command.
        Manual,
    }
);

state!(
    /// When a write is acknowledged (docs/concepts.md#replication-protocols).
    #[derive(Default)]
    ReplicationProtocol {
        /// When it is on the local disk and in the send queue.
        A,
        /// When it is on the local disk and in the peer's memory.
        B,
        /// When it is on both disks.
        #[default]
        C,
    }
);

/// How fast a resync may go; ordered from slow to fast.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResyncRate {
    /// At most this many bytes a second, and less while the resync slows guests' writes.
    BytesPerSecond(NonZeroU64),
    /// As fast as possible without noticeably slowing guests.
    #[default]
    Auto,
    /// As fast as the disks and the link allow, even if guests become slow.
    Unlimited,
}

impl ResyncRate {
    /// The limit, if there is one.
    pub fn limit(self) -> Option<NonZeroU64> {
        match self {
            Self::Auto | Self::Unlimited => None,
            Self::BytesPerSecond(rate) => Some(rate),
        }
    }
}

impl ReplicationProtocol {
    /// The protocol that promises more: C before B before A.
    #[must_use]
    pub(crate) fn stricter(self, other: Self) -> Self {
        match (self, other) {
            (Self::C, _) | (_, Self::C) => Self::C,
            (Self::B, _) | (_, Self::B) => Self::B,
            (Self::A, Self::A) => Self::A,
        }
    }
}
