//! The basic types that the rest of the crate shares: units of space and time, identities, states and errors, the
//! *view* (the agreed record of which node is Primary and which replicas are in sync), the layout of a resource's
//! volumes, settings, latency counters, and a few containers. They depend on no other module of the crate.

pub mod ahead;
pub(crate) mod bit_set;
mod compression;
pub mod device;
pub mod disk_meter;
pub mod error;
pub mod fixed;
mod guest;
pub mod histogram;
mod holes;
pub mod ids;
pub mod latency;
pub mod payload;
pub mod placement;
pub mod places;
pub mod replica;
pub mod slab;
mod splitmix;
pub mod state;
pub mod time;
pub mod units;
pub mod view;
pub mod volumes;
mod zone;

pub use ahead::{AheadTerms, CongestionPolicy};
pub use compression::{Compression, CompressionState, Savings};
pub use device::DeviceIdentity;
pub use error::{Ailment, DiskError, PathFault, StoreError};
pub use guest::GuestPhase;
pub use histogram::Histogram;
pub use holes::HoleMap;
pub use ids::{
    AddId, DataGeneration, NodeId, OpId, QuiesceId, ReplicaId, RequestId, ResourceId, SessionId,
    ViewNumber, VolumeId, VoterId, WriteEpoch,
};
pub use latency::LatencyCounts;
pub use payload::{Loan, Payload};
pub use placement::{Failback, Window};
pub use places::Places;
pub use replica::{CacheLoss, ReplicaFacts, ReplicaMark};
pub use splitmix::SplitMix64;
pub use state::{
    ConnectionState, DiskState, Failover, ReplicationProtocol, ReplicationState, ResyncRate, Role,
};
pub use time::Instant;
pub use units::{
    BLOCK_LEN, BlockCount, BlockIndex, BlockRange, ByteLen, ByteOffset, ByteRange, EXTENT_BLOCKS,
    EXTENT_LEN, ExtentNr,
};
pub use view::{
    Activation, Ballot, CommittedView, InSync, QuorumEvidence, View, ViewCause, VoterSet,
};
pub use volumes::{DiskIndex, RowPiece, Segment, VolumePlace, VolumeRow};
pub use zone::{Zone, ZoneRules};
