//! The first pass over the configuration: reads the TOML files into drafts. It checks each key by itself (its name,
//! type, unit and allowed words), but not how the keys fit together. The keys and their defaults are in [`keys`].
//!
//! A *draft* holds the values of a table together with their places (*spans*) in the files, so that the second pass
//! (`rules`) can point at them. Mistakes are collected in `Findings`, and reading continues.

use std::net::IpAddr;
use std::time::Duration;

use replicator::meta::activity_log::{SLOTS_MAX, SLOTS_MIN};
use replicator::meta::{Granularity, MetaOptions};
use replicator::types::{ByteLen, ReplicationProtocol, VolumeRow};
use toml::de::DeTable;
use twinblk_api::Code;

use super::address::NodeAddress;
use super::ahead::{self, DraftAhead};
use super::diagnostic::Findings;
use super::guest::read_guest;
use super::keys::{self, Key};
use super::keys::{
    BackupConfig, Config, DiskConfig, GuestConfig, LogConfig, NetConfig, NotifyConfig,
    QuorumConfig, ResourceConfig, ResyncConfig, VerifyConfig,
};
use super::quantity::{parse_duration, parse_size};
use super::reader::{PerNode, Section, bad_value, shown};
use super::service::read_service;
use super::source::{FileKind, Located, Span};
use super::subject::{CertificateSubject, NbdAllow};
use super::types::{NodeRole, TimingProfile, WatchdogMode};

/// Least `timeout`: with a shorter one, a peer that is busy for a moment would be given up. Without a timeout, a peer
/// that hangs would hold the guests for ever.
const NET_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The content of all files. Values that can differ by node (`PerNode`) are still unresolved text with spans, since the
/// nodes are not checked yet.
#[derive(Default)]
pub(super) struct Draft<'a> {
    /// `None` without a valid `[cluster]`.
    pub(super) config: Option<Config>,
    pub(super) nodes: Vec<DraftNode>,
    pub(super) pinged: Vec<Located<IpAddr>>,
    pub(super) net: NetConfig,
    pub(super) protocol_span: Option<Span>,
    pub(super) tls_span: Option<Span>,
    pub(super) backup: Option<Located<BackupConfig>>,
    pub(super) nbd: DraftNbd<'a>,
    pub(super) metrics: Option<Located<PerNode<'a>>>,
    pub(super) resources: Vec<DraftResource<'a>>,
}

pub(super) struct DraftNode {
    pub(super) name: Located<String>,
    pub(super) role: NodeRole,
    pub(super) addresses: Vec<Located<NodeAddress>>,
    pub(super) libvirt: String,
    pub(super) guest_memory_bytes: Option<u64>,
}

#[derive(Default)]
pub(super) struct DraftNbd<'a> {
    pub(super) max_connections: u32,
    pub(super) listen: Option<Located<PerNode<'a>>>,
    pub(super) tls_dir: Option<Located<&'a str>>,
    pub(super) socket_dir: Option<Located<&'a str>>,
}

pub(super) struct DraftResource<'a> {
    /// The keys that are final after this pass. The second pass fills in the rest from the other fields.
    pub(super) config: ResourceConfig,
    pub(super) name: Located<String>,
    pub(super) prefer: Option<Located<&'a str>>,
    pub(super) protocol: Option<Located<ReplicationProtocol>>,
    pub(super) ahead: DraftAhead,
    pub(super) layout: Option<Located<VolumeRow>>,
    pub(super) backup: Option<Located<BackupConfig>>,
    pub(super) volumes: Vec<DraftVolume<'a>>,
}

pub(super) struct DraftVolume<'a> {
    pub(super) id: Located<u32>,
    pub(super) size: Option<Located<u64>>,
    pub(super) disk_timeout: Option<Duration>,
    pub(super) options: MetaOptions,
    pub(super) disk: Option<Located<PerNode<'a>>>,
    pub(super) meta: Option<Located<PerNode<'a>>>,
    /// Keys of [`REPLICA_WIDE_KEYS`] that are written for this volume.
    pub(super) replica_wide_keys: Vec<(&'static str, Span)>,
}

