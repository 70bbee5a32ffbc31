//! The marker by which a volume itself says that a rollback or a restore has half written it.
//!
//! The record of that task is on the root disk. If a host loses that disk during a restore, only the marker is left to
//! keep its mixture of old and new blocks from being served and backed up.

/// A disk writes this much atomically.
pub const SECTOR_LEN: usize = 512;

const TEXT: &[u8] = b"twinblk: this volume is half written by a rollback or a restore\n";

/// The first sector of the first volume that is being replaced. No firmware boots from it.
pub fn marker() -> [u8; SECTOR_LEN] {
    std::array::from_fn(|at| TEXT[at % TEXT.len()])
}

/// Whether `data`, the beginning of a volume, has the marker.
pub fn has_marker(data: &[u8]) -> bool {
    data.starts_with(TEXT) && data.starts_with(&marker())
}
