//! `twinadm volume add`: a further volume joins a running resource (docs/dev/design.md#growing-adding-and-removing).
//!
//! All volumes of a resource lie one after another in one address space, the row. The view, the voters' agreed record
//! of the resource, holds the row's total size. A volume that is configured, but lies beyond that size, is waiting.
//!
//! Adding takes two steps. First each node reads the volume from its configuration and opens its disk (`adjust`, which
//! this command runs on both), so that it is waiting. Then the Primary's replication engine zeroes the disks and
//! extends the view over the volume, as it does for a resize. The engine keeps the replicas consistent; this file
//! checks that the configurations agree, and that no foreign data is zeroed.
//!
//! "The files" are a node's configuration files, which take effect only through `adjust`. A *segment* is a contiguous
//! part of the row that belongs to one volume, and a *place* is a volume's position in the row. `layout` is the key
//! that lists the segments if the volumes are not simply consecutive. The helpers with which `adjust` opens, compares
//! and hands over the disks of waiting volumes are here, too.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use replicator::engine::{AdminRequest, GrowEnd};
use replicator::io::{Disk, OpenError};
use replicator::types::{BlockCount, ByteLen, NodeId, Segment, VolumeId};
use twinblk_api::text::quoted;
use twinblk_api::{ChangeEffect, Code, ErrorReport, RoomReport};
use twinblk_policy::evidence::Fact;

use super::resize::{
    GrowingVolume, Replicas, TargetSize, await_growth, growing, growth_outcome, snapshot_of,
};
use crate::commands::checks::{check_mirrored, check_running, find_resource};
use crate::commands::local::Local;
use crate::commands::node::adjust::{Adjuster, adjust, resource_in_files};
use crate::commands::resource::up_down::check_attachable;
use crate::commands::{Outcome, done};
use crate::report::errors;
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use crate::state::shards::Shards;
use twinblk_datapath::api::ShardCommand;
use twinblk_datapath::snapshot::AttachFailure;
use twinblk_host::config::{ResourceConfig, VolumeConfig, size_text, with_layout_of};
use twinblk_host::disk_guard::retry_advice;
use twinblk_host::disk_owner::{Facts, Ownership, is_blank, neighbours, owner_among};
use twinblk_host::libvirt::LibvirtError;
use twinblk_host::libvirt::defined::defined_with;
use twinblk_host::wait::{Timeout, Unknown, Wait};
use twinblk_host::{disk_identity, disk_users, rpc};
use twinblk_net::request::Answers;

