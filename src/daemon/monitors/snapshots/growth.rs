//! A background monitor that extends this host's thick LVM snapshots before they overflow: named snapshots, those of
//! backups, and those that are taken before a resync.
//!
//! A guest can fill a snapshot within seconds, and LVM is too expensive to ask that often. So the monitor follows the
//! kernel's counters of the origin, and asks LVM once the writes since its last answer could have used a third of the
//! free space. Without a snapshot that can overflow, it sleeps.
//!
//! A thick snapshot is a classic LVM snapshot with a copy-on-write area of fixed size, and its origin is the volume
//! that it was taken of. A `twinadm` child process runs LVM and does the extension.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, ResourceId};
use twinblk_api::{GrowthRequest, Job, SnapshotKind, SnapshotRoom};

use crate::commands::snapshot::local::ask_worker;
use crate::commands::snapshot::records::Records;
use crate::monitors::scheduler::{IDLE, Monitor, Node};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use twinblk_host::lvm::Volume;
use twinblk_host::snapshot::{named, resync};
use twinblk_host::sysfs;

/// How often the kernel's counters are read.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// How often LVM is asked without any write: the volume group may have been extended.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// The pause after an answer that has brought no further space.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The time that an extension may take.
const LEAD_SECONDS: u64 = 3;

const SECTOR_LEN: u64 = 512;

#[derive(Default)]
pub(crate) struct SnapshotGrowth {
    /// The [`Sources`] at the last pass.
    seen: Option<Sources>,
    /// By the device and the id of the snapshot.
    watches: BTreeMap<(PathBuf, Option<String>), Watch>,
    /// The snapshot records could not be read, so the next pass tries again.
    is_incomplete: bool,
}

/// The facts from which the set of snapshots follows. They change whenever that set may have.
#[derive(PartialEq, Eq)]
struct Sources {
    resources_version: u64,
    snapshot_changes: u64,
    /// The resources that have a snapshot from before a resync, and its time.
    resyncs: Vec<(ResourceId, Option<u64>)>,
}

impl Sources {
    fn of(daemon: &Daemon, board: &BoardState) -> Self {
        let resyncs = board.resources.iter().filter_map(|(id, known)| {
            // Only a snapshot that can still undo its resync is worth extending.
            let kept = known.snapshot.as_ref().filter(|kept| kept.is_way_back())?;
            Some((*id, kept.taken))
        });
        Self {
            resources_version: daemon.resources().version(),
            snapshot_changes: board.snapshot_changes,
            resyncs: resyncs.collect(),
        }
    }
}

/// One thick snapshot.
struct Watch {
    origin: PathBuf,
    /// Each write may cost this much beyond its length: a chunk at either end.
    write_overhead: u64,
    pace: Pace,
}

impl Monitor for SnapshotGrowth {
    fn interval(&self) -> Duration {
        match self.watches.values().any(|watch| watch.pace.can_overflow()) {
            true => SAMPLE_INTERVAL,
            false if self.is_incomplete => IDLE_INTERVAL,
            false => IDLE,
        }
    }

    fn has_news(&self, daemon: &Daemon, board: &BoardState) -> bool {
        self.seen.as_ref() != Some(&Sources::of(daemon, board))
    }

    fn run(&mut self, node: &Node) {
        let sources = node.daemon.read(|board| Sources::of(&node.daemon, board));
        if self.is_incomplete || self.seen.as_ref() != Some(&sources) {
            self.find_snapshots(&node.daemon, &sources);
            self.seen = Some(sources);
        }
        let (mut requests, mut due) = (Vec::new(), Vec::new());
        for ((path, id), watch) in &mut self.watches {
            if watch.pace.can_overflow() && watch.pace.sample(clock::now(), watch.written()) {
                requests.push(GrowthRequest {
                    path: path.clone(),
                    id: id.clone(),
                    bytes_per_second: watch.pace.bytes_per_second,
                    announced_bytes: 0,
                });
                due.push((path, &mut watch.pace));
            }
        }
        if due.is_empty() {
            return;
        }
        // Without a timeout, so that processes do not pile up while LVM hangs.
        let rooms = match ask_worker(&node.daemon, &Job::GrowSnapshots(requests), Duration::MAX) {
            Ok(report) => report.rooms,
            Err(report) => vec![SnapshotRoom::Unknown(report.why); due.len()],
        };
        for ((path, pace), room) in due.into_iter().zip(rooms) {
            if let SnapshotRoom::Unknown(why) = &room
                && pace.room.as_ref() != Some(&room)
            {
                tracing::warn!(snapshot = %path.display(), "it cannot be extended: {why}");
            }
            pace.note_answer(clock::now(), room);
        }
    }
}

