//! Ports that no other program takes while a cluster needs them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// Linux gives the ports from 32,768 on to outgoing connections.
const FIRST: u16 = 10_240;
/// Number of ports in a group.
const EACH: u16 = 5;
const GROUPS: u16 = (32_768 - FIRST) / EACH;

/// A group of loopback ports that belongs to one cluster, also while its daemons do not run.
pub struct Ports {
    pub all: [u16; 5],
    /// Has the group's name, which no other process can bind meanwhile.
    _claim: UnixListener,
}

impl Ports {
    pub fn take() -> io::Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        // Several processes seldom ask for the same group.
        let first = std::process::id().wrapping_mul(331);
        first_success(|| {
            let nr = first.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
            Self::claim(u16::try_from(nr % u32::from(GROUPS)).unwrap_or(0))
        })
    }

    /// Fails if another cluster has this group, or any program one of its ports.
    fn claim(group: u16) -> io::Result<Self> {
        let name = net::SocketAddr::from_abstract_name(format!("twinblk-test-ports-{group}"))?;
        let claim = UnixListener::bind_addr(&name)?;
        let all = [0, 1, 2, 3, 4].map(|nr| FIRST + group * EACH + nr);
        for port in all {
            bind_both((Ipv4Addr::LOCALHOST, port).into())?;
        }
        Ok(Self { all, _claim: claim })
    }
}

/// A TCP listener and a UDP socket on one free port of this address.
pub fn bind_pair(ip: IpAddr) -> io::Result<(SocketAddr, TcpListener, UdpSocket)> {
    first_success(|| bind_both((ip, 0).into()))
}

fn bind_both(address: SocketAddr) -> io::Result<(SocketAddr, TcpListener, UdpSocket)> {
    let tcp = TcpListener::bind(address)?;
    let address = tcp.local_addr()?;
    Ok((address, tcp, UdpSocket::bind(address)?))
}

fn first_success<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let found = (1..GROUPS).find_map(|_| attempt().ok());
    found.map_or_else(attempt, Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_not_given_again_once_it_is_free() {
        let (_, tcp, udp) = bind_pair(Ipv4Addr::LOCALHOST.into()).unwrap();
        assert_eq!(tcp.local_addr().unwrap(), udp.local_addr().unwrap());
        let first = Ports::take().unwrap();
        assert!(Ports::claim((first.all[0] - FIRST) / EACH).is_err());
        for _ in 0..20 {
            assert_ne!(Ports::take().unwrap().all, first.all);
        }
    }
}
