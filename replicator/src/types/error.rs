//! Failures of the resources that the replication engine depends on: backing disks, network paths, and the *voter
//! store*, the file in which a node durably records its quorum votes.
//!
//! [`DiskError`] and [`StoreError`] are results of local operations. [`Ailment`] and [`PathFault`] are diagnoses that
//! are shown to operators. A *beacon* is the UDP heartbeat between nodes, so it can arrive on a path that fails for
//! TCP.

use schemars::JsonSchema;
use thiserror::Error;

/// A failed disk operation. Operations are never retried (promise 6 in docs/dev/rules.md), so the kind of error matters
/// only to people and counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum DiskError {
    /// EIO: the device says the operation failed.
    #[error("I/O error")]
    Io,
    /// ENOSPC below a sparse file or thin volume.
    #[error("no space left on the backing device")]
    NoSpace,
    /// ENODEV, ENXIO: the device is gone.
    #[error("the backing device is gone")]
    Gone,
    /// EROFS, EPERM, EBADF: not writable (any more).
    #[error("the backing device is read-only")]
    ReadOnly,
    /// Fewer bytes than asked for: the device shrank or lies.
    #[error("short transfer")]
    Short,
    /// No completion within the disk timeout; the operation may still reach the disk (R14 in docs/dev/rules.md).
    #[error("no answer within the disk timeout")]
    Timeout,
    /// The disk returned other data than were written: they do not match the checksum in the replica's integrity map.
    #[error("the data do not match their checksum")]
    Corrupt,
    /// Any other errno.
    #[error("errno {0}")]
    Other(i32),
}

/// The voter store could not record something; nothing that depended on it may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[error("the voter store could not be written")]
pub struct StoreError;

/// What is wrong with a disk, as other nodes are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Ailment {
    /// It does not answer.
    Hangs,
    /// No space is left on it, or below it.
    Full,
    /// It reports errors, or is gone.
    Fails,
}

impl core::fmt::Display for Ailment {
    /// Writes the words that complete a sentence which begins with "the disk".
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Hangs => "does not answer",
            Self::Full => "is full",
            Self::Fails => "has failed",
        })
    }
}

/// Why the data do not use a network path by which the peer's beacons arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PathFault {
    /// No TCP connection can be made.
    NoConnection,
    /// A connection can be made, but a large packet does not arrive.
    LargePacketsLost,
    /// A session stalled or was reset.
    Stalled,
    /// A frame arrived damaged.
    Corrupted,
    /// This node does not know the cause.
    Unused,
}

impl core::fmt::Display for PathFault {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::NoConnection => "TCP connections fail",
            Self::LargePacketsLost => "large packets are lost",
            Self::Stalled => "data stopped getting through",
            Self::Corrupted => "data arrived damaged",
            Self::Unused => "the data have not returned to it",
        })
    }
}
