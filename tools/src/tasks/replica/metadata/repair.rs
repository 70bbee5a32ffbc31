//! `twinadm repair-md`: repairs a replica's damaged metadata, as far as that is safe.
//!
//! A lost superblock copy is written again from the other one. Every block that a damaged bitmap page or activity log
//! may have listed is marked dirty. An attach does the same; this command does it at once, and says what it did.
//!
//! With `--yes` it also accepts three cases that only the administrator can judge: another disk than the metadata name,
//! metadata that were restored from a backup ("put back"), and an area whose first page was zeroed.

use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};

use replicator::meta::evidence::DiskTrust;
use replicator::meta::inspect::{CopyContent, LogContent};
use replicator::meta::layout::SUPERBLOCK_OFFSETS;
use replicator::meta::{
    Inspection, Loader, MetaError, MetaPage, PAGE_LEN, Recovered, ReplicaState, Superblock,
    go_on_with_older_data,
};
use replicator::types::{DeviceIdentity, VolumeRow};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::Config;
use twinblk_host::disk_evidence::{self, OfferedDisk};
use twinblk_host::disk_identity;
use twinblk_host::meta_area::MetaArea;

use super::area;
use super::report::{self, Wanted};
use super::wipe::check_copies;
use crate::context::clock;
use crate::tasks::replica::ownership::{NewOwner, RecordedDisks, check_resources};
use twinblk_api::text::size;

/// The repairs that are needed, in words; empty if everything is whole.
///
/// # Errors
/// If the metadata are not this replica's, or nothing safe can be said about what was lost.
pub(crate) fn plan(wanted: &Wanted, inspection: &Inspection) -> Result<Vec<String>, ErrorReport> {
    if inspection.refusal.is_some() && !is_begin_zeroed(inspection) {
        return Err(report::refusal(wanted, inspection, "repaired"));
    }
    let what = format!("{} is not repaired", wanted.place);
    check_copies(wanted, inspection, &what)?;
    let mut steps = steps(inspection);
    steps.extend(other_disk(wanted, inspection).map(|other| {
        let path = other.path.display();
        if !other.found.is_other_than(&other.expected) {
            return format!("accept {path}, although its content is not recognised");
        }
        format!(
            "accept {path} ({}) in place of the disk that was used before ({})",
            other.found, other.expected
        )
    }));
    if is_put_back(inspection) {
        steps.push("continue with the older data; every block counts as out of sync".to_owned());
    }
    Ok(steps)
}

/// Refuses the three repairs that only the administrator can judge, unless `yes` is set. A disk that belongs to another
/// resource is always refused.
pub(crate) fn check_confirmed(
    config: &Config,
    wanted: &Wanted,
    inspection: &Inspection,
    yes: bool,
) -> Result<(), ErrorReport> {
    let (label, node) = (&wanted.label, &wanted.node_name);
    if is_begin_zeroed(inspection) && !yes {
        let what = format!("{} is not repaired without --yes", wanted.place);
        let why = "its beginning was zeroed, as lvcreate does: if its volumes were created again, the rest describes \
                   disks that do not exist any more";
        return Err(Code::NeedsYes.error(what, why));
    }
    if let Some(other) = other_disk(wanted, inspection) {
        let new_owner = NewOwner {
            config,
            node: wanted.node,
            resource: config.resource(&wanted.resource_name),
            recorded: &RecordedDisks::default(),
        };
        check_resources(new_owner, &other.path)?;
        if !yes {
            let path = other.path.display();
            let what = format!("{path} is not accepted as the disk of {label} without --yes");
            let (expected, found) = (&other.expected, &other.found);
            let cause = match found.is_other_than(expected) {
                true => format!(
                    "the metadata was used last with {expected}, but the disk is now {found}"
                ),
                false => {
                    "its content does not show that it is the disk that was used last".to_owned()
                }
            };
            let why = format!("{cause}: add --yes only if it holds the same data");
            return Err(Code::NeedsYes.error(what, why));
        }
    }
    if is_put_back(inspection) && !yes {
        let what = format!("{label} on {node} does not continue with older data without --yes");
        let why = "disk and metadata were restored from a backup or a snapshot: if the other node has newer data, let \
                   that node serve, and this replica is resynced automatically";
        return Err(Code::NeedsYes.error(what, why));
    }
    Ok(())
}

