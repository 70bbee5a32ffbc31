//! Opens a resource's devices and checks them, on a thread that may block.
//!
//! Before the replication engine gets the devices, [`Opening::open`] checks that no guest writes to them directly, that
//! they belong to this replica, and whether they have changed while it was closed. A *stamp* is the record of a disk's
//! times or write counter at the last orderly close. `own` is the replica's superblock. The *row* is all volumes of the
//! resource as one address space, in which each volume has a *place*.

use std::path::PathBuf;
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::stat::{Mode, fchmod, fstat};
use replicator::io::{Disk, DiskNumber, OpenError, qemu_lock};
use replicator::meta::evidence::Evidence;
use replicator::meta::{Layout, MetaOptions, Superblock};
use replicator::types::{BLOCK_LEN, BlockCount, ByteLen, NodeId, VolumeRow};

use super::outside_writes::may_be_written;
use super::owner_check::{Expected, is_filled};
use super::stamp::Change;
use crate::api::{AttachSetup, ResourceSetup};
use twinblk_host::config::MetaPlace;
use twinblk_host::disk_identity::Identified;
use twinblk_host::{disk_identity, disk_users};

/// The data device of each volume and the metadata area, open and locked.
pub(crate) type Devices = (Vec<Disk>, Disk);

/// Opens the data disks and the metadata area at these paths; may block.
pub(crate) type Opener =
    Arc<dyn Fn(&[PathBuf], &MetaPlace) -> Result<Devices, OpenError> + Send + Sync>;

/// The default [`Opener`]. Internal metadata are split off the first data disk.
pub(crate) fn open_devices(disks: &[PathBuf], meta: &MetaPlace) -> Result<Devices, OpenError> {
    let opened: Result<Vec<_>, _> = disks.iter().map(|disk| Disk::open(disk)).collect();
    let mut opened = opened?;
    let area = match opened.first_mut().filter(|_| meta.is_internal()) {
        Some(first) => first.split_off(meta.origin),
        None => Disk::open(&meta.path)?,
    };
    let paths = [disks, std::slice::from_ref(&meta.path)].concat();
    check_no_writer(&paths, opened.iter().chain([&area]))?;
    Ok((opened, area))
}

/// Refuses disks that a guest writes to directly, because its definition still names the disk and it was started with
/// its host, for example; or that this host may have mounted through a loop device. Such writes would be missing from
/// the dirty bitmap. The lock keeps out everything else.
fn check_no_writer<'d>(
    paths: &[PathBuf],
    disks: impl Iterator<Item = &'d Disk>,
) -> Result<(), OpenError> {
    // QEMU's lock also shows a process that is hidden in a container, or has another name.
    let by_lock = || {
        let mut all = paths.iter().zip(disks);
        let (path, _) = all.find(|(_, disk)| qemu_lock::has_other_writer(disk.file()))?;
        Some((path.clone(), "QEMU or one of its tools".to_owned()))
    };
    match disk_users::guest_or_loop(paths).or_else(by_lock) {
        Some((path, by)) => Err(OpenError::WrittenTo { path, by }),
        None => Ok(()),
    }
}

/// What the thread needs that opens the devices of an attach.
pub(super) struct Opening {
    opener: Opener,
    options: MetaOptions,
    expected: Expected,
}

impl Opening {
    pub(super) fn new(
        opener: Opener,
        node: NodeId,
        resource: &ResourceSetup,
        setup: &AttachSetup,
    ) -> Self {
        Self {
            opener,
            options: setup.options,
            expected: Expected {
                node,
                resource: resource.resource,
                paths: setup.disks.clone(),
                meta_place: setup.meta.clone(),
                socket: resource.nbd_socket.clone(),
                neighbours: setup.neighbours.clone(),
                known: setup.stored.known,
                alone: setup.stored.alone,
                was_secondary: setup.stored.was_secondary,
                row: resource.row.clone(),
                stamp: setup.stamp.clone(),
            },
        }
    }