/// Adds a configured volume to the running resource, on the Primary. With `force` its disks are zeroed even if they
/// hold data.
pub(crate) fn add_volume(
    adjuster: Adjuster<'_>,
    replicas: Replicas<'_>,
    volume: u16,
    force: bool,
    timeout: Option<Duration>,
    answers: &mut dyn Answers,
) -> Outcome {
    let (daemon, name) = (adjuster.daemon, replicas.local.name());
    let board = &daemon.board;
    let label = format!("{name}/{volume}");
    let has = |it: &ResourceConfig| it.volumes.iter().any(|it| it.id == VolumeId(volume));
    // Apply the files first, since they may have other disks or fewer volumes than are in force. A failure of `adjust`
    // matters only if the volume is still unknown afterwards.
    let is_dry_run = replicas.local.is_dry_run;
    let adjusted = adjust(adjuster, Some(name), is_dry_run);
    let mut resource = find_resource(daemon, name)?;
    if !has(&resource) {
        adjusted?;
        if is_dry_run {
            resource = resource_in_files(daemon, name)?;
        }
    }
    let resource = &*resource;
    if !has(resource) {
        return Err(unknown_volume_error(daemon, resource, volume));
    }
    let local = Local::new(daemon, resource).dry_if(is_dry_run);
    let replicas = Replicas { local, ..replicas };
    check_running(local)?;
    let engine = snapshot_of(local)?;
    let size = engine.size_blocks.unwrap_or(0);
    let (row, total) = (resource.row(), BlockCount(size));
    let place = row.place(VolumeId(volume)).unwrap_or(0);
    if row.size_of(place, total).0 > 0 {
        return done(false, format!("{label} already belongs to {name}"));
    }
    let what = format!("{label} cannot be added");
    // A waiting segment that is not the start of a volume belongs to an unfinished resize or removal. So does a
    // tombstone, the marker of a removed volume.
    let is_change = |segment: Segment| !row.starts().contains(&(segment.volume, segment.start));
    if row.tombstone(place).is_some() || row.waiting(total).any(is_change) {
        let why = "a volume is being enlarged or removed, and that command has not finished";
        let report = Code::OrderUnderWay.error(what, why);
        return Err(report.next("run that command again"));
    }
    // A daemon that has started since the files were edited has taken its volumes from them, without comparing them
    // with the view. So compare them now.
    check_volume_boundaries(board, resource, resource)?;
    check_mirrored(local, &engine, &what)?;
    // All waiting volumes join together, since there are no gaps between volumes.
    let growing = growing(resource, resource.volumes.last().map(|it| it.id.0))?;
    let plan = || local.would(&format!("add volume {volume}, zeroed on both nodes"));
    // The engine numbers its growths. This command waits for the first one above `since`.
    let before = engine.grow.map_or(0, |report| report.number);
    let since = if engine.grow.is_some_and(|report| report.end.is_none()) {
        if is_dry_run {
            return plan();
        }
        // An earlier command is under way, with disks half zeroed, so wait for its end. It must be adding this volume,
        // since a waiting volume cannot be resized.
        before - 1
    } else {
        // `false` is returned only in a dry run, which has not opened the disks and can check nothing further.
        if !check_both_nodes_ready(replicas, &growing, force.then_some(volume))? {
            return plan();
        }
        let listed = growing.volume.size.map(|it| it.0);
        // The volume's present size is 0.
        let TargetSize::Larger(wanted) = replicas.checked_target_size(&growing, listed, 0)? else {
            return done(false, format!("{label} already belongs to {name}"));
        };
        if is_dry_run {
            return plan();
        }
        let to = growing.total(wanted);
        // A checksum of the row, by which the engines confirm that both nodes have the same volumes.
        let joins = resource.row().check(resource.id());
        replicas
            .shards
            .admin(resource, AdminRequest::Grow { to, joins });
        before
    };
    let report = await_growth(board, &growing, since, timeout, answers)?;
    if report.end.is_some_and(|end| end != GrowEnd::Done) {
        return growth_outcome(daemon, &growing, &report, 0);
    }
    let joined: Vec<_> = row
        .waiting(total)
        .map(|it| format!("{name}/{}", it.volume.0))
        .collect();
    let joined = joined.join(" and ");
    done(
        true,
        format!("{joined} was added: empty, in sync, and exported under this name"),
    )
}

// --- Each node knows the volume ------------------------------------------------------------

/// Opens the disks of the volumes that `new` has beyond `old`. Refuses if they would not begin where the
/// resource ends.
pub(crate) fn open_added_disks(
    daemon: &Daemon,
    old: &ResourceConfig,
    new: &ResourceConfig,
) -> Result<Vec<Disk>, ErrorReport> {
    check_volume_boundaries(&daemon.board, old, new)?;
    let is_further = |volume: &&VolumeConfig| old.volumes.iter().all(|known| known.id != volume.id);
    (new.volumes.iter().filter(is_further))
        .map(|volume| open_volume(daemon, new, volume))
        .collect()
}

/// The running configuration `old` with the volumes of `new`. `None` unless a running resource can take that change:
/// another `layout`, appended volumes, or fewer waiting ones.
pub(crate) fn with_volumes_of(
    board: &Board,
    old: &ResourceConfig,
    new: &ResourceConfig,
) -> Option<ResourceConfig> {
    if old.layout.is_some() || new.layout.is_some() {
        return with_layout_of(old, new);
    }
    let further = old.with_appended_volumes_of(new);
    further.or_else(|| without_waiting_volumes(board, old, new))
}

/// `old` without the volumes that `new` lacks, if all of them wait behind the end of the view.
fn without_waiting_volumes(
    board: &Board,
    old: &ResourceConfig,
    new: &ResourceConfig,
) -> Option<ResourceConfig> {
    let fewer = old.without_last_volumes_of(new)?;
    let total = size_in_force(board, old)?;
    (old.row().up_to(total) == fewer.row().up_to(total)).then_some(fewer)
}

/// What `adjust` reports for the volumes that only one of the two configurations has: they begin to wait, or are
/// released. `None` if the configurations differ in more than waiting volumes.
pub(crate) fn effect_on_volumes(
    board: &Board,
    old: &ResourceConfig,
    new: &ResourceConfig,
) -> Option<ChangeEffect> {
    if old.layout != new.layout {
        return None;
    }
    let further = old.with_appended_volumes_of(new);
    let further = further.map(|_| ChangeEffect::Waits);
    further.or_else(|| {
        let fewer = without_waiting_volumes(board, old, new);
        fewer.map(|_| ChangeEffect::WaitsNoMore)
    })
}

