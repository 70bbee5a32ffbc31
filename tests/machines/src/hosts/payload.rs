//! The read-only disk that brings the packages and the guest to the machines.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use xtask::released::{self, RELEASES};
use xtask::{cache, deb, run};

use super::error::{Error, Result, at, succeed};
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
    /// The index in [`RELEASES`] of the one to build.
    pub(super) release: usize,
    /// Whether a step may install the released packages.
    pub(super) needs_released: bool,
}

pub(super) fn disk(dir: &Path) -> PathBuf {
    dir.join("payload.img")
}

/// Makes the disk in `dir`, and returns the checksums of the current packages.
pub(super) fn pack(dir: &Path, packages: &Packages) -> Result<String> {
    let current = packages.current.clone().map_or_else(build_current, Ok)?;
    let files = dir.join("payload");
    copy_packages(&current, &files.join("shipped"), copy)?;
    copy_packages(&current, &files.join("current"), copy_lean)?;
    if packages.needs_released {
        let build = || released::packages(RELEASES[packages.release].1);
        let released = packages.released.clone().map_or_else(build, Ok)?;
        copy_packages(&released, &files.join("released"), copy_lean)?;
    }
    guest::assemble(dir)?;
    copy(&guest::program(dir), &files.join("guest.img"))?;
    guest::build_uefi_disk(dir, &files.join("uefi-guest.img"))?;
    image::make_filesystem(&files, &disk(dir), "1G")?;
    let mut sum = Command::new("sh");
    sum.args(["-c", "sha256sum shipped/*"]).current_dir(&files);
    let checksums = run::echoed_output(&mut sum)?;
    cache::remove(&files)?;
    Ok(checksums)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::copy(from, to).map(drop).map_err(at(from))
}

/// Repacks a package without compression and line tables. An emulated machine then installs it in half the time.
fn copy_lean(from: &Path, to: &Path) -> Result<()> {
    let tree = to.with_extension("tree");
    let mut unpack = Command::new("dpkg-deb");
    succeed(unpack.arg("--raw-extract").arg(from).arg(&tree))?;
    // Smaller programs are scripts.
    let strip = "-type f -perm -100 -size +1M -exec strip --strip-debug {} +";
    succeed(Command::new("find").arg(&tree).args(strip.split(' ')))?;
    cache::remove(&tree.join("DEBIAN/md5sums"))?;
    let mut pack = Command::new("dpkg-deb");
    pack.args(["-Znone", "--root-owner-group", "--build"]);
    succeed(pack.arg(&tree).arg(to).stdout(Stdio::null()))?;
    Ok(cache::remove(&tree)?)
}

fn copy_packages(from: &Path, to: &Path, copy: fn(&Path, &Path) -> Result<()>) -> Result<()> {
    fs::create_dir_all(to).map_err(at(to))?;
    let entries = fs::read_dir(from).map_err(at(from))?;
    let files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    for package in ["twinblk", "twinblk-arbitrator", "twinblk-tools"] {
        let is_package = |path: &&PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(&format!("{package}_")) && name.ends_with(".deb")
        };
        let [file] = files.iter().filter(is_package).collect::<Vec<_>>()[..] else {
            let what = format!("{} needs exactly one {package}_*.deb", from.display());
            return Err(Error::Unexpected(what));
        };
        copy(file, &to.join(format!("{package}.deb")))?;
    }
    Ok(())
}

fn build_current() -> Result<PathBuf> {
    match deb::programs(deb::Profile::Release)? {
        true => Ok(run::target_dir().join("deb")),
        false => Err(xtask::Error::Program("cargo xtask deb".to_owned()).into()),
    }
}