/// Reads one file into the draft.
pub(super) fn read_file<'a>(
    kind: FileKind,
    file: usize,
    table: &'a DeTable<'a>,
    draft: &mut Draft<'a>,
    found: &mut Findings,
) {
    let mut root = Section::root(file, table);
    for (name, section) in root.named_sections(
        "resource",
        &["volume", "guest", "service", "congestion", "backup"],
        found,
    ) {
        let resource = read_resource(name, section, found);
        draft.resources.push(resource);
    }
    match kind {
        FileKind::Cluster => {
            read_cluster(&mut root, draft, found);
            root.finish(found);
        }
        FileKind::Resources => refuse_cluster_keys(root, found),
    }
}

/// Reports cluster-wide tables in a file of `resources.d`.
fn refuse_cluster_keys(mut root: Section<'_>, found: &mut Findings) {
    let tables = keys::TABLES.iter().map(|table| table.path);
    let of_cluster = tables.filter(|path| !path.is_empty() && !path.starts_with("resource"));
    for key in [keys::top::CONFIG_VERSION.name]
        .into_iter()
        .chain(of_cluster)
    {
        root.accept(key);
        if let Some(span) = root.key_span(key) {
            let message = format!("`{key}` in a file of resources.d");
            found.at(Code::UnknownKey, span, message, "belongs in twinblk.toml");
        }
    }
    root.finish(found);
}

/// Reads all cluster-wide tables of `twinblk.toml` into the draft.
fn read_cluster<'a>(root: &mut Section<'a>, draft: &mut Draft<'a>, found: &mut Findings) {
    read_version(root, found);
    root.require("cluster", "a table: [cluster] with name = \"lab\"", found);
    let cluster = read_cluster_table(root, found);
    for (name, section) in root.named_sections("node", &["address"], found) {
        draft.nodes.push(read_node(name, section, found));
    }
    let quorum;
    (quorum, draft.pinged) = read_table(root, "quorum", found, read_quorum);
    draft.net = read_table(root, "net", found, |section, found| {
        draft.protocol_span = section.value_span("protocol");
        draft.tls_span = section.value_span("tls");
        NetConfig::read(section, found)
    });
    let resync = read_table(root, "resync", found, ResyncConfig::read);
    let verify = read_table(root, "verify", found, VerifyConfig::read);
    draft.nbd = read_table(root, "nbd", found, read_nbd);
    draft.metrics = read_table(root, "metrics", found, |section, found| {
        keys::metrics::LISTEN.by_node("IP:PORT", section, found)
    });
    let log = read_table(root, "log", found, LogConfig::read);
    let notify = read_table(root, "notify", found, NotifyConfig::read);
    let disk = read_table(root, "disk", found, DiskConfig::read);
    draft.backup = read_backup(root, found);
    draft.config = cluster.map(|cluster| Config {
        quorum,
        resync,
        verify,
        log,
        notify,
        disk,
        ..cluster
    });
}

/// Reads a table at the top of `twinblk.toml`, which may be absent.
fn read_table<'a, T>(
    root: &mut Section<'a>,
    name: &'static str,
    found: &mut Findings,
    read: impl FnOnce(&mut Section<'a>, &mut Findings) -> T,
) -> T {
    let mut section = root.section_or_empty(name, found);
    let value = read(&mut section, found);
    section.finish(found);
    value
}

/// Reads `[cluster]`.
fn read_cluster_table(root: &mut Section<'_>, found: &mut Findings) -> Option<Config> {
    let mut section = root.section("cluster", found)?;
    let name = keys::cluster::NAME.located(&mut section, found);
    if let Some(name) = &name {
        check_name(found, "cluster", &name.value, name.span);
    }
    let config = Config::read(&mut section, found);
    section.finish(found);
    Some(Config {
        cluster: name?.value,
        ..config
    })
}

/// Reads `backup` within the table of a resource, or at the top of `twinblk.toml`.
fn read_backup(parent: &mut Section<'_>, found: &mut Findings) -> Option<Located<BackupConfig>> {
    let mut section = parent.section("backup", found)?;
    let value = BackupConfig::read(&mut section, found);
    section.finish(found);
    Some(Located {
        value,
        span: parent.key_span("backup")?,
    })
}

fn read_version(root: &mut Section<'_>, found: &mut Findings) {
    if let Some(version) = keys::top::CONFIG_VERSION.located(root, found)
        && version.value != 1
    {
        let message = format!("config-version {} is not known here", version.value);
        let label = "this program reads version 1";
        found.at(Code::ConfigVersion, version.span, message, label);
    }
}

