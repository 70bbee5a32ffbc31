//! First pass: files into drafts. Checks keys, types, units and words; knows nothing of how the
//! parts must fit together. Every default is here.

use std::net::IpAddr;
use std::time::Duration;

use replicator::admin::ErrorId;
use replicator::meta::activity_log::{SLOTS_ELASTIC, SLOTS_MAX, SLOTS_MIN};
use replicator::meta::{Granularity, MetaOptions};
use replicator::types::{ByteLen, Failback, Failover, ReplicationProtocol, VolumeRow};
use toml::de::DeTable;

use super::address::NodeAddress;
use super::ahead::{self, DraftAhead};
use super::configuration::DraftExtensions;
use super::diagnostic::Findings;
use super::failback::parse_failback;
use super::guest::read_guest;
use super::log_level::parse_log_level;
use super::nbd::tls_dir_default;
use super::quantity::{parse_rate, parse_size};
use super::reader::{PerNode, Section, bad_value, shown};
use super::schedule::{self, parse_schedule};
use super::source::{FileKind, Located, Span};
use super::subject::{CertificateSubject, NbdAllow};
use super::types::{
    GuestConfig, LogConfig, LogTarget, MetricsConfig, NbdConfig, NetConfig, NodeRole, OnNoQuorum,
    QuorumConfig, ResyncConfig, ResyncSnapshot, TimingProfile, Tls, VerifyConfig, WatchdogMode,
};

/// A peer that says nothing for this long is given up.
const NET_TIMEOUT: Duration = Duration::from_secs(3);
/// Least `timeout`: with a shorter one, a peer that is busy for a moment would be given up. Without any, a peer that
/// hangs would hold the guests for ever.
const NET_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// Guests' p99 write latency above which a resync backs off.
const GUEST_LATENCY_TARGET: Duration = Duration::from_millis(10);
/// NBD connections per resource: far more than any client opens, few enough to bound memory.
const NBD_CONNECTIONS: u32 = 1024;
/// Where the metrics page listens when nothing is written.
const METRICS_LISTEN: &str = "127.0.0.1:9943";

/// Everything the files say, part by part.
#[derive(Default)]
pub(super) struct Draft<'a> {
    pub(super) cluster: Option<String>,
    pub(super) nodes: Vec<DraftNode>,
    pub(super) quorum: QuorumConfig,
    /// `[quorum] ping`, with the places in the file.
    pub(super) pinged: Vec<Located<IpAddr>>,
    pub(super) net: Option<DraftNet>,
    pub(super) resync: Option<ResyncConfig>,
    pub(super) verify: VerifyConfig,
    pub(super) nbd: DraftNbd<'a>,
    pub(super) metrics: Option<Located<PerNode<'a>>>,
    pub(super) log: Option<LogConfig>,
    pub(super) resources: Vec<DraftResource<'a>>,
    pub(super) extensions: DraftExtensions,
}

pub(super) struct DraftNode {
    pub(super) name: Located<String>,
    pub(super) role: NodeRole,
    pub(super) addresses: Vec<Located<NodeAddress>>,
    pub(super) libvirt: String,
    pub(super) guest_memory_bytes: Option<u64>,
}

pub(super) struct DraftNet {
    pub(super) net: NetConfig,
    pub(super) protocol: Option<Span>,
    pub(super) tls: Option<Span>,
}

#[derive(Default)]
pub(super) struct DraftNbd<'a> {
    pub(super) max_connections: Option<u32>,
    pub(super) listen: Option<Located<PerNode<'a>>>,
    pub(super) tls_dir: Option<Located<&'a str>>,
    pub(super) socket_dir: Option<Located<&'a str>>,
}

pub(super) struct DraftResource<'a> {
    pub(super) name: Located<String>,
    pub(super) prefer: Option<Located<&'a str>>,
    pub(super) failback: Failback,
    pub(super) hold_down: Duration,
    pub(super) priority: u32,
    pub(super) protocol: Option<Located<ReplicationProtocol>>,
    pub(super) ahead: DraftAhead,
    pub(super) failover: Failover,
    pub(super) forward: bool,
    pub(super) read_only_export: bool,
    pub(super) shareable: bool,
    pub(super) vhost_user: bool,
    pub(super) layout: Option<Located<VolumeRow>>,
    pub(super) resync_snapshot: ResyncSnapshot,
    pub(super) nbd_allow: Option<NbdAllow>,
    pub(super) volumes: Vec<DraftVolume<'a>>,
    pub(super) guest: Option<GuestConfig>,
}