/// Whether a daemon has found these metadata to be older than the ones last used here, as after a restore from a
/// backup.
fn is_put_back(inspection: &Inspection) -> bool {
    let contents = inspection.contents.as_ref();
    contents.is_some_and(|contents| contents.superblock.put_back)
}

/// Raises the superblock's sequence number to the Unix time in milliseconds. The node remembers the highest number that
/// it wrote, to detect metadata that have gone back in time. It never writes 1000 times a second, so after this the
/// metadata count as the newest.
pub(crate) fn raise_sequence(superblock: &mut Superblock) {
    superblock.sequence = superblock.sequence.max(clock::unix_millis());
}

/// Whether the beginning of the area was zeroed. Only somebody who knows the disks can then say whether the metadata
/// describe them.
fn is_begin_zeroed(inspection: &Inspection) -> bool {
    inspection.refusal == Some(MetaError::BeginZeroed)
}

/// A disk that is not the one which the metadata name.
struct OtherDisk {
    path: PathBuf,
    expected: DeviceIdentity,
    found: DeviceIdentity,
}

/// The first disk that is not the one which the metadata name. Only the administrator knows whether it holds the
/// same data, so an attach refuses it.
fn other_disk(wanted: &Wanted, inspection: &Inspection) -> Option<OtherDisk> {
    let superblock = &inspection.contents.as_ref()?.superblock;
    let row = superblock.row.clone();
    let row = row.unwrap_or_else(|| VolumeRow::only(superblock.volume));
    let mut evidence = disk_evidence::recorded(superblock, &wanted.place);
    let mut disks = wanted.disks().filter(|(_, path)| is_disk(path));
    disks.find_map(|(place, path)| {
        let found = disk_identity::at(path);
        let offered = OfferedDisk::new(path, path.clone(), found.clone());
        let trust = evidence.examine(superblock, &row, place, &offered);
        (trust != DiskTrust::Trusted).then(|| OtherDisk {
            path: path.clone(),
            expected: superblock.devices.get(place).cloned().unwrap_or_default(),
            found,
        })
    })
}

/// Whether `path` is a file or block device. Nothing else is opened, since opening a FIFO blocks.
fn is_disk(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|found| found.is_file() || found.file_type().is_block_device())
}

/// Accepts disks that the administrator says hold the same data. If the peer has the data too, every block is marked
/// dirty, so that the replicas are compared: that costs only reads if the claim is true, and repairs the disks if it is
/// false.
fn accept_other_disks(superblock: &mut Superblock, is_only_copy: bool) {
    // The next attach records the new disks.
    superblock.devices.clear();
    superblock.forget_content();
    if is_only_copy {
        // The peer's dirty bitmap is relative to the previous disk. This flag tells it not to rely on that bitmap.
        superblock.bits_coarse = true;
    } else if superblock.state != ReplicaState::Blank {
        go_on_with_older_data(superblock, is_only_copy);
    }
}

