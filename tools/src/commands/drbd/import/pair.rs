//! For `import-drbd`: chooses the nodes of the new cluster from DRBD's hosts, and writes their `[node.NAME]` tables.
//!
//! DRBD names hosts for each resource, while a twinblk cluster has one *pair* of data nodes for all. A diskless DRBD
//! host becomes the *arbitrator*, the third voter.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use twinblk_host::config::canonical::{Value, key_text, toml_text};

use crate::drbd::model::{Drbd, Host, Resource};

/// The port on which the nodes listen, unless DRBD uses it already.
const PORT: u16 = 7790;

/// The nodes of the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    /// Names of the data nodes, sorted.
    pub(super) nodes: [String; 2],
    /// Name of a host without a disk that votes for DRBD, if there is one with an address.
    pub(super) arbitrator: Option<String>,
}

/// The hosts of a resource that have a disk, sorted by name; `None` if they are not two.
pub(super) fn data_hosts(resource: &Resource) -> Option<[&Host; 2]> {
    let mut hosts = resource
        .hosts
        .iter()
        .filter(|host| !host.volumes.is_empty());
    match (hosts.next(), hosts.next(), hosts.next()) {
        (Some(a), Some(b), None) if a.name.text <= b.name.text => Some([a, b]),
        (Some(a), Some(b), None) => Some([b, a]),
        _ => None,
    }
}

/// Whether the hosts with a disk are these two.
pub(super) fn is_on(resource: &Resource, nodes: &[String; 2]) -> bool {
    let hosts = data_hosts(resource);
    hosts.is_some_and(|hosts| hosts.map(|host| &host.name.text) == nodes.each_ref())
}

/// The two hosts that hold most of `resources`. If several pairs hold as many, it is the one that is named
/// first.
pub(super) fn find(resources: &[&Resource]) -> Option<Pair> {
    let pairs = resources.iter().filter_map(|resource| data_hosts(resource));
    let pairs = pairs.map(|hosts| hosts.map(|host| host.name.text.clone()));
    let nodes = by_use(pairs).into_iter().next()?;
    let own = resources.iter().filter(|resource| is_on(resource, &nodes));
    let hosts = own.flat_map(|resource| &resource.hosts);
    let mut voters = hosts.filter(|host| host.volumes.is_empty() && !host.addresses.is_empty());
    let arbitrator = voters.find(|host| !nodes.contains(&host.name.text));
    Some(Pair {
        nodes,
        arbitrator: arbitrator.map(|host| host.name.text.clone()),
    })
}

impl Pair {
    /// The `[node.NAME]` tables, with the addresses that `resources` use.
    pub(super) fn tables(&self, drbd: &Drbd, resources: &[&Resource]) -> String {
        let hosts = || resources.iter().flat_map(|resource| &resource.hosts);
        // DRBD still runs while the new cluster is prepared, so its ports are taken.
        let all = drbd.resources.iter().flat_map(|resource| &resource.hosts);
        let mut taken: BTreeSet<SocketAddr> = all.flat_map(|host| host.addresses.clone()).collect();
        let ports: BTreeSet<u16> = taken.iter().map(SocketAddr::port).collect();
        let first = (PORT..=u16::MAX).find(|port| !ports.contains(port));
        let first = first.unwrap_or(PORT);
        let mut text = String::new();
        for name in self.nodes.iter().chain(&self.arbitrator) {
            let own = || hosts().filter(|host| host.name.text == *name);
            let interfaces: BTreeMap<_, _> = own().flat_map(|host| &host.interfaces).collect();
            let ips = own().flat_map(|host| host.addresses.iter().map(SocketAddr::ip));
            // Of several paths the first one carries the data.
            let addresses = by_use(ips).into_iter().map(|ip| {
                // Nodes on the same machine share an IP address, so each needs its own port.
                let free = |port: &u16| !taken.contains(&SocketAddr::new(ip, *port));
                let port = (first..=u16::MAX).find(free).unwrap_or(first);
                let address = SocketAddr::new(ip, port);
                taken.insert(address);
                match interfaces.get(&ip) {
                    Some(interface) => format!("[{ip}%{interface}]:{port}"),
                    None => address.to_string(),
                }
            });
            let addresses = Value::List(addresses.collect());
            text += &format!("\n[node.{}]\n", key_text(name));
            if self.arbitrator.as_ref() == Some(name) {
                text += "role = \"arbitrator\"\n";
            }
            text += &format!("address = {}\n", toml_text(&addresses));
        }
        text
    }
}

/// Each item once, the most used one first. Items that are used equally often keep their order.
fn by_use<T: Ord>(all: impl Iterator<Item = T>) -> Vec<T> {
    let mut uses: BTreeMap<T, (usize, usize)> = BTreeMap::new();
    for (place, item) in all.enumerate() {
        uses.entry(item).or_insert((0, place)).0 += 1;
    }
    let mut items: Vec<_> = uses.into_iter().collect();
    items.sort_by_key(|(_, (uses, place))| (usize::MAX - uses, *place));
    items.into_iter().map(|(item, _)| item).collect()
}