/// The total size of the resource's volumes according to the view, if one is known.
pub(crate) fn size_in_force(board: &Board, resource: &ResourceConfig) -> Option<BlockCount> {
    let total = board.read(|board| board.shard_state(resource.id())?.engine.size_blocks);
    total.filter(|total| *total > 0).map(BlockCount)
}

/// Refuses a further volume that would not begin where the last one ends, which only the view knows.
pub(super) fn check_volume_boundaries(
    board: &Board,
    old: &ResourceConfig,
    new: &ResourceConfig,
) -> Result<(), ErrorReport> {
    let Some(total) = size_in_force(board, old) else {
        return Ok(());
    };
    let (row, wanted) = (old.row(), new.row());
    // The new configuration must describe the existing blocks exactly as the old one does, and continue right at their
    // end.
    let is_less = row.up_to(total) != wanted.up_to(total);
    if !is_less && wanted.next_segment_starts_at(total) {
        return Ok(());
    }
    if old.layout != new.layout || !wanted.has_disks_for(total) {
        let what = format!("the volumes of {} are not changed", old.name);
        let why = "its files contradict the volumes that it has";
        let next =
            "restore its `layout` and volumes: twinadm adjust --dry-run shows what they were";
        return Err(Code::VolumesDiffer.error(what, why).next(next));
    }
    let place = row.up_to(total).growing().unwrap_or(0);
    let (name, size) = (&old.name, size_text(row.size_of(place, total).bytes().0));
    let last = row.starts()[place].0.0;
    let what = format!("{name} cannot get another volume");
    let than = if is_less { "less" } else { "more" };
    let why = format!("volume {last} is {size}, but its file says {than}");
    let next = format!("twinadm set {name}.volume.{last}.size {size}");
    Err(Code::VolumesDiffer.error(what, why).next(next))
}

fn open_volume(
    daemon: &Daemon,
    resource: &ResourceConfig,
    volume: &VolumeConfig,
) -> Result<Disk, ErrorReport> {
    let path = &volume.replica(daemon.node()).disk;
    check_disk_unowned(daemon, resource, path)?;
    // The process that held a busy device may still be exiting (R14).
    let opened = Wait::new(Timeout::Thread).retry(OpenError::is_transient, || Disk::open(path));
    let checked = opened.and_then(|mut disk| match volume.size {
        Some(needed) if disk.len() < needed => Err(OpenError::TooShort {
            path: path.clone(),
            len: disk.len(),
            needed,
        }),
        _ => {
            disk.probe_unmapping();
            Ok(disk)
        }
    });
    checked.map_err(|error| {
        let failure = AttachFailure::Open(error);
        errors::attach_report(&failure, resource, daemon.node(), daemon.name(), false)
    })
}

/// Informs the shard, the event loop thread that runs the resource's engine, of the volumes, and gives it the disks of
/// new ones.
pub(crate) fn send_volumes_to_shard(
    shards: &Shards,
    new: &ResourceConfig,
    disks: Vec<Disk>,
) -> Result<(), ErrorReport> {
    let (answer, answered) = sync_channel(1);
    let is_decided = Arc::new(AtomicBool::new(false));
    shards.send(ShardCommand::Volumes {
        resource: new.id(),
        row: new.row(),
        disks,
        begun: Arc::clone(&is_decided),
        answer,
    });
    let taken = match Wait::new(Timeout::Thread).recv(&answered).result() {
        // The flag is set by whoever comes first: the event loop when it begins, or this thread when it gives up. Here
        // the event loop was first, so wait for it: the configuration in force must match its volumes.
        Err(Unknown::TimedOut(_)) if is_decided.swap(true, Ordering::AcqRel) => {
            answered.recv().unwrap_or(false)
        }
        answer => answer.unwrap_or(false),
    };
    if taken {
        return Ok(());
    }
    let what = format!("the volumes of {} cannot be changed now", new.name);
    let why = "its disks are being attached or detached, or a volume is being enlarged";
    Err(Code::OrderUnderWay.error(what, why))
}

