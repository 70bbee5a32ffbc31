//! What is measured: loads, the routes by which they reach a disk, and the targets for their ratios.

use std::fmt;
use std::time::Duration;

use crate::load::{BLOCK, Kind, Load, RECORD_BLOCKS_MAX};
use crate::replicas::Medium::{self, Disk, Memory, WriteThrough};

/// What serves the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Server {
    /// None: the client opens one disk itself.
    Local,
    Twinblk,
    /// twinblk with `tls = "off"`.
    Plaintext,
    /// twinblk with `compression = "lz4"`.
    Compressing,
    /// twinblk with another protocol than its default, C.
    ProtocolA,
    ProtocolB,
    /// twinblk with `integrity = "crc32c"`.
    Checksums,
    /// QEMU's write-blocking mirror.
    Mirror,
    /// The kernel's DRBD, in an emulated host.
    Drbd,
    /// DRBD with checksums on the wire.
    DrbdCrc,
}

impl Server {
    pub(crate) fn is_twinblk(self) -> bool {
        !matches!(
            self,
            Self::Local | Self::Mirror | Self::Drbd | Self::DrbdCrc
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Client {
    /// QEMU's block layer: on a server, its NBD client. `qemu-img bench` drives it, or on a link our vhost-user client.
    Qemu,
    /// The vhost-user driver of libblkio.
    #[value(name = "vhost-user")]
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
            Server::Drbd => return f.write_str("DRBD"),
            Server::DrbdCrc => return f.write_str("DRBD with crc32c"),
            Server::Twinblk => "twinblk",
            Server::Plaintext => "twinblk without TLS",
            Server::Compressing => "twinblk with LZ4",
            Server::ProtocolA => "twinblk with protocol A",
            Server::ProtocolB => "twinblk with protocol B",
            Server::Checksums => "twinblk with checksums",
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

pub(crate) const LOCAL: Route = Route(Server::Local, Client::Qemu);
pub(crate) const VHOST: Route = Route(Server::Twinblk, Client::Vhost);
pub(crate) const MIRROR_VHOST: Route = Route(Server::Mirror, Client::Vhost);
pub(crate) const QEMU: Route = Route(Server::Twinblk, Client::Qemu);
pub(crate) const MIRROR_QEMU: Route = Route(Server::Mirror, Client::Qemu);
pub(crate) const LEAN: Route = Route(Server::Twinblk, Client::Lean);
pub(crate) const MIRROR_LEAN: Route = Route(Server::Mirror, Client::Lean);
pub(crate) const DRBD: Route = Route(Server::Drbd, Client::Qemu);
pub(crate) const DRBD_CRC: Route = Route(Server::DrbdCrc, Client::Qemu);
const CHECKSUMS: Route = Route(Server::Checksums, Client::Vhost);
const PLAINTEXT: Route = Route(Server::Plaintext, Client::Lean);

/// The columns of the table of rates.
#[rustfmt::skip]
pub(crate) const ROUTES: [Route; 11] = [LOCAL, VHOST, MIRROR_VHOST, QEMU, MIRROR_QEMU, LEAN, MIRROR_LEAN, CHECKSUMS, PLAINTEXT, DRBD, DRBD_CRC];
const USUAL: &[Route] = ROUTES.split_at(8).0;
const BOTH: &[Route] = &[VHOST, MIRROR_VHOST, LEAN, MIRROR_LEAN];
const NBD: &[Route] = &[LEAN, MIRROR_LEAN];

/// The circumstances of a load, which also decide the figure that counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    /// It follows a short warm-up. The rate counts.
    Busy,
    /// All its places were written before a short idle time. The median latency counts.
    WarmLog,
    /// The resource has just been started. The median latency counts.
    ColdLog,
    /// The daemons serve nothing else. The 99th percentile counts.
    Alone,
    /// Another resource streams to devices in memory. The 99th percentile counts.
    Neighbour,
}

/// A load, and the routes on which it is measured.
#[derive(Debug)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) medium: Medium,
    pub(crate) title: &'static str,
    pub(crate) load: Load,
    pub(crate) setting: Setting,
    pub(crate) routes: &'static [Route],
}

const fn case(
    name: &'static str,
    medium: Medium,
    title: &'static str,
    load: Load,
    routes: &'static [Route],
) -> Case {
    Case {
        name,
        medium,
        title,
        load,
        setting: Setting::Busy,
        routes,
    }
}

impl Case {
    const fn with(self, setting: Setting) -> Self {
        Self { setting, ..self }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.medium.title(), self.title)
    }
}

pub(crate) const ONE: Load = Load::writes(BLOCK, 1);
pub(crate) const MANY: Load = Load::writes(BLOCK, 32);
pub(crate) const LARGE: Load = Load::writes(1 << 20, 4);
const COMMIT: Load = Load {
    kind: Kind::WriteFlush,
    ..ONE
};
const QUIET: Load = Load {
    pause: Duration::from_millis(2),
    ..COMMIT
};
const FSYNC: Load = Load {
    kind: Kind::Fsync,
    ..Load::writes(RECORD_BLOCKS_MAX * BLOCK, 1)
};
/// One block in every third extent of the activity log.
const PACED: Load = Load {
    span: (24 << 30) / BLOCK,
    stride: (12 << 20) / BLOCK,
    pause: Duration::from_millis(10),
    ..ONE
};

#[rustfmt::skip]
pub(crate) const CASES: [Case; 20] = [
    case("disk-cold", Disk, "a scattered write every 10 ms, cold log", PACED, NBD).with(Setting::ColdLog),
    case("disk-paced", Disk, "a scattered write every 10 ms, over 24 GiB", PACED, NBD).with(Setting::WarmLog),
    case("disk-scattered", Disk, "4 KiB writes over 32 GiB, depth 32", MANY.everywhere(), NBD),
    case("disk-large", Disk, "1 MiB writes, depth 4", LARGE, NBD),
    case("disk-write-1", Disk, "4 KiB writes, depth 1", ONE, NBD),
    case("disk-flush", Disk, "write and flush", COMMIT, NBD),
    case("disk-fsync", Disk, "an fsync as ext4 sends it", FSYNC, NBD),
    case("disk-quiet", Disk, "a commit every 2 ms", QUIET, &[LEAN]).with(Setting::Alone),
    case("disk-neighbour", Disk, "a commit every 2 ms beside a stream", QUIET, &[LEAN]).with(Setting::Neighbour),
    case("through-flush", WriteThrough, "write and flush", COMMIT, BOTH),
    case("through-fsync", WriteThrough, "an fsync as ext4 sends it", FSYNC, BOTH),
    case("read-1", Memory, "4 KiB reads, depth 1", Load { kind: Kind::Read, ..ONE }, ROUTES.split_at(5).0),
    case("read-32", Memory, "4 KiB reads, depth 32", Load { kind: Kind::Read, ..MANY }, USUAL),
    case("write-1", Memory, "4 KiB writes, depth 1", ONE, USUAL),
    case("flush", Memory, "write and flush", COMMIT, USUAL),
    case("write-32", Memory, "4 KiB writes, depth 32", MANY, USUAL),
    case("scattered", Memory, "4 KiB writes over 32 GiB, depth 32", MANY.everywhere(), BOTH),
    case("large", Memory, "1 MiB writes, depth 4", LARGE, &[VHOST, MIRROR_VHOST, LEAN, MIRROR_LEAN, CHECKSUMS, PLAINTEXT]),
    case("quiet", Memory, "a commit every 2 ms", QUIET, &[LEAN]).with(Setting::Alone),
    case("neighbour", Memory, "a commit every 2 ms beside a stream", QUIET, &[LEAN]).with(Setting::Neighbour),
];

/// The name of a case, and one of its routes.
pub(crate) type Cell = (&'static str, Route);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    AtLeast(f64),
    AtMost(f64),
    /// The ratio is only reported.
    Open,
}

/// A bound on the speed of one cell, divided by that of another.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) name: &'static str,
    /// What is compared; it follows the title of the first case.
    pub(crate) title: &'static str,
    pub(crate) cells: [Cell; 2],
    pub(crate) bound: Bound,
}

