//! Finds out who else uses a disk, and composes the advice for releasing it. An exclusive open detects mounts, LVM and
//! other daemons, but not a guest's QEMU or a loop device, which take no lock and would go on writing. So the open
//! files of all processes are searched, as far as this user may see them, and the files of all loop devices.

mod holders;
mod lvm_filter;

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use twinblk_api::text::quoted;

pub use self::holders::{Holders, is_partition_of, may_be_scanned_by_lvm};
pub use self::lvm_filter::lvm_filter_step;
use crate::mounts::{self, MountEntry};
use crate::procfs::{self, OpenFile};

/// The bits of a descriptor's flags that are set if it can write.
const WRITE_ACCESS_BITS: u32 = 0o3;

/// Which opens of a disk count as a use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Opens {
    Any,
    ForWriting,
}

/// A disk that another process or a loop device has open for writing, and its user. This process and `daemon` do not
/// count.
pub fn writer(disks: &[PathBuf], daemon: Option<i32>) -> Option<(PathBuf, String)> {
    find_process(disks, daemon, Opens::ForWriting, |_| true)
        .or_else(|| loop_device(disks, Opens::ForWriting))
}

/// A disk that a virtual machine or a loop device has open for writing, and its user. Other processes do not count,
/// since an administrator who examines a disk is no reason to refuse its attach. A loop device counts, because this
/// host may have mounted the guest's filesystem through it.
pub fn guest_or_loop(disks: &[PathBuf]) -> Option<(PathBuf, String)> {
    find_process(disks, None, Opens::ForWriting, is_vm_process)
        .or_else(|| loop_device(disks, Opens::ForWriting))
}

/// Like [`guest_or_loop`], but also finds a user that only reads the disk, such as a guest whose backing file it is.
pub(crate) fn guest_or_loop_reader(disks: &[PathBuf]) -> Option<(PathBuf, String)> {
    find_process(disks, None, Opens::Any, is_vm_process).or_else(|| loop_device(disks, Opens::Any))
}

fn is_vm_process(process: &str) -> bool {
    ["qemu", "kvm"].iter().any(|name| process.starts_with(name))
}

/// A disk that another process has open in any way, and the process. This process and `daemon` do not count.
pub fn reader(disks: &[PathBuf], daemon: Option<i32>) -> Option<(PathBuf, String)> {
    find_process(disks, daemon, Opens::Any, |_| true)
}

/// Whether `path` can only mean a device. /dev/shm holds files, like any tmpfs.
pub fn is_device(path: &Path) -> bool {
    path.starts_with("/dev") && !path.starts_with("/dev/shm")
}

/// Whether both paths lead to the same file or device.
pub fn is_same(a: &Path, b: &Path) -> bool {
    let identity = |path| fs::metadata(path).map(|file| identity(&file));
    matches!((identity(a), identity(b)), (Ok(a), Ok(b)) if a == b)
}

/// The advice for releasing a disk from a user that the functions here have found. A loop device is
/// known by its path, since the engine's `OpenError::WrittenTo` carries only the user's name.
pub fn release_advice(user: &str) -> String {
    match user.starts_with("/dev/loop") {
        true => format!("umount {user}, if it is mounted; then: losetup -d {user}"),
        false => "shut down the guest that uses it".to_owned(),
    }
}

/// The likely reason why a disk could not be opened or locked, and the steps that an administrator can take.
pub fn explain_busy_disk(disk: &Path) -> (String, Vec<String>) {
    let if_resource = "if a resource uses it: twinadm down RES".to_owned();
    let found = fs::metadata(disk).ok();
    let Some(device) = found.filter(|found| found.file_type().is_block_device()) else {
        let why = "a daemon has it attached, another program has locked it, or a process that ended is still writing \
                   to it";
        return (why.to_owned(), vec![if_resource]);
    };
    if let Some(explained) = Holders::of(disk).explain(disk) {
        return explained;
    }
    match mount_point(device.rdev()) {
        Some(place) => (
            format!("it is mounted on {place}"),
            vec![format!(
                "if nothing there is needed: umount {}",
                quoted(&place)
            )],
        ),
        None => (
            "a daemon has it attached, or LVM, RAID or another program uses it".to_owned(),
            vec![
                format!(
                    "see what is on it: lsblk {}",
                    quoted(&disk.to_string_lossy())
                ),
                if_resource,
            ],
        ),
    }
}

