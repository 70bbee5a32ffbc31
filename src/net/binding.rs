//! Binds this node's own addresses, even one that the machine does not have yet.
//!
//! A direct link to the other host has no carrier while that host is off, and many network managers then set no
//! address on it. The remaining node must start all the same, and use the link once it is up.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, bind, getsockopt, listen,
    setsockopt, socket, sockopt,
};

use super::scopes::bind_freely;

/// How one address is bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// A plain bind. It fails if the machine lacks the address, so that the user learns of a mistake in the
    /// configuration.
    Here,
    /// A bind with `IP_FREEBIND`, for an address that the machine does not have yet. This is chosen only if the machine
    /// has another of this node's addresses, which shows that it is the right machine.
    Later,
    /// A bind of the IPv6 wildcard with `IPV6_V6ONLY`, because the IPv4 wildcard is bound to the same port, too.
    BesideIpv4,
}

/// How to bind each of a node's addresses.
pub fn how(addresses: &[SocketAddr]) -> Vec<How> {
    let here: Vec<bool> = addresses
        .iter()
        .map(|address| probe(*address).is_ok())
        .collect();
    let any = here.contains(&true);
    let is_taken_by = |address: &SocketAddr, other: &SocketAddr| {
        let are_wildcards = address.ip().is_unspecified() && other.ip().is_unspecified();
        are_wildcards && address.is_ipv6() && other.is_ipv4() && address.port() == other.port()
    };
    let how = |(address, here): (_, bool)| match here || !any {
        true if addresses.iter().any(|other| is_taken_by(address, other)) => How::BesideIpv4,
        true => How::Here,
        false => How::Later,
    };
    addresses.iter().zip(here).map(how).collect()
}

/// Whether this machine does not have the address.
pub fn is_elsewhere(address: SocketAddr) -> bool {
    probe(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// Tests whether the machine has the address, by binding a UDP socket to any free port of it.
fn probe(mut address: SocketAddr) -> io::Result<UdpSocket> {
    address.set_port(0);
    UdpSocket::bind(address)
}

/// Whether binding both addresses would conflict: they have the same port, and their IP addresses are equal or one is a
/// wildcard that covers the other.
pub fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = |wide: SocketAddr, narrow: SocketAddr| {
        wide.ip().is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4())
    };
    one.port() == other.port()
        && one.port() != 0
        && (one.ip() == other.ip() || covers(one, other) || covers(other, one))
}

/// A socket for [`listen_at`]. The machine need not have the address yet.
pub fn unbound_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    unbound(address, SockType::Stream, How::Later).map(TcpListener::from)
}

/// Makes `socket` listen at `address`, unless it listens already. It may be repeated after an error.
pub fn listen_at(socket: &TcpListener, address: SocketAddr) -> io::Result<()> {
    if getsockopt(socket, sockopt::AcceptConn)? {
        return Ok(());
    }
    // An earlier attempt may have bound the socket and then failed in `listen`, because another socket began to listen
    // between the two calls. The socket then has its port already.
    if socket.local_addr()?.port() == 0 {
        bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    }
    Ok(listen(socket, Backlog::MAXCONN)?)
}

/// Binds a TCP listener to `address` in the way that [`how`] has chosen.
pub fn tcp(address: SocketAddr, how: How) -> io::Result<TcpListener> {
    if how == How::Here {
        // The standard library's backlog is too short for a peer that dials for hundreds of resources at once.
        let listener = TcpListener::bind(address)?;
        listen(&listener, Backlog::MAXCONN)?;
        return Ok(listener);
    }
    let socket = unbound(address, SockType::Stream, how)?;
    bind_freely(&socket, address)?;
    listen(&socket, Backlog::MAXCONN)?;
    Ok(TcpListener::from(socket))
}

/// Binds a UDP socket to `address` in the way that [`how`] has chosen.
pub fn udp(address: SocketAddr, how: How) -> io::Result<UdpSocket> {
    if how == How::Here {
        return UdpSocket::bind(address);
    }
    let socket = unbound(address, SockType::Datagram, how)?;
    bind_freely(&socket, address)?;
    Ok(UdpSocket::from(socket))
}

pub(super) fn family_of(address: SocketAddr) -> AddressFamily {
    match address {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    }
}

/// Any address and port of the same family as `address`.
pub(super) fn wildcard_for(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

fn unbound(address: SocketAddr, kind: SockType, how: How) -> io::Result<OwnedFd> {
    let socket = socket(family_of(address), kind, SockFlag::SOCK_CLOEXEC, None)?;
    if kind == SockType::Stream {
        setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    }
    match how {
        How::BesideIpv4 => setsockopt(&socket, sockopt::Ipv6V6Only, &true)?,
        How::Here | How::Later => setsockopt(&socket, sockopt::IpFreebind, &true)?,
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// TEST-NET-1: no machine has it.
    const NOWHERE: &str = "192.0.2.1:0";

    #[test]
    fn an_address_that_is_not_there_yet_is_bound_beside_one_that_is() {
        let addresses = [NOWHERE, "127.0.0.1:0"].map(|it| it.parse().unwrap());
        let how = how(&addresses);
        assert_eq!(how, [How::Later, How::Here]);
        for (address, how) in addresses.into_iter().zip(how) {
            let listener = tcp(address, how).unwrap();
            assert_eq!(listener.local_addr().unwrap().ip(), address.ip());
            assert_eq!(
                udp(address, how).unwrap().local_addr().unwrap().ip(),
                address.ip()
            );
        }
    }

    #[test]
    fn a_wildcard_overlaps_the_addresses_of_its_port() {
        for (one, other, expected) in [
            ("10.0.0.1:1", "10.0.0.1:1", true),
            ("10.0.0.1:1", "10.0.0.2:1", false),
            ("10.0.0.1:1", "0.0.0.0:2", false),
            ("10.0.0.1:1", "0.0.0.0:1", true),
            ("10.0.0.1:1", "[::]:1", true),
            ("[fd00::1]:1", "0.0.0.0:1", false),
            ("10.0.0.1:0", "10.0.0.1:0", false),
        ] {
            let [one, other]: [SocketAddr; 2] = [one, other].map(|it| it.parse().unwrap());
            assert_eq!(
                [overlap(one, other), overlap(other, one)],
                [expected; 2],
                "{one} {other}"
            );
        }
    }

    #[test]
    fn alone_it_is_a_mistake() {
        let address = NOWHERE.parse().unwrap();
        assert_eq!(how(&[address]), [How::Here]);
        let error = tcp(address, How::Here).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrNotAvailable);
    }
}
