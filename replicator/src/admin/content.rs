//! Questions about what a node's replica or snapshots hold, and about which volume a number means.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// What [`Command::Content`](super::Command::Content) asks of a node. `snapshot: None` means its replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the queries explain their fields")]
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
    /// The space that writes to a volume can take.
    Space { volume: u16 },
    /// The generations that this node and its peer know. The peer sends its own.
    Generations(Option<Generations>),
    /// Refuse if a guest or client of this host has the resource.
    CheckUnused,
}

impl ContentQuery {
    /// Most offsets of one query.
    pub const DIGESTS_MAX: usize = 64;
}

/// The answer to a [`ContentQuery`], which fills the field of its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ContentReport {
    /// Ascending byte ranges. Everything else reads as zeroes.
    pub extents: Vec<Range<u64>>,
    /// BLAKE3 in hex; `None` for a chunk that cannot be read.
    pub digests: Vec<Option<String>>,
    /// `None` for a disk that has all its space.
    pub space: Option<PoolSpace>,
    /// See [`Generations`].
    pub generations: Generations,
}

/// The filesystem or thin pool of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PoolSpace {
    /// The mount point, or `VG/THINPOOL`.
    pub pool: String,
    /// Its free space.
    pub free_bytes: u64,
    /// At most this much of the disk has no space yet.
    pub unallocated_bytes: u64,
}

/// Tells a volume from earlier ones with its number: for each number, when a volume last gave it up.
///
/// The times are a Lamport clock in milliseconds since 1970-01-01 UTC, which also orders the resource's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u16, u64)>", into = "Vec<(u16, u64)>")]
pub struct Generations(BTreeMap<u16, u64>);

impl Generations {
    /// 0 if no volume with this number was removed.
    #[must_use]
    pub fn of(&self, volume: u16) -> u64 {
        self.0.get(&volume).copied().unwrap_or(0)
    }

    /// The greatest of all numbers.
    #[must_use]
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
