//! Reads and checks one qcow2 image of a backup, without its backing files. It accepts only the subset that twinblk
//! writes: 64 KiB clusters, and no compression or encryption.
//!
//! The file may come from shared storage and is not trusted. So the reader opens no file that the image names, and
//! bounds every length before it allocates.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use twinblk_host::disk_identity::path_of;
use twinblk_host::files::open_direct;
use twinblk_host::image::next_data;

use super::super::error::{Result, damaged, reading};
use super::super::files;
use super::{
    BACKING_FORMAT, BLOCK_ENTRIES, CLUSTER, CLUSTER_BITS, CLUSTER_LEN, COPIED, ClusterSet,
    HEADER_LEN, MAGIC_AND_VERSION, OFFSET, REFCOUNT_ORDER, SECTOR_LEN, TABLE_ENTRIES, ZERO, index,
    number,
};

/// QEMU's limits.
const L1_ENTRIES_MAX: u64 = 4 << 20;
const REFCOUNT_CLUSTERS_MAX: u64 = 128;
/// Enough for a header that QEMU has written, with its extensions and the name of the backing file.
const HEADER_AREA_LEN: usize = 4096;
/// Entries of the L1 table that are read at once.
const WINDOW_ENTRIES: u64 = 512;
/// Most L2 tables without any entry; the limit bounds the time spent on a damaged file. twinblk writes none. An
/// interrupted `qemu-img commit` can leave as many as QEMU's table cache holds, which is half this number.
const EMPTY_TABLES_MAX: usize = 1024;
/// Shorter reads gain more from the kernel's readahead than they lose by the page cache.
const DIRECT_LEN_MIN: usize = 1 << 20;

/// What an image has for a cluster that it does not leave to its backing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mapping {
    Zero,
    Data { offset: u64 },
}

/// An open image, with the fields of its header. `size` is that of the virtual disk, and `backing` the name of its
/// backing file.
pub(crate) struct Image {
    file: File,
    /// The same file with O_DIRECT, opened for the first long read; `None` if that has failed.
    direct: OnceLock<Option<File>>,
    pub(crate) file_len: u64,
    l1_offset: u64,
    l1_entries: u64,
    refcount_offset: u64,
    refcount_clusters: u64,
    /// Whether the header fields that this reader does not need for a restore, but QEMU does, are valid.
    is_header_valid: bool,
    pub(crate) path: PathBuf,
    pub(crate) size: u64,
    pub(crate) backing: Option<String>,
}

