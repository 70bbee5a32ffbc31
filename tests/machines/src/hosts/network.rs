//! The three nodes and their cables. Frames travel over Unix sockets, so the machines reach only each other.
//!
//! ```text
//! kvm-a ══ backplane ══ kvm-b      a direct cable: no carrier while the other host is off
//!   └─────── LAN ─┬───────┘        a hub, which is a QEMU without a machine
//!                arb
//! ```

use std::fmt;
use std::path::Path;

use anyhow::Result;

use super::qemu::Qemu;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    KvmA = 1,
    KvmB = 2,
    Arbitrator = 3,
}

pub(super) const NODES: [Node; 3] = [Node::KvmA, Node::KvmB, Node::Arbitrator];

/// The nodes that have data and run guests.
pub(super) const HOSTS: [Node; 2] = [Node::KvmA, Node::KvmB];

#[derive(Clone, Copy)]
enum Link {
    Lan = 1,
    Backplane = 2,
}

impl Node {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::KvmA => "kvm-a",
            Self::KvmB => "kvm-b",
            Self::Arbitrator => "arb",
        }
    }

    pub(super) fn number(self) -> u8 {
        self as u8
    }

    pub(super) fn is_host(self) -> bool {
        self != Self::Arbitrator
    }

    /// The other host.
    pub(super) fn peer(self) -> Self {
        match self {
            Self::KvmA => Self::KvmB,
            Self::KvmB | Self::Arbitrator => Self::KvmA,
        }
    }

    /// Its IP addresses, the backplane's first.
    pub(super) fn addresses(self) -> impl Iterator<Item = String> {
        self.links().iter().map(move |link| self.address(*link))
    }

    fn links(self) -> &'static [Link] {
        match self.is_host() {
            true => &[Link::Backplane, Link::Lan],
            false => &[Link::Lan],
        }
    }

    fn address(self, link: Link) -> String {
        match link {
            Link::Lan => format!("192.168.1.1{}", self.number()),
            Link::Backplane => format!("10.9.0.{}", self.number()),
        }
    }

    fn mac(self, link: Link) -> String {
        format!("52:54:00:00:{:02}:{:02}", link as u8, self.number())
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The files that configure the network in the root image, by their path in it. Each card is matched by its MAC
/// address, so one image serves all nodes.
pub(super) fn image_files() -> Vec<(String, String)> {
    let mut hosts = String::from("127.0.0.1 localhost\n");
    let mut files = Vec::new();
    for node in NODES {
        hosts += &format!("{} {node}\n", node.address(Link::Lan));
        for &link in node.links() {
            let (mac, address) = (node.mac(link), node.address(link));
            let is_required = matches!(link, Link::Lan);
            let text = format!(
                "[Match]\nMACAddress={mac}\n[Link]\nRequiredForOnline={is_required}\n\
                 [Network]\nAddress={address}/24\nConfigureWithoutCarrier=yes\nLinkLocalAddressing=no\n"
            );
            files.push((format!("etc/systemd/network/{address}.network"), text));
        }
    }
    files.push(("etc/hosts".to_owned(), hosts));
    files
}

/// QEMU's options for the network cards of a node.
pub(super) fn cards(dir: &Path, node: Node) -> Vec<(&'static str, String)> {
    let card = |&link: &Link| {
        let id = format!("link{}", link as u8);
        let cable = match link {
            Link::Lan => stream(&id, dir, &format!("{node}.lan"), true),
            Link::Backplane => stream(&id, dir, "backplane", node == Node::KvmA),
        };
        let card = format!("virtio-net-pci,netdev={id},romfile=,mac={}", node.mac(link));
        [("-netdev", cable), ("-device", card)]
    };
    node.links().iter().flat_map(card).collect()
}

fn stream(id: &str, dir: &Path, socket: &str, listens: bool) -> String {
    let role = match listens {
        true => "server=on",
        false => "server=off,reconnect-ms=500",
    };
    let path = dir.join(socket);
    format!(
        "stream,id={id},{role},addr.type=unix,addr.path={}",
        path.display()
    )
}

pub(super) fn hub(dir: &Path) -> Qemu {
    Qemu::new(dir.join("hub.pid"))
}

pub(super) fn start_hub(dir: &Path) -> Result<()> {
    let mut options = vec![("-machine", "none".to_owned())];
    for node in NODES {
        // QEMU blocks on the sockets that it has accepted, and a machine reads nothing until it has booted.
        let cable = stream(node.name(), dir, &format!("{node}.lan"), false);
        let port = format!("hubport,id={node}-port,hubid=0,netdev={node}");
        options.extend([("-netdev", cable), ("-netdev", port)]);
    }
    hub(dir).start(&options)
}
