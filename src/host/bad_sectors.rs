//! Reads files and devices on disks that may not return every sector.
//!
//! If power fails in the middle of a write, some disks answer that sector with an error until it is written again. The
//! formats of a replica's metadata and of the voter store (a node's file of quorum votes) tolerate a lost sector. So a
//! page that cannot be read is replaced by a filler that their parsers reject as damaged, and the other pages are used.

use std::io;
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use replicator::meta::PAGE_LEN;
use replicator::meta::superblock::unreadable_page;

/// Reads whole pages. In place of each page that the disk cannot read stands an [`unreadable_page`].
///
/// # Errors
/// Any other error.
pub fn read(file: &impl FileExt, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    read_by(buffer, offset, |part, at| file.read_exact_at(part, at))
}

/// Like [`read`], but with another function that reads.
///
/// # Errors
/// Any error of `read`, unless a single page cannot be read.
pub(crate) fn read_by(
    buffer: &mut [u8],
    offset: u64,
    mut read: impl FnMut(&mut [u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    match read(buffer, offset) {
        Err(error) if is_bad_sector(&error) => {}
        done => return done,
    }
    // One bad sector fails the whole read, so read again page by page.
    for (part, at) in buffer
        .chunks_mut(PAGE_LEN)
        .zip((offset..).step_by(PAGE_LEN))
    {
        match read(part, at) {
            Err(error) if is_bad_sector(&error) => {
                part.copy_from_slice(&unreadable_page()[..part.len()]);
            }
            done => done?,
        }
    }
    Ok(())
}

/// Whether the disk answers, but cannot read the data.
fn is_bad_sector(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    // The kernel returns ENODATA if the disk itself reports a medium error.
    matches!(errno, Some(Errno::EIO | Errno::ENODATA | Errno::EILSEQ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_range_with_a_bad_sector_only_its_page_is_lost() {
        let bad = |errno: Errno| {
            move |part: &mut [u8], at: u64| {
                let end = at + u64::try_from(part.len()).unwrap_or(0);
                if (at..end).contains(&9000) {
                    return Err(errno.into());
                }
                part.fill(7);
                Ok(())
            }
        };
        for errno in [Errno::EIO, Errno::ENODATA] {
            let mut buffer = vec![0; 4 * PAGE_LEN];
            read_by(&mut buffer, 4096, bad(errno)).expect("the disk answers");
            let (pages, _) = buffer.as_chunks::<PAGE_LEN>();
            let lost = unreadable_page();
            assert_eq!(pages, [[7; PAGE_LEN], lost, [7; PAGE_LEN], [7; PAGE_LEN]]);
        }
        assert!(read_by(&mut [0; PAGE_LEN], 8192, bad(Errno::ENXIO)).is_err());
    }
}
