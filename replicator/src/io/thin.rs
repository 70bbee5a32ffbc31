//! Zeroes and free space on thin volumes (dm-thin). They have no Write Zeroes, so no hole can be punched in them, but
//! they free whole chunks that are discarded, which then read as zeroes (docs/dev/design.md#trim-and-thin-volumes).
//!
//! A discard alone proves nothing: dm-thin reports success even if it skipped chunks, because it was short of memory or
//! the pool's metadata is read-only. So the range is read afterwards, and what is not zero is written. This also zeroes
//! the chunks that are only partly in the range. It allocates nothing, since what is not zero is allocated already.
//!
//! Invariant: nothing relies on chunks that are not allocated unless the pool zeroes new ones. If it does not, the next
//! write to such a chunk brings back old data of other volumes in the rest of it.

use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::stat::{fstat, major, makedev, minor};

use super::buffer::{BUFFER_ALIGN, BufferPool};
use super::disk_queue::as_len;
use super::file_work::{read_all, write_all};
use super::op::IoFile;
use super::sys;
use super::write_cache::DEPTH_MAX;

/// The control device of device-mapper. Only root may open it.
pub(super) const CONTROL: &str = "/dev/mapper/control";

/// Most bytes that are read at a time.
const READ_LEN: u64 = 256 << 10;

/// Length in bytes of the chunks that the device with this number frees when they are discarded, and that then read as
/// zeroes. `None` for everything but such a thin volume.
pub(super) fn chunk_len(number: u64) -> Option<u64> {
    Some(ThinVolume::with_number(number)?.chunk_len)
}

/// A thin volume whose chunks read as zeroes while they are not mapped, as device-mapper describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThinVolume {
    /// Device number of its pool.
    pub pool: u64,
    /// Device number of the pool's metadata.
    pub metadata: u64,
    /// Its id in the pool.
    pub id: u64,
    /// Length of the pool's chunks in bytes.
    pub chunk_len: u64,
}

impl ThinVolume {
    /// `None` if the device with this number is no such volume.
    pub fn with_number(number: u64) -> Option<Self> {
        let control = File::options().read(true).write(true).open(CONTROL).ok()?;
        let table = |number| sys::device_mapper_table(&control, number).ok();
        let volume = table(number)?;
        let pool = pool_of_volume(&volume)?;
        let of_pool = table(pool)?;
        Some(Self {
            pool,
            chunk_len: chunk_len_of_pool(&of_pool)?,
            metadata: device_number(of_pool.split_whitespace().nth(1)?)?,
            id: volume.split_whitespace().nth(2)?.parse().ok()?,
        })
    }
}

/// Number of the device that holds the data of the thin volume with this number; `None` for any other device.
pub(super) fn data_device(number: u64) -> Option<u64> {
    // Opening the control device would load the driver on a host that does not use it.
    fs::metadata(format!(
        "/sys/dev/block/{}:{}/dm",
        major(number),
        minor(number)
    ))
    .ok()?;
    let control = File::options().read(true).write(true).open(CONTROL).ok()?;
    let table = |number| sys::device_mapper_table(&control, number).ok();
    let of_pool = table(pool_of_volume(&table(number)?)?)?;
    device_number(of_pool.split_whitespace().nth(2)?)
}

/// Whether a thin pool that does not zero new chunks may lie beneath the device with this number. May block.
pub(super) fn exposes_old_data(number: u64) -> bool {
    let table = |device: &Path| {
        let number = device_number(fs::read_to_string(device.join("dev")).ok()?.trim())?;
        let control = File::options().read(true).write(true).open(CONTROL).ok()?;
        match sys::device_mapper_table(&control, number) {
            // It has several targets, so it is no pool.
            Err(Errno::EINVAL) => Some(String::new()),
            table => table.ok(),
        }
    };
    let sysfs = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    may_skip_zeroing(Path::new(&sysfs), &table, 0)
}

/// Looks at the sysfs directory `device` and all devices beneath it. A `table` that is unknown may be such a pool's.
fn may_skip_zeroing(device: &Path, table: &dyn Fn(&Path) -> Option<String>, depth: usize) -> bool {
    let device = match device.join("partition").exists() {
        true => device.join(".."),
        false => device.to_owned(),
    };
    let skips = |table: String| table.contains("skip_block_zeroing");
    let members = fs::read_dir(device.join("slaves")).into_iter().flatten();
    depth > DEPTH_MAX
        || device.join("dm").exists() && table(&device).is_none_or(skips)
        || (members.flatten()).any(|it| may_skip_zeroing(&it.path(), table, depth + 1))
}

