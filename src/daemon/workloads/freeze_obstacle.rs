//! Finds out why a guest could not safely stay frozen, so that it has to be killed instead.
//!
//! A guest is frozen with ptrace when its host loses contact with the cluster, since the other host may then start the
//! same guest. That is safe only if the frozen process has no effect on the outside.
//!
//! For example, a passed-through network card goes on sending. The obstacles are found among the open files of the
//! process, which works for a guest without libvirt, too, and for a device that was plugged in a moment ago. The files
//! themselves are not touched, since their server may hang.

use std::{fs, io};

use twinblk_host::mounts::{self, MountEntry};
use twinblk_host::procfs::{self, field};
use twinblk_policy::guests::freeze::FreezeObstacle;

/// Path prefixes of the devices through which hardware or the kernel works for a guest without a thread of QEMU.
const DEVICES: [&str; 7] = [
    "/dev/vfio/",
    "/dev/vhost-vdpa",
    "/dev/vhost-scsi",
    "/dev/bus/usb/",
    "/dev/sg",
    "/dev/bsg/",
    "/dev/infiniband/",
];

/// Prefixes of the types of shared filesystems. On these, the frozen QEMU's lock on an image would keep the other host
/// from opening it.
const SHARED_FILESYSTEMS: [&str; 8] = [
    "nfs",
    "cifs",
    "smb",
    "ceph",
    "fuse.ceph",
    "fuse.gluster",
    "gfs2",
    "ocfs2",
];

/// The obstacle that the process has now, if any.
pub(super) fn of_process(pid: i32) -> Option<FreezeObstacle> {
    // Reading this file takes the same rights as tracing.
    if fs::read(format!("/proc/{pid}/personality")).is_err() {
        return Some(FreezeObstacle::Untraceable);
    }
    in_open_files(pid).unwrap_or(Some(FreezeObstacle::Unknown))
}

fn in_open_files(pid: i32) -> io::Result<Option<FreezeObstacle>> {
    // libvirt gives each guest a mount namespace.
    let mounts = mounts::read_of(pid)?;
    let mut files = procfs::open_files(pid)?.filter(|file| file.target.is_absolute());
    Ok(files.find_map(|file| in_file(&file.target.to_string_lossy(), &file.info(), &mounts)))
}

/// The obstacle that one open file is, if any. `info` is the file's text in `/proc/PID/fdinfo`.
fn in_file(path: &str, info: &str, mounts: &[MountEntry]) -> Option<FreezeObstacle> {
    if DEVICES.iter().any(|device| path.starts_with(device)) {
        return Some(FreezeObstacle::Device(path.to_owned()));
    }
    let id: u64 = field(info, "mnt_id")?.parse().ok()?;
    let mount = mounts.iter().find(|mount| mount.id == id)?;
    let is_shared = SHARED_FILESYSTEMS
        .iter()
        .any(|kind| mount.fs_type.starts_with(kind));
    // The last octal digit is the access mode.
    let is_written = !field(info, "flags")?.ends_with('0');
    (is_shared && is_written).then(|| FreezeObstacle::SharedStorage(path.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_devices_and_writable_shared_files_are_obstacles() {
        let mounts = mounts::parse(
            b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:9 / /nas rw - nfs4 nas:/ rw\n",
        );
        for (path, flags, mount, is_obstacle) in [
            ("/dev/vfio/7", "02", 1, true),
            ("/dev/bus/usb/001/004", "02", 1, true),
            ("/dev/vhost-net", "02", 1, false),
            ("/dev/kvm", "02", 1, false),
            ("/srv/swap.img", "02100002", 1, false),
            ("/nas/debian.iso", "02100000", 2, false),
            ("/nas/data.img", "02100002", 2, true),
        ] {
            let info = format!("pos:\t0\nflags:\t{flags}\nmnt_id:\t{mount}\n");
            assert_eq!(
                in_file(path, &info, &mounts).is_some(),
                is_obstacle,
                "{path}"
            );
        }
        assert_eq!(of_process(std::process::id().cast_signed()), None);
        assert!(of_process(0).is_some(), "unknown permits nothing");
    }
}
