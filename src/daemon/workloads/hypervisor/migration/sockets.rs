//! The Unix sockets of a tunnelled migration: libvirt's own, and the one for the guest's memory.
//!
//! In a tunnelled migration, libvirt and QEMU connect only to local sockets, and the two twinblk daemons carry the
//! streams between the hosts. A `ticket` is the number of one migration.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use nix::libc::{O_NOFOLLOW, O_PATH};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use twinblk_host::disk_identity::path_of;

use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::guest_state::libvirt_root;
use twinblk_os::socket_group;

/// The sockets of the modular and of the monolithic system daemon.
const SYSTEM_SOCKETS: [&str; 2] = ["/run/libvirt/virtqemud-sock", "/run/libvirt/libvirt-sock"];

/// Connects to the libvirt of this host, which has this URI.
pub(crate) fn connect_libvirt(uri: &str) -> io::Result<UnixStream> {
    let unsupported = Err(io::Error::other(
        "that is not a system instance on a Unix socket",
    ));
    libvirt_sockets(uri)
        .iter()
        .fold(unsupported, |found, path| {
            found.or_else(|_| UnixStream::connect(path))
        })
}

/// Whether this host is known to have no libvirt at `uri`.
pub(crate) fn lacks_libvirt(uri: &str) -> bool {
    let sockets = libvirt_sockets(uri);
    !sockets.is_empty()
        && sockets
            .iter()
            .all(|path| path.try_exists().is_ok_and(|exists| !exists))
}

fn libvirt_sockets(uri: &str) -> Vec<PathBuf> {
    let (base, query) = uri.split_once('?').unwrap_or((uri, ""));
    if !["qemu:///system", "qemu+unix:///system"].contains(&base) {
        return Vec::new();
    }
    match query
        .split('&')
        .find_map(|option| option.strip_prefix("socket="))
    {
        Some(path) => vec![percent_decoded(path)],
        None => SYSTEM_SOCKETS.map(PathBuf::from).to_vec(),
    }
}

/// The URI of the libvirt behind `socket`.
pub(crate) fn libvirt_uri(socket: &Path) -> String {
    format!("qemu+unix:///system?socket={}", percent_encoded(socket))
}

/// The socket for the memory of one migration. libvirt uses one path on both hosts: the target's QEMU listens there,
/// and so does the source's daemon.
pub(crate) struct MemorySocket {
    /// The socket's path as libvirt sees it.
    path: PathBuf,
    dir: PathBuf,
    name: String,
    /// The path of an NBD socket, which need not exist. This socket gets the group that such a socket would get, which
    /// is the one that QEMU may use.
    model: PathBuf,
}

/// The directory of a [`MemorySocket`], which is removed when this is dropped.
pub(crate) struct SocketDir(PathBuf);

impl Drop for SocketDir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

impl MemorySocket {
    /// `None` if the name of the domain does not fit into a socket's path.
    pub(crate) fn of(daemon: &Daemon, domain: &str, ticket: u64) -> Option<Self> {
        // libvirt's AppArmor profile of a guest allows `/run/libvirt/**/*.tunnelmigrate.dest.NAME`. So this QEMU needs
        // no further rule, and no other one can create the socket.
        let dir = format!("run/libvirt/twinblk-{ticket:016x}");
        let name = format!("m.tunnelmigrate.dest.{domain}");
        let path = PathBuf::from(format!("/{dir}/{name}"));
        let fits = SocketAddr::from_pathname(&path).is_ok() && !domain.contains('/');
        fits.then(|| Self {
            path,
            dir: libvirt_root(daemon).join(dir),
            name,
            model: daemon.nbd_socket("any"),
        })
    }

    /// The value of `--migrateuri`.
    pub(crate) fn uri(&self) -> String {
        format!("unix://{}", percent_encoded(&self.path))
    }

    /// On the source: creates the socket and listens. QEMU's group gets access, since with `--parallel` QEMU itself
    /// connects.
    pub(crate) fn listen(&self) -> io::Result<(UnixListener, SocketDir)> {
        let made = self.make_dir(0o750)?;
        let dir = File::open(&self.dir)?;
        let listener = UnixListener::bind(path_of(&dir).join(&self.name))?;
        socket_group::share_like(&self.dir.join(&self.name), &self.model)?;
        Ok((listener, made))
    }

    /// On the target: creates the directory, in which QEMU may then create the socket.
    pub(crate) fn prepare(&self) -> io::Result<SocketDir> {
        self.make_dir(0o770)
    }

    /// On the target: connects to QEMU's socket. QEMU can write to the directory, so a symbolic link is not followed.
    pub(crate) fn connect(&self) -> io::Result<UnixStream> {
        let socket = File::options()
            .read(true)
            .custom_flags(O_PATH | O_NOFOLLOW)
            .open(self.dir.join(&self.name))?;
        UnixStream::connect(path_of(&socket))
    }

    fn make_dir(&self, mode: u32) -> io::Result<SocketDir> {
        DirBuilder::new().mode(0o700).create(&self.dir)?;
        let made = SocketDir(self.dir.clone());
        socket_group::share_like(&self.dir, &self.model)?;
        fs::set_permissions(&self.dir, Permissions::from_mode(mode))?;
        Ok(made)
    }
}

fn percent_encoded(path: &Path) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'/')
        .remove(b'.')
        .remove(b'-')
        .remove(b'_');
    percent_encode(path.as_os_str().as_bytes(), ENCODED).to_string()
}

fn percent_decoded(text: &str) -> PathBuf {
    OsString::from_vec(percent_decode_str(text).collect()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_leads_to_its_socket_whatever_the_path_contains() {
        let path = Path::new("/run/a b&c?d%41#é/sock");
        assert_eq!(libvirt_sockets(&libvirt_uri(path)), [path]);
        assert_eq!(
            libvirt_sockets("qemu:///system"),
            SYSTEM_SOCKETS.map(PathBuf::from)
        );
        assert_eq!(
            libvirt_sockets("qemu:///system?mode=legacy&socket=/s%"),
            [Path::new("/s%")]
        );
        for other in ["qemu:///session", "qemu+tls://kvm-b/system?socket=/s", ""] {
            assert!(libvirt_sockets(other).is_empty(), "{other}");
        }
    }
}
