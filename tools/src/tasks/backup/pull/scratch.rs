//! Preallocates the *scratch files* of a libvirt pull-mode backup, in which QEMU saves the old content of each block
//! that the guest overwrites during the backup.
//!
//! QEMU fails a write of the guest if it cannot save the old data. So each file has *headroom*: space that is allocated
//! beyond its present end. Once the headroom cannot be restored, the caller aborts the backup, and the guest's writes
//! use the remaining headroom until then.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::{Statvfs, fstatvfs, statvfs};

/// Bounds of the headroom of each file, in bytes. It must last until the backup job is aborted.
const HEADROOM_MIN: u64 = 128 << 20;
const HEADROOM_MAX: u64 = 2 << 30;
/// A twentieth of the filesystem, but at most this many bytes, is never used for scratch files. The filesystem may also
/// hold the sparse image of a volume, which must be able to grow.
const RESERVE_MAX: u64 = 1 << 30;

pub(super) struct Scratch {
    headroom: u64,
    /// Each open scratch file, with the size of its volume in bytes. The caller adds them once libvirt has created
    /// them.
    pub(super) files: Vec<(File, u64)>,
}

impl Scratch {
    /// Chooses the headroom for volumes of these `sizes`: half of the usable space in `dir` is divided among them.
    /// Fails with `ENOSPC` if a share is below the minimum, unless the whole volume fits into it.
    pub(super) fn plan(dir: &Path, sizes: &[u64]) -> Result<Self, Errno> {
        let share = usable_bytes(&statvfs(dir)?) / 2 / sizes.len().max(1) as u64;
        match sizes
            .iter()
            .all(|it| share >= len_max(*it).min(HEADROOM_MIN))
        {
            true => Ok(Self {
                headroom: share.min(HEADROOM_MAX),
                files: Vec::new(),
            }),
            false => Err(Errno::ENOSPC),
        }
    }

    /// Restores the headroom of each file. Fails with `ENOSPC` if that would take all usable space.
    pub(super) fn extend(&self) -> Result<(), Errno> {
        for (file, size) in &self.files {
            let present = file.metadata().map_err(|_| Errno::EIO)?;
            let wanted = len_max(*size).min(present.len() + self.headroom);
            let lacking = wanted.saturating_sub(present.blocks() * 512);
            if lacking >= usable_bytes(&fstatvfs(file)?) {
                return Err(Errno::ENOSPC);
            }
            // Allocate in batches, only when an eighth of the headroom is used up.
            if lacking > wanted.min(self.headroom) / 8 {
                match fallocate(
                    file,
                    FallocateFlags::FALLOC_FL_KEEP_SIZE,
                    0,
                    wanted.cast_signed(),
                ) {
                    // Without `fallocate`, only the check of the free space above protects the guest. An interrupted
                    // call is repeated by the next `extend`.
                    Ok(()) | Err(Errno::EOPNOTSUPP | Errno::EINTR) => {}
                    Err(errno) => return Err(errno),
                }
            }
        }
        Ok(())
    }
}

/// An upper bound for the length of a qcow2 image that holds all `size` bytes of a volume, with its tables.
fn len_max(size: u64) -> u64 {
    size + size / 1024 + (1 << 20)
}

fn usable_bytes(filesystem: &Statvfs) -> u64 {
    let [free, total] = [filesystem.blocks_available(), filesystem.blocks()]
        .map(|it| it.saturating_mul(filesystem.fragment_size()));
    free.saturating_sub(RESERVE_MAX.min(total / 20))
}
