//! Checks the `[nbd]` table: the TCP address on which each data node serves NBD clients, whether that may be in clear
//! text, and the directory of the Unix sockets.
//!
//! A `Located` value carries its position in the file, and `Findings` collects the errors. This file also names the
//! marker file beside an NBD socket that makes a copy sparse ([`sparse_marker`]).

use std::net::SocketAddr;
use std::path::PathBuf;

use replicator::types::NodeId;
use twinblk_api::Code;

use super::address::lacks_scope;
use super::canonical::key_text;
use super::diagnostic::Findings;
use super::reader::{PerNode, bad_value};
use super::rules::{data_node, path};
use super::shape::DraftNbd;
use super::source::{Located, Span};
use super::types::{NODE_IN_PATH, NbdConfig, NodeConfig, are_on_one_machine};

/// Default directory of the certificates, unless only loopback addresses are used.
pub(super) const TLS_DIR_DEFAULT: &str = "/etc/twinblk/nbd-tls";

/// The hint for a link-local address in a `listen` key. Such an address needs an interface name, which only
/// `[node.NAME] address` accepts.
pub(super) const NEEDS_NO_SCOPE: &str =
    "write an address that is not link-local, or [::]:PORT for all interfaces";

/// The directory of the certificates if `tls-dir` is not written; `None`: clear text, for loopback addresses.
pub(super) fn tls_dir_default(listen: &[Option<SocketAddr>; 2]) -> Option<PathBuf> {
    let addresses = || listen.iter().flatten();
    let only_loopback =
        addresses().count() > 0 && addresses().all(|address| address.ip().is_loopback());
    (!only_loopback).then(|| PathBuf::from(TLS_DIR_DEFAULT))
}

/// Checks the `[nbd]` table as it was read (`draft`), and builds its configuration. Errors are added to `found`.
pub(super) fn resolve(
    draft: DraftNbd<'_>,
    nodes: &[NodeConfig],
    found: &mut Findings,
) -> NbdConfig {
    let listen = draft.listen.map(|listen| addresses(listen, nodes, found));
    let listen = listen.unwrap_or_default();
    let mut last = None;
    for located in listen.iter().flatten() {
        // An address that is written once for both nodes is checked once.
        if last.replace(located.span) != Some(located.span) {
            refuse_cluster_address(located, nodes, found);
        }
    }
    warn_of_shared_address(&listen, nodes, found);
    let by_node = listen
        .each_ref()
        .map(|address| address.as_ref().map(|at| at.value));
    let tls_dir = match draft.tls_dir {
        None => tls_dir_default(&by_node),
        Some(text) if text.value.is_empty() => {
            refuse_clear_text(&listen, text.span, found);
            None
        }
        Some(text) => path(&text, "tls-dir", found).map(|dir| dir.value),
    };
    NbdConfig {
        max_connections: draft.max_connections,
        listen: by_node,
        tls_dir,
        socket_dir: draft
            .socket_dir
            .filter(|text| !text.value.is_empty())
            .and_then(|text| socket_dir(&text, nodes, found)),
    }
}

/// Parses `listen`, written once or for each node, into the addresses of the two data nodes.
fn addresses(
    written: Located<PerNode<'_>>,
    nodes: &[NodeConfig],
    found: &mut Findings,
) -> [Option<Located<SocketAddr>>; 2] {
    match written.value {
        PerNode::Same(text) => {
            let address = address(&text, found);
            [address.clone(), address]
        }
        PerNode::Each(each) => {
            let mut addresses = [None, None];
            for (name, text) in &each {
                let node = data_node(name, nodes, "listen", found);
                let address = address(text, found);
                if let Some(node) = node {
                    addresses[node.index()] = address;
                }
            }
            addresses
        }
    }
}

/// Reads `socket-dir`. Nodes on one machine need `{node}` in it, or they would take each other's sockets.
fn socket_dir(text: &Located<&str>, nodes: &[NodeConfig], found: &mut Findings) -> Option<String> {
    let dir = path(text, "socket-dir", found)?;
    if are_on_one_machine(nodes) && !text.value.contains(NODE_IN_PATH) {
        let fault = "include {node} in the path: both nodes are on this machine, and each needs a directory of its \
                     own";
        bad_value(found, "socket-dir", text.value, text.span, fault);
        return None;
    }
    Some(dir.value.to_string_lossy().into_owned())
}

/// Parses an address. The empty string is none, and no mistake.
fn address(text: &Located<&str>, found: &mut Findings) -> Option<Located<SocketAddr>> {
    if text.value.is_empty() {
        return None;
    }
    let fault = match text.value.parse::<SocketAddr>() {
        Err(_) if text.value.contains('%') => NEEDS_NO_SCOPE,
        Ok(address) if lacks_scope(address) => NEEDS_NO_SCOPE,
        Err(_) => "write \"IP:PORT\", such as \"10.0.0.1:10809\", or \"\" for none",
        Ok(address) if address.port() == 0 => "write a fixed port: clients connect to it",
        Ok(address) if address.ip().is_multicast() => "write an address of the node",
        Ok(value) => {
            let span = text.span;
            return Some(Located { value, span });
        }
    };
    bad_value(found, "listen", text.value, text.span, fault);
    None
}

