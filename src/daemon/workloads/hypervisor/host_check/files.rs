//! Checks whether the files, directories and programs that guests need exist on this host, and are usable by QEMU.
//!
//! Each [`Need`] of a guest's definition gets a [`Supply`] as its answer, from which `status` warns before a failover
//! fails. A dead file server blocks every thread that asks for its files. So each path is examined on a separate thread
//! with a timeout, and is not examined again while that thread hangs.
//!
//! This file also computes the [`fingerprint`] by which the two hosts compare their copies of a file.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::MutexGuard;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use nix::sys::statfs::{FUSE_SUPER_MAGIC, TMPFS_MAGIC, statfs};
use nix::unistd::{Gid, User, getgrouplist};

use super::kernel::text;
use twinblk_host::files::entries;
use twinblk_host::program;
use twinblk_host::wait::{Timeout, Wait, detached};
use twinblk_host::{mounts, overlay};
use twinblk_os::guarded::Guarded;
use twinblk_os::threads::{WAITER_STACK_LEN, spawn_named};
use twinblk_policy::guests::definition::needs::Need;
use twinblk_policy::readiness::guest::{Fact, Lack, Supply};

/// The magic numbers of NFS, CIFS, SMB2, CephFS, GFS2, and OCFS2.
const SHARED_FILESYSTEMS: [u32; 6] = [
    0x6969,
    0xff53_4d42,
    0xfe53_4d42,
    0x00c3_6400,
    0x0116_1970,
    0x7461_636f,
];

/// The types of FUSE mounts that have a server.
const SHARED_FUSE: [&str; 3] = ["fuse.glusterfs", "fuse.ceph-fuse", "fuse.sshfs"];

/// Bytes at each end of a file that its fingerprint covers. Larger formats, such as ISO images, keep dates or checksums
/// there.
const SAMPLE_LEN: u32 = 1 << 20;

/// Where helpers of QEMU are installed, apart from `PATH`.
const HELPER_DIRECTORIES: [&str; 2] = ["/usr/libexec", "/usr/lib/qemu"];

/// The facts about those of `needs` that are files.
pub(super) fn facts(needs: &[Need], qemu_uid: u32) -> impl Iterator<Item = Fact> {
    needs.iter().filter_map(move |need| {
        let (supply, implied) = match need {
            Need::File { path, .. } | Need::Directory(path) | Need::Path(path) => {
                let (need, place) = (need.clone(), path.clone());
                let answer = unless_hung(path, Timeout::Thread.get(), move || {
                    examine_path(&need, Path::new(&place), qemu_uid)
                });
                answer.unwrap_or((Supply::Lacking(Lack::Silent), None))
            }
            Need::Program(name) if is_installed(name) => (Supply::Present, None),
            Need::Program(_) => (Supply::Lacking(Lack::Missing), None),
            _ => return None,
        };
        Some(Fact {
            need: need.clone(),
            supply,
            implies: Vec::from_iter(implied),
        })
    })
}

pub(super) fn changed_at(path: &str) -> Option<i64> {
    Some(fs::metadata(path).ok()?.mtime())
}

/// The paths whose examining threads have exceeded their timeout, and still hang.
fn hung() -> MutexGuard<'static, BTreeSet<String>> {
    static HUNG: Guarded<BTreeSet<String>> = Guarded::new(BTreeSet::new());
    HUNG.lock()
}

/// Runs `work` on its own thread. Returns `None` if it exceeds `timeout`, or if an earlier thread for `path` still
/// hangs.
fn unless_hung<T: Send + 'static>(
    path: &str,
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if hung().contains(path) {
        return None;
    }
    let ((sender, receiver), own) = (sync_channel(1), path.to_owned());
    let run = move || {
        sender.send(work()).ok();
        hung().remove(&own);
    };
    spawn_named("guest-files", WAITER_STACK_LEN, run).ok()?;
    // Ignore the caller's deadline: earlier steps may have used it up, which would make a healthy path look hung.
    detached(|| Wait::new(timeout).recv(&receiver))
        .known()
        .or_else(|| {
            // Under the lock, so that a thread that ends now leaves no entry behind.
            let mut hung = hung();
            let late = receiver.try_recv().ok();
            hung.extend(late.is_none().then(|| path.to_owned()));
            late
        })
}

