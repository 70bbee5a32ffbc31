//! Kinds of packets that a scenario can have the kernel drop.

use replicator::types::ResourceId;
use testkit::cluster::RESOURCE;
use twinblk_quorum::controller::wire::header::HEADER_LEN;

/// Bytes of the header of UDP, from which nft counts.
const UDP_HEADER_LEN: usize = 8;
/// Where a datagram names its version (docs/dev/protocol.md).
const VERSION_AT: usize = UDP_HEADER_LEN + 4;
/// Where its first part begins.
const PARTS_AT: usize = UDP_HEADER_LEN + HEADER_LEN;
/// Bytes from the kind of a part to the resource that it is about.
const RESOURCE_AFTER: usize = 3;
/// Older kernels look no further into a packet. With one resource no part begins later.
const OFFSET_MAX: usize = 255;

/// Which packets are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packets {
    All,
    /// This many of a hundred, at random.
    Percent(u8),
    /// Those of TCP: data, but no beacons and no votes.
    Data,
    /// Datagrams that ask a voter to accept a view.
    Accept,
    /// Datagrams in which a voter says that it has done so.
    Accepted,
    /// Datagrams that are written in this version.
    OfVersion(u8),
}

impl Packets {
    /// In the words of nft. A packet is one of these if any of them fits.
    pub(super) fn matches(self) -> Vec<String> {
        match self {
            Self::All => vec![String::new()],
            Self::Percent(percent) => vec![format!("numgen random mod 100 < {percent}")],
            Self::Data => vec!["ip protocol tcp".to_owned()],
            Self::Accept => with_part(6),
            Self::Accepted => with_part(7),
            Self::OfVersion(version) => {
                let at = 8 * VERSION_AT;
                vec![format!("ip protocol udp @th,{at},8 {version}")]
            }
        }
    }
}

/// Datagrams with a part of this kind about the resource. Other parts may come before it, so each place has a rule.
fn with_part(kind: u8) -> Vec<String> {
    // The wire has the lowest byte first, nft the highest.
    let resource = ResourceId::of_name(RESOURCE).0.swap_bytes();
    let rule = |at: usize| {
        let (kind_at, resource_at) = (8 * at, 8 * (at + RESOURCE_AFTER));
        format!("ip protocol udp @th,{kind_at},8 {kind} @th,{resource_at},64 {resource:#x}")
    };
    (PARTS_AT..=OFFSET_MAX - RESOURCE_AFTER).map(rule).collect()
}
