//! A reader and a writer for the part of qcow2 version 3 that backups use: clusters of 64 KiB, zero clusters and a
//! backing file. This file has the constants of the format.
//!
//! twinblk does not use QEMU's tools for this. A backup also needs a hash of each cluster, for which the source would
//! have to be read a second time. And `qemu-img commit` overwrites its target before the merge is known to succeed. The
//! reader still accepts an image that `qemu-img commit` has changed.

mod cluster_set;
mod reader;
mod writer;

pub(super) use self::cluster_set::ClusterSet;
pub(super) use self::reader::{Image, Mapping, Tables};
pub(super) use self::writer::{FreeClusters, Writer};

const CLUSTER_BITS: u32 = 16;
pub(super) const CLUSTER_LEN: usize = 1 << CLUSTER_BITS;
pub(super) const CLUSTER: u64 = 1 << CLUSTER_BITS;
/// Entries of an L2 table, and of a cluster of the refcount table.
const TABLE_ENTRIES: u64 = CLUSTER / 8;
/// Refcounts have 2 to the power of this many bits.
const REFCOUNT_ORDER: u64 = 4;
/// Refcounts in a refcount block.
const BLOCK_ENTRIES: u64 = CLUSTER / 2;

const MAGIC_AND_VERSION: &[u8; 8] = b"QFI\xfb\0\0\0\x03";
const HEADER_LEN: u64 = 104;
/// A disk writes this much atomically. It holds all of a header that is written here.
const SECTOR_LEN: usize = 512;
/// The header extension that names the format of the backing file.
const BACKING_FORMAT: &[u8; 16] = b"\xe2\x79\x2a\xca\0\0\0\x05qcow2\0\0\0";

/// Parts of an L1 or L2 entry. `COPIED` means that the refcount is 1.
const COPIED: u64 = 1 << 63;
const OFFSET: u64 = 0x00ff_ffff_ffff_0000;
const ZERO: u64 = 1;

/// Decodes a big-endian field of up to eight bytes.
pub(super) fn number(big_endian: &[u8]) -> u64 {
    (big_endian.iter()).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Converts an offset or a length for indexing. A value that does not fit saturates, and so is out of bounds.
pub(super) fn index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
