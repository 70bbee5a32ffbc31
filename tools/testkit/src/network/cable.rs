//! Two hosts at the ends of one cable, whose rate can be set: the backplane of a cluster, for benchmarks.
//!
//! Unlike [`super::Network`] it has no bridge and no packet filter, which would cost time, and the calling thread stays
//! in its own namespace. The hosts' namespaces have no names either, so nothing is left of them.

use std::fs::File;
use std::io;
use std::net::IpAddr;

use nix::sched::{CloneFlags, setns};

use super::{Net, in_thread, new_namespace, path_of, run, within, words_of};

/// As long as a network card's queue: 1,000 packets. All connections share it.
const QUEUE_KIB: u64 = 1500;
/// Room for one of TCP's large segments. The shaper would cut up a longer one, which a card does at no cost.
const BURST_KIB_MIN: u64 = 80;

/// The namespaces of both hosts, which are numbered 0 and 1.
#[derive(Debug)]
pub struct Cable {
    hosts: [File; 2],
}

impl Cable {
    /// Needs root. The cable has no limit until [`Self::set_rate`].
    pub fn new() -> io::Result<Self> {
        let hosts = [new_namespace()?, new_namespace()?];
        let far = path_of(&hosts[1]);
        let cable = Self { hosts };
        let pair = format!("link add name cable type veth peer name cable netns {far}\n");
        cable.batch(0, "ip", &pair)?;
        cable.with_addresses()
    }

    /// A cable whose packets the caller carries. `make` runs on each host, and makes a device with the given name.
    pub fn of_devices(make: fn(&str) -> io::Result<File>) -> io::Result<(Self, [File; 2])> {
        let hosts = [new_namespace()?, new_namespace()?];
        let [near, far] = hosts.each_ref().map(|host| {
            in_thread(|| {
                setns(host, CloneFlags::CLONE_NEWNET)?;
                make("cable")
            })
        });
        let devices = [near?, far?];
        Ok((Self { hosts }.with_addresses()?, devices))
    }

    fn with_addresses(self) -> io::Result<Self> {
        for host in [0, 1] {
            let (own, other) = (Self::address(host), Self::address(1 - host));
            // Debian's congestion control, whatever this machine's default is.
            let orders = format!(
                "link set lo up\naddress add {own}/32 dev cable\nlink set dev cable up\n\
                 route add {other}/32 dev cable congctl cubic\n"
            );
            self.batch(host, "ip", &orders)?;
        }
        Ok(self)
    }

    pub fn address(host: usize) -> IpAddr {
        Net::Backplane.host(host)
    }

    /// The words before a program that is to run on a host. It does not outlive the thread which starts it.
    pub fn prefix(&self, host: usize) -> Vec<String> {
        words_of(&within(&self.hosts[host]))
    }

    /// Limits each direction, headers included. TCP's payload can then reach 0.956 of the rate.
    pub fn set_rate(&self, mbit: u64) -> io::Result<()> {
        let burst = BURST_KIB_MIN.max(mbit / 20);
        let order = format!(
            "qdisc replace dev cable root tbf rate {mbit}mbit burst {burst}kb limit {QUEUE_KIB}kb\n"
        );
        (0..2).try_for_each(|host| self.batch(host, "tc", &order))
    }

    fn batch(&self, host: usize, program: &str, orders: &str) -> io::Result<()> {
        let mut command = within(&self.hosts[host]);
        run(command.args([program, "-batch", "-"]), orders).map(drop)
    }
}