pub(super) struct DraftVolume<'a> {
    pub(super) id: Located<u32>,
    pub(super) size: Option<Located<u64>>,
    pub(super) disk_timeout: Option<Duration>,
    pub(super) options: MetaOptions,
    pub(super) disk: Option<Located<PerNode<'a>>>,
    pub(super) meta: Option<Located<PerNode<'a>>>,
    /// Keys of [`OF_REPLICA`] that are written for this volume.
    pub(super) of_replica: Vec<(&'static str, Span)>,
}

/// Keys that belong in `twinblk.toml`: in other files, a hint says so.
const CLUSTER_KEYS: [&str; 11] = [
    "config-version",
    "cluster",
    "node",
    "quorum",
    "net",
    "resync",
    "verify",
    "nbd",
    "metrics",
    "log",
    "backup",
];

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
        let resource = read_resource(name, section, &mut draft.extensions, found);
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

fn refuse_cluster_keys(mut root: Section<'_>, found: &mut Findings) {
    for key in CLUSTER_KEYS {
        root.accept(key);
        if let Some(span) = root.key_span(key) {
            let message = format!("`{key}` in a file of resources.d");
            found.at(
                ErrorId::UnknownKey,
                span,
                message,
                "belongs in twinblk.toml",
            );
        }
    }
    root.finish(found);
}

fn read_cluster<'a>(root: &mut Section<'a>, draft: &mut Draft<'a>, found: &mut Findings) {
    read_version(root, found);
    root.require("cluster", "a table: [cluster] with name = \"lab\"", found);
    if let Some(mut section) = root.section("cluster", "`[cluster]`".into(), found) {
        draft.extensions.read_cluster(&mut section, found);
        draft.cluster = read_cluster_name(section, found);
    }
    for (name, section) in root.named_sections("node", &["address"], found) {
        draft.nodes.push(read_node(name, section, found));
    }
    if let Some(section) = root.section("quorum", "`[quorum]`".into(), found) {
        draft.quorum = read_quorum(section, &mut draft.pinged, found);
    }
    draft.net = root
        .section("net", "`[net]`".into(), found)
        .map(|s| read_net(s, &mut draft.extensions, found));
    draft.resync = root
        .section("resync", "`[resync]`".into(), found)
        .map(|s| read_resync(s, found));
    if let Some(section) = root.section("verify", "`[verify]`".into(), found) {
        draft.verify = read_verify(section, found);
    }
    if let Some(section) = root.section("nbd", "`[nbd]`".into(), found) {
        draft.nbd = read_nbd(section, found);
    }
    draft.metrics = root
        .section("metrics", "`[metrics]`".into(), found)
        .and_then(|s| read_metrics(s, found));
    draft.log = root
        .section("log", "`[log]`".into(), found)
        .map(|s| read_log(s, found));
    draft.extensions.read(None, root, found);
}

fn read_cluster_name(mut section: Section<'_>, found: &mut Findings) -> Option<String> {
    section.require("name", "name = \"lab\"", found);
    let name = section.string("name", found);
    if let Some(name) = &name {
        check_name(found, "cluster", name.value, name.span);
    }
    section.finish(found);
    name.map(|name| name.value.to_owned())
}

fn read_version(root: &mut Section<'_>, found: &mut Findings) {
    if let Some(version) = root.integer("config-version", 0..=u32::MAX, found)
        && version.value != 1
    {
        let message = format!("config-version {} is not known here", version.value);
        let label = "this program reads version 1";
        found.at(ErrorId::ConfigVersion, version.span, message, label);
    }
}

/// Reports an invalid name.
pub(super) fn check_name(found: &mut Findings, what: &str, name: &str, span: Span) {
    if let Some(fault) = super::units::name_fault(name) {
        let message = format!("\"{}\" cannot be the name of a {what}", shown(name));
        found.at(ErrorId::BadValue, span, message, fault);
    }
}

