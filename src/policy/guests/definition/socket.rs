//! Names the vhost-user sockets of a *volume*, a replicated disk. twinblk serves each volume on four sockets, and each
//! offers the guest another kind of virtio-blk device: with or without a write cache, and with ordinary or small
//! requests. A *short* socket offers small requests, for a guest whose disk queue was shortened to reduce its latency.
//!
//! Invariant: a guest's libvirt definition alone decides which device it sees, so no restart or migration changes that.
//! QEMU asks a vhost-user server for its features and request limits before it tells the server anything, and libvirt
//! has no attribute for them. So the definition chooses them by the socket that it names.

use super::cache::CacheMode;

/// The number of segments in a request, and the bytes in each, on a short socket. OpenBSD needs 17 segments, and
/// Windows needs as many for 64 KiB. Running guests have read these values, so changing them would require a new
/// socket.
pub const SHORT_SEGMENT_LIMITS: (u32, u32) = (17, 8 << 10);

/// The device behind a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketKind {
    /// It asks for small requests, which fit a short queue.
    pub is_short: bool,
    pub cache: CacheMode,
}

impl SocketKind {
    /// All four kinds. The *usual* one, write-back with ordinary requests, comes last, since its empty suffix matches
    /// every path.
    pub fn all() -> impl Iterator<Item = Self> {
        let both = |cache| [true, false].map(|is_short| Self { is_short, cache });
        [CacheMode::WriteThrough, CacheMode::WriteBack]
            .into_iter()
            .flat_map(both)
    }

    /// The kind of the socket at `path`.
    pub fn of(path: &str) -> Self {
        let named = Self::all().find(|kind| path.ends_with(kind.suffix()));
        named.expect("every path has the usual socket's empty suffix")
    }

    /// The text that is appended to the usual socket's whole path, as in `web.sock+short.sock`. A search for the usual
    /// path in a command line thus finds all sockets, as does a rule for `*.sock`. The suffix is unambiguous, because
    /// no resource has a `+` in its name.
    pub fn suffix(self) -> &'static str {
        match (self.is_short, self.cache) {
            (false, CacheMode::WriteBack) => "",
            (true, CacheMode::WriteBack) => "+short.sock",
            (false, CacheMode::WriteThrough) => "+sync.sock",
            (true, CacheMode::WriteThrough) => "+ssync.sock",
        }
    }

    /// The path of the socket of this kind, given any socket of the same volume. `None` if that is too long for the
    /// kernel.
    pub(super) fn beside(self, socket: &str) -> Option<String> {
        /// The longest path of a Unix socket, in bytes.
        const PATH_MAX: usize = 107;
        let path = usual_socket(socket).to_owned() + self.suffix();
        (path.len() <= PATH_MAX).then_some(path)
    }
}

/// The path of a volume's usual vhost-user socket, given any of its sockets.
pub fn usual_socket(socket: &str) -> &str {
    &socket[..socket.len() - SocketKind::of(socket).suffix().len()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guests::definition::export_at;

    #[test]
    fn each_socket_leads_to_its_kind_its_volume_and_the_other_sockets() {
        for from in SocketKind::all() {
            for to in SocketKind::all() {
                let path = to.beside(&from.beside("/run/vhost/db.2.sock").unwrap());
                let path = path.unwrap();
                assert_eq!(SocketKind::of(&path), to);
                assert_eq!(usual_socket(&path), "/run/vhost/db.2.sock");
                assert_eq!(export_at(&path).unwrap(), "db/2");
            }
        }
        let fitting = SocketKind::all().map(|kind| kind.beside(&"x".repeat(97)).is_some());
        assert_eq!(Vec::from_iter(fitting), [false, true, false, true]);
    }
}