/// Reports an invalid name.
pub(super) fn check_name(found: &mut Findings, what: &str, name: &str, span: Span) {
    if let Some(fault) = super::units::name_fault(name) {
        let message = format!("\"{}\" cannot be the name of a {what}", shown(name));
        found.at(Code::BadValue, span, message, fault);
    }
}

fn read_node(name: Located<String>, mut section: Section<'_>, found: &mut Findings) -> DraftNode {
    check_name(found, "node", &name.value, name.span);
    let role = keys::node::ROLE.read(&mut section, found);
    let written = keys::node::ADDRESS.items(&mut section, found);
    let addresses = written.iter().filter_map(|text| read_address(text, found));
    let node = DraftNode {
        name,
        role,
        addresses: addresses.collect(),
        libvirt: keys::node::LIBVIRT.read(&mut section, found),
        guest_memory_bytes: keys::node::GUEST_MEMORY.written(&mut section, found),
    };
    section.finish(found);
    node
}

/// Parses `guest-memory`. It refuses 0, which users may take for "no limit", but which would keep every guest from
/// starting after a failover.
pub(super) fn parse_guest_memory(text: &str) -> Result<u64, String> {
    match parse_size(text)? {
        0 => Err("no guest would start here; for no limit leave the key out".to_owned()),
        bytes => Ok(bytes),
    }
}

fn read_address(text: &Located<&str>, found: &mut Findings) -> Option<Located<NodeAddress>> {
    let span = text.span;
    let address = NodeAddress::parse(text.value);
    let address = address.map_err(|hint| bad_value(found, "address", text.value, span, hint));
    address.ok().map(|value| Located { value, span })
}

fn read_quorum(
    section: &mut Section<'_>,
    found: &mut Findings,
) -> (QuorumConfig, Vec<Located<IpAddr>>) {
    let pinged = read_pinged(section, found);
    let mut quorum = QuorumConfig::read(section, found);
    quorum.ping = pinged.iter().map(|address| address.value).collect();
    if let Some(span) = section.value_span("watchdog")
        && quorum.timing == TimingProfile::Fast
    {
        found.given(&["watchdog"], |found| {
            check_watchdog(quorum.watchdog, span, found)
        });
    }
    (quorum, pinged)
}

/// Reports a watchdog under `timing = "fast"`. A watchdog counts whole seconds, and must reset the host before its
/// guests are started elsewhere (`src/policy/guests/watchdog.rs`).
fn check_watchdog(watchdog: WatchdogMode, span: Span, found: &mut Findings) {
    let message = "no watchdog can reset a host within the 0.6 s that timing = \"fast\" allows";
    let (id, label) = match watchdog {
        WatchdogMode::Off => return,
        WatchdogMode::Auto => (
            Code::NoWatchdog,
            "no watchdog is used: write \"off\", or another timing",
        ),
        WatchdogMode::Required => (
            Code::BadValue,
            "write timing = \"default\", or \"off\" here",
        ),
    };
    found.at(id, span, message, label);
}

/// Most addresses of `ping`: each is a packet a second.
pub(super) const PINGED_MAX: usize = 16;

/// Reads the addresses of `ping`. Host names are refused, since DNS may fail together with the network under test.
fn read_pinged(section: &mut Section<'_>, found: &mut Findings) -> Vec<Located<IpAddr>> {
    let mut pinged: Vec<Located<IpAddr>> = Vec::new();
    for text in keys::quorum::PING.items(section, found) {
        let fault = match text.value.parse::<IpAddr>() {
            Err(_) => "write IP addresses, such as the gateway's: [\"192.168.1.1\"]",
            Ok(address) if address.is_unspecified() || address.is_multicast() => {
                "write the address of one host, such as the gateway's"
            }
            Ok(address) if is_link_local_or_mapped(address) => {
                "write an address that means the same on both nodes"
            }
            Ok(address) if pinged.iter().any(|known| known.value == address) => "it is named twice",
            Ok(_) if pinged.len() >= PINGED_MAX => "at most 16 addresses are allowed",
            Ok(value) => {
                let span = text.span;
                pinged.push(Located { value, span });
                continue;
            }
        };
        super::reader::bad_value(found, "ping", text.value, text.span, fault);
    }
    pinged
}

/// Whether an address is link-local (`fe80::…`), and so needs an interface, or is an IPv4-mapped one (`::ffff:…`).
fn is_link_local_or_mapped(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(_) => false,
        IpAddr::V6(address) => {
            address.is_unicast_link_local() || address.to_ipv4_mapped().is_some()
        }
    }
}