impl SnapshotGrowth {
    /// Rebuilds `watches` from the named snapshots, which have an id, and those taken before resyncs, which have none.
    fn find_snapshots(&mut self, daemon: &Daemon, sources: &Sources) {
        let mut known = std::mem::take(&mut self.watches);
        let mut add = |path: PathBuf, id: Option<String>, origin: &Path, chunk_kib: u32| {
            let key = (path, id);
            let watch = known.remove(&key).unwrap_or_else(|| Watch {
                origin: origin.to_owned(),
                write_overhead: 2 * (u64::from(chunk_kib) << 10),
                pace: Pace::default(),
            });
            self.watches.insert(key, watch);
        };
        self.is_incomplete = false;
        for resource in daemon.resources().all() {
            let recorded = Records::new(daemon, &resource.name).snapshots();
            self.is_incomplete |= recorded.is_err();
            let snapshots = recorded.iter().flatten();
            for info in snapshots.filter(|info| info.state.is_usable()) {
                let copies = info.volumes.iter();
                for copy in copies.filter(|copy| copy.kind == SnapshotKind::Thick) {
                    let (path, id) = (copy.path.clone().into(), Some(info.id.clone()));
                    add(path, id, copy.disk.as_ref(), named::CHUNK_KIB);
                }
            }
            let has_resync = sources.resyncs.iter().any(|(id, _)| *id == resource.id());
            for volume in resource.volumes.iter().filter(|_| has_resync) {
                let disk = &volume.replica(daemon.node()).disk;
                if let Some(origin) = Volume::of(disk) {
                    let path = format!("/dev/{origin}{}", resync::SUFFIX);
                    add(path.into(), None, disk, resync::CHUNK_KIB);
                }
            }
        }
        // A new resync reuses the snapshot's name, so forget what was known about its predecessor.
        for ((_, id), watch) in &mut self.watches {
            if id.is_none() && self.seen.iter().any(|seen| seen.resyncs != sources.resyncs) {
                watch.pace = Pace::default();
            }
        }
    }
}

impl Watch {
    /// An upper bound of the bytes that writes to the origin have made a snapshot copy, since the origin was activated.
    fn written(&self) -> Option<u64> {
        let device = fs::metadata(&self.origin).ok()?.rdev();
        let path = sysfs::place_of(device).join("stat");
        written_by_stat(&fs::read_to_string(path).ok()?, self.write_overhead)
    }
}

/// Reads the writes and discards from a device's `stat`, as the kernel's `Documentation/block/stat.rst` describes it.
fn written_by_stat(stat: &str, write_overhead: u64) -> Option<u64> {
    let field = |index| stat.split_whitespace().nth(index)?.parse::<u64>().ok();
    // Fields 4 and 6 are write requests and sectors, and 11 and 13 are those of discards.
    let requests = field(4)?.saturating_add(field(11).unwrap_or(0));
    let sectors = field(6)?.saturating_add(field(13).unwrap_or(0));
    let bytes = sectors.saturating_mul(SECTOR_LEN);
    Some(bytes.saturating_add(requests.saturating_mul(write_overhead)))
}