fn read_node(name: Located<String>, mut section: Section<'_>, found: &mut Findings) -> DraftNode {
    check_name(found, "node", &name.value, name.span);
    let roles = [
        ("data", NodeRole::Data),
        ("arbitrator", NodeRole::Arbitrator),
    ];
    let role = section
        .word("role", &roles, found)
        .map_or(NodeRole::Data, |role| role.value);
    let written = section.strings("address", found);
    section.require("address", "address = [\"10.9.0.1:7790\"]", found);
    let addresses = written.unwrap_or_default().into_iter();
    let addresses = addresses
        .filter_map(|text| read_address(&text, found))
        .collect::<Vec<_>>();
    let libvirt = section.string("libvirt", found);
    let guest_memory = section.quantity(
        "guest-memory",
        "a size such as \"56GiB\"",
        parse_guest_memory,
        found,
    );
    section.finish(found);
    DraftNode {
        name,
        role,
        addresses,
        libvirt: libvirt.map_or(LIBVIRT, |uri| uri.value).to_owned(),
        guest_memory_bytes: guest_memory.map(|size| size.value),
    }
}

/// Refuses 0. For times it means "no limit", and here it would keep every guest off after a failover.
fn parse_guest_memory(text: &str) -> Result<u64, String> {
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
    mut section: Section<'_>,
    pinged: &mut Vec<Located<IpAddr>>,
    found: &mut Findings,
) -> QuorumConfig {
    *pinged = read_pinged(&mut section, found);
    let timings = [
        ("fast", TimingProfile::Fast),
        ("default", TimingProfile::Default),
        ("relaxed", TimingProfile::Relaxed),
    ];
    let answers = [
        ("suspend-io", OnNoQuorum::SuspendIo),
        ("io-error", OnNoQuorum::IoError),
    ];
    let watchdogs = [
        ("auto", WatchdogMode::Auto),
        ("off", WatchdogMode::Off),
        ("required", WatchdogMode::Required),
    ];
    let timing = section
        .word("timing", &timings, found)
        .map(|w| w.value)
        .unwrap_or_default();
    let watchdog = section.word("watchdog", &watchdogs, found);
    if let Some(watchdog) = &watchdog {
        check_watchdog(watchdog, timing, found);
    }
    let quorum = QuorumConfig {
        timing,
        on_no_quorum: section
            .word("on-no-quorum", &answers, found)
            .map(|w| w.value)
            .unwrap_or_default(),
        watchdog: watchdog.map(|w| w.value).unwrap_or_default(),
        ping: pinged.iter().map(|it| it.value).collect(),
    };
    section.finish(found);
    quorum
}

/// Checks that `timing` leaves time for a watchdog. It counts whole seconds and must reset the host before its guests
/// are started elsewhere, so the lease and the time that guests have after it must last longer
/// (`src/control/guests/watchdog.rs`).
fn check_watchdog(watchdog: &Located<WatchdogMode>, timing: TimingProfile, found: &mut Findings) {
    if timing != TimingProfile::Fast {
        return;
    }
    let message = "no watchdog can reset a host within the 0.6 s that timing = \"fast\" allows";
    let (id, label) = match watchdog.value {
        WatchdogMode::Off => return,
        WatchdogMode::Auto => (
            ErrorId::NoWatchdog,
            "no watchdog is used: write \"off\", or another timing",
        ),
        WatchdogMode::Required => (
            ErrorId::BadValue,
            "write timing = \"default\", or \"off\" here",
        ),
    };
    found.at(id, watchdog.span, message, label);
}

/// Most addresses of `ping`: each is a packet a second.
const PINGED_MAX: usize = 16;

