//! Refuses a disk that belongs to something else, before it is offered to the engine, which would have the peer's
//! data copied over it (docs/dev/design.md#disk-ownership).
//!
//! A disk is looked up in the metadata of other resources only if its identity is not the one that this replica has
//! recorded. So a disk that hangs or is damaged elsewhere does not hold up resources whose disks are the same as
//! before.
//!
//! This file also records in the superblock (`own`) when the disks were written to while the replica was closed, so
//! that it counts as outdated or is compared in full. It all runs on the thread that opens the devices.
//!
//! | term | meaning |
//! |---|---|
//! | engine | the replication state machine of the resource |
//! | identity | what the system says a device is, such as its WWID or LVM UUID |
//! | samples | checksums of some data blocks, kept in the metadata, by which a disk is recognised |
//! | stamp | a disk's times or write counter at the last orderly close |
//! | row, place | all volumes of the resource as one address space; the position of one volume in it |
//! | view | the voters' decision on who is Primary, and which replicas are in sync |

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use replicator::engine::KnownReplicas;
use replicator::io::disk::disk_error;
use replicator::io::{BufferPool, Disk, OpenError, clock};
use replicator::meta::evidence::{DiskTrust, Evidence};
use replicator::meta::layout::{BITMAP_OFFSET, SUPERBLOCK_OFFSETS};
use replicator::meta::recovery::is_one_copy_lost;
use replicator::meta::superblock::unreadable_page;
use replicator::meta::{
    PAGE_LEN, ReplicaState, Superblock, note_changed_content, probe, require_comparison,
};
use replicator::types::{
    BlockCount, ByteLen, DeviceIdentity, DiskError, NodeId, ResourceId, VolumeRow,
};

use super::activity::change_since_crash;
use super::open::Devices;
use super::outside_writes::first_written_place;
use super::stamp::{Change, StampFile};
use crate::offline_metadata::{change_locked, change_superblock};
use twinblk_host::config::MetaPlace;
use twinblk_host::disk_evidence::{self, OfferedDisk};
use twinblk_host::disk_identity::{self, Identified, path_of};
use twinblk_host::disk_owner::{
    Content, Neighbour, content_of, is_blank, is_still_zero, owner_among,
};
use twinblk_host::disk_users;

/// What is known about an attach before its devices are opened.
pub(super) struct Expected {
    pub(super) node: NodeId,
    pub(super) resource: ResourceId,
    /// The configured paths of the data disks.
    pub(super) paths: Vec<PathBuf>,
    /// The configured place of the metadata.
    pub(super) meta_place: MetaPlace,
    /// The resource's NBD socket, beside which the records of the run directory lie.
    pub(super) socket: PathBuf,
    /// The other resources of this node, whose disks may appear under this resource's paths if device names have
    /// changed.
    pub(super) neighbours: Vec<Neighbour>,
    /// What this node remembers about the replica on its root disk, apart from the replica's own metadata.
    pub(super) known: KnownReplicas,
    /// The newest committed view lists no other replica as in sync. `known.only_copy` says the same of the newest view
    /// that this node has accepted, which may not be committed.
    pub(super) alone: bool,
    /// The newest view names the peer as Primary.
    pub(super) was_secondary: bool,
    pub(super) row: VolumeRow,
    pub(super) stamp: StampFile,
}

impl Expected {
    /// Checks opened devices. `found`: identities of the disks according to the system. Returns the superblock; `None`
    /// if the engine will refuse the metadata, and say why.
    pub(super) fn check(
        &self,
        (disks, meta): &Devices,
        found: &[DeviceIdentity],
    ) -> Result<Option<Superblock>, OpenError> {
        let Some(own) = own_superblock(&self.meta_place.path, meta)? else {
            return Ok(None);
        };
        let offered = self.paths.iter().zip(disks).zip(found);
        for (place, ((path, disk), found)) in self.row.disk_places().zip(offered) {
            let known = own.devices.get(place);
            if known != Some(found) {
                self.check_not_neighbours_disk(path, disk, found)?;
            }
        }
        Ok(Some(own))
    }

