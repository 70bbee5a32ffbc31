//! [`Source`] is the data with which a rollback, clone or restore overwrites a resource: a snapshot, or a backup. This
//! file also implements it for this host's copy of a snapshot.
//!
//! The data are read in chunks of 1 MiB.

use std::io;
use std::ops::Range;
use std::path::Path;

use twinblk_api::{Code, ErrorReport, SnapshotInfo, SnapshotVolume};
use twinblk_host::image::RawImage;

/// A volume as a snapshot or a backup has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SavedVolume {
    pub(crate) volume: u16,
    pub(crate) size: u64,
    /// A present volume with this number and a greater [generation](twinblk_api::Generations) was added later, and is
    /// not the same volume.
    pub(crate) generation: u64,
}

/// Fills a buffer with the chunk at an offset. Offsets ascend.
pub(crate) type ReadChunk<'a> = Box<dyn FnMut(u64, &mut [u8]) -> Result<(), ErrorReport> + 'a>;

/// Saved volumes. `index` counts in [`Source::volumes`]; only one is open at a time.
pub(crate) trait Source {
    fn volumes(&self) -> Vec<SavedVolume>;

    /// The id that distinguishes a snapshot from others with its name; `None` for a backup.
    fn snapshot_id(&self) -> Option<&String> {
        None
    }

    /// Ascending byte ranges, outside of which the volume is zero.
    fn extents(&self, index: usize) -> Result<Vec<Range<u64>>, ErrorReport>;

    fn open(&self, index: usize) -> Result<ReadChunk<'_>, ErrorReport>;
}

impl Source for SnapshotInfo {
    fn snapshot_id(&self) -> Option<&String> {
        Some(&self.id)
    }

    fn volumes(&self) -> Vec<SavedVolume> {
        let saved = |own: &SnapshotVolume| SavedVolume {
            volume: own.volume,
            size: own.size_bytes,
            generation: self.unix_millis,
        };
        self.volumes.iter().map(saved).collect()
    }

    fn extents(&self, index: usize) -> Result<Vec<Range<u64>>, ErrorReport> {
        Ok(open_copy(&self.volumes[index])?.extents())
    }

    fn open(&self, index: usize) -> Result<ReadChunk<'_>, ErrorReport> {
        let own = &self.volumes[index];
        let mut image = open_copy(own)?;
        Ok(Box::new(move |offset, buffer| {
            let chunk = image.read_chunk(offset);
            buffer.copy_from_slice(chunk.map_err(|error| unreadable(&own.path, &error))?);
            Ok(())
        }))
    }
}

pub(super) fn open_copy(volume: &SnapshotVolume) -> Result<RawImage, ErrorReport> {
    RawImage::open(Path::new(&volume.path), volume.size_bytes)
        .map_err(|error| unreadable(&volume.path, &error))
}

pub(super) fn unreadable(what: &str, error: &io::Error) -> ErrorReport {
    Code::SnapshotFailed.error(format!("{what} cannot be read"), error.to_string())
}
