//! How the nodes reach each other: on loopback or from hosts of their own, directly or through a relay.

use std::ffi::OsStr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use super::super::error::DemoError;
use super::super::network::{Loss, Net, Network};
use super::super::ports;
use super::super::relay::{LinkFault, Relay};
use super::{Cluster, NODES, Setup, write_config};

/// The port of every node that has a host of its own.
const PORT: u16 = 7790;

impl Cluster {
    /// Cuts a node off from both others, or heals that.
    pub(in crate::demo) fn isolate(&self, node: usize, cut: bool) {
        for relay in &self.relays {
            relay.isolate(node, cut);
        }
    }

    /// Begins or ends a fault of these links, each from one node to another. Between hosts of their own a cut is made
    /// by the kernel.
    pub(in crate::demo) fn set_links(
        &mut self,
        fault: LinkFault,
        links: &[(usize, usize)],
        begins: bool,
    ) -> Result<(), DemoError> {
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
    pub(in crate::demo) fn set_loss(
        &mut self,
        loss: Loss,
        links: &[(usize, usize)],
        begins: bool,
    ) -> Result<(), DemoError> {
        self.change_network(|network| network.set(loss, links, begins))
    }

    /// Changes the network between hosts of their own.
    pub(in crate::demo) fn change_network(
        &mut self,
        change: impl FnOnce(&mut Network) -> io::Result<()>,
    ) -> Result<(), DemoError> {
        let network = self.network.as_mut().ok_or(io::ErrorKind::Unsupported);
        network
            .map_err(io::Error::from)
            .and_then(change)
            .map_err(|error| DemoError::io("changing the network", error))
    }

    /// How many packets the kernel has dropped by these losses.
    pub(in crate::demo) fn dropped_packets(&self) -> Result<u64, DemoError> {
        let dropped = self.network.as_ref().map_or(Ok(0), |it| it.dropped());
        dropped.map_err(|error| DemoError::io("reading the counter of nft", error))
    }

    /// The command that runs a program on a node's host.
    pub(super) fn on_host(&self, node: usize, program: impl AsRef<OsStr>) -> Command {
        let Some(network) = &self.network else {
            return Command::new(program);
        };
        let mut command = network.on_host(node);
        command.arg(program);
        command
    }

    /// Gives the nodes their addresses, starts the relays, and writes each node's configuration.
    pub(super) fn configure(&mut self, setup: &Setup) -> Result<(), DemoError> {
        let real = match self.network {
            Some(_) => self.wire_hosts(setup.relayed),
            None => self.wire_loopback(setup.relayed),
        };
        let real = real.map_err(|error| DemoError::io("finding free ports", error))?;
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
            write_config(&dir, addresses, &disks, setup)
                .map_err(|error| DemoError::io(format!("writing {}", dir.display()), error))?;
        }
        Ok(())
    }

    /// Returns the real addresses of the nodes on each network.
    fn wire_hosts(&mut self, relayed: bool) -> io::Result<Vec<Vec<SocketAddr>>> {
        let mut all = Vec::new();
        for net in Net::ALL {
            let nodes = 0..net.node_count();
            let real: Vec<_> = nodes
                .map(|it| SocketAddr::new(net.host(it), PORT))
                .collect();
            if relayed {
                let relay = Relay::start(&real, |node| net.stand_in(node))?;
                self.relays.push(relay);
            }
            all.push(real);
        }
        Ok(all)
    }

    /// Like [`Self::wire_hosts`], with one network.
    fn wire_loopback(&mut self, relayed: bool) -> io::Result<Vec<Vec<SocketAddr>>> {
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        let held = (0..NODES).map(|_| ports::bind_pair(loopback));
        let held = held.collect::<io::Result<Vec<_>>>()?;
        let real: Vec<_> = held.iter().map(|pair| pair.0).collect();
        if relayed {
            self.relays.push(Relay::start(&real, |_| loopback)?);
        }
        Ok(vec![real])
    }
}
