//! Kernels for emulated machines: Debian's, unpacked in the target directory. Installing them would change
//! how a developer's own machine boots.

use std::path::PathBuf;

use anyhow::{Context, ensure};

use crate::{Result, debian, files, run};

/// One of Debian's kernels.
pub struct Kernel {
    /// The package that depends on the release's current kernel image; or that of one image, with a `*` for the release.
    package: &'static str,
    /// The directory in which it is unpacked.
    dir: &'static str,
    /// The files to unpack, as tar(1) matches names; empty: everything.
    parts: &'static [&'static str],
}

/// A kernel for virtual machines, with few drivers.
pub const SMALL: Kernel = Kernel {
    package: "linux-image-cloud-amd64",
    dir: "guest-kernel",
    parts: &[],
};

/// The first kernel of Debian 13, also in the backports of Debian 12. Its io_uring fails a request if the device has lost
/// NOWAIT.
pub const LINUX_6_12_43: Kernel = Kernel {
    package: "linux-image-6.12.43+*-cloud-amd64",
    dir: "kernel-6.12.43",
    parts: &[],
};

/// A kernel with all drivers. Of its 400 MB only the files that stories use are unpacked.
pub const WHOLE: Kernel = Kernel {
    package: "linux-image-amd64",
    dir: "host-kernel",
    parts: &[
        "./boot/vmlinuz-*",
        "*/drivers/virtio/*",
        "*/drivers/block/virtio_blk.ko*",
        "*/drivers/watchdog/*",
    ],
};

impl Kernel {
    /// The directory of the unpacked package, with `boot/vmlinuz-*` and `lib/modules` in it.
    pub fn dir(&self) -> PathBuf {
        run::target_dir().join("tools").join(self.dir)
    }

    /// Downloads and unpacks the kernel unless it is there; returns its image.
    pub fn fetch(&self) -> Result<PathBuf> {
        let image = || files::list(self.dir().join("boot"), "vmlinuz-", "").pop();
        if image().is_none() {
            let package = self.image_package()?;
            println!("guest kernel: {package}");
            debian::unpack(&[&package], &self.dir(), self.parts)?;
        }
        image().context("the guest's kernel has no image")
    }

    fn image_package(&self) -> Result<String> {
        let (said, end) = match self.package.split_once('*') {
            Some((start, end)) => (run::tool("apt-cache pkgnames", &[&start])?, end),
            None => (run::tool("apt-cache depends", &[&self.package])?, ""),
        };
        let mut names = said.split_whitespace().filter(|name| *name != self.package);
        let name = names.find(|name| name.starts_with("linux-image-") && name.ends_with(end));
        name.map(str::to_owned)
            .with_context(|| format!("apt knows no {}", self.package))
    }

    /// The contents of a module; `None` if it is built into the kernel.
    pub fn module(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let found = run::tool("find -H", &[&self.dir(), &"-name", &format!("{name}.ko*")])?;
        match found.lines().next() {
            Some(path) if !path.ends_with(".ko") => {
                let xz = run::command("xz -dc", &[&path]).output().context("xz")?;
                ensure!(xz.status.success(), "{path}: xz cannot unpack it");
                Ok(Some(xz.stdout))
            }
            plain => plain.map(files::read).transpose(),
        }
    }
}
