//! Reads a volume as one backup has it: its image and the backing files, checked against its digest list.

use std::collections::VecDeque;

use super::digests::{self, Digest, digest};
use super::directory::{Directory, Part, VolumeRecord};
use super::error::{Result, damaged};
use super::qcow2::{CLUSTER, CLUSTER_LEN, Image, Mapping, TABLE_ENTRIES, index};

/// Most images of a chain. Each is an open file, also for QEMU.
pub(super) const DEPTH_MAX: usize = 200;

/// A cluster for which an image has data.
#[derive(Clone, Copy)]
pub(super) struct Stored {
    pub(super) cluster: u64,
    /// 0 for the backup's own image, 1 for its backing file, and so on.
    pub(super) depth: usize,
    offset: u64,
    pub(super) digest: Option<Digest>,
}

pub(super) struct Chain {
    /// The images with the numbers of their backups, newest first.
    images: Vec<(u32, Image)>,
    digests: digests::Reader,
    next_table: u64,
    pending: VecDeque<Stored>,
    data: Vec<u8>,
}

impl Chain {
    pub(super) fn open(dir: &Directory, number: u32, record: &VolumeRecord) -> Result<Self> {
        Self::open_at(dir, number, record, number)
    }

    /// Expects what backup `number` has recorded in the image of backup `top`.
    pub(super) fn open_at(
        dir: &Directory,
        number: u32,
        record: &VolumeRecord,
        top: u32,
    ) -> Result<Self> {
        let part = Part::Image(record.volume);
        let mut images: Vec<(u32, Image)> = Vec::new();
        let mut next = Some(top);
        while let Some(own) = next {
            let image = Image::open(&dir.file(own, part))?;
            let fits = match images.last() {
                None => image.size == record.size_bytes,
                Some((_, above)) => image.size <= above.size && images.len() < DEPTH_MAX,
            };
            if !fits {
                return Err(damaged(&image.path, "it is not an image of this chain"));
            }
            next = match image.backing.as_deref().map(|it| (it, Part::parse(it))) {
                None => None,
                Some((_, Some((older, its)))) if older < own && its == part => Some(older),
                Some((name, _)) => {
                    let why = format!(
                        "its backing file {name:?} is not an earlier backup in its directory"
                    );
                    return Err(damaged(&image.path, why));
                }
            };
            images.push((own, image));
        }
        Ok(Self {
            images,
            digests: open_digests(dir, number, record)?,
            next_table: 0,
            pending: VecDeque::new(),
            data: vec![0; CLUSTER_LEN],
        })
    }

    /// The backups whose images it reads, newest first.
    pub(super) fn numbers(&self) -> Vec<u32> {
        self.images.iter().map(|(number, _)| *number).collect()
    }

    /// Bytes of the clusters that are not all zeroes.
    pub(super) fn data_bytes(&self) -> u64 {
        self.digests.clusters * CLUSTER
    }

    /// The next cluster with data, in ascending order. All others are zero.
    pub(super) fn next_stored(&mut self) -> Result<Option<Stored>> {
        let top = &self.images[0].1;
        while self.pending.is_empty()
            && self.next_table * TABLE_ENTRIES < top.size.div_ceil(CLUSTER)
        {
            self.pending = self.resolve(self.next_table)?;
            self.next_table += 1;
        }
        let mut stored = self.pending.pop_front();
        let end = stored.map_or(u64::MAX, |it| it.cluster);
        if let Some((cluster, _)) = self.digests.next_before(end)? {
            let why = format!(
                "it and its backing files lack the data at byte {}",
                cluster.saturating_mul(CLUSTER)
            );
            return Err(damaged(&top.path, why));
        }
        if let Some(stored) = &mut stored {
            stored.digest = self.digests.find(stored.cluster)?;
        }
        Ok(stored)
    }

    fn resolve(&self, table: u64) -> Result<VecDeque<Stored>> {
        let mut visible = Vec::new();
        for (depth, (_, image)) in self.images.iter().enumerate().rev() {
            for (mapping, at) in image.table(table)?.into_iter().zip(0..) {
                visible.resize(index(TABLE_ENTRIES), None);
                visible[index(at)] = match mapping {
                    Mapping::Backing => continue,
                    Mapping::Zero => None,
                    Mapping::Data { offset } => Some(Stored {
                        cluster: table * TABLE_ENTRIES + at,
                        depth,
                        offset,
                        digest: None,
                    }),
                };
            }
        }
        Ok(visible.into_iter().flatten().collect())
    }

    /// The data of a cluster, up to the end of the volume, if they match their digest.
    pub(super) fn read(&mut self, stored: Stored) -> Result<&[u8]> {
        let (image, start) = (&self.images[stored.depth].1, stored.cluster * CLUSTER);
        image.read(stored.cluster, stored.offset, &mut self.data)?;
        if digest(&self.data) != stored.digest {
            let why = format!("the data at byte {start} of the volume do not match their digest");
            return Err(damaged(&image.path, why));
        }
        Ok(&self.data[..index((self.images[0].1.size - start).min(CLUSTER))])
    }

    /// Checks that exactly the listed clusters have data. It reads tables, but no such data.
    pub(super) fn check_tables(mut self) -> Result<()> {
        while let Some(stored) = self.next_stored()? {
            if stored.digest.is_none() {
                self.read(stored)?;
            }
        }
        Ok(())
    }
}

pub(super) fn open_digests(
    dir: &Directory,
    number: u32,
    record: &VolumeRecord,
) -> Result<digests::Reader> {
    let path = dir.file(number, Part::Digests(record.volume));
    digests::Reader::open(&path, &record.digests)
}
