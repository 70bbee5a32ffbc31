//! Finds out whether the configured cluster already runs on other nodes, for a node that has no keys.
//!
//! A reinstalled host looks like a new one. If its operator ran `twinadm init` there, it would found a second cluster
//! of the same name, and tell the serving host to join that. So the other nodes get a *preamble*, the clear-text
//! opening of a TLS connection, which a daemon accepts only if it has keys of this cluster.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};

use nix::net::if_::if_nametoindex;
use replicator::protocol::{
    PREAMBLE_REPLY_LEN, PreambleReply, PreambleStatus, Purpose, SecurePreamble, VersionRange,
};
use replicator::types::{NodeId, ResourceId};

use crate::config::Config;
use crate::wait::Timeout;

/// Returns another node whose daemon runs with keys of this cluster, if there is one. `node` is the local node. If this
/// machine has none of its addresses, it is not that node, and nobody is asked.
pub fn living_node(config: &Config, node: NodeId) -> Option<NodeId> {
    let mut config = config.clone();
    config.resolve_interfaces(node, |name| if_nametoindex(name).ok());
    let addresses = |id| config.node(id).into_iter().flat_map(|node| &node.addresses);
    // Binding succeeds only for an address of this machine.
    addresses(node).find(|address| {
        let mut any_port = **address;
        any_port.set_port(0);
        UdpSocket::bind(any_port).is_ok()
    })?;
    let mut others = NodeId::ALL.into_iter().filter(|other| *other != node);
    others.find(|other| {
        let preamble = SecurePreamble {
            versions: VersionRange::SECURE,
            cluster: ResourceId::of_name(&config.cluster).0,
            from: node,
            to: *other,
            purpose: Purpose::Call,
        };
        addresses(*other)
            .any(|address| answer(address, &preamble) == Some(PreambleStatus::Accepted))
    })
}

fn answer(address: &SocketAddr, preamble: &SecurePreamble) -> Option<PreambleStatus> {
    let time = Timeout::Brief.get();
    let mut socket = TcpStream::connect_timeout(address, time).ok()?;
    socket.set_read_timeout(Some(time)).ok()?;
    socket.write_all(&preamble.encode()).ok()?;
    let mut reply = [0; PREAMBLE_REPLY_LEN];
    socket.read_exact(&mut reply).ok()?;
    Some(PreambleReply::parse(&reply).ok()?.status)
}

/// The instructions by which the node `name` gets its keys from a cluster that already runs.
pub fn steps_to_join(name: &str) -> [String; 2] {
    [
        format!("if this machine was reinstalled, or replaces another, on a remaining host: twinadm node replace {name}"),
        "here, with the token that it prints, or with the one from the forming of the cluster: twinadm join TOKEN".to_owned(),
    ]
}
