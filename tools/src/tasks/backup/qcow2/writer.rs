//! Writes a backup's qcow2 image into a new file. When retention merges backups, it instead writes into the free
//! clusters of a file that holds an old image, whose data the new one can *adopt* without copying.
//!
//! Invariant: no cluster of the old image is written before [`Writer::commit`] replaces the header, which is one
//! sector. So the file holds the old image or the new one at every moment.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::super::error::WriteError;
use super::super::files;
use super::cluster_set::RUN_LEN;
use super::{
    BACKING_FORMAT, BLOCK_ENTRIES, CLUSTER, CLUSTER_BITS, CLUSTER_LEN, COPIED, ClusterSet,
    HEADER_LEN, Image, MAGIC_AND_VERSION, REFCOUNT_ORDER, SECTOR_LEN, TABLE_ENTRIES, ZERO, index,
};

/// Bytes after which writeback is started, so that a backup does not fill the host's page cache.
const WRITEBACK_LEN: u64 = 8 << 20;

/// What becomes of the clusters that a merge frees.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FreeClusters {
    /// Each is given back to the filesystem, and used again by the next merge.
    Reclaimed,
    /// For a directory that is copied off site. Freed clusters keep their content until a quarter of their *run* (an
    /// aligned 8 MiB) is free, and new data go to the end of the file. A program that copies in chunks of megabytes
    /// then finds few chunks changed. The file may be a third larger.
    Left,
}

type Result<T> = std::result::Result<T, WriteError>;

/// Builds one image. The guest's clusters must be given in ascending order. If the writer is dropped before the commit,
/// it frees the space that it has taken beside an old image.
pub(crate) struct Writer {
    file: File,
    path: PathBuf,
    size: u64,
    /// For a merge: the image that the file holds so far, and the clusters of the file that must not be overwritten.
    old: Option<(Image, ClusterSet)>,
    free_clusters: FreeClusters,
    /// The clusters of the new image.
    used: ClusterSet,
    /// The next cluster of the file to try for an allocation. It only moves forward.
    cursor: u64,
    l1: Vec<u8>,
    /// The L2 table that is being filled, and its index.
    l2: Option<(u64, Vec<u8>)>,
    /// The new header, between `prepare` and `commit`.
    header: Option<Vec<u8>>,
    written: u64,
}

impl Writer {
    pub(crate) fn create(path: &Path, size: u64) -> Result<Self> {
        Ok(Self::new(files::create(path)?, path, size, None))
    }

    /// Begins a new image in the file at `path`, which will replace the image that the file holds now.
    pub(crate) fn replace(path: &Path, size: u64, free_clusters: FreeClusters) -> Result<Self> {
        let image = Image::open(path)?;
        let clusters = match free_clusters {
            FreeClusters::Reclaimed => image.check_structure()?,
            // A run that is at least three quarters in use counts as full, so nothing is allocated in it.
            FreeClusters::Left => image.check_structure()?.filled(RUN_LEN / 4 * 3),
        };
        let mut writer = Self::new(
            files::open_to_write(path)?,
            path,
            size,
            Some((image, clusters)),
        );
        writer.free_clusters = free_clusters;
        Ok(writer)
    }

    fn new(file: File, path: &Path, size: u64, old: Option<(Image, ClusterSet)>) -> Self {
        let mut used = ClusterSet::default();
        // Cluster 0 holds the header.
        used.insert(0);
        Self {
            file,
            path: path.to_owned(),
            size,
            old,
            free_clusters: FreeClusters::Reclaimed,
            used,
            cursor: 1,
            l1: vec![0; index(size.div_ceil(CLUSTER * TABLE_ENTRIES) * 8)],
            l2: None,
            header: None,
            written: 0,
        }
    }

    pub(crate) fn write(&mut self, cluster: u64, data: &[u8]) -> Result<()> {
        let offset = self.append(data)?;
        self.map(cluster, offset | COPIED)
    }

