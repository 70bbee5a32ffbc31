//! Faults of the network that a story chooses one by one, and ends all at once: packets of one kind are lost, or a
//! cable is slow.

use std::io;
use std::iter::repeat;

use super::{Net, Network, nft, run, tethered};

impl Network {
    /// From now on, packets from host `from` to node `to` on these networks are lost if any of these expressions of nft
    /// matches. With a relay they are lost before it, and only there.
    pub fn lose(
        &self,
        matches: &[String],
        nets: &[Net],
        links: &[(usize, usize)],
    ) -> io::Result<()> {
        let mut script = String::new();
        for net in nets {
            for &(from, to) in links {
                let (from, to, relay) = (net.host(from), net.host(to), net.stand_in(to));
                for (to, packets) in [to, relay].iter().flat_map(|to| repeat(to).zip(matches)) {
                    script += &format!(
                        "add rule bridge chaos chosen ip saddr {from} ip daddr {to} {packets} counter name dropped drop\n"
                    );
                }
            }
        }
        nft(&script).map(drop)
    }

    /// From now on, each cable to this host carries this many kB/s. Its queue is short, so beacons are hardly late.
    pub fn slow_down(&mut self, to: usize, rate: u64) -> io::Result<()> {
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
    pub fn mend(&mut self) -> io::Result<()> {
        nft("flush chain bridge chaos chosen\n")?;
        let slow = self.slow.clone();
        slow.into_iter().try_for_each(|cable| self.speed_up(cable))
    }

    /// Ends one of the faults that make this cable slow, and lifts the limit with the last one.
    pub(super) fn speed_up(&mut self, cable: (Net, usize)) -> io::Result<()> {
        let Some(at) = self.slow.iter().position(|it| *it == cable) else {
            return Ok(());
        };
        let (net, to) = self.slow.swap_remove(at);
        if self.slow.contains(&cable) {
            return Ok(());
        }
        tc(&format!("qdisc delete dev {}{to} root\n", net.name()))
    }
}

pub(super) fn tc(orders: &str) -> io::Result<()> {
    run(tethered("tc").args(["-batch", "-"]), orders).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::{in_thread, obstacle};

    #[test]
    fn a_cable_is_slow_until_the_last_of_its_faults_ends() {
        if obstacle().is_some_and(|why| !test_common::skip(&why)) {
            return;
        }
        let is_slow = || {
            let shown = run(tethered("tc").args(["qdisc", "show", "dev", "lan0"]), "");
            shown.unwrap().contains("tbf")
        };
        in_thread(|| {
            let mut network = Network::enter().unwrap();
            let [first, second] = [(); 2].map(|()| network.congest(Net::Lan, 0).unwrap());
            network.relieve(first).unwrap();
            assert!(is_slow());
            network.relieve(second).unwrap();
            assert!(!is_slow());

            network.congest(Net::Lan, 0).unwrap();
            network.slow_down(0, 100).unwrap();
            network.mend().unwrap();
            assert!(!is_slow());
        });
    }
}
