//! Copies the clusters of one volume that differ from the previous backup. One thread reads and hashes, while the
//! caller's compares and writes.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{io, thread};

use nix::fcntl::OFlag;
use twinblk::host::system_error;

use super::digests::{self, Digest, digest};
use super::error::Result;
use super::extents::Extents;
use super::qcow2::{self, CLUSTER, CLUSTER_LEN, index};

/// Clusters of one read, and how many buffers go round between the threads.
const BATCH_CLUSTERS: u64 = 32;
const BUFFERS: usize = 4;
/// What O_DIRECT needs of memory, offsets and lengths.
const ALIGNMENT: usize = 4096;

/// Opens a source past the page cache, whose readahead would also read what has not changed.
pub(super) fn open_source(path: &Path) -> Result<File> {
    let direct = File::options()
        .read(true)
        .custom_flags(OFlag::O_DIRECT.bits())
        .open(path);
    direct
        .or_else(|_| File::open(path))
        .map_err(unreadable(path))
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> replicator::admin::ErrorReport {
    move |error| system_error::report(format!("cannot read {}", path.display()), &error)
}

pub(super) struct Source<'a> {
    pub(super) file: &'a File,
    pub(super) path: &'a Path,
    pub(super) size: u64,
}

enum Piece {
    Unchanged(Range<u64>),
    Read {
        first: u64,
        buffer: Vec<u8>,
        digests: Vec<Option<Digest>>,
    },
}

fn aligned(buffer: &mut [u8]) -> &mut [u8] {
    let start = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    &mut buffer[start..]
}

impl Source<'_> {
    /// Ends early, without an error, once the other thread has.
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
                self.read(first * CLUSTER, data)
                    .map_err(unreadable(self.path))?;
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

    /// What lies behind the volume, such as internal metadata, reads as zeroes.
    fn read(&self, offset: u64, data: &mut [u8]) -> io::Result<()> {
        let (inside, beyond) = data.split_at_mut(index(self.size - offset).min(data.len()));
        beyond.fill(0);
        self.file.read_exact_at(inside, offset)
    }
}

/// The image and the digest list that are being written.
pub(super) struct Target {
    pub(super) image: qcow2::Writer,
    pub(super) digests: digests::Writer,
    /// The digests of the image's backing file.
    pub(super) previous: digests::Reader,
}

impl Target {
    /// `advance` gets the number of bytes of each read, and may wait or fail.
    pub(super) fn copy(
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
                    .send(vec![0; index(BATCH_CLUSTERS * CLUSTER) + ALIGNMENT])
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

    fn keep(&mut self, clusters: Range<u64>) -> Result<()> {
        self.zero_until(clusters.start)?;
        while let Some((cluster, digest)) = self.previous.next_before(clusters.end)? {
            self.digests.push(cluster, &digest)?;
        }
        Ok(())
    }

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

    /// The clusters that were skipped on the way to `end` are zero now.
    fn zero_until(&mut self, end: u64) -> Result<()> {
        while let Some((cluster, _)) = self.previous.next_before(end)? {
            self.image.write_zeroes(cluster)?;
        }
        Ok(())
    }
}
