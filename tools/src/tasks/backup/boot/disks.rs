//! Creates the disks of a guest that `twinadm backup boot` starts from a backup, in its working directory (the
//! [`Instance`]).
//!
//! A backup of a volume is a [`Chain`] of qcow2 images, a full one and its increments, which must stay unchanged. So
//! the guest gets either a qcow2 *overlay* that takes its writes, backed by a read-only `qemu-nbd` that serves the
//! chain; or a full raw *copy*. A *prune* is the deletion or merging of old backups.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt, lchown};

use rustix::process::{FlockType, Signal, fcntl_getlk, kill_process};
use serde_json::json;
use twinblk_api::Code;
use twinblk_host::files::create_private;
use twinblk_host::program::{Output, Program, ProgramError};
use twinblk_host::wait::Timeout;

use super::instance::{Instance, unusable};
use crate::tasks::backup::chain::Chain;
use crate::tasks::backup::directory::VolumeRecord;
use crate::tasks::backup::error::Result;
use crate::tasks::backup::point::Backup;
use crate::tasks::backup::qcow2::CLUSTER;
use crate::tasks::backup::verifier::Advance;

/// Creates an empty qcow2 overlay whose backing file is the NBD socket of [`serve`].
pub(super) fn create_overlay(instance: &Instance<'_>, volume: &VolumeRecord) -> Result<()> {
    let path = instance.disk(true, volume.volume);
    let file = create_private(&path).map_err(unusable(&path))?;
    let server = json!({ "type": "unix", "path": instance.file(volume.volume, "sock") });
    let backing = json!({ "file": { "driver": "nbd", "server": server } });
    run("qemu-img", |it| {
        it.args(["create", "-q", "-u", "-f", "qcow2", "-F", "raw", "-b"])
            .arg(format!("json:{backing}"))
            .arg(&path)
            .arg(volume.size_bytes.to_string())
    })?;
    file.sync_all().map_err(unusable(&path))
}

/// Writes a sparse file, and checks each cluster against its digest.
pub(super) fn create_copy(
    instance: &Instance<'_>,
    backup: &Backup,
    volume: &VolumeRecord,
    advance: Advance<'_>,
) -> Result<()> {
    let path = instance.disk(false, volume.volume);
    let file = create_private(&path).map_err(unusable(&path))?;
    file.set_len(volume.size_bytes).map_err(unusable(&path))?;
    let chain = Chain::open(&backup.dir, backup.manifest.number, volume)?;
    chain.read_all(|cluster, data| {
        file.write_all_at(data?, cluster * CLUSTER)
            .map_err(unusable(&path))?;
        advance(CLUSTER)
    })?;
    file.sync_all().map_err(unusable(&path))
}

/// Starts the `qemu-nbd` for one volume. It outlives this process, and ends when the guest's QEMU disconnects. Until
/// then its image locks keep a prune from changing the chain.
pub(super) fn serve(
    instance: &Instance<'_>,
    backup: &Backup,
    volume: &VolumeRecord,
    qemu_uid: Option<u32>,
) -> Result<()> {
    // Refuses an image that would lead QEMU to a file outside the chain.
    Chain::open(&backup.dir, backup.manifest.number, volume)?;
    stop_serving(instance, volume.volume);
    let [socket, pid_file] = ["sock", "pid"].map(|it| instance.file(volume.volume, it));
    run("qemu-nbd", |it| {
        it.args(["--read-only", "--format=qcow2", "--fork", "--socket"])
            .arg(&socket)
            .arg("--pid-file")
            .arg(&pid_file)
            .arg(backup.dir.image((backup.manifest.number, volume.volume)))
    })?;
    // libvirt changes the owner of disk images to QEMU's user, but not the owner of a disk's socket.
    fs::set_permissions(&socket, Permissions::from_mode(0o600))
        .and_then(|()| lchown(&socket, qemu_uid, None))
        .map_err(unusable(&socket))
}

/// Kills the volume's `qemu-nbd`, which would wait for ever if no QEMU has connected. The process is found by its lock
/// on the pid file, since the pid written there may be stale.
pub(super) fn stop_serving(instance: &Instance<'_>, volume: u16) {
    let [socket, pid_file] = ["sock", "pid"].map(|it| instance.file(volume, it));
    let holder = |file| fcntl_getlk(file, &FlockType::WriteLock.into()).ok()??.pid;
    if let Some(pid) = File::open(&pid_file).ok().and_then(holder) {
        kill_process(pid, Signal::KILL).ok();
    }
    fs::remove_file(pid_file).ok();
    fs::remove_file(socket).ok();
}

fn run(tool: &str, arguments: impl FnOnce(Program) -> Program) -> Result<()> {
    let output = arguments(Program::new(tool)).run(Timeout::Guest);
    output.and_then(Output::success).map(drop).map_err(|error| {
        let report = Code::LibvirtFailed.error(format!("{tool} failed"), error.to_string());
        match error {
            ProgramError::NotInstalled => report.next("install the package qemu-utils"),
            _ => report,
        }
    })
}
