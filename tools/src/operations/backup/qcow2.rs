//! The part of qcow2 version 3 that backups use: clusters of 64 KiB, zero clusters and a backing file.
//!
//! QEMU's tools would have to read the source a second time for the digests, or take every changed cluster over NBD.
//! An image that is written once, in ascending order, needs no allocator: every cluster of the file has the refcount 1.
//! The reader follows no name that an image contains, and also reads what `qemu-img commit` has changed.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use super::error::{Result, damaged, reading, writing};
use super::files;

const CLUSTER_BITS: u32 = 16;
pub(super) const CLUSTER_LEN: usize = 1 << CLUSTER_BITS;
pub(super) const CLUSTER: u64 = 1 << CLUSTER_BITS;
/// Entries of an L2 table, and of a cluster of the refcount table.
pub(super) const TABLE_ENTRIES: u64 = CLUSTER / 8;
/// Refcounts in a refcount block; they have 16 bits.
const BLOCK_ENTRIES: u64 = CLUSTER / 2;
/// QEMU's limit.
const L1_ENTRIES_MAX: u64 = 4 << 20;

const MAGIC_AND_VERSION: &[u8; 8] = b"QFI\xfb\0\0\0\x03";
const HEADER_LEN: u32 = 104;
/// The header extension that names the format of the backing file, and the end of the extensions.
const BACKING_FORMAT: &[u8; 24] = b"\xe2\x79\x2a\xca\0\0\0\x05qcow2\0\0\0\0\0\0\0\0\0\0\0";

/// Parts of an L1 or L2 entry. `COPIED` means that the refcount is 1.
const COPIED: u64 = 1 << 63;
const OFFSET: u64 = 0x00ff_ffff_ffff_0000;
const ZERO: u64 = 1;

/// Bytes after which writeback is started, so that a backup does not fill the host's page cache.
const WRITEBACK_LEN: u64 = 8 << 20;

/// Writes a new image. Clusters must be given in ascending order.
pub(super) struct Writer {
    file: File,
    path: PathBuf,
    size: u64,
    l1: Vec<u64>,
    /// The L2 table that is being filled, and its index in `l1`.
    l2: Option<(usize, Vec<u64>)>,
    end: u64,
    written: u64,
}

impl Writer {
    pub(super) fn create(path: &Path, size: u64) -> Result<Self> {
        Ok(Self {
            file: files::create(path)?,
            path: path.to_owned(),
            size,
            l1: vec![0; index(size.div_ceil(CLUSTER * TABLE_ENTRIES))],
            l2: None,
            end: CLUSTER,
            written: 0,
        })
    }

    pub(super) fn write(&mut self, cluster: u64, data: &[u8]) -> Result<()> {
        let offset = self.append(data)?;
        self.map(cluster, offset | COPIED)
    }

    /// Hides what the backing file has there.
    pub(super) fn write_zeroes(&mut self, cluster: u64) -> Result<()> {
        self.map(cluster, ZERO)
    }

    fn map(&mut self, cluster: u64, entry: u64) -> Result<()> {
        let table = index(cluster / TABLE_ENTRIES);
        if self.l2.as_ref().is_some_and(|(open, _)| *open != table) {
            self.close_table()?;
        }
        let empty = || (table, vec![0; index(TABLE_ENTRIES)]);
        self.l2.get_or_insert_with(empty).1[index(cluster % TABLE_ENTRIES)] = entry;
        Ok(())
    }

    fn close_table(&mut self) -> Result<()> {
        if let Some((table, entries)) = self.l2.take() {
            assert_eq!(self.l1[table], 0, "clusters come in ascending order");
            self.l1[table] = self.append(&encode(&entries))? | COPIED;
        }
        Ok(())
    }

    /// Writes into new clusters, and returns the offset of the first.
    fn append(&mut self, bytes: &[u8]) -> Result<u64> {
        let offset = self.end;
        let written = self.file.write_all_at(bytes, offset);
        written.map_err(writing(&self.path))?;
        self.written += bytes.len() as u64;
        self.end += (bytes.len() as u64).next_multiple_of(CLUSTER);
        if self.end.is_multiple_of(WRITEBACK_LEN) {
            // Linux starts to write the dirty pages of the range, and drops the clean ones.
            let start = self.end.saturating_sub(32 * WRITEBACK_LEN).cast_signed();
            posix_fadvise(
                &self.file,
                start,
                0,
                PosixFadviseAdvice::POSIX_FADV_DONTNEED,
            )
            .ok();
        }
        Ok(offset)
    }

