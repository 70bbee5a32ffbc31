//! Makes the root filesystem of the machine: programs and the libraries that they need, as an archive that the kernel
//! unpacks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use xtask::files::read;
use xtask::{Result, files, run};

use super::Machine;

/// Directories in Debian's packages that contain programs, libraries and rules.
const PLACES: [&str; 12] = [
    "bin",
    "sbin",
    "usr/bin",
    "usr/sbin",
    "lib/x86_64-linux-gnu",
    "usr/lib/x86_64-linux-gnu",
    "lib/drbd",
    "usr/lib/drbd",
    "usr/lib/x86_64-linux-gnu/ceph",
    "usr/lib/x86_64-linux-gnu/systemd",
    "lib/udev/rules.d",
    "usr/lib/udev/rules.d",
];

/// Programs from the packages that the stories call, besides those of busybox.
const PROGRAMS: [&str; 16] = [
    "busybox",
    "dash",
    "lvm",
    "dmsetup",
    "mke2fs",
    "e2fsck",
    "resize2fs",
    "nbd-client",
    "nbdinfo",
    "thin_dump",
    "sqlite3",
    "drbdadm",
    "drbdadm-84",
    "drbdsetup",
    "drbdsetup-84",
    "drbdmeta",
];

/// The commands of LVM: links to one program, which checks the name that it was called by.
const LVM: [&str; 11] = [
    "pvcreate",
    "pvs",
    "vgcreate",
    "vgs",
    "lvcreate",
    "lvs",
    "lvchange",
    "lvextend",
    "lvremove",
    "lvrename",
    "lvconvert",
];

/// Modules that the kernel needs for its disks, in the order of loading. Those that are built in have no file.
const MODULES: &str =
    "virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci virtio_blk";