    /// Compares the disks with the recorded samples. A disk that is not the replica's is refused here if a resync would
    /// overwrite somebody's data on it; the engine deals with the others. `change`: what their stamp has shown.
    pub(super) fn examine(
        &self,
        (disks, meta): &Devices,
        identified: &Identified,
        change: Change,
    ) -> Result<Option<Evidence>, OpenError> {
        // Read again, since outside writes may just have been recorded.
        let Some(mut own) = own_superblock(&self.meta_place.path, meta)? else {
            return Ok(None);
        };
        // LVM is merging a snapshot into the volume, so the metadata no longer describe its content.
        if identified.reverting {
            own.forget_content();
        }
        let recorded = disk_evidence::recorded(&own, &opened_place(meta));
        let mut evidence = recorded.clone();
        let is_same_boot = clock::boot_id().is_ok_and(|boot| boot == own.boot_id);
        let mut ambiguous = None;
        let offered = self.paths.iter().zip(disks).zip(&identified.devices);
        for (place, ((path, disk), found)) in self.row.disk_places().zip(offered) {
            let offered = OfferedDisk::new(path, path_of(disk.file()), found.clone());
            let verdict = evidence.examine(&own, &self.row, place, &offered);
            let needed = self.row.mapped_blocks(place, own.size).bytes();
            if verdict == DiskTrust::Unreadable && disk.len() >= needed {
                // The error may pass, so this attach is repeated.
                let (path, errno) = (path.clone(), Errno::EIO);
                return Err(OpenError::Os { path, errno });
            }
            let others = self.paths.iter().filter(|other| *other != path);
            let others = others.chain(self.neighbours.iter().flat_map(|other| &other.disks));
            let rivals = others.filter_map(|other| offered.in_place_of(other));
            // The samples match, but the disk could be a clone: it has no identity, and is plugged in elsewhere or has
            // a rival that matches as well.
            if verdict == DiskTrust::Trusted
                && self.would_be_overwritten(&own, place)
                && recorded.is_ambiguous((&own, &self.row, place), &offered, rivals, is_same_boot)
            {
                ambiguous = Some(path);
            }
            // `Related` means that only some samples match. That is expected of the replica's own disk if the stamp
            // shows a change.
            let is_explained = verdict == DiskTrust::Related && change != Change::NotSeen;
            if verdict != DiskTrust::Trusted
                && !is_explained
                && self.would_be_overwritten(&own, place)
            {
                let known = own.devices.get(place).cloned().unwrap_or_default();
                check_empty(
                    path,
                    (&path_of(disk.file()), disk.len()),
                    (&known, found),
                    verdict,
                )?;
            }
        }
        if let Some(disk) = ambiguous.map(|path| path.display()) {
            tracing::warn!(
                "{disk} has no identity, and may be a clone of the replica's disk, so all of it is compared with the peer's"
            );
            self.record_full_comparison(meta)?;
        }
        Ok(Some(evidence))
    }

    /// Whether this replica may be the only up-to-date one, by the newest accepted view or by the newest committed one.
    fn is_only_copy(&self) -> bool {
        self.known.only_copy || self.alone
    }

    /// Whether both this node's own record and the newest view count on no other replica.
    fn is_surely_only_copy(&self) -> bool {
        self.known.only_copy && self.alone
    }

    /// Records that every block must be compared with the peer's. A Primary with this flag waits for its peer before it
    /// serves. A Secondary is also marked outdated, or it could be promoted and overwrite the better copy.
    fn record_full_comparison(&self, meta: &Disk) -> Result<(), OpenError> {
        match self.was_secondary && !self.is_only_copy() {
            true => self.record(meta, note_changed_content),
            false => self.record(meta, require_comparison),
        }
    }

    /// What has happened to the disks since the replica with the superblock `own` was last used; `None` if nothing
    /// could tell.
    pub(super) fn change(&self, own: &Superblock, disks: &[Disk]) -> Option<Change> {
        let joined = self.joined_disk_count(own);
        let used = || self.row.disk_ids().take(joined).zip(disks);
        let is_known = |disk: &&Disk| own.devices.contains(&disk_identity::of(disk.file()));
        let after_crash =
            || change_since_crash(&self.socket, used().map(|(_, disk)| disk).filter(is_known));
        // A superblock that is still marked open means a crash, which leaves no stamp.
        self.stamp
            .change(own, used())
            .or_else(|| own.open.then(after_crash)?)
    }

