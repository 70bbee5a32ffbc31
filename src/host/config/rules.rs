//! The second pass over the configuration: checks that its parts fit together, and builds the [`Config`].
//!
//! The first pass has read each file into *drafts*, whose values are well-formed and remember their places in the
//! files. Here node names are resolved, and the rules that span tables are checked: two data nodes, unique addresses,
//! devices and guests, and safe choices of TLS and protocol. `found.given(keys, ..)` withholds an error if one of
//! `keys` is itself invalid, so that one mistake is reported once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Component, Path, PathBuf};

use replicator::types::{Failover, NodeId, ReplicationProtocol, ResourceId};
use twinblk_api::Code;

use super::canonical::key_text;
use super::diagnostic::Findings;
use super::keys::{Config, NetConfig, ResourceConfig};
use super::meta_place::INTERNAL;
use super::reader::{PerNode, bad_value, shown};
use super::shape::{Draft, DraftNode, DraftResource};
use super::source::{Located, Span};
use super::types::{NodeConfig, NodeRole, Tls, are_on_one_machine};
use super::units::{did_you_mean, is_same_host};
use super::{ahead, metrics, nbd, volumes};

/// Checks the rules. `None` if a part is missing without which there is no configuration. Other errors are only added
/// to `found`, which the caller has to check.
pub(super) fn check(draft: Draft<'_>, found: &mut Findings) -> Option<Config> {
    let nodes = check_nodes(draft.nodes, found);
    let (net, protocol, tls) = (draft.net, draft.protocol_span, draft.tls_span);
    let own_backups = draft
        .resources
        .iter()
        .filter_map(|resource| resource.backup.as_ref());
    super::backup::check(draft.backup.as_ref(), own_backups, found);
    let mut nodes = nodes?;
    found.given(&["insecure"], |found| check_tls(&net, tls, &nodes, found));
    check_pinged(&draft.pinged, &nodes, found);
    let mut devices = Devices::default();
    for resource in &draft.resources {
        check_protocol(resource, &net, protocol, found);
    }
    let resources = unique_resources(draft.resources, found).into_iter();
    let resources: Vec<_> = resources
        .filter_map(|draft| {
            let span = draft.name.span;
            let value = resolve(draft, &nodes, &mut devices, found)?;
            Some(Located { value, span })
        })
        .collect();
    check_guests(&resources, found);
    found.given(&["volume", "id"], |found| {
        super::service::check(&resources, &nodes, &draft.pinged, found)
    });
    found.given(&["domain"], |found| {
        super::workloads::check(&resources, found)
    });
    let mut resources = Vec::from_iter(resources.into_iter().map(|resource| resource.value));
    resources.sort_by(|a, b| a.name.cmp(&b.name));
    devices.check(&nodes, found);
    let nbd = nbd::resolve(draft.nbd, &nodes, found);
    let metrics = metrics::resolve(draft.metrics, &mut nodes, found);
    Some(Config {
        nodes,
        net,
        nbd,
        metrics,
        resources,
        backup: draft.backup.map(|table| table.value),
        ..draft.config?
    })
}

/// Refuses the data nodes' own addresses in `ping`. A host always reaches itself, so it would seem to be the better
/// one when it has lost its network.
fn check_pinged(pinged: &[Located<IpAddr>], nodes: &[NodeConfig], found: &mut Findings) {
    for pinged in pinged {
        let owns = |node: &&NodeConfig| {
            let mut own = node.addresses.iter();
            node.role == NodeRole::Data && own.any(|address| address.ip() == pinged.value)
        };
        if let Some(node) = nodes.iter().find(owns) {
            let message = format!("{} is an address of `{}`", pinged.value, node.name);
            let label = "write one that neither data node has, such as the gateway's";
            found.at(Code::BadValue, pinged.span, message, label);
        }
    }
}

/// Checks the nodes and sorts them: two data nodes by name, then the arbitrator.
fn check_nodes(mut drafts: Vec<DraftNode>, found: &mut Findings) -> Option<Vec<NodeConfig>> {
    drafts
        .sort_by(|a, b| (is_arbitrator(a), &a.name.value).cmp(&(is_arbitrator(b), &b.name.value)));
    check_addresses(&drafts, found);
    let is_valid = found.given(&["role", "node"], |found| check_roles(&drafts, found));
    // `into_iter` would keep the larger allocation of the drafts, once for each cluster of an arbitrator.
    let nodes = drafts.drain(..).map(|draft| NodeConfig {
        name: draft.name.value,
        role: draft.role,
        libvirt: draft.libvirt,
        guest_memory_bytes: draft.guest_memory_bytes,
        addresses: Vec::from_iter(draft.addresses.iter().map(|address| address.value.socket)),
        metrics: None,
        written_addresses: draft
            .addresses
            .iter()
            .map(|address| address.value.clone())
            .collect(),
    });
    is_valid.then(|| nodes.collect())
}

