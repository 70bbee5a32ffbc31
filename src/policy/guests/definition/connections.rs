//! Reads from a guest's *definition*, its libvirt domain XML, how its disks are connected to their servers.
//!
//! twinblk serves each replicated disk (*volume*) to QEMU as an NBD export or over a vhost-user socket. The reconnect
//! and error settings of that connection decide whether the guest waits, pauses or gets I/O errors while the daemon
//! restarts. A *live* definition describes the running guest; the persistent one takes effect at its next start.
//!
//! Two further queries of a running guest are here, too: its UUID, and whether its guest agent is connected.

use roxmltree::Node;

use super::cache::CacheMode;
use super::edit::{edited, set_attribute};
use super::socket::SocketKind;
use super::xml::{Tree, child, is, read, target_of, text_at, value_in};
use super::{Source, XmlError, disk_of, export_at, shares_memory};

/// The connection of one image to an NBD export, or to a vhost-user socket of twinblk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// Name of the export; empty for the server's default.
    pub export: String,
    /// Path of the server's socket; `None` for TCP.
    pub socket: Option<String>,
    /// Its protocol, and its behaviour without the server.
    pub kind: ConnectionKind,
    /// It is the target of a block job, so its errors end only the job.
    pub is_mirror: bool,
    /// The number in the names of its block nodes. Only a live definition has it.
    pub index: Option<u32>,
}

/// The protocol of a [`Connection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionKind {
    /// Requests fail after the reconnect delay.
    Nbd {
        /// That delay, if the definition has one.
        delay_secs: Option<u64>,
        /// Failed reads and failed writes both pause the guest.
        pauses: bool,
    },
    /// Requests wait for ever.
    VhostUser {
        /// QEMU connects again.
        reconnects: bool,
    },
}

/// The connections of all disks, their backing chains and their mirrors.
///
/// # Errors
/// If the definition cannot be parsed.
pub fn connections(domain: &str) -> Result<Vec<Connection>, XmlError> {
    read(domain, |tree| {
        tree.elements("source").filter_map(connection).collect()
    })
}

/// How a definition uses twinblk's vhost-user sockets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VhostUse {
    /// The paths of the sockets that its disks name; empty for a guest on NBD.
    pub sockets: Vec<String>,
    /// The sockets to which QEMU does not reconnect after a restart of the daemon.
    without_reconnect: Vec<String>,
    /// The guest has a vhost-user disk, but does not share its memory with other processes, which vhost-user needs.
    pub lacks_memory: bool,
}

impl VhostUse {
    /// Reads a definition, or a single disk.
    pub fn of(domain: &str) -> Self {
        let mut found = Self::default();
        for connection in connections(domain).unwrap_or_default() {
            if let ConnectionKind::VhostUser { reconnects } = connection.kind {
                found.sockets.extend(connection.socket.clone());
                found
                    .without_reconnect
                    .extend(connection.socket.filter(|_| !reconnects));
            }
        }
        found.lacks_memory = found.is_used() && !shares_memory(domain);
        found
    }

    /// Keeps only the volumes of `resource`. Another program may have its sockets in a directory `vhost`, too.
    #[must_use]
    pub fn on(mut self, resource: &str) -> Self {
        let is_own = |socket: &String| {
            export_at(socket).is_some_and(|export| export.split('/').next() == Some(resource))
        };
        self.sockets.retain(is_own);
        self.without_reconnect.retain(is_own);
        self.lacks_memory &= self.is_used();
        self
    }

    /// Whether a restart of the daemon would leave a disk without its connection.
    pub fn lacks_reconnect(&self) -> bool {
        !self.without_reconnect.is_empty()
    }

    /// Whether any of these disks is write-through. A volume has one socket for each cache mode, so the path tells.
    pub fn writes_through(&self) -> bool {
        let mut kinds = self.sockets.iter().map(|socket| SocketKind::of(socket));
        kinds.any(|kind| kind.cache == CacheMode::WriteThrough)
    }

    /// Whether any disk uses such a socket.
    pub fn is_used(&self) -> bool {
        !self.sockets.is_empty()
    }
}

