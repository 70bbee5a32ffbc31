//! Makes, inspects and removes the LVM snapshots and reflinks of one host. Its daemon runs this with the order on
//! standard input.
//!
//! Invariant: only what was made here is removed. A logical volume has the snapshot's id as a tag; a file had to be
//! absent before the snapshot was recorded.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};
use nix::sys::statvfs::statvfs;
use replicator::admin::text::size;
use replicator::admin::{
    ErrorId, ErrorReport, Response, SnapshotInfo, SnapshotKind, SnapshotReport, SnapshotState,
    SnapshotVolume, StorageOrder, StorageStep, exit,
};
use rustix::fs::{copy_file_range, ioctl_ficlone};
use serde::Deserialize;

use crate::context::{Context, Failure};
use crate::operations::provision::lvm::{self, Volume};
use crate::operations::provision::{said_of, try_reflink};

/// From this use on, a thick snapshot or a thin pool counts as filling up. No snapshot is added to a pool that is full.
const FILLING_PERCENT: u8 = 80;
pub(super) const FULL_PERCENT: u8 = 95;

/// Bytes that are reflinked at once while the guest writes: at most 4,096 extents.
const STAGE_LEN: usize = 16 << 20;

/// Smallest default size of a thick snapshot.
const ROOM_MIN: u64 = 64 << 20;

/// Carries out the order, and prints the answer in the form of the control socket.
pub(crate) fn run(context: &Context, order: StorageOrder) -> Result<u8, Failure> {
    let answer = match carry_out(order) {
        Ok(snapshots) => Response::Snapshots(Box::new(SnapshotReport {
            snapshots,
            ..SnapshotReport::default()
        })),
        Err(report) => Response::Error(said_of(&context.local_node(), report)),
    };
    context.put_json(&answer, true)?;
    Ok(exit::OK)
}

fn carry_out(mut order: StorageOrder) -> Result<Vec<SnapshotInfo>, ErrorReport> {
    let lock =
        || Flock::lock(File::open(&order.lock)?, FlockArg::LockExclusive).map_err(|it| it.1.into());
    let changes = matches!(order.step, StorageStep::Take | StorageStep::Remove);
    let _lock = changes
        .then(lock)
        .transpose()
        .map_err(failed(&order.lock))?;
    let mut groups = Groups::default();
    for info in &mut order.snapshots {
        let tag = format!("twinblk.snapshot.{}", info.id);
        for volume in &mut info.volumes {
            match order.step {
                StorageStep::Plan => plan(volume, &info.name, &mut groups)?,
                StorageStep::Stage => stage(volume).map_err(failed(&volume.path))?,
                StorageStep::Take => take(volume, &tag, order.room)?,
                StorageStep::Inspect => {
                    info.state = info.state.max(inspect(volume, &tag, &mut groups)?)
                }
                StorageStep::Remove => remove(volume, &tag, &mut groups)?,
            }
        }
        if order.step == StorageStep::Plan {
            check_room(&info.volumes, order.room)?;
        }
    }
    Ok(order.snapshots)
}

/// A row of `lvs`.
#[derive(Clone, Debug, Deserialize)]
struct Row {
    lv_name: String,
    /// lvs(8) explains the letters.
    lv_attr: String,
    lv_tags: String,
    pool_lv: String,
    data_percent: String,
    metadata_percent: String,
}

impl Row {
    const COLUMNS: &str = "lv_name,lv_attr,lv_tags,pool_lv,data_percent,metadata_percent";

    fn attribute(&self, nr: usize) -> Option<char> {
        self.lv_attr.chars().nth(nr)
    }

    fn has_tag(&self, tag: &str) -> bool {
        self.lv_tags.split(',').any(|it| it == tag)
    }

    fn used_percent(&self) -> Option<u8> {
        let whole = |text: &str| text.split_once('.')?.0.parse().ok();
        whole(&self.data_percent).max(whole(&self.metadata_percent))
    }
}

/// The logical volumes of each group that was asked for.
#[derive(Default)]
struct Groups(BTreeMap<String, Vec<Row>>);