fn unknown_volume_error(daemon: &Daemon, resource: &ResourceConfig, volume: u16) -> ErrorReport {
    let name = &resource.name;
    let what = format!("{name} has no volume {volume}");
    let last = resource.volumes.last().map_or(0, |it| it.id.0);
    let why = format!(
        "the files of {} define no volume after volume {last}",
        daemon.name()
    );
    Code::NoSuchPart
        .error(what, why)
        .next(format!(
            "write [[resource.{name}.volume]] with id = {volume}, size and disk, on both nodes"
        ))
        .next(format!(
            "a number below {last} cannot be added: volumes lie in the order of their numbers"
        ))
}

/// Refuses unless both nodes have the same volumes, and the disks of the waiting ones are empty. Only those of
/// the volume `forced` need not be empty: the others join with it, but the operator has not named them.
///
/// Returns whether both nodes have opened these disks. A dry run opens none, and then examines only those of this node.
fn check_both_nodes_ready(
    replicas: Replicas<'_>,
    growing: &GrowingVolume<'_>,
    forced: Option<u16>,
) -> Result<bool, ErrorReport> {
    let (local, daemon) = (replicas.local, replicas.local.daemon);
    let changes = replicas.ask_peer(rpc::adjust(Some(local.name()), local.is_dry_run))?;
    let are_open = !local.is_dry_run
        || find_resource(daemon, local.name())?.volumes.len() == local.resource.volumes.len()
            && changes
                .iter()
                .all(|change| change.effect != ChangeEffect::Waits);
    let (here, there) = if are_open {
        let [here, there] = replicas.measure_both_nodes(None)?;
        check_same_volumes(daemon, growing, &here, &there)?;
        (here.occupied, there.occupied)
    } else {
        check_attachable(local)?;
        (occupied(local)?, Vec::new())
    };
    let mut volumes = growing.resource.volumes.iter();
    let forced = volumes.find(|volume| forced == Some(volume.id.0));
    let in_the_way = |node, mut disks: Vec<String>| {
        let given = forced.map(|it| it.replica(node).disk.display().to_string());
        disks.retain(|disk| Some(disk) != given.as_ref());
        (node, disks)
    };
    let mut occupied = vec![
        in_the_way(daemon.node(), here),
        in_the_way(daemon.peer(), there),
    ];
    occupied.retain(|(_, disks)| !disks.is_empty());
    match occupied.is_empty() {
        true => Ok(are_open),
        false => Err(not_empty(daemon, growing, forced, &occupied)),
    }
}

/// Refuses unless both nodes report the same checksum of the row.
pub(super) fn check_same_volumes(
    daemon: &Daemon,
    growing: &GrowingVolume<'_>,
    here: &RoomReport,
    there: &RoomReport,
) -> Result<(), ErrorReport> {
    let peer = daemon.peer_name();
    let what = format!("{} cannot be added or enlarged", growing.name);
    if here.volumes != there.volumes {
        let why = format!("{peer} does not have the same volumes in its files");
        return Err(Code::VolumesDiffer.error(what, why).next(format!(
            "compare the files of {}: twinadm dump on both nodes",
            growing.resource.name
        )));
    }
    Ok(())
}

/// The refusal that names all disks that are not empty, since the operator has to check each. `forced` is the volume
/// whose disks `--force` has released already.
fn not_empty(
    daemon: &Daemon,
    growing: &GrowingVolume<'_>,
    forced: Option<&VolumeConfig>,
    occupied: &[(NodeId, Vec<String>)],
) -> ErrorReport {
    let name = &growing.resource.name;
    let node_name = |node: &NodeId| daemon.node_name(*node);
    let named = occupied
        .iter()
        .map(|(node, disks)| format!("{} on {}", disks.join(", "), node_name(node)));
    let named: Vec<_> = named.collect();
    let what = format!("{} cannot be added", growing.name);
    let why = format!(
        "these disks are not empty, but would be zeroed: {}",
        named.join(", ")
    );
    let mut report = Code::DiskNotEmpty.error(what, why);
    for (node, disks) in occupied {
        let disks: Vec<_> = disks.iter().map(|disk| quoted(disk)).collect();
        let (node, disks) = (node_name(node), disks.join(" "));
        report = report.next(format!("to see what is on it, on {node}: blkid -p {disks}"));
    }
    let is_full = |volume: &&VolumeConfig| {
        let disk = |node: &NodeId| volume.replica(*node).disk.display().to_string();
        let mut all = occupied.iter();
        all.any(|(node, disks)| disks.contains(&disk(node)))
    };
    let mut volumes = growing.resource.volumes.iter();
    let full = volumes.find(is_full).unwrap_or(growing.volume).id;
    let full_name = format!("{name}/{}", full.0);
    let add = format!("twinadm volume add {full_name} --force");
    let Some(forced) = forced else {
        return report.next(format!("if you need none of it: {add}"));
    };
    // `adjust` drops waiting volumes only from the end.
    let [leave, join] = match full < forced.id {
        true => [
            format!(
                "to leave {full_name} out: delete it and all volumes behind it from the files of both nodes; then, \
                 on each node: twinadm adjust {name}; then write the others back, and run the command again"
            ),
            format!("to add {full_name} as well, if you need none of it, add it first: {add}"),
        ],
        false => [
            format!(
                "to leave {full_name} out: delete it from the files of both nodes, then run the command again"
            ),
            format!("to add {full_name} as well, write it back into the files afterwards"),
        ],
    };
    report.next(leave).next(join)
}

