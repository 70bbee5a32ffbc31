//! Answers `ContentQuery`: the questions that `twinadm` and the peer ask about this host's replica and snapshots during
//! backups, snapshots and restores.
//!
//! Most return allocated extents or digests of chunks, so that copies can be compared without moving their data. Others
//! report free space in the pool, the clock, or the resource's identity. Three change something: they record that a
//! snapshot was checked, enlarge a snapshot's copy-on-write space, or merge the record of removed volumes
//! (generations).
//!
//! `Subject` is the resource with the daemon's handles. The shard is the event loop thread that has the disks open, and
//! publishes its state on the *board*, which all threads share. The worker is a `twinadm` child process, and the engine
//! is the resource's replication state machine.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use replicator::io::{DiskNumber, clock};
use replicator::types::{DiskState, VolumeId};
use twinblk_api::{
    Code, ContentCheck, ContentQuery, ContentReport, ErrorReport, GrowthRequest, Job, PoolSpace,
    ResourceIdentity, ServedVolume, SnapshotInfo,
};

use super::{Subject, check_name, generations, local, omissions, records, reserve};
use crate::state::replicas::is_target;
use twinblk_host::files::free_bytes;
use twinblk_host::image::{RawImage, digest};
use twinblk_host::lvm::Volume;
use twinblk_host::wait::Timeout;

pub(crate) fn answer(
    context: Subject<'_>,
    query: ContentQuery,
) -> Result<ContentReport, ErrorReport> {
    let mut report = ContentReport::default();
    match query {
        ContentQuery::Extents { snapshot, volume } => {
            report.extents = open(context, snapshot, volume)?.extents()
        }
        ContentQuery::Digests {
            snapshot,
            volume,
            offsets,
        } => {
            let mut image = open(context, snapshot, volume)?;
            let offsets = offsets.into_iter().take(ContentQuery::DIGESTS_MAX);
            report.digests = offsets
                .map(|at| image.read_chunk(at).ok().map(digest))
                .collect();
        }
        ContentQuery::ServedDigests { volume, offsets } => {
            report = served_digests(context, volume, offsets)?
        }
        ContentQuery::RecordCheck {
            snapshot,
            id,
            digests,
        } => record_check(context, &snapshot, &id, digests)?,
        ContentQuery::GrowSnapshot {
            snapshot,
            volume,
            bytes,
        } => report = grow_snapshot(context, &snapshot, volume, bytes)?,
        ContentQuery::Omissions => report.omissions = omissions::find(context)?,
        ContentQuery::Space { volume } => {
            let (path, size) = attached_disk(context, volume)?;
            report.space = space(&path, size)?;
        }
        ContentQuery::Generations(Some(theirs)) => {
            report.generations = generations::merge(context, &theirs)?
        }
        ContentQuery::Generations(None) => report.generations = generations::current(context)?,
        // Refuses if a guest or another client on this host would get in the way of a rollback or restore.
        ContentQuery::CheckUnused => reserve::check_unused(context)?,
        ContentQuery::UnixMillis => report.unix_millis = clock::unix_millis(),
        ContentQuery::SnapshotNumber => report.snapshot_number = context.records().last_number()?,
        ContentQuery::Identity => {
            // The identity comes from the view, the voters' record of the resource. A final view (`is_end`) belongs to
            // a removed resource, which has none.
            let view = context.local().view();
            report.identity = view
                .filter(|view| !view.is_end())
                .map(|view| ResourceIdentity::from(&view));
        }
    }
    Ok(report)
}

/// Digests of a volume as the Primary serves it. A volume that is mapped as a block device admits no second NBD client,
/// so it is read through that device.
fn served_digests(
    context: Subject<'_>,
    volume: u16,
    mut offsets: Vec<u64>,
) -> Result<ContentReport, ErrorReport> {
    let (resource, report) = (context.resource, context.report());
    let name = format!("{}/{volume}", resource.name);
    let size = report.sizes.iter().find(|(number, _)| *number == volume);
    let Some(&(_, size_bytes)) = size.filter(|_| context.local().is_primary()) else {
        let what = format!("{} cannot read {name}", context.daemon.name());
        let why = "it does not serve that volume";
        return Err(Code::NoPrimary.error(what, why));
    };
    let device = context.daemon.read(|board| {
        let mapped = board.known(resource.id()).mapped.get(&VolumeId(volume))?;
        Some(PathBuf::from(&mapped.device))
    });
    let socket = report.nbd_socket.into();
    offsets.truncate(ContentQuery::DIGESTS_MAX);
    let job = Job::ServedDigests {
        volume: device.map_or(
            ServedVolume::Export { socket, name },
            ServedVolume::MappedDevice,
        ),
        size_bytes,
        offsets,
    };
    local::ask_worker(context.daemon, &job, Timeout::Storage.get())
}

/// Marks the snapshot as verified, with one digest for each volume.
fn record_check(
    context: Subject<'_>,
    name: &str,
    id: &str,
    digests: Vec<String>,
) -> Result<(), ErrorReport> {
    let _lock = records::lock();
    let mut info = usable_snapshot(context, name, |info| {
        info.id == id && info.volumes.len() == digests.len()
    })?;
    for (volume, digest) in info.volumes.iter_mut().zip(digests) {
        volume.check = Some(ContentCheck::Passed(digest));
    }
    context.records().set_snapshot(&info)
}

