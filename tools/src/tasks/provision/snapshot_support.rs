//! Warns if new disks are about to be made on storage that cannot take snapshots, and suggests a better `--pool`.
//!
//! A snapshot is a thin snapshot, a reflink of an image file, or a thick LVM snapshot, which needs free space in its
//! volume group.

use std::path::Path;

use twinblk_api::text::quoted;
use twinblk_host::files::{free_bytes, try_reflink};
use twinblk_host::lvm;
use twinblk_host::mounts::{self, MountEntry};

use super::space::Space;

/// The warning for new disks of `bytes` in `space` on this `node`; `None` if they can have snapshots.
pub(super) fn warning(node: &str, space: &Space, bytes: u64) -> Option<String> {
    let (place, why) = match space {
        Space::Directory(path) if try_reflink(path).is_err() => (
            path.display().to_string(),
            "its filesystem makes no reflinks",
        ),
        Space::Group(group) if !has_snapshot_room(group, bytes) => {
            (group.clone(), "too little of it stays free")
        }
        _ => return None,
    };
    let better = match better_place(bytes) {
        Some(pool) => format!("{pool} can: --pool {}", quoted(&format!("{node}:{pool}"))),
        None => "an LVM thin pool (--pool VG/POOL), XFS or Btrfs can, but this host has none with enough room".to_owned(),
    };
    Some(format!(
        "{place} cannot take snapshots, so there is no rollback, and only the Primary can back it up: {why}; {better}"
    ))
}

/// By default a thick snapshot gets a fifth of its origin's size.
fn has_snapshot_room(group: &str, bytes: u64) -> bool {
    lvm::check_room(group, &[bytes, bytes / 5]).is_ok()
}

/// A value for `--pool`. Thick volumes come last, since their snapshots slow writes down.
fn better_place(bytes: u64) -> Option<String> {
    let mut pools = lvm::thin_pools().into_iter();
    let thin = pools.find(|pool| pool.free_in_thin_pool().is_ok_and(|free| free >= bytes));
    let directory = || {
        let table = mounts::read().ok()?;
        let is_fit = |path: &Path| {
            free_bytes(path).is_ok_and(|free| free >= bytes) && try_reflink(path).is_ok()
        };
        directories_in(&table).find(|path| is_fit(path.as_ref()))
    };
    let group = || {
        let mut groups = lvm::groups().ok()?.into_iter();
        groups.find(|group| has_snapshot_room(group, bytes))
    };
    let thin = thin.map(|pool| pool.to_string());
    thin.or_else(directory).or_else(group)
}

/// A directory for images on each filesystem of a mount table that may make reflinks.
fn directories_in(table: &[MountEntry]) -> impl Iterator<Item = String> {
    let candidates = table.iter().filter(|mount| {
        matches!(mount.fs_type.as_str(), "xfs" | "btrfs") && !mount.mount_point.starts_with("/boot")
    });
    // The configuration can name only a path that is UTF-8.
    candidates.filter_map(|mount| match mount.mount_point.to_str()? {
        "/" => Some("/srv/images".to_owned()),
        path => Some(path.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_filesystems_for_data_are_probed() {
        let table = mounts::parse(
            b"1 1 0:30 / / rw - btrfs /dev/sda2 rw\n\
              2 1 8:1 / /boot rw - xfs /dev/sda1 rw\n\
              3 1 0:50 / /mnt/x rw - nfs4 nas:/x rw\n\
              4 1 8:16 / /mnt/fast\\040disk rw - xfs /dev/sdb rw\n\
              5 1 8:32 / /mnt/caf\xe9 rw - xfs /dev/sdc rw\n",
        );
        assert_eq!(
            Vec::from_iter(directories_in(&table)),
            ["/srv/images", "/mnt/fast disk"]
        );
    }
}
