//! A service's filesystems: checked, mounted and unmounted by the usual programs.
//!
//! Invariant: nothing here formats, and nothing touches a filesystem or its device from the calling thread, which may
//! belong to the daemon that serves that device.
//!
//! The service's own process, the keeper, mounts and unmounts. The daemon calls [`facts`] and [`lacks`] to check
//! whether this host could run the service, and [`detach`] cleans up after a keeper that was killed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use super::error::ServiceError;
use super::program::{self, run};
use super::record::Record;
use twinblk_host::config::Mount;
use twinblk_host::mounts::{self, FstabEntry, MOUNT_TABLE, MountEntry};
use twinblk_host::program::{NO_TIMEOUT, is_installed};
use twinblk_host::wait::{Timeout, sleep};
use twinblk_os::nbd_device;
use twinblk_policy::readiness::service::{Lack, MountFacts, MountFault, ServiceFinding};

/// How often a busy filesystem is tried again before its users lose it, and the pause between the tries.
const UNMOUNT_TRIES: u32 = 10;
const UNMOUNT_PAUSE: Duration = Duration::from_millis(500);

/// Exit code of `blkid --probe` if it recognises nothing, which it also does on a damaged filesystem.
const NOTHING_FOUND: i32 = 2;

fn mounted() -> Result<Vec<MountEntry>, ServiceError> {
    mounts::read().map_err(ServiceError::io(MOUNT_TABLE))
}

fn is_mounted(device: &Path) -> Result<bool, ServiceError> {
    Ok(mounted()?.iter().any(|mount| mount.source == device))
}

/// The state of the mount points. `is_here`: the service may have mounted them.
pub(super) fn facts(mounts: &[Mount], is_here: bool) -> Result<Vec<MountFacts>, ServiceError> {
    let at_boot = mounted_at_boot(mounts::read_fstab().unwrap_or_default());
    let each = mounts.iter().map(|Mount { path, .. }| {
        let mounted = source_at(path)?;
        let is_on_host = !is_here && mounted.is_none() && !is_below_volume(path)?;
        Ok(MountFacts {
            path: path.display().to_string(),
            is_file: is_on_host && path.symlink_metadata().is_ok_and(|file| file.is_file()),
            is_mounted_at_boot: at_boot.contains(path),
            mounted,
        })
    });
    each.collect()
}

/// Whether `path` is on a filesystem of an NBD device, which this thread must not touch.
fn is_below_volume(path: &Path) -> Result<bool, ServiceError> {
    let is_volume = |mount: &MountEntry| mount.source.to_string_lossy().starts_with("/dev/nbd");
    Ok(mounted()?
        .iter()
        .any(|mount| is_volume(mount) && path.starts_with(&mount.mount_point)))
}

fn mounted_at_boot(fstab: Vec<FstabEntry>) -> Vec<PathBuf> {
    let paths = fstab.into_iter().filter_map(|entry| {
        let has = |option| entry.options.iter().any(|own| own == option);
        (!has("noauto") || has("x-systemd.automount")).then_some(entry.mount_point)
    });
    paths.collect()
}

/// What this host lacks to mount the volumes.
pub(super) fn lacks(mounts: &[Mount]) -> Vec<Lack> {
    let mut lacks = Vec::new();
    if mounts.is_empty() {
        return lacks;
    }
    let has_module =
        |name: &str| match run("modprobe", &["--dry-run"], &[name], Timeout::Query.get()) {
            Ok(output) => output.status.code() == Some(0),
            Err(error) => matches!(error, ServiceError::TimedOut { .. }),
        };
    if !Path::new("/sys/module/nbd").exists() && !has_module("nbd") {
        lacks.push(Lack::NbdDriver);
    }
    // The host would not see mounts in a private mount namespace, which `PrivateTmp=` or `ProtectSystem=` gives the
    // daemon.
    let namespaces = ["self", "1"].map(|pid| fs::read_link(format!("/proc/{pid}/ns/mnt")));
    if matches!(namespaces, [Ok(own), Ok(host)] if own != host) {
        lacks.push(Lack::HostMounts);
    }
    let loaded = fs::read_to_string("/proc/filesystems").unwrap_or_default();
    for Mount { fs_type, .. } in mounts {
        let has_driver = loaded.split_whitespace().any(|word| word == fs_type)
            || is_installed(&format!("mount.{fs_type}"))
            || has_module(&format!("fs-{fs_type}"));
        if !has_driver {
            lacks.push(Lack::Filesystem(fs_type.clone()));
        }
        if !is_installed(&format!("fsck.{fs_type}")) {
            lacks.push(Lack::Fsck(fs_type.clone()));
        }
    }
    lacks
}

fn source_at(path: &Path) -> Result<Option<String>, ServiceError> {
    let table = mounted()?;
    let topmost = mounts::topmost_at(&table, path);
    Ok(topmost.map(|mount| mount.source.display().to_string()))
}

fn check_free(path: &Path) -> Result<(), ServiceError> {
    source_at(path)?.map_or(Ok(()), |source| {
        let busy = ServiceFinding::Mount(path.display().to_string(), MountFault::Busy(source));
        Err(ServiceError::NotReady(busy))
    })
}