/// Enlarges the snapshot's copy-on-write space ahead of `announced_bytes` of writes to the volume.
fn grow_snapshot(
    context: Subject<'_>,
    name: &str,
    volume: u16,
    announced_bytes: u64,
) -> Result<ContentReport, ErrorReport> {
    let SnapshotInfo { id, volumes, .. } = usable_snapshot(context, name, |_| true)?;
    let copies = volumes.into_iter().filter(|copy| copy.volume == volume);
    let requests = copies.map(|copy| GrowthRequest {
        path: copy.path.into(),
        id: Some(id.clone()),
        bytes_per_second: 0,
        announced_bytes,
    });
    let job = Job::GrowSnapshots(requests.collect());
    local::ask_worker(context.daemon, &job, Timeout::Storage.get())
}

/// The record of a usable snapshot.
fn usable_snapshot(
    context: Subject<'_>,
    name: &str,
    matches_request: impl Fn(&SnapshotInfo) -> bool,
) -> Result<SnapshotInfo, ErrorReport> {
    check_name(context, name)?;
    let info = context.records().snapshot(name)?;
    let info = info.filter(|info| info.state.is_usable() && matches_request(info));
    info.ok_or_else(|| {
        let what = format!("{} has no such snapshot {name}", context.daemon.name());
        Code::NoSuchSnapshot.error(what, "it was removed meanwhile")
    })
}

/// Opens a volume for reading: its copy in `snapshot`, or with `None` the local replica, which must be up to date.
fn open(
    context: Subject<'_>,
    snapshot: Option<String>,
    volume: u16,
) -> Result<RawImage, ErrorReport> {
    let found = match snapshot {
        Some(name) => {
            check_name(context, &name)?;
            let info = context.records().snapshot(&name)?;
            let usable = info.into_iter().filter(|info| info.state.is_usable());
            let copy = usable
                .flat_map(|info| info.volumes)
                .find(|copy| copy.volume == volume);
            copy.map(|copy| (PathBuf::from(copy.path), copy.size_bytes))
        }
        None => {
            // `is_target`: a resync writes to this replica, or is about to.
            let is_current = context
                .local()
                .engine(|engine| engine.disk == DiskState::UpToDate && !is_target(engine));
            is_current
                .then(|| attached_disk(context, volume))
                .transpose()?
        }
    };
    let (path, size) = found.ok_or_else(|| {
        let what = format!(
            "{} cannot read {}/{volume}",
            context.daemon.name(),
            context.resource.name
        );
        Code::NotUpToDate.error(what, "its copy is missing or incomplete")
    })?;
    RawImage::open(&path, size).map_err(unreadable(&path))
}

/// Path and size of a volume. Refuses unless the path still leads to the disk that the shard has open.
pub(super) fn attached_disk(
    context: Subject<'_>,
    volume: u16,
) -> Result<(PathBuf, u64), ErrorReport> {
    let local = context.local();
    let (name, node, volumes) = (local.name(), local.node_name(), &local.resource.volumes);
    let index = volumes.iter().position(|it| it.id.0 == volume);
    let size = context.sizes().into_iter().find(|it| it.0 == volume);
    let (Some(index), Some((_, size))) = (index, size) else {
        let what = format!("{name} has no volume {volume} on {node}");
        return Err(Code::NoSuchPart.error(what, "the files of the nodes differ"));
    };
    let path = &volumes[index].replica(context.daemon.node()).disk;
    let open = local.read(|known| {
        let devices = known.shard.as_ref()?.devices.as_ref()?;
        devices.disks.get(index).copied()
    });
    let why = match fs::metadata(path) {
        Err(error) => error.to_string(),
        Ok(found) if Some(DiskNumber::of(&found)) != open => {
            "it is not the disk that the daemon has open".to_owned()
        }
        Ok(found) if found.is_file() && found.len() < size => "it was truncated".to_owned(),
        Ok(_) => return Ok((path.clone(), size)),
    };
    let what = format!("{} on {node} does not hold {name}/{volume}", path.display());
    Err(Code::SnapshotFailed
        .error(what, why)
        .next(format!("on {node}: twinadm status {name}")))
}

/// The free space of the filesystem or thin pool that holds `disk`, and how much of the disk may still be allocated.
/// `None` for a fully allocated device.
fn space(disk: &Path, size: u64) -> Result<Option<PoolSpace>, ErrorReport> {
    let mut space = PoolSpace::default();
    let found = fs::metadata(disk).map_err(unreadable(disk))?;
    if found.is_file() {
        let file = fs::canonicalize(disk).map_err(unreadable(disk))?;
        let is_inside = |dir: &&Path| fs::metadata(dir).is_ok_and(|it| it.dev() == found.dev());
        let mount = file.ancestors().take_while(is_inside).last();
        space.pool = mount.unwrap_or(&file).display().to_string();
        space.free_bytes = free_bytes(&file).map_err(unreadable(disk))?;
        space.unallocated_bytes = found
            .len()
            .saturating_sub(found.blocks().saturating_mul(512));
    } else if let Some(volume) = Volume::of(disk)
        && let Some(pool) = volume.thin_pool()?
    {
        space.pool = format!("{}/{pool}", volume.group);
        space.free_bytes = Volume::new(volume.group, pool).free_in_thin_pool()?;
        space.unallocated_bytes = size;
    } else {
        return Ok(None);
    }
    Ok(Some(space))
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> ErrorReport {
    move |error| {
        let what = format!("{} cannot be read", path.display());
        Code::SnapshotFailed.error(what, error.to_string())
    }
}
