//! Merges a backup's qcow2 image with those of its backing files that belong to *dropped* (deleted) backups, so that
//! their files can be removed. A [`Stack`] is that chain of images, its *layers*; its *floor* is the first backup below
//! that stays.
//!
//! The new image is written into the free clusters of the file that already has most of its data, called the *host*
//! here. So only the other data are copied, once, and until the commit all images read as before. After the commit the
//! host reads as the backup does, and the images above it hide all that has changed in it. So it can be renamed to the
//! backup's image at any time.
//!
//! If there is no room for a merge, [`Merge::hidden`] finds clusters that can be freed by punching holes.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use twinblk_host::files::free_bytes;

use super::super::chain::open_digests;
use super::super::digests::{self, Digest};
use super::super::directory::{Directory, Part, VolumeRecord};
use super::super::error::{Result, WriteError, damaged};
use super::super::files;
use super::super::qcow2::{CLUSTER, ClusterSet, FreeClusters, Image, Mapping, Tables, Writer};
use super::super::stack::{Entry, Stack};
use super::super::verifier::{Advance, ImageId};

/// The merge of one volume of backup `number`. Depth 0 of `stack` is that backup's own image.
pub(super) struct Merge<'a> {
    dir: &'a Directory,
    number: u32,
    record: &'a VolumeRecord,
    stack: Stack,
    /// The depths of the layers whose files may be changed, in ascending order. Depth 0 is always among them.
    writable: Vec<usize>,
}

/// What the new image has for a cluster.
enum Placement {
    Zero,
    /// The host's data at this offset.
    Adopted(u64),
    Copied(Digest),
}

/// A new image that is durable and checked. Dropping it leaves its host as it was.
pub(super) struct Prepared {
    writer: Writer,
    host: u32,
    pub(super) image: ImageId,
    pub(super) backing: Option<u32>,
}

impl<'a> Merge<'a> {
    /// Opens the chain down to the first backup in `staying`; `None` if there is nothing to merge. The `shared` images
    /// are needed by other backups, and are never written.
    pub(super) fn open(
        dir: &'a Directory,
        number: u32,
        record: &'a VolumeRecord,
        staying: &BTreeSet<u32>,
        shared: &BTreeSet<ImageId>,
    ) -> Result<Option<Self>> {
        let stack = Stack::open(dir, number, record, |it| staying.contains(&it))?;
        let is_writable = |depth: &usize| {
            let layer = &stack.layers[*depth];
            // A file with a second hard link is shared with a copy of the directory, which a change would corrupt. The
            // top image may be changed anyway, since it reads the same afterwards.
            let is_linked = layer.image.path.metadata().is_ok_and(|it| it.nlink() > 1);
            *depth == 0 || !(is_linked || shared.contains(&(layer.number, record.volume)))
        };
        let writable = (0..stack.layers.len()).filter(is_writable).collect();
        Ok((stack.layers.len() > 1).then_some(Self {
            dir,
            number,
            record,
            stack,
            writable,
        }))
    }

    /// Chooses as the host the writable layer that supplies the most data. Returns its depth, and the bytes that have
    /// to be copied into it from the other layers.
    pub(super) fn choose_host(&mut self) -> Result<(usize, u64)> {
        let mut bytes = vec![0; self.stack.layers.len()];
        self.stack.rewind();
        while let Some(entry) = self.stack.next_entry()? {
            if entry.mapping != Mapping::Zero {
                bytes[entry.depth] += CLUSTER;
            }
        }
        let host = self
            .writable
            .iter()
            .copied()
            .rev()
            .max_by_key(|it| bytes[*it])
            .unwrap_or(0);
        Ok((host, bytes.iter().sum::<u64>() - bytes[host]))
    }

    fn rewind(&mut self) -> Result<digests::Reader> {
        self.stack.rewind();
        open_digests(self.dir, self.number, self.record)
    }

    /// The next cluster of the merged image, and where its data come from. A cluster without a digest is zero, and
    /// needs an entry only if a backing file remains.
    fn next_placement(
        &mut self,
        host: usize,
        digests: &mut digests::Reader,
    ) -> Result<Option<(Entry, Placement)>> {
        let visible = self.stack.layers[host].visible;
        while let Some(entry) = self.stack.next_entry()? {
            // An image from before the volume has grown may end within this cluster, and may hold anything behind its
            // end. Such a cluster is copied, not adopted.
            let is_whole = visible >= self.record.size_bytes.min((entry.cluster + 1) * CLUSTER);
            let placement = match (digests.find(entry.cluster)?, entry.mapping) {
                (None, _) if self.stack.floor.is_none() => continue,
                (None, _) => Placement::Zero,
                (Some(_), Mapping::Data { offset }) if entry.depth == host && is_whole => {
                    Placement::Adopted(offset)
                }
                (Some(digest), _) => Placement::Copied(digest),
            };
            return Ok(Some((entry, placement)));
        }
        Ok(None)
    }