impl Image {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let file = files::open(path)?;
        let mut header = [0; HEADER_AREA_LEN];
        file.read_exact_at(&mut header, 0).map_err(reading(path))?;
        Self::with_header(file, path, &header)
    }

    /// Validates `header`, which has at least one sector, and may be one that is not yet written to `file`.
    pub(super) fn with_header(file: File, path: &Path, header: &[u8]) -> Result<Self> {
        // Header offsets: 8 and 16 backing file name, 20 cluster bits, 24 size, 32 encryption, 36 and 40 L1 table,
        // 48 and 56 refcount table, 60 and 64 snapshots, 72 incompatible features, 96 refcount order, 100 length.
        let field = |at: usize, len: usize| number(&header[at..at + len]);
        let (size, is_encrypted, incompatible) = (field(24, 8), field(32, 4) != 0, field(72, 8));
        let (l1_entries, l1_offset) = (field(36, 4), field(40, 8));
        let tables = size.div_ceil(CLUSTER * TABLE_ENTRIES);
        // An external data file is among the incompatible features.
        if !header.starts_with(MAGIC_AND_VERSION)
            || field(20, 4) != u64::from(CLUSTER_BITS)
            || is_encrypted
            || incompatible != 0
            || !(tables..=L1_ENTRIES_MAX).contains(&l1_entries)
            || l1_offset & !OFFSET != 0
        {
            return Err(damaged(
                path,
                "it is not a qcow2 image as twinblk writes them",
            ));
        }
        let name = header.get(index(field(8, 8))..);
        let name = name.and_then(|it| it.get(..index(field(16, 4))));
        let name = name.ok_or_else(|| damaged(path, "its backing file has no valid name"))?;
        let file_len = file.metadata().map_err(reading(path))?.len();
        if l1_offset + tables * 8 > file_len {
            return Err(damaged(path, "it is truncated"));
        }
        let (refcount_clusters, has_snapshots, header_len) =
            (field(56, 4), field(60, 4) != 0, field(100, 4));
        Ok(Self {
            file,
            direct: OnceLock::new(),
            file_len,
            l1_offset,
            l1_entries,
            refcount_offset: field(48, 8),
            refcount_clusters,
            is_header_valid: !has_snapshots
                && field(64, 8) & !OFFSET == 0
                && field(96, 4) == REFCOUNT_ORDER
                && (1..=REFCOUNT_CLUSTERS_MAX).contains(&refcount_clusters)
                && [HEADER_LEN, HEADER_LEN + 8].contains(&header_len)
                && (name.is_empty() || header[index(header_len)..].starts_with(BACKING_FORMAT)),
            path: path.to_owned(),
            size,
            backing: (!name.is_empty()).then(|| String::from_utf8_lossy(name).into_owned()),
        })
    }

    pub(crate) fn read_at(&self, offset: u64, data: &mut [u8]) -> Result<()> {
        (self.file.read_exact_at(data, offset)).map_err(reading(&self.path))
    }

    /// Reads clusters that are adjacent in the file. A long run goes past the page cache, where a backup would only
    /// displace the host's other files, and which takes as long as the hashing. Its `data` must be aligned for O_DIRECT.
    pub(crate) fn read_clusters(&self, offset: u64, data: &mut [u8]) -> Result<()> {
        let is_long = data.len() >= DIRECT_LEN_MIN && data.len().is_multiple_of(CLUSTER_LEN);
        let open = || open_direct(&path_of(&self.file)).ok();
        let direct = is_long.then(|| self.direct.get_or_init(open).as_ref());
        let file = direct.flatten().unwrap_or(&self.file);
        (file.read_exact_at(data, offset)).map_err(reading(&self.path))
    }

    /// Drops the file from the page cache, so that the next reads reach the storage.
    pub(crate) fn evict(&self) {
        files::evict(&self.file, 0);
    }

    /// Whether the file has storage allocated at `offset`, as opposed to a hole. ZFS may wrongly deny it, so this
    /// only serves to free space.
    pub(crate) fn is_allocated(&self, offset: u64) -> bool {
        next_data(&self.file, offset).is_ok_and(|found| found == Some(offset))
    }

    fn bytes(&self, offset: u64, len: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; index(len)];
        self.read_at(offset, &mut bytes).map(|()| bytes)
    }

    fn table_count(&self) -> u64 {
        self.size.div_ceil(CLUSTER * TABLE_ENTRIES)
    }

    /// The file offset of the L2 table with the index `table`, if that table has exactly this `content`.
    pub(super) fn find_table(&self, table: u64, content: &[u8]) -> Result<Option<u64>> {
        if table >= self.table_count() {
            return Ok(None);
        }
        let offset = number(&self.bytes(self.l1_offset + table * 8, 8)?) & OFFSET;
        Ok((offset != 0 && self.bytes(offset, CLUSTER)? == content).then_some(offset))
    }

    /// The clusters that an L2 table maps, in ascending order.
    pub(crate) fn mappings(&self, table: Table) -> Result<Vec<(u64, Mapping)>> {
        let first = table.index * TABLE_ENTRIES;
        let count = (self.size.div_ceil(CLUSTER) - first).min(TABLE_ENTRIES);
        let mut mappings = Vec::new();
        for (at, entry) in entries(&self.bytes(table.offset, count * 8)?) {
            let cluster = first + at;
            let len = (self.size - cluster * CLUSTER).min(CLUSTER);
            mappings.push(match entry & OFFSET {
                _ if entry & !(COPIED | OFFSET | ZERO) != 0 => {
                    return Err(damaged(
                        &self.path,
                        "a cluster is compressed, or its entry is invalid",
                    ));
                }
                _ if entry & ZERO != 0 => (cluster, Mapping::Zero),
                // The cluster is unallocated, so it comes from the backing file.
                0 => continue,
                offset if offset + len > self.file_len => {
                    return Err(damaged(&self.path, "it is truncated"));
                }
                offset => (cluster, Mapping::Data { offset }),
            });
        }
        Ok(mappings)
    }

    /// Adds `clusters` clusters from `offset` to `used`. Fails if they lie outside the file, or are in use already.
    fn claim(&self, used: &mut ClusterSet, offset: u64, clusters: u64) -> Result<()> {
        let first = offset / CLUSTER;
        if offset & !OFFSET != 0 || first + clusters > self.file_len.div_ceil(CLUSTER) {
            return Err(damaged(
                &self.path,
                "it is truncated, or a table has an invalid entry",
            ));
        }
        match (first..first + clusters).all(|it| used.insert(it)) {
            true => Ok(()),
            false => Err(damaged(
                &self.path,
                format!("its tables use byte {offset} twice"),
            )),
        }
    }

    /// Checks what a restore needs. Returns the clusters of the file that hold header, L1 and L2 tables, and data.
    pub(crate) fn check_tables(&self) -> Result<ClusterSet> {
        let (mut used, mut tables, mut empty) = (ClusterSet::default(), Tables::default(), 0);
        self.claim(&mut used, 0, 1)?;
        self.claim(
            &mut used,
            self.l1_offset,
            self.l1_entries.div_ceil(TABLE_ENTRIES),
        )?;
        while let Some(table) = tables.next(self)? {
            self.claim(&mut used, table.offset, 1)?;
            let mappings = self.mappings(table)?;
            empty += usize::from(mappings.is_empty());
            if empty > EMPTY_TABLES_MAX {
                return Err(damaged(&self.path, "its tables are empty"));
            }
            for (_, mapping) in mappings {
                if let Mapping::Data { offset } = mapping {
                    self.claim(&mut used, offset, 1)?;
                }
            }
        }
        Ok(used)
    }

    /// Also checks what only QEMU needs; leaked clusters do no harm. Returns all clusters of the file that are in use.
    pub(crate) fn check_structure(&self) -> Result<ClusterSet> {
        if !self.is_header_valid {
            return Err(damaged(&self.path, "its header is invalid"));
        }
        let mut used = self.check_tables()?;
        self.claim(&mut used, self.refcount_offset, self.refcount_clusters)?;
        let table = self.bytes(self.refcount_offset, self.refcount_clusters * CLUSTER)?;
        entries(&table).try_for_each(|(_, offset)| self.claim(&mut used, offset, 1))?;
        let wrong = || damaged(&self.path, "its refcounts are wrong");
        let (mut loaded, mut counts) = (None, vec![0; CLUSTER_LEN]);
        for cluster in used.iter() {
            let (block, at) = (cluster / BLOCK_ENTRIES, index(cluster % BLOCK_ENTRIES) * 2);
            if loaded.replace(block) != Some(block) {
                let offset = table.chunks(8).nth(index(block)).map(number);
                self.read_at(offset.filter(|it| *it != 0).ok_or_else(wrong)?, &mut counts)?;
            }
            // Without internal snapshots, each cluster in use has the 16-bit refcount 1.
            if counts[at..at + 2] != [0, 1] {
                return Err(wrong());
            }
        }
        Ok(used)
    }
}

