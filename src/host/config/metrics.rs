//! Checks `[metrics] listen`, the address of the Prometheus page: one for all nodes, or one for each.
//!
//! This is part of the second pass over the configuration. A `Located` value carries its position in the file, and
//! `Findings` collects the errors.

use replicator::types::NodeId;
use twinblk_api::Code;

use super::address::lacks_scope;
use super::diagnostic::Findings;
use super::keys::Config;
use super::nbd::{NEEDS_NO_SCOPE, refuse_cluster_address};
use super::reader::{PerNode, bad_value, shown};
use super::rules::node_hint;
use super::source::Located;
use super::types::{MetricsConfig, NodeConfig};

/// Where the metrics page listens when nothing is written.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:9943";

/// Stores in `nodes` the address of each node that `listen` names, and returns the setting for the other nodes.
pub(super) fn resolve(
    listen: Option<Located<PerNode<'_>>>,
    nodes: &mut [NodeConfig],
    found: &mut Findings,
) -> MetricsConfig {
    let each = match listen.map(|listen| listen.value) {
        None => Vec::new(),
        Some(PerNode::Same(text)) => return read(&text, nodes, found),
        Some(PerNode::Each(each)) => each,
    };
    for (name, text) in each {
        let metrics = read(&text, nodes, found);
        match nodes.iter_mut().find(|node| node.name == name.value) {
            Some(node) => node.metrics = Some(metrics),
            None => {
                let message = format!(
                    "`listen` names `{}`, which is not a node",
                    shown(name.value)
                );
                let label = node_hint(name.value, "nodes", nodes);
                found.at(Code::UnknownNode, name.span, message, label);
            }
        }
    }
    MetricsConfig {
        listen: LISTEN_DEFAULT.parse().ok(),
        explicit: false,
    }
}

/// Parses one address. The empty string switches the page off.
fn read(text: &Located<&str>, nodes: &[NodeConfig], found: &mut Findings) -> MetricsConfig {
    let (listen, span) = (text.value.parse().ok(), text.span);
    match listen {
        None if text.value.is_empty() => {}
        None if !text.value.contains('%') => {
            let hint = "write \"IP:PORT\", or \"\" for none";
            bad_value(found, "listen", text.value, span, hint);
        }
        Some(value) if !lacks_scope(value) => {
            refuse_cluster_address(&Located { value, span }, nodes, found)
        }
        None | Some(_) => bad_value(found, "listen", text.value, span, NEEDS_NO_SCOPE),
    }
    MetricsConfig {
        listen,
        explicit: true,
    }
}

impl Config {
    /// Where `node` serves its metrics.
    pub fn metrics_of(&self, node: NodeId) -> MetricsConfig {
        let own = self.node(node).and_then(|node| node.metrics);
        own.unwrap_or(self.metrics)
    }
}