/// Whether the sorted nodes are two data nodes and at most one arbitrator.
fn check_roles(drafts: &[DraftNode], found: &mut Findings) -> bool {
    let data = drafts.iter().filter(|node| !is_arbitrator(node)).count();
    for surplus in drafts.iter().take(data).skip(2) {
        let message = format!("`{}` is the third data node", shown(&surplus.name.value));
        let label = "a cluster has two; a third machine can be role = \"arbitrator\"";
        found.at(Code::ClusterShape, surplus.name.span, message, label);
    }
    for surplus in drafts.iter().skip(data + 1) {
        let message = format!("`{}` is the second arbitrator", shown(&surplus.name.value));
        found.at(
            Code::ClusterShape,
            surplus.name.span,
            message,
            "a cluster has at most one",
        );
    }
    if data < 2 {
        let message = format!("{data} data nodes are configured, a cluster has two");
        let example = "add [node.NAME] with address = [\"IP:PORT\"]";
        found.nowhere(Code::ClusterShape, message).next = Some(example.to_owned());
    }
    if data == 2 && drafts.len() == 2 {
        let message = "two data nodes and no arbitrator: a dead peer stops writes";
        found.nowhere(Code::NoArbitrator, message);
    }
    data == 2 && drafts.len() <= 3
}

fn is_arbitrator(node: &DraftNode) -> bool {
    node.role == NodeRole::Arbitrator
}

/// Reports an IP address and port that occur twice in the cluster.
fn check_addresses(nodes: &[DraftNode], found: &mut Findings) {
    let mut seen: BTreeMap<SocketAddr, (&str, Option<&str>)> = BTreeMap::new();
    for node in nodes {
        for address in &node.addresses {
            let (name, interface) = (node.name.value.as_str(), address.value.interface.as_deref());
            // One node may have the same link-local address on several links.
            if let Some((first, link)) = seen.insert(address.value.socket, (name, interface))
                && (first != name || link == interface)
            {
                let message = format!(
                    "{} is already an address of `{}`",
                    address.value,
                    shown(first)
                );
                found.at(
                    Code::AddressTwice,
                    address.span,
                    message,
                    "write another IP or port",
                );
            }
        }
    }
}

/// Refuses protocol A if the peer may take over automatically and the configuration does not accept a loss: guests'
/// writes are acknowledged that the peer may never get.
fn check_protocol(
    resource: &DraftResource<'_>,
    net: &NetConfig,
    net_span: Option<Span>,
    found: &mut Findings,
) {
    let own = resource.protocol.as_ref();
    let protocol = own.map_or(net.protocol, |own| own.value);
    found.given(&["protocol"], |found| {
        ahead::check(&resource.name.value, &resource.ahead, protocol, found)
    });
    if protocol != ReplicationProtocol::A || resource.config.failover != Failover::Auto {
        return;
    }
    let span = own.map(|own| own.span).or(net_span);
    let span = span.unwrap_or(resource.name.span);
    let message = "protocol \"A\" with automatic failover can lose acknowledged writes";
    let label = "write \"B\" or \"C\", or failover = \"bounded\" or \"manual\" in the resource";
    found.given(&["failover", "protocol"], |found| {
        found.at(Code::ProtocolALossy, span, message, label);
    });
}

/// Clear text beyond loopback addresses is an error without `insecure = true`, and a warning with it.
fn check_tls(net: &NetConfig, span: Option<Span>, nodes: &[NodeConfig], found: &mut Findings) {
    let non_loopback = nodes
        .iter()
        .flat_map(|node| &node.addresses)
        .find(|a| !a.ip().is_loopback());
    match (net.tls, non_loopback, span) {
        (Tls::Off, Some(address), Some(span)) if !net.insecure => {
            let message = format!("tls = \"off\", and {address} is not a loopback address");
            let label = "if only the cluster uses that network, add insecure = true";
            found.at(Code::TlsOffNotAllowed, span, message, label);
        }
        (Tls::Off, Some(_), Some(span)) => {
            let message = "data and votes travel in clear text";
            found.at(Code::Insecure, span, message, "insecure = true allows it");
        }
        (Tls::ControlOnly, Some(address), Some(span)) if !net.insecure => {
            let message =
                format!("tls = \"control-only\", and {address} is not a loopback address");
            let label =
                "if only the cluster uses the network of the data links, add insecure = true";
            found.at(Code::TlsOffNotAllowed, span, message, label);
        }
        (Tls::ControlOnly, Some(_), Some(span)) => {
            let message = "the guests' data travels in clear text between the nodes";
            let label = "write \"required\" if others use that network, too";
            found.at(Code::Insecure, span, message, label);
        }
        (Tls::Off | Tls::Required | Tls::ControlOnly, ..) => {}
    }
}