/// Reports `address` if a node already uses it for the cluster.
pub(super) fn refuse_cluster_address(
    address: &Located<SocketAddr>,
    nodes: &[NodeConfig],
    found: &mut Findings,
) {
    let wanted = address.value;
    let is_taken_by = |other: &SocketAddr| {
        other.port() == wanted.port() && (other.ip() == wanted.ip() || wanted.ip().is_unspecified())
    };
    let of_node = |node: &&NodeConfig| node.addresses.iter().any(is_taken_by);
    if let Some(node) = nodes.iter().find(of_node) {
        let message = format!("{wanted} is already an address of `{}`", node.name);
        let label = "write another port";
        found.at(Code::AddressTwice, address.span, message, label);
    }
}

/// Warns of an address that only one of the nodes can have. Each can listen on a wildcard or a loopback address,
/// unless both are on one machine.
fn warn_of_shared_address(
    listen: &[Option<Located<SocketAddr>>; 2],
    nodes: &[NodeConfig],
    found: &mut Findings,
) {
    let [Some(first), Some(second)] = listen else {
        return;
    };
    let (address, ip) = (second.value, second.value.ip());
    let is_on_every_host = ip.is_unspecified() || ip.is_loopback();
    if first.value != address || (is_on_every_host && !are_on_one_machine(nodes)) {
        return;
    }
    let message =
        format!("`listen` is {address} for both nodes, but only one of them can have that address");
    let each = nodes.iter().take(2);
    let each: Vec<_> = each
        .map(|node| format!("{} = \"IP:PORT\"", key_text(&node.name)))
        .collect();
    let label = format!("write {{ {} }}", each.join(", "));
    found.at(Code::ListenShared, second.span, message, label);
}

/// Reports an empty `tls-dir` if any address is reachable from other machines.
fn refuse_clear_text(listen: &[Option<Located<SocketAddr>>; 2], span: Span, found: &mut Findings) {
    let non_loopback = listen.iter().flatten();
    let non_loopback = non_loopback
        .map(|address| address.value)
        .find(|address| !address.ip().is_loopback());
    if let Some(address) = non_loopback {
        let message = format!("`tls-dir` is empty, and {address} is not a loopback address");
        let label = "write the directory of the certificates: NBD between machines needs TLS";
        found.at(Code::NbdCertificates, span, message, label);
    }
}

impl NbdConfig {
    /// The TCP address on which `node` serves NBD, if any. The arbitrator has none.
    pub fn listen_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.listen.get(node.index()).copied().flatten()
    }
}

/// The file beside a resource's NBD `socket` by which `guest protect` announces that the process `pid` is about to copy
/// a thin disk. Zeroes then become holes on the connections that it opens.
///
/// libvirt opens the destination of a copy with the settings of its source, which are fixed while the guest runs.
/// Without `discard` and `detect_zeroes` among them, QEMU would allocate the whole volume.
pub fn sparse_marker(socket: &str, pid: i32) -> String {
    format!("{socket}.sparse-{pid}")
}

#[cfg(test)]
mod tests {
    use super::super::{CertificateSubject, Config, FileKind, NbdAllow, SourceFile, parse};
    use super::*;

    fn parsed(nbd: &str, resource: &str) -> Config {
        parse(&[file(text_of(nbd, resource))]).unwrap().config
    }

    fn text_of(nbd: &str, resource: &str) -> String {
        format!(
            "config-version = 1\n[cluster]\nname = \"lab\"\n\
             [node.a]\naddress = [\"127.0.0.1:7790\"]\n[node.b]\naddress = [\"127.0.0.1:7791\"]\n\
             [node.arb]\nrole = \"arbitrator\"\naddress = [\"127.0.0.1:7792\"]\n\
             [net]\ntls = \"off\"\n[nbd]\n{nbd}\n[resource.r]\n{resource}\n\
             [[resource.r.volume]]\nid = 0\ndisk = {{ a = \"/d/a\", b = \"/d/b\" }}\n\
             meta = {{ a = \"/m/a\", b = \"/m/b\" }}\n"
        )
    }

    fn file(text: String) -> SourceFile {
        SourceFile {
            kind: FileKind::Cluster,
            path: "x".to_owned(),
            text,
        }
    }

