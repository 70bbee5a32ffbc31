//! Addresses of nodes: how they are written, and what they are on one host.
//!
//! A link-local IPv6 address needs an interface. The configuration files are the same on all nodes, so they name the
//! interface of the node that owns the address. Any other node must use its own interface on that link instead, which
//! [`Config::resolve_interfaces`] works out.

use std::fmt;
use std::net::SocketAddr;

use replicator::types::NodeId;

use super::keys::Config;

/// Longest name of an interface: `IFNAMSIZ` without the NUL.
pub(super) const INTERFACE_LEN_MAX: usize = 15;

/// An address of a node as the files have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// IP and port. Its scope is 0 unless that is written as a number.
    pub socket: SocketAddr,
    /// The interface of a link-local address, on the node that has the address.
    pub interface: Option<String>,
}

impl NodeAddress {
    /// Parses `IP:PORT`, `[IP]:PORT` or `[IP%INTERFACE]:PORT`. The error is a hint for the user.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let named = text.split_once('%').and_then(|(ip, rest)| {
            let (name, port) = rest.split_once(']')?;
            let is_number = name.bytes().all(|byte| byte.is_ascii_digit());
            (!is_number).then(|| (format!("{ip}]{port}"), name))
        });
        let interface = named.as_ref().map(|(_, name)| (*name).to_owned());
        let Ok(socket) = named
            .as_ref()
            .map_or(text, |(plain, _)| plain)
            .parse::<SocketAddr>()
        else {
            return Err(match text.contains('%') {
                true => "write [IP%INTERFACE]:PORT, such as \"[fe80::1%eth1]:7790\"",
                false => "write IP:PORT, such as \"10.9.0.1:7790\" or \"[fd00::1]:7790\"",
            }
            .to_owned());
        };
        let is_forbidden = |c: char| c.is_whitespace() || c.is_control() || "/:%".contains(c);
        let fault = match &interface {
            _ if socket.port() == 0 => "write a fixed port: the other nodes connect to it",
            _ if socket.ip().is_unspecified() || socket.ip().is_multicast() => {
                "write an address of this node itself: the other nodes connect to it"
            }
            None if lacks_scope(socket) => {
                let (ip, port) = (socket.ip(), socket.port());
                return Err(format!(
                    "a link-local address needs the interface that has it: write \"[{ip}%INTERFACE]:{port}\""
                ));
            }
            Some(_) if !is_link_local(socket) => {
                "only a link-local address (fe80::/10) takes an interface: leave it out"
            }
            Some(name) if name.len() > INTERFACE_LEN_MAX || name.contains(is_forbidden) => {
                "no interface can have that name: see `ip link`"
            }
            _ => return Ok(Self { socket, interface }),
        };
        Err(fault.to_owned())
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.interface {
            Some(name) => write!(f, "[{}%{name}]:{}", self.socket.ip(), self.socket.port()),
            None => self.socket.fmt(f),
        }
    }
}

fn is_link_local(address: SocketAddr) -> bool {
    matches!(address, SocketAddr::V6(v6) if v6.ip().is_unicast_link_local())
}

/// Whether it is link-local and has no interface, so that nothing can listen on it.
pub(super) fn lacks_scope(address: SocketAddr) -> bool {
    is_link_local(address) && matches!(address, SocketAddr::V6(v6) if v6.scope_id() == 0)
}

