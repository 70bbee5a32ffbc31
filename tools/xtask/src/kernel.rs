//! Kernels for emulated machines: Debian's, unpacked in the target directory. Installing them would change
//! how a developer's own machine boots.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Outcome, Result, at, run, unpacked};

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

    /// Downloads and unpacks the kernel unless it is there; returns false if that is not possible here.
    pub fn fetch(&self) -> Outcome {
        let dir = self.dir();
        if has_kernel(&dir) {
            println!("guest kernel: there");
            return Ok(true);
        }
        if !run::has_program("apt-get") || !run::has_program("dpkg-deb") {
            println!("no apt-get and dpkg-deb here: the guest test is skipped");
            return Ok(false);
        }
        let Some(package) = self.image_package() else {
            println!("apt knows no {}: the guest test is skipped", self.package);
            return Ok(false);
        };
        println!("guest kernel: {package}");
        Ok(unpacked::fetch(&package, &dir, self.parts)? && has_kernel(&dir))
    }

    fn image_package(&self) -> Option<String> {
        if let Some((start, end)) = self.package.split_once('*') {
            let names = run::output(Command::new("apt-cache").args(["pkgnames", start]))?;
            return names
                .lines()
                .find(|it| it.ends_with(end))
                .map(str::to_owned);
        }
        let said = run::output(Command::new("apt-cache").args(["depends", self.package]))?;
        said.lines()
            .filter_map(|line| line.trim().strip_prefix("Depends:"))
            .map(|name| name.trim().to_owned())
            .find(|name| name.starts_with("linux-image-"))
    }

    /// The path of the kernel image, if it was fetched.
    pub fn image(&self) -> Option<PathBuf> {
        image_in(&self.dir())
    }

    /// The files of the `wanted` modules, in that order. A module that is built into the kernel has no file.
    pub fn modules(&self, wanted: &[&str]) -> Vec<PathBuf> {
        let places = ["lib/modules", "usr/lib/modules"];
        let mut dirs = places.map(|it| self.dir().join(it)).to_vec();
        let mut files = Vec::new();
        while let Some(dir) = dirs.pop() {
            let (below, found): (Vec<_>, Vec<_>) = names(&dir)
                .into_iter()
                .filter(|path| !path.is_symlink())
                .partition(|path| path.is_dir());
            dirs.extend(below);
            files.extend(found.into_iter().filter(|path| stem(path).contains(".ko")));
        }
        let file = |name: &str| {
            let is_it = |path: &&PathBuf| stem(path).split('.').next() == Some(name);
            files.iter().find(is_it).cloned()
        };
        let wanted = wanted.iter().flat_map(|names| names.split(' '));
        wanted.filter_map(file).collect()
    }
}

fn has_kernel(dir: &Path) -> bool {
    image_in(dir).is_some()
}

fn image_in(dir: &Path) -> Option<PathBuf> {
    let mut files = names(&dir.join("boot")).into_iter();
    files.find(|path| stem(path).starts_with("vmlinuz-"))
}

/// The contents of a module, which newer releases ship compressed.
pub fn module_bytes(path: &Path) -> Result<Vec<u8>> {
    if path.extension().is_some_and(|end| end == "ko") {
        return std::fs::read(path).map_err(at(&path));
    }
    let unpacked = Command::new("xz").arg("-dc").arg(path).output();
    match unpacked.map(|output| (output.status.success(), output.stdout)) {
        Ok((true, bytes)) => Ok(bytes),
        _ => Err(format!("{}: xz cannot unpack it", path.display()).into()),
    }
}

fn stem(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

fn names(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect()
}
