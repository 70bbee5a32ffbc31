//! Ports on loopback that no other program takes while a test needs them.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::support::programs::wait_for;

/// The first port: those below are for `twinadm demo`. Linux gives those from 32,768 on to outgoing connections.
const FIRST: u32 = 20_480;
/// Number of ports in a group.
const EACH: u32 = 5;
const GROUPS: u32 = (32_768 - FIRST) / EACH;

/// How long a closed socket may still hold its address.
const LINGERS: Duration = Duration::from_secs(5);

/// A group of ports that belongs to one cluster, also while its daemons do not run.
pub(crate) struct Ports {
    pub(crate) all: [u16; 5],
    /// Has the group's name, which no other process can bind meanwhile.
    _claim: UnixListener,
}

impl Ports {
    pub(crate) fn take() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        // Tests of several processes seldom ask for the same group.
        let first = std::process::id().wrapping_mul(331);
        loop {
            let nr = first.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
            if let Some(ports) = Self::claim(nr % GROUPS) {
                return ports;
            }
        }
    }

    /// `None` if another cluster has this group, or any program one of its ports.
    fn claim(group: u32) -> Option<Self> {
        let name = format!("twinblk-test-ports-{group}");
        let name = SocketAddr::from_abstract_name(name).expect("a short name");
        let claim = UnixListener::bind_addr(&name).ok()?;
        let all = [0, 1, 2, 3, 4].map(|nr| u16::try_from(FIRST + group * EACH + nr).unwrap());
        let is_free = |port: &u16| {
            let address = (Ipv4Addr::LOCALHOST, *port);
            TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
        };
        all.iter()
            .all(is_free)
            .then_some(Self { all, _claim: claim })
    }
}

/// Binds a port of the test's own cluster. While another test starts a process, that has copies of all sockets until
/// its program begins, and so keeps ports for a moment that were closed here.
#[track_caller]
pub(crate) fn occupy<S>(mut bind: impl FnMut() -> io::Result<S>) -> S {
    wait_for("the port is free", LINGERS, || bind().ok())
}
