//! Checks that scheduled backups could be written to their *target*, the configured directory with its mount point.
//!
//! `set`, `apply` and `adjust` ask both hosts before a schedule comes into force, since either may make a backup. Each
//! daemon repeats the check before each backup. It always runs in a worker of the daemon, and so has the rights and
//! the mounts of a scheduled backup.

use std::{fs, io};

use rustix::fs::{Access, access, statvfs};
use twinblk_api::text::quoted;
use twinblk_api::{BackupTarget, Code};
use twinblk_host::{pools, system_error};

use super::error::Result;
use super::schedule::hold_mount;
use super::{files, privacy};
use crate::context::clock::unix_millis;
use crate::context::{Context, Failure};

/// With less than this, not even the backup of an idle guest has room.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// Runs the check for the daemon's [`BackupQuery::Check`](twinblk_api::BackupQuery::Check), and prints the reply: an
/// error, or that nothing has changed (`false`). With `may_write`, a probe file is also created and removed, to see
/// whether the mount would expose backups to other users.
pub(super) fn answer(
    context: &Context,
    target: &BackupTarget,
    may_write: bool,
) -> Result<u8, Failure> {
    super::schedule::reply(context, check(target, may_write).map(|()| false))
}

fn check(target: &BackupTarget, may_write: bool) -> Result<()> {
    let (directory, _mounted) = (&target.directory, hold_mount(&target.mount_point)?);
    let name = directory.to_string_lossy();
    let unusable = |why: &str, next: &str| {
        Code::BackupUnwritable
            .error(format!("cannot use {name}"), why)
            .next(next)
    };
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => {
            unusable("it does not exist", &format!("mkdir -p {}", quoted(&name)))
        }
        _ => system_error::report(format!("cannot write to {name}"), &error),
    };
    fs::read_dir(directory).map_err(failed)?;
    access(directory, Access::WRITE_OK).map_err(|errno| failed(errno.into()))?;
    if pools::is_directory_in_memory(directory) {
        return Err(unusable(
            "it is in memory, so a reboot would erase the backups",
            "mount a disk or a share there",
        ));
    }
    // Some network filesystems report no size at all.
    let space = statvfs(directory).map_err(|errno| failed(errno.into()))?;
    if space.f_blocks > 0 && space.f_bfree.saturating_mul(space.f_frsize) < FREE_BYTES_MIN {
        return Err(unusable("it is full", "free some space there"));
    }
    if !may_write {
        return Ok(());
    }
    let probe = directory.join(format!(".probe-{}-{}", std::process::id(), unix_millis()));
    let is_private = privacy::check(directory, &files::create(&probe)?);
    files::remove(&probe).and(is_private)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_target_must_be_a_mounted_directory_on_a_disk() {
        let [disk, memory] =
            ["/var/tmp", "/dev/shm"].map(|parent| TestDir::under(Path::new(parent), "target"));
        let why = |directory: &Path, mount_point: &Path| {
            let target = BackupTarget {
                directory: directory.into(),
                mount_point: mount_point.into(),
            };
            check(&target, true).map_or_else(|report| report.why, |()| "usable".to_owned())
        };
        let (root, file) = (Path::new("/"), disk.join("file"));
        assert_eq!(why(&disk, root), "usable");
        assert_eq!(fs::read_dir(&*disk).unwrap().count(), 0);
        fs::write(&file, "").unwrap();
        for (directory, mount_point, expected) in [
            (&*disk, &*disk, "nothing is mounted"),
            (&disk.join("typo"), root, "does not exist"),
            (&file, root, "Not a directory"),
            (&*memory, root, "in memory"),
        ] {
            let why = why(directory, mount_point);
            assert!(why.contains(expected), "{why}");
        }
    }
}