/// Reads the addresses of `ping`. Host names are refused: the network may have failed that resolves them.
fn read_pinged(section: &mut Section<'_>, found: &mut Findings) -> Vec<Located<IpAddr>> {
    let mut pinged: Vec<Located<IpAddr>> = Vec::new();
    for text in section.strings("ping", found).unwrap_or_default() {
        let fault = match text.value.parse::<IpAddr>() {
            Err(_) => "write IP addresses, such as the gateway's: [\"192.168.1.1\"]",
            Ok(address) if address.is_unspecified() || address.is_multicast() => {
                "write the address of one host, such as the gateway's"
            }
            Ok(address) if is_bound_to_a_link(address) => {
                "write an address that means the same on both nodes"
            }
            Ok(address) if pinged.iter().any(|it| it.value == address) => "it is named twice",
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

/// `fe80::…` needs an interface beside it; `::ffff:…` is an IPv4 address in disguise.
fn is_bound_to_a_link(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(_) => false,
        IpAddr::V6(address) => {
            address.is_unicast_link_local() || address.to_ipv4_mapped().is_some()
        }
    }
}

/// `[net]` when the section is missing.
pub(super) fn default_net() -> NetConfig {
    NetConfig {
        protocol: ReplicationProtocol::C,
        tls: Tls::Required,
        insecure: false,
        timeout: NET_TIMEOUT,
    }
}

const PROTOCOLS: [(&str, ReplicationProtocol); 3] = [
    ("C", ReplicationProtocol::C),
    ("B", ReplicationProtocol::B),
    ("A", ReplicationProtocol::A),
];

pub(super) const RESYNC_SNAPSHOTS: [(&str, ResyncSnapshot); 2] =
    [("none", ResyncSnapshot::None), ("lvm", ResyncSnapshot::Lvm)];

pub(super) const FAILOVERS: [(&str, Failover); 3] = [
    ("auto", Failover::Auto),
    ("bounded", Failover::Bounded),
    ("manual", Failover::Manual),
];

fn read_net(
    mut section: Section<'_>,
    extensions: &mut DraftExtensions,
    found: &mut Findings,
) -> DraftNet {
    let tls_words = [
        ("required", Tls::Required),
        ("control-only", Tls::ControlOnly),
        ("off", Tls::Off),
    ];
    let default = default_net();
    let protocol = section.word("protocol", &PROTOCOLS, found);
    let tls = section.word("tls", &tls_words, found);
    let net = NetConfig {
        protocol: protocol
            .as_ref()
            .map_or(default.protocol, |word| word.value),
        tls: tls.as_ref().map_or(default.tls, |word| word.value),
        insecure: section
            .boolean("insecure", found)
            .unwrap_or(default.insecure),
        timeout: section
            .limit("timeout", NET_TIMEOUT_MIN, found)
            .unwrap_or(default.timeout),
    };
    extensions.read_net(&mut section, found);
    section.finish(found);
    DraftNet {
        net,
        protocol: protocol.map(|word| word.span),
        tls: tls.map(|word| word.span),
    }
}

/// `[resync]` when the section is missing.
pub(super) fn default_resync() -> ResyncConfig {
    ResyncConfig {
        max_rate: super::types::Rate::Auto,
        guest_latency_target: GUEST_LATENCY_TARGET,
        parallel: 1,
        checksum_first: false,
    }
}

fn read_resync(mut section: Section<'_>, found: &mut Findings) -> ResyncConfig {
    let default = default_resync();
    let resync = ResyncConfig {
        max_rate: section
            .quantity("max-rate", "a rate such as \"250MiB/s\"", parse_rate, found)
            .map_or(default.max_rate, |rate| rate.value),
        guest_latency_target: section
            .duration("guest-latency-target", found)
            .unwrap_or(default.guest_latency_target),
        parallel: section
            .integer("parallel", 1..=64, found)
            .map_or(default.parallel, |n| n.value),
        checksum_first: section
            .boolean("checksum-first", found)
            .unwrap_or(default.checksum_first),
    };
    section.finish(found);
    resync
}

fn read_verify(mut section: Section<'_>, found: &mut Findings) -> VerifyConfig {
    let schedule = section
        .parsed("schedule", schedule::WANTED, parse_schedule, found)
        .and_then(|schedule| schedule.value);
    let repairs = [("report", false), ("from-primary", true)];
    let repair = section
        .word("repair", &repairs, found)
        .is_some_and(|word| word.value);
    section.finish(found);
    VerifyConfig {
        schedule,
        repair_from_primary: repair,
    }
}

/// `[nbd]` when the section is missing.
pub(super) fn default_nbd() -> NbdConfig {
    NbdConfig {
        max_connections: NBD_CONNECTIONS,
        listen: [None; 2],
        tls_dir: tls_dir_default(&[None; 2]),
        socket_dir: None,
    }
}

fn read_nbd<'a>(mut section: Section<'a>, found: &mut Findings) -> DraftNbd<'a> {
    let connections = section.integer("max-connections", 1..=65_536, found);
    let nbd = DraftNbd {
        max_connections: connections.map(|n| n.value),
        listen: section.string_per_node("listen", "IP:PORT", found),
        tls_dir: section.string("tls-dir", found),
        socket_dir: section.string("socket-dir", found),
    };
    section.finish(found);
    nbd
}

