//! Reads one volume of a backup sequentially, and verifies it on the way. Restores and verifications use this.
//!
//! A backup stores a volume as a qcow2 image whose backing files are the images of earlier backups; [`Stack`] merges
//! their mappings. The backup also has a *digest list*, with the hash of each 64 KiB *cluster* that is not zero. A
//! [`Chain`] walks both in step: each listed cluster must be mapped, and its data must match the digest.
//!
//! A verification may leave out the images of a backup that it has already found good, the *floor*. A cluster that no
//! image above the floor maps must then have the same digest in both backups' lists.

use std::iter;

use super::digests::{self, Digest};
use super::directory::{Directory, Part, VolumeRecord};
use super::error::{Result, damaged};
use super::qcow2::{CLUSTER, Mapping, index};
use super::read_ahead::read_ahead;
use super::stack::{Entry, Location, Stack};

/// A cluster for which an image has data.
#[derive(Clone, Copy)]
pub(super) struct Stored {
    pub(super) cluster: u64,
    pub(super) digest: Option<Digest>,
    entry: Entry,
}

/// It has each image open, so only one volume should be read at a time.
pub(super) struct Chain {
    pub(super) stack: Stack,
    digests: digests::Reader,
    /// The digests of the stack's floor.
    inherited: digests::Reader,
}

impl Chain {
    pub(super) fn open(dir: &Directory, number: u32, record: &VolumeRecord) -> Result<Self> {
        Self::open_above(dir, number, record, |_| None)
    }

    /// Leaves out the clusters that come from a backup for which `verified` has a record: only their digests are compared.
    pub(super) fn open_above<'a>(
        dir: &Directory,
        number: u32,
        record: &VolumeRecord,
        verified: impl Fn(u32) -> Option<&'a VolumeRecord>,
    ) -> Result<Self> {
        let stack = Stack::open(dir, number, record, |it| verified(it).is_some())?;
        let inherited = stack
            .floor
            .and_then(|it| Some(open_digests(dir, it, verified(it)?)));
        Ok(Self {
            stack,
            digests: open_digests(dir, number, record)?,
            inherited: inherited.transpose()?.unwrap_or_default(),
        })
    }

    /// Bytes of the clusters that are not all zeroes.
    pub(super) fn data_bytes(&self) -> u64 {
        self.digests.clusters * CLUSTER
    }

    /// The next cluster with data, in ascending order. All others are zero.
    pub(super) fn next_stored(&mut self) -> Result<Option<Stored>> {
        while let Some(entry) = self.stack.next_entry()? {
            let cluster = entry.cluster;
            self.check_unmapped(cluster)?;
            self.inherited.find(cluster)?;
            match (entry.mapping, self.digests.find(cluster)?) {
                (Mapping::Zero, None) => {}
                (Mapping::Zero, Some(_)) => return self.lacks(cluster),
                (Mapping::Data { .. }, digest) => {
                    return Ok(Some(Stored {
                        cluster,
                        digest,
                        entry,
                    }));
                }
            }
        }
        self.check_unmapped(u64::MAX).map(|()| None)
    }

    /// Checks the clusters before `end` that no image maps: their digests must be those of the floor.
    fn check_unmapped(&mut self, end: u64) -> Result<()> {
        loop {
            let pair = [
                self.digests.next_before(end)?,
                self.inherited.next_before(end)?,
            ];
            match pair.iter().flatten().map(|(cluster, _)| *cluster).min() {
                None => return Ok(()),
                Some(cluster) if pair[0] != pair[1] => return self.lacks(cluster),
                Some(_) => {}
            }
        }
    }

    fn lacks<T>(&self, cluster: u64) -> Result<T> {
        let why = format!(
            "it and its backing files lack the data at byte {}",
            cluster.saturating_mul(CLUSTER)
        );
        Err(damaged(&self.stack.top().path, why))
    }

    /// The data of a cluster, up to the end of the volume, if they match their digest.
    pub(super) fn read(&mut self, stored: Stored) -> Result<&[u8]> {
        let len = (self.stack.top().size - stored.cluster * CLUSTER).min(CLUSTER);
        Ok(&self.stack.read(stored.entry, stored.digest)?[..index(len)])
    }

    /// Calls `take` with each remaining cluster that has data, and with what [`Self::read`] would return for it. This
    /// is several times faster than reading them one by one.
    pub(super) fn read_all(
        mut self,
        mut take: impl FnMut(u64, Result<&[u8]>) -> Result<()>,
    ) -> Result<()> {
        let size = self.stack.top().size;
        let clusters = iter::from_fn(|| {
            let stored = self.next_stored().transpose()?;
            Some(stored.map(|stored| (self.stack.locate(stored.entry), stored.digest)))
        });
        read_ahead(
            clusters,
            |(one, _), (next, _)| one.is_adjacent(next),
            |run: &[(Location, _)], data| run[0].0.read_through(&run[run.len() - 1].0, data),
            |(location, expected), hashed| {
                let len = (size - location.cluster * CLUSTER).min(CLUSTER);
                let checked = hashed.and_then(|(data, found)| {
                    location.check(found, expected)?;
                    Ok(&data[..index(len)])
                });
                take(location.cluster, checked)
            },
        )
    }
}

pub(super) fn open_digests(
    dir: &Directory,
    number: u32,
    record: &VolumeRecord,
) -> Result<digests::Reader> {
    let path = dir.file(number, Part::Digests(record.volume));
    digests::Reader::open(&path, &record.digests, record.size_bytes.div_ceil(CLUSTER))
}
