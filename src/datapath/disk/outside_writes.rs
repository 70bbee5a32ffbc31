//! Notices that others wrote to the disks of a replica after its orderly end and before the next attach
//! (docs/dev/design.md#writes-that-bypass-twinblk).
//!
//! The kernel counts the sectors that are written to each block device. The counts are recorded in the run directory
//! when a replica has ended, and compared when it is attached again.
//!
//! Invariant: two counts are compared only if they are of the same device in the same boot, and the metadata are still
//! as the replica left them. So no write of twinblk lies between them.
//!
//! Such writes are not in the dirty bitmap, so the replicas would differ unnoticed. The superblock's *sequence* number
//! shows whether the metadata are unchanged. The replication engine reports it in a *mark*, a note about the replica
//! that is stored on the root disk.

use std::fs;
use std::path::{Path, PathBuf};

use replicator::io::{Disk, DiskNumber, clock};
use replicator::meta::{ReplicaState, Superblock};
use replicator::types::{ReplicaId, ReplicaMark};

use twinblk_host::disk_identity;
use twinblk_os::state_file;

/// The replica's id and superblock sequence number, as the engine last reported them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastRecord {
    replica: Option<ReplicaId>,
    /// How often its superblock had been written.
    sequence: u64,
}

impl LastRecord {
    /// Remembers the replica id or superblock sequence number in `mark`. The last mark before an orderly close includes
    /// the superblock write that records this close.
    pub(super) fn note(&mut self, mark: ReplicaMark) {
        match mark {
            ReplicaMark::Attached(replica) => self.replica = Some(replica),
            ReplicaMark::Written(sequence) => self.sequence = sequence,
            _ => {}
        }
    }

    /// The replica, and how often its superblock was written.
    pub(super) fn superblock(self) -> Option<(ReplicaId, u64)> {
        Some((self.replica?, self.sequence))
    }

    /// Records how much was written to the disks of a replica. Called once no operation can land on them any more.
    /// `socket`: the resource's NBD socket.
    pub(super) fn keep<'d>(self, socket: &Path, disks: impl Iterator<Item = &'d Disk>) {
        let Some(replica) = self.replica else {
            return;
        };
        let (counts, unreliable): (Vec<_>, Vec<_>) = disks
            .map(|it| (Count::of(it), may_change_unseen(it)))
            .unzip();
        if counts.iter().all(Option::is_none) {
            return;
        }
        let last = if unreliable.contains(&true) {
            UNRELIABLE_MARKER
        } else {
            ""
        };
        let saved = head(replica, self.sequence).and_then(|head| {
            state_file::replace_volatile(&counts_path(socket), &(text(&head, &counts) + last))
        });
        if let Err(error) = saved {
            tracing::warn!(%error, "the next attach will not notice it if others write to the disk now");
        }
    }
}

/// Place of the first disk that others wrote to since the replica with the superblock `own` ended; `None` if no such
/// writes are known. The counts apply only to a replica that was closed in order. A new replica is checked for zeroes
/// instead, and a failed one by [`may_be_written`].
pub(super) fn first_written_place(
    socket: &Path,
    own: &Superblock,
    disks: &[Disk],
) -> Option<usize> {
    if own.open || matches!(own.state, ReplicaState::Blank | ReplicaState::Failed) {
        return None;
    }
    let text = fs::read_to_string(counts_path(socket)).ok()?;
    let head = head(own.replica, own.sequence).ok()?;
    let counts: Vec<_> = disks.iter().map(Count::of).collect();
    first_grown(&text, &head, &counts)
}

/// Whether others may have written to the disks of a failed replica since they were closed. An untouched replica of a
/// Primary needs only a bitmap resync. A false alarm costs a full resync but no operator's decision, so an unknown
/// count is treated as a write.
pub(super) fn may_be_written(socket: &Path, own: &Superblock, disks: &[Disk]) -> bool {
    if own.state != ReplicaState::Failed {
        return false;
    }
    let text = fs::read_to_string(counts_path(socket)).unwrap_or_default();
    let counts: Vec<_> = disks.iter().map(Count::of).collect();
    let head = head(own.replica, own.sequence);
    let is_untouched = head.is_ok_and(|head| counts_are_unchanged(&text, &head, &counts));
    !is_untouched
}

