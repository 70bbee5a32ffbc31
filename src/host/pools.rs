//! Finds the pools that hold disks, and reads their free and promised space. Everything here may block.
//!
//! A file is in the pool of its filesystem, and a thick volume in that of its volume group. A thin pool is found
//! through any layers above it, such as LUKS or a filesystem. Other devices are in no pool.
//!
//! A pool's *promised* space is what its sparse files or thin volumes would still take if every block were written. The
//! file also detects pools that would lose a replica: those in memory, and directories whose filesystem is not mounted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;
use twinblk_api::{PoolKind, PoolStatus};

use crate::lvm::{self, Volume};
use crate::{disk_cache, mounts};

/// The pools of `disks`. A filesystem is listed for each directory, with the promises of the disks there. A disk that
/// does not exist is in no pool.
pub fn read(disks: &[PathBuf]) -> Vec<PoolStatus> {
    let mut directories = BTreeMap::<PathBuf, Vec<PathBuf>>::new();
    let (mut pools, mut groups, mut thin_pools) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    let parent = |disk: &Path| disk.parent().unwrap_or(disk).to_owned();
    for disk in disks {
        match fs::canonicalize(disk).and_then(|path| Ok((path.metadata()?.is_file(), path))) {
            Ok((true, file)) => directories.entry(parent(&file)).or_default().push(file),
            Ok((false, device)) => match lvm::space::thin_pools_below(&device) {
                below if below.is_empty() => {
                    groups.extend(Volume::behind(&device).map(|volume| volume.group))
                }
                below => thin_pools.extend(below),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => pools.push(unreadable(&parent(disk), &error)),
        }
    }
    for (directory, files) in directories {
        pools.push(filesystem(&directory, &files));
        // An ordinary user or a container may keep files above a thin pool, but cannot ask LVM.
        if File::open("/dev/mapper/control").is_ok() {
            thin_pools.extend(lvm::space::thin_pools_below(&directory));
        }
    }
    pools.extend(groups.iter().map(|group| lvm::space::of_group(group)));
    pools.extend(thin_pools.iter().map(lvm::space::of_thin_pool));
    pools
}

/// The filesystem of `directory`, with the promises of those `disks` that are files on it. Like `df`, it leaves out
/// the blocks that are reserved for root.
pub fn filesystem(directory: &Path, disks: &[PathBuf]) -> PoolStatus {
    let read = || -> io::Result<PoolStatus> {
        let (stats, device) = (statvfs(directory)?, directory.metadata()?.dev());
        let bytes = |blocks: u64| blocks.saturating_mul(stats.fragment_size());
        let used = stats.blocks().saturating_sub(stats.blocks_free());
        let shared = with_snapshots(directory)?;
        let promised = disks.iter().filter_map(|disk| {
            let file = disk.metadata().ok().filter(|file| file.dev() == device)?;
            // Blocks that a snapshot shares need new space when they are overwritten.
            let owned = if shared.contains(disk) {
                0
            } else {
                file.blocks()
            };
            Some(file.len().saturating_sub(owned.saturating_mul(512)))
        });
        Ok(PoolStatus {
            size_bytes: Some(bytes(used.saturating_add(stats.blocks_available()))),
            free_bytes: Some(bytes(stats.blocks_available())),
            promised_bytes: Some(promised.fold(0, u64::saturating_add)),
            ..PoolStatus::new(
                mount_point(directory).to_string_lossy(),
                PoolKind::Filesystem,
            )
        })
    };
    read().unwrap_or_else(|error| unreadable(directory, &error))
}

fn unreadable(directory: &Path, error: &io::Error) -> PoolStatus {
    PoolStatus::unknown(directory.to_string_lossy(), PoolKind::Filesystem, error)
}

/// The files in `directory` that have a reflink snapshot beside them, named `FILE.snap.NAME`.
fn with_snapshots(directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let origins = fs::read_dir(directory)?.flatten().filter_map(|entry| {
        Some(directory.join(entry.file_name().to_str()?.split_once(".snap.")?.0))
    });
    Ok(origins.collect())
}

/// Where the filesystem of `directory` is mounted. A mount of all of it is preferred, so that bind mounts share a name.
fn mount_point(directory: &Path) -> PathBuf {
    let Some(own) = mounts::holding(directory) else {
        return directory.to_owned();
    };
    let mut table = mounts::read().into_iter().flatten();
    let whole = table
        .find(|mount| mount.device == own.device && mount.root.as_deref() == Some(Path::new("/")));
    whole.unwrap_or(own).mount_point
}

/// Whether a reboot erases `directory`.
pub fn is_directory_in_memory(directory: &Path) -> bool {
    mounts::holding(directory).is_some_and(|mount| {
        // Prefer the mount's source device: files on btrfs have an anonymous device number, which leads to no disk.
        let device = Some(&*mount.source).filter(|source| source.starts_with("/dev"));
        disk_cache::is_in_memory(
            &mount.fs_type,
            &disk_cache::disks_of(device.unwrap_or(directory)),
        )
    })
}

/// Whether a reboot erases a physical volume of `group`.
pub fn is_group_in_memory(group: &str) -> bool {
    let mut members = lvm::physical_volumes().into_iter().flatten();
    members.any(|(device, owner)| {
        owner == group && disk_cache::is_in_memory("", &disk_cache::disks_of(&device))
    })
}

/// The mount point at or above `directory` that `/etc/fstab` lists, but on which nothing is mounted.
pub fn missing_mount(directory: &Path) -> Option<PathBuf> {
    let (directory, table) = (directory.canonicalize().ok()?, mounts::read().ok()?);
    let mut points = mounts::read_fstab()
        .ok()?
        .into_iter()
        .map(|entry| entry.mount_point);
    points.find(|point| {
        point.parent().is_some()
            && directory.starts_with(point)
            && mounts::topmost_at(&table, point).is_none()
    })
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn holes_and_blocks_that_a_snapshot_shares_are_promised() {
        let dir = TestDir::new("pools");
        let disks = ["sparse", "written", "missing"].map(|name| dir.join(name));
        File::create(&disks[0]).unwrap().set_len(8 << 20).unwrap();
        fs::write(&disks[1], [7; 4096]).unwrap();
        let promised = || {
            let pools = read(&disks);
            assert_eq!(pools[0].kind, PoolKind::Filesystem);
            assert!(pools[0].free_bytes <= pools[0].size_bytes);
            pools[0].promised_bytes.unwrap()
        };
        // Some filesystems count a block for the file itself, or count written blocks late.
        let before = promised();
        assert!(before.abs_diff(8 << 20) <= 4096, "{before}");
        File::options()
            .write(true)
            .open(&disks[1])
            .unwrap()
            .set_len(1 << 20)
            .unwrap();
        File::create(dir.join("written.snap.old")).unwrap();
        File::create(dir.join("sparse.snap.old")).unwrap();
        assert_eq!(promised(), 9 << 20);
    }

    #[test]
    fn a_disk_that_cannot_be_read_is_in_an_unknown_pool() {
        let dir = TestDir::new("pools");
        let disk = dir.join("loop");
        std::os::unix::fs::symlink(&disk, &disk).unwrap();
        let pools = read(&[disk]);
        assert!(pools[0].why_unknown.is_some() && pools[0].free_bytes.is_none());
    }
}