/// Where a block device is mounted.
pub fn mounted_on(device: &Path) -> Option<String> {
    mount_point(fs::metadata(device).ok()?.rdev())
}

/// Where the block device with this number is mounted.
fn mount_point(number: u64) -> Option<String> {
    find_mount(&mounts::read().ok()?, number)
}

/// The first mount point of a device.
fn find_mount(table: &[MountEntry], device: u64) -> Option<String> {
    let mount = table.iter().find(|mount| mount.device == device)?;
    Some(mount.mount_point.display().to_string())
}

/// One of the disks that backs a loop device, and that device. The kernel has the file open, so no process lists it.
fn loop_device(disks: &[PathBuf], opens: Opens) -> Option<(PathBuf, String)> {
    let wanted: Vec<_> = disks.iter().filter_map(Wanted::of).collect();
    let mut devices = fs::read_dir("/sys/block").ok()?.flatten();
    devices.find_map(|device| {
        let says = |name| fs::read_to_string(device.path().join(name)).unwrap_or_default();
        let file = says("loop/backing_file");
        let file = Path::new(file.trim_end());
        let found = wanted.iter().find(|disk| disk.is_at(file, file))?;
        let name = format!("/dev/{}", device.file_name().display());
        (opens == Opens::Any || says("ro").trim() != "1").then(|| (found.path.to_owned(), name))
    })
}

/// A disk that is searched for.
struct Wanted<'a> {
    path: &'a Path,
    identity: Identity,
    /// Name of the file itself, with links resolved.
    name: OsString,
}

impl<'a> Wanted<'a> {
    fn of(path: &'a PathBuf) -> Option<Self> {
        let real = fs::canonicalize(path).ok()?;
        Some(Self {
            path,
            identity: identity(&fs::metadata(&real).ok()?),
            name: real.file_name()?.to_owned(),
        })
    }

    /// Whether `path` leads to this disk. It calls `stat` only if the file's `name` fits, since that call would hang
    /// for a file on a dead server, or on a volume that waits for this daemon.
    fn is_at(&self, path: &Path, name: &Path) -> bool {
        let may_be = match self.identity {
            Identity::BlockDevice(_) => name.starts_with("/dev"),
            Identity::File { .. } => name.file_name() == Some(&self.name),
        };
        may_be && fs::metadata(path).is_ok_and(|file| identity(&file) == self.identity)
    }
}

/// Finds a process that has one of the disks open. Returns the disk, and the process as in `qemu-system-x86 (4711)`.
/// `matches_name` filters by process name.
fn find_process(
    disks: &[PathBuf],
    daemon: Option<i32>,
    opens: Opens,
    matches_name: impl Fn(&str) -> bool,
) -> Option<(PathBuf, String)> {
    let wanted: Vec<_> = disks.iter().filter_map(Wanted::of).collect();
    let own = [Some(std::process::id().cast_signed()), daemon];
    let mut others = procfs::pids().filter(|pid| !own.contains(&Some(*pid)));
    others.find_map(|pid| {
        let name = procfs::read(pid, "comm").unwrap_or_default();
        if !matches_name(&name) {
            return None;
        }
        let disk = procfs::open_files(pid).ok()?.find_map(|file| {
            let found = wanted
                .iter()
                .find(|disk| disk.is_at(&file.link, &file.target))?;
            (opens == Opens::Any || can_write(&file)).then_some(found.path)
        })?;
        let user = format!("{} ({pid})", name.trim());
        (!has_only_inherited(pid, &name, own)).then(|| (disk.to_owned(), user))
    })
}

