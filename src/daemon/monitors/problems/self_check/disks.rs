//! Finds disks, metadata and sockets that the daemon has open, but whose paths were deleted, replaced or truncated.
//!
//! The daemon goes on using a deleted file through its descriptor, so nothing fails until a restart or a detach closes
//! it, and the data are gone. This check compares the device and inode behind each configured path with those that are
//! open, and words a problem for `status`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use replicator::io::DiskNumber;
use replicator::meta::layout::BITMAP_OFFSET;
use replicator::types::{BlockCount, DiskState, Role};
use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

use crate::state::daemon::Daemon;
use twinblk_host::config::{Config, ResourceConfig};

/// One problem for each such path. `files` is the configuration that a start would read; `None` if it is invalid.
pub(super) fn unlinked(daemon: &Daemon, files: Option<&Config>) -> Vec<Problem> {
    let mut found = Vec::new();
    for resource in daemon.resources().all() {
        let id = resource.id();
        // The shard is the event loop thread that has the resource's disks open.
        let shard = daemon.read(|board| board.shard_state(id).cloned());
        let Some(shard) = shard else { continue };
        if shard.engine.role == Role::Primary {
            found.extend(missing_socket(daemon, &resource));
        }
        let Some(open) = shard.devices else { continue };
        // Each disk must be as long as its volume. The row maps the resource's total size to the volumes.
        let row = resource.row();
        let total = BlockCount(shard.engine.size_blocks.unwrap_or(0));
        let lens = row
            .disk_places()
            .map(|place| row.size_of(place, total).bytes().0);
        let disks = open.disks.into_iter().zip(lens);
        let mut paths: Vec<_> = resource
            .data_disks(daemon.node())
            .map(PathBuf::as_path)
            .zip(disks)
            .collect();
        let meta = resource.meta(daemon.node()).path;
        // Internal metadata share the path of their disk. An external metadata file must at least reach the start of
        // the bitmap.
        if paths.iter().all(|(disk, _)| *disk != meta) {
            paths.push((&meta, (open.meta, BITMAP_OFFSET.0)));
        }
        // A path that the files no longer name is not needed after a restart.
        let next = files.and_then(|files| files.resource(&resource.name));
        let is_needed = |path: &Path| {
            next.is_none_or(|next| {
                next.data_disks(daemon.node()).any(|disk| disk == path)
                    || next.meta(daemon.node()).path == path
            })
        };
        for (path, (number, len_min)) in paths.into_iter().filter(|(path, _)| is_needed(path)) {
            let fate = match fs::metadata(path) {
                Ok(there) if DiskNumber::of(&there) != number => "was replaced".to_owned(),
                Ok(there) if there.is_file() && there.len() < len_min => {
                    let why = "this copy has lost data, and must not take over";
                    found.push(problem(daemon, &resource, path, "was truncated").why(why));
                    continue;
                }
                Ok(_) => continue,
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    "was deleted or renamed".to_owned()
                }
                Err(error) => {
                    let fate = format!("became inaccessible ({error})");
                    let why = "its filesystem may have failed, and a restart would not find it";
                    found.push(problem(daemon, &resource, path, &fate).why(why));
                    continue;
                }
            };
            let why = match shard.engine.disk {
                DiskState::UpToDate if shard.disk_failure.is_none() => {
                    "this copy still works, but is lost when the daemon stops or the resource is detached"
                }
                _ => "this copy is not up to date, and a restart would not find it",
            };
            found.push(problem(daemon, &resource, path, &fate).why(why));
        }
    }
    found
}

/// The problem of a Primary whose NBD or vhost-user socket was deleted.
fn missing_socket(daemon: &Daemon, resource: &ResourceConfig) -> Option<Problem> {
    let (name, here) = (&resource.name, daemon.name());
    let socket = daemon.nbd_socket(name);
    let mut sockets = [socket]
        .into_iter()
        .chain(resource.vhost_socket(daemon.run_dir()));
    let missing = sockets.find(|path| matches!(path.try_exists(), Ok(false)));
    missing.map(|socket| {
        let what = format!("{name}: its socket {} was deleted", socket.display());
        Problem::new(Code::SocketMissing, what)
            .about(name)
            .why("no guest can start or reconnect")
            .steps([format!("on {here}: twinadm reexec")])
    })
}

fn problem(daemon: &Daemon, resource: &ResourceConfig, path: &Path, fate: &str) -> Problem {
    let (name, here) = (&resource.name, daemon.name());
    let peer = daemon.peer_name();
    let what = format!("{name}: {} {fate} while {here} has it open", path.display());
    let socket = daemon.nbd_socket(name);
    let uri = format!("nbd+unix:///{name}?socket={}", socket.display());
    Problem::new(Code::DiskUnlinked, what)
        .about(name)
        .steps([
            "if it was renamed, rename it back".to_owned(),
            format!(
                "otherwise, if {peer} has an intact copy, create an empty disk of the same size in place of a missing \
                 one, then on {here}: twinadm detach {name} && twinadm create-md {name} --force && twinadm attach {name}"
            ),
            format!(
                "if it has none, keep both daemons running, stop the guest, and save each volume on the Primary: \
                 qemu-img convert -f raw -O raw {} {name}.img",
                quoted(&uri)
            ),
        ])
}
