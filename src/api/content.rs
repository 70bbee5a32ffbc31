//! Queries about a resource's data on one node, and their answers. Commands that copy or compare data, such as backup
//! and rollback, use them to ask for allocated extents, digests of chunks and free space of a replica or a snapshot.
//!
//! Two types keep such commands from mixing up data after a name or number was reused. [`ResourceIdentity`] tells a
//! resource from others of the same name, and [`Generations`] a volume from earlier ones with the same number.
//!
//! A resource's *view* is the cluster's agreed record of it. It holds random ids of the *lineage* (the history of the
//! data), of both replicas, and of the three *voters*: both hosts and the arbitrator.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use crate::timeout::Timeout::{Brief, Cluster, Storage};
use serde::{Deserialize, Serialize};

use replicator::types::View;

/// What [`Verb::Content`](super::Verb::Content) asks of a node. `snapshot: None` means its replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContentQuery {
    /// Where a volume may have data.
    Extents {
        snapshot: Option<String>,
        volume: u16,
    },
    /// The digests of the chunks of 1 MiB at these offsets.
    Digests {
        snapshot: Option<String>,
        volume: u16,
        offsets: Vec<u64>,
    },
    /// To the Primary: the digests of these chunks as a guest reads them, checked against the checksums.
    ServedDigests { volume: u16, offsets: Vec<u64> },
    /// Record that the snapshot with this id has passed its check, with the digest of each of its volumes.
    RecordCheck {
        snapshot: String,
        id: String,
        digests: Vec<String>,
    },
    /// Extend a volume's thick snapshot for writes of so many bytes, if its group has room for all of them.
    GrowSnapshot {
        snapshot: String,
        volume: u16,
        bytes: u64,
    },
    /// The storage outside the resource that its guest writes to, as libvirt reports it now.
    Omissions,
    /// The space that writes to a volume can take.
    Space { volume: u16 },
    /// Asks for the [`Generations`] of the resource's volumes, as far as this node and its peer know them. A client
    /// sends `None`. Between the two nodes, the request carries the sender's own generations, which the receiver
    /// merges.
    Generations(Option<Generations>),
    /// Refuse if a guest or client of this host has the resource.
    CheckUnused,
    /// What tells the resource from others of its name.
    Identity,
    /// The node's wall clock.
    UnixMillis,
    /// The highest number among the node's snapshots.
    SnapshotNumber,
}

impl ContentQuery {
    /// The time that the node may need for this query, from which the caller derives its timeout.
    pub(crate) fn work_time(&self) -> Duration {
        // `Brief`, `Cluster` and `Storage` are named timeouts, for the kinds of work that a query involves.
        match self {
            Self::UnixMillis | Self::SnapshotNumber | Self::Generations(Some(_)) => Brief.get(),
            Self::CheckUnused => Cluster.get(),
            _ => Storage.get(),
        }
    }
    /// Most offsets of one query.
    pub const DIGESTS_MAX: usize = 64;
}

/// The answer to a [`ContentQuery`]. Each query fills only its own field; the others keep their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContentReport {
    /// Ascending byte ranges. Everything else reads as zeroes.
    pub extents: Vec<Range<u64>>,
    /// BLAKE3 in hex; `None` for a chunk that cannot be read.
    pub digests: Vec<Option<String>>,
    /// `None` for a disk that has all its space.
    pub space: Option<PoolSpace>,
    /// When a volume with each number was last removed.
    pub generations: Generations,
    /// `None` for a resource that has never had a Primary.
    pub identity: Option<ResourceIdentity>,
    /// Milliseconds since 1970-01-01 UTC.
    pub unix_millis: u64,
    /// 0 if no snapshot has a number.
    pub snapshot_number: u32,
    /// One for each snapshot that was to grow.
    pub rooms: Vec<SnapshotRoom>,
    /// Empty if the resource has all data of its guest.
    pub omissions: Vec<OmittedStorage>,
}

/// How much more a snapshot can save.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotRoom {
    /// It cannot overflow: it has room for its whole origin, is thin, or is lost already.
    Unlimited,
    /// It becomes invalid when this space is used up.
    Limited {
        /// Its unused space.
        free_bytes: u64,
    },
    /// LVM has failed, for this reason.
    Unknown(String),
}

/// A disk, device or directory that a guest writes to, and that is no volume of its resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OmittedStorage {
    /// Its name in the guest, such as `vdb`.
    pub target: String,
    /// Its path or its name on a server, if the definition has one.
    pub place: Option<String>,
}

/// Tells a resource from others of its name, in its own cluster or another: the random ids of its view, in hex.
///
/// No single id lasts as long as the resource. A forced promotion changes the lineage, a new disk its replica, and a
/// new node its voter. But each of these leaves other ids as they are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceIdentity {
    lineage: String,
    replicas: [Option<String>; 2],
    voters: [Option<String>; 3],
}

impl ResourceIdentity {
    /// Whether both are of one cluster.
    pub fn is_same_cluster(&self, other: &Self) -> bool {
        self.lineage == other.lineage || shares_id(&self.voters, &other.voters)
    }

    /// Whether both are one resource, at different times. Disks that were copied into another cluster keep the ids of
    /// their replicas, but get a new lineage there.
    pub fn is_same_resource(&self, other: &Self) -> bool {
        self.lineage == other.lineage
            || self.is_same_cluster(other) && shares_id(&self.replicas, &other.replicas)
    }
}

fn shares_id(ids: &[Option<String>], others: &[Option<String>]) -> bool {
    ids.iter().any(|id| id.is_some() && others.contains(id))
}

impl From<&View> for ResourceIdentity {
    fn from(view: &View) -> Self {
        let hex = |id: u128| format!("{id:032x}");
        Self {
            lineage: hex(view.data_generation.0),
            replicas: view.replicas.map(|id| Some(hex(id?.0))),
            voters: view.voters.0.map(|id| Some(hex(id?.0))),
        }
    }
}

/// The filesystem or thin pool of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSpace {
    /// The mount point, or `VG/THINPOOL`.
    pub pool: String,
    /// Its free space.
    pub free_bytes: u64,
    /// At most this much of the disk has no space yet.
    pub unallocated_bytes: u64,
}

/// Tells a volume from earlier ones with the same number: for each number, the time when such a volume was last
/// removed.
///
/// The times are a Lamport clock in milliseconds since 1970-01-01 UTC, which also dates the resource's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u16, u64)>", into = "Vec<(u16, u64)>")]
pub struct Generations(BTreeMap<u16, u64>);

impl Generations {
    /// 0 if no volume with this number was removed.
    pub fn of(&self, volume: u16) -> u64 {
        self.0.get(&volume).copied().unwrap_or(0)
    }

    /// The greatest of all numbers.
    pub fn newest(&self) -> u64 {
        self.0.values().copied().max().unwrap_or(0)
    }

    /// Notes that a volume has left, later than `after` and all earlier removals.
    pub fn note_removal(&mut self, volume: u16, after: u64) {
        self.0
            .insert(volume, after.max(self.newest()).saturating_add(1));
    }

    /// Adds what another node knows.
    pub fn merge(&mut self, other: &Self) {
        for (&volume, &theirs) in &other.0 {
            self.0.insert(volume, theirs.max(self.of(volume)));
        }
    }
}

impl From<Vec<(u16, u64)>> for Generations {
    fn from(pairs: Vec<(u16, u64)>) -> Self {
        Self(pairs.into_iter().collect())
    }
}

impl From<Generations> for Vec<(u16, u64)> {
    fn from(generations: Generations) -> Self {
        generations.0.into_iter().collect()
    }
}