/// Extra last line of the file, added if a disk's content may change without a greater count. The file then has more
/// lines than there are disks, so `counts_are_unchanged` never holds, while a greater count still proves a write.
const UNRELIABLE_MARKER: &str = "unseen\n";

/// Whether the disk may get other content without a greater count. LVM merges a snapshot into the volume beneath the
/// counted one. What is behind a loop device, or around a partition, may be written to directly. And only `diskseq`
/// (Linux 5.15) shows that a volume was deactivated meanwhile, so that its count began again.
fn may_change_unseen(disk: &Disk) -> bool {
    let DiskNumber::BlockDevice(number) = disk.number() else {
        return true;
    };
    let sysfs = disk_identity::sysfs(number);
    let has = |name: &str| sysfs.join(name).exists();
    !has("diskseq") || has("loop") || disk_identity::has_snapshot(&sysfs)
}

/// How much was written to a block device since the kernel has known it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Count {
    sectors: u64,
    /// Its number and identity.
    device: String,
}

impl Count {
    /// `None` for a file, and for a device that could not be recognised later.
    fn of(disk: &Disk) -> Option<Self> {
        let DiskNumber::BlockDevice(number) = disk.number() else {
            return None;
        };
        let sysfs = disk_identity::sysfs(number);
        let identity = disk_identity::of(disk.file());
        // A loop device goes on counting when it gets another file. Only this number shows that it had one.
        let content = fs::read_to_string(sysfs.join("diskseq")).unwrap_or_default();
        if !identity.is_known() || (content.is_empty() && sysfs.join("loop").exists()) {
            return None;
        }
        Some(Self {
            sectors: sectors_written(&fs::read_to_string(sysfs.join("stat")).ok()?)?,
            device: format!("{number} {} {}", content.trim(), identity.as_text()),
        })
    }

    fn parse(line: &str) -> Option<Self> {
        let (sectors, device) = line.split_once(' ')?;
        Some(Self {
            sectors: sectors.parse().ok()?,
            device: device.to_owned(),
        })
    }

    fn has_grown_since(&self, then: &Self) -> bool {
        self.device == then.device && self.sectors > then.sectors
    }
}

/// Sectors written and discarded, from the text of a device's `stat` (the kernel's Documentation/block/stat.rst).
pub(super) fn sectors_written(stat: &str) -> Option<u64> {
    let fields: Result<Vec<u64>, _> = stat.split_whitespace().map(str::parse).collect();
    let fields = fields.ok()?;
    let discarded = fields.get(13).copied().unwrap_or(0);
    Some(fields.get(6)?.saturating_add(discarded))
}

/// The file with the counts: a hidden file beside the resource's NBD socket, in the run directory.
fn counts_path(socket: &Path) -> PathBuf {
    let name = socket.file_stem().unwrap_or_default().to_string_lossy();
    socket.with_file_name(format!(".{name}.writes"))
}

/// First lines of the file: for which boot and for which state of the metadata its counts are valid.
fn head(replica: ReplicaId, sequence: u64) -> std::io::Result<String> {
    let boot = clock::boot_id()?;
    Ok(format!(
        "boot {boot:032x}\nreplica {:032x} {sequence}\n",
        replica.0
    ))
}

/// Text of the file, with a line for each disk; it is empty if nothing is known of the disk.
fn text(head: &str, counts: &[Option<Count>]) -> String {
    let lines = counts.iter().map(|count| match count {
        Some(Count { sectors, device }) => format!("{sectors} {device}\n"),
        None => "\n".to_owned(),
    });
    head.to_owned() + &lines.collect::<String>()
}

/// Place of the first disk whose count is greater now than in `text`, if that begins with `head`.
fn first_grown(text: &str, head: &str, now: &[Option<Count>]) -> Option<usize> {
    let then = text.strip_prefix(head)?.lines().map(Count::parse);
    then.zip(now).position(|pair| match pair {
        (Some(then), Some(now)) => now.has_grown_since(&then),
        _ => false,
    })
}

