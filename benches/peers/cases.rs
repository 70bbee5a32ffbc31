//! What is measured: loads, the routes by which they reach a disk, and the targets for their ratios.

use std::fmt;

use crate::load::{BLOCK, Kind, Load};

/// What serves the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Server {
    /// None: the client opens one disk itself.
    Local,
    Twinblk,
    /// twinblk with `tls = "off"`.
    Plaintext,
    /// QEMU's write-blocking mirror.
    Mirror,
}

impl Server {
    pub(crate) fn is_twinblk(self) -> bool {
        matches!(self, Self::Twinblk | Self::Plaintext)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Client {
    /// `qemu-img bench`, which is QEMU's block layer: on a server, its NBD client.
    Qemu,
    /// The vhost-user driver of libblkio.
    Vhost,
    /// Our own NBD client, which copies no payload and has no limit on its queue depth.
    Lean,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route(pub(crate) Server, pub(crate) Client);

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = match self.0 {
            Server::Local => return f.write_str("local disk, QEMU"),
            Server::Twinblk => "twinblk",
            Server::Plaintext => "twinblk without TLS",
            Server::Mirror => "mirror",
        };
        let client = match self.1 {
            Client::Qemu => "QEMU's NBD",
            Client::Vhost => "vhost-user",
            Client::Lean => "lean NBD",
        };
        write!(f, "{server}, {client}")
    }
}

const LOCAL: Route = Route(Server::Local, Client::Qemu);
const VHOST: Route = Route(Server::Twinblk, Client::Vhost);
const MIRROR_VHOST: Route = Route(Server::Mirror, Client::Vhost);
const QEMU: Route = Route(Server::Twinblk, Client::Qemu);
const MIRROR_QEMU: Route = Route(Server::Mirror, Client::Qemu);
const LEAN: Route = Route(Server::Twinblk, Client::Lean);
const MIRROR_LEAN: Route = Route(Server::Mirror, Client::Lean);
const PLAINTEXT: Route = Route(Server::Plaintext, Client::Lean);

/// The columns of the table of rates.
#[rustfmt::skip]
pub(crate) const ROUTES: [Route; 8] = [LOCAL, VHOST, MIRROR_VHOST, QEMU, MIRROR_QEMU, LEAN, MIRROR_LEAN, PLAINTEXT];
const USUAL: &[Route] = ROUTES.split_at(7).0;

/// A load, and the routes on which it is measured.
#[derive(Debug)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) load: Load,
    pub(crate) routes: &'static [Route],
}

pub(crate) const ONE: Load = Load::writes(BLOCK, 1);
pub(crate) const MANY: Load = Load::writes(BLOCK, 32);
pub(crate) const LARGE: Load = Load::writes(1 << 20, 4);

#[rustfmt::skip]
pub(crate) const CASES: [Case; 7] = [
    Case { name: "read-1", title: "4 KiB reads, depth 1", load: Load { kind: Kind::Read, ..ONE }, routes: ROUTES.split_at(5).0 },
    Case { name: "read-32", title: "4 KiB reads, depth 32", load: Load { kind: Kind::Read, ..MANY }, routes: USUAL },
    Case { name: "write-1", title: "4 KiB writes, depth 1", load: ONE, routes: USUAL },
    Case { name: "flush", title: "write and flush, depth 1", load: Load { kind: Kind::WriteFlush, ..ONE }, routes: USUAL },
    Case { name: "write-32", title: "4 KiB writes, depth 32", load: MANY, routes: USUAL },
    Case { name: "scattered", title: "4 KiB writes over all 32 GiB, depth 32", load: MANY.everywhere(), routes: &[VHOST, MIRROR_VHOST, LEAN, MIRROR_LEAN] },
    Case { name: "large", title: "1 MiB writes, depth 4", load: LARGE, routes: &[VHOST, MIRROR_VHOST, LEAN, MIRROR_LEAN, PLAINTEXT] },
];

/// The name of a case, and one of its routes.
pub(crate) type Cell = (&'static str, Route);

/// The least that the rate of one cell should be, divided by that of another.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) cells: [Cell; 2],
    pub(crate) least: f64,
}

#[rustfmt::skip]
pub(crate) const TARGETS: [Target; 7] = [
    Target { name: "read-32", title: "4 KiB reads, depth 32: vhost-user ÷ QEMU on the local disk", cells: [("read-32", VHOST), ("read-32", LOCAL)], least: 0.8 },
    Target { name: "write-32", title: "4 KiB writes, depth 32: vhost-user ÷ the mirror behind vhost-user", cells: [("write-32", VHOST), ("write-32", MIRROR_VHOST)], least: 2.5 },
    Target { name: "write-1", title: "4 KiB writes, depth 1: vhost-user ÷ the mirror behind vhost-user", cells: [("write-1", VHOST), ("write-1", MIRROR_VHOST)], least: 1.5 },
    Target { name: "flush", title: "write and flush ÷ plain write, depth 1: vhost-user", cells: [("flush", VHOST), ("write-1", VHOST)], least: 0.8 },
    Target { name: "flush-nbd", title: "write and flush ÷ plain write, depth 1: lean NBD", cells: [("flush", LEAN), ("write-1", LEAN)], least: 0.8 },
    Target { name: "scattered", title: "writes over all 32 GiB ÷ the mirror, depth 32: lean NBD", cells: [("scattered", LEAN), ("scattered", MIRROR_LEAN)], least: 2.4 },
    Target { name: "tls", title: "1 MiB writes, TLS ÷ no TLS: lean NBD", cells: [("large", LEAN), ("large", PLAINTEXT)], least: 0.92 },
];