/// Refuses two resources with the same guest, and `forward` with a guest that is started automatically.
fn check_guests(resources: &[Located<ResourceConfig>], found: &mut Findings) {
    let mut domains: BTreeMap<&str, &str> = BTreeMap::new();
    let mut monitors: BTreeMap<&Path, &str> = BTreeMap::new();
    for Located {
        value: resource,
        span,
    } in resources
    {
        let Some(guest) = &resource.guest else {
            continue;
        };
        let name = &resource.name;
        if let Some(first) = domains.insert(&guest.domain, name) {
            let domain = &guest.domain;
            let message = format!("{first} and {name} have the same guest, domain {domain}");
            found.at(
                Code::BadValue,
                *span,
                message,
                "a guest has one resource, with a volume for each disk",
            );
        }
        if let Some(qemu) = &guest.qemu
            && let Some(first) = monitors.insert(&qemu.monitor, name)
        {
            let monitor = qemu.monitor.display();
            let message =
                format!("the guests of {first} and {name} have the same `qmp`, {monitor}");
            found.at(
                Code::BadValue,
                *span,
                message,
                "give each guest a socket of its own",
            );
        }
        if resource.forward && guest.start_on_failover && guest.service.is_none() {
            // If the guest were moved to the other node by hand, it would be started here as well, and both would
            // write.
            let message = format!(
                "{name}: `forward` lets a guest write from the other node, and on-failover = \"start\" may start the \
                 same guest here"
            );
            let next = "write on-failover = \"leave\", or remove `forward`";
            found.given(&["on-failover"], |found| {
                found.at(Code::BadValue, *span, message, next);
            });
        }
    }
}

/// Keeps the first resource of each name and id, and reports the others.
fn unique_resources<'a>(
    resources: Vec<DraftResource<'a>>,
    found: &mut Findings,
) -> Vec<DraftResource<'a>> {
    let mut seen: BTreeMap<ResourceId, String> = BTreeMap::new();
    let mut unique = Vec::new();
    for resource in resources {
        let (name, span) = (resource.name.value.clone(), resource.name.span);
        match seen.get(&ResourceId::of_name(&name)) {
            None => {
                seen.insert(ResourceId::of_name(&name), name);
                unique.push(resource);
            }
            Some(first) if *first == name => {
                let message = format!("resource `{}` is defined twice", shown(&name));
                found.at(Code::DefinedTwice, span, message, "the second one");
            }
            Some(first) => {
                let message = format!(
                    "`{}` and `{}` have the same internal id",
                    shown(first),
                    shown(&name)
                );
                found.at(Code::ResourceIdClash, span, message, "rename one");
            }
        }
    }
    unique
}

/// Builds a resource's configuration from its draft, and records its paths in `devices`. `None` if a volume is
/// unusable.
fn resolve(
    draft: DraftResource<'_>,
    nodes: &[NodeConfig],
    devices: &mut Devices,
    found: &mut Findings,
) -> Option<ResourceConfig> {
    let prefer = draft
        .prefer
        .and_then(|name| data_node(&name, nodes, "prefer", found));
    // The socket of volume N is named `RESOURCE.N`, which a resource of that name would collide with.
    if draft.config.vhost_user
        && let Some((other, number)) = super::vhost::split_number(&draft.name.value)
    {
        let other = shown(other);
        let message =
            format!("its vhost-user socket would be that of volume {number} of `{other}`");
        let next = "with `vhost-user`, a name must not end with a dot and a number";
        found.at(Code::BadValue, draft.name.span, message, next);
    }
    let resource = (draft.name.value.as_str(), draft.config.resync_snapshot);
    let volumes = volumes::resolve(resource, draft.volumes, nodes, devices, found);
    if let Some((layout, volumes)) = draft.layout.as_ref().zip(volumes.as_ref()) {
        found.given(&["id", "size"], |found| {
            super::layout::check(&draft.name.value, layout, volumes, found)
        });
    }
    Some(ResourceConfig {
        name: draft.name.value,
        prefer,
        protocol: draft.protocol.map(|word| word.value),
        ahead: draft.ahead.terms,
        backup: draft.backup.map(|table| table.value),
        layout: draft.layout.map(|layout| layout.value),
        volumes: volumes?,
        ..draft.config
    })
}

