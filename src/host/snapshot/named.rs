//! Takes, inspects and removes the read-only snapshots that an operator or a backup asks for, on this host's disks.
//!
//! Each volume gets a *reflink* (a clone of its image file), a *thin* LVM snapshot in its pool, or a *thick* one with
//! extents of its own. A helper process calls [`execute`] once for each step: `Plan` chooses the kinds and checks the
//! space, `Stage` clones image files in advance so that the next step is short, `Take` makes the snapshots, `Inspect`
//! reports their state, and `Remove` deletes them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};
use twinblk_api::{
    SnapshotInfo, SnapshotKind, SnapshotState, SnapshotVolume, StorageOrder, StorageStep,
};

use super::{SnapshotBlocker, SnapshotError, growth, reflink};
use crate::files;
use crate::lvm::report::{Listing, Row, Usage};
use crate::lvm::{self, LvmError, SnapshotSpace, Volume};

/// From this usage on, a thick snapshot or a thin pool counts as filling up.
pub const FILLING_PERCENT: u8 = 80;

/// From this usage on, a thin pool gets no further snapshot.
pub const FULL_PERCENT: u8 = 95;

/// Smallest default size of a thick snapshot.
const THICK_SIZE_MIN: u64 = 64 << 20;

/// Chunk size of a thick snapshot: LVM's default.
pub const CHUNK_KIB: u32 = 4;

/// Marks the logical volumes of the snapshot with this id.
pub(super) fn tag(id: &str) -> String {
    format!("twinblk.snapshot.{id}")
}

/// Carries out one step for every volume of the snapshots, and returns them with what it has learned.
pub fn execute(mut request: StorageOrder) -> Result<Vec<SnapshotInfo>, SnapshotError> {
    let lock = || {
        Flock::lock(File::open(&request.lock)?, FlockArg::LockExclusive)
            .map_err(|(_, errno)| errno.into())
    };
    // An LVM command may still run after its caller has timed out. The lock makes a later change wait for it.
    let changes = matches!(request.step, StorageStep::Take | StorageStep::Remove);
    let _lock = changes.then(lock).transpose().map_err(at(&request.lock))?;
    let mut groups = Groups::default();
    for info in &mut request.snapshots {
        let tag = tag(&info.id);
        for volume in &mut info.volumes {
            match request.step {
                StorageStep::Plan => plan(volume, &format!(".snap.{}", info.name), &mut groups)?,
                StorageStep::Stage => stage(volume)?,
                StorageStep::Take => take(volume, &tag, request.room)?,
                StorageStep::Inspect => {
                    info.state = info.state.max(inspect(volume, &tag, &mut groups)?)
                }
                StorageStep::Remove => remove(volume, &tag, &mut groups)?,
            }
        }
        if request.step == StorageStep::Plan {
            check_room(&info.volumes, request.room)?;
            choose_sizes(&mut info.volumes, request.room, &mut groups)?;
        }
    }
    Ok(request.snapshots)
}

/// Caches the output of `lvs` for each volume group.
#[derive(Default)]
struct Groups(BTreeMap<String, Listing>);

impl Groups {
    fn listing(&mut self, group: &str) -> Result<&Listing, LvmError> {
        if !self.0.contains_key(group) {
            let listing = match Listing::of(group) {
                // The group no longer exists, because its disk has failed or was replaced. So it has no snapshots.
                Err(_) if !lvm::groups()?.iter().any(|known| known == group) => Listing::default(),
                listing => listing?,
            };
            self.0.insert(group.to_owned(), listing);
        }
        Ok(&self.0[group])
    }
}

/// Finds `snapshot` in the output of `lvs`, if it carries twinblk's `tag`. A snapshot that an administrator is merging
/// by hand counts as gone.
pub(super) fn find_tagged_snapshot<'a>(
    listing: &'a Listing,
    snapshot: &Volume,
    tag: &str,
) -> Option<&'a Row> {
    listing
        .find(&snapshot.name)
        .filter(|row| row.has_tag(tag) && !row.lv_merging)
}

