//! Defines the marker that flags a volume as half written by a rollback or a restore. Such a command writes the marker
//! to the volume's first sector before it overwrites the rest, and replaces it last.
//!
//! The daemon also records the unfinished command on the host's root disk. If that disk is lost during a restore, only
//! the marker is left to keep the volume's mixture of old and new blocks from being served and backed up.

/// A disk writes this much atomically.
pub const SECTOR_LEN: usize = 512;

const TEXT: &[u8] = b"twinblk: this volume is half written by a rollback or a restore\n";

/// The marker: one sector, filled with repetitions of a readable text. It has no boot signature, so no firmware boots
/// from the volume.
pub fn marker() -> [u8; SECTOR_LEN] {
    std::array::from_fn(|at| TEXT[at % TEXT.len()])
}

/// Whether `data`, the beginning of a volume, has the marker.
pub fn has_marker(data: &[u8]) -> bool {
    data.starts_with(TEXT) && data.starts_with(&marker())
}