/// Number of a thin volume's pool, from the table of the volume: `thin POOL ID [ORIGIN]`. `None` for other tables, and
/// for a volume with an origin outside the pool: what is freed there reads as the origin.
fn pool_of_volume(table: &str) -> Option<u64> {
    let words: Vec<&str> = table.split_whitespace().collect();
    let ["thin", pool, _id] = words[..] else {
        return None;
    };
    device_number(pool)
}

/// Parses `MAJOR:MINOR`.
pub(super) fn device_number(word: &str) -> Option<u64> {
    let (major, minor) = word.split_once(':')?;
    Some(makedev(major.parse().ok()?, minor.parse().ok()?))
}

/// Length in bytes of a pool's chunks, from its table: `thin-pool METADATA DATA CHUNK_SECTORS LOW_WATER COUNT
/// FEATURE…`. `None` for other tables, and for a pool that does not zero new chunks or frees none.
fn chunk_len_of_pool(table: &str) -> Option<u64> {
    const SECTOR_LEN: u64 = 512;
    let words: Vec<&str> = table.split_whitespace().collect();
    let ["thin-pool", _, _, sectors, _, _, ref features @ ..] = words[..] else {
        return None;
    };
    let prevents_zeroing =
        |it: &&str| matches!(*it, "skip_block_zeroing" | "ignore_discard" | "read_only");
    let len = sectors.parse::<u64>().ok()?.checked_mul(SECTOR_LEN)?;
    (len > 0 && !features.iter().any(prevents_zeroing)).then_some(len)
}

/// Makes a range of a thin volume read as zeroes, and frees the whole chunks in it. The range consists of whole blocks.
///
/// # Errors
/// `EOPNOTSUPP` if the volume frees nothing (any more), as [`chunk_len`] says; otherwise the kernel's error.
pub(super) fn zero(file: &IoFile, offset: u64, len: u64) -> Result<(), Errno> {
    let end = offset.checked_add(len).ok_or(Errno::EFBIG)?;
    // Asked each time: `lvchange --zero n` changes the pool while its volumes are in use.
    let chunk_len = chunk_len(fstat(file)?.st_rdev).ok_or(Errno::EOPNOTSUPP)?;
    let discard = |chunks: &Range<u64>| sys::discard(file, chunks);
    discard_and_write(file, &(offset..end), chunk_len, discard)
}

fn discard_and_write(
    file: &IoFile,
    range: &Range<u64>,
    chunk_len: u64,
    discard: impl FnOnce(&Range<u64>) -> Result<(), Errno>,
) -> Result<(), Errno> {
    let chunks = whole_chunks(range, chunk_len);
    if !chunks.is_empty() {
        discard(&chunks)?;
    }
    write_what_is_not_zero(file, range, chunk_len)
}

/// The whole chunks in a range of bytes; empty if there are none.
fn whole_chunks(range: &Range<u64>, chunk_len: u64) -> Range<u64> {
    let start = range.start.next_multiple_of(chunk_len);
    let end = range.end - range.end % chunk_len;
    start..end.max(start)
}

/// Reads chunk by chunk: a write from the data in one to the data in another would allocate those between them.
fn write_what_is_not_zero(file: &IoFile, range: &Range<u64>, chunk_len: u64) -> Result<(), Errno> {
    let mut buffer = BufferPool::new().take(as_len(READ_LEN));
    let mut at = range.start;
    while at < range.end {
        let chunk_end = (at / chunk_len + 1) * chunk_len;
        let len = READ_LEN.min(range.end.min(chunk_end) - at);
        let bytes = &mut buffer.as_mut()[..as_len(len)];
        let data = match read_all(file, at, bytes) {
            Ok(count) if count == bytes.len() => data_in(bytes),
            // A write may repair a sector that cannot be read. If the device is broken, the write fails, too.
            Ok(_) | Err(_) => 0..bytes.len(),
        };
        if !data.is_empty() {
            let position = at + data.start as u64;
            let zeroes = &mut bytes[data];
            zeroes.fill(0);
            if write_all(file, position, zeroes)? != zeroes.len() {
                return Err(Errno::EIO);
            }
        }
        at += len;
    }
    Ok(())
}

