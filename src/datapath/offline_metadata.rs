//! Changes the superblock of a replica that is not attached, with blocking I/O. An attached one is changed by its
//! replication engine alone.
//!
//! The superblock has two copies. The newest valid one is read, and the changed superblock is written over the other,
//! so a crash leaves either the old state or the new one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use replicator::io::Disk;
use replicator::meta::recovery::choose_conservatively;
use replicator::meta::superblock::unreadable_page;
use replicator::meta::{Superblock, SuperblockWriter};

use twinblk_host::config::MetaPlace;
use twinblk_host::disk_owner::superblock_copies;
use twinblk_host::meta_area::MetaArea;

/// Applies `change` to the superblock of the metadata at `meta`; durable when this returns. Writes nothing if the
/// change has been made before. May block.
///
/// # Errors
/// If the metadata are in use, are no metadata of this version, or cannot be read or written.
pub fn change_superblock(meta: &MetaPlace, change: impl FnOnce(&mut Superblock)) -> io::Result<()> {
    // No engine may have the metadata until they are written.
    let _lock = Disk::open(&meta.path).map_err(io::Error::other)?;
    change_locked(meta, change)
}

/// Like [`change_superblock`], for metadata that the caller has locked.
///
/// # Errors
/// If they are no metadata of this version, or cannot be read or written.
pub(crate) fn change_locked(
    meta: &MetaPlace,
    change: impl FnOnce(&mut Superblock),
) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(&meta.path)?;
    let file = MetaArea::new(file, meta.origin);
    // What is read may only be in the disk's cache, if a process was killed before it flushed. A power cut could tear
    // it together with the copy that is written here.
    file.sync_all()?;
    let [first, second] = superblock_copies(&file)?;
    let (found, copy) = choose_conservatively(&first, &second).map_err(io::Error::other)?;
    let mut wanted = found.clone();
    change(&mut wanted);
    if wanted == found {
        return Ok(());
    }
    // An unreadable copy may have been the newer one, so an attach would mark every block dirty. This write replaces
    // that copy and hides the damage, so it records the need for a full resync instead.
    wanted.full_sync_needed |= [first, second].contains(&unreadable_page());
    let page = SuperblockWriter::new(found, copy).next_write(|superblock| *superblock = wanted);
    file.write_all_at(&page.bytes, page.offset.0)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use replicator::meta::MetaOptions;
    use replicator::meta::layout::SUPERBLOCK_OFFSETS;
    use replicator::meta::{NewReplica, ReplicaState};
    use replicator::types::{BlockCount, NodeId, ReplicaId, ResourceId, ViewNumber, VolumeId};

    use super::*;
    use test_common::TestDir;
    use twinblk_host::disk_owner::superblock_in;

    /// Story: after a power cut one superblock copy cannot be read, and libvirt has started a guest on the disk itself.
    #[test]
    fn what_a_guest_wrote_is_recorded_even_if_one_copy_cannot_be_read() {
        let whole = Superblock {
            state: ReplicaState::InSync {
                since: ViewNumber(1),
            },
            only_copy_in: Some(ViewNumber(1)),
            boot_id: 7,
            ..Superblock::blank(NewReplica {
                resource: ResourceId(7),
                volume: VolumeId(0),
                node: NodeId::A,
                replica: ReplicaId(9),
                size: BlockCount(64),
                options: MetaOptions::with_slots(0),
                zero_proven: false,
            })
        };
        for (lost, other) in [(0, 1), (1, 0)] {
            let directory = TestDir::new("unattached");
            let meta = directory.join("meta");
            let file = File::create(&meta).unwrap();
            let meta = MetaPlace::external(meta);
            file.set_len(1 << 20).unwrap();
            let place = |nr: usize| SUPERBLOCK_OFFSETS[nr].0;
            file.write_all_at(&unreadable_page(), place(lost)).unwrap();
            file.write_all_at(&whole.encode(), place(other)).unwrap();
            change_superblock(&meta, |_| {}).unwrap();
            assert_eq!(superblock_in(&meta).as_ref(), Some(&whole), "no change");
            change_superblock(&meta, |it| it.state = ReplicaState::Outdated).unwrap();
            let written = superblock_in(&meta).unwrap();
            assert_eq!(written.state, ReplicaState::Outdated);
            // All that the lost copy may have said is still assumed.
            assert!(written.full_sync_needed && written.open);
            assert_eq!((written.boot_id, written.only_copy_in), (0, None));
        }
    }
}
