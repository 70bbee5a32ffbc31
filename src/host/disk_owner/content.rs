//! Recognises what is on a disk from signatures and samples, as `blkid -p` does, so that data are not overwritten by
//! mistake. Also tests whether a disk is blank, and computes a checksum of samples by which two disks can be compared
//! quickly.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crc32c::crc32c_append;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use replicator::types::ByteLen;

use crate::image::{chunk_len, may_hide_data, next_data};

/// Bytes read at each end of a disk, where all known formats have their signatures.
const END_LEN: u64 = 2 << 20;
/// Most bytes of one read; the first one holds all signatures. It is small because glibc keeps a freed buffer for each
/// thread that has checked a disk.
const PIECE_LEN: u64 = 256 << 10;
/// A device counts as blank only if this much at its start is zero, since data may begin at an offset.
const HEAD_LEN: u64 = 32 << 20;
/// The disk is divided into this many parts, and a sample is read at the start of each.
const SAMPLE_COUNT: u64 = 64;
const SAMPLE_LEN: u64 = 4096;
/// Most ranges of a file's data that are read, [`END_LEN`] each. This bounds how long the check delays the attach of a replica.
const READS_MAX: usize = 128;

/// What is on a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Content {
    /// It seems to be empty.
    #[default]
    Nothing,
    /// Something that is not recognised, such as what earlier logical volumes left there.
    Unknown,
    /// Something that people create on purpose, in words.
    Known(&'static str),
}

/// The signatures of known formats: offset, magic bytes, and the format in words.
const SIGNATURES: &[(usize, &[u8], &str)] = &[
    (0, b"QFI\xfb", "a qcow2 image"),
    (0, b"LUKS\xba\xbe", "an encrypted disk (LUKS)"),
    (0, b"XFSB", "a filesystem (XFS)"),
    (3, b"NTFS    ", "a filesystem (NTFS)"),
    (54, b"FAT1", "a filesystem (FAT)"),
    (82, b"FAT32", "a filesystem (FAT)"),
    (0x438, b"\x53\xef", "a filesystem (ext4)"),
    (0x400, b"\x10\x20\xf5\xf2", "a filesystem (F2FS)"),
    (0x1_0040, b"_BHRfS_M", "a filesystem (btrfs)"),
    (0x1_0034, b"ReIsEr", "a filesystem (ReiserFS)"),
    (0x8000, b"JFS1", "a filesystem (JFS)"),
    (0x8001, b"CD001", "a filesystem (ISO 9660)"),
    (0, b"LABELONE", "a physical volume of LVM"),
    (512, b"LABELONE", "a physical volume of LVM"),
    (1024, b"LABELONE", "a physical volume of LVM"),
    (1536, b"LABELONE", "a physical volume of LVM"),
    (0, b"\xfc\x4e\x2b\xa9", "a part of a RAID array"),
    (4096, b"\xfc\x4e\x2b\xa9", "a part of a RAID array"),
    (4086, b"SWAPSPACE2", "swap space"),
    (4086, b"SWAP-SPACE", "swap space"),
    (512, b"EFI PART", "a partition table"),
    (4096, b"EFI PART", "a partition table"),
    // This one is last, since most filesystems that one can boot from have it, too.
    (510, b"\x55\xaa", "a partition table"),
];

/// The byte range of the uberblock ring in a ZFS label. ZFS writes its slots in turn, so any of them may have the
/// magic.
const ZFS_RING: core::ops::Range<usize> = 0x2_0000..0x4_0000;
const ZFS_SLOT_LEN: usize = 1024;
const ZFS_UBERBLOCK_MAGIC: &[u8] = b"\x0c\xb1\xba\x00";

/// Finds out what is on a file or device. May block, like any read.
///
/// # Errors
/// If it cannot be read: then nothing is known of it.
pub fn content_of(disk: &Path) -> io::Result<Content> {
    content_before(disk, ByteLen::ALL)
}

/// Whether no data is found on a disk before `end`, recognised or not. May block, like any read.
///
/// # Errors
/// If it cannot be read.
pub fn is_blank(disk: &Path, end: ByteLen) -> io::Result<bool> {
    // A filesystem knows where a sparse file has data, which may be between the sampled places.
    if let Some(is_zero) = disk.is_file().then(|| is_still_zero(disk, end)).flatten() {
        return Ok(is_zero);
    }
    if content_before(disk, end)? != Content::Nothing {
        return Ok(false);
    }
    Reader::open(disk, end)?.is_zero(0, HEAD_LEN)
}