/// `[metrics]` when the section is missing.
pub(super) fn default_metrics() -> MetricsConfig {
    MetricsConfig {
        listen: METRICS_LISTEN.parse().ok(),
        explicit: false,
    }
}

/// `None` if the section has no `listen`.
fn read_metrics<'a>(
    mut section: Section<'a>,
    found: &mut Findings,
) -> Option<Located<PerNode<'a>>> {
    let listen = section.string_per_node("listen", "IP:PORT", found);
    section.finish(found);
    listen
}

/// `[log]` when the section is missing.
pub(super) fn default_log() -> LogConfig {
    LogConfig {
        level: "info".to_owned(),
        target: LogTarget::Auto,
    }
}

fn read_log(mut section: Section<'_>, found: &mut Findings) -> LogConfig {
    let default = default_log();
    let targets = [
        ("auto", LogTarget::Auto),
        ("journald", LogTarget::Journald),
        ("stderr", LogTarget::Stderr),
    ];
    let wanted = "a level such as \"info\", or \"info,replicator=debug\"";
    let level = section.parsed("level", wanted, parse_log_level, found);
    let log = LogConfig {
        level: level.map_or(default.level, |level| level.value),
        target: section
            .word("target", &targets, found)
            .map_or(default.target, |word| word.value),
    };
    section.finish(found);
    log
}

fn read_resource<'a>(
    name: Located<String>,
    mut section: Section<'a>,
    extensions: &mut DraftExtensions,
    found: &mut Findings,
) -> DraftResource<'a> {
    check_name(found, "resource", &name.value, name.span);
    let prefer = section.string("prefer", found);
    let wanted = "\"never\", \"when-synced\" or a time such as \"Sat 02:00\"";
    let failback = section.parsed("failback", wanted, parse_failback, found);
    let hold_down = section.duration("hold-down", found);
    let priority = section
        .integer("priority", 0..=1_000_000, found)
        .map_or(10, |n| n.value);
    let protocol = section.word("protocol", &PROTOCOLS, found);
    let ahead = ahead::read(&mut section, found);
    let failover = section.word("failover", &FAILOVERS, found);
    let forward = section.boolean("forward", found).unwrap_or(false);
    let read_only_export = section.boolean("read-only-export", found).unwrap_or(false);
    let shareable = section.boolean("shareable", found).unwrap_or(false);
    let vhost_user = section.boolean("vhost-user", found).unwrap_or(false);
    let resync_snapshot = section.word("resync-snapshot", &RESYNC_SNAPSHOTS, found);
    let nbd_allow = read_nbd_allow(&mut section, found);
    let layout = section.parsed("layout", "a string", super::layout::parse_layout, found);
    let volumes = section.repeated_sections("volume", found);
    let example = format!(
        "a table: [[resource.{}.volume]] with id, disk and meta",
        super::canonical::key_text(&name.value)
    );
    section.require("volume", &example, found);
    let what = format!("guest of {}", section.what());
    let guest = section
        .section("guest", what, found)
        .and_then(|s| read_guest(s, found));
    let (guest, restart) = guest.unzip();
    extensions.set_restart(&name.value, restart.unwrap_or_default());
    let what = format!("service of {}", section.what());
    let service = section.section("service", what, found);
    let service = service.map(|s| super::service::read_service(&name.value, s, found));
    if let (Some(_), Some(at)) = (section.key_span("guest"), section.key_span("service")) {
        let message = format!("{} has both a guest and a service", section.what());
        found.at(
            ErrorId::BadValue,
            at,
            message,
            "give each a resource of its own",
        );
    }
    extensions.read(Some(&name.value), &mut section, found);
    section.finish(found);
    let volumes = volumes
        .into_iter()
        .filter_map(|section| read_volume(section, found))
        .collect();
    DraftResource {
        name,
        prefer,
        failback: failback.map(|word| word.value).unwrap_or_default(),
        hold_down: hold_down.unwrap_or(HOLD_DOWN_DEFAULT),
        priority,
        protocol,
        ahead,
        failover: failover.map_or(Failover::Auto, |word| word.value),
        forward,
        read_only_export,
        shareable,
        vhost_user,
        layout,
        resync_snapshot: resync_snapshot.map_or(ResyncSnapshot::None, |word| word.value),
        nbd_allow,
        volumes,
        guest: guest.or(service),
    }
}

