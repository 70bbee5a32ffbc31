//! Writes a configuration in its canonical form: equivalent files give the same output, whatever their order or units.
//! `twinadm dump` prints it, and the nodes compare its digest.
//!
//! ```text
//! Config → Vec<Table> → TOML here, JSON in twinadm
//! ```
//!
//! The `print` and `computed` functions are generated from the table of keys in `keys`. `print` makes a [`Table`], and
//! takes the name of the node or resource that owns it (`None` for the cluster). `computed` gives the entries that have
//! no struct field of their own.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;

use replicator::types::NodeId;

use super::keys;
use super::keys::{Config, ResourceConfig};
use super::nbd::tls_dir_default;
use super::shape::REPLICA_WIDE_KEYS;
use super::types::{ReplicaPaths, VolumeConfig};

/// The name of the only table within a resource that has no meaning without keys, and is left out then.
const CONGESTION: &str = "congestion";

/// A value in its written form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string.
    Text(String),
    /// A whole number.
    Number(u64),
    /// True or false.
    Truth(bool),
    /// A list of strings.
    List(Vec<String>),
    /// A string for each node.
    PerNode(Vec<(String, String)>),
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: &'static str,
    /// Its value.
    pub value: Value,
    /// Whether the value is the default, so that the key can be left out.
    pub is_default: bool,
}

/// A table with its keys in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// Its name in parts: `["resource", "vm-web", "volume"]`; empty for the top of the file.
    pub path: Vec<String>,
    /// Whether it is one of several tables of that name, `[[…]]`.
    pub repeated: bool,
    /// Its keys.
    pub entries: Vec<Entry>,
}

impl Config {
    /// All tables in canonical order.
    pub fn tables(&self) -> Vec<Table> {
        let mut tables = vec![
            keys::top::print(None),
            self.print(None, keys::cluster::computed(self)),
        ];
        for node in &self.nodes {
            tables.push(keys::node::print(Some(&node.name), node));
        }
        tables.extend([
            self.quorum
                .print(None, keys::quorum::computed(&self.quorum)),
            self.net.print(None, Vec::new()),
            self.resync.print(None, Vec::new()),
            self.verify.print(None, Vec::new()),
            self.nbd_table(),
            keys::metrics::print(None, self),
            self.log.print(None, Vec::new()),
        ]);
        // An empty table would change the digest that nodes compare. Only `[backup]` counts without keys.
        tables.extend(
            self.backup
                .iter()
                .map(|backup| backup.print(None, Vec::new())),
        );
        let optional = [
            self.notify.print(None, Vec::new()),
            self.disk.print(None, Vec::new()),
        ];
        tables.extend(
            optional
                .into_iter()
                .filter(|table| !table.entries.is_empty()),
        );
        for resource in &self.resources {
            self.push_resource(resource, &mut tables);
            let backup = resource.backup.iter();
            tables.extend(backup.map(|backup| backup.print(Some(&resource.name), Vec::new())));
        }
        tables
    }

    /// The whole configuration as one TOML file, which reads back as the same configuration.
    pub fn to_toml(&self, show_defaults: bool) -> String {
        toml_of(self.tables(), show_defaults)
    }

    /// The `[nbd]` table. It needs special handling, since the default of `tls-dir` depends on `listen`.
    fn nbd_table(&self) -> Table {
        let mut table = keys::nbd::print(None, self);
        for entry in &mut table.entries {
            if entry.key == keys::nbd::TLS_DIR.name {
                entry.is_default = self.nbd.tls_dir == tls_dir_default(&self.nbd.listen);
            }
        }
        table
    }

    /// The value of `[nbd] listen`: one address if both data nodes have the same, else one for each node.
    pub(super) fn nbd_listen_value(&self) -> Value {
        let [a, b] = self.nbd.listen;
        if a == b {
            return listen_text(a);
        }
        let each = [(NodeId::A, a), (NodeId::B, b)].into_iter();
        let each = each.filter_map(|(node, address)| {
            Some((self.node_name(node).to_owned(), address?.to_string()))
        });
        Value::PerNode(each.collect())
    }

    /// The value of `[metrics] listen`: one address for each node that has its own, else the common one.
    pub(super) fn metrics_listen_value(&self) -> Value {
        let each = self.nodes.iter().filter_map(|node| {
            let address = node.metrics?.listen.map(|socket| socket.to_string());
            Some((node.name.clone(), address.unwrap_or_default()))
        });
        let each: Vec<_> = each.collect();
        match each.is_empty() {
            true => listen_text(self.metrics.listen),
            false => Value::PerNode(each),
        }
    }

