//! Notices that a disk has changed while its replica was closed, also across a reboot
//! (docs/dev/design.md#writes-that-bypass-twinblk).
//!
//! Example: the resource is down, and `virt-customize` edits the image file. The dirty bitmap misses that. So each orderly
//! close records a *stamp* in the state directory: a file's times, or a block device's count of written sectors.
//!
//! Invariant: a stamp counts only while the superblock is as the replica left it. An attach also removes the stamp
//! before it changes a disk, so no write of twinblk lies between the stamp and the comparison.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statfs::{FUSE_SUPER_MAGIC, statfs};
use nix::unistd::fsync;
use replicator::io::{Disk, DiskNumber, clock};
use replicator::meta::Superblock;
use replicator::types::{ReplicaId, VolumeId};
use serde::{Deserialize, Serialize};

use super::outside_writes::sectors_written;
use twinblk_host::disk_identity::{self, path_of};
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile};

/// What has happened to a disk since its stamp, from the least to the gravest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    /// Nothing that a stamp shows.
    NotSeen,
    /// Its times, length, owner or mode were set, which may hide a write.
    Touched,
    Written,
}

/// The file with the stamp of one resource.
#[derive(Clone, Debug, Default)]
pub struct StampFile {
    /// The state directory, and the name below it; `None` keeps no stamp.
    place: Option<(PathBuf, String)>,
}

impl StampFile {
    pub fn of(state_dir: &Path, resource: &str) -> Self {
        Self {
            place: Some((state_dir.to_owned(), format!("stamps/{resource}"))),
        }
    }

    fn file(&self) -> Option<StateFile<Stamp>> {
        let (dir, name) = self.place.as_ref()?;
        Some(Kind::new(Format::JSON, OnDamage::Replace, OnFull::Fail).at(dir, name))
    }

    /// Stamps the disks of a replica whose superblock has this `sequence`; `None` if they have failed, and may have
    /// missed its last records. No operation may land on them any more.
    pub(super) fn record<'d>(
        &self,
        (replica, sequence): (ReplicaId, Option<u64>),
        disks: impl Iterator<Item = (VolumeId, &'d Disk)>,
    ) {
        let Some(file) = self.file() else {
            return;
        };
        let durable = disks.filter_map(|(volume, disk)| {
            // A flush of the data leaves the times in memory, and a power cut would bring back older ones.
            if sequence.is_some() {
                fsync(disk.file()).ok()?;
            }
            Some((volume.0, DiskStamp::of(disk)))
        });
        let stamp = Stamp {
            replica: replica.0,
            sequence,
            disks: durable.collect(),
        };
        if let Err(error) = file.write(&stamp) {
            tracing::warn!(%error, "the next attach may not notice it if others write to the disk now");
        }
    }

    /// The gravest change of the disks since the replica with the superblock `own` was closed; `None` without a stamp.
    pub(super) fn change<'d>(
        &self,
        own: &Superblock,
        disks: impl Iterator<Item = (VolumeId, &'d Disk)>,
    ) -> Option<Change> {
        let stamp = self.file()?.read().ok()??;
        if stamp.replica != own.replica.0 || stamp.sequence.is_some_and(|then| then != own.sequence)
        {
            return None;
        }
        let changes = disks.filter_map(|(volume, disk)| {
            let (mut now, then) = (DiskStamp::of(disk), stamp.disks.get(&volume.0)?);
            // The times of a failed disk were not flushed, so its repair may have brought back older ones.
            let is_not_later =
                |now: &mut Times| then.times.is_some_and(|it| now.modified <= it.modified);
            now.times
                .take_if(|now| stamp.sequence.is_none() && is_not_later(now));
            Some(now.change_since(then))
        });
        let change = changes.max().unwrap_or(Change::NotSeen);
        // On a failed disk, a later time may come from twinblk's own timed-out write, so it proves no outside write.
        Some(
            stamp
                .sequence
                .map_or(change.min(Change::Touched), |_| change),
        )
    }

    pub fn remove(&self) -> io::Result<()> {
        self.file().map_or(Ok(()), |file| file.remove())
    }
}

/// The content of a stamp file. `sequence` is the superblock's write count at the close; `None` if the disks had
/// failed.
#[derive(Debug, Serialize, Deserialize)]
struct Stamp {
    replica: u128,
    sequence: Option<u64>,
    /// By the number of the volume.
    disks: BTreeMap<u16, DiskStamp>,
}

/// The observable state of one data disk at the close.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct DiskStamp {
    /// Empty if the disk has none.
    identity: String,
    /// Of a file, or of the file behind a loop device.
    times: Option<Times>,
    counter: Option<Counter>,
}

impl DiskStamp {
    fn of(disk: &Disk) -> Self {
        let identity = disk_identity::of(disk.file());
        let (file, counter) = match disk.number() {
            DiskNumber::File { .. } => (Some(path_of(disk.file())), None),
            DiskNumber::BlockDevice(number) => {
                let backing = disk_identity::sysfs(number).join("loop/backing_file");
                let backing = fs::read_to_string(backing).ok();
                let file = backing.map(|file| PathBuf::from(file.trim_end_matches('\n')));
                (file, Counter::of(number))
            }
        };
        // A FUSE server that cannot even identify its files makes their times up.
        let has_times = |file: &PathBuf| {
            identity.is_known()
                || statfs(file).is_ok_and(|found| found.filesystem_type() != FUSE_SUPER_MAGIC)
        };
        let found = file.filter(has_times);
        let found = found.and_then(|file| fs::metadata(file).ok());
        Self {
            times: found.filter(Metadata::is_file).as_ref().map(Times::of),
            identity: identity.as_text().to_owned(),
            counter,
        }
    }