/// Reads `nbd-allow` and `nbd-allow-read`. If only one of them is written, the other one names nobody.
fn read_nbd_allow(section: &mut Section<'_>, found: &mut Findings) -> Option<NbdAllow> {
    let write = read_subjects("nbd-allow", &[], section, found);
    let writers = write.as_deref().unwrap_or_default();
    let read = read_subjects("nbd-allow-read", writers, section, found);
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
    key: &'static str,
    writers: &[CertificateSubject],
    section: &mut Section<'_>,
    found: &mut Findings,
) -> Option<Vec<CertificateSubject>> {
    let written = section.strings(key, found)?;
    let subjects = written.into_iter().filter_map(|text| {
        let hint = match CertificateSubject::parse(text.value) {
            Ok(subject) if !writers.contains(&subject) => return Some(subject),
            Ok(_) => "nbd-allow lets this client write: remove it from one of the lists".to_owned(),
            Err(hint) => hint,
        };
        bad_value(found, key, text.value, text.span, hint);
        None
    });
    Some(subjects.collect())
}

/// By then a host that was just repaired has shown that it stays up.
pub(super) const HOLD_DOWN_DEFAULT: Duration = Duration::from_secs(600);

/// URI of a node's libvirt, unless the node's table has another.
pub(super) const LIBVIRT: &str = "qemu:///system";

/// Longer than one operation takes on a disk with a full queue. A flush gets more.
pub(super) const DISK_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// Least `disk-timeout`: with a shorter one, a healthy disk that is busy for a moment would count as failed.
pub(super) const DISK_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// Values of `integrity`.
const INTEGRITY: &[(&str, bool)] = &[("off", false), ("crc32c", true)];

/// Keys of a volume that are about the whole replica: only those of volume 0 have an effect.
const OF_REPLICA: [&str; 5] = [
    "disk-timeout",
    "al-extents",
    "bitmap-granularity",
    "integrity",
    "meta",
];

fn read_volume<'a>(mut section: Section<'a>, found: &mut Findings) -> Option<DraftVolume<'a>> {
    let id = section.integer("id", 0..=u32::from(u16::MAX), found);
    let size = section.size("size", found);
    let disk_timeout = section
        .patience("disk-timeout", DISK_TIMEOUT_MIN, found)
        .unwrap_or(DISK_TIMEOUT_DEFAULT);
    let options = read_meta_options(&mut section, found);
    let disk = section.string_per_node("disk", "path", found);
    let meta = section.string_per_node("meta", "path", found);
    section.require("id", "id = 0", found);
    section.require("disk", "disk = \"/dev/VG/LV\"", found);
    if id.as_ref().is_none_or(|id| id.value == 0) {
        section.require("meta", "meta = \"/dev/VG/LV.md\"", found);
    }
    let of_replica = OF_REPLICA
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
        of_replica,
    })
}

fn read_meta_options(section: &mut Section<'_>, found: &mut Findings) -> MetaOptions {
    let slots = section.integer("al-extents", 0..=u32::from(SLOTS_MAX), found);
    if let Some(few) = slots
        .as_ref()
        .filter(|it| (1..u32::from(SLOTS_MIN)).contains(&it.value))
    {
        let hint = format!("write at least {SLOTS_MIN}, or 0 for no activity log");
        bad_value(found, "al-extents", &few.value.to_string(), few.span, hint);
    }
    if let Some(none) = slots.as_ref().filter(|it| it.value == 0) {
        let message = "no activity log: after each crash of a host the whole resource is compared";
        let label = "until that has ended there is only one good copy";
        found.at(ErrorId::NoActivityLog, none.span, message, label);
    }
    let parse = |text: &str| {
        let hint = || "write a power of two from \"4KiB\" to \"1MiB\"".to_owned();
        // Every value here is small, so a bare number can only be bytes.
        let bytes = text.parse().or_else(|_| parse_size(text))?;
        Granularity::of(ByteLen(bytes)).ok_or_else(hint)
    };
    let granularity = section.quantity(
        "bitmap-granularity",
        "a size such as \"64KiB\"",
        parse,
        found,
    );
    let integrity = section.word("integrity", INTEGRITY, found);
    MetaOptions {
        al_slots: (slots.and_then(|it| u16::try_from(it.value).ok())).unwrap_or(SLOTS_ELASTIC),
        granularity: granularity.map_or(Granularity::BLOCK, |it| it.value),
        integrity: integrity.is_some_and(|it| it.value),
    }
}
