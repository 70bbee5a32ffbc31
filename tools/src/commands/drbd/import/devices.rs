//! For `import-drbd`: reads the size of each DRBD device from DRBD's on-disk metadata, if its backing disk is on this
//! machine. Changes nothing.
//!
//! The imported volume must have exactly that size, since DRBD's internal metadata follow the data on the same disk and
//! must not become visible to the guest. This file also finds out which disks are LVM logical volumes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use replicator::types::ByteLen;
use twinblk_host::lvm;
use twinblk_host::overlay::open_image;

use super::translate::{Size, Sizes};
use crate::drbd::metadata::{DataState, SUPERBLOCK_LEN, Superblock, decode, internal_superblock};
use crate::drbd::model::{Drbd, MetaDisk, Volume};

/// The sizes of the DRBD devices on `node`, which must be this machine: the paths of another host would name other
/// disks here.
pub(super) fn sizes(drbd: &Drbd, node: &str) -> Sizes {
    let mut sizes = Sizes::new();
    for resource in &drbd.resources {
        let here = resource
            .host_index(node)
            .map(|index| &resource.hosts[index]);
        for (number, volume) in here.iter().flat_map(|host| &host.volumes) {
            if let Some(size) = size(volume) {
                sizes.insert((resource.name.text.clone(), *number), size);
            }
        }
    }
    sizes
}

/// The disks below /dev/mapper that are logical volumes here. The name alone may as well be that of an encrypted or
/// multipath device, but only LVM also creates /dev/GROUP/NAME.
pub(super) fn mapped_volumes(drbd: &Drbd) -> BTreeSet<String> {
    let number = |path: &str| fs::metadata(path).ok().map(|found| found.rdev());
    let is_volume = |disk: &&String| {
        let link =
            lvm::split_path(disk).and_then(|(group, name)| number(&format!("/dev/{group}/{name}")));
        disk.starts_with("/dev/mapper/") && link.is_some() && link == number(disk)
    };
    let hosts = drbd.resources.iter().flat_map(|resource| &resource.hosts);
    let disks = hosts.flat_map(|host| host.volumes.values().map(|volume| &volume.disk));
    disks.filter(is_volume).cloned().collect()
}

/// The size of the volume's DRBD device; `None` if its disk cannot be opened here, or its metadata are on a shared
/// device.
fn size(volume: &Volume) -> Option<Size> {
    let (disk, len) = open(&volume.disk)?;
    match &volume.meta {
        MetaDisk::Internal => {
            let found = internal_superblock(len).and_then(|at| superblock(&disk, at));
            let found = found.and_then(|found| found.device(len).map(|size| (found, size)));
            // `NoMetadata` makes the import refuse the resource. The disk may have been enlarged, and DRBD's metadata
            // are then still at its former end, where a guest would overwrite them.
            Some(found.map_or(Size::NoMetadata, |(found, size)| known(&found, size)))
        }
        // The volume's place on a shared metadata device is not computed, so its size stays unknown.
        MetaDisk::Indexed(_) => None,
        MetaDisk::External(device) => {
            let found = open(device).and_then(|(meta, _)| superblock(&meta, 0));
            // With external metadata the device has the size that DRBD's nodes last agreed on, or else that of the
            // disk.
            let agreed = found.and_then(|found| found.agreed);
            let size = agreed.unwrap_or(len).min(len);
            Some(found.map_or(Size::Metadata(size.0), |found| known(&found, size)))
        }
    }
}

/// Classifies `size` by whether the metadata also say that both nodes hold the same data. DRBD may still run and be
/// Primary here, so `create-md` checks that again.
fn known(found: &Superblock, size: ByteLen) -> Size {
    match found.state == DataState::UpToDate && !found.out_of_sync {
        true => Size::InSync(size.0),
        false => Size::Metadata(size.0),
    }
}

fn open(path: &str) -> Option<(File, ByteLen)> {
    let mut file = open_image(Path::new(path))?;
    let len = file.seek(SeekFrom::End(0)).ok().filter(|len| *len > 0)?;
    Some((file, ByteLen(len)))
}

fn superblock(file: &File, at: u64) -> Option<Superblock> {
    let mut page = [0; SUPERBLOCK_LEN];
    file.read_exact_at(&mut page, at).ok()?;
    decode(&page)
}
