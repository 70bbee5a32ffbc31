//! Snapshots of image files on XFS and Btrfs, as *reflinks*: clones that share their blocks with the original.
//!
//! A clone takes time for each extent, and blocks all I/O to its source meanwhile: for a fragmented file, longer than
//! `disk-timeout`. So [`stage`] first clones the file piece by piece while the guest writes. On XFS the final clone in
//! [`take`] is then short, since it skips the extents that are shared already.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{IFlags, copy_file_range, ioctl_ficlone, ioctl_getflags, ioctl_setflags};

use crate::files::{create_private, sync_parent};

/// Bytes that are cloned at once while the guest writes: at most 4,096 extents.
const STAGE_LEN: usize = 16 << 20;

/// `FS_NOCOMP_FL` of linux/fs.h: `chattr +m`.
const NO_COMPRESSION: IFlags = IFlags::from_bits_retain(0x400);

/// Creates `snapshot` as an inconsistent clone of `disk`.
pub(super) fn stage(disk: &Path, snapshot: &Path) -> io::Result<()> {
    let copy = create_private(snapshot)?;
    let disk = File::open(disk)?;
    match_nocow(&disk, &copy)?;
    // On these filesystems `copy_file_range` shares the blocks instead of copying them.
    while copy_file_range(&disk, None, &copy, None, STAGE_LEN)? > 0 {}
    copy.sync_all()
}

/// Makes the staged `snapshot` equal to `disk`, read-only and durable.
pub(super) fn take(disk: &Path, snapshot: &Path) -> io::Result<()> {
    let copy = File::options().write(true).open(snapshot)?;
    ioctl_ficlone(&copy, File::open(disk)?)?;
    copy.set_permissions(Permissions::from_mode(0o400))?;
    copy.sync_all()?;
    sync_parent(snapshot)
}

/// Gives the `empty` file the same no-copy-on-write attribute as `disk`. Btrfs clones only between files that both have
/// checksums, or both have none (`chattr +C`). A new file inherits the attribute from its directory, and can change it
/// only while it is empty.
fn match_nocow(disk: &File, empty: &File) -> io::Result<()> {
    let (Ok(wanted), Ok(inherited)) = (ioctl_getflags(disk), ioctl_getflags(empty)) else {
        return Ok(());
    };
    if (wanted ^ inherited).contains(IFlags::NOCOW) {
        // Btrfs refuses the attribute while the file has a setting for compression.
        let plain = inherited - IFlags::COMPRESSED - NO_COMPRESSION;
        ioctl_setflags(empty, plain)?;
        ioctl_setflags(empty, plain ^ IFlags::NOCOW)?;
    }
    Ok(())
}
