//! A directory in memory, with an XFS for disks in it (root only).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use crate::process::output;

const XFS_LEN: u64 = 512 << 20;

/// A tmpfs in a mount namespace of the calling thread, so that a killed run leaves no mount or loop device. Threads and
/// processes that this thread starts later see it, too. The XFS is its directory `xfs`.
pub struct Scratch(PathBuf);

impl Scratch {
    /// `name` is that of a new temporary directory. With `reflinks`, the files on the XFS have snapshots.
    pub fn mount(name: &str, reflinks: bool) -> io::Result<Self> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        system("mount --make-rslave /", &[])?;
        let dir = std::env::temp_dir().join(name);
        fs::create_dir_all(&dir)?;
        let scratch = Self(dir);
        system("mount -t tmpfs -o mode=700 tmpfs", &[&scratch.0])?;
        let image = scratch.0.join("xfs.raw");
        File::create(&image)?.set_len(XFS_LEN)?;
        system(
            &format!("mkfs.xfs -q -m reflink={}", u8::from(reflinks)),
            &[&image],
        )?;
        system("mount --mkdir -o loop", &[&image, &scratch.0.join("xfs")])?;
        Ok(scratch)
    }

    pub fn dir(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(system("umount --lazy", &[&self.0]));
        drop(fs::remove_dir(&self.0));
    }
}

/// Runs the words of `line`, followed by `paths`, as a command that must succeed.
pub fn system(line: &str, paths: &[&Path]) -> io::Result<()> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    output(command.args(words).args(paths), "").map(drop)
}

/// The paths in a directory, by their file names.
pub fn entries(dir: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    let named = |entry: fs::DirEntry| (entry.file_name().display().to_string(), entry.path());
    fs::read_dir(dir)?.map(|entry| entry.map(named)).collect()
}