    /// Marks the guest's `cluster` as zero, which hides the backing file's data there.
    pub(crate) fn write_zeroes(&mut self, cluster: u64) -> Result<()> {
        self.map(cluster, ZERO)
    }

    /// Takes over the data that the old image has at `offset` of the file.
    pub(crate) fn adopt(&mut self, cluster: u64, offset: u64) -> Result<()> {
        self.used.insert(offset / CLUSTER);
        self.map(cluster, offset | COPIED)
    }

    /// Sets the L2 entry of the guest's `cluster`, first closing the previous L2 table if this is another one.
    fn map(&mut self, cluster: u64, entry: u64) -> Result<()> {
        let table = cluster / TABLE_ENTRIES;
        if let Some((open, _)) = self.l2
            && open != table
        {
            assert!(open < table, "clusters come in ascending order");
            self.close_table()?;
        }
        let (_, entries) = self.l2.get_or_insert_with(|| (table, vec![0; CLUSTER_LEN]));
        set_entry(entries, cluster % TABLE_ENTRIES, entry);
        Ok(())
    }

    /// Writes the open L2 table, or reuses the old image's if that is identical, and enters it into the L1 table.
    fn close_table(&mut self) -> Result<()> {
        if let Some((table, entries)) = self.l2.take() {
            let equal = self
                .old
                .as_ref()
                .map(|(it, _)| it.find_table(table, &entries));
            let offset = match equal.transpose()?.flatten() {
                Some(offset) => offset,
                None => self.append(&entries)?,
            };
            self.used.insert(offset / CLUSTER);
            set_entry(&mut self.l1, table, offset | COPIED);
        }
        Ok(())
    }

    fn old_len(&self) -> u64 {
        self.old.as_ref().map_or(0, |(image, _)| image.file_len)
    }

    /// Returns the offset of this many adjacent free clusters.
    fn allocate(&mut self, count: u64) -> u64 {
        while let Some((_, old)) = &self.old
            && let Some(taken) = (self.cursor..self.cursor + count).rfind(|it| old.contains(*it))
        {
            self.cursor = taken + 1;
        }
        let first = self.cursor;
        self.cursor += count;
        for cluster in first..self.cursor {
            self.used.insert(cluster);
        }
        first * CLUSTER
    }

    fn append(&mut self, bytes: &[u8]) -> Result<u64> {
        let offset = self.allocate((bytes.len() as u64).div_ceil(CLUSTER));
        self.fill(offset, bytes).map(|()| offset)
    }

    /// Writes `bytes` at a cluster boundary, so that the rest of the last cluster reads as zeroes. Within the old file
    /// that rest may hold stale data, and is overwritten.
    fn fill(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        files::write_at(&self.file, &self.path, offset, bytes)?;
        let end = offset + bytes.len() as u64;
        let rest = end.next_multiple_of(CLUSTER) - end;
        if rest > 0 && end < self.old_len() {
            files::write_at(&self.file, &self.path, end, &vec![0; index(rest)])?;
        }
        self.written += bytes.len() as u64;
        if self.written.is_multiple_of(WRITEBACK_LEN) {
            files::evict(&self.file, end.saturating_sub(32 * WRITEBACK_LEN));
        }
        Ok(())
    }

    /// Writes the refcount blocks and their table. Returns the table's offset, and its length in clusters.
    fn write_refcounts(&mut self) -> Result<(u64, u64)> {
        // The refcount structures count themselves, and may double the length of a tiny file.
        let end = self
            .old
            .as_ref()
            .map_or(0, |(_, it)| it.end())
            .max(self.cursor);
        let table_clusters = (2 * end).div_ceil(BLOCK_ENTRIES * TABLE_ENTRIES);
        let table_offset = self.allocate(table_clusters);
        let mut blocks = Vec::new();
        while (blocks.len() as u64) * BLOCK_ENTRIES < self.used.end() {
            blocks.push(self.allocate(1));
        }
        for (first, offset) in (0..).step_by(index(BLOCK_ENTRIES)).zip(&blocks) {
            let clusters = first..self.used.end().min(first + BLOCK_ENTRIES);
            let counts: Vec<_> = clusters
                .flat_map(|it| [0, u8::from(self.used.contains(it))])
                .collect();
            self.fill(*offset, &counts)?;
        }
        let mut table: Vec<_> = blocks.iter().flat_map(|it| it.to_be_bytes()).collect();
        table.resize(
            table.len().max(index((table_clusters - 1) * CLUSTER) + 8),
            0,
        );
        self.fill(table_offset, &table)?;
        Ok((table_offset, table_clusters))
    }