/// Classifies the bytes before `end`, from both ends of that range and from samples between them.
fn content_before(disk: &Path, end: ByteLen) -> io::Result<Content> {
    let mut reader = Reader::open(disk, end)?;
    if let Some(what) = known_format(reader.read(0, PIECE_LEN)?) {
        return Ok(Content::Known(what));
    }
    let ends = [0, reader.len.saturating_sub(END_LEN)].map(|at| (at, END_LEN));
    for (at, len) in ends.into_iter().chain(samples(reader.len)) {
        if !reader.is_zero(at, len)? {
            return Ok(Content::Unknown);
        }
    }
    Ok(Content::Nothing)
}

/// A checksum of some places of a disk before `end`. If it is the same for two disks of one length, they seem to hold the same.
/// Mounting a filesystem in the first partition changes it. May block, like any read.
///
/// # Errors
/// If it cannot be read.
pub fn sample_checksum(disk: &Path, end: ByteLen) -> io::Result<u32> {
    let mut reader = Reader::open(disk, end)?;
    let mut likeness = 0;
    for (at, len) in pieces(0, END_LEN).chain(samples(reader.len)) {
        likeness = crc32c_append(likeness, reader.read(at, len)?);
    }
    Ok(likeness)
}

/// Whether a disk that was all zeroes up to `end` still is. `None` if it cannot be read, or if `READS_MAX` reads do
/// not cover a file's data. May block, like any read.
///
/// A block device is only sampled. In a file, every range that `SEEK_DATA` reports is read. The existence of such a
/// range does not prove a write: space that `fallocate` has reserved becomes data, too, when somebody reads it. A file
/// on ZFS gets both checks.
pub fn is_still_zero(disk: &Path, end: ByteLen) -> Option<bool> {
    let seems_empty = || Some(content_before(disk, end).ok()? == Content::Nothing);
    if !disk.is_file() {
        return seems_empty();
    }
    let mut reader = Reader::open(disk, end).ok()?;
    if may_hide_data(&reader.file).ok()? && !seems_empty()? {
        return Some(false);
    }
    // Without read-ahead, which would turn reserved space into data before the next `lseek`.
    posix_fadvise(&reader.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM).ok()?;
    let mut from = 0;
    for _ in 0..READS_MAX {
        let Some(at) = next_data(&reader.file, from).ok()?.filter(|at| *at < end.0) else {
            return Some(true);
        };
        if !reader.is_zero(at, END_LEN).ok()? {
            return Some(false);
        }
        from = at + END_LEN;
    }
    None
}

/// The format whose signature is in `begin`, the first bytes of a disk.
fn known_format(begin: &[u8]) -> Option<&'static str> {
    let has = |at: usize, mark: &[u8]| begin.get(at..).is_some_and(|rest| rest.starts_with(mark));
    let known = SIGNATURES.iter().find(|(at, mark, _)| has(*at, mark));
    let known = known.map(|(.., what)| *what);
    known.or_else(|| {
        let mut places = ZFS_RING.step_by(ZFS_SLOT_LEN);
        let is_zfs = places.any(|at| has(at, ZFS_UBERBLOCK_MAGIC));
        is_zfs.then_some("a part of a ZFS pool")
    })
}

/// The offset and length of each sample of a disk of `len` bytes.
fn samples(len: u64) -> impl Iterator<Item = (u64, u64)> {
    (1..SAMPLE_COUNT).map(move |nr| (len / SAMPLE_COUNT * nr, SAMPLE_LEN))
}

/// Cuts a range into pieces of at most [`PIECE_LEN`] bytes, each with its offset and length.
fn pieces(at: u64, len: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..len.div_ceil(PIECE_LEN))
        .map(move |nr| (at + nr * PIECE_LEN, PIECE_LEN.min(len - nr * PIECE_LEN)))
}

/// Reads the first `len` bytes of a disk, and leaves out whatever is asked for beyond them.
struct Reader {
    file: File,
    len: u64,
    buffer: Vec<u8>,
}

impl Reader {
    fn open(disk: &Path, end: ByteLen) -> io::Result<Self> {
        let mut file = File::open(disk)?;
        let len = file.seek(SeekFrom::End(0))?.min(end.0);
        let buffer = vec![0; chunk_len(0, PIECE_LEN)];
        Ok(Self { file, len, buffer })
    }