/// Examines one path. Also returns the backing file of a qcow2 image, as a further need.
fn examine_path(need: &Need, path: &Path, qemu_uid: u32) -> (Supply, Option<Need>) {
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return (Supply::Lacking(Lack::Missing), None);
        }
        // Root is denied only by a file server, as with NFS's `root_squash`, which may still admit QEMU's user. So the
        // path counts as present on a server.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return (Supply::Remote, None),
        Err(error) => return (Supply::Lacking(Lack::Rejected(error.to_string())), None),
    };
    let filesystem = statfs(path).ok().map(|stat| stat.filesystem_type());
    let is_shared = filesystem
        .and_then(|kind| u32::try_from(kind.0).ok())
        .is_some_and(|magic| SHARED_FILESYSTEMS.contains(&magic))
        || filesystem == Some(FUSE_SUPER_MAGIC) && is_shared_fuse(metadata.dev());
    // Debian empties /tmp at boot, also where it is on a disk.
    let is_volatile = filesystem == Some(TMPFS_MAGIC) || path.starts_with("/tmp");
    let rejected = |why: &str| Supply::Lacking(Lack::Rejected(why.to_owned()));
    let supply = match need {
        Need::Directory(_) if !metadata.is_dir() => rejected("it is not a directory"),
        Need::File { .. } if metadata.is_dir() => rejected("it is a directory"),
        Need::File { .. } if is_volatile => Supply::Lacking(Lack::LostAtBoot),
        Need::Directory(_) if is_volatile && !is_created_at_boot(path) => {
            Supply::Lacking(Lack::LostAtBoot)
        }
        _ if is_shared => Supply::Remote,
        // libvirt changes the file's owner for QEMU, but not that of the directories above it.
        Need::File { .. } => {
            closed_directory(path, qemu_uid).map_or(Supply::Present, |directory| {
                Supply::Lacking(Lack::Unreachable {
                    directory,
                    uid: qemu_uid,
                })
            })
        }
        _ => Supply::Present,
    };
    let is_qcow2 = matches!(need, Need::File { is_qcow2: true, .. }) && metadata.is_file();
    (supply, is_qcow2.then(|| backing_file(path)).flatten())
}

fn is_shared_fuse(device: u64) -> bool {
    let table = mounts::read().unwrap_or_default();
    let mut own = table.iter().filter(|mount| mount.device == device);
    own.any(|mount| SHARED_FUSE.contains(&mount.fs_type.as_str()))
}

/// Whether a directory on a volatile filesystem comes back after a reboot: it is `/tmp`, tmpfiles.d lists it or a path
/// below it, or it holds a mount point.
fn is_created_at_boot(directory: &Path) -> bool {
    let directory = directory.canonicalize().unwrap_or_default();
    let lists = ["/etc/tmpfiles.d", "/usr/lib/tmpfiles.d"]
        .into_iter()
        .flat_map(|dir| entries(dir.as_ref()));
    let mut lists = lists.map(text);
    let names_it = |line: &str| {
        line.split_whitespace()
            .nth(1)
            .is_some_and(|path| Path::new(path).starts_with(&directory))
    };
    let holds_mount_point = || {
        let table = mounts::read().unwrap_or_default();
        table
            .iter()
            .any(|mount| mount.mount_point.starts_with(&directory))
    };
    directory == Path::new("/tmp")
        || lists.any(|list| list.lines().any(names_it))
        || holds_mount_point()
}