    /// Completes the image and syncs it. Returns the bytes written.
    pub(super) fn finish(mut self, backing: Option<&str>) -> Result<u64> {
        self.close_table()?;
        let l1_offset = self.append(&encode(&self.l1))?;
        // The refcount structures count themselves.
        let used = self.end / CLUSTER;
        let total = |blocks: u64| used + blocks + blocks.div_ceil(TABLE_ENTRIES);
        let mut blocks = used.div_ceil(BLOCK_ENTRIES);
        while blocks * BLOCK_ENTRIES < total(blocks) {
            blocks += 1;
        }
        let mut table = Vec::new();
        for block in 0..blocks {
            let counted = (total(blocks) - block * BLOCK_ENTRIES).min(BLOCK_ENTRIES);
            table.push(self.append(&[0, 1].repeat(index(counted)))?);
        }
        let table_offset = self.append(&encode(&table))?;

        let name = backing.unwrap_or_default().as_bytes();
        let name_offset =
            backing.map_or(0, |_| u64::from(HEADER_LEN) + BACKING_FORMAT.len() as u64);
        let narrow = |value: u64| u32::try_from(value).unwrap_or(u32::MAX).to_be_bytes();
        let header = [
            &MAGIC_AND_VERSION[..],
            &name_offset.to_be_bytes(),
            &narrow(name.len() as u64),
            &CLUSTER_BITS.to_be_bytes(),
            &self.size.to_be_bytes(),
            // No encryption.
            &[0; 4],
            &narrow(self.l1.len() as u64),
            &l1_offset.to_be_bytes(),
            &table_offset.to_be_bytes(),
            &narrow(blocks.div_ceil(TABLE_ENTRIES)),
            // No internal snapshots, and no feature bits.
            &[0; 36],
            // The order of the refcounts' width.
            &narrow(4),
            &HEADER_LEN.to_be_bytes(),
            backing.map_or(&[], |_| BACKING_FORMAT),
            name,
        ]
        .concat();
        (self.file.write_all_at(&header, 0))
            .and_then(|()| self.file.set_len(self.end))
            .and_then(|()| self.file.sync_all())
            .map_err(writing(&self.path))?;
        Ok(self.written + header.len() as u64)
    }
}

/// What an image has for a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mapping {
    Backing,
    Zero,
    Data { offset: u64 },
}

/// An image, open for reading.
pub(super) struct Image {
    file: File,
    file_len: u64,
    l1: Vec<u64>,
    pub(super) path: PathBuf,
    pub(super) size: u64,
    pub(super) backing: Option<String>,
}

impl Image {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let file = files::open(path)?;
        let mut header = vec![0; CLUSTER_LEN];
        file.read_exact_at(&mut header, 0).map_err(reading(path))?;
        let field = |at: usize, len: usize| number(&header[at..at + len]);
        let (size, is_encrypted, incompatible) = (field(24, 8), field(32, 4) != 0, field(72, 8));
        let tables = size.div_ceil(CLUSTER * TABLE_ENTRIES);
        // An external data file is among the incompatible features.
        if !header.starts_with(MAGIC_AND_VERSION)
            || field(20, 4) != u64::from(CLUSTER_BITS)
            || is_encrypted
            || incompatible != 0
            || tables > field(36, 4).min(L1_ENTRIES_MAX)
        {
            return Err(damaged(
                path,
                "it is not a qcow2 image as twinblk writes them",
            ));
        }
        let name = header.get(index(field(8, 8))..);
        let name = name.and_then(|it| it.get(..index(field(16, 4))));
        let name = name.ok_or_else(|| damaged(path, "its backing file has no valid name"))?;
        let mut l1 = vec![0; index(tables * 8)];
        let read = file.read_exact_at(&mut l1, field(40, 8) & OFFSET);
        read.map_err(reading(path))?;
        Ok(Self {
            file_len: file.metadata().map_err(reading(path))?.len(),
            file,
            l1: l1.chunks(8).map(number).collect(),
            path: path.to_owned(),
            size,
            backing: (!name.is_empty()).then(|| String::from_utf8_lossy(name).into_owned()),
        })
    }

    /// The mappings of the clusters from `table * TABLE_ENTRIES` on; none if the image has no such L2 table.
    pub(super) fn table(&self, table: u64) -> Result<Vec<Mapping>> {
        let offset = self.l1.get(index(table)).map_or(0, |entry| entry & OFFSET);
        if offset == 0 {
            return Ok(Vec::new());
        }
        let mut bytes = vec![0; CLUSTER_LEN];
        let read = self.file.read_exact_at(&mut bytes, offset);
        read.map_err(reading(&self.path))?;
        let clusters = table * TABLE_ENTRIES..self.size.div_ceil(CLUSTER);
        let mapping = |(entry, cluster): (u64, u64)| match entry & OFFSET {
            _ if entry & !(COPIED | OFFSET | ZERO) != 0 => Err(damaged(
                &self.path,
                "a cluster is compressed, or its entry is invalid",
            )),
            _ if entry & ZERO != 0 => Ok(Mapping::Zero),
            0 => Ok(Mapping::Backing),
            offset if offset + self.len_of(cluster) > self.file_len => {
                Err(damaged(&self.path, "it is truncated"))
            }
            offset => Ok(Mapping::Data { offset }),
        };
        bytes
            .chunks(8)
            .map(number)
            .zip(clusters)
            .map(mapping)
            .collect()
    }

    /// Reads a cluster that [`Self::table`] has mapped. What lies beyond the image's size is zero.
    pub(super) fn read(&self, cluster: u64, offset: u64, data: &mut [u8]) -> Result<()> {
        let (inside, beyond) = data.split_at_mut(index(self.len_of(cluster)));
        beyond.fill(0);
        (self.file.read_exact_at(inside, offset)).map_err(reading(&self.path))
    }

    fn len_of(&self, cluster: u64) -> u64 {
        (self.size - cluster * CLUSTER).min(CLUSTER)
    }
}

fn encode(entries: &[u64]) -> Vec<u8> {
    entries.iter().flat_map(|it| it.to_be_bytes()).collect()
}

pub(super) fn number(big_endian: &[u8]) -> u64 {
    (big_endian.iter()).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

pub(super) fn index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