    /// Opens the devices, checks that they belong to the resource, and records writes that bypassed twinblk. May block.
    ///
    /// Also returns the disks' identities, and the result of comparing them with the sample checksums in the metadata
    /// (`None` without a valid superblock).
    pub(super) fn open(&self) -> Result<(Devices, Identified, Option<Evidence>), OpenError> {
        let (expected, disks) = (&self.expected, &self.expected.paths);
        let mut devices = (self.opener)(disks, &expected.meta_place)
            .inspect_err(|error| expected.note_writer(error))?;
        let mut identified = disk_identity::of_all(devices.0.iter().map(Disk::file));
        let own = expected.check(&devices, &identified.devices)?;
        // Devices that are too short are closed on this thread.
        row_len(&expected.row, disks, &devices.0)?;
        // `detected_change` stays `None` if no stamp can tell whether the disks have changed.
        let (mut evidence, mut detected_change) = (None, None);
        if let Some(own) = &own {
            super::postponed_merge::check(own, disks)?;
            expected.record_counted_writes(own, &devices)?;
            expected.protect_if_prefilled(own, &devices)?;
            detected_change = expected.change(own, &devices.0);
            let change = detected_change.unwrap_or(Change::NotSeen);
            let change = expected.note_change(&devices.1, change)?;
            evidence = expected.examine(&devices, &identified, change)?;
            // From here on this attach changes the disks itself, and it may end before its first record.
            expected.stamp.remove().ok();
            devices.0.iter_mut().for_each(Disk::probe_unmapping);
            make_room(&mut devices.1, own, self.options.for_area_with(own.options));
            // Restrict only disks whose identity the metadata record: a mistyped path may lead to a file that other
            // users need.
            let disks = devices.0.iter().zip(&identified.devices);
            let known = disks.filter(|(_, identity)| own.devices.contains(identity));
            known.for_each(|(disk, _)| keep_private(disk));
            keep_private(&devices.1);
        }
        identified.devices = expected.row.by_place(identified.devices);
        // `filled` means that the content is not what the metadata imply: a new replica is no longer all zeroes,
        // the stamp shows a change, or writes to a failed replica cannot be ruled out.
        identified.filled = own.is_some_and(|own| {
            // The stamp of a file shows every write. That of a device does not.
            let is_file = |disk: &Disk| matches!(disk.number(), DiskNumber::File { .. });
            let is_proven = detected_change.is_some() && devices.0.iter().all(is_file);
            is_filled(&own, &devices.0)
                || detected_change > Some(Change::NotSeen)
                || !is_proven && may_be_written(&expected.socket, &own, &devices.0)
        });
        Ok((devices, identified, evidence))
    }
}

/// Removes the permissions of other users from an image or metadata file. Any user who can open the file can lock it
/// while the resource is down. That would block every attach, since a lock may mean that writes of a dead process are
/// still in flight (R14).
fn keep_private(disk: &Disk) {
    let (DiskNumber::File { .. }, Ok(found)) = (disk.number(), fstat(disk.file())) else {
        return;
    };
    let mode = Mode::from_bits_truncate(found.st_mode);
    if mode.intersects(Mode::S_IRWXO) {
        let path = std::fs::read_link(disk_identity::path_of(disk.file())).unwrap_or_default();
        match fchmod(disk.file(), mode.difference(Mode::S_IRWXO)) {
            Ok(()) => tracing::info!("other users can no longer open {}", path.display()),
            Err(error) => tracing::warn!(%error, "other users can open {}", path.display()),
        }
    }
}

/// Extends a metadata file if the configured `options`, such as block checksums, need more room than the recorded ones.
/// If that fails, the engine reports that it has no room.
fn make_room(meta: &mut Disk, own: &Superblock, options: MetaOptions) {
    let layout = Layout::for_volume(own.size, options).filter(|_| options != own.options);
    if let Some(Err(error)) = layout.map(|it| meta.grow_to(it.total())) {
        tracing::warn!(%error, "a metadata file cannot be extended");
    }
}

/// The path that errors about all devices of a resource name.
pub(super) fn first_of(disks: &[PathBuf]) -> PathBuf {
    disks.first().cloned().unwrap_or_default()
}

/// Usable length of the row of volumes on these devices. A volume consists of one or more *segments*, ranges of the
/// row. Only the row's last segment has no fixed size, and extends to the end of its device. A device that is too short
/// for its volume's other segments is an error.
pub(super) fn row_len(
    row: &VolumeRow,
    paths: &[PathBuf],
    disks: &[Disk],
) -> Result<ByteLen, OpenError> {
    if disks.len() != row.disk_places().count() {
        // A bug, but no reason to end all resources.
        let (path, errno) = (first_of(paths), Errno::EINVAL);
        return Err(OpenError::Os { path, errno });
    }
    let mut growing = BlockCount(0);
    for (place, (disk, path)) in row.disk_places().zip(disks.iter().zip(paths)) {
        let own = BlockCount::whole_blocks_in(disk.len());
        let needed = row.mapped_blocks(place, BlockCount(row.last_start().0));
        if own < needed {
            return Err(OpenError::TooShort {
                path: path.clone(),
                len: disk.len(),
                needed: needed.bytes(),
            });
        }
        // The volume that owns the last segment is the one whose device determines where the row ends.
        if row.growing() == Some(place) {
            growing = own;
        }
    }
    Ok(row.end_with_growing_size(growing).bytes())
}

pub(super) fn whole_blocks(device: ByteLen) -> ByteLen {
    ByteLen(device.0 - device.0 % BLOCK_LEN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usable_length_is_whole_blocks() {
        let usable = |device| whole_blocks(ByteLen(device)).0;
        assert_eq!(
            (usable(10_000), usable(8192), usable(4095)),
            (8192, 8192, 0)
        );
    }
}
