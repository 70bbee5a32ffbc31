//! Checks, while a node is set up, that this machine has the IP addresses that the configuration gives it. A mistyped
//! address would otherwise show only when the daemon fails to bind it. A [`LocalNode`] is the cluster's configuration
//! together with this machine's node in it.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};

use nix::net::if_::if_nametoindex;
use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport};

use super::LocalNode;
use crate::context::Context;
use crate::render::network::single_path;

/// Refuses a data node that has none of its addresses, since its daemon would not start, and otherwise warns of those
/// that are missing. `correction` says how to change an address.
pub(super) fn check(
    context: &Context,
    here: &LocalNode,
    correction: &str,
) -> Result<(), ErrorReport> {
    let missing = missing(here);
    // An arbitrator is only warned, since behind NAT it does not have its configured address.
    if !here.node.is_data() || context.yes || missing.len() < here.addresses().len() {
        warn(context, here);
        return Ok(());
    }
    let what = format!("the daemon of {} could not start here", here.name);
    let why = format!("this machine does not have {}", missing.join(" or "));
    Err(Code::BadValue
        .error(what, why)
        .next("to see the addresses that it has: ip -brief address")
        .next(format!("if the address is wrong, {correction}"))
        .next("if the machine gets it later, run this command again with --yes --no-start"))
}

/// Names the addresses that are missing.
pub(super) fn warn(context: &Context, here: &LocalNode) {
    let hint = match here.node.is_data() {
        true => "bring its interface up, or correct it in twinblk.toml",
        false => "that is right only behind NAT, with this TCP and UDP port forwarded",
    };
    for address in missing(here) {
        let name = &here.name;
        context.tell_result(&format!(
            "warning: this machine does not have {address}, an address of {name}: {hint}"
        ));
    }
}

/// Says what it costs if a host has only one address, except in a trial on loopback.
pub(super) fn note_single_path(context: &Context, here: &LocalNode) {
    let mut hosts = [NodeId::A, NodeId::B]
        .into_iter()
        .filter_map(|id| here.config.node(id));
    if hosts.any(|host| matches!(host.addresses[..], [only] if !only.ip().is_loopback())) {
        let ErrorReport {
            what, why, next, ..
        } = single_path();
        context.tell(&format!(
            "note: {what}: {why}. To avoid that, {}",
            next.join("; ")
        ));
    }
}

/// This node's configured addresses that no local interface has, including those that name an interface which does not
/// exist.
fn missing(here: &LocalNode) -> Vec<String> {
    let mut config = here.config.clone();
    let without_interface = config.resolve_interfaces(here.node, |name| if_nametoindex(name).ok());
    let own = config
        .node(here.node)
        .into_iter()
        .flat_map(|node| &node.addresses);
    let elsewhere = own.filter(|it| is_elsewhere(**it)).map(ToString::to_string);
    elsewhere
        .chain(without_interface.iter().map(ToString::to_string))
        .collect()
}

/// Whether no interface of this machine has the address, as a trial `bind` shows.
fn is_elsewhere(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
