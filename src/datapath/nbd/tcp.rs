//! What NBD clients need only by TCP: socket options, and the server's side of TLS.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use core::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{setsockopt, sockopt};
use replicator::io::{Socket, clock};
use replicator::types::Instant;

use crate::frontend::Identity;
use crate::net::{HandshakeBudget, Tls, send_at_once};
use twinblk_net::certificates::Certificates;
use twinblk_net::security::LogRateLimiter;

/// Leading bits of an IPv6 address that identify a site; whoever owns the site can choose the rest.
const SITE_BITS: u32 = 64;
/// Keep-alive: a client whose host is gone is noticed after about a minute, so that it does not keep a resource
/// from being demoted for ever.
const KEEP_ALIVE_IDLE_S: u32 = 30;
const KEEP_ALIVE_INTERVAL_S: u32 = 10;
const KEEP_ALIVE_COUNT: u32 = 3;
/// `TCP_USER_TIMEOUT`: how long sent data may stay unacknowledged.
const UNANSWERED_MS: u32 = 120_000;
/// Failed handshakes are logged at most this often, so that unknown clients cannot fill the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The TLS handshakes of clients. Only the listening shard has one, and only with certificates.
pub(super) struct TlsAcceptor {
    certificates: Arc<Certificates>,
    budget: HandshakeBudget,
    /// No failed handshake is logged before this time.
    next_log_at: Instant,
    /// Failed handshakes since the last message about one.
    untold: u64,
}

impl TlsAcceptor {
    pub(super) fn new(certificates: Arc<Certificates>, now: Instant) -> Self {
        Self {
            certificates,
            budget: HandshakeBudget::new(now),
            next_log_at: now,
            untold: 0,
        }
    }

    /// Starts TLS for a client. `in_the_clear`: plain bytes that were queued before and may not have been sent yet.
    pub(super) fn accept(&self, in_the_clear: usize) -> Result<Tls, rustls::Error> {
        Tls::new(self.certificates.current(), in_the_clear)
    }

    /// Runs one step of a handshake if the CPU budget for handshakes allows it. The error is the time to try again.
    pub(super) fn step<T>(&mut self, step: impl FnOnce() -> T) -> Result<T, Instant> {
        let begun = clock::now();
        if let Some(until) = self.budget.wait_until(begun) {
            return Err(until);
        }
        let outcome = step();
        self.budget.note_step(begun, clock::now());
        Ok(outcome)
    }
}

/// Logs that TLS with the client at `address` has failed.
pub(super) fn log_tls_failure(
    acceptor: Option<&mut TlsAcceptor>,
    now: Instant,
    address: Option<SocketAddr>,
    error: &rustls::Error,
) {
    let client = address.map_or_else(|| "?".to_owned(), |address| address.to_string());
    let Some(acceptor) = acceptor else {
        // This data path thread (shard) does no handshakes, so an established connection has failed: the client was
        // handed over by the listening shard, or is forwarded by the peer.
        static TOLD: LogRateLimiter = LogRateLimiter::new();
        if TOLD.is_due(now, LOG_INTERVAL) {
            tracing::warn!(client, %error, "the TLS connection to an NBD client broke");
        }
        return;
    };
    if now < acceptor.next_log_at {
        acceptor.untold += 1;
        tracing::debug!(client, %error, "the TLS handshake with an NBD client failed");
        return;
    }
    let untold = std::mem::take(&mut acceptor.untold);
    acceptor.next_log_at = now.plus(LOG_INTERVAL);
    tracing::warn!(client, %error, untold, "the TLS handshake with an NBD client failed");
}

/// The *site* that a client comes from: its IPv4 address, or its IPv6 /64 prefix. When there are too many handshakes,
/// one from the busiest site is dropped, so a flood locks out only its own source. `None` without TCP.
pub(super) fn site_of(client: &Identity) -> Option<u128> {
    client.address.map(|address| match address.ip() {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits() >> SITE_BITS << SITE_BITS,
    })
}

/// Sets `TCP_NODELAY` and keep-alive on an accepted socket.
pub(super) fn make_ready(socket: &Socket) {
    send_at_once(socket);
    if let Err(errno) = keep_alive(socket) {
        tracing::debug!(%errno, "keep-alive of an NBD client");
    }
}

fn keep_alive(socket: &Socket) -> Result<(), Errno> {
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEP_ALIVE_IDLE_S)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &KEEP_ALIVE_INTERVAL_S)?;
    setsockopt(socket, sockopt::TcpKeepCount, &KEEP_ALIVE_COUNT)?;
    // Keep-alive sends no probes while data is unacknowledged, so that case has its own limit.
    setsockopt(socket, sockopt::TcpUserTimeout, &UNANSWERED_MS)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use nix::sys::socket::getsockopt;
    use replicator::io::{Backend, Portable};

    use super::*;

    /// An answer of a few bytes must not wait until the one before was acknowledged.
    #[test]
    fn answers_by_tcp_leave_at_once_and_a_host_that_is_gone_is_noticed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        let socket = Portable::new().unwrap().adopt(server.into()).unwrap();
        make_ready(&socket);
        assert!(getsockopt(&socket, sockopt::TcpNoDelay).unwrap());
        assert!(getsockopt(&socket, sockopt::KeepAlive).unwrap());
        drop(client);
    }

    #[test]
    fn addresses_that_are_cheap_to_have_count_as_one() {
        let site = |address: &str| {
            site_of(&Identity {
                address: Some(SocketAddr::new(address.parse().unwrap(), 7)),
                ..Identity::default()
            })
        };
        assert_eq!(site("2001:db8::1"), site("2001:db8::ffff:1"));
        assert_ne!(site("2001:db8::1"), site("2001:db8:0:1::1"));
        assert_ne!(site("10.0.0.1"), site("10.0.0.2"));
        assert_eq!(site_of(&Identity::default()), None);
    }
}
