//! Chooses which of this node's configured addresses is the source for packets to an address of another node.
//!
//! Each node may have several addresses, such as one on a direct link and one on the LAN. The routing table decides,
//! because similar addresses can mislead. For example, a host has 10.9.0.1 on its direct link and 192.168.1.11 on the
//! LAN. An arbitrator at 10.20.0.13 resembles the first, but lies behind the LAN's router, which drops packets from the
//! direct link's network.
//!
//! Throughout, `own` lists this node's configured addresses, `to` is an address of the other node, and `index` is the
//! position of `to` in that node's list. A *path* is such a pair of addresses. The *data link* is the TCP connection
//! that replicates a resource; node A listens for it, and node B connects.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use nix::sys::socket::{getsockopt, sockopt};
use replicator::types::NodeId;

use super::{binding, scopes};

/// What the kernel would use for a destination.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    source: SocketAddr,
    pub(super) mtu: Option<usize>,
}

impl Route {
    /// `None` if there is no route. Sends nothing and, unlike rtnetlink, waits for no lock.
    pub(super) fn to(destination: SocketAddr) -> Option<Self> {
        let socket = connected(destination).ok()?;
        Some(Self {
            source: scopes::configured(socket.local_addr().ok()?),
            mtu: getsockopt(&socket, sockopt::IpMtu)
                .ok()
                .and_then(|mtu| mtu.try_into().ok()),
        })
    }

    /// The position in `own` of the address that lies on this route to `to`. The kernel may prefer a source that is not
    /// configured, such as the first of two addresses on one interface. Then the result is the configured address that
    /// shares the longest prefix with that source or with `to`, if the prefix is at least /16 (IPv4) or /64 (IPv6).
    pub(super) fn own_address(
        self,
        own: &[SocketAddr],
        index: usize,
        to: SocketAddr,
    ) -> Option<usize> {
        let site_bits = if to.is_ipv4() { 16 } else { 64 };
        let paired = paired_address(own, index, to);
        // Ranks a candidate by its common prefix length. On a tie, the address that is paired with `to` wins.
        let fit = |(candidate, address): (usize, &SocketAddr)| {
            let (same_scope, bits) =
                prefix_similarity(*address, self.source)?.max(prefix_similarity(*address, to)?);
            (same_scope && bits >= site_bits).then_some((
                bits,
                Some(candidate) == paired,
                candidate,
            ))
        };
        own.iter()
            .enumerate()
            .filter_map(fit)
            .max()
            .map(|(.., candidate)| candidate)
    }
}

/// A socket that sends to `destination` from a free port, and from the address that the kernel chooses.
pub(super) fn connected(destination: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(binding::wildcard_for(destination))?;
    socket.connect(scopes::current(destination))?;
    Ok(socket)
}

/// The address to connect from; `None` leaves it to the kernel, as for a VPN whose address is not configured. A caller
/// that `needs_own`, since no certificate identifies it, always gets one of `own`.
pub fn source_for(
    own: &[SocketAddr],
    index: usize,
    to: SocketAddr,
    needs_own: bool,
) -> Option<SocketAddr> {
    let routed = Route::to(to).and_then(|route| route.own_address(own, index, to));
    let paired = || paired_address(own, index, to).filter(|_| needs_own);
    routed.or_else(paired).map(|source| own[source])
}

/// Which of `own` forms one path with `to`, the other node's address number `index`: the one that shares most leading
/// bits with it, else the one with the same number. Routes play no part, because the default route takes over when a
/// link goes down, and that path must not look alive then.
pub fn paired_address(own: &[SocketAddr], index: usize, to: SocketAddr) -> Option<usize> {
    let best = own
        .iter()
        .filter_map(|address| prefix_similarity(*address, to))
        .max()?;
    let is_best = |address: &SocketAddr| prefix_similarity(*address, to) == Some(best);
    match own.get(index).is_some_and(is_best) {
        true => Some(index),
        false => own.iter().position(is_best),
    }
}

/// Index of the peer's address that the data link uses, if `node` reports it as `path`. Node A listens, so its `path`
/// is the index of one of its own addresses.
pub fn address_of_path(
    node: NodeId,
    own: &[SocketAddr],
    theirs: &[SocketAddr],
    path: usize,
) -> usize {
    let is_paired_with_path =
        |(nr, to): &(usize, &SocketAddr)| paired_address(own, *nr, **to) == Some(path);
    let find_peer_address = || theirs.iter().enumerate().find(is_paired_with_path);
    match node {
        NodeId::A => find_peer_address().map_or(path, |(nr, _)| nr),
        _ => path,
    }
}

