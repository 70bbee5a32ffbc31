//! Remembers the paths from which a replica was attached, so that `status` can name them when the configuration no
//! longer does.
//!
//! For example, `twinadm set` names a new disk, and the peer dies before `replace-disk` has filled it. Then the old
//! disk holds the only reachable copy, and the operator needs its path. The record is `replica-paths/RES` in the state
//! directory. Only advice depends on it.

use std::path::PathBuf;

use replicator::meta::ReplicaState;
use replicator::types::DiskState;
use serde::{Deserialize, Serialize};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, Problem};

use crate::commands::local::Local;
use crate::state::daemon::Daemon;
use crate::state::guest_state::is_heard;
use twinblk_host::config::ResourceConfig;
use twinblk_host::disk_owner::superblock_in;
use twinblk_os::state_file::{Format, Kind, OnDamage, StateFile};

/// For each volume: its number, the path of its disk, and the path of its external metadata, if it has any.
type Paths = Vec<(u16, PathBuf, Option<PathBuf>)>;

/// The paths of the last attach, and the different ones that were in use before.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    last: Paths,
    previous: Paths,
}

fn file(daemon: &Daemon, name: &str) -> StateFile<Record> {
    Kind::private(Format::JSON, OnDamage::Replace)
        .at(daemon.state_dir(), &format!("replica-paths/{name}"))
}

fn paths_of(daemon: &Daemon, resource: &ResourceConfig) -> Paths {
    let volumes = resource
        .volumes
        .iter()
        .map(|volume| (volume.id.0, volume.replica(daemon.node()).clone()));
    volumes
        .map(|(id, paths)| (id, paths.disk, paths.meta))
        .collect()
}

/// Records the paths from which the resource has just been attached. A failure is only logged: a full state directory
/// must not prevent an attach.
pub(crate) fn note_attached(daemon: &Daemon, resource: &ResourceConfig) {
    let (file, last) = (file(daemon, &resource.name), paths_of(daemon, resource));
    let written = file.read_or(Record::default).and_then(|record| {
        let previous = record.unwrap_or_default().last;
        match last == previous {
            true => Ok(()),
            false => file.write(&Record { last, previous }),
        }
    });
    if let Err(error) = written {
        tracing::warn!(%error, resource = resource.name, "the paths of its disks are not recorded");
    }
}

pub(crate) fn forget(daemon: &Daemon, name: &str) {
    file(daemon, name).remove().ok();
}

/// Returns a problem for each resource whose only reachable copy is at its former paths. It reads the metadata there,
/// and so may block on such a disk.
pub(crate) fn problems(daemon: &Daemon) -> Vec<Problem> {
    let resources = daemon.resources().all();
    resources
        .iter()
        .filter_map(|resource| problem(daemon, resource))
        .collect()
}

/// The problem if this node has no up-to-date disk and cannot resync from its peer, but its former paths still hold the
/// replica that the cluster knows.
fn problem(daemon: &Daemon, resource: &ResourceConfig) -> Option<Problem> {
    let (known, node) = (daemon.board.marks(resource.id()).known, daemon.node());
    let local = Local::new(daemon, resource);
    let is_peer_failed =
        local.engine(|engine| matches!(engine.peer_disk, DiskState::Failed | DiskState::Diskless));
    // The peer can fill a new disk if it has a current copy on a working disk, and its heartbeats arrive.
    let has_source =
        !known.only_copy && !is_peer_failed && daemon.read(|board| is_heard(board, daemon.peer()));
    if has_source || local.engine(|engine| engine.disk == DiskState::UpToDate) {
        return None;
    }
    let record = file(daemon, &resource.name).read().ok()??;
    // `last` is the replica that was attached last, and `named` the one that the cluster has agreed on. They differ
    // while a new disk is attached but not filled yet. Then the data are at the paths before the last ones.
    let has_successor = known.last != known.named;
    let recorded = match has_successor {
        true => record.previous,
        false => record.last,
    };
    let mut former = resource.clone();
    for (id, disk, meta) in recorded {
        for volume in former.volumes.iter_mut().filter(|volume| volume.id.0 == id) {
            let paths = &mut volume.replicas[node.index()];
            (paths.disk, paths.meta) = (disk.clone(), meta.clone());
        }
    }
    let paths = paths_of(daemon, &former);
    if former == *resource || !paths.iter().all(|(_, disk, _)| disk.exists()) {
        return None;
    }
    let superblock = superblock_in(&former.meta(node))?;
    // An outdated replica is old but consistent, so it is worth naming. A partly resynced or failed one is not.
    let is_whole = matches!(
        superblock.state,
        ReplicaState::InSync { .. } | ReplicaState::Outdated
    );
    (is_whole && Some(superblock.replica) == known.named)
        .then(|| describe(local, &paths, known.only_copy, has_successor))
}

fn describe(local: Local<'_>, paths: &Paths, is_only_copy: bool, has_successor: bool) -> Problem {
    let (name, node, peer) = (local.name(), local.node_name(), local.peer_name());
    let (mut keys, mut disks) = (String::new(), Vec::new());
    for (id, disk, meta) in paths {
        disks.push(disk.to_string_lossy());
        keys += &format!(
            " {name}.volume.{id}.disk.{node} {}",
            quoted(&disk.to_string_lossy())
        );
        if let (0, Some(meta)) = (id, meta) {
            keys += &format!(
                " {name}.volume.0.meta.{node} {}",
                quoted(&meta.to_string_lossy())
            );
        }
    }
    let what = format!(
        "the data of {name} on {node} is on {}, but the files name other paths",
        disks.join(", ")
    );
    let why = match is_only_copy {
        true => "it is the only up-to-date copy".to_owned(),
        false => format!(
            "a new disk can be filled only from {peer}, whose copy is not available and may be newer"
        ),
    };
    let down = if has_successor {
        format!("twinadm down {name} && ")
    } else {
        String::new()
    };
    // `up` does not attach the disk of a Primary.
    let verb = if local.is_primary() && !has_successor {
        "attach"
    } else {
        "up"
    };
    Problem::new(Code::FormerDiskNeeded, what).about(name).why(why).steps([
        format!("to use it again, on {node}: {down}twinadm set{keys} && twinadm {verb} {name}"),
        format!("if `set` is refused, write these paths into the file of {name} on {node}, then run `adjust` and `{verb}` there"),
    ])
}

/// Replaces the advice after a failed attach, which would otherwise be to create new metadata.
pub(crate) fn with_advice(local: Local<'_>, mut report: ErrorReport) -> ErrorReport {
    if let Some(problem) = local.problem(Code::FormerDiskNeeded) {
        report.why += &format!("; {}", problem.what);
        report.next = problem.next.into_iter().map(String::from).collect();
    }
    report
}