/// An L2 table.
#[derive(Clone, Copy)]
pub(crate) struct Table {
    pub(crate) index: u64,
    offset: u64,
}

/// A cursor over the L2 tables of one image.
#[derive(Default)]
pub(crate) struct Tables {
    /// The first entry of the L1 table that has not been read.
    unread: u64,
    window: VecDeque<Table>,
}

impl Tables {
    /// The next L2 table, without advancing. Skips the holes of a sparse L1 table.
    pub(crate) fn peek(&mut self, image: &Image) -> Result<Option<Table>> {
        while self.window.is_empty() && self.unread < image.table_count() {
            let count = (image.table_count() - self.unread).min(WINDOW_ENTRIES);
            let start = image.l1_offset + self.unread * 8;
            for (at, entry) in entries(&image.bytes(start, count * 8)?) {
                let (index, offset) = (self.unread + at, entry & !COPIED);
                if offset == 0 || offset & !OFFSET != 0 {
                    return Err(damaged(&image.path, "its L1 table has an invalid entry"));
                }
                self.window.push_back(Table { index, offset });
            }
            self.unread += count;
            if self.window.is_empty() {
                self.unread =
                    (files::next_data(&image.file, start + count * 8) - image.l1_offset) / 8;
            }
        }
        Ok(self.window.front().copied())
    }

    pub(crate) fn next(&mut self, image: &Image) -> Result<Option<Table>> {
        self.peek(image)?;
        Ok(self.window.pop_front())
    }
}

/// The entries of a table that are not zero, with their positions.
fn entries(table: &[u8]) -> impl Iterator<Item = (u64, u64)> {
    let sectors = (0u64..)
        .step_by(SECTOR_LEN / 8)
        .zip(table.chunks(SECTOR_LEN));
    let used = sectors.filter(|(_, it)| **it != [0; SECTOR_LEN]);
    let all = used.flat_map(|(first, sector)| (first..).zip(sector.chunks(8)));
    all.filter(|(_, it)| **it != [0; 8])
        .map(|(at, it)| (at, number(it)))
}