/// Whether all disks are known, and their counts are those of `text`, which begins with `head`.
fn counts_are_unchanged(text: &str, head: &str, now: &[Option<Count>]) -> bool {
    let then = text.strip_prefix(head).map(str::lines);
    let is_same = then.is_some_and(|then| then.map(Count::parse).eq(now.iter().cloned()));
    is_same && now.iter().all(Option::is_some)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(sectors: u64, device: &str) -> Option<Count> {
        Some(Count {
            sectors,
            device: device.to_owned(),
        })
    }

    /// An alarm costs a decision and a copy of everything. So there is none if the counts prove nothing.
    #[test]
    fn only_a_greater_count_of_the_same_device_shows_writes() {
        let (web, mail) = ("64768  LV 3xgPqk", "64769  LV 9aQeZs");
        let head = head(ReplicaId(7), 9).unwrap();
        let then = text(&head, &[None, count(80, web), count(500, mail)]);
        let found = |now: &[Option<Count>]| first_grown(&then, &head, now);
        let any = || count(90, web);
        assert_eq!(found(&[any(), count(80, web), count(500, mail)]), None);
        assert_eq!(found(&[any(), count(80, web), count(501, mail)]), Some(2));
        assert_eq!(found(&[any(), count(88, web), count(501, mail)]), Some(1));
        // Activated again, exchanged, and not known any more.
        assert_eq!(found(&[any(), count(8, web), count(0, mail)]), None);
        assert_eq!(found(&[any(), count(501, mail), count(501, web)]), None);
        assert_eq!(found(&[any(), None]), None);

        let grown = [None, count(81, web)];
        assert_eq!(first_grown(&then, &head, &grown), Some(1));
        for other in [(ReplicaId(7), 10), (ReplicaId(7), 90), (ReplicaId(8), 9)] {
            let head = super::head(other.0, other.1).unwrap();
            assert_eq!(first_grown(&then, &head, &grown), None, "{other:?}");
        }
        let rebooted = then.replacen("boot ", "boot 0", 1);
        assert_eq!(first_grown(&rebooted, &head, &grown), None);
    }

    /// Otherwise the disk would differ from the peer's, and nothing would say where.
    #[test]
    fn only_the_same_counts_of_all_disks_show_that_nobody_wrote() {
        let (web, mail) = ("64768  LV 3xgPqk", "64769  LV 9aQeZs");
        let head = head(ReplicaId(7), 9).unwrap();
        let both = [count(80, web), count(500, mail)];
        let then = text(&head, &both);
        assert!(counts_are_unchanged(&then, &head, &both));
        for now in [
            [count(81, web), count(500, mail)],
            [count(8, web), count(500, mail)],
            [count(80, web), None],
        ] {
            assert!(!counts_are_unchanged(&then, &head, &now), "{now:?}");
        }
        assert!(!counts_are_unchanged(&then, &head, &both[..1]));
        assert!(!counts_are_unchanged("", &head, &both));
        let later = super::head(ReplicaId(7), 10).unwrap();
        assert!(!counts_are_unchanged(&then, &later, &both));
        let unknown = [count(80, web), None];
        assert!(!counts_are_unchanged(
            &text(&head, &unknown),
            &head,
            &unknown
        ));

        let unseen = then + UNRELIABLE_MARKER;
        assert!(!counts_are_unchanged(&unseen, &head, &both));
        let written = [count(80, web), count(501, mail)];
        assert_eq!(first_grown(&unseen, &head, &written), Some(1));
        assert_eq!(first_grown(&unseen, &head, &both), None);
    }

    #[test]
    fn written_and_discarded_sectors_count() {
        let stat = "   31385  350  4158450  77036  12053  12420  1159176  155128  0  127212  258820  1  0  2048\n";
        assert_eq!(sectors_written(stat), Some(1_159_176 + 2048));
        // Before Linux 4.18.
        assert_eq!(sectors_written("1 2 3 4 5 6 7 8 9 10 11"), Some(7));
        assert_eq!(sectors_written(""), None);
    }
}
