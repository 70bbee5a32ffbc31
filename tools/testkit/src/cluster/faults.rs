//! Faults as values, which may overlap. A node that two faults have killed starts when both are healed.

use super::{ARBITRATOR, AtMark, Cluster, NODES};
use crate::Random;
use crate::error::Result;
use crate::fault_disk::Fault as DiskFault;
use crate::network::{Loss, Network};
use crate::relay::{LinkFault, Relay};

/// What a fault does; at its end it is undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault<Node = usize> {
    /// SIGKILL, to all of them at once. At the end they are started again, in this order.
    Kill(Vec<Node>),
    /// The same, and their disks lose what was not flushed. At the end their hosts boot again.
    PowerCut(Vec<Node>),
    /// SIGSTOP, then SIGCONT.
    Stop(Node),
    /// The disk of a data node has this fault.
    Disk(DiskFault, Node),
    /// The links from one node to the other have this fault.
    Links(LinkFault, Vec<(Node, Node)>),
    /// They lose some of their packets, or all on one network.
    Packets(Loss, Vec<(Node, Node)>),
}

impl<Node: Copy> Fault<Node> {
    /// The same fault with other names for the nodes.
    pub fn map<Name>(&self, name: impl Fn(Node) -> Name) -> Fault<Name> {
        let link = |(from, to): &(Node, Node)| (name(*from), name(*to));
        match self {
            Self::Kill(nodes) => Fault::Kill(nodes.iter().map(|node| name(*node)).collect()),
            Self::PowerCut(nodes) => {
                Fault::PowerCut(nodes.iter().map(|node| name(*node)).collect())
            }
            Self::Stop(node) => Fault::Stop(name(*node)),
            Self::Disk(fault, node) => Fault::Disk(*fault, name(*node)),
            Self::Links(fault, links) => Fault::Links(*fault, links.iter().map(link).collect()),
            Self::Packets(loss, links) => Fault::Packets(*loss, links.iter().map(link).collect()),
        }
    }

    /// The nodes that it kills.
    pub fn victims(&self) -> &[Node] {
        match self {
            Self::Kill(nodes) | Self::PowerCut(nodes) => nodes,
            _ => &[],
        }
    }
}

impl Cluster {
    /// Begins a fault. `random` decides what a power cut leaves on the disks.
    pub fn inject(&mut self, fault: &Fault, random: &mut Random) -> Result<()> {
        self.kill_all(fault.victims());
        if let Fault::PowerCut(nodes) = fault {
            self.lose_caches(nodes, random);
        }
        self.switch(fault, true)?;
        self.faults.push(fault.clone());
        Ok(())
    }

    /// Ends a fault of [`Self::inject`]. Data nodes that start again get the fail-point `mark`.
    pub fn heal(&mut self, fault: &Fault, mark: Option<AtMark>) -> Result<()> {
        self.faults.extract_if(.., |other| other == fault).next();
        for &node in fault.victims() {
            if !self.is_killed(node) {
                self.start_until(node, mark.filter(|_| node != ARBITRATOR))?;
            }
        }
        self.switch(fault, false)
    }

    /// Whether an injected fault keeps the node dead.
    pub fn is_killed(&self, node: usize) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.victims().contains(&node))
    }

    /// Ends all faults of the relay, and those of [`Network::mend`].
    pub fn mend_network(&mut self) -> Result<()> {
        self.relays.iter().for_each(Relay::mend);
        self.change_network(Network::mend)
    }

    /// Begins or ends a fault that is not in `faults`. Relay and network count overlapping faults themselves.
    fn switch(&mut self, fault: &Fault, begins: bool) -> Result<()> {
        let has_bad_disk = |node| {
            let mut all = self.faults.iter();
            all.any(|other| matches!(other, Fault::Disk(_, of) if *of == node))
        };
        match *fault {
            Fault::Stop(node) if !self.faults.contains(fault) => self.pause(node, begins),
            Fault::Disk(how, node) if !has_bad_disk(node) => {
                self.set_disk(node, begins.then_some(how))
            }
            Fault::Links(how, ref links) => self.set_links(how, links, begins)?,
            Fault::Packets(loss, ref links) => self.set_loss(loss, links, begins)?,
            _ => {}
        }
        Ok(())
    }
}

/// Each direction between any two nodes.
pub fn all_links() -> impl Iterator<Item = (usize, usize)> {
    let pairs = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}
