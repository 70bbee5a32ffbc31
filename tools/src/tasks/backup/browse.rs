//! `twinadm backup browse`: gets single files out of a backup, by running `guestfish` on its images. It needs no
//! daemon.
//!
//! A backup has a qcow2 image for each volume, whose backing files are the images of earlier backups: its *chain*.
//! Running `guestfish` on them by hand is risky. Without `--ro` it spoils every later backup of the chain, a forgotten
//! volume hides the guest's LVM, and QEMU returns damaged data without an error. This command opens all volumes
//! read-only, and verifies them first.
//!
//! Invariant: every image of the chain is locked before the directory is unlocked, and until `guestfish` has ended. So
//! a *prune*, which deletes and merges old backups, leaves these images alone, while new backups can be made.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::signal::SigSet;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::program::is_installed;

use super::directory::{Directory, Manifest, Part};
use super::error::Result;
use super::files;
use super::point::{self, choose};
use super::stack::Stack;
use crate::cli::BackupBrowse;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};

const GUESTFISH: &str = "guestfish";

/// Replaces this process by `guestfish`, which inherits the terminal and the image locks, and supplies the exit code.
pub(crate) fn browse(context: &Context, arguments: &BackupBrowse) -> Result<u8, Failure> {
    if context.node.is_some() {
        // Refuses `--node` for another host: the directory is a path of this one.
        super::here(context, "backup browse")?;
    }
    let locked = Directory::open_shared(&arguments.dir)?;
    let manifest = choose(&locked, arguments.at.as_deref())?;
    let number = manifest.number;
    if !is_installed(GUESTFISH) {
        let report = not_started(&io::Error::other("it is not installed"));
        return Err(report.next("apt install guestfish").into());
    }
    if context.dry_run {
        let step = format!("run {GUESTFISH} on backup {number}, read-only");
        return put_plan(context, &[step]);
    }
    let _images = hold_images(context, &locked, &manifest)?;
    let dir = Directory::open(&locked.path)?;
    drop(locked);

    if !arguments.no_verify {
        verify(context, &dir, &manifest)?;
    } else if dir.has(number, Part::Damaged) {
        context.tell_result(&format!(
            "warning: backup {number} has failed its last verification, so its files may have wrong content"
        ));
    }
    manifest
        .caveats()
        .for_each(|caveat| context.tell_result(&caveat));
    context.tell_result(&format!(
        "opening backup {number} of {}, read-only",
        manifest.time
    ));
    // `guestfish` would inherit that Ctrl-C is blocked.
    SigSet::empty().thread_set_mask().ok();
    let error = guestfish(&dir, &manifest, &arguments.guestfish).exec();
    Err(not_started(&error).into())
}

/// Opens and locks every image of the backup's chains. Refuses an image whose backing file lies outside its chain,
/// since QEMU would follow it.
fn hold_images(context: &Context, dir: &Directory, manifest: &Manifest) -> Result<Vec<File>> {
    // Each image is an open file, here and in QEMU. Six volumes with chains of the maximum length exceed the usual soft
    // limit of 1024.
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum;
    setrlimit(Resource::Nofile, Rlimit { current, ..limit }).ok();

    let mut images = Vec::new();
    for volume in &manifest.volumes {
        for layer in Stack::open(dir, manifest.number, volume, |_| false)?.layers {
            images.push(files::open(&layer.image.path)?);
        }
    }
    // A mount that does not support locks must not prevent the rescue of a file.
    if let Err(error) = images.iter().try_for_each(files::hold) {
        context.tell_result(&format!(
            "warning: the images cannot be locked, so do not prune meanwhile: {error}"
        ));
    }
    Ok(images)
}

fn verify(context: &Context, dir: &Directory, manifest: &Manifest) -> Result<()> {
    let number = manifest.number;
    let title = format!("verifying backup {number}; --no-verify skips that");
    let verified = point::verify(context, &title, dir, manifest);
    verified.map_err(|report| match report.id == Code::BackupDamaged {
        true => report.next("choose another backup with --at").next(
            "or add --no-verify, and check the files that you copy: some may have wrong content",
        ),
        false => report,
    })
}

fn guestfish(dir: &Directory, manifest: &Manifest, words: &[OsString]) -> Command {
    let mut command = Command::new(GUESTFISH);
    // With libguestfs's `libvirt` backend, libvirt would change the owner of the images to QEMU's user.
    command.env("LIBGUESTFS_BACKEND", "direct");
    command.args(["--ro", "--format=qcow2"]);
    for volume in &manifest.volumes {
        let image = dir.file(manifest.number, Part::Image(volume.volume));
        command.arg("--add").arg(image);
    }
    command.args(words);
    command
}

fn not_started(error: &io::Error) -> ErrorReport {
    let what = format!("{GUESTFISH} cannot be started");
    Code::SystemRefused.error(what, error.to_string())
}
