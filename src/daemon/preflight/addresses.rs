//! Turns the addresses in the configuration files, which are the same on all nodes, into those that this host binds.
//!
//! A link-local address names a network interface, whose index differs from host to host. An arbitrator (the third
//! voter, which holds no data) may be behind NAT, and then does not have its configured address at all.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use nix::net::if_::if_nametoindex;
use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport};

use twinblk_host::config::Config;
use twinblk_net::{binding, scopes};

/// Resolves interface names, and lets an arbitrator behind NAT listen. Returns what the operator should be told.
///
/// # Errors
/// If none of this node's addresses has an interface here.
pub(super) fn resolve(config: &mut Config, node: NodeId) -> Result<Vec<String>, ErrorReport> {
    let missing = config.resolve_interfaces(node, |name| if_nametoindex(name).ok());
    let Some(own) = config.nodes.get_mut(node.index()) else {
        return Ok(Vec::new());
    };
    let why = "this machine has no interface of that name";
    if let Some(first) = missing.first().filter(|_| own.addresses.is_empty()) {
        let what = format!("cannot listen on {first}");
        let next = "correct [node.*] address; the interfaces are listed by: ip link";
        return Err(Code::AddressTaken.error(what, why).next(next));
    }
    if node.is_data() {
        // A data node keeps the addresses whose interface is missing, since it can attach its sockets once the
        // interface appears.
        config.resolve_interfaces(node, |name| Some(scopes::scope_of(name)));
        let note = |address| format!("{address} is not used yet: {why}");
        return Ok(missing.iter().map(note).collect());
    }
    // An arbitrator lacks the privilege to move a socket to another interface.
    let unused = missing.iter().map(|address| {
        format!("{address} is not used: {why}; once it has, restart the daemon: twinadm reexec")
    });
    let mut notes: Vec<_> = unused.collect();
    // Behind NAT the files name the address at which the hosts reach it. A data node never listens on a wildcard: its
    // own addresses choose the paths to its peer.
    if own.addresses.iter().all(|it| binding::is_elsewhere(*it)) {
        let written = texts(&own.addresses);
        own.addresses = wildcards(&own.addresses);
        notes.push(format!(
            "this machine does not have {written}, so it listens on {}: that is right behind NAT or in a container, \
             if the same TCP and UDP port is forwarded to it",
            texts(&own.addresses)
        ));
    }
    Ok(notes)
}

fn texts(addresses: &[SocketAddr]) -> String {
    let texts: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    texts.join(", ")
}

/// The wildcard address of each family and port, once.
fn wildcards(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let wildcards = addresses.iter().map(|address| match address {
        SocketAddr::V4(it) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, it.port())),
        SocketAddr::V6(it) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, it.port())),
    });
    let mut wildcards: Vec<_> = wildcards.collect();
    wildcards.sort();
    wildcards.dedup();
    wildcards
}