/// Describes the repairs of the activity log, the bitmap and the superblock copies.
fn steps(inspection: &Inspection) -> Vec<String> {
    let mut steps = Vec::new();
    let Some(contents) = &inspection.contents else {
        return steps;
    };
    if let LogContent::Lost(error) = contents.activity_log {
        steps.push(format!(
            "empty the activity log ({error}) and mark every block"
        ));
    }
    if contents.lost_bitmap_pages() > 0 {
        steps.push("mark every block: the disk lost bitmap pages".to_owned());
    }
    let damaged = contents.bitmap.damaged;
    if damaged > 0 {
        steps.push(format!(
            "write {damaged} damaged bitmap pages again, with all their blocks marked"
        ));
    }
    for (nth, copy) in ["first", "second"].iter().zip(&inspection.copies) {
        if !matches!(copy, CopyContent::Whole(_)) {
            steps.push(format!(
                "write the {nth} superblock copy again, from the other one"
            ));
        }
    }
    if !steps.is_empty() {
        let marked = contents.bitmap.marked.bytes().0;
        steps.push(format!("afterwards {} are marked", size(marked)));
    }
    steps
}

/// Repairs the area. New dirty bits ("marks") are durable before the activity log that they replace is overwritten, and
/// a superblock copy is overwritten only while the other one is whole: a crash at any moment leaves metadata that can
/// be opened, with the same marks. `is_only_copy` means that the voters list no other replica as in sync.
pub(crate) fn repair(
    file: &MetaArea,
    wanted: &Wanted,
    inspection: &Inspection,
    is_only_copy: bool,
) -> io::Result<()> {
    // What was read may only be in the disk's cache, if a process was killed before it flushed.
    file.sync_all()?;
    if is_begin_zeroed(inspection) {
        let [first, second] = SUPERBLOCK_OFFSETS;
        let mut page = [0; PAGE_LEN];
        file.read_exact_at(&mut page, second.0)?;
        file.write_all_at(&page, first.0)?;
        file.sync_all()?;
    }
    let mut opened = open(file, inspection)?;
    // Lost bitmap pages are detected by counting the written ones. If some are lost, first record that all were
    // written; otherwise the writes below could make up the count, and hide the loss after a crash.
    if let Some(page) = opened.record_all_pages_written(|_| {}) {
        write(file, &page)?;
        file.sync_all()?;
    }
    let pages: Vec<_> = opened.bitmap.pages_with_new_marks().collect();
    for page in pages {
        write(file, &opened.bitmap.write_page(page))?;
    }
    file.sync_all()?;
    for page in opened.activity_log_repair.iter().flatten() {
        write(file, page)?;
    }
    file.sync_all()?;
    // The new superblock overwrites the older copy, or the damaged one if there is one.
    let other = other_disk(wanted, inspection).is_some();
    let written = opened.bitmap.written_pages();
    let page = opened.superblock.next_write(|superblock| {
        superblock.bitmap_pages_written = written;
        // Drop the claim to be the only current copy: a lost, newer superblock may have recorded that the peer was
        // about to be in sync.
        superblock.only_copy_in = None;
        if is_begin_zeroed(inspection) {
            superblock.forget_checksums();
        }
        if other {
            accept_other_disks(superblock, is_only_copy);
        }
        if superblock.put_back {
            go_on_with_older_data(superblock, is_only_copy);
        }
    });
    write(file, &page)?;
    file.sync_all()
}

/// Loads the metadata as an attach would, with the repairs applied in memory.
pub(crate) fn open(file: &MetaArea, inspection: &Inspection) -> io::Result<Recovered> {
    let mut loader = Loader::new(inspection.area);
    let mut buffer = Vec::new();
    while let Some(range) = loader.next_read() {
        buffer.resize(usize::try_from(range.len().0).unwrap_or(0), 0);
        area::read(file, &mut buffer, range.offset().0)?;
        loader.feed(&buffer);
    }
    loader.finish().map_err(io::Error::other)
}

