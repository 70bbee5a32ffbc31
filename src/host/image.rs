//! Reads the disk or snapshot of a volume in chunks, past the page cache, and finds its holes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::statfs::{FsType, fstatfs};
use nix::unistd::{Whence, lseek};

use super::lvm::thin::ThinVolume;
use crate::files::open_direct;

/// The unit in which copies of a volume are read and compared.
pub const CHUNK_LEN: usize = 1 << 20;

/// The alignment of a buffer for direct I/O.
const ALIGNMENT: usize = 4096;

/// The `statfs` magic number of ZFS.
const ZFS: FsType = FsType(0x2fc1_2fc1);

/// Most ranges that [`coalesce`] returns, so that the list fits into one reply of the daemon.
const EXTENTS_MAX: usize = 1 << 16;

/// A file or device with the raw data of a volume.
#[derive(Debug)]
pub struct RawImage {
    path: PathBuf,
    file: File,
    size: u64,
    buffer: Vec<u8>,
}

impl RawImage {
    /// Opens the first `size` bytes for reading.
    pub fn open(path: &Path, size: u64) -> io::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            file: open_direct(path)?,
            size,
            buffer: vec![0; CHUNK_LEN + ALIGNMENT],
        })
    }

    /// The chunk at `offset`, up to the end of the volume.
    pub fn read_chunk(&mut self, offset: u64) -> io::Result<&[u8]> {
        let start = self.buffer.as_ptr().align_offset(ALIGNMENT);
        let chunk = &mut self.buffer[start..][..chunk_len(offset, self.size)];
        self.file.read_exact_at(chunk, offset)?;
        Ok(chunk)
    }

    /// The ranges that may hold data, in ascending order; everything else reads as zeroes. They come from a thin
    /// volume's mappings or a file's holes. If neither is known, the whole volume is one range.
    pub fn extents(&self) -> Vec<Range<u64>> {
        let known = match ThinVolume::of(&self.path) {
            Some(thin) => thin.data_ranges(self.size).ok().map(coalesce),
            None => self.file_extents(),
        };
        known.unwrap_or_else(|| coalesce(Some(0..self.size)))
    }

    fn file_extents(&self) -> Option<Vec<Range<u64>>> {
        // A file that is shorter than the volume has no known extents. Its missing end must cause a read error, and not
        // pass for a hole.
        self.file
            .metadata()
            .ok()
            .filter(|file| file.len() >= self.size)?;
        let mut next = 0;
        Some(coalesce(std::iter::from_fn(|| {
            let extent = next_extent(&self.file, next).unwrap_or(Some(next..self.size))?;
            let start = extent.start;
            next = extent.end.max(start + 1).min(self.size);
            (start < next).then_some(start..next)
        })))
    }
}

/// Length of the chunk at `offset` of a volume of `size` bytes.
pub fn chunk_len(offset: u64, size: u64) -> usize {
    usize::try_from(size.saturating_sub(offset)).map_or(CHUNK_LEN, |left| left.min(CHUNK_LEN))
}

/// The digest by which hosts compare a chunk.
pub fn digest(chunk: &[u8]) -> String {
    blake3::hash(chunk).to_hex().to_string()
}

/// Merges ranges that touch or overlap; they must be sorted by their starts. If more than `EXTENTS_MAX` remain, it
/// also merges across gaps, doubling the gap length until few enough are left.
pub fn coalesce(ranges: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let absorbs = |last: &mut Range<u64>, next: &Range<u64>, gap: u64| {
        let is_near = next.start <= last.end.saturating_add(gap);
        if is_near {
            last.end = last.end.max(next.end);
        }
        is_near
    };
    let (mut all, mut gap) = (Vec::new(), 0);
    for range in ranges {
        if !all
            .last_mut()
            .is_some_and(|last| absorbs(last, &range, gap))
        {
            all.push(range);
        }
        while all.len() > EXTENTS_MAX {
            gap = gap.saturating_mul(2).max(ALIGNMENT as u64);
            all.dedup_by(|next, last| absorbs(last, next, gap));
        }
    }
    all
}

/// The first offset at or after `from` that the filesystem does not call a hole. See [`may_hide_data`].
pub fn next_data(file: &File, from: u64) -> io::Result<Option<u64>> {
    match lseek(file, from.cast_signed(), Whence::SeekData) {
        Ok(found) => Ok(Some(found.cast_unsigned().max(from))),
        Err(Errno::ENXIO) => Ok(None),
        // This device or filesystem cannot tell, so anything may be there.
        Err(Errno::EINVAL) => Ok(Some(from)),
        Err(errno) => Err(errno.into()),
    }
}

/// Whether the file is on ZFS, of which several releases report holes in place of data that were just written or cloned.
pub(crate) fn may_hide_data(file: &File) -> io::Result<bool> {
    Ok(fstatfs(file)?.filesystem_type() == ZFS)
}

/// The next range that a copy has to read: from `from` on, without the holes that are certain.
pub fn next_extent(file: &File, from: u64) -> io::Result<Option<Range<u64>>> {
    next_extent_if(may_hide_data(file)?, file, from)
}

fn next_extent_if(hides_data: bool, file: &File, from: u64) -> io::Result<Option<Range<u64>>> {
    if hides_data {
        return Ok((from < file.metadata()?.len()).then_some(from..u64::MAX));
    }
    let hole = |start: u64| lseek(file, start.cast_signed(), Whence::SeekHole);
    Ok(next_data(file, from)?.map(|start| start..hole(start).map_or(u64::MAX, i64::cast_unsigned)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As in <https://github.com/openzfs/zfs/issues/15526>.
    #[test]
    fn a_copy_reads_what_zfs_calls_a_hole() {
        let dir = test_common::TestDir::new("holes");
        let file = File::create(dir.join("image")).unwrap();
        file.set_len(1 << 20).unwrap();
        assert_eq!(next_extent_if(false, &file, 4096).unwrap(), None);
        let on_zfs = |from| next_extent_if(true, &file, from).unwrap();
        assert_eq!(
            (on_zfs(4096), on_zfs(1 << 20)),
            (Some(4096..u64::MAX), None)
        );
    }

    #[test]
    fn a_long_list_loses_short_gaps_but_no_data() {
        let ranges = || {
            (0..200_000_u64)
                .map(|nr| ((nr / 4) << 30) + ((nr % 4) << 16))
                .map(|at| at..at + 512)
        };
        let joined = coalesce(ranges());
        assert_eq!(joined.len(), 50_000);
        for range in ranges() {
            assert!(joined[joined.partition_point(|it| it.end < range.end)].start <= range.start);
        }
        assert_eq!(coalesce([0..9, 2..3, 9..10, 11..12]), [0..10, 11..12]);
    }
}
