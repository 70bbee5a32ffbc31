//! How the nodes reach each other: on loopback or from hosts of their own, directly or through a relay.

use std::ffi::OsStr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use super::{Cluster, NODES, Setup, Topology};
use crate::error::{Result, TestError, failed, unexpected};
use crate::network::{Loss, Net, Network, words_of};
use crate::relay::{LinkFault, Relay};

/// The port of every node that has a host of its own.
pub(super) const PORT: u16 = 7790;

impl Cluster {
    /// Cuts a node off from both others, or heals that.
    pub fn isolate_by_relay(&self, node: usize, cut: bool) {
        for relay in &self.relays {
            relay.isolate(node, cut);
        }
    }

    /// Begins or ends a fault of these links, each from one node to another. Between hosts of their own a cut is made
    /// by the kernel.
    pub fn set_links(
        &mut self,
        fault: LinkFault,
        links: &[(usize, usize)],
        begins: bool,
    ) -> Result<()> {
        if fault == LinkFault::Cut && self.network.is_some() {
            return self.set_loss(Loss::CUT, links, begins);
        }
        for relay in &self.relays {
            for (from, to) in links {
                relay.set(*from, *to, fault, begins);
            }
        }
        Ok(())
    }

    /// Begins or ends a loss of packets between hosts of their own.
    pub fn set_loss(&mut self, loss: Loss, links: &[(usize, usize)], begins: bool) -> Result<()> {
        self.change_network(|network| network.set(loss, links, begins))
    }

    /// Changes the network between hosts of their own.
    pub fn change_network<T>(
        &mut self,
        change: impl FnOnce(&mut Network) -> io::Result<T>,
    ) -> Result<T> {
        let network = self.network.as_mut();
        Ok(change(network.ok_or(unexpected("no namespaces"))?)?)
    }

    /// How many packets the kernel has dropped by these losses.
    pub fn dropped_packets(&self) -> Result<u64> {
        Ok(self.network.as_ref().map_or(Ok(0), Network::dropped)?)
    }

    /// The command that runs a program on a node's host.
    pub(super) fn on_host(&self, node: usize, program: impl AsRef<OsStr>) -> Command {
        command_behind(&self.host_prefix(node), program)
    }

    /// The words before a program that is to run on a node's host.
    pub fn host_prefix(&self, node: usize) -> Vec<String> {
        let words = self.network.as_ref().map(|it| words_of(&it.on_host(node)));
        [words.unwrap_or_default(), self.wrappers[node].clone()].concat()
    }

    /// Gives the nodes their addresses, starts the relays, and writes each node's configuration.
    pub(super) fn configure(&mut self, setup: &Setup) -> Result<()> {
        let real = match setup.topology {
            Topology::Hosts => self.wire_hosts(setup),
            Topology::At(hosts) => {
                let addresses = hosts.into_iter().zip(self.ports).map(SocketAddr::from);
                Ok(vec![addresses.collect()])
            }
            _ => self.wire_loopback(setup),
        };
        let real = real.map_err(failed("finding free ports"))?;
        let disks = [super::A, super::B].map(|node| self.disk(node));
        for node in 0..NODES {
            let addresses = std::array::from_fn(|other| {
                let on_each = real.iter().enumerate().filter_map(|(net, real)| {
                    let door = self.relays.get(net).and_then(|it| it.door(node, other));
                    door.or(real.get(other).copied())
                });
                on_each.collect()
            });
            let dir = self.config_dir(node);
            setup
                .write(&dir, addresses, &disks)
                .map_err(|error| TestError::io(format!("writing {}", dir.display()), error))?;
        }
        Ok(())
    }

    /// Returns the real addresses of the nodes on each network.
    fn wire_hosts(&mut self, setup: &Setup) -> io::Result<Vec<Vec<SocketAddr>>> {
        let mut all = Vec::new();
        let is_used = |net: &Net| setup.has_backplane || *net == Net::Lan;
        for net in Net::ALL.into_iter().filter(is_used) {
            let nodes = 0..net.node_count();
            let real: Vec<_> = nodes
                .map(|it| SocketAddr::new(net.host(it), PORT))
                .collect();
            if setup.relayed {
                let relay = Relay::start(&real, |node| net.stand_in(node))?;
                self.relays.push(relay);
            }
            all.push(real);
        }
        Ok(all)
    }

    /// Like [`Self::wire_hosts`], on loopback.
    fn wire_loopback(&mut self, setup: &Setup) -> io::Result<Vec<Vec<SocketAddr>>> {
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        let real = self.ports.map(|port| SocketAddr::new(loopback, port));
        if setup.relayed {
            self.relays.push(Relay::start(&real, |_| loopback)?);
        }
        if setup.topology != Topology::TwoPaths {
            return Ok(vec![real.to_vec()]);
        }
        let [a, b, arbitrator] = real;
        let on = |net: u8| {
            [(1, a), (2, b)].map(|(last, it)| SocketAddr::from(([127, net, 0, last], it.port())))
        };
        Ok(vec![on(1).to_vec(), [&on(2)[..], &[arbitrator]].concat()])
    }
}

/// A command that runs `program` as an argument of the command `before`, or directly if that is empty.
pub fn command_behind(before: &[String], program: impl AsRef<OsStr>) -> Command {
    let Some((first, rest)) = before.split_first() else {
        return Command::new(program);
    };
    let mut command = Command::new(first);
    command.args(rest).arg(program);
    command
}