pub(crate) fn write(file: &MetaArea, page: &MetaPage) -> io::Result<()> {
    file.write_all_at(&page.bytes, page.offset.0)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use replicator::meta::MetaOptions;
    use replicator::meta::{NewReplica, format};
    use replicator::types::{BlockCount, NodeId, ReplicaId, ResourceId, ViewNumber, VolumeId};

    use super::super::wipe::tests::wanted;
    use super::*;
    use test_common::TestDir;

    fn superblock(state: ReplicaState) -> Superblock {
        let mut superblock = Superblock::blank(NewReplica {
            resource: ResourceId(1),
            volume: VolumeId(0),
            node: NodeId::A,
            replica: ReplicaId(2),
            size: BlockCount(100),
            options: MetaOptions::with_slots(1024),
            zero_proven: false,
        });
        superblock.state = state;
        superblock.bitmap_base = Some(ReplicaId(3));
        superblock
    }

    /// Story: an image was restored from last night's backup, and people say that it holds the same data.
    #[test]
    fn another_disk_is_believed_only_where_there_is_nothing_to_compare_it_with() {
        let in_sync = ReplicaState::InSync {
            since: ViewNumber(3),
        };
        for (state, is_only_copy, expected, is_compared) in [
            (in_sync, true, in_sync, false),
            (in_sync, false, ReplicaState::Outdated, true),
            (ReplicaState::Blank, false, ReplicaState::Blank, false),
        ] {
            let mut superblock = superblock(state);
            superblock.devices = vec![DeviceIdentity::new("LV", "3xgPqk-aaaa")];
            accept_other_disks(&mut superblock, is_only_copy);
            assert_eq!(superblock.state, expected);
            assert_eq!(superblock.full_sync_needed, is_compared);
            assert_eq!(superblock.bitmap_base.is_none(), is_compared);
            assert_eq!(superblock.bits_coarse, is_compared || is_only_copy);
            assert!(superblock.devices.is_empty());
        }
    }

    /// Story: a replica was restored from a backup, and people say that this is intended.
    #[test]
    fn older_data_serve_by_themselves_only_where_the_view_counts_on_no_others() {
        let since = ViewNumber(3);
        let in_sync = ReplicaState::InSync { since };
        for (state, is_only_copy, expected) in [
            (in_sync, true, in_sync),
            (in_sync, false, ReplicaState::Outdated),
            (ReplicaState::SyncTarget, false, ReplicaState::SyncTarget),
            (ReplicaState::Failed, false, ReplicaState::Failed),
        ] {
            let mut superblock = superblock(state);
            superblock.put_back = true;
            go_on_with_older_data(&mut superblock, is_only_copy);
            assert_eq!(superblock.state, expected);
            assert_eq!(superblock.bitmap_base.is_some(), is_only_copy);
            assert!(superblock.full_sync_needed && !superblock.put_back);
        }
    }

    /// Story: the peer was added and has taken over, and all that is left here is from before that. These metadata must
    /// not make two histories of it.
    #[test]
    fn repaired_metadata_do_not_claim_to_be_of_the_only_copy() {
        let since = ViewNumber(3);
        for put_back in [false, true] {
            let mut old = superblock(ReplicaState::InSync { since });
            old.only_copy_in = Some(since);
            old.put_back = put_back;
            let dir = TestDir::new("repair-only-copy");
            let path = dir.join("meta");
            File::create(&path).unwrap();
            let file = File::options().read(true).write(true).open(&path).unwrap();
            let plan = format(&old).unwrap();
            file.set_len(plan.zero.len().0).unwrap();
            let file = MetaArea::new(file, replicator::types::ByteOffset(0));
            plan.pages.iter().for_each(|it| write(&file, it).unwrap());
            if !put_back {
                let [first, _] = SUPERBLOCK_OFFSETS;
                file.write_all_at(&[0; PAGE_LEN], first.0).unwrap();
            }
            let inspection = area::inspect(&file).unwrap();
            assert_eq!(is_begin_zeroed(&inspection), !put_back);
            repair(&file, &wanted(), &inspection, true).unwrap();
            let repaired = area::inspect(&file).unwrap().contents.unwrap().superblock;
            assert_eq!((repaired.state, repaired.only_copy_in), (old.state, None));
        }
    }
}
