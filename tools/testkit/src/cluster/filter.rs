//! Packet filters on a private loopback. They are for tests, and panic if they cannot be set.

use std::fs;
use std::process::Command;

use super::{A, B, Cluster, Topology};
use crate::process::run;

impl Cluster {
    /// Blocks everything that is sent to the data nodes' first addresses, or lets it pass again. Needs
    /// [`Topology::TwoPaths`].
    pub fn cut_first_path(&self, cut: bool) {
        assert_eq!(self.topology, Topology::TwoPaths);
        assert_own_network();
        let order = if cut { "add" } else { "del" };
        let route = [
            "route",
            order,
            "blackhole",
            "127.1.0.0/16",
            "table",
            "local",
        ];
        run(Command::new("ip").args(route)).ok();
    }

    /// Drops every packet to and from `node`, or none. Needs [`Topology::PrivateLoopback`].
    pub fn isolate(&self, node: usize, cut: bool) {
        if !cut {
            return self.nft("flush ruleset");
        }
        let port = self.ports[node];
        self.drop_packets(["dport", "sport"].into_iter().flat_map(|direction| {
            ["tcp", "udp"].map(|protocol| format!("{protocol} {direction} {port}"))
        }));
    }

    /// Blocks all traffic between the data nodes, and none to or from the arbitrator. Needs
    /// [`Topology::PrivateLoopback`]; [`Self::isolate`] heals it.
    pub fn cut_between_data_nodes(&self) {
        let (a, b) = (self.ports[A], self.ports[B]);
        self.drop_packets([(a, b), (b, a)].into_iter().flat_map(|(from, to)| {
            [
                format!("udp sport {from} udp dport {to}"),
                // Data connections come from any port, so they are matched by the data nodes' own ports.
                format!("tcp dport {to}"),
                format!("tcp sport {to}"),
            ]
        }));
    }

    /// Drops the packets that any of these expressions of nft(8) matches.
    fn drop_packets(&self, matches: impl Iterator<Item = String>) {
        self.nft(
            "add table inet cut; add chain inet cut wall { type filter hook input priority 0; }",
        );
        for packets in matches {
            self.nft(&format!("add rule inet cut wall {packets} drop"));
        }
    }

    /// Changes the packet filter of [`Topology::PrivateLoopback`].
    pub fn nft(&self, rule: &str) {
        assert_own_network();
        run(Command::new("nft").arg(rule)).ok();
    }
}

/// Tests enter a namespace with their own thread. From any other, `nft` and `ip` would change the machine's network.
fn assert_own_network() {
    let parent = std::os::unix::process::parent_id().to_string();
    let of = |who: &str| fs::read_link(format!("/proc/{who}/ns/net")).expect("a namespace");
    assert_ne!(
        of("thread-self"),
        of(&parent),
        "that is the machine's network"
    );
}