    /// Appends the table of a resource, then those within it.
    fn push_resource(&self, resource: &ResourceConfig, tables: &mut Vec<Table>) {
        let name = Some(resource.name.as_str());
        tables.push(resource.print(name, keys::resource::computed(self, resource)));
        tables.push(keys::congestion::print(name, &resource.ahead));
        for (place, volume) in resource.volumes.iter().enumerate() {
            let mut table = keys::volume::print(name, self, volume);
            // Keys about the whole replica, such as `meta`, count only in the first volume.
            let has_effect = |entry: &Entry| place == 0 || !REPLICA_WIDE_KEYS.contains(&entry.key);
            table.entries.retain(has_effect);
            tables.push(table);
        }
        let Some(guest) = &resource.guest else { return };
        let Some(service) = super::service_of(resource) else {
            return tables.push(guest.print(name, keys::guest::computed(guest)));
        };
        tables.push(keys::service::print(name, service, guest));
        for mount in &service.mounts {
            tables.push(keys::mount::print(name, mount));
        }
        for address in &service.addresses {
            tables.push(keys::floating_address::print(name, address));
        }
    }

    /// The value of `disk` or `meta`, as selected by `of`: one path if both data nodes have the same, else one for
    /// each.
    pub(super) fn path_value(
        &self,
        volume: &VolumeConfig,
        of: impl Fn(&ReplicaPaths) -> &Path,
    ) -> Value {
        let [a, b] = [NodeId::A, NodeId::B]
            .map(|node| of(volume.replica(node)).to_string_lossy().into_owned());
        if a == b {
            return Value::Text(a);
        }
        let name = |node| self.node_name(node).to_owned();
        Value::PerNode(vec![(name(NodeId::A), a), (name(NodeId::B), b)])
    }
}

/// Renders the tables as TOML. Keys with their default value appear only with `show_defaults`.
fn toml_of(tables: Vec<Table>, show_defaults: bool) -> String {
    let mut out = String::new();
    for table in tables {
        // A list must not be empty; the key is left out instead.
        let is_empty = |entry: &Entry| entry.value == Value::List(Vec::new());
        let shown = |entry: &&Entry| !entry.is_default || show_defaults && !is_empty(entry);
        let entries: Vec<&Entry> = table.entries.iter().filter(shown).collect();
        if entries.is_empty() && !table.is_named() {
            continue;
        }
        if !table.path.is_empty() {
            let path = table
                .path
                .iter()
                .map(|part| key_text(part))
                .collect::<Vec<_>>()
                .join(".");
            let header = if table.repeated {
                format!("[[{path}]]")
            } else {
                format!("[{path}]")
            };
            _ = writeln!(out, "\n{header}");
        }
        for entry in entries {
            _ = writeln!(out, "{} = {}", entry.key, toml_text(&entry.value));
        }
    }
    out
}

impl Table {
    /// Whether the table is printed even without keys. That holds for the tables of nodes and resources, and for those
    /// within a resource except `congestion`, since their mere presence has a meaning.
    pub fn is_named(&self) -> bool {
        self.path.len() > 1 && self.path.last().is_none_or(|name| name != CONGESTION)
    }
}

pub(super) fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

fn listen_text(listen: Option<SocketAddr>) -> Value {
    Value::Text(listen.map_or_else(String::new, |address| address.to_string()))
}

/// The value as TOML.
pub fn toml_text(value: &Value) -> String {
    match value {
        Value::Text(text) => quoted(text),
        Value::Number(number) => number.to_string(),
        Value::Truth(truth) => truth.to_string(),
        Value::List(items) => {
            let items = items.iter().map(|item| quoted(item));
            format!("[{}]", Vec::from_iter(items).join(", "))
        }
        Value::PerNode(each) => {
            let each = each
                .iter()
                .map(|(node, text)| format!("{} = {}", key_text(node), quoted(text)));
            format!("{{ {} }}", each.collect::<Vec<_>>().join(", "))
        }
    }
}

/// A key as TOML, in quotes only where it needs them.
pub fn key_text(key: &str) -> String {
    let bare = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if !key.is_empty() && key.bytes().all(bare) {
        key.to_owned()
    } else {
        quoted(key)
    }
}

/// A TOML basic string.
fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            c if c.is_control() => _ = write!(out, "\\u{:04X}", u32::from(c)),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}
