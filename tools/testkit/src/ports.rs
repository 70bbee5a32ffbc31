//! Finds free ports.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};

use super::random::Random;

/// The lowest port that is tried. The range lies above the well-known ports and below those that Linux gives to
/// outgoing connections, so that a chosen port is still free when its daemon binds it. The tests of whole clusters use
/// the ports between (`tests/process/ports.rs`).
const FIRST: u64 = 10_240;
const COUNT: u64 = 20_480 - FIRST;

/// Attempts before giving up: more ports in a row than other programs use.
const TRIES_MAX: usize = 4096;

/// How many ports this process has tried. None is tried again before all others were: the port of a daemon that is
/// dead for a while is free, but still belongs to it.
static TRIED: AtomicU64 = AtomicU64::new(0);

/// A TCP listener and a UDP socket on one free port of this address.
pub(super) fn bind_pair(ip: IpAddr) -> io::Result<(SocketAddr, TcpListener, UdpSocket)> {
    // From the process id, not from the demo's seed: two demos with the same seed may run at once.
    let first = Random::new(u64::from(std::process::id())).next() % COUNT;
    let mut last = io::Error::from(io::ErrorKind::AddrInUse);
    for _ in 0..TRIES_MAX {
        let tried = TRIED.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(FIRST + (first + tried) % COUNT).unwrap_or(u16::MAX);
        let address = SocketAddr::new(ip, port);
        match TcpListener::bind(address).and_then(|tcp| Ok((tcp, UdpSocket::bind(address)?))) {
            Ok((tcp, udp)) => return Ok((address, tcp, udp)),
            Err(error) => last = error,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_not_given_again_once_it_is_free() {
        let loopback = IpAddr::from([127, 0, 0, 1]);
        let first = bind_pair(loopback).unwrap();
        assert_eq!(first.1.local_addr().unwrap(), first.2.local_addr().unwrap());
        let address = first.0;
        drop(first);
        for _ in 0..20 {
            assert_ne!(bind_pair(loopback).unwrap().0, address);
        }
    }
}