/// From the first to the last page that is not all zero; empty if there is none.
fn data_in(bytes: &[u8]) -> Range<usize> {
    static ZEROES: [u8; BUFFER_ALIGN] = [0; BUFFER_ALIGN];
    let is_data = |page: &[u8]| *page != ZEROES[..page.len()];
    let first = bytes.chunks(BUFFER_ALIGN).position(is_data);
    let last = bytes.chunks(BUFFER_ALIGN).rposition(is_data);
    let (Some(first), Some(last)) = (first, last) else {
        return 0..0;
    };
    first * BUFFER_ALIGN..bytes.len().min((last + 1) * BUFFER_ALIGN)
}

#[cfg(test)]
mod tests {
    use nix::fcntl::{FallocateFlags, fallocate};
    use nix::unistd::{Whence, lseek};
    use proptest::prelude::*;

    use super::*;
    use crate::io::FileRoute;
    use crate::io::tests::scratch::Scratch;

    const BLOCK: u64 = crate::types::BLOCK_LEN;

    #[test]
    fn only_a_volume_without_an_outside_origin_has_a_pool() {
        assert_eq!(pool_of_volume("thin 253:4 1"), Some(makedev(253, 4)));
        for other in [
            "thin 253:4 1 253:9",
            "linear 8:16 2048",
            "snapshot-origin 253:4",
            "thin Fail",
            "thin pool 1",
            "",
        ] {
            assert_eq!(pool_of_volume(other), None, "{other}");
        }
    }

    #[test]
    fn a_pool_counts_only_if_it_zeroes_and_takes_discards() {
        for (features, len) in [
            ("0 ", Some(64 << 10)),
            ("1 no_discard_passdown ", Some(64 << 10)),
            ("1 error_if_no_space ", Some(64 << 10)),
            ("1 skip_block_zeroing ", None),
            ("2 ignore_discard error_if_no_space ", None),
            ("1 read_only ", None),
        ] {
            let table = format!("thin-pool 253:2 253:3 128 0 {features}");
            assert_eq!(chunk_len_of_pool(&table), len, "{table}");
        }
        for other in [
            "thin-pool 253:2 253:3 0 0 0 ",
            "thin-pool Fail",
            "linear 8:16 2048",
        ] {
            assert_eq!(chunk_len_of_pool(other), None, "{other}");
        }
    }

    #[test]
    fn a_pool_that_does_not_zero_is_found_beneath_other_layers() {
        let sysfs = Scratch::in_memory();
        let pool = "md0/slaves/thin/slaves/pool";
        for dir in [
            "md0/md0p1/partition",
            "md0/slaves/thin/dm",
            &format!("{pool}/dm"),
        ] {
            fs::create_dir_all(sysfs.path(dir)).unwrap();
        }
        for (features, expected) in [
            (Some("0"), false),
            (Some("1 skip_block_zeroing"), true),
            (None, true),
        ] {
            let table = |device: &Path| match device.ends_with("pool") {
                true => features.map(|it| format!("thin-pool 253:2 253:3 128 0 {it}")),
                false => Some("thin 253:4 1".to_owned()),
            };
            let found = may_skip_zeroing(&sysfs.path("md0/md0p1"), &table, 0);
            assert_eq!(found, expected, "{features:?}");
        }
    }

    fn open(path: &Path) -> IoFile {
        let file = File::options().read(true).write(true).open(path).unwrap();
        IoFile::new(file.into(), FileRoute::Threads)
    }

    fn punch(file: &IoFile, range: &Range<u64>) {
        let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let [start, len] =
            [range.start, range.end - range.start].map(|it| i64::try_from(it).unwrap());
        fallocate(file, flags, start, len).unwrap();
    }

