//! Knows which volumes of a replica begin with the marker of an unfinished rollback or restore.
//!
//! A promotion must not serve such a volume, but cannot wait for a disk. So the first blocks are read when the disks are
//! attached, and from then on every write to them passes by here, whether of a guest, the peer or a resync.
//!
//! A rollback or restore writes the marker to the first block of a volume before it overwrites the rest, and replaces
//! it last. The marker is replicated like any other data, so it survives a failover. The *row* is all volumes of a
//! resource as one address space.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::channel;
use std::thread;

use core::time::Duration;

use replicator::engine::DiskCommand;
use replicator::io::{BufferPool, Disk};
use replicator::meta::PAGE_LEN;
use replicator::types::{BlockIndex, BlockRange, VolumeId, VolumeRow};

use twinblk_host::snapshot::marker::has_marker;

/// A hard disk may try a bad sector for longer than an attach may take.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The first blocks, in the row, of the volumes that have the marker.
#[derive(Default)]
pub(crate) struct Markers(BTreeSet<BlockIndex>);

impl Markers {
    /// Reads the disks of `row`; may block. A block that cannot be read counts as unmarked, since one bad sector must
    /// not make a replica unusable. The daemon's own record of an unfinished restore, on the root disk, still protects
    /// the volume then.
    pub(super) fn read(row: &VolumeRow, disks: &[Disk]) -> Self {
        let starts = row.disk_places().map(|place| row.start(place));
        let disks = Vec::from_iter(starts.zip(disks.iter().cloned()));
        let (marked, found) = channel();
        let read = move || {
            for (start, disk) in disks {
                if begins_with_marker(&disk) {
                    marked.send(start).ok();
                }
            }
        };
        if let Err(error) = thread::Builder::new().name("open".to_owned()).spawn(read) {
            tracing::warn!(%error, "the disks are not checked for a half-written volume");
        }
        Self(std::iter::from_fn(|| found.recv_timeout(READ_TIMEOUT).ok()).collect())
    }

    /// Updates the set for a write that is about to be submitted, if it covers the first block of a volume. Its result
    /// is not awaited: if the write fails, the replica is normally taken out of use.
    pub(super) fn note(&mut self, row: &VolumeRow, command: &DiskCommand) {
        let (range, data) = match command {
            DiskCommand::Write { range, payload } => (range, &payload[..]),
            DiskCommand::Zeroes { range, .. } => (range, &[][..]),
            DiskCommand::Read(_) | DiskCommand::FindHoles { .. } | DiskCommand::Flush => return,
        };
        for &(_, start) in row.starts() {
            if (range.start()..range.end()).contains(&start) {
                let offset = usize::try_from(BlockRange::between(range.start(), start).len().0);
                match offset
                    .ok()
                    .and_then(|it| data.get(it..))
                    .is_some_and(has_marker)
                {
                    true => self.0.insert(start),
                    false => self.0.remove(&start),
                };
            }
        }
    }

    /// The position in the row and the number of each volume that has the marker.
    pub(super) fn volumes<'a>(
        &'a self,
        row: &'a VolumeRow,
    ) -> impl Iterator<Item = (usize, VolumeId)> + 'a {
        let volumes = row.starts().iter().enumerate();
        volumes
            .filter(|(_, (_, start))| self.0.contains(start))
            .map(|(place, (volume, _))| (place, *volume))
    }
}

fn begins_with_marker(disk: &Disk) -> bool {
    // Aligned, since the disk is open for direct I/O.
    let mut buffer = BufferPool::new().take(PAGE_LEN);
    let file = disk.file().as_fd().try_clone_to_owned().map(File::from);
    let read = file.and_then(|it| it.read_exact_at(buffer.as_mut(), 0));
    read.is_ok() && has_marker(buffer.as_ref())
}

#[cfg(test)]
mod tests {
    use replicator::types::BlockCount;
    use twinblk_host::snapshot::marker::{SECTOR_LEN, marker};

    use super::*;

    #[test]
    fn only_the_first_sector_of_a_volume_counts_until_it_is_overwritten() {
        let row =
            VolumeRow::new(&[(VolumeId(0), BlockCount(8)), (VolumeId(3), BlockCount(8))]).unwrap();
        let blocks = |start, count| BlockRange::new(BlockIndex(start), BlockCount(count));
        let mut markers = Markers::default();
        let mut after = |command| {
            markers.note(&row, &command);
            Vec::from_iter(markers.volumes(&row).map(|(_, volume)| volume.0))
        };
        // Two blocks, of which the second has the marker.
        let write = |start| {
            let mut data = vec![1; 2 * PAGE_LEN];
            data[PAGE_LEN..][..SECTOR_LEN].copy_from_slice(&marker());
            DiskCommand::Write {
                range: blocks(start, 2),
                payload: data.into(),
            }
        };
        let zero = |start, count| DiskCommand::Zeroes {
            range: blocks(start, count),
            may_unmap: true,
        };
        assert!(after(write(0)).is_empty());
        assert_eq!(after(write(7)), [3]);
        assert_eq!(after(zero(0, 8)), [3]);
        assert!(after(write(8)).is_empty());
        assert_eq!(after(write(7)), [3]);
        assert!(after(zero(2, 7)).is_empty());
    }
}
