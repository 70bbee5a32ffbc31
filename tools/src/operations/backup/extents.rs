//! Which clusters of a source have to be read.

use std::fs::File;
use std::ops::Range;
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::error::{Result, reading};
use super::qcow2::CLUSTER;

/// Extents ascend and do not overlap. The clusters between them are zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) clusters: Range<u64>,
    /// They are known to be as in the previous backup.
    pub(super) is_unchanged: bool,
}

pub(super) type Extents<'a> = Box<dyn Iterator<Item = Result<Extent>> + Send + 'a>;

/// All but the holes of a file, up to byte `size`; all of a device.
pub(super) fn allocated<'a>(file: &'a File, path: &'a Path, size: u64) -> Extents<'a> {
    let seek = move |offset: u64, whence| {
        lseek(file, offset.cast_signed(), whence).map(i64::cast_unsigned)
    };
    let mut next = 0;
    Box::new(std::iter::from_fn(move || {
        let from = Some(next * CLUSTER).filter(|it| *it < size)?;
        let data = seek(from, Whence::SeekData);
        let (start, end) = match data.and_then(|it| Ok((it, seek(it, Whence::SeekHole)?))) {
            Ok(found) => found,
            Err(Errno::ENXIO) => return None,
            Err(Errno::EINVAL) => (from, size),
            Err(errno) => return Some(Err(reading(path)(errno.into()))),
        };
        next = end.max(start + 1).min(size).div_ceil(CLUSTER);
        (start < size).then_some(Ok(Extent {
            clusters: start / CLUSTER..next,
            is_unchanged: false,
        }))
    }))
}
