//! The files in which QEMU saves what the guest overwrites during a backup.
//!
//! QEMU fails a write of the guest if it cannot save the old data. So space is allocated ahead of it, and once that is no
//! longer possible, the backup ends while the allocated space lasts.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::{Statvfs, fstatvfs, statvfs};

/// Bytes that are allocated ahead in each file: they must last until the job is aborted.
const HEADROOM_MIN: u64 = 128 << 20;
const HEADROOM_MAX: u64 = 2 << 30;
/// A twentieth of the filesystem, up to this, is left to others: it may also hold the sparse image of a volume.
const RESERVE_MAX: u64 = 1 << 30;

pub(super) struct Scratch {
    headroom: u64,
    /// Each with the size of its volume.
    pub(super) files: Vec<(File, u64)>,
}

impl Scratch {
    /// For volumes of these sizes.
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

    /// Restores the headroom.
    pub(super) fn extend(&self) -> Result<(), Errno> {
        for (file, size) in &self.files {
            let present = file.metadata().map_err(|_| Errno::EIO)?;
            let wanted = len_max(*size).min(present.len() + self.headroom);
            let lacking = wanted.saturating_sub(present.blocks() * 512);
            if lacking >= usable_bytes(&fstatvfs(file)?) {
                return Err(Errno::ENOSPC);
            }
            if lacking > wanted.min(self.headroom) / 8 {
                match fallocate(
                    file,
                    FallocateFlags::FALLOC_FL_KEEP_SIZE,
                    0,
                    wanted.cast_signed(),
                ) {
                    Ok(()) | Err(Errno::EOPNOTSUPP | Errno::EINTR) => {}
                    Err(errno) => return Err(errno),
                }
            }
        }
        Ok(())
    }
}

/// A qcow2 image with all data of a volume.
fn len_max(size: u64) -> u64 {
    size + size / 1024 + (1 << 20)
}

fn usable_bytes(filesystem: &Statvfs) -> u64 {
    let [free, total] = [filesystem.blocks_available(), filesystem.blocks()]
        .map(|it| it.saturating_mul(filesystem.fragment_size()));
    free.saturating_sub(RESERVE_MAX.min(total / 20))
}