/// Decides when LVM is asked about one snapshot. It does no I/O.
#[derive(Default)]
struct Pace {
    /// The last answer; `None` before the first.
    room: Option<SnapshotRoom>,
    answered_at: Option<Instant>,
    /// The last answer has brought more free space, so LVM may be asked again without a pause.
    has_grown: bool,
    /// The counter when LVM was last asked.
    written_when_asked: Option<u64>,
    last_sample: Option<(Instant, u64)>,
    bytes_per_second: u64,
}

impl Pace {
    fn can_overflow(&self) -> bool {
        self.room != Some(SnapshotRoom::Unlimited)
    }

    fn free_bytes(&self) -> u64 {
        match self.room {
            Some(SnapshotRoom::Limited { free_bytes }) => free_bytes,
            _ => 0,
        }
    }

    /// Takes the origin's counter of written bytes, if that can be read. Returns whether LVM is to be asked now.
    fn sample(&mut self, now: Instant, written: Option<u64>) -> bool {
        let before = std::mem::replace(&mut self.last_sample, written.map(|bytes| (now, bytes)));
        self.bytes_per_second = before.zip(written).map_or(0, |((then, old), new)| {
            let millis = u64::try_from(now.since(then).as_millis()).unwrap_or(u64::MAX);
            new.saturating_sub(old).saturating_mul(1000) / millis.max(1)
        });
        // A counter that is missing or has begun anew says nothing about the writes.
        let both = written.zip(self.written_when_asked);
        let since = both.and_then(|(new, old)| new.checked_sub(old));
        let soon = self.bytes_per_second.saturating_mul(LEAD_SECONDS);
        // Space is short if a third of it may be used, allowing for the writes that arrive during an extension.
        let is_short = since
            .is_none_or(|since| since.saturating_mul(3).saturating_add(soon) > self.free_bytes());
        let is_due = self.answered_at.is_none_or(|answered_at| {
            let age = now.since(answered_at);
            age >= IDLE_INTERVAL || is_short && (self.has_grown || age >= RETRY_INTERVAL)
        });
        if is_due {
            self.written_when_asked = written;
        }
        is_due
    }

    fn note_answer(&mut self, now: Instant, room: SnapshotRoom) {
        let free_before = self.free_bytes();
        (self.room, self.answered_at) = (Some(room), Some(now));
        self.has_grown = self.free_bytes() > free_before;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The times in milliseconds at which LVM is asked within a minute, if it always reports `room`.
    fn asked(room: &SnapshotRoom, written: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let mut pace = Pace::default();
        let times = (0..60_000).step_by(250).filter(|millis| {
            let now = Instant::ZERO.plus(Duration::from_millis(*millis));
            let is_due = pace.sample(now, written(*millis));
            if is_due {
                pace.note_answer(now, room.clone());
            }
            is_due
        });
        times.collect()
    }

    #[test]
    fn lvm_is_asked_by_the_pace_of_the_writes() {
        let free_bytes = 1024 * MIB;
        let room = &SnapshotRoom::Limited { free_bytes };
        assert_eq!(asked(room, |_| Some(7)), [0, 30_000]);
        let burst = |millis: u64| Some(millis.saturating_sub(5000) * MIB / 2);
        assert_eq!(asked(room, burst)[..2], [0, 5250]);
        let steady = asked(room, |millis| Some(millis * MIB / 50));
        assert!((10_000..17_000).contains(&steady[1]), "{steady:?}");
    }

    #[test]
    fn without_counters_or_without_an_answer_lvm_is_asked_once_a_second() {
        let full = &SnapshotRoom::Limited { free_bytes: 0 };
        assert_eq!(asked(full, |_| None).len(), 60);
        let unknown = &SnapshotRoom::Unknown(String::new());
        assert_eq!(asked(unknown, Some).len(), 60);
        assert_eq!(asked(unknown, |_| Some(7)).len(), 2);
    }

    #[test]
    fn writes_and_discards_count_with_the_chunks_at_their_ends() {
        let stat = "  9 0 72 1   2 0 16 3   0 4 4   1 0 8 0   5 0\n";
        assert_eq!(written_by_stat(stat, 8192), Some(24 * 512 + 3 * 8192));
        assert_eq!(written_by_stat("", 8192), None);
    }
}
