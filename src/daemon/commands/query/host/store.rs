//! Finds out whether the voter store's `fsync` can be believed: where its directory is, and how fast a sync is there.
//!
//! No program can prove that a disk keeps what it reports as written, short of cutting its power. These are the lies
//! that show without that.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use replicator::admin::StoreReport;
use replicator::io::clock;
use twinblk_host::mounts::{self, MountEntry};

use super::{SYS, disks_of, line_of};

/// The file that is written to measure syncs, in the state directory.
const PROBE: &str = "sync-probe";

/// How often one block is written and synced. A single sync may be fast by luck, but each further one has to wait until
/// the same sector comes round again.
const SYNCS: u8 = 8;

/// Less than any platter needs for all of them: a quarter of a turn each, at 15000 turns a minute.
const SYNCS_TIME_MIN: Duration = Duration::from_millis(SYNCS as u64);

/// Describes where the directory `dir` is stored.
pub(super) fn report(dir: &Path) -> Option<StoreReport> {
    let (filesystem, options) = mount_in(&mounts::read().ok()?, mount_id(dir)?)?;
    let disks = disks_of(dir);
    // Otherwise the time proves nothing, and a slow card is spared the writes.
    let all_rotate = !disks.is_empty() && disks.iter().all(|it| rotates(Path::new(SYS), it));
    let measured = all_rotate.then(|| probe(dir).ok().flatten());
    Some(StoreReport {
        filesystem,
        options,
        disks,
        hasty_sync_seconds: measured.flatten().map(|it| it.as_secs_f64()),
    })
}

/// The kernel's number for the mount that has `dir`.
pub(super) fn mount_id(dir: &Path) -> Option<u64> {
    let opened = File::open(dir).ok()?;
    let said = fs::read_to_string(format!("/proc/self/fdinfo/{}", opened.as_raw_fd())).ok()?;
    let id = said.lines().find_map(|it| it.strip_prefix("mnt_id:"))?;
    id.trim().parse().ok()
}

/// The filesystem's type and options. Options that name a path are left out.
fn mount_in(table: &[MountEntry], id: u64) -> Option<(String, Vec<String>)> {
    let mount = table.iter().find(|mount| mount.id == id)?;
    let options = mount.super_options.iter().filter(|it| !it.contains('/'));
    Some((mount.fs_type.clone(), options.cloned().collect()))
}

/// Whether the disk has platters. Virtual disks say so, whatever is below them.
fn rotates(sys: &Path, disk: &str) -> bool {
    let place = sys.join("block").join(disk);
    let vendor = line_of(place.join("device/vendor")).unwrap_or_default();
    let model = line_of(place.join("device/model")).unwrap_or_default();
    let name = format!("{vendor} {model}").to_lowercase();
    let marks = ["qemu", "vbox", "vmware", "virtual", "google"];
    let is_real = disk.starts_with("sd") && !marks.iter().any(|it| name.contains(it));
    is_real && line_of(place.join("queue/rotational")).as_deref() == Some("1")
}

/// The time of one sync in `dir`, if no platter is that fast.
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
    fn a_mount_is_found_by_its_number() {
        let mounts = "25 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw,nobarrier\n\
                      2 25 0:40 / /var/my\\040lib rw - overlay overlay rw,lowerdir=/a,upperdir=/b,volatile\n";
        let table = mounts::parse(mounts.as_bytes());
        let found =
            |id| mount_in(&table, id).map(|(kind, options)| kind + " " + &options.join(","));
        assert_eq!(found(25).unwrap(), "ext4 rw,nobarrier");
        assert_eq!(found(2).unwrap(), "overlay rw,volatile");
        assert_eq!(found(5), None);
        assert_eq!(report(Path::new("/proc/self")).unwrap().filesystem, "proc");
    }

    #[test]
    fn only_a_real_disk_is_believed_to_rotate() {
        let sys = TestDir::new("rotating");
        let disk = |name: &str, model: &str, rotational: &str| {
            let place = sys.join("block").join(name);
            for (dir, file, text) in [
                ("queue", "rotational", rotational),
                ("device", "model", model),
            ] {
                fs::create_dir_all(place.join(dir)).unwrap();
                fs::write(place.join(dir).join(file), format!("{text}\n")).unwrap();
            }
            rotates(&sys, name)
        };
        assert!(disk("sda", "WDC WD40EFRX", "1"));
        assert!(!disk("sdb", "Samsung SSD 870", "0"));
        assert!(!disk("sdc", "QEMU HARDDISK", "1"));
        assert!(!disk("vda", "", "1"));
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
