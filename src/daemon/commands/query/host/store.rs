//! Collects evidence on whether the `fsync` of the *voter store* can be trusted, for `twinadm doctor`. That store holds
//! this node's quorum votes, and a vote that is lost in a power cut could allow two Primaries.
//!
//! No program can prove that a disk keeps what it reports as written, short of cutting its power. But two warning signs
//! show without that: the filesystem's type and mount options, and a *hasty* sync, which is faster than a rotating disk
//! can be, and so must have ended in a cache.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use replicator::io::clock;
use twinblk_api::StoreReport;
use twinblk_host::disk_cache::{all_rotate, disks_of};
use twinblk_host::mounts::{self, MountEntry};

/// The file that is written to measure syncs, in the state directory.
const PROBE: &str = "sync-probe";

/// How often one block is written and synced. A single sync may be fast by luck, but each further one has to wait until
/// the same sector comes round again.
const SYNCS: u8 = 8;

/// A lower bound on the time that a rotating disk needs for all [`SYNCS`]: 1 ms each, which is a quarter of a turn at
/// 15,000 rpm.
const SYNCS_TIME_MIN: Duration = Duration::from_millis(SYNCS as u64);

/// Describes where the directory `dir` is stored.
pub(super) fn report(dir: &Path) -> Option<StoreReport> {
    let (filesystem, options) = describe(&mounts::holding(dir)?);
    let disks = disks_of(dir);
    // Measure only on rotating disks. On flash a fast sync proves nothing, and an SD card is spared the writes.
    let measured = all_rotate(&disks).then(|| probe(dir).ok().flatten());
    Some(StoreReport {
        filesystem,
        options,
        disks,
        hasty_sync_seconds: measured.flatten().map(|it| it.as_secs_f64()),
    })
}

/// The filesystem's type and options. Options that name a path are left out.
fn describe(mount: &MountEntry) -> (String, Vec<String>) {
    let options = mount.super_options.iter().filter(|it| !it.contains('/'));
    (mount.fs_type.clone(), options.cloned().collect())
}

/// Measures syncs in `dir`. Returns their mean time if they are hasty, and `None` if a rotating disk can explain it.
fn probe(dir: &Path) -> io::Result<Option<Duration>> {
    let path = dir.join(PROBE);
    let file = File::create(&path)?;
    let write = |nr: u8| {
        let begun = clock::now();
        file.write_all_at(&[nr; 4096], 0)?;
        file.sync_data()?;
        Ok(clock::now().since(begun))
    };
    let took = hasty_sync(write);
    // Another request at the same time may have removed it.
    fs::remove_file(&path).ok();
    took
}

/// Like [`probe`], with a function that writes and syncs once, and says how long that took.
fn hasty_sync(mut write: impl FnMut(u8) -> io::Result<Duration>) -> io::Result<Option<Duration>> {
    // The first write also allocates the block.
    write(0)?;
    let mut took = Duration::ZERO;
    for nr in 1..=SYNCS {
        took += write(nr)?;
        if took >= SYNCS_TIME_MIN {
            return Ok(None);
        }
    }
    Ok(Some(took / u32::from(SYNCS)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_mount_is_described_without_paths() {
        let mounts = "25 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw,nobarrier\n\
                      2 25 0:40 / /var/my\\040lib rw - overlay overlay rw,lowerdir=/a,upperdir=/b,volatile\n";
        let table = mounts::parse(mounts.as_bytes());
        let found =
            (table.iter().map(describe)).map(|(kind, options)| kind + " " + &options.join(","));
        assert_eq!(
            Vec::from_iter(found),
            ["ext4 rw,nobarrier", "overlay rw,volatile"]
        );
        assert_eq!(report(Path::new("/proc/self")).unwrap().filesystem, "proc");
    }

    #[test]
    fn one_lucky_sync_is_no_lie_and_an_honest_disk_is_not_kept_busy() {
        let measured = |micros: &[u64]| {
            let mut times = micros.iter().map(|it| Duration::from_micros(*it));
            hasty_sync(|_| Ok(times.next().expect("no more writes than needed"))).unwrap()
        };
        assert_eq!(measured(&[30_000, 200, 4_000, 4_000]), None);
        let cached = [30_000, 200, 200, 200, 200, 200, 200, 200, 200];
        assert_eq!(measured(&cached), Some(Duration::from_micros(200)));
    }

    #[test]
    fn the_probe_leaves_nothing_behind() {
        let dir = TestDir::new("sync-probe");
        probe(&dir).unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }
}
