//! Writes a configuration in its canonical form, which is the same for all ways of writing the same.
//!
//! ```text
//! Config → Vec<Table> → TOML here, JSON in twinadm
//! ```

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use replicator::meta::Granularity;
use replicator::meta::activity_log::SLOTS_ELASTIC;
use replicator::types::{Failback, Failover, NodeId};

use super::ahead::{congestion_entries, flush_entry};
use super::failback::failback_text;
use super::guest::ON_DEMOTE;
use super::meta_place::INTERNAL;
use super::nbd::tls_dir_default;
use super::schedule::schedule_text;
use super::shape::{
    DISK_TIMEOUT_DEFAULT, FAILOVERS, HOLD_DOWN_DEFAULT, LIBVIRT, RESYNC_SNAPSHOTS, default_log,
    default_metrics, default_nbd, default_net, default_resync,
};
use super::types::{
    Config, GuestConfig, LogTarget, NodeRole, OnNoQuorum, QuorumConfig, Rate, ReplicaPaths,
    ResourceConfig, ResyncSnapshot, VerifyConfig, VolumeConfig, WatchdogMode,
};
use super::units::{demote_steps_text, duration_text, size_text};

/// A table that has no meaning without keys, so it is left out then.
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
    #[must_use]
    pub fn tables(&self) -> Vec<Table> {
        let mut tables = vec![
            table(&[], vec![required("config-version", Value::Number(1))]),
            table(&["cluster"], vec![required("name", text(&self.cluster))]),
        ];
        tables.extend(self.nodes.iter().map(|node| {
            let role = match node.role {
                NodeRole::Data => "data",
                NodeRole::Arbitrator => "arbitrator",
            };
            let addresses = node
                .written_addresses
                .iter()
                .map(ToString::to_string)
                .collect();
            let role = optional("role", text(role), &text("data"));
            let mut entries = vec![role, required("address", Value::List(addresses))];
            if node.role == NodeRole::Data {
                entries.push(optional("libvirt", text(&node.libvirt), &text(LIBVIRT)));
                if let Some(bytes) = node.guest_memory_bytes {
                    entries.push(required("guest-memory", text(&size_text(bytes))));
                }
            }
            table(&["node", &node.name], entries)
        }));
        tables.extend([self.quorum_table(), self.net_table(), self.resync_table()]);
        tables.extend([
            self.verify_table(),
            self.nbd_table(),
            self.metrics_table(),
            self.log_table(),
        ]);
        for resource in &self.resources {
            self.push_resource(resource, &mut tables);
        }
        tables
    }

    /// The whole configuration as one TOML file, which reads back as the same configuration.
    #[must_use]
    pub fn to_toml(&self, show_defaults: bool) -> String {
        toml_of(self.tables(), show_defaults)
    }

    fn quorum_table(&self) -> Table {
        let words = |quorum: &QuorumConfig| {
            let timing = quorum.timing.word();
            let answer = match quorum.on_no_quorum {
                OnNoQuorum::SuspendIo => "suspend-io",
                OnNoQuorum::IoError => "io-error",
            };
            let watchdog = match quorum.watchdog {
                WatchdogMode::Auto => "auto",
                WatchdogMode::Off => "off",
                WatchdogMode::Required => "required",
            };
            [timing, answer, watchdog].map(text)
        };
        let keys = ["timing", "on-no-quorum", "watchdog"];
        let mut table = pairs(
            "quorum",
            keys,
            words(&self.quorum),
            words(&QuorumConfig::default()),
        );
        if !self.quorum.ping.is_empty() {
            let addresses = self.quorum.ping.iter().map(ToString::to_string);
            let addresses = Value::List(addresses.collect());
            table.entries.push(required("ping", addresses));
        }
        table
    }

    fn net_table(&self) -> Table {
        let values = |net: &super::NetConfig| {
            let timeout = duration_text(net.timeout);
            [
                text(net.protocol.word()),
                text(net.tls.word()),
                Value::Truth(net.insecure),
                text(&timeout),
            ]
        };
        let keys = ["protocol", "tls", "insecure", "timeout"];
        pairs("net", keys, values(&self.net), values(&default_net()))
    }

    fn resync_table(&self) -> Table {
        let values = |resync: &super::ResyncConfig| {
            let rate = match resync.max_rate {
                Rate::Auto => "auto".to_owned(),
                Rate::Unlimited => "unlimited".to_owned(),
                Rate::BytesPerSecond(rate) => format!("{}/s", size_text(rate)),
            };
            [
                text(&rate),
                text(&duration_text(resync.guest_latency_target)),
                Value::Number(resync.parallel.into()),
                Value::Truth(resync.checksum_first),
            ]
        };
        let keys = [
            "max-rate",
            "guest-latency-target",
            "parallel",
            "checksum-first",
        ];
        pairs(
            "resync",
            keys,
            values(&self.resync),
            values(&default_resync()),
        )
    }

    fn verify_table(&self) -> Table {
        let values = |verify: &VerifyConfig| {
            let repair = if verify.repair_from_primary {
                "from-primary"
            } else {
                "report"
            };
            [text(&schedule_text(verify.schedule)), text(repair)]
        };
        let default = values(&VerifyConfig::default());
        pairs(
            "verify",
            ["schedule", "repair"],
            values(&self.verify),
            default,
        )
    }

    fn nbd_table(&self) -> Table {
        let values = |nbd: &super::NbdConfig| {
            let dir = nbd
                .tls_dir
                .as_deref()
                .map_or("".into(), Path::to_string_lossy);
            [
                Value::Number(nbd.max_connections.into()),
                self.listen_value(nbd.listen),
                text(&dir),
                text(nbd.socket_dir.as_deref().unwrap_or("")),
            ]
        };
        let keys = ["max-connections", "listen", "tls-dir", "socket-dir"];
        let default = super::NbdConfig {
            tls_dir: tls_dir_default(&self.nbd.listen),
            ..default_nbd()
        };
        pairs("nbd", keys, values(&self.nbd), values(&default))
    }

    fn listen_value(&self, [a, b]: [Option<SocketAddr>; 2]) -> Value {
        if a == b {
            return listen_text(a);
        }
        let each = [(NodeId::A, a), (NodeId::B, b)].into_iter();
        let each = each.filter_map(|(node, address)| {
            Some((self.node_name(node).to_owned(), address?.to_string()))
        });
        Value::PerNode(each.collect())
    }

    fn metrics_table(&self) -> Table {
        let value = |listen| [listen_text(listen)];
        let default = value(default_metrics().listen);
        let each = self.nodes.iter().filter_map(|node| {
            let address = node.metrics?.listen.map(|it| it.to_string());
            Some((node.name.clone(), address.unwrap_or_default()))
        });
        let each: Vec<_> = each.collect();
        let written = match each.is_empty() {
            true => value(self.metrics.listen),
            false => [Value::PerNode(each)],
        };
        pairs("metrics", ["listen"], written, default)
    }

    fn log_table(&self) -> Table {
        let values = |log: &super::LogConfig| {
            let target = match log.target {
                LogTarget::Auto => "auto",
                LogTarget::Journald => "journald",
                LogTarget::Stderr => "stderr",
            };
            [text(&log.level), text(target)]
        };
        pairs(
            "log",
            ["level", "target"],
            values(&self.log),
            values(&default_log()),
        )
    }

    /// Appends the table of a resource, then those within it.
    fn push_resource(&self, resource: &ResourceConfig, tables: &mut Vec<Table>) {
        let within = |name: &'static str| ["resource", resource.name.as_str(), name];
        tables.push(table(
            &["resource", &resource.name],
            self.resource_entries(resource),
        ));
        let congestion = congestion_entries(&resource.ahead);
        tables.push(table(&within(CONGESTION), congestion));
        for volume in &resource.volumes {
            let is_first = resource.volumes.first() == Some(volume);
            tables.push(Table {
                repeated: true,
                ..table(&within("volume"), self.volume_entries(volume, is_first))
            });
        }
        if let Some(guest) = &resource.guest {
            match &guest.service {
                Some(service) => tables.extend(service.0.tables(&resource.name, guest)),
                None => tables.push(table(&within("guest"), guest_entries(guest))),
            }
        }
    }

    /// Keys of the resource itself.
    fn resource_entries(&self, resource: &ResourceConfig) -> Vec<Entry> {
        let mut entries = Vec::new();
        if let Some(prefer) = resource.prefer {
            entries.push(required("prefer", text(self.node_name(prefer))));
        }
        entries.push(optional(
            "failback",
            text(&failback_text(resource.failback)),
            &text(&failback_text(Failback::default())),
        ));
        let hold_down = |time: Duration| text(&duration_text(time));
        entries.push(optional(
            "hold-down",
            hold_down(resource.hold_down),
            &hold_down(HOLD_DOWN_DEFAULT),
        ));
        entries.push(optional(
            "priority",
            Value::Number(resource.priority.into()),
            &Value::Number(10),
        ));
        if let Some(protocol) = resource.protocol {
            entries.push(required("protocol", text(protocol.word())));
        }
        if let Some(layout) = &resource.layout {
            entries.push(required("layout", text(&super::layout_text(layout))));
        }
        entries.push(flush_entry(&resource.ahead));
        let failover = |failover: Failover| {
            let known = FAILOVERS.iter().find(|(_, value)| *value == failover);
            text(known.map_or("auto", |(word, _)| word))
        };
        entries.push(optional(
            "failover",
            failover(resource.failover),
            &failover(Failover::Auto),
        ));
        for (key, value) in [
            ("forward", resource.forward),
            ("read-only-export", resource.read_only_export),
            ("shareable", resource.shareable),
            ("vhost-user", resource.vhost_user),
        ] {
            entries.push(optional(key, Value::Truth(value), &Value::Truth(false)));
        }
        let snapshot = |kept: ResyncSnapshot| {
            let known = RESYNC_SNAPSHOTS.iter().find(|(_, value)| *value == kept);
            text(known.map_or("none", |(word, _)| word))
        };
        entries.push(optional(
            "resync-snapshot",
            snapshot(resource.resync_snapshot),
            &snapshot(ResyncSnapshot::None),
        ));
        if let Some(allow) = &resource.nbd_allow {
            let lists = [("nbd-allow", &allow.write), ("nbd-allow-read", &allow.read)];
            for (key, subjects) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
                let subjects = subjects.iter().map(ToString::to_string).collect();
                entries.push(required(key, Value::List(subjects)));
            }
        }
        entries
    }

    /// Keys that count for all volumes of a resource are written only for the first one.
    fn volume_entries(&self, volume: &VolumeConfig, is_first: bool) -> Vec<Entry> {
        let mut entries = vec![required("id", Value::Number(volume.id.0.into()))];
        if let Some(size) = volume.size {
            entries.push(required("size", text(&size_text(size.0))));
        }
        let disk = self.path_value(volume, |paths| &paths.disk);
        if !is_first {
            entries.push(required("disk", disk));
            return entries;
        }
        let patience =
            |timeout: Option<Duration>| text(&duration_text(timeout.unwrap_or_default()));
        entries.push(optional(
            "disk-timeout",
            patience(volume.disk_timeout),
            &patience(Some(DISK_TIMEOUT_DEFAULT)),
        ));
        let slots = |slots: u16| Value::Number(slots.into());
        entries.push(optional(
            "al-extents",
            slots(volume.options.al_slots),
            &slots(SLOTS_ELASTIC),
        ));
        let bit = |granularity: Granularity| text(&size_text(granularity.bytes().0));
        entries.push(optional(
            "bitmap-granularity",
            bit(volume.options.granularity),
            &bit(Granularity::BLOCK),
        ));
        let integrity = |is_on: bool| text(if is_on { "crc32c" } else { "off" });
        entries.push(optional(
            "integrity",
            integrity(volume.options.integrity),
            &integrity(false),
        ));
        entries.push(required("disk", disk));
        let meta = self.path_value(volume, |paths| {
            paths.meta.as_deref().unwrap_or(INTERNAL.as_ref())
        });
        entries.push(required("meta", meta));
        entries
    }

    fn path_value(&self, volume: &VolumeConfig, of: impl Fn(&ReplicaPaths) -> &Path) -> Value {
        let [a, b] = [NodeId::A, NodeId::B]
            .map(|node| of(volume.replica(node)).to_string_lossy().into_owned());
        if a == b {
            return Value::Text(a);
        }
        let name = |node| self.node_name(node).to_owned();
        Value::PerNode(vec![(name(NodeId::A), a), (name(NodeId::B), b)])
    }
}