    /// Records the [`Self::change`] of the disks, and returns it if it matters.
    pub(super) fn note_change(&self, meta: &Disk, change: Change) -> Result<Change, OpenError> {
        // A new replica has checks of its own, and one that has failed or was restored is no base for a resync.
        let is_concerned = |own: &Superblock| {
            !own.is_new() && own.state != ReplicaState::Failed && !self.is_restored_from_backup(own)
        };
        if !own_superblock(&self.meta_place.path, meta)?.is_some_and(|own| is_concerned(&own)) {
            return Ok(Change::NotSeen);
        }
        let disk = super::open::first_of(&self.paths);
        let disk = disk.display();
        match change {
            Change::NotSeen => {}
            // The guest may have run on the Primary's disk in an emergency, so an operator chooses the copy.
            Change::Written if !self.is_only_copy() => {
                tracing::warn!(
                    "somebody wrote to the replica on {disk} while it was down, so it is outdated"
                );
                match self.was_secondary {
                    true => self.record(meta, note_changed_content)?,
                    false => self.record(meta, |own| own.note_outside_writes(false))?,
                }
            }
            Change::Written | Change::Touched => {
                tracing::warn!(
                    "the replica on {disk} may have changed while it was down, so all of it is compared with the peer's"
                );
                self.record_full_comparison(meta)?;
            }
        }
        Ok(change)
    }

    /// Protects an image that was copied to a new replica after `create-md`, as `create-md` does with data that it
    /// finds. Otherwise the peer could become the first Primary while this node is unreachable, and a resync would
    /// later overwrite the image.
    pub(super) fn protect_if_prefilled(
        &self,
        own: &Superblock,
        (disks, meta): &Devices,
    ) -> Result<(), OpenError> {
        let was_empty = own.state == ReplicaState::Blank && own.zero_proven;
        let has_data =
            |disk: &Disk| matches!(is_blank(&path_of(disk.file()), disk.len()), Ok(false));
        // Only a new replica that `create-md` found to be all zeroes, and that now holds data, needs protection,
        // unless it is marked as one that may be overwritten.
        if !was_empty || own.is_expendable() || !disks.iter().any(has_data) {
            return Ok(());
        }
        self.record(meta, |own| own.note_outside_writes(false))
    }

    /// Records that a guest or a loop device has a disk of this replica, if that is why the configured disks cannot
    /// be opened. Otherwise the replica would count as whole afterwards, and nothing would say what was written.
    pub(super) fn note_writer(&self, why: &OpenError) {
        let OpenError::WrittenTo { path, by } = why else {
            return;
        };
        let note = |own: &mut Superblock| {
            if self.is_written_to(own, &self.paths, path) {
                own.note_outside_writes(self.is_surely_only_copy());
            }
        };
        if let Err(error) = change_superblock(&self.meta_place, note) {
            let disk = path.display();
            tracing::error!(%error, "{by} writes to {disk}, and that cannot be recorded");
        }
    }

    /// Records that others wrote to the disks since the replica with the superblock `own` ended, if the kernel has
    /// counted such writes. The devices are locked.
    pub(super) fn record_counted_writes(
        &self,
        own: &Superblock,
        (disks, meta): &Devices,
    ) -> Result<(), OpenError> {
        let joined = self.joined_disk_count(own).min(disks.len());
        let written = first_written_place(&self.socket, own, &disks[..joined]);
        let Some(disk) = written.and_then(|nr| self.paths.get(nr)) else {
            return Ok(());
        };
        let disk = disk.display();
        tracing::warn!("somebody wrote to {disk} while its resource was down");
        self.record(meta, |own| {
            own.note_outside_writes(self.is_surely_only_copy())
        })
    }

    /// Whether a guest has a disk open that holds data of this replica. `found` is the configured path that the guest
    /// has open. That path may lead to another disk, because a restart exchanged two names, or to that of a volume that
    /// waits to join.
    fn is_written_to(&self, own: &Superblock, disks: &[PathBuf], found: &Path) -> bool {
        // The superblock's resource id depends on the row, which may have gained volumes since it was written.
        let mut rows = own.row.iter().cloned().chain(self.row.beginnings());
        let is_own =
            own.node == self.node && rows.any(|row| row.identity(self.resource) == own.resource);
        let is_in_place = |place: usize, disk: &Path| {
            let known = own.devices.get(place);
            known.is_none_or(|known| !disk_identity::at(disk).is_other_than(known))
        };
        let joined = self
            .row
            .disk_places()
            .take_while(|it| *it < self.joined(own))
            .zip(disks);
        let joined = joined.filter(|(place, disk)| is_in_place(*place, disk));
        let joined: Vec<_> = joined.map(|(_, disk)| disk.clone()).collect();
        // A guest may have several disks, and only one of them was reported.
        is_own
            && (joined.iter().any(|it| it == found) || disk_users::guest_or_loop(&joined).is_some())
    }