/// Mounts `device`, if it has the configured filesystem and that passes the automatic fsck of a boot. Only the keeper
/// calls this.
pub(super) fn check_and_mount(mount: &Mount, device: &Path) -> Result<(), ServiceError> {
    let (volume, wanted) = (mount.volume, mount.fs_type.clone());
    let probe = ["--probe", "--match-tag=TYPE", "--output=value"];
    let probed = run("blkid", &probe, &[device], NO_TIMEOUT)?;
    let found = match probed.status.code() {
        Some(NOTHING_FOUND) => String::new(),
        _ => probed
            .success()
            .map_err(|error| program::failure("blkid", error))?
            .trim()
            .to_owned(),
    };
    if found.is_empty() {
        return Err(ServiceError::NoFilesystem { volume });
    } else if found != wanted {
        return Err(ServiceError::OtherFilesystem {
            volume,
            found,
            wanted,
        });
    }
    // Not through fsck(8), whose child would outlive a keeper that is killed. 1 and 2: errors were corrected.
    let checked = run(&format!("fsck.{wanted}"), &["-a"], &[device], NO_TIMEOUT)?;
    if !matches!(checked.status.code(), Some(0..=3)) {
        let said = checked.message();
        return Err(ServiceError::CheckFailed { volume, said });
    }
    let path = fs::create_dir_all(&mount.path).and_then(|()| mount.path.canonicalize());
    let path = path.map_err(ServiceError::io(mount.path.display().to_string()))?;
    check_free(&path)?;
    make_immutable(&path).ok();
    let options = mount.options.as_deref().unwrap_or("defaults");
    let options = ["--types", &wanted, "--options", options, "--"];
    program::check("mount", &options, &[device, &path], NO_TIMEOUT)?;
    Ok(())
}

/// Makes an empty mount point immutable, if its filesystem can. A process that outlives the mount then gets errors,
/// where it would write to the host's own disk.
fn make_immutable(path: &Path) -> io::Result<()> {
    if fs::read_dir(path)?.next().is_none() {
        let dir = File::open(path)?;
        ioctl_setflags(&dir, ioctl_getflags(&dir)? | IFlags::IMMUTABLE)?;
    }
    Ok(())
}

/// Fails if somebody has unmounted one: the units would write to the host's own disk.
pub(super) fn check_mounted(mounts: &[Mount], devices: &[PathBuf]) -> Result<(), ServiceError> {
    for (mount, device) in mounts.iter().zip(devices) {
        // Read the mount table twice, since it may skip a line while it changes.
        if !is_mounted(device)? && !is_mounted(device)? {
            return Err(ServiceError::Unmounted(mount.path.clone()));
        }
    }
    Ok(())
}

/// Unmounts `device` wherever it is mounted. Even if that fails because it is busy, what was written so far is on the
/// volume.
pub(super) fn unmount(mount: &Mount, device: &Path) -> Result<(), ServiceError> {
    let mut tries = 0;
    while is_mounted(device)? {
        // Sync first: `umount` may fail, and flushes nothing while another mount namespace has the filesystem.
        let synced = program::check("sync", &["--file-system"], &[&mount.path], NO_TIMEOUT);
        let unmounted = program::check("umount", &["--all-targets"], &[device], NO_TIMEOUT);
        tries += 1;
        match unmounted {
            Err(_) if tries < UNMOUNT_TRIES => sleep(UNMOUNT_PAUSE),
            unmounted => return synced.and(unmounted).map(drop),
        }
    }
    Ok(())
}

/// Detaches the mounts of a service whose devices fail all I/O, whoever still uses them.
pub(super) fn detach(run_dir: &Path, record: &Record) -> Result<(), ServiceError> {
    let last_own_mount = || -> Result<_, ServiceError> {
        // The number of a device that is free may be somebody else's by now.
        let mut devices = nbd_device::all(run_dir);
        devices.retain(|device| {
            let mut volumes = record.volumes();
            !device.is_live() && volumes.any(|volume| device.is_of(&record.resource, volume))
        });
        let is_own =
            |mount: &MountEntry| devices.iter().any(|device| device.node() == mount.source);
        Ok(mounted()?.into_iter().rfind(is_own))
    };
    // Read the table again after each lazy unmount, which may remove nested mounts, or only one that covers ours. The
    // guardian and the daemon may both run this, so only the final state counts.
    for _ in 0..UNMOUNT_TRIES as usize * record.devices.len() {
        let Some(mounted) = last_own_mount()? else {
            break;
        };
        let options = ["--lazy", "--no-canonicalize", "--internal-only"];
        let point = mounted.mount_point;
        run("umount", &options, &[point], Timeout::Query.get())?;
    }
    last_own_mount()?.map_or(Ok(()), |mount| check_free(&mount.mount_point))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_known_by_its_device_and_its_path() {
        let line = "91 29 43:0 / /srv/my\\040files rw shared:7 - ext4 /dev/nbd0 rw\n";
        let [mount] = mounts::parse(line.as_bytes()).try_into().unwrap();
        assert_eq!(mount.mount_point, Path::new("/srv/my files"));
        assert_eq!(mount.source, Path::new("/dev/nbd0"));
        let busy = check_free(Path::new("/proc")).unwrap_err();
        assert!(matches!(
            busy,
            ServiceError::NotReady(ServiceFinding::Mount(_, MountFault::Busy(_)))
        ));
    }

    #[test]
    fn fstab_mounts_all_but_comments_and_noauto_at_boot() {
        let fstab = " #/dev/a /a ext4\n/dev/b /b ext4 ro,noauto\n\n/dev/c\t/my\\040c/ xfs\n";
        let fstab = mounts::parse_fstab(fstab.as_bytes());
        assert_eq!(mounted_at_boot(fstab), [Path::new("/my c")]);
    }
}
