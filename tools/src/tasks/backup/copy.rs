//! Writes one volume of a backup: a qcow2 image with the 64 KiB *clusters* that differ from the previous backup, and a
//! *digest list* with the hash of every cluster that is not zero.
//!
//! Changes are found by comparing each cluster's digest with the previous backup's list. A cluster that was listed
//! there and is zero now gets a zero entry, which hides the backing file's data. One thread reads and hashes, while the
//! calling thread compares and writes.

use std::ops::Range;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use twinblk_host::snapshot::marker::has_marker;
use twinblk_host::system_error;

use super::chain::open_digests;
use super::digests::{self, Digest, digest};
use super::directory::{Directory, Part, VolumeRecord};
use super::error::Result;
use super::extents::Extents;
use super::qcow2::{self, CLUSTER, CLUSTER_LEN, index};
use super::verifier::Advance;

/// Clusters of one read, and how many buffers go round between the threads.
const BATCH_CLUSTERS: u64 = 32;
const BUFFERS: usize = 4;
/// What O_DIRECT needs of memory, offsets and lengths.
const ALIGNMENT: usize = 4096;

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

/// What the reading thread sends to the writing one: a range of clusters that need not be read, or a batch with its
/// digests (`None` for zeroes).
enum Piece {
    Unchanged(Range<u64>),
    Read {
        first: u64,
        buffer: Vec<u8>,
        digests: Vec<Option<Digest>>,
    },
}

/// The part of `buffer` that begins at an address fit for O_DIRECT.
fn aligned(buffer: &mut [u8]) -> &mut [u8] {
    let start = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    &mut buffer[start..]
}

impl Source<'_> {
    /// Whether an interrupted rollback or restore has left its marker in the volume's first block.
    pub(super) fn is_half_written(&self) -> Result<bool> {
        let mut buffer = vec![0; 2 * ALIGNMENT];
        let block = &mut aligned(&mut buffer)[..ALIGNMENT];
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
        target.copy(self, self.content.extents(self.size)?, |bytes| {
            read_bytes += bytes;
            advance(bytes)
        })?;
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

    /// The reading thread. Returns early, without an error, if the writing thread has ended.
    fn send(
        &self,
        extents: Extents<'_>,
        pieces: &SyncSender<Piece>,
        free: &Receiver<Vec<u8>>,
    ) -> Result<()> {
        for extent in extents {
            let extent = extent?;
            let Range { start, end } = extent.clusters;
            if extent.is_unchanged {
                pieces.send(Piece::Unchanged(start..end)).ok();
                continue;
            }
            for first in (start..end).step_by(index(BATCH_CLUSTERS)) {
                let Ok(mut buffer) = free.recv() else {
                    return Ok(());
                };
                let len = index((end - first).min(BATCH_CLUSTERS) * CLUSTER);
                let data = &mut aligned(&mut buffer)[..len];
                self.read(first * CLUSTER, data)?;
                let digests = data.chunks(CLUSTER_LEN).map(digest).collect();
                pieces
                    .send(Piece::Read {
                        first,
                        buffer,
                        digests,
                    })
                    .ok();
            }
        }
        Ok(())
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
    /// Copies all `extents`, with a second thread that reads and hashes. `advance` gets the number of bytes of each
    /// read, and may wait or fail.
    fn copy(
        &mut self,
        source: &Source<'_>,
        extents: Extents<'_>,
        mut advance: impl FnMut(u64) -> Result<()>,
    ) -> Result<()> {
        thread::scope(|scope| {
            let (sender, pieces) = sync_channel(BUFFERS);
            let (recycle, free) = sync_channel(BUFFERS);
            for _ in 0..BUFFERS {
                recycle
                    .send(vec![
                        0;
                        index(
                            BATCH_CLUSTERS.min(source.size.div_ceil(CLUSTER)) * CLUSTER
                        ) + ALIGNMENT
                    ])
                    .ok();
            }
            let reader = thread::Builder::new()
                .spawn_scoped(scope, move || source.send(extents, &sender, &free))
                .map_err(|error| system_error::without_device("cannot start a thread", &error))?;
            for piece in pieces {
                match piece {
                    Piece::Unchanged(clusters) => self.keep(clusters)?,
                    Piece::Read {
                        first,
                        mut buffer,
                        digests,
                    } => {
                        let clusters = (first..).zip(aligned(&mut buffer).chunks(CLUSTER_LEN));
                        for ((cluster, data), digest) in clusters.zip(&digests) {
                            self.put(cluster, data, *digest)?;
                        }
                        advance(digests.len() as u64 * CLUSTER)?;
                        recycle.send(buffer).ok();
                    }
                }
            }
            reader
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        self.zero_until(u64::MAX)
    }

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
