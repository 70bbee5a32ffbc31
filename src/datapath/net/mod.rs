//! What the connections of NBD clients and the replication links to the peer have in common: TLS, a limit on the CPU
//! time of TLS handshakes, and socket helpers.

mod tls;

use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};

use core::time::Duration;

use nix::sys::socket::{SockaddrStorage, getpeername, setsockopt, sockopt};
use replicator::io::Socket;
use replicator::types::Instant;

pub(super) use tls::{Tls, UnbufferedTls};

/// Pause before accepting again when the process is out of file descriptors.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
/// After a step of a TLS handshake, the next step of any client waits this many times as long as that step took:
/// unknown clients cost at most a fifth of this thread, and never two steps in a row.
const HANDSHAKE_REST: u32 = 4;

/// Limits the CPU time for TLS handshakes, which share a thread with all guests' writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct HandshakeBudget {
    rest_until: Instant,
}

impl HandshakeBudget {
    pub(super) fn new(now: Instant) -> Self {
        Self { rest_until: now }
    }

    /// Until when the next step has to wait, if it has to.
    pub(super) fn wait_until(self, now: Instant) -> Option<Instant> {
        (now < self.rest_until).then_some(self.rest_until)
    }

    pub(super) fn note_step(&mut self, begun: Instant, ended: Instant) {
        self.rest_until = ended.plus(ended.since(begun) * HANDSHAKE_REST);
    }
}

pub(super) fn peer_address(socket: &Socket) -> Option<SocketAddr> {
    let peer: SockaddrStorage = getpeername(socket.as_fd().as_raw_fd()).ok()?;
    let v4 = peer.as_sockaddr_in().map(|it| SocketAddr::V4((*it).into()));
    let v6 = || {
        peer.as_sockaddr_in6()
            .map(|it| SocketAddr::V6((*it).into()))
    };
    let address = v4.or_else(v6)?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

/// Turns Nagle's algorithm off: the event loop already batches all messages of one iteration into one send.
pub(super) fn send_at_once(socket: &Socket) {
    if let Err(errno) = setsockopt(socket, sockopt::TcpNoDelay, &true) {
        tracing::debug!(%errno, "TCP_NODELAY");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whatever unknown clients do, their handshakes take at most a fifth of the time, with a pause between any two
    /// steps.
    #[test]
    fn handshakes_get_a_fifth_of_the_thread() {
        let begun = Instant(1_000_000_000);
        let mut now = begun;
        let mut budget = HandshakeBudget::new(now);
        let mut worked = Duration::ZERO;
        for step_us in [1, 300, 700, 4_000, 20_000].into_iter().cycle().take(500) {
            now = budget.wait_until(now).unwrap_or(now);
            assert_eq!(budget.wait_until(now), None);
            let ended = now.plus(Duration::from_micros(step_us));
            budget.note_step(now, ended);
            assert!(budget.wait_until(ended).is_some(), "never two in a row");
            worked += ended.since(now);
            now = ended;
        }
        let until = budget.wait_until(now).unwrap();
        assert_eq!(worked * 5, until.since(begun));
    }
}