/// The first process. It loads the modules and runs the story. The story can make it loop for ever by a signal, and
/// no signal ends it.
const INIT: &str = "#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
mkdir -p /dev/shm /run /tmp; mount -t tmpfs run /run
ip link set lo up
for module in /modules/*; do insmod $module; done
case $* in *guest=*) echo -n qemu-init > /proc/self/comm ;; esac
trap 'while :; do :; done' USR1
PATH=/sbin:/bin dash /story.sh & wait $!
poweroff -f
";

/// The functions that all stories use.
const COMMON: &str = include_str!("common.sh");

/// Makes the archive from the packages' files and further `programs`, which are stripped in the directory `scratch`.
pub(super) fn make(
    tree: &Path,
    programs: &[(&str, PathBuf)],
    machine: &Machine,
    scratch: &Path,
) -> Result<Vec<u8>> {
    let mut root = Root::default();
    for dir in ["dev", "proc", "sys", "etc"] {
        root.add(dir, DIR, Vec::new());
    }
    for &name in PROGRAMS.iter().chain(machine.programs) {
        let program = find(tree, name)?;
        // busybox looks for itself there while /proc is not mounted yet.
        let dir = if name == "busybox" { "bin" } else { "sbin" };
        root.program(tree, &program, &format!("{dir}/{name}"))?;
    }
    for path in machine.paths {
        root.path(tree, path)?;
    }
    for name in machine.udev_rules {
        let rules = read(find(tree, name)?)?;
        root.add(&format!("udev-rules/{name}"), FILE, rules);
    }
    for name in LVM {
        root.add(&format!("sbin/{name}"), LINK, b"lvm".to_vec());
    }
    for (name, program) in programs {
        // Nine tenths of them are debug information.
        let small = scratch.join(name);
        run::tool("strip -o", &[&small, program])?;
        root.program(tree, &small, &format!("sbin/{name}"))?;
        files::remove(&small)?;
    }
    let modules = [&[MODULES], machine.modules].concat().join(" ");
    for (index, name) in modules.split(' ').enumerate() {
        if let Some(bytes) = machine.kernel.module(name)? {
            root.add(&format!("modules/{index:02}.ko"), FILE, bytes);
        }
    }
    root.add("init", PROGRAM, INIT.into());
    root.add("common.sh", FILE, COMMON.into());
    root.add("story.sh", FILE, machine.story.into());
    Ok(root.archive())
}

const DIR: u32 = 0o040_755;
const LINK: u32 = 0o120_777;
const PROGRAM: u32 = 0o100_755;
const FILE: u32 = 0o100_644;

/// The files in the root by name, each with its mode and contents. A directory comes before what is in it.
#[derive(Default)]
struct Root(BTreeMap<String, (u32, Vec<u8>)>);

impl Root {
    fn add(&mut self, name: &str, mode: u32, bytes: Vec<u8>) {
        if let Some((dir, _)) = name.rsplit_once('/') {
            self.add(dir, DIR, Vec::new());
        }
        self.0.insert(name.to_owned(), (mode, bytes));
    }

    /// Adds a program and the libraries that the loader of the machine needs for it.
    fn program(&mut self, tree: &Path, program: &Path, name: &str) -> Result<()> {
        self.add(name, PROGRAM, read(program)?);
        let loader = find(tree, "ld-linux-x86-64.so.2")?;
        let libraries = PLACES.map(|place| tree.join(place).display().to_string());
        let mut ask = Command::new(&loader);
        ask.args(["--library-path", &libraries.join(":"), "--list"]);
        // A static program has none.
        let said = run::output(ask.arg(program)).unwrap_or_default();
        if said.contains("not found") {
            bail!("{name} lacks a library:\n{said}");
        }
        for library in linked(&said) {
            let file = files::name(&library);
            self.add(&format!("lib/{file}"), PROGRAM, read(&library)?);
        }
        self.add("lib64/ld-linux-x86-64.so.2", PROGRAM, read(&loader)?);
        Ok(())
    }

    /// Adds a file of the packages at its own place, or a directory with all that is in it.
    fn path(&mut self, tree: &Path, name: &str) -> Result<()> {
        let path = tree.join(name);
        if !path.is_dir() {
            return self.program(tree, &path, name);
        }
        let mut entries = files::list(&path, "", "").into_iter();
        entries.try_for_each(|entry| self.path(tree, &format!("{name}/{}", files::name(&entry))))
    }

    /// The archive in cpio's format "newc", which the kernel unpacks.
    fn archive(&self) -> Vec<u8> {
        let mut archive = Vec::new();
        let end = ("TRAILER!!!".to_owned(), (0, Vec::new()));
        let entries = self.0.iter().chain([(&end.0, &end.1)]);
        for (inode, (name, (mode, bytes))) in entries.enumerate() {
            let mode = usize::try_from(*mode).unwrap_or_default();
            let (len, name_len) = (bytes.len(), name.len() + 1);
            let fields = [inode + 1, mode, 0, 0, 1, 0, len, 0, 0, 0, 0, name_len, 0];
            archive.extend(b"070701");
            for field in fields {
                archive.extend(format!("{field:08x}").as_bytes());
            }
            archive.extend(name.as_bytes());
            archive.push(0);
            archive.resize(archive.len().next_multiple_of(4), 0);
            archive.extend(bytes);
            archive.resize(archive.len().next_multiple_of(4), 0);
        }
        archive
    }
}

/// The paths in the output of the loader: `libc.so.6 => /place/libc.so.6 (0x...)`.
fn linked(said: &str) -> Vec<PathBuf> {
    let places = said.lines().filter_map(|line| line.split_once(" => "));
    let places = places.filter_map(|(_, place)| place.split_whitespace().next());
    places.map(PathBuf::from).collect()
}

fn find(tree: &Path, name: &str) -> Result<PathBuf> {
    let mut places = PLACES.iter().map(|place| tree.join(place).join(name));
    let found = places.find(|path| path.is_file());
    found.with_context(|| format!("{name} is in none of the packages: remove {tree:?}"))
}