/// Describes a `<source>` element, if it belongs to a disk and names an NBD export or a vhost-user socket of twinblk.
fn connection<'a>(source: Node<'a, 'a>) -> Option<Connection> {
    let disk = source.ancestors().find(|node| is(*node, "disk"))?;
    let Source::Export { name, socket } = Source::of(source)? else {
        return None;
    };
    let reconnect = |name| value_in(source, "reconnect", name);
    let policy = |name| value_in(disk, "driver", name);
    let writes = policy("error_policy");
    // Only a vhost-user source has `path`. An NBD source names its socket in `<host>`.
    let kind = match source.has_attribute("path") {
        true => ConnectionKind::VhostUser {
            reconnects: reconnect("enabled") == Some("yes"),
        },
        false => ConnectionKind::Nbd {
            delay_secs: reconnect("delay").and_then(|delay| delay.parse().ok()),
            pauses: [writes, policy("rerror_policy").or(writes)] == [Some("stop"); 2],
        },
    };
    // A backing image has its index on the enclosing `<backingStore>`.
    let index = (source.attribute("index")).or_else(|| source.parent()?.attribute("index"));
    Some(Connection {
        index: index.and_then(|index| index.parse().ok()),
        export: name,
        socket,
        kind,
        is_mirror: source.ancestors().any(|node| is(node, "mirror")),
    })
}

/// Returns the `live` definition with `error_policy='stop'` for each NBD disk that has no policy now, but has that one
/// in the persistent definition. A live migration passes the result to its target. `None` if there is no such disk.
/// `next` fetches the persistent definition, and is called only if a disk lacks a policy.
pub fn with_pending_stop(live: &str, next: impl FnOnce() -> Option<String>) -> Option<String> {
    edited(live, |tree| {
        let without_policy = tree.elements("disk").filter_map(|disk| {
            let kind = connection(child(disk, "source")?)?.kind;
            let driver = child(disk, "driver")?;
            let is_nbd = matches!(kind, ConnectionKind::Nbd { .. });
            (is_nbd && !driver.has_attribute("error_policy")).then_some((target_of(disk)?, driver))
        });
        let mut disks = Vec::from_iter(without_policy);
        let next = (!disks.is_empty()).then(next)??;
        disks.retain(|(target, _)| {
            disk_of(&next, target).is_some_and(|disk| disk.error_policy.as_deref() == Some("stop"))
        });
        let stop = |(_, driver): &(_, _)| set_attribute(tree, *driver, "error_policy", "stop");
        (!disks.is_empty()).then(|| disks.iter().map(stop).collect())
    })
}

/// The UUID in a definition, or in the status file that libvirt wraps around it.
pub fn uuid_of(domain: &str) -> Option<String> {
    let find = |tree: &Tree<'_>| {
        tree.elements("domain")
            .find_map(|node| text_at(node, &["uuid"]))
    };
    read(domain, find).ok()?
}

/// Whether QEMU's guest agent has opened its channel, according to a live definition.
///
/// # Errors
/// If the definition cannot be parsed.
pub fn is_agent_connected(domain: &str) -> Result<bool, XmlError> {
    read(domain, |tree| {
        tree.elements("target").any(|target| {
            target.attribute("name") == Some("org.qemu.guest_agent.0")
                && target.attribute("state") == Some("connected")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_nbd_disk_without_a_policy_takes_the_stop_of_its_next_start() {
        let domain = |policy: &str, source: &str| {
            format!(
                "<domain><disk><driver type='raw'{policy}/><source {source}/><target dev='vda'/></disk></domain>"
            )
        };
        let (nbd, stop) = ("protocol='nbd' name='db'", " error_policy='stop'");
        let (plain, stopping) = (domain("", nbd), domain(stop, nbd));
        let changed = with_pending_stop(&plain, || Some(stopping.clone()));
        assert_eq!(changed.as_ref(), Some(&stopping));
        assert_eq!(with_pending_stop(&plain, || Some(plain.clone())), None);
        assert_eq!(with_pending_stop(&plain, || None), None);
        let reporting = domain(" error_policy='report'", nbd);
        for live in [stopping, reporting, domain("", "file='/db.img'")] {
            assert_eq!(with_pending_stop(&live, || panic!("{live}")), None);
        }
    }

    #[test]
    fn the_metadata_of_another_program_hides_neither_disks_nor_the_agent() {
        let disk = "<disk><source protocol='nbd' name='db'/></disk>";
        let domain = format!(
            "<domain><metadata><undeclared:copy>{disk}</undeclared:copy></metadata>{disk}\
             <channel><target name='org.qemu.guest_agent.0' state='connected'/></channel></domain>"
        );
        assert_eq!(connections(&domain).unwrap().len(), 1);
        assert_eq!(is_agent_connected(&domain), Ok(true));
        let closed = domain.replace("connected", "disconnected");
        assert_eq!(is_agent_connected(&closed), Ok(false));
    }
}