    /// Makes all but the header durable. Returns the image as it will read after the commit.
    pub(crate) fn prepare(&mut self, backing: Option<&str>) -> Result<Image> {
        self.close_table()?;
        let l1 = std::mem::take(&mut self.l1);
        let l1_offset = self.append(&l1)?;
        let (refcount_offset, refcount_clusters) = self.write_refcounts()?;

        let name = backing.unwrap_or_default().as_bytes();
        let name_offset = backing.map_or(0, |_| HEADER_LEN + BACKING_FORMAT.len() as u64 + 8);
        let narrow = |value: u64| u32::try_from(value).unwrap_or(u32::MAX).to_be_bytes();
        let mut header = [
            &MAGIC_AND_VERSION[..],
            &name_offset.to_be_bytes(),
            &narrow(name.len() as u64),
            &CLUSTER_BITS.to_be_bytes(),
            &self.size.to_be_bytes(),
            // No encryption.
            &[0; 4],
            &narrow(l1.len() as u64 / 8),
            &l1_offset.to_be_bytes(),
            &refcount_offset.to_be_bytes(),
            &narrow(refcount_clusters),
            // No internal snapshots, and no feature bits.
            &[0; 36],
            &narrow(REFCOUNT_ORDER),
            &narrow(HEADER_LEN),
            backing.map_or(&[], |_| BACKING_FORMAT),
            // The end of the extensions.
            &[0; 8],
            name,
        ]
        .concat();
        header.resize(SECTOR_LEN, 0);
        files::set_len(
            &self.file,
            &self.path,
            self.old_len().max(self.used.end() * CLUSTER),
        )?;
        files::sync_file(&self.file, &self.path)?;
        // Drop the page cache, so that the caller's check reads what the storage really has.
        files::evict(&self.file, 0);
        let (file, header) = (files::open(&self.path)?, self.header.insert(header));
        Ok(Image::with_header(file, &self.path, header)?)
    }

    /// Switches to the prepared image, and frees the rest of the old one. Returns the bytes written.
    pub(crate) fn commit(mut self) -> Result<u64> {
        let header = self.header.take().expect("the image is prepared");
        // After a failure the file may have either header, so both images must stay.
        let old = self.old.take();
        files::write_at(&self.file, &self.path, 0, &header)?;
        files::sync_file(&self.file, &self.path)?;
        // Holes are punched only for runs that are entirely free.
        if self.free_clusters == FreeClusters::Left {
            self.used = self.used.filled(1);
        }
        if old.is_some() {
            self.free_all_but(&self.used, self.used.end() * CLUSTER);
        }
        Ok(self.written + header.len() as u64)
    }

    /// Truncates the file to `len`, and punches holes for all clusters outside `kept`. Errors are ignored: the next
    /// merge reuses clusters that stay allocated.
    fn free_all_but(&self, kept: &ClusterSet, len: u64) {
        files::set_len(&self.file, &self.path, len).ok();
        let punch = |gap: std::ops::Range<u64>| {
            files::punch(
                &self.file,
                &self.path,
                gap.start * CLUSTER..gap.end * CLUSTER,
            )
        };
        kept.gaps().try_for_each(punch).ok();
        files::sync_file(&self.file, &self.path).ok();
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some((image, clusters)) = &self.old {
            self.free_all_but(clusters, image.file_len.min(clusters.end() * CLUSTER));
        }
    }
}

fn set_entry(table: &mut [u8], at: u64, entry: u64) {
    table[index(at * 8)..][..8].copy_from_slice(&entry.to_be_bytes());
}