const fn nbd(name: &'static str) -> Target {
    compare(name, "NBD ÷ mirror", LEAN, MIRROR_LEAN)
}

const fn vhost(name: &'static str) -> Target {
    compare(name, "vhost-user ÷ mirror", VHOST, MIRROR_VHOST)
}

/// The ratio of two routes in the case `name`.
pub(crate) const fn compare(name: &'static str, title: &'static str, a: Route, b: Route) -> Target {
    Target {
        name,
        title,
        cells: [(name, a), (name, b)],
        bound: Bound::Open,
    }
}

const fn checksums(case: &'static str) -> Target {
    Target {
        name: "checksums",
        ..compare(case, "checksums ÷ none", CHECKSUMS, VHOST)
    }
}

const fn neighbour(name: &'static str, alone: &'static str) -> Target {
    Target {
        name,
        title: "p99 beside a stream ÷ alone",
        cells: [(alone, LEAN), (name, LEAN)],
        bound: Bound::AtMost(3.0),
    }
}

#[rustfmt::skip]
pub(crate) const TARGETS: [Target; 18] = [
    nbd("disk-paced"),
    nbd("disk-cold"),
    nbd("disk-scattered"),
    nbd("disk-large"),
    nbd("disk-fsync"),
    nbd("disk-flush"),
    neighbour("disk-neighbour", "disk-quiet"),
    nbd("through-flush"),
    vhost("flush"),
    vhost("write-1"),
    vhost("write-32"),
    nbd("scattered"),
    Target { name: "read-32", title: "vhost-user ÷ local disk", cells: [("read-32", VHOST), ("read-32", LOCAL)], bound: Bound::AtLeast(0.8) },
    Target { name: "tls", title: "TLS ÷ none", cells: [("large", LEAN), ("large", PLAINTEXT)], bound: Bound::Open },
    checksums("flush"),
    checksums("write-32"),
    checksums("read-32"),
    neighbour("neighbour", "quiet"),
];
