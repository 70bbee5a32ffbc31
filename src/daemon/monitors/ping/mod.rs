//! A background monitor that pings the addresses of `[quorum] ping`, such as the guests' gateway. It publishes the
//! results on the board, the daemon's shared state. The placement monitor moves resources away from a host that has
//! lost an address which its peer still reaches.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

mod echo;

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;
use ring::rand::{SecureRandom, SystemRandom};

use super::scheduler::{Monitor, Node};
use crate::state::board::{Publisher, subject};
use crate::state::daemon::Daemon;
use echo::{Echo, Token};
use twinblk_os::polling::await_input;
use twinblk_quorum::controller::placement::reach::{ROUND, Target};

/// Pings all addresses once in each round.
pub(crate) struct PingMonitor {
    publisher: Publisher<subject::Ping>,
    pinger: Pinger,
    /// The time from the end of the last pass to the beginning of the next round.
    rest: Duration,
}

impl PingMonitor {
    /// `None` if there is nothing to ping, or this process may not.
    pub(crate) fn new(daemon: &Daemon, publisher: Publisher<subject::Ping>) -> Option<Self> {
        let addresses = &daemon.config().quorum.ping;
        if addresses.is_empty() {
            return None;
        }
        let pinger = match Pinger::new(addresses) {
            Ok(pinger) => pinger,
            Err(error) => {
                tracing::warn!(
                    %error,
                    "the addresses of `ping` cannot be pinged, so they are ignored: the daemon needs CAP_NET_RAW, or a \
                         group within net.ipv4.ping_group_range"
                );
                return None;
            }
        };
        Some(Self {
            publisher,
            pinger,
            rest: Duration::ZERO,
        })
    }
}

impl Monitor for PingMonitor {
    fn interval(&self) -> Duration {
        self.rest
    }

    fn run(&mut self, _: &Node) {
        let begin = clock::now();
        if self.pinger.round(begin) {
            self.pinger.publish(&self.publisher);
        }
        self.rest = ROUND.saturating_sub(clock::now().since(begin));
    }
}

struct Pinger {
    /// One socket for each address family in use.
    sockets: Vec<Echo>,
    targets: Vec<Target>,
    random: SystemRandom,
}

impl Pinger {
    fn new(addresses: &[IpAddr]) -> io::Result<Self> {
        let mut sockets = Vec::new();
        let mut refused = None;
        for is_v6 in [false, true] {
            if addresses.iter().any(|ip| ip.is_ipv6() == is_v6) {
                match Echo::open(is_v6) {
                    Ok(socket) => sockets.push(socket),
                    Err(error) => refused = Some(error),
                }
            }
        }
        // A host without IPv6 still pings by IPv4. An address that it cannot ping has never answered, so it does
        // not count as lost.
        if let (Some(error), true) = (refused, sockets.is_empty()) {
            return Err(error);
        }
        Ok(Self {
            sockets,
            targets: addresses.iter().copied().map(Target::new).collect(),
            random: SystemRandom::new(),
        })
    }

    /// Pings all addresses and waits for their answers until the round is over. Returns whether anything has
    /// changed.
    fn round(&mut self, begin: Instant) -> bool {
        let mut token = Token::default();
        if self.random.fill(&mut token).is_err() {
            return false;
        }
        // A raw socket also receives the packets of other programs, which fill it between two rounds.
        for socket in &self.sockets {
            socket.discard_queued();
        }
        for target in &self.targets {
            let address = target.address();
            let mut sockets = self.sockets.iter();
            if let Some(socket) = sockets.find(|echo| echo.is_v6 == address.is_ipv6()) {
                socket.send_request(address, &token);
            }
        }
        let mut silent: Vec<_> = self.targets.iter().map(Target::address).collect();
        let end = begin.plus(ROUND);
        while !silent.is_empty() && clock::now() < end {
            let sockets = self.sockets.iter().map(|echo| echo.socket.as_fd());
            await_input(sockets, Some(end));
            for address in self.sockets.iter().flat_map(|echo| echo.answers(&token)) {
                silent.retain(|other| *other != address);
            }
        }
        let now = clock::now();
        let mut is_news = false;
        for target in &mut self.targets {
            is_news |= target.note(!silent.contains(&target.address()), now);
        }
        is_news
    }

    fn publish(&self, publisher: &Publisher<subject::Ping>) {
        let now = clock::now();
        for seen in self.targets.iter().filter_map(|target| target.seen(now)) {
            let address = seen.address;
            match seen.reached {
                true => tracing::info!("{address} of `ping` answers"),
                false => tracing::warn!("{address} of `ping` does not answer"),
            }
        }
        publisher.publish(|step| step.reach().clone_from(&self.targets));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::role::destination::heard;
    use crate::report::status::cluster::ping_status;

    /// This host's own address answers, and nothing may be sent to a broadcast address. Skipped if neither kind of
    /// socket is allowed: then the daemon reports that, and concludes nothing.
    #[test]
    fn loopback_answers_and_a_broadcast_address_does_not() {
        let addresses = ["127.0.0.1", "127.255.255.255"].map(|it| it.parse().unwrap());
        let mut pinger = match Pinger::new(&addresses) {
            Ok(pinger) => pinger,
            Err(error) => {
                assert!(std::env::var_os("CI").is_none(), "no ICMP socket: {error}");
                println!("skipped: no ICMP socket: {error}");
                return;
            }
        };
        for _ in 0..5 {
            pinger.round(clock::now());
        }
        let told = heard(&ping_status(&pinger.targets, clock::now()));
        let reached = told.iter().map(|it| (it.address, it.reached));
        assert_eq!(
            reached.collect::<Vec<_>>(),
            [(addresses[0], true), (addresses[1], false)]
        );
    }
}