    /// Writes the merged image into the host's free clusters, and reads it back. Nothing changes for readers yet.
    pub(super) fn prepare(mut self, advance: Advance<'_>) -> Result<Prepared, WriteError> {
        let (host, copied_bytes) = self.choose_host()?;
        let image = &self.stack.layers[host].image;
        // If the directory is copied off site, freed clusters are left untouched, so that the next copy has less to
        // transfer. That makes the file larger, so it is done only if there is plenty of room.
        let has_room = || {
            free_bytes(&self.dir.path).is_ok_and(|free| free > image.file_len / 2 + copied_bytes)
        };
        let free_clusters = match self.dir.is_copied_off_site() && has_room() {
            true => FreeClusters::Left,
            false => FreeClusters::Reclaimed,
        };
        let mut writer = Writer::replace(&image.path, self.record.size_bytes, free_clusters)?;
        let mut digests = self.rewind()?;
        while let Some((entry, placement)) = self.next_placement(host, &mut digests)? {
            match placement {
                Placement::Zero => writer.write_zeroes(entry.cluster)?,
                Placement::Adopted(offset) => writer.adopt(entry.cluster, offset)?,
                Placement::Copied(digest) => {
                    writer.write(entry.cluster, self.stack.read(entry, Some(digest))?)?;
                    advance(CLUSTER)?;
                }
            }
        }
        let (volume, backing) = (self.record.volume, self.stack.floor);
        let name = backing.map(|it| Part::Image(volume).file_name(it));
        self.read_back(host, writer.prepare(name.as_deref())?, advance)?;
        Ok(Prepared {
            writer,
            host: self.stack.layers[host].number,
            image: (self.number, volume),
            backing,
        })
    }

    /// Checks the new image before its commit: every mapping, and the data that were copied. Adopted data are not read,
    /// since they were verified with the backup.
    fn read_back(&mut self, host: usize, image: Image, advance: Advance<'_>) -> Result<()> {
        image.check_structure()?;
        let (mut merged, mut digests) = (Stack::of(self.number, image), self.rewind()?);
        loop {
            let is_equal = match (
                self.next_placement(host, &mut digests)?,
                merged.next_entry()?,
            ) {
                (None, None) => return Ok(()),
                (Some((old, placement)), Some(new)) if old.cluster == new.cluster => {
                    match placement {
                        Placement::Zero => new.mapping == Mapping::Zero,
                        Placement::Adopted(offset) => new.mapping == Mapping::Data { offset },
                        Placement::Copied(digest) => {
                            advance(CLUSTER)?;
                            merged.read(new, Some(digest)).is_ok()
                        }
                    }
                }
                _ => false,
            };
            if !is_equal {
                return Err(damaged(
                    &self.dir.path,
                    "a merged image does not read as it was written",
                ));
            }
        }
    }

    /// Finds the clusters of the lower writable layers that a layer above them hides, so that only the backups to be
    /// dropped read them. Files in which no holes can be punched are left out.
    pub(super) fn hidden(mut self) -> Result<Vec<Hidden>> {
        let mut visible: Vec<_> = self
            .stack
            .layers
            .iter()
            .map(|_| ClusterSet::default())
            .collect();
        while let Some(entry) = self.stack.next_entry()? {
            if let Mapping::Data { offset } = entry.mapping {
                visible[entry.depth].insert(offset / CLUSTER);
            }
        }
        let mut found = Vec::new();
        for &depth in &self.writable[1..] {
            let image = &self.stack.layers[depth].image;
            let (mut tables, mut clusters) = (Tables::default(), ClusterSet::default());
            while let Some(table) = tables.next(image)? {
                for (_, mapping) in image.mappings(table)? {
                    if let Mapping::Data { offset } = mapping
                        && !visible[depth].contains(offset / CLUSTER)
                        && image.is_allocated(offset)
                    {
                        clusters.insert(offset / CLUSTER);
                    }
                }
            }
            if files::can_punch(&image.path) {
                found.push(Hidden {
                    path: image.path.clone(),
                    clusters,
                });
            }
        }
        Ok(found)
    }
}

impl Prepared {
    /// Switches the host to the merged image, and gives it the backup's name. The backups of the merged backing files
    /// must be dropped by now.
    pub(super) fn commit(self, dir: &Directory) -> Result<()> {
        let (number, part) = (self.image.0, Part::Image(self.image.1));
        self.writer.commit()?;
        match self.host == number {
            true => Ok(()),
            false => dir.rename((self.host, part), (number, part)),
        }
    }
}

/// Clusters of a file that no backup reads once its own is dropped.
pub(super) struct Hidden {
    path: PathBuf,
    clusters: ClusterSet,
}

impl Hidden {
    pub(super) fn bytes(&self) -> u64 {
        self.clusters.iter().count() as u64 * CLUSTER
    }

    pub(super) fn free(&self) -> Result<()> {
        let file = files::open_to_write(&self.path)?;
        for cluster in self.clusters.iter() {
            files::punch(
                &file,
                &self.path,
                cluster * CLUSTER..(cluster + 1) * CLUSTER,
            )?;
        }
        Ok(files::sync_file(&file, &self.path)?)
    }
}