/// Whether two addresses have the same scope, which alone tells link-local ones apart, and how many leading bits they
/// share. `None` across address families.
fn prefix_similarity(one: SocketAddr, other: SocketAddr) -> Option<(bool, u32)> {
    match (one, other) {
        (SocketAddr::V4(one), SocketAddr::V4(other)) => Some((
            true,
            (one.ip().to_bits() ^ other.ip().to_bits()).leading_zeros(),
        )),
        (SocketAddr::V6(one), SocketAddr::V6(other)) => {
            let bits = (one.ip().to_bits() ^ other.ip().to_bits()).leading_zeros();
            Some((one.scope_id() == other.scope_id(), bits))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_route_decides_and_not_the_likeness_of_addresses() {
        let own = addresses(&[
            "10.9.0.1:1",
            "192.168.1.11:1",
            "[fd00:9::1]:1",
            "[2001:db8::11]:1",
        ]);
        for (what, to, source, expected) in [
            ("a router", "10.20.0.13:1", "192.168.1.11:9", Some(1)),
            (
                "a router, to the next subnet",
                "10.9.0.5:1",
                "192.168.1.11:9",
                Some(1),
            ),
            (
                "a secondary address",
                "10.20.0.13:1",
                "192.168.1.5:9",
                Some(1),
            ),
            ("a neighbour", "10.9.0.2:1", "172.16.0.1:9", Some(0)),
            ("a VPN", "10.20.0.13:1", "10.8.0.2:9", None),
            ("IPv6", "[fd00:20::13]:1", "[2001:db8::11]:9", Some(3)),
            (
                "a temporary address",
                "[fd00:20::13]:1",
                "[2001:db8::9a3c:1:2:3]:9",
                Some(3),
            ),
        ] {
            let route = Route {
                source: source.parse().unwrap(),
                mtu: None,
            };
            assert_eq!(
                route.own_address(&own, 0, to.parse().unwrap()),
                expected,
                "{what}"
            );
        }
    }

    #[test]
    fn the_kernel_tells_source_and_mtu() {
        for to in addresses(&["127.0.0.1:0", "[::1]:0"]) {
            // A machine may lack IPv6.
            let Ok(socket) = UdpSocket::bind(to) else {
                continue;
            };
            let route = Route::to(socket.local_addr().unwrap()).unwrap();
            assert!(
                route.source.ip() == to.ip() && route.mtu >= Some(1280),
                "{route:?}"
            );
        }
    }

    #[test]
    fn a_link_local_address_is_reached_from_its_own_link() {
        let own = addresses(&["[fe80::1%4]:1", "[fe80::3%5]:1"]);
        assert_eq!(
            paired_address(&own, 0, "[fe80::2%4]:1".parse().unwrap()),
            Some(0)
        );
    }

    #[test]
    fn who_listens_knows_a_path_by_its_own_address() {
        let own = addresses(&["10.0.0.1:7001", "192.168.1.1:7001"]);
        let theirs = addresses(&["192.168.1.2:7001", "10.0.0.2:7001"]);
        let number = |node, path| address_of_path(node, &own, &theirs, path);
        assert_eq!([0, 1].map(|path| number(NodeId::A, path)), [1, 0]);
        assert_eq!([0, 1].map(|path| number(NodeId::B, path)), [0, 1]);
    }

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn a_target_is_reached_from_the_address_in_its_subnet() {
        let own = addresses(&["10.9.0.1:7790", "192.168.1.11:7790"]);
        let arbitrator = "192.168.1.13:7790".parse().unwrap();
        assert_eq!(paired_address(&own, 0, arbitrator), Some(1));
        assert_eq!(
            paired_address(&own, 0, "10.9.0.2:7790".parse().unwrap()),
            Some(0)
        );
    }

    #[test]
    fn equal_candidates_are_paired_by_number() {
        let own = addresses(&["127.0.0.1:1", "127.0.0.1:2"]);
        assert_eq!(
            paired_address(&own, 1, "127.0.0.1:4".parse().unwrap()),
            Some(1)
        );
        assert_eq!(
            paired_address(&own, 7, "127.0.0.1:4".parse().unwrap()),
            Some(0)
        );
    }

    #[test]
    fn no_address_of_that_family_is_no_path() {
        assert_eq!(
            paired_address(&addresses(&["127.0.0.1:1"]), 0, "[::1]:2".parse().unwrap()),
            None
        );
    }
}
