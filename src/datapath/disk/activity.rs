//! Notices that an image file was written after the daemon had crashed (docs/dev/design.md#writes-that-bypass-twinblk).
//!
//! Such writes are not in the dirty bitmap, so the replicas would differ unnoticed. An orderly close records the
//! image's times for the next attach to compare, but a crash records nothing, and releases the image's locks. So the
//! event loop keeps touching an empty file in the run directory while it uses a replica's disks. An image that was
//! modified clearly later than that file was written by somebody else.
//!
//! Invariant: the file is touched at most [`INTERVAL`] before each operation begins, and before each one is seen to
//! end.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nix::sys::stat::futimens;
use nix::sys::statfs::{FUSE_SUPER_MAGIC, NFS_SUPER_MAGIC, fstatfs};
use nix::sys::time::TimeSpec;
use replicator::io::{Disk, DiskNumber};
use replicator::types::Instant;

use super::stamp::Change;
use twinblk_host::disk_identity::path_of;

const INTERVAL: Duration = Duration::from_millis(50);
/// A modification up to this long after the last touch is taken for the daemon's own last write, which the kernel may
/// have begun late. A later one counts as `Change::Touched`, which costs a full comparison with the peer.
const OWN_WRITE_LIKELY: Duration = Duration::from_millis(300);
/// A modification even later than this counts as `Change::Written`. The margin is wider, since a false alarm may then
/// force the operator to choose a copy.
const OWN_WRITE_POSSIBLE: Duration = Duration::from_secs(5);

/// The record of when the daemon last used the disks of one replica.
pub(super) struct Activity {
    path: PathBuf,
    file: File,
    next_touch: Instant,
}

impl Activity {
    /// Begins a new record beside the resource's NBD `socket`.
    pub(super) fn begin(socket: &Path) -> Option<Self> {
        let path = file_of(socket);
        Some(Self {
            file: File::create(&path).ok()?,
            path,
            next_touch: Instant::default(),
        })
    }

    /// Removes the record at an orderly close, so that only a crash leaves it behind.
    pub(super) fn end(self) {
        fs::remove_file(self.path).ok();
    }

    /// Touches the file, at most once in each [`INTERVAL`].
    pub(super) fn note(&mut self, now: Instant) {
        if now >= self.next_touch {
            self.next_touch = now.plus(INTERVAL);
            futimens(&self.file, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW).ok();
        }
    }
}

/// Judges whether the `disks` were modified after the crash of the daemon that last used them. `None` if there was no
/// such crash in this boot, or if no disk is a local image file.
pub(super) fn change_since_crash<'d>(
    socket: &Path,
    disks: impl Iterator<Item = &'d Disk>,
) -> Option<Change> {
    let last_use = fs::metadata(file_of(socket)).ok()?.modified().ok()?;
    let modified = disks.filter_map(modified_by_this_clock).max()?;
    Some(change_between(last_use, modified))
}

/// The modification time of an image file on a local filesystem. `None` for a block device, and for NFS and FUSE, where
/// a server sets the time by its own clock.
fn modified_by_this_clock(disk: &Disk) -> Option<SystemTime> {
    let kind = fstatfs(disk.file()).ok()?.filesystem_type();
    let is_file = matches!(disk.number(), DiskNumber::File { .. });
    let is_local = is_file && ![FUSE_SUPER_MAGIC, NFS_SUPER_MAGIC].contains(&kind);
    let found = fs::metadata(path_of(disk.file()))
        .ok()
        .filter(|_| is_local)?;
    found.modified().ok()
}

fn change_between(last_use: SystemTime, modified: SystemTime) -> Change {
    match modified.duration_since(last_use) {
        Ok(later) if later > OWN_WRITE_POSSIBLE => Change::Written,
        Ok(later) if later > OWN_WRITE_LIKELY => Change::Touched,
        _ => Change::NotSeen,
    }
}

fn file_of(socket: &Path) -> PathBuf {
    let name = socket.file_stem().unwrap_or_default().to_string_lossy();
    socket.with_file_name(format!(".{name}.activity"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_a_change_the_surer_it_is_of_others() {
        let at = |millis| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
        let changes =
            [9_000, 10_060, 11_000, 60_000].map(|time| change_between(at(10_000), at(time)));
        let expected = [
            Change::NotSeen,
            Change::NotSeen,
            Change::Touched,
            Change::Written,
        ];
        assert_eq!(changes, expected);
    }
}
