//! Makes a new logical volume read as zeroes, so that its resource needs no first copy.
//!
//! A new volume holds what earlier volumes left there, so two of them are equal only once both are zeroed. That takes
//! a moment on a device that does it by discarding blocks. Otherwise the data of the first Primary are copied to the
//! other node.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::time::Duration;

use nix::fcntl::{FallocateFlags, fallocate};

use crate::context::clock;
use twinblk_host::disk_identity;
use twinblk_host::wait::{Deadline, Timeout};

/// Bytes zeroed first: few, in case the device really writes them.
const FIRST_STEP: u64 = 64 << 20;

/// Bytes zeroed at a time from then on.
const STEP: u64 = 1 << 30;

/// Longest time for one step: a slower device writes the zeroes, and guests on the same disks wait for it.
const STEP_TIME_MAX: Duration = Duration::from_secs(1);

/// Discards all blocks of a block device, whatever it holds, and returns whether every byte certainly reads as zero
/// from now on. Returns `false` for anything that is not a block device.
pub(super) fn make_zero(locked: &File) -> bool {
    let zeroed = zero_all(locked, Deadline::after(Timeout::Change));
    // A disk that could not be zeroed is copied like any other.
    zeroed.unwrap_or(false)
}

fn zero_all(locked: &File, deadline: Deadline) -> io::Result<bool> {
    let metadata = locked.metadata()?;
    if !metadata.file_type().is_block_device() || !discards(metadata.rdev()) {
        return Ok(false);
    }
    // The locked descriptor is read-only. This path opens the same device for writing, even if its name means another
    // one by now.
    let path = disk_identity::path_of(locked);
    let mut device = File::options().read(true).write(true).open(path)?;
    let len = device.seek(SeekFrom::End(0))?;
    let (mut at, mut step) = (0, FIRST_STEP);
    while at < len {
        let begun = clock::now();
        punch(&device, at, step.min(len - at))?;
        at += step;
        // Time matters only while something is left to do.
        if at < len && (deadline.is_over() || begun.elapsed() > STEP_TIME_MAX) {
            return Ok(false);
        }
        step = STEP;
    }
    device.sync_all()?;
    Ok(true)
}

/// Discards a range. The kernel succeeds only if the range reads as zeroes afterwards, and never writes zeroes
/// itself: a device that may return anything for discarded blocks refuses (`BLKDEV_ZERO_NOFALLBACK`).
fn punch(device: &File, at: u64, len: u64) -> io::Result<()> {
    let signed = |value: u64| i64::try_from(value).map_err(io::Error::other);
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    Ok(fallocate(device, flags, signed(at)?, signed(len)?)?)
}

/// Whether the device discards blocks. Hard disks may only be able to write zeroes by themselves, which takes as long
/// as any other write.
fn discards(number: u64) -> bool {
    let limit = fs::read_to_string(disk_identity::sysfs(number).join("queue/discard_max_bytes"));
    limit.is_ok_and(|text| text.trim().parse::<u64>().is_ok_and(|bytes| bytes > 0))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::process::Command;

    use super::*;
    use test_common::TestDir;

    fn losetup(words: &[&str]) -> Option<String> {
        let output = Command::new("losetup").args(words).output().ok()?;
        let said = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| said.trim().to_owned())
    }

    #[test]
    fn a_device_that_gives_space_back_is_zeroed_whole_and_a_file_is_left_alone() {
        const LEN: usize = 3 << 20;
        let dir = TestDir::new("zeroing");
        let path = dir.join("disk");
        fs::write(&path, vec![7; LEN]).unwrap();
        assert!(!make_zero(&File::open(&path).unwrap()));
        assert!(fs::read(&path).unwrap().iter().all(|it| *it == 7));
        let image = path.to_str().unwrap();
        if let Some(device) = losetup(&["--find", "--show", image]) {
            let locked = File::open(&device).unwrap();
            let is_zero = make_zero(&locked);
            let mut found = vec![1; LEN];
            locked.read_exact_at(&mut found, 0).unwrap();
            drop(locked);
            losetup(&["--detach", &device]).unwrap();
            assert_eq!(is_zero, found.iter().all(|it| *it == 0));
            assert!(is_zero, "loop devices punch holes into their files");
        } else {
            eprintln!("skipped: there are no loop devices here");
        }
    }
}
