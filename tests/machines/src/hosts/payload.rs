//! The read-only disk that brings the packages and the guest to the machines.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use xtask::{deb, files, released, run};

use super::{guest, image};

/// Mounts the disk in a machine, whose agent may answer before udev has made the link.
pub(super) const MOUNT: &str = "udevadm wait --timeout 300 /dev/disk/by-id/virtio-payload
    mount -r /dev/disk/by-id/virtio-payload /mnt";

/// Where a machine finds its contents. [`copy_lean`] has repacked all packages but those in [`SHIPPED`].
pub(super) const CURRENT: &str = "/mnt/current";
/// The current packages, byte for byte as users get them.
pub(super) const SHIPPED: &str = "/mnt/shipped";
pub(super) const RELEASED: &str = "/mnt/released";
pub(super) const GUEST: &str = "/mnt/guest.img";
pub(super) const UEFI_GUEST: &str = "/mnt/uefi-guest.img";

/// Directories with packages. Those that are not given are built.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Packages {
    pub(super) current: Option<PathBuf>,
    pub(super) released: Option<PathBuf>,
    /// The commit of the released packages, if a step installs them.
    pub(super) commit: Option<&'static str>,
}

pub(super) fn disk(dir: &Path) -> PathBuf {
    dir.join("payload.img")
}

/// Makes the disk in `dir`, and returns the checksums of the current packages.
pub(super) fn pack(dir: &Path, packages: &Packages) -> Result<String> {
    let current = packages.current.clone().map_or_else(deb::release, Ok)?;
    let files = dir.join("payload");
    copy_packages(&current, &files.join("shipped"), |from, to| {
        files::copy(from, to)
    })?;
    copy_packages(&current, &files.join("current"), copy_lean)?;
    let build = || packages.commit.map(released::packages);
    if let Some(released) = packages.released.clone().map(Ok).or_else(build) {
        copy_packages(&released?, &files.join("released"), copy_lean)?;
    }
    guest::assemble(dir)?;
    files::copy(guest::program(dir), files.join("guest.img"))?;
    guest::build_uefi_disk(dir, &files.join("uefi-guest.img"))?;
    image::make_filesystem(&files, &disk(dir), "1G")?;
    let mut sum = run::command("sh -c", &[&"sha256sum shipped/*"]);
    let checksums = run::echoed_output(sum.current_dir(&files))?;
    files::remove(&files)?;
    Ok(checksums)
}

/// Repacks a package without compression and line tables. An emulated machine then installs it in half the time.
fn copy_lean(from: &Path, to: &Path) -> Result<()> {
    let tree = to.with_extension("tree");
    run::tool("dpkg-deb --raw-extract", &[&from, &tree])?;
    // Smaller programs are scripts.
    let strip = "-type f -perm -100 -size +1M -exec strip --strip-debug {} +";
    run::succeed(run::command("find", &[&tree]).args(strip.split(' ')))?;
    files::remove(&tree.join("DEBIAN/md5sums"))?;
    run::tool("dpkg-deb -Znone --root-owner-group --build", &[&tree, &to])?;
    files::remove(&tree)
}

fn copy_packages(from: &Path, to: &Path, copy: fn(&Path, &Path) -> Result<()>) -> Result<()> {
    files::dir(to)?;
    for package in ["twinblk", "twinblk-arbitrator", "twinblk-tools"] {
        let [file] = &files::list(from, &format!("{package}_"), ".deb")[..] else {
            bail!("{} needs exactly one {package}_*.deb", from.display());
        };
        copy(file, &to.join(format!("{package}.deb")))?;
    }
    Ok(())
}