/// Whether the process `pid` is a child of one of the `parents` that was between fork and exec when it had this `name`,
/// or is gone. Such a child has its parent's descriptors, but never uses them. It keeps the name of the thread that has
/// started it until exec has closed them, so `name` must be read before the descriptors.
fn has_only_inherited(pid: i32, name: &str, parents: [Option<i32>; 2]) -> bool {
    let Ok(status) = procfs::read(pid, "status") else {
        return !procfs::path(pid, "").exists();
    };
    let parent = procfs::field(&status, "PPid").and_then(|id| id.parse().ok());
    let Some(parent) = parent.filter(|id| parents.contains(&Some(*id))) else {
        return false;
    };
    let mut threads = procfs::ids_in(&procfs::path(parent, "task"));
    let name_of = |thread| procfs::read(parent, &format!("task/{thread}/comm"));
    threads.any(|thread| name_of(thread).is_ok_and(|own| own == name))
}

/// Identifies a file or block device under all of its names.
#[derive(PartialEq, Eq)]
enum Identity {
    BlockDevice(u64),
    File { filesystem: u64, inode: u64 },
}

fn identity(file: &Metadata) -> Identity {
    match file.file_type().is_block_device() {
        true => Identity::BlockDevice(file.rdev()),
        false => Identity::File {
            filesystem: file.dev(),
            inode: file.ino(),
        },
    }
}

/// Whether the descriptor is open for writing.
fn can_write(file: &OpenFile) -> bool {
    let info = file.info();
    let flags = procfs::field(&info, "flags").and_then(|octal| u32::from_str_radix(octal, 8).ok());
    flags.is_some_and(|flags| flags & WRITE_ACCESS_BITS != 0)
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::makedev;

    use super::*;

    #[test]
    fn the_mount_point_of_a_device_is_found() {
        let mounts = "22 1 253:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n\
                      90 22 7:0 / /mnt/my\\040images rw shared:2 - ext4 /dev/loop0 rw\n";
        let table = mounts::parse(mounts.as_bytes());
        assert_eq!(
            find_mount(&table, makedev(7, 0)).as_deref(),
            Some("/mnt/my images")
        );
        assert_eq!(find_mount(&table, makedev(7, 1)), None);
    }

    /// A `PATH` that is slow to search keeps a child between fork and exec.
    #[test]
    fn a_child_uses_a_disk_only_if_its_program_has_it_open() {
        use std::process::Command;

        let dir = test_common::TestDir::new("inherited-disk");
        let disks = [dir.join("disk")];
        let disk = fs::File::create(&disks[0]).unwrap();
        for link in 1..30 {
            let target = format!("{}{}", "./".repeat(1900), link - 1);
            std::os::unix::fs::symlink(target, dir.join(link.to_string())).unwrap();
        }
        let slow = format!("{}:", dir.join("29").display()).repeat(100) + "/usr/bin:/bin";
        let starter = std::thread::spawn(move || Command::new("true").env("PATH", slow).status());
        while !starter.is_finished() {
            assert_eq!(writer(&disks, None), None);
        }
        assert!(starter.join().unwrap().unwrap().success());

        let mut cat = Command::new("cat")
            .stdin(std::process::Stdio::piped())
            .stdout(disk)
            .spawn()
            .unwrap();
        let found = (0..10_000).find_map(|_| writer(&disks, None));
        let user = format!("cat ({})", cat.id());
        cat.wait().unwrap();
        assert_eq!(found, Some((disks[0].clone(), user)));
    }

    /// Nobody can shut down a loop device.
    #[test]
    fn who_uses_a_disk_decides_what_helps() {
        assert!(release_advice("/dev/loop0").contains("losetup -d /dev/loop0"));
        assert!(release_advice("qemu-system-x86 (4711)").contains("shut down the guest"));
    }
}