    /// Reads at most [`PIECE_LEN`] bytes.
    fn read(&mut self, at: u64, len: u64) -> io::Result<&[u8]> {
        let piece = &mut self.buffer[..chunk_len(at, self.len.min(at + len))];
        self.file.read_exact_at(piece, at)?;
        Ok(piece)
    }

    fn is_zero(&mut self, at: u64, len: u64) -> io::Result<bool> {
        for (at, len) in pieces(at, len) {
            if !is_zero(self.read(at, len)?) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Compares slices, which is many times faster than a loop over megabytes of single bytes.
fn is_zero(bytes: &[u8]) -> bool {
    static ZEROES: [u8; 4096] = [0; 4096];
    let mut pieces = bytes.chunks(ZEROES.len());
    pieces.all(|piece| piece == &ZEROES[..piece.len()])
}

#[cfg(test)]
mod tests {
    use nix::fcntl::{FallocateFlags, fallocate};

    use super::*;
    use test_common::TestDir;

    /// What is found on an otherwise empty file with these bytes at `at`.
    fn with(bytes: &[u8], at: u64) -> Content {
        let dir = TestDir::new("content");
        let path = dir.join("disk");
        let file = File::create(&path).unwrap();
        file.set_len(64 << 20).unwrap();
        file.write_all_at(bytes, at).unwrap();
        content_of(&path).unwrap()
    }

    #[test]
    fn a_disk_with_something_at_an_end_or_all_over_is_not_empty() {
        assert_eq!(with(&[0], 7), Content::Nothing);
        for at in [0, 0x439, END_LEN - 1, (62 << 20) + 5000, (64 << 20) - 1] {
            assert_eq!(with(&[1], at), Content::Unknown, "{at}");
        }
        assert_eq!(with(&vec![7; 3 << 20], 30 << 20), Content::Unknown);
        assert!(content_of(Path::new("/nowhere")).is_err());
    }

    /// Two hosts compare this checksum, also while their versions differ.
    #[test]
    fn the_checksum_is_of_the_first_two_mebibytes_and_63_samples() {
        let dir = TestDir::new("checksum");
        let path = dir.join("disk");
        let data = Vec::from_iter((0..251).cycle().take(4 << 20));
        std::fs::write(&path, &data).unwrap();
        for len in [1000, (1 << 20) + 512, 3 << 20] {
            let mut read = data[..len.min(2 << 20)].to_vec();
            for at in (1..64).map(|nr| len / 64 * nr) {
                read.extend(&data[at..len.min(at + 4096)]);
            }
            let checksum = sample_checksum(&path, ByteLen(len as u64)).unwrap();
            assert_eq!(checksum, crc32c::crc32c(&read), "{len}");
        }
    }

    #[test]
    fn space_that_was_reserved_and_read_is_still_zero_until_somebody_writes() {
        let dir = TestDir::new("reserved");
        let path = dir.join("disk");
        let file = File::create(&path).unwrap();
        // On a filesystem that cannot reserve space, it is a hole.
        if fallocate(&file, FallocateFlags::empty(), 0, 8 << 20).is_err() {
            file.set_len(8 << 20).unwrap();
        }
        assert_eq!(is_still_zero(&path, ByteLen::ALL), Some(true));
        // Reads the file, as `file` and `blkid` do.
        assert_eq!(content_of(&path).unwrap(), Content::Nothing);
        assert_eq!(is_still_zero(&path, ByteLen::ALL), Some(true));
        file.write_all_at(&[1], 5 << 20).unwrap();
        assert_eq!(is_still_zero(&path, ByteLen::ALL), Some(false));
        std::fs::remove_file(&path).unwrap();
        assert_eq!(is_still_zero(&path, ByteLen::ALL), None);
    }

    #[test]
    fn what_people_make_on_a_disk_is_recognised() {
        for (at, mark, what) in SIGNATURES {
            assert_eq!(with(mark, *at as u64), Content::Known(what), "{at}");
        }
        let zfs = with(ZFS_UBERBLOCK_MAGIC, 0x2_0000 + 37 * 1024);
        assert_eq!(zfs, Content::Known("a part of a ZFS pool"));
        // A filesystem counts more than the boot sector in front of it.
        let mut begin = vec![0; 1024];
        begin[510..512].copy_from_slice(b"\x55\xaa");
        begin[3..11].copy_from_slice(b"NTFS    ");
        assert_eq!(with(&begin, 0), Content::Known("a filesystem (NTFS)"));
    }
}