/// How full the thin pool of `row` is, or else the volume itself.
fn used_percent(listing: &Listing, row: &Row) -> Option<u8> {
    let space = row.thin_pool().map_or(Some(row), |pool| listing.find(pool));
    space?.usage().map(Usage::percent)
}

/// The logical volume of a snapshot; `None` for a reflink.
fn logical(volume: &SnapshotVolume) -> Option<Volume> {
    Volume::of(Path::new(&volume.path)).filter(|_| volume.kind != SnapshotKind::Reflink)
}

/// Chooses kind, pool and path of the snapshot.
fn plan(
    volume: &mut SnapshotVolume,
    suffix: &str,
    groups: &mut Groups,
) -> Result<(), SnapshotError> {
    let disk = fs::canonicalize(&volume.disk).map_err(at(&volume.disk))?;
    let planned = match Volume::of(Path::new(&volume.disk)) {
        _ if disk.is_file() => plan_reflink(volume, &disk, suffix),
        Some(origin) => plan_logical(volume, &origin, suffix, groups.listing(&origin.group)?),
        None => Err(SnapshotBlocker::PlainDevice),
    };
    let disk = volume.disk.clone();
    planned.map_err(|obstacle| SnapshotError::Refused { disk, obstacle })
}

fn plan_reflink(
    volume: &mut SnapshotVolume,
    disk: &Path,
    suffix: &str,
) -> Result<(), SnapshotBlocker> {
    let directory = disk.parent().unwrap_or(disk);
    files::try_reflink(directory).map_err(SnapshotBlocker::NoReflinks)?;
    (volume.kind, volume.pool) = (SnapshotKind::Reflink, directory.display().to_string());
    volume.path = format!("{}{suffix}", disk.display());
    check_free_space(volume)?;
    match fs::symlink_metadata(&volume.path) {
        Ok(_) => Err(SnapshotBlocker::Exists(volume.path.clone())),
        Err(_) => Ok(()),
    }
}

fn plan_logical(
    volume: &mut SnapshotVolume,
    origin: &Volume,
    suffix: &str,
    listing: &Listing,
) -> Result<(), SnapshotBlocker> {
    let row = listing
        .find(&origin.name)
        .ok_or(SnapshotBlocker::PlainDevice)?;
    let snapshot = origin.with_suffix(suffix);
    volume.path = format!("/dev/{snapshot}");
    (volume.kind, volume.pool) = match row.thin_pool() {
        Some(pool) => (SnapshotKind::Thin, format!("{}/{pool}", origin.group)),
        None => (SnapshotKind::Thick, origin.group.clone()),
    };
    if volume.kind == SnapshotKind::Thin
        && let Some(percent @ FULL_PERCENT..) = used_percent(listing, row)
    {
        let pool = volume.pool.clone();
        return Err(SnapshotBlocker::PoolFull { pool, percent });
    }
    match listing.find(&snapshot.name) {
        Some(_) => Err(SnapshotBlocker::Exists(volume.path.clone())),
        None => Ok(()),
    }
}

/// Checks that a reflink's filesystem has enough free space for a tenth of the volume to be overwritten.
fn check_free_space(volume: &SnapshotVolume) -> Result<(), SnapshotBlocker> {
    let (directory, needed) = (volume.pool.clone(), volume.size_bytes / 10);
    match files::free_bytes(directory.as_ref()) {
        Ok(free) if free < needed => Err(SnapshotBlocker::FilesystemFull { directory, needed }),
        _ => Ok(()),
    }
}

/// The size of a thick snapshot in whole MiB: as requested, or a fifth of the volume. It needs no upper limit, since
/// LVM reduces a snapshot that is larger than its origin can fill.
fn thick_size(volume: &SnapshotVolume, requested: Option<u64>) -> u64 {
    let size = requested.unwrap_or((volume.size_bytes / 5).max(THICK_SIZE_MIN));
    size.clamp(1, u64::MAX / 2).next_multiple_of(1 << 20)
}

