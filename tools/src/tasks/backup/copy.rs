//! Writes one volume of a backup: a qcow2 image with the 64 KiB *clusters* that differ from the previous backup, and a
//! *digest list* with the hash of every cluster that is not zero.
//!
//! Changes are found by comparing each cluster's digest with the previous backup's list. A cluster that was listed
//! there and is zero now gets a zero entry, which hides the backing file's data.

use std::ops::Range;

use twinblk_host::snapshot::marker::has_marker;

use super::chain::open_digests;
use super::digests::{self, Digest};
use super::directory::{Directory, Part, VolumeRecord};
use super::error::Result;
use super::extents::{Extent, Extents};
use super::qcow2::{self, CLUSTER, index};
use super::read_ahead::{ALIGNMENT, Hashed, aligned, read_ahead};
use super::verifier::Advance;

/// The content of a volume at the instant of the backup.
pub(super) trait Content: Sync {
    /// The clusters to read, of the first `size` bytes.
    fn extents(&self, size: u64) -> Result<Extents<'_>>;
    fn read_at(&self, offset: u64, data: &mut [u8]) -> Result<()>;
}

/// A volume that is ready to be copied.
pub(super) struct Source<'a> {
    pub(super) volume: u16,
    /// Distinguishes the volume from earlier ones with the same number.
    pub(super) generation: u64,
    pub(super) size: u64,
    pub(super) content: Box<dyn Content + 'a>,
    /// For an incremental backup: the number of the previous backup, and its record of this volume. Its image becomes
    /// the backing file.
    pub(super) backing: Option<(u32, &'a VolumeRecord)>,
}

/// One step of a copy.
enum Step {
    /// These clusters are known to be as in the previous backup.
    Keep(Range<u64>),
    /// This cluster is compared by its digest.
    Read(u64),
}

impl Step {
    /// The steps for an extent, or its error.
    fn all_of(extent: Result<Extent>) -> impl Iterator<Item = Result<Self>> {
        let (single, reads) = match extent {
            Ok(extent) if extent.is_unchanged => (Some(Ok(Self::Keep(extent.clusters))), 0..0),
            Ok(extent) => (None, extent.clusters),
            Err(report) => (Some(Err(report)), 0..0),
        };
        single.into_iter().chain(reads.map(Self::Read).map(Ok))
    }

    fn is_adjacent(&self, next: &Self) -> bool {
        matches!((self, next), (Self::Read(cluster), Self::Read(next)) if cluster + 1 == *next)
    }
}

impl Source<'_> {
    /// Whether an interrupted rollback or restore has left its marker in the volume's first block.
    pub(super) fn is_half_written(&self) -> Result<bool> {
        let mut buffer = Vec::new();
        let block = aligned(&mut buffer, ALIGNMENT);
        self.read(0, block)?;
        Ok(has_marker(block))
    }

    pub(super) fn bytes_to_read(&self) -> Result<u64> {
        let mut clusters = 0;
        for extent in self.content.extents(self.size)? {
            let extent = extent?;
            if !extent.is_unchanged {
                clusters += extent.clusters.end - extent.clusters.start;
            }
        }
        Ok(clusters * CLUSTER)
    }

    /// Writes and syncs the image and the digest list of backup `number`.
    pub(super) fn copy(
        &self,
        dir: &Directory,
        number: u32,
        advance: Advance<'_>,
    ) -> Result<VolumeRecord> {
        let (volume, image) = (self.volume, Part::Image(self.volume));
        let previous = self
            .backing
            .map(|(number, record)| open_digests(dir, number, record));
        let mut target = Target {
            image: qcow2::Writer::create(&dir.file(number, image), self.size)?,
            digests: digests::Writer::create(&dir.file(number, Part::Digests(volume)))?,
            previous: previous.transpose()?.unwrap_or_default(),
        };
        let mut read_bytes = 0;
        let steps = self.content.extents(self.size)?.flat_map(Step::all_of);
        let read = |run: &[Step], data: &mut [u8]| match run[0] {
            Step::Read(first) => self.read(first * CLUSTER, data),
            // Zeroes cost no hashing.
            Step::Keep(_) => {
                data.fill(0);
                Ok(())
            }
        };
        let take = |step, hashed: Result<Hashed<'_>>| match step {
            Step::Keep(clusters) => target.keep(clusters),
            Step::Read(cluster) => {
                let (data, digest) = hashed?;
                target.put(cluster, data, digest)?;
                read_bytes += CLUSTER;
                advance(CLUSTER)
            }
        };
        read_ahead(steps, Step::is_adjacent, read, take)?;
        target.zero_until(u64::MAX)?;
        let backing = self.backing.map(|(number, _)| image.file_name(number));
        target
            .image
            .prepare(backing.as_deref())?
            .check_structure()?;
        let image_len = target.image.commit()?;
        let (digests, list_len) = target.digests.finish()?;
        Ok(VolumeRecord {
            volume,
            generation: Some(self.generation),
            size_bytes: self.size,
            incremental: backing.is_some(),
            read_bytes,
            written_bytes: image_len + list_len,
            digests,
        })
    }

    /// Reads from the volume. Bytes beyond its end, where the disk may have internal metadata, read as zeroes.
    fn read(&self, offset: u64, data: &mut [u8]) -> Result<()> {
        let (inside, beyond) = data.split_at_mut(index(self.size - offset).min(data.len()));
        beyond.fill(0);
        self.content.read_at(offset, inside)
    }
}

/// The image and the digest list that are being written.
struct Target {
    image: qcow2::Writer,
    digests: digests::Writer,
    /// The digests of the image's backing file.
    previous: digests::Reader,
}

impl Target {
    /// Carries the digests of unchanged clusters over from the previous backup.
    fn keep(&mut self, clusters: Range<u64>) -> Result<()> {
        self.zero_until(clusters.start)?;
        while let Some((cluster, digest)) = self.previous.next_before(clusters.end)? {
            self.digests.push(cluster, &digest)?;
        }
        Ok(())
    }

    /// Lists a cluster that was read, and writes it if it has changed. A cluster of zeroes is left to
    /// [`Self::zero_until`].
    fn put(&mut self, cluster: u64, data: &[u8], digest: Option<Digest>) -> Result<()> {
        let Some(digest) = digest else {
            return Ok(());
        };
        self.zero_until(cluster)?;
        if self.previous.find(cluster)? != Some(digest) {
            self.image.write(cluster, data)?;
        }
        self.digests.push(cluster, &digest)
    }

    /// Writes a zero entry for each cluster before `end` that the previous backup lists, and that this one has skipped
    /// because it is zero now. `u64::MAX` handles all that remain.
    fn zero_until(&mut self, end: u64) -> Result<()> {
        while let Some((cluster, _)) = self.previous.next_before(end)? {
            self.image.write_zeroes(cluster)?;
        }
        Ok(())
    }
}
