//! Faults of the network that a story chooses one by one, and ends all at once: packets of one kind are lost, or a
//! cable is slow.

use std::io;

use replicator::types::ResourceId;
use twinblk::controller::wire::header::HEADER_LEN;

use super::super::cluster::RESOURCE;
use super::{Net, Network, nft, run, tethered};

/// Bytes of the header of UDP, from which nft counts.
const UDP_HEADER_LEN: usize = 8;
/// Where a datagram names its version (docs/protocol.md).
const VERSION_AT: usize = UDP_HEADER_LEN + 4;
/// Where its first part begins.
const PARTS_AT: usize = UDP_HEADER_LEN + HEADER_LEN;
/// Bytes from the kind of a part to the resource that it is about.
const RESOURCE_AFTER: usize = 3;
/// Older kernels look no further into a packet. With one resource no part begins later.
const OFFSET_MAX: usize = 255;

/// Which packets are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::demo) enum Packets {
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
    fn matches(self) -> Vec<String> {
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

impl Network {
    /// From now on, these of the packets are lost that host `from` sends to node `to` on these networks. With a relay
    /// they are lost before it, and only there.
    pub(in crate::demo) fn lose(
        &self,
        packets: Packets,
        nets: &[Net],
        links: &[(usize, usize)],
    ) -> io::Result<()> {
        let (matches, mut script) = (packets.matches(), String::new());
        for (net, (from, to)) in nets
            .iter()
            .flat_map(|net| links.iter().map(move |it| (net, it)))
        {
            let from = net.host(*from);
            for to in [net.host(*to), net.stand_in(*to)] {
                script.extend(matches.iter().map(|it| {
                    format!(
                        "add rule bridge chaos chosen ip saddr {from} ip daddr {to} {it} counter name dropped drop\n"
                    )
                }));
            }
        }
        nft(&script).map(drop)
    }

    /// From now on, each cable to this host carries this many kB/s. Its queue is short, so beacons are hardly late.
    pub(in crate::demo) fn slow_down(&mut self, to: usize, rate: u64) -> io::Result<()> {
        let mut orders = String::new();
        for net in Net::of(to) {
            let name = net.name();
            orders += &format!(
                "qdisc replace dev {name}{to} root tbf rate {rate}kbps burst 8kb latency 100ms\n"
            );
            self.slow.push((net, to));
        }
        tc(&orders)
    }

    /// Ends all that [`Self::lose`] and [`Self::slow_down`] have begun.
    pub(in crate::demo) fn mend(&mut self) -> io::Result<()> {
        nft("flush chain bridge chaos chosen\n")?;
        let slow = self.slow.drain(..);
        let orders = slow.map(|(net, to)| format!("qdisc delete dev {}{to} root\n", net.name()));
        match orders.collect::<String>().as_str() {
            "" => Ok(()),
            orders => tc(orders),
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

fn tc(orders: &str) -> io::Result<()> {
    run(tethered("tc").args(["-batch", "-"]), orders).map(drop)
}
