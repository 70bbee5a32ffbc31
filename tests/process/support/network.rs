//! Gives each node of a cluster a network namespace of its own, with a cable to a switch in a fourth one.

use std::fs;

use crate::support::cluster::{Cluster, NAMES};
use crate::support::programs::{am_root, have, program};

/// The namespaces. They are removed when this is dropped.
pub(crate) struct Network {
    /// Name of the switch's namespace; those of the hosts begin with it.
    switch: String,
}

impl Network {
    /// Moves the nodes of a cluster apart, before any of them is started; `None` if the test cannot run here.
    pub(crate) fn part(cluster: &mut Cluster) -> Option<Self> {
        if !have(&["ip", "nsenter"]) || !am_root() {
            return None;
        }
        let switch = cluster.dir.file_name()?.to_str()?.to_owned();
        ip(&format!("netns add {switch}"));
        let network = Self { switch };
        network.on_switch("link add name lan up type bridge");
        let file = cluster.dir.join("etc/twinblk.toml");
        let mut text = fs::read_to_string(&file).unwrap();
        for (node, port) in cluster.ports.into_iter().enumerate() {
            network.add(node);
            let own = format!("{}:{port}", address(node));
            text = text.replace(&format!("127.0.0.1:{port}"), &own);
            let namespace = format!("--net=/run/netns/{}", network.host(node));
            cluster.on_host[node].extend(["nsenter".to_owned(), namespace]);
        }
        // Beyond loopback it is needed.
        fs::write(&file, text.replace("tls = \"off\"", "tls = \"required\"")).unwrap();
        cluster.has_keys = false;
        Some(network)
    }

    /// From now on all packets from and to `node` vanish. Nobody is told, and no link goes down.
    pub(crate) fn unplug(&self, node: usize) {
        self.on_switch(&format!("link set dev {} nomaster", NAMES[node]));
    }

    /// Gives a host that has died a new namespace, which knows nothing of its earlier connections.
    pub(crate) fn boot(&self, node: usize) {
        self.on_switch(&format!("link del dev {}", NAMES[node]));
        ip(&format!("netns del {}", self.host(node)));
        self.add(node);
    }

    fn add(&self, node: usize) {
        let (host, port) = (self.host(node), NAMES[node]);
        ip(&format!("netns add {host}"));
        // Its card is the same after a boot.
        self.on_switch(&format!(
            "link add name {port} master lan up type veth peer name lan address 02:00:00:00:00:1{node} netns {host}"
        ));
        let address = format!("address add {}/24 dev lan", address(node));
        for order in [&address, "link set dev lan up", "link set dev lo up"] {
            ip(&format!("-n {host} {order}"));
        }
    }

    fn host(&self, node: usize) -> String {
        format!("{}-{}", self.switch, NAMES[node])
    }

    fn on_switch(&self, order: &str) {
        ip(&format!("-n {} {order}", self.switch));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let hosts = (0..NAMES.len()).map(|node| self.host(node));
        for name in hosts.chain([self.switch.clone()]) {
            program("ip", &["netns", "del", &name]);
        }
    }
}

fn address(node: usize) -> String {
    format!("10.9.0.{}", node + 1)
}

fn ip(words: &str) {
    program("ip", &words.split(' ').collect::<Vec<_>>()).ok();
}