impl Groups {
    fn find(&mut self, group: &str, name: &str) -> Result<Option<Row>, ErrorReport> {
        if !self.0.contains_key(group) {
            let report = match lvm::report("lvs", &["-o", Row::COLUMNS, "--", group]) {
                // Its disk has failed, or was replaced.
                Err(_) if !lvm::groups()?.iter().any(|it| it == group) => return Ok(None),
                report => report?,
            };
            let report: serde_json::Value = serde_json::from_str(&report).unwrap_or_default();
            let rows = Vec::deserialize(&report["report"][0]["lv"]);
            let rows = rows.map_err(|_| lvm::failed("lvs", "its report is not as expected"))?;
            self.0.insert(group.to_owned(), rows);
        }
        Ok(self.0[group].iter().find(|it| it.lv_name == name).cloned())
    }
}

/// The logical volume of a snapshot; `None` for a reflink.
fn logical(volume: &SnapshotVolume) -> Option<Volume> {
    Volume::of(Path::new(&volume.path)).filter(|_| volume.kind != SnapshotKind::Reflink)
}

fn plan(volume: &mut SnapshotVolume, name: &str, groups: &mut Groups) -> Result<(), ErrorReport> {
    let disk = fs::canonicalize(&volume.disk).map_err(failed(&volume.disk))?;
    let refused = |id, why: String| {
        let what = format!("{} cannot have a snapshot", volume.disk);
        ErrorReport::new(id, what, why)
    };
    let origin = Volume::of(Path::new(&volume.disk));
    let exists = if disk.is_file() {
        let directory = disk.parent().unwrap_or(&disk);
        if let Err(error) = try_reflink(directory) {
            let why = format!("its filesystem makes no reflinks: {error}");
            return Err(refused(ErrorId::SnapshotUnsupported, why));
        }
        (volume.kind, volume.pool) = (SnapshotKind::Reflink, directory.display().to_string());
        volume.path = format!("{}.snap.{name}", disk.display());
        if is_crowded(volume) {
            let why = format!(
                "less than {} are free in {}",
                size(volume.size_bytes / 10),
                volume.pool
            );
            return Err(refused(ErrorId::NoRoom, why).next("free some space there"));
        }
        fs::symlink_metadata(&volume.path).is_ok()
    } else if let Some(Volume {
        group,
        name: origin,
    }) = origin
        && let Some(row) = groups.find(&group, &origin)?
    {
        let name = format!("{origin}.snap.{name}");
        volume.path = format!("/dev/{group}/{name}");
        (volume.kind, volume.pool) = match row.attribute(6) {
            Some('t') => (SnapshotKind::Thin, format!("{group}/{}", row.pool_lv)),
            _ => (SnapshotKind::Thick, group.clone()),
        };
        let used = groups
            .find(&group, &row.pool_lv)?
            .and_then(|it| it.used_percent());
        if let Some(used) =
            used.filter(|it| volume.kind == SnapshotKind::Thin && *it >= FULL_PERCENT)
        {
            let why = format!(
                "{} is {used} % full, and a full pool stops all its volumes",
                volume.pool
            );
            return Err(refused(ErrorId::NoRoom, why)
                .next("extend the pool (lvextend), or remove older snapshots"));
        }
        groups.find(&group, &name)?.is_some()
    } else {
        let why = "it is neither a file nor a logical volume like /dev/VG/LV".to_owned();
        return Err(refused(ErrorId::SnapshotUnsupported, why));
    };
    match exists {
        true => Err(refused(
            ErrorId::SnapshotExists,
            format!("{} exists already", volume.path),
        )),
        false => Ok(()),
    }
}

/// Whether the filesystem of a reflink has no room for a tenth of the volume to be overwritten.
fn is_crowded(volume: &SnapshotVolume) -> bool {
    statvfs(volume.pool.as_str()).is_ok_and(|it| {
        it.blocks_available().saturating_mul(it.fragment_size()) < volume.size_bytes / 10
    })
}

/// Size of a thick snapshot. LVM reduces one that is larger than its origin can fill.
fn room_for(volume: &SnapshotVolume, room: Option<u64>) -> u64 {
    let room = room.unwrap_or((volume.size_bytes / 5).max(ROOM_MIN));
    room.clamp(1, u64::MAX / 2).next_multiple_of(1 << 20)
}