    /// Number of volumes that are part of the resource; those behind them wait to join, and hold no data yet.
    fn joined(&self, own: &Superblock) -> usize {
        let reaches = self.known.blocks.map_or(own.size, BlockCount);
        self.row.up_to(reaches).count()
    }

    /// Number of the disks of those volumes.
    fn joined_disk_count(&self, own: &Superblock) -> usize {
        let places = self.row.disk_places();
        places.filter(|place| *place < self.joined(own)).count()
    }

    /// Applies `change` to the superblock on the open metadata device.
    fn record(&self, meta: &Disk, change: impl FnOnce(&mut Superblock)) -> Result<(), OpenError> {
        change_locked(&opened_place(meta), change).map_err(os_error(&self.meta_place.path))
    }

    /// Refuses a disk that belongs to another resource of this node.
    fn check_not_neighbours_disk(
        &self,
        path: &Path,
        disk: &Disk,
        found: &DeviceIdentity,
    ) -> Result<(), OpenError> {
        match owner_among(&self.neighbours, &path_of(disk.file()), found) {
            None => Ok(()),
            Some(owner) => Err(OpenError::OfOther {
                path: path.to_path_buf(),
                owner: owner.to_owned(),
            }),
        }
    }

    /// Whether the engine would accept another disk at `place` and have everything copied to it. For a new replica and
    /// for the only up-to-date copy, the engine refuses such a disk itself, with a more specific error. A volume that
    /// is still being added gets no data yet.
    fn would_be_overwritten(&self, own: &Superblock, place: usize) -> bool {
        place < self.joined(own)
            && own.state != ReplicaState::Blank
            && !self.known.only_copy
            && !self.is_restored_from_backup(own)
    }

    /// Whether the metadata are older than what this node remembers: they were restored from a backup, and their
    /// disk with them.
    fn is_restored_from_backup(&self, own: &Superblock) -> bool {
        self.known.last == Some(own.replica) && own.sequence < self.known.written
    }
}

/// The superblock that the engine will find in these metadata; `None` if it will refuse them, and say why. An I/O error
/// is returned: it may have passed when the engine reads, and then nobody would have checked the disks.
pub(super) fn own_superblock(path: &Path, meta: &Disk) -> Result<Option<Superblock>, OpenError> {
    let unreadable = os_error(path);
    if meta.len().0 < BITMAP_OFFSET.0 {
        return Ok(None);
    }
    // Past the page cache: the kernel would read a bad sector twice to fill it.
    let file = meta.file().as_fd().try_clone_to_owned().map(File::from);
    let mut buffer = BufferPool::new().take(PAGE_LEN);
    let copies = file.and_then(|file| {
        copies_by(|copy, at| {
            file.read_exact_at(buffer.as_mut(), meta.origin().0 + at)?;
            copy.copy_from_slice(buffer.as_ref());
            Ok(())
        })
    });
    let [first, second] = copies.map_err(unreadable)?;
    match probe(&first, &second) {
        Ok(mut own) => {
            // As in the engine: the disk may have lost the newer copy, with the last write.
            own.sequence += u64::from(is_one_copy_lost(&first, &second));
            Ok(Some(own))
        }
        Err(_) if [first, second].contains(&unreadable_page()) => {
            Err(unreadable(Errno::EIO.into()))
        }
        Err(_) => Ok(None),
    }
}

/// Reads both superblock copies. One that the disk cannot read counts as damaged, as in the engine.
///
/// It is not tried a second time: a hard disk tries by itself, for seconds, and an attach must end within ten.
fn copies_by(
    mut read: impl FnMut(&mut [u8; PAGE_LEN], u64) -> io::Result<()>,
) -> io::Result<[[u8; PAGE_LEN]; 2]> {
    let mut copies = [[0; PAGE_LEN]; 2];
    for (copy, offset) in copies.iter_mut().zip(SUPERBLOCK_OFFSETS) {
        match read(copy, offset.0) {
            Err(error) if disk_error(errno_of(&error)) == DiskError::Io => {
                *copy = unreadable_page();
            }
            done => done?,
        }
    }
    Ok(copies)
}