    fn change_since(&self, then: &Self) -> Change {
        // This is a different disk. The replica's own disk may be unchanged, and may be attached again later.
        if self.identity != then.identity {
            return Change::NotSeen;
        }
        let counters = self.counter.as_ref().zip(then.counter.as_ref());
        let is_identified = !self.identity.is_empty();
        if counters.is_some_and(|(now, then)| now.shows_writes_since(then, is_identified)) {
            return Change::Written;
        }
        let times = self.times.zip(then.times);
        times.map_or(Change::NotSeen, |(now, then)| now.change_since(then))
    }
}

/// Seconds and nanoseconds.
type Time = (i64, i64);

/// What `stat` reports about an image file.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Times {
    inode: u64,
    len: u64,
    accessed: Time,
    modified: Time,
    /// The kernel sets it with every other change, and no program can set it back.
    changed: Time,
}

impl Times {
    fn of(file: &Metadata) -> Self {
        Self {
            inode: file.ino(),
            len: file.size(),
            accessed: (file.atime(), file.atime_nsec()),
            modified: (file.mtime(), file.mtime_nsec()),
            changed: (file.ctime(), file.ctime_nsec()),
        }
    }

    fn change_since(self, then: Self) -> Change {
        let is_unchanged = (self.modified, self.changed) == (then.modified, then.changed);
        // `touch` gives both times the same value, and enlarging a file is no write to the volume.
        let is_write = self.modified != then.modified
            && self.modified != self.accessed
            && self.len <= then.len;
        if is_unchanged || self.inode != then.inode {
            Change::NotSeen
        } else if is_write {
            Change::Written
        } else {
            Change::Touched
        }
    }
}

/// The sectors that were written to a block device since the kernel has known it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Counter {
    sectors: u64,
    boot: u128,
    number: u64,
    /// The kernel's `diskseq` (Linux 5.15), which changes when the number leads to another disk.
    generation: Option<u64>,
    /// A loop device goes on counting when it gets another file.
    is_loop: bool,
}

impl Counter {
    fn of(number: u64) -> Option<Self> {
        let sysfs = disk_identity::sysfs(number);
        let read = |name: &str| fs::read_to_string(sysfs.join(name)).ok();
        Some(Self {
            sectors: sectors_written(&read("stat")?)?,
            boot: clock::boot_id().ok()?,
            number,
            generation: read("diskseq").and_then(|text| text.trim().parse().ok()),
            is_loop: sysfs.join("loop").exists(),
        })
    }

    /// Whether another program has written to the device since the count `then`. After a reboot, or a new activation of
    /// a logical volume, the count restarts at 0. So 0 shows no write, and any other changed value does. Only an
    /// identity then shows that this is still the same disk.
    fn shows_writes_since(&self, then: &Self, is_identified: bool) -> bool {
        let is_same_count = self.generation.is_some()
            && (self.boot, self.number, self.generation)
                == (then.boot, then.number, then.generation);
        let is_of_same_disk = is_same_count || (is_identified && !self.is_loop);
        is_of_same_disk && ![0, then.sectors].contains(&self.sectors)
    }
}

#[cfg(test)]
mod tests {
    use super::Change::{NotSeen, Touched, Written};
    use super::*;

    fn file(accessed: i64, modified: i64, changed: i64) -> DiskStamp {
        let times = Times {
            inode: 7,
            len: 4096,
            accessed: (accessed, 0),
            modified: (modified, 0),
            changed: (changed, 0),
        };
        DiskStamp {
            times: Some(times),
            ..DiskStamp::default()
        }
    }

    #[test]
    fn the_times_of_a_file_tell_a_write_from_what_may_hide_one() {
        let closed = file(10, 20, 20);
        for (action, now, change) in [
            ("read", file(30, 20, 20), NotSeen),
            ("write", file(10, 30, 30), Written),
            ("write, then chown", file(25, 30, 40), Written),
            ("chown, or a write and touch -r", file(10, 20, 30), Touched),
            ("touch", file(30, 30, 30), Touched),
            ("cp -p of an old copy", file(10, 5, 30), Written),
        ] {
            assert_eq!(now.change_since(&closed), change, "{action}");
        }
        let [mut longer, mut other] = [(); 2].map(|()| file(10, 30, 30));
        longer.times.as_mut().unwrap().len *= 2;
        other.times.as_mut().unwrap().inode += 1;
        assert_eq!(longer.change_since(&closed), Touched);
        assert_eq!(other.change_since(&closed), NotSeen);
    }

    #[test]
    fn after_a_reboot_every_write_to_an_identified_device_is_of_others() {
        let device = |identity: &str, is_loop, (boot, sectors)| DiskStamp {
            identity: identity.to_owned(),
            times: None,
            counter: Some(Counter {
                sectors,
                boot,
                number: 64_768,
                generation: Some(3),
                is_loop,
            }),
        };
        for (identity, is_loop, now, change) in [
            ("LV a", false, (1, 500), NotSeen),
            ("LV a", false, (2, 0), NotSeen),
            ("LV a", false, (2, 8), Written),
            ("", false, (1, 508), Written),
            ("", false, (2, 8), NotSeen),
            ("file 7", true, (2, 8), NotSeen),
        ] {
            let closed = device(identity, is_loop, (1, 500));
            let found = device(identity, is_loop, now).change_since(&closed);
            assert_eq!(found, change, "{identity} {now:?}");
        }
        let closed = device("LV a", false, (1, 500));
        assert_eq!(device("LV b", false, (2, 8)).change_since(&closed), NotSeen);
    }
}
