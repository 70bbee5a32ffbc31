//! A Linux guest without an installed system: one of Debian's kernels, and an initramfs with programs of this machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use crate::process;

/// The modules for virtio disks, ext4 and the power button, in the order of loading. Built-in ones have no file.
const MODULES: &str = "virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci virtio_blk \
                       crc16 crc32c_generic libcrc32c mbcache jbd2 ext4 button";

pub struct Kernel {
    pub image: PathBuf,
    modules: Vec<PathBuf>,
}

impl Kernel {
    /// The kernel of the package that is unpacked in `dir`.
    pub fn find(dir: &Path) -> Option<Self> {
        let files = process::output(Command::new("find").arg("-H").arg(dir), "").ok()?;
        let find = |part: &str| {
            files
                .lines()
                .find(|path| path.contains(part))
                .map(PathBuf::from)
        };
        let module = |name| find(&format!("/{name}.ko"));
        Some(Self {
            image: find("/boot/vmlinuz-")?,
            modules: MODULES.split(' ').filter_map(module).collect(),
        })
    }

    /// An initramfs of busybox, the script `init`, and the modules, which `/modules/order` lists.
    pub fn initramfs(&self, init: &str) -> io::Result<Vec<u8>> {
        let (mut files, mut order) = (BTreeMap::new(), String::new());
        for (index, path) in self.modules.iter().enumerate() {
            let bytes = match path.extension().is_some_and(|end| end == "xz") {
                true => Command::new("xz").arg("-dc").arg(path).output()?.stdout,
                false => fs::read(path)?,
            };
            files.insert(format!("modules/{index}.ko"), bytes);
            order += &format!("{index}.ko\n");
        }
        files.insert("modules/order".into(), order.into());
        files.insert("bin/busybox".into(), fs::read(locate("busybox")?)?);
        files.insert("init".into(), init.into());
        Ok(archive(&["bin", "dev", "proc", "sys", "modules"], &files))
    }
}

/// An archive to append to an initramfs: these programs in /sbin, and their libraries. Each is a name or an absolute path.
pub fn program_archive(programs: &[&str]) -> io::Result<Vec<u8>> {
    let mut files = BTreeMap::new();
    for program in programs {
        let program = locate(program)?;
        for line in process::output(Command::new("ldd").arg(&program), "")?.lines() {
            let (name, path) = match Vec::from_iter(line.split_whitespace())[..] {
                [library, "=>", path, _] => (format!("lib/{library}"), path),
                [loader, _] if loader.starts_with('/') => (loader[1..].to_owned(), loader),
                _ => continue,
            };
            files.insert(name, fs::read(path)?);
        }
        let name = program.file_name().unwrap_or_default().display();
        files.insert(format!("sbin/{name}"), fs::read(&program)?);
    }
    Ok(archive(&["lib", "lib64", "sbin"], &files))
}

fn locate(program: &str) -> io::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places = std::env::split_paths(&path).map(|dir| dir.join(program));
    let found = places.find(|path| path.is_file());
    found.ok_or_else(|| io::Error::other(format!("{program} is not installed")))
}

/// Directories and executable files, in cpio's format "newc".
pub fn archive(dirs: &[&str], files: &BTreeMap<String, Vec<u8>>) -> Vec<u8> {
    let mut archive = Vec::new();
    let mut add = |name: &str, mode: usize, data: &[u8]| {
        let (inode, len, name_len) = (archive.len(), data.len(), name.len() + 1);
        let fields = [inode, mode, 0, 0, 1, 0, len, 0, 0, 0, 0, name_len, 0];
        let fields = fields.map(|field| format!("{field:08x}")).concat();
        for part in [format!("070701{fields}{name}\0").as_bytes(), data] {
            archive.extend_from_slice(part);
            archive.resize(archive.len().next_multiple_of(4), 0);
        }
    };
    for dir in dirs {
        add(dir, 0o040_755, &[]);
    }
    for (name, data) in files {
        add(name, 0o100_755, data);
    }
    add("TRAILER!!!", 0, &[]);
    archive
}
