//! Finds the *holes* of an LVM thin volume: the chunks that its thin pool has not mapped, and that read as zeroes.
//!
//! The data path asks for them when a client first wants to know which parts of a volume are allocated
//! (docs/dev/design.md#trim-and-thin-volumes). The mappings come from `thin_dump`, run on the pool's metadata.

use replicator::io::{Holes, ThinVolume};

use super::subprocess;
use twinblk_host::lvm::LvmError;
use twinblk_host::lvm::thin::ThinPool;

/// Why the holes of a thin volume are not known.
#[derive(Debug, thiserror::Error)]
pub enum HolesError {
    #[error("it no longer zeroes or frees chunks")]
    Changed,
    #[error("thin_dump: {0}")]
    Dump(#[from] LvmError),
}

/// The holes among the first `len` bytes of the block device with this device number, at one moment during the call.
/// May take seconds, and hangs if the thin pool hangs.
pub fn find(number: u64, len: u64) -> Result<Holes, HolesError> {
    let volume = ThinVolume::with_number(number).ok_or(HolesError::Changed)?;
    let pool = ThinPool {
        device: volume.pool,
        metadata: volume.metadata,
        chunk_len: volume.chunk_len,
    };
    let mut holes = Holes::all(len);
    pool.mappings(subprocess::command("sh"), volume.id, len, |range| {
        holes.fill(&range)
    })?;
    Ok(holes)
}