/// A directory above `file` that the user may not enter. One with an ACL is taken to admit the user.
fn closed_directory(file: &Path, uid: u32) -> Option<String> {
    let is_member = |gid| {
        let user = User::from_uid(uid.into()).ok()??;
        let groups = getgrouplist(&CString::new(user.name).ok()?, user.gid).ok()?;
        Some(groups.contains(&Gid::from(gid)))
    };
    let is_closed = |directory: &&Path| {
        let admits = |dir: fs::Metadata| {
            dir.mode() & 0o1 != 0
                || dir.uid() == uid
                || dir.mode() & 0o10 != 0 && is_member(dir.gid()) == Some(true)
        };
        !fs::metadata(directory).is_ok_and(admits)
            && rustix::fs::getxattr(*directory, "system.posix_acl_access", &mut [0_u8; 0][..])
                .is_err()
    };
    let file = file.canonicalize().ok().filter(|_| uid != 0)?;
    let closed = file.ancestors().skip(1).find(is_closed)?;
    Some(closed.display().to_string())
}

/// Length and checksum by which the hosts compare a regular file.
pub(crate) fn fingerprint(path: &str) -> Option<(u64, u32)> {
    let own = path.to_owned();
    unless_hung(path, Timeout::Thread.get(), move || {
        let len = fs::metadata(&own).ok().filter(fs::Metadata::is_file)?.len();
        let (file, sample_len) = (File::open(own).ok()?, len.min(SAMPLE_LEN.into()));
        let (mut sample, mut sum) = (vec![0; sample_len.try_into().ok()?], 0);
        for offset in [0, len - sample_len] {
            file.read_exact_at(&mut sample, offset).ok()?;
            sum = crc32c::crc32c_append(sum, &sample);
        }
        Some((len, sum))
    })?
}

/// The local backing file that the header of a qcow2 image names.
fn backing_file(image: &Path) -> Option<Need> {
    Some(Need::input(overlay::beneath(image)?.to_str()?, true))
}

fn is_installed(name: &str) -> bool {
    let is_helper = |directory: &&str| Path::new(directory).join(name).is_file();
    program::is_installed(name) || HELPER_DIRECTORIES.iter().any(is_helper)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_must_be_reachable_and_a_directory_must_outlast_a_boot() {
        use std::os::unix::fs::PermissionsExt;
        let dir = test_common::TestDir::under("/tmp".as_ref(), "guest-files");
        let file = dir.join("a.iso");
        fs::write(&file, "a").unwrap();
        for (mode, closed) in [(0o700, Some(dir.display().to_string())), (0o711, None)] {
            fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(closed_directory(&file, 64_999), closed);
        }
        let supply = |path: &Path| examine_path(&Need::Directory(String::new()), path, 0).0;
        assert_eq!(supply(&dir), Supply::Lacking(Lack::LostAtBoot));
        assert_eq!(supply("/tmp".as_ref()), Supply::Present);
    }

    #[test]
    fn a_path_that_hangs_holds_one_thread_and_delays_no_other() {
        let ((release, released), long) = (sync_channel::<()>(0), Duration::from_secs(60));
        assert_eq!(
            unless_hung("/nas", Duration::ZERO, move || released.recv()),
            None
        );
        assert_eq!(unless_hung("/nas", long, || 1), None);
        assert_eq!(unless_hung("/local", long, || 2), Some(2));
        drop(release);
        let deadline = replicator::io::clock::now().plus(long);
        while unless_hung("/nas", long, || ()).is_none() {
            assert!(
                replicator::io::clock::now() < deadline,
                "it is never asked for again"
            );
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_file_gets_its_time_after_the_deadline_of_the_caller() {
        let work = || twinblk_host::wait::sleep(Duration::from_millis(20));
        let check = || unless_hung("/late", Duration::from_secs(60), work);
        assert_eq!(twinblk_host::wait::within(Duration::ZERO, check), Some(()));
    }
}
