//! Gets the programs of the machine from Debian's packages. They are unpacked in the target directory and not
//! installed: LVM on a developer's own machine would scan its disks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::Context;
use xtask::{Result, debian, files, run};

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
pub(super) fn fetch(extra: &[&str]) -> Result<PathBuf> {
    let packages = [PACKAGES, extra].concat();
    let tree = run::target_dir().join([&["tools/guest-tree"], extra].concat().join("+"));
    files::cached(&tree, &packages.join(" "), || {
        let mut ask = run::command("env LC_ALL=C apt-cache depends --recurse --important", &[]);
        let said = run::output(ask.args(&packages)).context("apt-get update may help")?;
        debian::unpack(&Vec::from_iter(closure(&said, &packages)), &tree, &[])
    })?;
    print!("{}", files::text(tree.join("packages"))?);
    Ok(tree)
}

/// `roots` and all libraries that they need, from the output of `apt-cache depends --recurse`. Other dependencies are
/// for scripts of the packages, which are not run. Pure.
fn closure<'a>(said: &'a str, roots: &[&'a str]) -> BTreeSet<&'a str> {
    let mut needs: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut package = "";
    for line in said.lines() {
        if !line.starts_with([' ', '|']) {
            package = line;
        } else if let Some((_, name)) = line.split_once("Depends: ") {
            needs.entry(package).or_default().push(name);
        }
    }
    let mut found = BTreeSet::new();
    let mut wanted: Vec<&str> = roots.to_vec();
    while let Some(name) = wanted.pop() {
        if found.insert(name) {
            let libraries = needs.get(name).into_iter().flatten();
            wanted.extend(libraries.filter(|name| name.starts_with("lib")));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_comes_with_its_libraries_and_theirs() {
        let said = "lvm2\n  Depends: libaio1\n  Depends: libsystemd0\n    libelogind0\n  Depends: lsb-base\n\
                    libaio1\n  Depends: libc6\nlibsystemd0\n  PreDepends: libcap2\n |Depends: debconf\n  \
                    Depends: <debconf-2.0>\nlsb-base\n  Depends: libx\nlibc6\nlibcap2\n";
        let names: Vec<&str> = closure(said, &["lvm2"]).into_iter().collect();
        assert_eq!(
            names,
            ["libaio1", "libc6", "libcap2", "libsystemd0", "lvm2"]
        );
    }
}