pub(super) fn parse_net_timeout(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        short if short < NET_TIMEOUT_MIN => Err(at_least(NET_TIMEOUT_MIN)),
        time => Ok(time),
    }
}

fn at_least(min: Duration) -> String {
    format!("write at least \"{}ms\"", min.as_millis())
}

fn read_nbd<'a>(section: &mut Section<'a>, found: &mut Findings) -> DraftNbd<'a> {
    DraftNbd {
        max_connections: keys::nbd::MAX_CONNECTIONS.read(section, found),
        listen: keys::nbd::LISTEN.by_node("IP:PORT", section, found),
        tls_dir: section.string(keys::nbd::TLS_DIR.name, found),
        socket_dir: section.string(keys::nbd::SOCKET_DIR.name, found),
    }
}

fn read_resource<'a>(
    name: Located<String>,
    mut section: Section<'a>,
    found: &mut Findings,
) -> DraftResource<'a> {
    check_name(found, "resource", &name.value, name.span);
    let resource = DraftResource {
        prefer: section.string(keys::resource::PREFER.name, found),
        protocol: keys::resource::PROTOCOL.located(&mut section, found),
        layout: keys::resource::LAYOUT.located(&mut section, found),
        ahead: ahead::read(&mut section, found),
        volumes: read_volumes(&name.value, &mut section, found),
        config: ResourceConfig {
            nbd_allow: read_nbd_allow(&mut section, found),
            guest: read_workload(&name.value, &mut section, found),
            ..ResourceConfig::read(&mut section, found)
        },
        backup: read_backup(&mut section, found),
        name,
    };
    section.finish(found);
    resource
}

fn read_volumes<'a>(
    resource: &str,
    section: &mut Section<'a>,
    found: &mut Findings,
) -> Vec<DraftVolume<'a>> {
    let name = super::canonical::key_text(resource);
    let example = format!("a table: [[resource.{name}.volume]] with id, disk and meta");
    section.require("volume", &example, found);
    let volumes = section.repeated_sections("volume", found).into_iter();
    Vec::from_iter(volumes.filter_map(|volume| read_volume(volume, found)))
}

/// Reads the resource's `guest` or `service` table; it may have only one of them.
fn read_workload(
    resource: &str,
    section: &mut Section<'_>,
    found: &mut Findings,
) -> Option<GuestConfig> {
    let guest = section.section("guest", found);
    let guest = guest.and_then(|table| read_guest(table, found));
    let service = section.section("service", found);
    let service = service.map(|table| read_service(resource, table, found));
    if let (Some(_), Some(at)) = (section.key_span("guest"), section.key_span("service")) {
        let message = format!("{} has both a guest and a service", section.what());
        found.at(
            Code::BadValue,
            at,
            message,
            "give each a resource of its own",
        );
    }
    guest.or(service)
}

/// Reads `nbd-allow` and `nbd-allow-read`. These list the certificate subjects of NBD clients that may write, or only
/// read. `None` if neither is written, which puts no limit on subjects. If only one is written, the other list is
/// empty.
fn read_nbd_allow(section: &mut Section<'_>, found: &mut Findings) -> Option<NbdAllow> {
    let write = read_subjects(&keys::resource::NBD_ALLOW, &[], section, found);
    let writers = write.as_deref().unwrap_or_default();
    let read = read_subjects(&keys::resource::NBD_ALLOW_READ, writers, section, found);
    if write.is_none() && read.is_none() {
        return None;
    }
    Some(NbdAllow {
        write: write.unwrap_or_default(),
        read: read.unwrap_or_default(),
    })
}

/// Reads the list `key`. A subject that is invalid, or one of the `writers`, is reported and left out, so that it lets
/// no client in.
fn read_subjects(
    key: &Key<Vec<String>>,
    writers: &[CertificateSubject],
    section: &mut Section<'_>,
    found: &mut Findings,
) -> Option<Vec<CertificateSubject>> {
    let written = section.strings(key.name, found)?;
    let subjects = written.into_iter().filter_map(|text| {
        let hint = match CertificateSubject::parse(text.value) {
            Ok(subject) if !writers.contains(&subject) => return Some(subject),
            Ok(_) => "nbd-allow lets this client write: remove it from one of the lists".to_owned(),
            Err(hint) => hint,
        };
        bad_value(found, key.name, text.value, text.span, hint);
        None
    });
    Some(subjects.collect())
}