/// The disks of waiting volumes that are not empty.
///
/// # Errors
/// If one of them belongs to a guest, a loop device or another resource. Not even `--force` overwrites such a disk.
pub(crate) fn occupied(local: Local<'_>) -> Result<Vec<String>, ErrorReport> {
    let daemon = local.daemon;
    let size = local.snapshot().and_then(|it| it.size_blocks);
    let row = local.resource.row();
    let volumes = row.disk_places().zip(&local.resource.volumes);
    let waiting = volumes.filter(|(nr, _)| size.is_some_and(|size| row.start(*nr).0 >= size));
    let disks = waiting.map(|(_, volume)| &volume.replica(daemon.node()).disk);
    let mut occupied = Vec::new();
    for disk in disks {
        check_disk_unowned(daemon, local.resource, disk)?;
        let guest = || defined_with(daemon.config().node(daemon.node()), disk, None);
        if needs_force(disk, is_blank(disk, ByteLen::ALL).ok().into(), guest)? {
            occupied.push(disk.display().to_string());
        }
    }
    Ok(occupied)
}

/// Whether zeroing a disk may lose data. Refuses such a disk unless libvirt says that no `guest` is defined with it.
fn needs_force(
    disk: &Path,
    is_empty: Fact,
    guest: impl FnOnce() -> Result<Option<String>, LibvirtError>,
) -> Result<bool, ErrorReport> {
    if is_empty == Fact::Yes {
        return Ok(false);
    }
    let what = format!("{} is not zeroed", disk.display());
    match guest() {
        Ok(None) => Ok(true),
        Ok(Some(guest)) => Err(Code::DiskOfOthers
            .error(what, format!("the guest {guest} is defined with it"))
            .next("write the right disk into the resource's file")
            .next(format!(
                "or, if {guest} does not need it any more: virsh edit {}",
                quoted(&guest)
            ))),
        Err(error) => Err(Code::LibvirtFailed
            .error(
                what,
                format!("libvirt does not say whether a guest needs it: {error}"),
            )
            .next(retry_advice(&error))),
    }
}

/// Refuses the disk of a running guest, of a loop device, or of another resource.
fn check_disk_unowned(
    daemon: &Daemon,
    resource: &ResourceConfig,
    disk: &Path,
) -> Result<(), ErrorReport> {
    let others = daemon.resources().all();
    let others = neighbours(others.iter().map(|it| &**it), daemon.node(), &resource.name);
    let facts = Facts {
        writer: disk_users::guest_or_loop(&[disk.to_owned()]).map(|(_, user)| user),
        resource: owner_among(&others, disk, &disk_identity::at(disk)).map(str::to_owned),
        ..Facts::default()
    };
    let Ownership::Owned(owner) = facts.ownership() else {
        return Ok(());
    };
    let (name, disk) = (&resource.name, disk.display());
    let what = format!(
        "{disk} cannot be used as a disk of {name} on {}",
        daemon.name()
    );
    Err(Code::DiskOfOthers
        .error(what, owner.to_string())
        .next(format!(
            "write the right disk into the file of {name}, on both nodes"
        )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_never_permits_zeroing_the_disk_of_a_new_volume() {
        test_common::assert_unknown_never_permits(|[is_empty, has_no_guest, is_forced]| {
            let guest = has_no_guest.map(|has_none| (!has_none).then(|| "mail".to_owned()));
            let verdict = needs_force(Path::new("/dev/sdc"), is_empty.into(), || {
                guest.ok_or(LibvirtError::Incomplete)
            });
            verdict.is_ok_and(|needs_force| !needs_force || is_forced == Some(true))
        });
    }
}