fn os_error(path: &Path) -> impl Fn(io::Error) -> OpenError + Copy {
    move |error| OpenError::Os {
        path: path.to_path_buf(),
        errno: errno_of(&error),
    }
}

fn errno_of(error: &io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

/// Whether the `disks` of a new replica were written to, with an image for example, after `create-md` had found only
/// zeroes. Otherwise the zeroes of the other node would count as equal, and nothing would be copied.
pub(super) fn is_filled(own: &Superblock, disks: &[Disk]) -> bool {
    let is_proven = own.state == ReplicaState::Blank && own.zero_proven;
    let is_zero = |disk: &Disk| is_still_zero(&path_of(disk.file()), disk.len()) == Some(true);
    is_proven && !disks.iter().all(is_zero)
}

/// Refuses a disk that a resync would overwrite although it holds data. Data without a known signature are accepted if
/// some samples match (`Related`), since the disk is then a copy of the replica's.
fn check_empty(
    path: &Path,
    (opened, len): (&Path, ByteLen),
    (expected, found): (&DeviceIdentity, &DeviceIdentity),
    verdict: DiskTrust,
) -> Result<(), OpenError> {
    let failed = os_error(path);
    let content = match content_of(opened).map_err(failed)? {
        Content::Known(content) => content,
        _ if verdict == DiskTrust::Related || is_blank(opened, len).map_err(failed)? => {
            return Ok(());
        }
        Content::Nothing | Content::Unknown => "data",
    };
    Err(OpenError::Exchanged {
        path: path.to_path_buf(),
        expected: expected.clone(),
        found: found.clone(),
        content,
    })
}

fn opened_place(meta: &Disk) -> MetaPlace {
    MetaPlace {
        path: path_of(meta.file()),
        origin: meta.origin(),
    }
}

#[cfg(test)]
mod tests {
    use replicator::meta::MetaOptions;
    use std::fs;

    use replicator::meta::NewReplica;
    use replicator::types::{DataGeneration, ReplicaId, ViewNumber, VolumeId};

    use super::*;
    use test_common::TestDir;

    /// A resource whose second volume waits to join.
    fn expected() -> Expected {
        let volumes = [0, 1].map(|id| (VolumeId(id), BlockCount(64)));
        Expected {
            node: NodeId::A,
            resource: ResourceId(7),
            paths: Vec::new(),
            meta_place: MetaPlace::external(PathBuf::new()),
            socket: PathBuf::new(),
            neighbours: Vec::new(),
            known: KnownReplicas {
                blocks: Some(64),
                ..KnownReplicas::default()
            },
            alone: false,
            was_secondary: false,
            row: VolumeRow::new(&volumes).unwrap(),
            stamp: StampFile::default(),
        }
    }

    /// The superblock of a replica in sync.
    fn replica_with(disk: DeviceIdentity) -> Superblock {
        Superblock {
            state: ReplicaState::InSync {
                since: ViewNumber(1),
            },
            data_generation: Some(DataGeneration(1)),
            devices: vec![disk],
            ..Superblock::blank(NewReplica {
                resource: ResourceId(7),
                volume: VolumeId(0),
                node: NodeId::A,
                replica: ReplicaId(9),
                size: BlockCount(64),
                options: MetaOptions::with_slots(0),
                zero_proven: false,
            })
        }
    }

    /// Story: after a power cut two names are exchanged, and in the metadata of both resources the newer superblock
    /// copy cannot be read any more. The disk must not be taken for an empty one.
    #[test]
    fn metadata_with_an_unreadable_copy_still_say_whose_a_disk_is() {
        let directory = TestDir::new("unreadable");
        let [disk, meta, other] = ["disk", "meta", "other"].map(|name| directory.join(name));
        let mut begin = vec![0; 1 << 20];
        begin[510..512].copy_from_slice(b"\x55\xaa");
        fs::write(&disk, begin).unwrap();
        let lv = |id: &str| DeviceIdentity::new("LV", id);
        for (path, own) in [(&meta, "web"), (&other, "mail")] {
            let file = File::create(path).unwrap();
            file.set_len(1 << 20).unwrap();
            let pages = [replica_with(lv(own)).encode(), unreadable_page()];
            for (page, offset) in pages.iter().zip(SUPERBLOCK_OFFSETS) {
                file.write_all_at(page, offset.0).unwrap();
            }
        }
        let mut expected = expected();
        expected.known.last = Some(ReplicaId(9));
        // The node remembers the copy that is lost.
        expected.known.written = 2;
        let devices = (vec![Disk::open(&disk).unwrap()], Disk::open(&meta).unwrap());
        (expected.paths, expected.meta_place) = (vec![disk], MetaPlace::external(meta));
        let check = |expected: &Expected, found| {
            let mut identified = Identified::default();
            identified.devices.push(lv(found));
            let refused = expected.check(&devices, &identified.devices).err();
            let examine = || expected.examine(&devices, &identified, Change::NotSeen);
            refused.or_else(|| examine().err())
        };
        assert_eq!(check(&expected, "web"), None);
        let refused = check(&expected, "mail");
        assert!(matches!(refused, Some(OpenError::Exchanged { .. })));
        expected.neighbours.push(Neighbour {
            name: "vm-mail".to_owned(),
            disks: Vec::new(),
            meta: MetaPlace::external(other),
        });
        let refused = check(&expected, "mail");
        assert!(matches!(refused, Some(OpenError::OfOther { .. })));
    }

    #[test]
    fn a_superblock_copy_that_the_disk_cannot_read_is_tried_once() {
        let places = SUPERBLOCK_OFFSETS.map(|it| it.0);
        for bad in places {
            let mut tried = Vec::new();
            let copies = copies_by(|copy, at| {
                tried.push(at);
                copy.fill(7);
                match at == bad {
                    // What the kernel calls a bad sector.
                    true => Err(Errno::ENODATA.into()),
                    false => Ok(()),
                }
            });
            let is_lost = copies.unwrap().map(|it| it == unreadable_page());
            assert_eq!(is_lost, places.map(|it| it == bad));
            assert_eq!(tried, places);
        }
        assert!(copies_by(|_, _| Err(Errno::ENXIO.into())).is_err());
    }

    /// Story: a restart exchanges two names, or the file names the disk of a guest for a volume that waits to join.
    /// The guest writes to its own disk, and the replica is as good as before.
    #[test]
    fn only_a_guest_that_has_the_disk_of_the_replica_makes_it_doubtful() {
        let directory = TestDir::new("noted");
        let disks = ["web", "waits", "mail"].map(|name| directory.join(name));
        for disk in &disks {
            fs::write(disk, [0; 4096]).unwrap();
        }
        let [web, waits, mail] = &disks;
        let expected = expected();
        let own = replica_with(disk_identity::at(web));
        let configured = |first: &PathBuf| [first.clone(), waits.clone()];
        assert!(expected.is_written_to(&own, &configured(web), web));
        assert!(!expected.is_written_to(&own, &configured(web), waits));
        // Not every filesystem lets its files be recognised.
        let is_exchanged = disk_identity::at(mail).is_other_than(&own.devices[0]);
        assert_eq!(
            expected.is_written_to(&own, &configured(mail), mail),
            !is_exchanged
        );
        for others in [
            Superblock {
                node: NodeId::B,
                ..own.clone()
            },
            Superblock {
                resource: ResourceId(8),
                ..own.clone()
            },
        ] {
            assert!(!expected.is_written_to(&others, &configured(web), web));
        }
    }

    #[test]
    fn unknown_never_permits_a_resync_over_an_exchanged_disk() {
        test_common::assert_unknown_never_permits(|[is_blank, is_copy]| {
            let directory = TestDir::new("exchanged");
            let disk = directory.join("disk");
            if let Some(is_blank) = is_blank {
                fs::write(&disk, [u8::from(!is_blank); 8192]).unwrap();
            }
            let verdict = match is_copy {
                Some(true) => DiskTrust::Related,
                Some(false) => DiskTrust::Foreign,
                None => DiskTrust::Unreadable,
            };
            let identity = &DeviceIdentity::default();
            check_empty(&disk, (&disk, ByteLen(8192)), (identity, identity), verdict).is_ok()
        });
    }
}
