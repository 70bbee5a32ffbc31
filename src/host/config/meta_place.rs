//! Locates the metadata area of a replica, which holds its superblock, activity log and bitmap.
//!
//! *External* metadata have a file or device of their own. *Internal* metadata share the disk of volume 0, and begin
//! where that volume's `size` ends.

use core::fmt;
use std::path::{Path, PathBuf};

use replicator::types::{ByteLen, ByteOffset, NodeId};

use super::keys::ResourceConfig;
use super::types::ReplicaPaths;

/// The value of `meta` that puts the metadata on the disk of volume 0, behind its `size`.
pub(super) const INTERNAL: &str = "internal";

/// A metadata area: it begins at `origin` of a file or device, and reaches to its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaPlace {
    /// The file or device.
    pub path: PathBuf,
    /// 0, unless the metadata are internal: then the volume's data lie before this.
    pub origin: ByteOffset,
}

impl MetaPlace {
    /// A file or device of its own.
    pub fn external(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            origin: ByteOffset(0),
        }
    }

    /// Whether it is the end of a volume's disk.
    pub fn is_internal(&self) -> bool {
        self.origin.0 > 0
    }

    /// How many bytes at the start of `disk` can hold volume data: those before the metadata, or all if these are
    /// elsewhere.
    pub fn before(&self, disk: &Path) -> ByteLen {
        match self.is_internal() && self.path == disk {
            true => ByteLen(self.origin.0),
            false => ByteLen::ALL,
        }
    }
}

/// Names the area in a sentence.
impl fmt::Display for MetaPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = if self.is_internal() {
            "the end of "
        } else {
            ""
        };
        write!(f, "{part}{}", self.path.display())
    }
}

impl ResourceConfig {
    /// The metadata area on a data node.
    pub fn meta(&self, node: NodeId) -> MetaPlace {
        let Some(first) = self.volumes.first() else {
            return MetaPlace::default();
        };
        let paths = first.replica(node);
        match &paths.meta {
            Some(path) => MetaPlace::external(path),
            None => MetaPlace {
                path: paths.disk.clone(),
                // The parser requires a `size` with internal metadata. Should it be missing all the same, an origin
                // beyond the end of any disk makes the area empty, so that it cannot overlap the volume's data.
                origin: ByteOffset(
                    first
                        .size
                        .map_or(i64::MAX.unsigned_abs() / 2, |size| size.0),
                ),
            },
        }
    }

    /// Whether the metadata of either node are internal. Then the `size` of volume 0 says where they are.
    pub fn has_internal_meta(&self) -> bool {
        let first = self.volumes.first();
        first.is_some_and(|volume| volume.replicas.iter().any(|replica| replica.meta.is_none()))
    }
}

impl ReplicaPaths {
    /// The disk, and the metadata if they are external.
    pub fn all(&self) -> impl Iterator<Item = &PathBuf> {
        core::iter::once(&self.disk).chain(&self.meta)
    }
}
