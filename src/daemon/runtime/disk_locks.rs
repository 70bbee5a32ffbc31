//! Keeps the replicas' disks locked against QEMU and its tools during `reexec`, in which the daemon executes its
//! program anew. That closes the disks, which drops their QEMU-compatible file locks until they are opened again.
//!
//! The old program opens each disk once more, only to lock it, and the new one inherits these descriptors. An older
//! program closes them at its start, like everything else that is no listening socket.

use std::os::fd::OwnedFd;
use std::path::Path;

use nix::fcntl::OFlag;
use replicator::io::qemu_lock;

use crate::state::daemon::Daemon;
use twinblk_host::files::open_with;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_os::listeners::DISK_LOCK;
use twinblk_os::threads::{STACK_LEN, spawn_named};

/// Locks the disks and metadata of all attached replicas, and returns the descriptors with their names.
pub(super) fn take(daemon: &Daemon) -> Vec<(String, OwnedFd)> {
    let (node, mut paths) = (daemon.node(), Vec::new());
    for resource in daemon.resources().all() {
        if daemon.read(|board| board.known(resource.id()).is_attached()) {
            paths.extend(resource.data_disks(node).cloned());
            paths.push(resource.meta(node).path);
        }
    }
    let locks = paths.iter().filter_map(|path| lock(path));
    locks.map(|lock| (DISK_LOCK.to_owned(), lock)).collect()
}

fn lock(path: &Path) -> Option<OwnedFd> {
    // Without `O_NONBLOCK`, a FIFO in place of the disk would wait for a writer.
    let file = open_with(path, OFlag::O_NONBLOCK).ok()?;
    qemu_lock::deny_writers(&file).ok()?;
    Some(file.into())
}

/// Closes each inherited lock once its disk is attached again, or when that is overdue: an open descriptor keeps the
/// administrator from removing the disk.
pub(super) fn release_when_attached(mut locks: Vec<OwnedFd>) {
    if locks.is_empty() {
        return;
    }
    let release = move || {
        Wait::new(Timeout::Commit).fast().until(|| {
            // The other writer is this daemon's data path, which has opened and locked the disk again.
            locks.retain(|lock| !qemu_lock::has_other_writer(lock));
            locks.is_empty()
        })
    };
    if let Err(error) = spawn_named("disk-locks", STACK_LEN, release) {
        tracing::warn!(%error, "cannot start a thread, so the disks are unlocked until they are attached");
    }
}
