//! Gets the programs of the machine from Debian's packages. They are unpacked in the target directory and not
//! installed: LVM on a developer's own machine would scan its disks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::{Result, at, run};

/// Packages with the programs of the machine, and with the libraries that our own programs need.
const PACKAGES: &[&str] = &[
    "busybox-static",
    "dash",
    "lvm2",
    "dmsetup",
    "e2fsprogs",
    "nbd-client",
    "libnbd-bin",
    "thin-provisioning-tools",
    "sqlite3",
    "drbd-utils",
    "libc6",
    "libgcc-s1",
];

/// Downloads and unpacks the packages and `extra` ones unless they are there; returns the directory.
pub(super) fn fetch(dir: &Path, extra: &[&str]) -> Result<PathBuf> {
    let packages = [PACKAGES, extra].concat();
    let tree = dir.join("tree");
    let archives = dir.join("packages");
    if !tree.is_dir() || !has_all(&archives, &packages) {
        for program in ["apt-get", "apt-cache", "dpkg-deb"] {
            if !run::has_program(program) {
                return Err(format!(
                    "{program} is missing: the guest is made of Debian's packages"
                )
                .into());
            }
        }
        download(&archives, &packages)?;
        // Renamed once it is complete: after an interruption everything is unpacked again.
        let half = dir.join("tree.new");
        if half.exists() {
            fs::remove_dir_all(&half).map_err(at(&half))?;
        }
        for archive in files(&archives)? {
            let mut unpack = Command::new("dpkg-deb");
            run::succeed(unpack.arg("--extract").arg(&archive).arg(&half))?;
        }
        if tree.exists() {
            fs::remove_dir_all(&tree).map_err(at(&tree))?;
        }
        fs::rename(&half, &tree).map_err(at(&tree))?;
    }
    for archive in files(&archives)? {
        println!("package: {}", sum(&archive)?);
    }
    Ok(tree)
}

/// Whether every package has been downloaded: the list may have grown since.
fn has_all(archives: &Path, packages: &[&str]) -> bool {
    let names: Vec<String> = files(archives)
        .unwrap_or_default()
        .iter()
        .map(|path| name(path))
        .collect();
    let has = |package: &&str| {
        names
            .iter()
            .any(|name| name.starts_with(&format!("{package}_")))
    };
    packages.iter().all(has)
}

fn download(archives: &Path, packages: &[&str]) -> Result<()> {
    let mut ask = Command::new("apt-cache");
    ask.env("LC_ALL", "C").args(["depends", "--recurse"]);
    for kind in [
        "recommends",
        "suggests",
        "conflicts",
        "breaks",
        "replaces",
        "enhances",
    ] {
        ask.arg(format!("--no-{kind}"));
    }
    let said = run::output(ask.args(packages)).ok_or_else(|| {
        format!(
            "apt does not know all of: {}; apt-get update may help",
            packages.join(" ")
        )
    })?;
    if archives.exists() {
        fs::remove_dir_all(archives).map_err(at(archives))?;
    }
    fs::create_dir_all(archives).map_err(at(archives))?;
    let mut download = Command::new("apt-get");
    download.current_dir(archives);
    download.args(["-q=2", "-o", "APT::Sandbox::User=root", "download"]);
    match run::passes(download.args(closure(&said, packages)))? {
        true => Ok(()),
        false => Err("the guest's packages cannot be downloaded; apt-get update may help".into()),
    }
}

/// `roots` and all libraries that they need, from the output of `apt-cache depends --recurse`. Other dependencies are
/// for scripts of the packages, which are not run. Pure.
fn closure(said: &str, roots: &[&str]) -> BTreeSet<String> {
    let mut needs: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut package = "";
    for line in said.lines() {
        if !line.starts_with([' ', '|']) {
            package = line;
        } else if let Some((_, name)) = line.split_once("Depends: ") {
            needs.entry(package).or_default().push(name);
        }
    }
    let mut found: BTreeSet<String> = BTreeSet::new();
    let mut wanted: Vec<&str> = roots.to_vec();
    while let Some(name) = wanted.pop() {
        if found.insert(name.to_owned()) {
            let libraries = needs.get(name).into_iter().flatten();
            wanted.extend(libraries.filter(|name| name.starts_with("lib")));
        }
    }
    found
}

/// The file's name and its checksum.
pub(super) fn sum(path: &Path) -> Result<String> {
    let said = run::output(Command::new("sha256sum").arg(path));
    let said = said.ok_or_else(|| format!("{} cannot be read", path.display()))?;
    let sum = said.split_whitespace().next().unwrap_or_default();
    Ok(format!("{}  sha256 {sum}", name(path)))
}

fn name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).map_err(at(dir))?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_comes_with_its_libraries_and_theirs() {
        let said = "lvm2\n  Depends: libaio1\n  Depends: libsystemd0\n    libelogind0\n  Depends: lsb-base\n\
                    libaio1\n  Depends: libc6\nlibsystemd0\n  PreDepends: libcap2\n |Depends: debconf\n  \
                    Depends: <debconf-2.0>\nlsb-base\n  Depends: libx\nlibc6\nlibcap2\n";
        let names: Vec<String> = closure(said, &["lvm2"]).into_iter().collect();
        assert_eq!(
            names,
            ["libaio1", "libc6", "libcap2", "libsystemd0", "lvm2"]
        );
    }
}
