//! Tells the daemon that a running libvirt guest is about to open a volume.
//!
//! The daemon admits a guest's QEMU only to the volumes that libvirt lists for it. But libvirt lists a hot-plugged
//! disk, or the target of a block copy, only after QEMU has opened it. An *invitation*, the file
//! `SOCKET.admits-DOMAIN`, bridges that gap.
//!
//! The file names the process that wrote it, and is valid only while that process lives. An empty file is the
//! administrator's, and is valid until it is removed.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;

use super::delay::{is_alive, process_key};
use twinblk_policy::guests::definition::connections;

/// Lets one domain open some resources until it is dropped.
pub struct Invitation(Vec<PathBuf>);

impl Invitation {
    /// Invites the domain with this name or UUID to the volumes in the element `disk`. A failure to write a file is
    /// ignored. The socket may belong to another NBD server, which needs no invitation; otherwise QEMU will report the
    /// daemon's refusal.
    pub fn new(domain: &str, disk: &str) -> Self {
        let all = connections(disk).unwrap_or_default().into_iter();
        let files = all.filter_map(|connection| Some(file_of(connection.socket?.as_ref(), domain)));
        let author = process_key(std::process::id().cast_signed()).unwrap_or_default();
        let written = files.filter(|file| fs::write(file, &author).is_ok());
        Self(written.collect())
    }

    /// Whether root or this user has invited the domain with this name or UUID to the resource behind `socket`.
    pub fn exists(domain: &str, socket: &Path) -> bool {
        let path = file_of(socket, domain);
        fs::symlink_metadata(&path).is_ok_and(|file| [0, geteuid().as_raw()].contains(&file.uid()))
            && fs::read_to_string(path).is_ok_and(|author| author.is_empty() || is_alive(&author))
    }
}

impl Drop for Invitation {
    fn drop(&mut self) {
        for file in &self.0 {
            fs::remove_file(file).ok();
        }
    }
}

fn file_of(socket: &Path, domain: &str) -> PathBuf {
    let mut file = socket.to_owned();
    file.as_mut_os_string().push(format!(".admits-{domain}"));
    file
}