/// The data node called `name`. If there is none, that is reported.
pub(super) fn data_node(
    name: &Located<&str>,
    nodes: &[NodeConfig],
    key: &str,
    found: &mut Findings,
) -> Option<NodeId> {
    let data = || nodes.iter().take(2).map(|node| node.name.as_str());
    let place = data().position(|node| node == name.value);
    if place.is_none() {
        let message = format!(
            "`{key}` names `{}`, which is not a data node",
            shown(name.value)
        );
        let label = node_hint(name.value, "data nodes", &nodes[..2]);
        found.at(Code::UnknownNode, name.span, message, label);
    }
    [NodeId::A, NodeId::B].get(place?).copied()
}

/// The hint for `name`, which is none of `nodes`; `kind` says what those are.
pub(super) fn node_hint(name: &str, kind: &str, nodes: &[NodeConfig]) -> String {
    let names = || nodes.iter().map(|node| node.name.as_str());
    let same_host = names().find(|known| is_same_host(known, name));
    match same_host.or_else(|| did_you_mean(name, names())) {
        Some(close) => format!("did you mean `{close}`?"),
        None => format!("{kind}: {}", names().collect::<Vec<_>>().join(", ")),
    }
}

/// A path for each data node.
pub(super) fn paths(
    written: Located<PerNode<'_>>,
    nodes: &[NodeConfig],
    key: &str,
    found: &mut Findings,
) -> Option<[Located<PathBuf>; 2]> {
    match written.value {
        PerNode::Same(text) => {
            let path = path(&text, key, found)?;
            Some([path.clone(), path])
        }
        PerNode::Each(each) => {
            let mut paths = [None, None];
            for (name, text) in &each {
                let node = data_node(name, nodes, key, found);
                let path = path(text, key, found);
                if let Some(node) = node {
                    paths[node.index()] = path;
                }
            }
            for node in nodes.iter().take(2) {
                if !each.iter().any(|(name, _)| name.value == node.name) {
                    let message = format!("`{key}` has no path for `{}`", node.name);
                    let label = format!("add {} = \"/path\"", key_text(&node.name));
                    found.at(Code::MissingKey, written.span, message, label);
                }
            }
            let [a, b] = paths;
            Some([a?, b?])
        }
    }
}

/// An absolute path, without `.` and doubled slashes, so that equal devices compare equal. `meta` may be [`INTERNAL`].
pub(super) fn path(
    text: &Located<&str>,
    key: &str,
    found: &mut Findings,
) -> Option<Located<PathBuf>> {
    let hint = if key == "meta" && text.value == INTERNAL {
        return Some(Located {
            value: INTERNAL.into(),
            span: text.span,
        });
    } else if !text.value.starts_with('/') {
        "write an absolute path: the daemon runs in another directory"
    } else if text.value.contains('\0') {
        "no path contains NUL"
    } else if Path::new(text.value)
        .components()
        .any(|part| part == Component::ParentDir)
    {
        "write it without `..`"
    } else if Path::new(text.value).file_name().is_none() || text.value.ends_with('/') {
        "write the path of a device or file"
    } else {
        let value = Path::new(text.value).components().collect();
        return Some(Located {
            value,
            span: text.span,
        });
    };
    bad_value(found, key, text.value, text.span, hint);
    None
}

/// Which paths are used for what, to find those used twice.
#[derive(Default)]
pub(super) struct Devices {
    used: Vec<Use>,
}

/// One use of a path on a node; `what` describes it for messages, as in "disk of vm-web".
struct Use {
    node: NodeId,
    what: String,
    path: Located<PathBuf>,
}

impl Devices {
    pub(super) fn note(&mut self, node: NodeId, what: String, path: &Located<PathBuf>) {
        self.used.push(Use {
            node,
            what,
            path: path.clone(),
        });
    }

    /// Reports a path that one node uses twice, or that both nodes share while they are on one machine.
    fn check(&self, nodes: &[NodeConfig], found: &mut Findings) {
        let one_machine = are_on_one_machine(nodes);
        let mut seen: BTreeMap<(NodeId, &Path), &str> = BTreeMap::new();
        let mut reported = BTreeSet::new();
        for Use { node, what, path } in &self.used {
            let shown_path = shown(&path.value.to_string_lossy());
            if let Some(first) = seen.insert((*node, &path.value), what) {
                // A use that repeats a path on both nodes is reported only once.
                if reported.insert((&path.value, what)) {
                    let message = format!("{shown_path} is used twice: {first}, {what}");
                    found.at(Code::DeviceTwice, path.span, message, "write another path");
                }
            } else if one_machine
                && *node == NodeId::B
                && seen.contains_key(&(NodeId::A, path.value.as_path()))
            {
                let message = format!("both nodes are on this machine and share {shown_path}");
                let label = "write { NODE = \"path\", NODE = \"path\" }";
                found.at(Code::SharedPath, path.span, message, label);
            }
        }
    }
}