    #[test]
    fn each_node_on_one_machine_has_its_own_sockets() {
        let config = parsed("socket-dir = \"/srv/nbd/{node}\"", "");
        let socket = |config: &Config, node| config.nbd_socket(node, "/run/x".as_ref(), "r");
        assert_eq!(
            socket(&config, NodeId::B),
            PathBuf::from("/srv/nbd/b/r.sock")
        );
        let config = parsed("", "");
        assert_eq!(
            socket(&config, NodeId::B),
            PathBuf::from("/run/x/nbd/r.sock")
        );
        for (bad, word) in [("/srv/nbd", "{node}"), ("nbd/{node}", "absolute")] {
            let text = text_of(&format!("socket-dir = \"{bad}\""), "");
            let findings = parse(&[file(text)]).unwrap_err();
            assert!(format!("{findings:?}").contains(word), "{findings:?}");
        }
    }

    /// Story: the listener is there for a backup host alone, so nobody else is named.
    #[test]
    fn a_list_of_clients_that_only_read_lets_nobody_write() {
        let config = parsed("", "nbd-allow-read = [\"CN=backup\"]");
        let backup = CertificateSubject::parse("CN=backup").unwrap();
        let allow = NbdAllow {
            write: Vec::new(),
            read: vec![backup],
        };
        assert_eq!(config.resources[0].nbd_allow, Some(allow));
        let back = parse(&[file(config.to_toml(false))]).unwrap().config;
        assert_eq!(back.resources, config.resources);
    }

    #[test]
    fn an_address_that_only_one_node_can_have_is_warned_of() {
        let warned = |listen: &str, nodes_at: &str| {
            let text = text_of(&format!("listen = {listen}"), "");
            let text = text.replace("off\"", "off\"\ninsecure = true");
            let text = text.replace("127.0.0.1:77", &format!("{nodes_at}:77"));
            let warnings = parse(&[file(text)]).unwrap().warnings;
            warnings.iter().any(|it| it.id == Code::ListenShared)
        };
        let (here, apart) = ("127.0.0.1", "10.0.0.9");
        for (listen, on_one_machine, on_two) in [
            ("\"10.0.0.1:1\"", true, true),
            ("{ a = \"10.0.0.1:1\", b = \"10.0.0.1:1\" }", true, true),
            ("{ a = \"10.0.0.1:1\", b = \"10.0.0.2:1\" }", false, false),
            ("{ a = \"10.0.0.1:1\" }", false, false),
            ("\"127.0.0.1:1\"", true, false),
            ("\"[::]:1\"", true, false),
            ("\"\"", false, false),
        ] {
            assert_eq!(warned(listen, here), on_one_machine, "{listen}");
            assert_eq!(warned(listen, apart), on_two, "{listen}");
        }
    }

    #[test]
    fn only_a_loopback_listener_goes_without_certificates() {
        let both = |address: &str| [address.parse().ok(); 2];
        let dir = |path: &str| Some(PathBuf::from(path));
        for (text, listen, tls_dir) in [
            ("", [None; 2], dir(TLS_DIR_DEFAULT)),
            ("listen = \"\"", [None; 2], dir(TLS_DIR_DEFAULT)),
            ("listen = \"127.0.0.1:1\"", both("127.0.0.1:1"), None),
            (
                "listen = \"127.0.0.1:1\"\ntls-dir = \"\"",
                both("127.0.0.1:1"),
                None,
            ),
            (
                "listen = \"127.0.0.1:1\"\ntls-dir = \"/etc/t\"",
                both("127.0.0.1:1"),
                dir("/etc/t"),
            ),
            (
                "listen = \"10.0.0.1:1\"",
                both("10.0.0.1:1"),
                dir(TLS_DIR_DEFAULT),
            ),
            (
                "listen = \"[::]:1\"\ntls-dir = \"/etc/t\"\nsocket-dir = \"/s/{node}\"",
                both("[::]:1"),
                dir("/etc/t"),
            ),
            (
                "listen = { b = \"127.0.0.1:1\" }",
                [None, both("127.0.0.1:1")[1]],
                None,
            ),
            (
                "listen = { a = \"127.0.0.1:1\", b = \"10.0.0.1:1\" }",
                [both("127.0.0.1:1")[0], both("10.0.0.1:1")[1]],
                dir(TLS_DIR_DEFAULT),
            ),
        ] {
            let lists = "nbd-allow = [\"O=x, CN=a\\\\,b\"]\nnbd-allow-read = [\"CN=backup\"]";
            let config = parsed(text, lists);
            assert_eq!(config.nbd.listen, listen, "{text}");
            assert_eq!(config.nbd.tls_dir, tls_dir, "{text}");
            assert_eq!(config.nbd.listen_of(NodeId::B), listen[1]);
            assert_eq!(config.nbd.listen_of(NodeId::ARBITRATOR), None);
            for show_defaults in [false, true] {
                let text = config.to_toml(show_defaults);
                let mut back = parse(&[file(text.clone())]).unwrap().config;
                back.metrics.explicit = config.metrics.explicit;
                assert_eq!(back, config, "{text}");
            }
        }
    }
}
