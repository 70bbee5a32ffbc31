//! The digest list of a volume in one backup: the number and the BLAKE3 digest of each cluster that is not all zeroes,
//! in ascending order. It is streamed, so memory does not grow with the volume.
//!
//! A *cluster* is 64 KiB of the volume. The next backup compares its own digests with the list to find what has
//! changed, and a verification checks the image against it. Each entry is a big-endian `u64` and the 32-byte digest.
//! The *checksum*, a hash of the whole list, is stored in the backup's manifest.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};
use std::path::{Path, PathBuf};

use super::error::{Result, damaged, reading};
use super::files;
use super::qcow2::{CLUSTER_LEN, number};

pub(super) type Digest = [u8; blake3::OUT_LEN];

const ENTRY_LEN: usize = 8 + blake3::OUT_LEN;
const BUFFER_LEN: usize = ENTRY_LEN << 12;

/// The digest of a cluster; `None` if it is all zeroes.
pub(super) fn digest(cluster: &[u8]) -> Option<Digest> {
    static ZEROES: [u8; CLUSTER_LEN] = [0; CLUSTER_LEN];
    (cluster != ZEROES).then(|| blake3::hash(cluster).into())
}

pub(super) fn checksum(content: &[u8]) -> String {
    blake3::hash(content).to_string()
}

/// Writes a new list. The caller pushes the clusters in ascending order.
pub(super) struct Writer {
    file: File,
    path: PathBuf,
    buffer: Vec<u8>,
    /// Has hashed all bytes that were written to the file, so its count is also the offset of the next write.
    hasher: blake3::Hasher,
}

impl Writer {
    pub(super) fn create(path: &Path) -> Result<Self> {
        Ok(Self {
            file: files::create(path)?,
            path: path.to_owned(),
            buffer: Vec::new(),
            hasher: blake3::Hasher::new(),
        })
    }

    pub(super) fn push(&mut self, cluster: u64, digest: &Digest) -> Result<()> {
        if self.buffer.len() == BUFFER_LEN {
            self.flush()?;
        }
        self.buffer.extend_from_slice(&cluster.to_be_bytes());
        self.buffer.extend_from_slice(digest);
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        files::write_at(&self.file, &self.path, self.hasher.count(), &self.buffer)?;
        self.hasher.update(&self.buffer);
        self.buffer.clear();
        Ok(())
    }

    /// Syncs the list. Returns its checksum and its length.
    pub(super) fn finish(mut self) -> Result<(String, u64)> {
        self.flush()?;
        files::sync_file(&self.file, &self.path)?;
        Ok((self.hasher.finalize().to_string(), self.hasher.count()))
    }
}

/// Reads a list from front to back, with one entry of lookahead in `next`. The default is an empty list.
#[derive(Default)]
pub(super) struct Reader {
    file: Option<(BufReader<File>, PathBuf)>,
    next: Option<(u64, Digest)>,
    /// Number of entries.
    pub(super) clusters: u64,
}

impl Reader {
    /// Reads the whole list once, and refuses it unless it has this checksum, and only clusters before `end`.
    pub(super) fn open(path: &Path, checksum: &str, end: u64) -> Result<Self> {
        let mut file = BufReader::with_capacity(BUFFER_LEN, files::open(path)?);
        let (mut hasher, mut buffer, mut allowed) = (blake3::Hasher::new(), Vec::new(), 0..end);
        while file
            .by_ref()
            .take(BUFFER_LEN as u64)
            .read_to_end(&mut buffer)
            .map_err(reading(path))?
            > 0
        {
            for entry in buffer.chunks(ENTRY_LEN) {
                match (entry.len() == ENTRY_LEN).then(|| number(&entry[..8])) {
                    Some(cluster) if allowed.contains(&cluster) => allowed.start = cluster + 1,
                    _ => {
                        return Err(damaged(
                            path,
                            "an entry is truncated, out of order, or outside the volume",
                        ));
                    }
                }
            }
            hasher.update(&buffer);
            buffer.clear();
        }
        if hasher.finalize().to_string() != checksum {
            return Err(damaged(path, "its checksum is not that in the manifest"));
        }
        file.rewind().map_err(reading(path))?;
        let mut reader = Self {
            file: Some((file, path.to_owned())),
            next: None,
            clusters: hasher.count() / ENTRY_LEN as u64,
        };
        reader.advance()?;
        Ok(reader)
    }

    fn advance(&mut self) -> Result<()> {
        self.next = None;
        if let Some((file, path)) = &mut self.file
            && !file.fill_buf().map_err(reading(path))?.is_empty()
        {
            let (mut cluster, mut digest) = ([0; 8], Digest::default());
            let read = (file.read_exact(&mut cluster)).and_then(|()| file.read_exact(&mut digest));
            read.map_err(reading(path))?;
            self.next = Some((number(&cluster), digest));
        }
        Ok(())
    }

    /// Takes the next entry, if its cluster is before `end`.
    pub(super) fn next_before(&mut self, end: u64) -> Result<Option<(u64, Digest)>> {
        let next = self.next.filter(|(cluster, _)| *cluster < end);
        if next.is_some() {
            self.advance()?;
        }
        Ok(next)
    }

    /// The digest of `cluster`; `None` if it is all zeroes. It skips the entries before that one, so clusters must be
    /// asked for in ascending order.
    pub(super) fn find(&mut self, cluster: u64) -> Result<Option<Digest>> {
        while self.next_before(cluster)?.is_some() {}
        Ok(self.next_before(cluster + 1)?.map(|(_, digest)| digest))
    }
}
