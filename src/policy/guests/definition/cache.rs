//! Decides, reads and sets whether a guest's disk has a write cache, in its *definition*, the libvirt domain XML.
//!
//! A Linux guest queues a flush behind its writeback, which delays commits, but it sends no flushes to a write-through
//! disk. Each write to such a disk has FUA instead. That costs nothing if neither replica's disk has a volatile cache,
//! since twinblk's replication engine then writes with FUA anyway.
//!
//! An NBD disk gets its mode from the `cache` attribute of its `<driver>`. libvirt has no such attribute for a
//! vhost-user disk. So twinblk offers each volume on several sockets, one for each kind of device ([`SocketKind`]), and
//! the path in the disk's `<source>` selects the mode.
//!
//! Invariant: the mode is a promise that the virtual device makes to the guest, and is kept whatever disks the replicas
//! have. If a replica gets a cache later, the writes of a write-through guest become slower, but stay durable.

use replicator::types::ReplicationProtocol;
use roxmltree::Node;

use super::VHOST_USER;
use super::edit::{edited, set_attribute};
use super::socket::SocketKind;
use super::xml::{Tree, child, read, target_of, value_in};

/// Whether a disk has a volatile write cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheMode {
    /// A write is durable only after a flush.
    WriteBack,
    /// A write is durable when it is answered.
    WriteThrough,
}

impl CacheMode {
    /// The value of libvirt's `cache` for this mode. Neither uses the host's page cache.
    pub fn attribute(self) -> &'static str {
        match self {
            Self::WriteBack => "none",
            Self::WriteThrough => "directsync",
        }
    }

    /// The mode of a `<disk>` element: by its `cache` attribute, or else by its vhost-user socket. The default is
    /// write-back.
    pub(super) fn of<'a>(disk: Node<'a, 'a>) -> Self {
        match value_in(disk, "driver", "cache") {
            Some("directsync" | "writethrough") => Self::WriteThrough,
            _ => SocketKind::of(value_in(disk, "source", "path").unwrap_or_default()).cache,
        }
    }
}

/// The faster mode for a guest's disks, given the modes of both replicas' disks. `None` if that depends on an unknown
/// one. Write-through pays only under the synchronous protocol C: under A and B, a write with FUA would wait for the
/// peer's disk, while an ordinary write does not.
pub fn suitable_cache(
    protocol: ReplicationProtocol,
    replicas: [Option<CacheMode>; 2],
) -> Option<CacheMode> {
    if protocol != ReplicationProtocol::C || replicas.contains(&Some(CacheMode::WriteBack)) {
        return Some(CacheMode::WriteBack);
    }
    // Neither replica is write-back, so this is write-through if both are known.
    replicas[0].and(replicas[1])
}

/// The mode of the disk `target`; `None` if there is no such disk.
pub fn cache_of(domain: &str, target: &str) -> Option<CacheMode> {
    read(domain, |tree| tree.disk(target).map(CacheMode::of)).ok()?
}

/// The name of a write-through disk of the running guest `live` that has a cache in the definition `other`. Neither
/// libvirt nor QEMU refuses a migration to such a definition, after which the guest would still send no flushes.
pub fn disk_gaining_cache(live: &str, other: &str) -> Option<String> {
    let find = |tree: &Tree<'_>| {
        let disks = tree.elements("disk");
        let uncached = disks.filter(|disk| CacheMode::of(*disk) == CacheMode::WriteThrough);
        let mut targets = uncached.filter_map(target_of);
        let gains = |target: &&str| cache_of(other, target) != Some(CacheMode::WriteThrough);
        targets.find(gains).map(str::to_owned)
    };
    read(live, find).ok()?
}

/// The domain with this mode for the disk `target`, such as `vda`. `None` if an NBD disk has no `<driver>`, or the path
/// of the vhost-user socket for the mode would be too long.
pub fn with_cache(domain: &str, target: &str, cache: CacheMode) -> Option<String> {
    edited(domain, |tree| {
        let disk = tree.disk(target)?;
        let edit = if disk.attribute("type") == Some(VHOST_USER) {
            let source = child(disk, "source")?;
            let old = source.attribute("path")?;
            let kind = SocketKind {
                cache,
                ..SocketKind::of(old)
            };
            set_attribute(tree, source, "path", &kind.beside(old)?)
        } else {
            set_attribute(tree, child(disk, "driver")?, "cache", cache.attribute())
        };
        Some(vec![edit])
    })
}

#[cfg(test)]
mod tests {
    use super::CacheMode::{WriteBack, WriteThrough};
    use super::*;

    #[test]
    fn unknown_never_permits_a_write_through_disk() {
        use ReplicationProtocol::{A, B, C};
        let (back, through) = (Some(WriteBack), Some(WriteThrough));
        for (protocol, [one, other], suitable) in [
            (C, [through, through], through),
            (C, [through, back], back),
            (C, [through, None], None),
            (C, [back, None], back),
            (C, [None, None], None),
            (B, [through, through], back),
            (A, [through, None], back),
        ] {
            assert_eq!(suitable_cache(protocol, [one, other]), suitable);
            assert_eq!(suitable_cache(protocol, [other, one]), suitable);
        }
    }

    fn nbd(cache: &str) -> String {
        format!("<disk type='network'><driver cache='{cache}'/><target dev='a'/></disk>")
    }

    #[test]
    fn the_mode_is_an_attribute_over_nbd_and_a_socket_over_vhost_user() {
        let vhost = |suffix| {
            let source = format!("<source path='/vhost/db.sock{suffix}'/>");
            format!("<disk type='vhostuser'><driver/>{source}<target dev='a'/></disk>")
        };
        for (back, through) in [
            (nbd("none"), nbd("directsync")),
            (vhost(""), vhost("+sync.sock")),
            (vhost("+short.sock"), vhost("+ssync.sock")),
        ] {
            assert_eq!(cache_of(&back, "a"), Some(WriteBack));
            assert_eq!(cache_of(&through, "a"), Some(WriteThrough));
            assert_eq!(with_cache(&back, "a", WriteThrough).unwrap(), through);
            assert_eq!(with_cache(&through, "a", WriteBack).unwrap(), back);
        }
        assert_eq!(cache_of(&nbd("writethrough"), "a"), Some(WriteThrough));
        assert_eq!(cache_of(&nbd("none"), "b"), None);
    }

    #[test]
    fn a_running_guest_may_lose_a_cache_but_not_gain_one() {
        let (back, through) = (nbd("none"), nbd("directsync"));
        assert_eq!(disk_gaining_cache(&through, &back).unwrap(), "a");
        assert_eq!(disk_gaining_cache(&through, "<unreadable").unwrap(), "a");
        assert_eq!(disk_gaining_cache(&through, &nbd("writethrough")), None);
        assert_eq!(disk_gaining_cache(&back, &through), None);
    }
}