/// The interface among `own` that reaches `theirs[nth]`, an interface of another node. If both nodes list equally many,
/// they are paired by position. Otherwise they are paired by name, with this node's first interface as the fallback.
fn local_interface_for<'a>(own: &[&'a str], theirs: &[&'a str], nth: usize) -> &'a str {
    match own.first() {
        _ if own.len() == theirs.len() => own[nth],
        Some(first) if !own.contains(&theirs[nth]) => first,
        _ => theirs[nth],
    }
}

impl Config {
    /// Gives every link-local address with an interface name the scope that it has on `host`. `index_of` finds that
    /// host's interfaces; those of other nodes need not exist there.
    ///
    /// Returns the addresses of `host` whose interface is missing. They are left out of its `addresses`.
    pub fn resolve_interfaces(
        &mut self,
        host: NodeId,
        index_of: impl Fn(&str) -> Option<u32>,
    ) -> Vec<NodeAddress> {
        fn interfaces(addresses: &[NodeAddress]) -> Vec<&str> {
            let named = addresses
                .iter()
                .filter_map(|address| address.interface.as_deref());
            named.collect()
        }
        let own = self.node(host).map(|node| node.written_addresses.clone());
        let own = own.unwrap_or_default();
        let mut missing = Vec::new();
        for (id, node) in NodeId::ALL.into_iter().zip(&mut self.nodes) {
            let (own, theirs) = (interfaces(&own), interfaces(&node.written_addresses));
            let mut scopes =
                (0..theirs.len()).map(|nth| index_of(local_interface_for(&own, &theirs, nth)));
            node.addresses.clear();
            for written in &node.written_addresses {
                let mut socket = written.socket;
                if let (SocketAddr::V6(scoped), Some(_)) = (&mut socket, &written.interface) {
                    match scopes.next().flatten() {
                        Some(index) => scoped.set_scope_id(index),
                        None if id == host => {
                            missing.push(written.clone());
                            continue;
                        }
                        None => {}
                    }
                }
                node.addresses.push(socket);
            }
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::super::{FileKind, SourceFile, parse};
    use super::*;

    fn config(a: &str, b: &str) -> Config {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "lab.toml".to_owned(),
            text: format!(
                "[cluster]\nname = \"lab\"\n[node.a]\naddress = [{a}]\n[node.b]\naddress = [{b}]\n"
            ),
        };
        parse(&[file]).unwrap().config
    }

    fn addresses(config: &Config, node: NodeId) -> Vec<String> {
        let addresses = config.node(node).unwrap().addresses.iter();
        addresses.map(ToString::to_string).collect()
    }

    #[test]
    fn the_peer_is_reached_through_this_hosts_interface_on_the_same_link() {
        let mut config = config(
            r#""[fe80::a%left]:1", "10.0.0.1:1", "[fe80::a%right]:1""#,
            r#""[fe80::b%right]:1", "10.0.0.2:1", "[fe80::b%ens9]:1""#,
        );
        let written = config.to_toml(false);
        assert!(written.contains("\"[fe80::b%ens9]:1\""), "{written}");
        let both = |name: &str| {
            [("left", 4), ("right", 5)]
                .iter()
                .find(|it| it.0 == name)
                .map(|it| it.1)
        };
        assert_eq!(config.resolve_interfaces(NodeId::A, both), []);
        assert_eq!(
            addresses(&config, NodeId::A),
            ["[fe80::a%4]:1", "10.0.0.1:1", "[fe80::a%5]:1"]
        );
        assert_eq!(
            addresses(&config, NodeId::B),
            ["[fe80::b%4]:1", "10.0.0.2:1", "[fe80::b%5]:1"]
        );

        let missing = config.resolve_interfaces(NodeId::A, |name| (name == "right").then_some(5));
        assert_eq!(missing[0].to_string(), "[fe80::a%left]:1");
        assert_eq!(
            addresses(&config, NodeId::A),
            ["10.0.0.1:1", "[fe80::a%5]:1"]
        );
        assert_eq!(config.to_toml(false), written, "nodes compare this form");
    }

    #[test]
    fn an_address_that_nothing_could_listen_on_is_refused_with_what_to_write() {
        for (text, hint) in [
            ("[fe80::7]:9", "write \"[fe80::7%INTERFACE]:9\""),
            ("[febf::7%0]:9", "needs the interface"),
            ("fe80::7%eth0:9", "[IP%INTERFACE]:PORT"),
            ("[fd00::7%eth0]:9", "leave it out"),
            ("[fe80::7%a-name-that-is-too-long]:9", "no interface"),
        ] {
            let found = NodeAddress::parse(text).unwrap_err();
            assert!(found.contains(hint), "{text}: {found}");
        }
        let numbered = NodeAddress::parse("[fe80::7%3]:9").unwrap();
        assert_eq!(numbered.to_string(), "[fe80::7%3]:9");
    }
}