/// Least `disk-timeout`: with a shorter one, a healthy disk that is busy for a moment would count as failed.
const DISK_TIMEOUT_MIN: Duration = Duration::from_millis(100);

pub(super) fn parse_disk_timeout(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        short if short < DISK_TIMEOUT_MIN && !short.is_zero() => {
            Err(at_least(DISK_TIMEOUT_MIN) + ", or \"0s\" for no limit")
        }
        time => Ok(time),
    }
}

/// Keys of a volume that apply to all volumes of its resource, since these share one metadata area: only those of
/// volume 0 have an effect.
pub(super) const REPLICA_WIDE_KEYS: [&str; 5] = [
    "disk-timeout",
    "al-extents",
    "bitmap-granularity",
    "integrity",
    "meta",
];

fn read_volume<'a>(mut section: Section<'a>, found: &mut Findings) -> Option<DraftVolume<'a>> {
    let id = keys::volume::ID.located(&mut section, found);
    let size = keys::volume::SIZE.located(&mut section, found);
    let disk_timeout = keys::volume::DISK_TIMEOUT.read(&mut section, found);
    let options = read_meta_options(&mut section, found);
    let disk = keys::volume::DISK.by_node("path", &mut section, found);
    let meta = keys::volume::META.by_node("path", &mut section, found);
    // Only volume 0 needs `meta`: its metadata area serves all volumes of the resource.
    if id.as_ref().is_none_or(|id| id.value == 0) {
        section.require("meta", "meta = \"/dev/VG/LV.md\"", found);
    }
    let replica_wide_keys = REPLICA_WIDE_KEYS
        .iter()
        .filter_map(|key| Some((*key, section.key_span(key)?)))
        .collect();
    section.finish(found);
    Some(DraftVolume {
        id: id?,
        size,
        // 0 stands for never, as in DRBD.
        disk_timeout: Some(disk_timeout).filter(|timeout| !timeout.is_zero()),
        options,
        disk,
        meta,
        replica_wide_keys,
    })
}

/// Reads the keys that shape the metadata: activity log size, bitmap granularity and integrity.
fn read_meta_options(section: &mut Section<'_>, found: &mut Findings) -> MetaOptions {
    let slots = keys::volume::AL_EXTENTS.located(section, found);
    if let Some(few) = slots
        .as_ref()
        .filter(|slots| (1..u32::from(SLOTS_MIN)).contains(&slots.value))
    {
        let hint = format!("write at least {SLOTS_MIN}, or 0 for no activity log");
        bad_value(found, "al-extents", &few.value.to_string(), few.span, hint);
    }
    if let Some(none) = slots.as_ref().filter(|slots| slots.value == 0) {
        let message = "no activity log: after each crash of a host the whole resource is compared";
        let label = "until that has ended there is only one good copy";
        found.at(Code::NoActivityLog, none.span, message, label);
    }
    let slots = keys::volume::AL_EXTENTS.or_default(slots.map(|slots| slots.value));
    MetaOptions {
        al_slots: u16::try_from(slots).unwrap_or(SLOTS_MAX),
        granularity: keys::volume::BITMAP_GRANULARITY.read(section, found),
        integrity: keys::volume::INTEGRITY.read(section, found),
    }
}

pub(super) fn parse_granularity(text: &str) -> Result<Granularity, String> {
    let hint = || "write a power of two from \"4KiB\" to \"1MiB\"".to_owned();
    // Every value here is small, so a bare number can only be bytes.
    let bytes = text.parse().or_else(|_| parse_size(text))?;
    Granularity::of(ByteLen(bytes)).ok_or_else(hint)
}

#[cfg(test)]
mod tests {
    use crate::config::{FileKind, SourceFile, parse};

    #[test]
    fn a_table_of_the_cluster_among_the_resources_is_sent_to_its_file() {
        for table in ["net", "notify", "disk", "backup"] {
            let file = SourceFile {
                kind: FileKind::Resources,
                path: "resources.d/web.toml".to_owned(),
                text: format!("[{table}]\n"),
            };
            let errors = parse(&[file]).unwrap_err();
            let mut labels = errors.iter().map(|error| error.label.as_str());
            assert!(
                labels.any(|label| label == "belongs in twinblk.toml"),
                "{table}"
            );
        }
    }
}