fn check_room(volumes: &[SnapshotVolume], room: Option<u64>) -> Result<(), ErrorReport> {
    let mut needs: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for volume in volumes.iter().filter(|it| it.kind == SnapshotKind::Thick) {
        needs
            .entry(&volume.pool)
            .or_default()
            .push(room_for(volume, room));
    }
    (needs.iter()).try_for_each(|(group, sizes)| lvm::check_room(group, sizes))
}

fn take(volume: &SnapshotVolume, tag: &str, room: Option<u64>) -> Result<(), ErrorReport> {
    let Some((own, origin)) = logical(volume).zip(Volume::of(Path::new(&volume.disk))) else {
        return reflink(volume).map_err(failed(&volume.path));
    };
    let origin = format!("{}/{}", origin.group, origin.name);
    let room = format!("{}b", room_for(volume, room));
    let mut words = vec!["--yes", "--snapshot", "--permission", "r", "--addtag", tag];
    match volume.kind {
        // Otherwise it could not be read, now and after a reboot.
        SnapshotKind::Thin => words.extend(["--setactivationskip", "n"]),
        _ => words.extend(["-L", &room]),
    }
    words.extend(["-n", &own.name, "--", &origin]);
    lvm::run("lvcreate", &words).map(drop)
}

/// Reflinks a file piece by piece. A clone takes time for each extent, and blocks all I/O to its source meanwhile: for
/// a fragmented file, longer than `disk-timeout`. XFS skips the extents that are shared already.
fn stage(volume: &SnapshotVolume) -> io::Result<()> {
    if volume.kind != SnapshotKind::Reflink {
        return Ok(());
    }
    let mut options = File::options();
    let copy = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&volume.path)?;
    let disk = File::open(&volume.disk)?;
    while copy_file_range(&disk, None, &copy, None, STAGE_LEN)? > 0 {}
    copy.sync_all()
}

/// Makes the staged file equal to the disk.
fn reflink(volume: &SnapshotVolume) -> io::Result<()> {
    let copy = File::options().write(true).open(&volume.path)?;
    ioctl_ficlone(&copy, File::open(&volume.disk)?)?;
    copy.set_permissions(fs::Permissions::from_mode(0o400))?;
    copy.sync_all()?;
    File::open(&volume.pool)?.sync_all()
}

fn inspect(
    volume: &mut SnapshotVolume,
    tag: &str,
    groups: &mut Groups,
) -> Result<SnapshotState, ErrorReport> {
    let (is_whole, is_filling) = match logical(volume) {
        None => {
            let file = fs::metadata(&volume.path);
            (
                file.is_ok_and(|it| it.len() >= volume.size_bytes),
                is_crowded(volume),
            )
        }
        Some(Volume { group, name }) => {
            let row = groups.find(&group, &name)?.filter(|it| it.has_tag(tag));
            let space = match &row {
                Some(row) if volume.kind == SnapshotKind::Thin => {
                    groups.find(&group, &row.pool_lv)?
                }
                _ => row.clone(),
            };
            volume.used_percent = space.and_then(|it| it.used_percent());
            // A volume is suspended for a moment while LVM takes another snapshot.
            let is_active = row.is_some_and(|it| matches!(it.attribute(4), Some('a' | 's')));
            (is_active, volume.used_percent >= Some(FILLING_PERCENT))
        }
    };
    Ok(match (is_whole, is_filling) {
        (false, _) => SnapshotState::Invalid,
        (true, true) => SnapshotState::Filling,
        (true, false) => SnapshotState::Ready,
    })
}

fn remove(volume: &SnapshotVolume, tag: &str, groups: &mut Groups) -> Result<(), ErrorReport> {
    let Some(Volume { group, name }) = logical(volume) else {
        let removed =
            fs::remove_file(&volume.path).and_then(|()| File::open(&volume.pool)?.sync_all());
        return match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed(&volume.path)),
        };
    };
    if groups
        .find(&group, &name)?
        .is_some_and(|it| it.has_tag(tag))
    {
        lvm::run("lvremove", &["--yes", "--", &format!("{group}/{name}")])?;
    }
    Ok(())
}

fn failed(path: &str) -> impl Fn(io::Error) -> ErrorReport + use<> {
    let what = format!("{path} cannot be used for a snapshot");
    move |error| ErrorReport::new(ErrorId::SnapshotFailed, what.clone(), error.to_string())
}