    /// dm-thin reports success for chunks that it skipped.
    #[test]
    fn a_range_is_zero_whatever_the_discard_did_and_the_rest_stays() {
        const CHUNK: u64 = 64 << 10;
        let scratch = Scratch::on_disk();
        let path = scratch.path("thin");
        let range = 3 * BLOCK..11 * CHUNK + BLOCK;
        for skipped in [0, 1, 4, 10] {
            fs::write(&path, vec![7; 16 * as_len(CHUNK)]).unwrap();
            let file = open(&path);
            let discard = |chunks: &Range<u64>| {
                assert_eq!(*chunks, CHUNK..11 * CHUNK);
                if skipped < 10 {
                    punch(&file, &(chunks.start + skipped * CHUNK..chunks.end));
                }
                Ok(())
            };
            discard_and_write(&file, &range, CHUNK, discard).unwrap();
            let found = fs::read(&path).unwrap();
            let is_right = |(at, byte): (usize, &u8)| {
                let is_inside = range.contains(&(at as u64));
                *byte == if is_inside { 0 } else { 7 }
            };
            assert!(found.iter().enumerate().all(is_right), "{skipped} skipped");
        }
    }

    #[test]
    fn chunks_that_were_freed_stay_free_between_two_that_were_not() {
        const CHUNK: u64 = 64 << 10;
        let scratch = Scratch::on_disk();
        let path = scratch.path("thin");
        fs::write(&path, vec![7; 4 * as_len(CHUNK)]).unwrap();
        let file = open(&path);
        let discard = |chunks: &Range<u64>| {
            punch(&file, chunks);
            Ok(())
        };
        let range = BLOCK..4 * CHUNK - BLOCK;
        discard_and_write(&file, &range, CHUNK, discard).unwrap();
        let data = lseek(&file, i64::try_from(CHUNK).unwrap(), Whence::SeekData);
        assert_eq!(data, Ok(i64::try_from(3 * CHUNK).unwrap()));
    }

    /// A resync sends the zeroes of a whole disk: they must not fill the pool.
    #[test]
    fn nothing_is_written_where_nothing_is_allocated() {
        let scratch = Scratch::on_disk();
        let path = scratch.file("thin", 1 << 20);
        let discard = |_: &Range<u64>| Ok(());
        let range = BLOCK..(1 << 20) - BLOCK;
        discard_and_write(&open(&path), &range, 64 << 10, discard).unwrap();
        assert_eq!(lseek(open(&path), 0, Whence::SeekData), Err(Errno::ENXIO));
    }

    #[test]
    fn a_device_that_is_no_thin_volume_is_left_alone() {
        let scratch = Scratch::on_disk();
        let path = scratch.path("thick");
        fs::write(&path, [7; 1 << 13]).unwrap();
        assert_eq!(zero(&open(&path), 0, 1 << 13), Err(Errno::EOPNOTSUPP));
        assert_eq!(fs::read(&path).unwrap(), [7; 1 << 13]);
    }

    proptest! {
        /// Compared with a look at each chunk: those of which every block is in the range, and no others.
        #[test]
        fn whole_chunks_are_those_without_a_block_outside(
            start in 0..200_u64,
            count in 0..200_u64,
            chunk in 1..40_u64,
        ) {
            let blocks = start..start + count;
            let found = whole_chunks(&(start * BLOCK..blocks.end * BLOCK), chunk * BLOCK);
            for nr in 0..400 / chunk + 1 {
                let is_whole = (nr * chunk..(nr + 1) * chunk).all(|it| blocks.contains(&it));
                let is_found = found.contains(&(nr * chunk * BLOCK));
                prop_assert_eq!(is_found, is_whole, "chunk {}", nr);
            }
            prop_assert!(found.start <= found.end);
            prop_assert!(found.start.is_multiple_of(chunk * BLOCK));
            prop_assert!(found.is_empty() || found.end.is_multiple_of(chunk * BLOCK));
        }

        #[test]
        fn data_is_found_from_the_first_to_the_last_page_that_has_some(
            pages in prop::collection::vec(any::<bool>(), 0..20),
        ) {
            let mut bytes = vec![0_u8; pages.len() * BUFFER_ALIGN];
            for (nr, _) in pages.iter().enumerate().filter(|(_, has_data)| **has_data) {
                bytes[nr * BUFFER_ALIGN + nr * 100] = 1;
            }
            let found = data_in(&bytes);
            let mut outside = bytes[..found.start].iter().chain(&bytes[found.end..]);
            prop_assert!(outside.all(|byte| *byte == 0));
            let has_data = |page: usize| bytes[page..page + BUFFER_ALIGN].contains(&1);
            let is_tight = found.is_empty()
                || has_data(found.start) && has_data(found.end - BUFFER_ALIGN);
            prop_assert!(is_tight);
        }
    }
}