pub(super) fn toml_of(tables: Vec<Table>, show_defaults: bool) -> String {
    let mut out = String::new();
    for table in tables {
        let shown = |entry: &&Entry| show_defaults || !entry.is_default;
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
    /// Whether the table has a meaning even without keys.
    #[must_use]
    pub fn is_named(&self) -> bool {
        self.path.len() > 1 && self.path.last().is_none_or(|name| name != CONGESTION)
    }
}

fn guest_entries(guest: &GuestConfig) -> Vec<Entry> {
    let mut entries = vec![required("domain", text(&guest.domain))];
    if let Some(target) = &guest.target {
        entries.push(required("target", text(target)));
    }
    if let Some(qemu) = &guest.qemu {
        for (key, path) in [("qemu", &qemu.program), ("qmp", &qemu.monitor)] {
            entries.push(required(key, text(&path.display().to_string())));
        }
    }
    let start = if guest.start_on_failover {
        "start"
    } else {
        "leave"
    };
    entries.push(optional("on-failover", text(start), &text("start")));
    entries.push(optional(
        "on-demote",
        text(&demote_steps_text(&guest.on_demote)),
        &text(&demote_steps_text(&ON_DEMOTE)),
    ));
    if let Some(migration) = &guest.migration {
        entries.push(required("migrate-to", text(&migration.to)));
        let options = text(&migration.options.join(" "));
        entries.push(optional("migrate-options", options, &text("")));
    }
    for (key, names) in [("after", &guest.after), ("apart-from", &guest.apart_from)] {
        if !names.is_empty() {
            entries.push(required(key, Value::List(names.clone())));
        }
    }
    let replicates = Value::Truth(guest.replicate_state);
    entries.push(optional(
        "replicate-state",
        replicates,
        &Value::Truth(false),
    ));
    entries
}

fn table(path: &[&str], entries: Vec<Entry>) -> Table {
    Table {
        path: path.iter().map(|part| (*part).to_owned()).collect(),
        repeated: false,
        entries,
    }
}

fn pairs<const N: usize>(
    name: &str,
    keys: [&'static str; N],
    values: [Value; N],
    defaults: [Value; N],
) -> Table {
    let entries = keys.into_iter().zip(values).zip(&defaults);
    table(
        &[name],
        entries
            .map(|((key, value), default)| optional(key, value, default))
            .collect(),
    )
}

pub(super) fn required(key: &'static str, value: Value) -> Entry {
    Entry {
        key,
        value,
        is_default: false,
    }
}

pub(super) fn optional(key: &'static str, value: Value, default: &Value) -> Entry {
    Entry {
        is_default: value == *default,
        key,
        value,
    }
}

pub(super) fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

fn listen_text(listen: Option<SocketAddr>) -> Value {
    Value::Text(listen.map_or_else(String::new, |address| address.to_string()))
}

/// The value as TOML.
#[must_use]
pub fn toml_text(value: &Value) -> String {
    match value {
        Value::Text(text) => quoted(text),
        Value::Number(number) => number.to_string(),
        Value::Truth(truth) => truth.to_string(),
        Value::List(items) => {
            format!(
                "[{}]",
                items
                    .iter()
                    .map(|item| quoted(item))
                    .collect::<Vec<_>>()
                    .join(", ")
            )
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
#[must_use]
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