/// Checks that each volume group has space for all of its thick snapshots together. `size` is the operator's choice.
fn check_room(volumes: &[SnapshotVolume], size: Option<u64>) -> Result<(), LvmError> {
    let mut needs: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let volumes = volumes.iter();
    for volume in volumes.filter(|volume| volume.kind == SnapshotKind::Thick) {
        needs
            .entry(&volume.pool)
            .or_default()
            .push(thick_size(volume, size));
    }
    (needs.iter()).try_for_each(|(group, sizes)| lvm::check_room(group, sizes))
}

/// Sets the initial size of each thick snapshot. A small one could overflow before it is first extended, so it begins
/// larger if its group can spare that, unless the operator has `requested` a size.
fn choose_sizes(
    volumes: &mut [SnapshotVolume],
    requested: Option<u64>,
    groups: &mut Groups,
) -> Result<(), LvmError> {
    let count = volumes.len() as u64;
    let least: u64 = volumes.iter().map(|volume| thick_size(volume, None)).sum();
    for volume in volumes {
        if volume.kind == SnapshotKind::Thick
            && let Some(row) = groups.listing(&volume.pool)?.0.first()
        {
            let spare = row.vg_free.saturating_sub(least) / count;
            let size = growth::initial_size(thick_size(volume, None), spare);
            volume.initial_bytes = Some(requested.unwrap_or(size));
        }
    }
    Ok(())
}

fn stage(volume: &SnapshotVolume) -> Result<(), SnapshotError> {
    if volume.kind != SnapshotKind::Reflink {
        return Ok(());
    }
    reflink::stage(volume.disk.as_ref(), volume.path.as_ref()).map_err(at(&volume.path))
}

fn take(volume: &SnapshotVolume, tag: &str, size: Option<u64>) -> Result<(), SnapshotError> {
    let Some((snapshot, origin)) = logical(volume).zip(Volume::of(volume.disk.as_ref())) else {
        return reflink::take(volume.disk.as_ref(), volume.path.as_ref()).map_err(at(&volume.path));
    };
    let space = match volume.kind {
        SnapshotKind::Thin => SnapshotSpace::ThinPool,
        _ => SnapshotSpace::Thick {
            bytes: thick_size(volume, size.or(volume.initial_bytes)),
            chunk_kib: None,
        },
    };
    let is_read_only = true;
    Ok(origin.snapshot(&snapshot.name, tag, space, is_read_only)?)
}

/// Returns the state of one volume's snapshot, and updates its `used_percent`.
fn inspect(
    volume: &mut SnapshotVolume,
    tag: &str,
    groups: &mut Groups,
) -> Result<SnapshotState, LvmError> {
    let (is_valid, is_filling) = match logical(volume) {
        None => (
            fs::metadata(&volume.path).is_ok_and(|file| file.len() >= volume.size_bytes),
            check_free_space(volume).is_err(),
        ),
        Some(snapshot) => {
            let listing = groups.listing(&snapshot.group)?;
            let row = find_tagged_snapshot(listing, &snapshot, tag);
            volume.used_percent = row.and_then(|row| used_percent(listing, row));
            let is_full_size = volume.kind == SnapshotKind::Thick
                && row.is_some_and(|row| growth::is_full_size(listing, row, CHUNK_KIB));
            (
                row.is_some_and(Row::is_active),
                volume.used_percent >= Some(FILLING_PERCENT) && !is_full_size,
            )
        }
    };
    Ok(match (is_valid, is_filling) {
        (false, _) => SnapshotState::Invalid,
        (true, true) => SnapshotState::Filling,
        (true, false) => SnapshotState::Ready,
    })
}

fn remove(volume: &SnapshotVolume, tag: &str, groups: &mut Groups) -> Result<(), SnapshotError> {
    let Some(snapshot) = logical(volume) else {
        return files::remove(volume.path.as_ref()).map_err(at(&volume.path));
    };
    if find_tagged_snapshot(groups.listing(&snapshot.group)?, &snapshot, tag).is_some() {
        snapshot.remove()?;
    }
    Ok(())
}

fn at(path: &str) -> impl FnOnce(io::Error) -> SnapshotError + use<> {
    let path = path.to_owned();
    move |error| SnapshotError::File { path, error }
}
