//! The table of all keys. The structs of the configuration, their reading, the canonical form, the schema, `set` and
//! `adjust` follow from it.
//!
//! ```text
//! module "table" (sources of computed keys), settings; [struct Name { fields that no row makes }] {
//!     /// The description in the schema and the manual.
//!     CONSTANT "name" in field: type = kind, attributes;
//!     CONSTANT "name" maybe field: type = kind, attributes;
//!     CONSTANT "name": type = kind, attributes => its value, computed from the sources;
//! }
//! ```
//!
//! With `in` a key gets a field with its value or its default, and with `maybe` an `Option` of what is written. Such a
//! key needs nothing but its row. A key without a field is read by hand, since its value depends on others.
//!
//! Invariant: the order of rows and tables stays. It is that of the canonical form, whose digest nodes compare.
//!
//! `twinadm set` changes one key in the files, and `twinadm adjust` applies edited files to the running daemon. The
//! *canonical form* is the normalised output of `twinadm dump`. A *kind*, such as `Flag` or `Words`, says how a value
//! is parsed and printed. The attributes of a row are:
//!
//! - `default`: the value of a key that is not written. With `implied` the schema does not state that default, and with
//!   `printed_default` the canonical form does not omit it.
//! - `required`: the key must be written. The argument is the example that the error suggests.
//! - `live`: a change takes effect without a restart.
//!
//! Among the settings of a table, `is_live` makes all its keys live, `is_repeated` makes it an array of tables,
//! `is_inherited` lets each resource override it, and `omits_defaults` keeps defaults out of the canonical form.

mod key;
mod kinds;
mod schema;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::meta::Granularity;
use replicator::meta::activity_log::{SLOTS_ELASTIC, SLOTS_MAX, SLOTS_MIN};
use replicator::types::{
    AheadTerms, Compression, CongestionPolicy, Failback, Failover, NodeId, ReplicationProtocol,
    VolumeRow,
};
use serde_json::json;
use twinblk_api::{BackupPlan, MaxRate, RestartPolicy};

pub use self::backup::BackupConfig;
pub use self::cluster::Config;
pub use self::disk::DiskConfig;
pub use self::guest::GuestConfig;
pub use self::key::Key;
pub(super) use self::key::TableKeys;
use self::key::{AnyKey, tables};
use self::kinds::Parsed::{Quantity, Text};
use self::kinds::*;
pub use self::log::LogConfig;
pub use self::net::NetConfig;
pub use self::notify::NotifyConfig;
pub use self::quorum::QuorumConfig;
pub use self::resource::ResourceConfig;
pub use self::resync::ResyncConfig;
use self::schema::reference;
pub use self::schema::schema;
pub use self::verify::VerifyConfig;
use super::backup::{parse_limit, parse_path};
use super::canonical::{Entry, Table, Value, text};
use super::diagnostic::Findings;
use super::guest::{MigrationConfig, parse_options, parse_target};
use super::layout::{layout_text, parse_layout};
use super::meta_place::INTERNAL;
use super::metrics::LISTEN_DEFAULT;
use super::nbd::TLS_DIR_DEFAULT;
use super::notify::{parse_address, parse_delay, parse_webhook};
use super::reader::Section;
use super::schedule::{Schedule, VerifySchedule, WANTED, parse_schedule, schedule_text};
use super::service::{
    Address, Mac, Mount, ServiceDefinition, parse_fs_type, parse_interface, parse_ip, parse_mac,
    parse_mount_options, parse_mount_point,
};
use super::shape::{
    PINGED_MAX, parse_disk_timeout, parse_granularity, parse_guest_memory, parse_net_timeout,
};
use super::subject::NbdAllow;
use super::types::*;
use super::units::{demote_steps_text, parse_demote_steps, size_text};
use super::{failback_text, parse_failback, parse_log_level, parse_rate};

tables! {
    top "" (); [] {
        /// Version of the file format.
        CONFIG_VERSION "config-version": u32 = Described(Integer(0, u32::MAX), || json!({ "const": 1 }))
            => 1_u32;
    }

    cluster "cluster" (config: &Config); [struct Config {
        /// Name of the cluster.
        cluster: String,
        /// The data nodes in the order of their names, then the arbitrator if there is one: a node's
        /// index is its [`NodeId`].
        nodes: Vec<NodeConfig>,
        /// `[quorum]`
        quorum: QuorumConfig,
        /// `[net]`
        net: NetConfig,
        /// `[resync]`
        resync: ResyncConfig,
        /// `[verify]`
        verify: VerifyConfig,
        /// `[nbd]`
        nbd: NbdConfig,
        /// `[metrics]`
        metrics: MetricsConfig,
        /// `[log]`
        log: LogConfig,
        /// In the order of their names.
        resources: Vec<ResourceConfig>,
        /// `[backup]`, if it is written. Each resource inherits its keys.
        backup: Option<BackupConfig>,
        notify: NotifyConfig,
        disk: DiskConfig,
    }] {
        /// Unique among an arbitrator's clusters.
        NAME "name": String = Described(STRING, || reference("name")), required("\"lab\"")
            => config.cluster.clone();
        /// Multiplies the timeouts of commands and tasks, for slow hosts. Failover keeps its times.
        TIMEOUT_SCALE "timeout-scale" in timeout_scale: u32 = Integer(1, 10), default(|| 1), live();
    }

    node "node" (node: &NodeConfig); [] {
        /// An arbitrator votes, but holds no data.
        ROLE "role": NodeRole = Words(&[("data", NodeRole::Data), ("arbitrator", NodeRole::Arbitrator)]),
            default(|| NodeRole::Data) => node.role;
        /// IP:PORT, the direct link first, then other paths.
        ADDRESS "address": Vec<String> =
            Described(List::Any, || json!({ "type": "array", "minItems": 1, "items": STRING.schema() })),
            required("[\"10.9.0.1:7790\"]")
            => Vec::from_iter(node.written_addresses.iter().map(ToString::to_string));
        /// URI of this node's libvirt.
        LIBVIRT "libvirt": String = STRING, default(|| "qemu:///system".to_owned())
            => (node.role == NodeRole::Data).then(|| node.libvirt.clone());
        /// Limit for its guests' memory together; none is started beyond it.
        GUEST_MEMORY "guest-memory": u64 = size("a size such as \"56GiB\"", parse_guest_memory), live()
            => node.guest_memory_bytes.filter(|_| node.role == NodeRole::Data);
    }

    quorum "quorum" (quorum: &QuorumConfig); [struct QuorumConfig {
        /// Addresses that guests need: both data nodes ping them and compare how many they reach.
        ping: Vec<IpAddr>,
    }] {
        /// A takeover takes about 0.7 s, 3 s or 10 s.
        TIMING "timing" in timing: TimingProfile =
            Words(&[
                ("fast", TimingProfile::Fast),
                ("default", TimingProfile::Default),
                ("relaxed", TimingProfile::Relaxed),
            ]), default(TimingProfile::default);
        /// Without quorum guests wait, or get errors.
        ON_NO_QUORUM "on-no-quorum" in on_no_quorum: OnNoQuorum =
            Words(&[("suspend-io", OnNoQuorum::SuspendIo), ("io-error", OnNoQuorum::IoError)]),
            default(OnNoQuorum::default);
        /// Resets this host if it hangs while guests run. auto: only with a hardware watchdog and timing = "relaxed".
        WATCHDOG "watchdog" in watchdog: WatchdogMode =
            Words(&[("auto", WatchdogMode::Auto), ("off", WatchdogMode::Off), ("required", WatchdogMode::Required)]),
            default(WatchdogMode::default);
        /// Addresses that guests need, such as their gateway. Guests leave a host if only it loses one.
        PING "ping": Vec<String> =
            Described(List::Any, || {
                json!({ "type": "array", "minItems": 1, "maxItems": PINGED_MAX, "items": STRING.schema() })
            }) => list(&quorum.ping);
    }

    net "net" (); [#[derive(Copy)] struct NetConfig {}] {
        PROTOCOL "protocol" in protocol: ReplicationProtocol = PROTOCOLS, implied(|| ReplicationProtocol::C), live();
        /// What is encrypted and authenticated between the nodes.
        TLS "tls" in tls: Tls =
            Words(&[("required", Tls::Required), ("control-only", Tls::ControlOnly), ("off", Tls::Off)]),
            default(Tls::default);
        /// Allow clear text beyond loopback.
        INSECURE "insecure" in insecure: bool = Flag, default(|| false);
        /// Timeout of a silent replication connection.
        TIMEOUT "timeout" in timeout: Duration = time("a time such as \"3s\"", parse_net_timeout),
            default(|| Duration::from_secs(3));
        /// Compress resyncs and large writes while they wait for a slow link. Their lengths show through TLS.
        COMPRESSION "compression" in compression: Compression =
            Words(&[("off", Compression::Off), ("lz4", Compression::Lz4)]),
            default(Compression::default), live();
    }

    resync "resync" (), is_live: true; [#[derive(Copy)] struct ResyncConfig {}] {
        /// auto: as fast as possible without disturbing guests; unlimited; or a rate such as 250MiB/s.
        MAX_RATE "max-rate" in max_rate: MaxRate = Quantity("a rate such as \"250MiB/s\"", parse_rate, rate_text),
            default(|| MaxRate::Auto);
        /// Resync and verify slow down when the 99th percentile of guest write latency exceeds this.
        GUEST_LATENCY_TARGET "guest-latency-target" in guest_latency_target: Duration = TIME, default(|| Duration::from_millis(10));
        /// How many resyncs to one node run at a time.
        PARALLEL "parallel" in parallel: u32 = Integer(1, 64), default(|| 1);
        /// Always compare digests before a resync sends blocks. By default it does so wherever that is faster.
        CHECKSUM_FIRST "checksum-first" in checksum_first: bool = Flag, default(|| false);
    }

    verify "verify" (), is_live: true; [#[derive(Copy)] struct VerifyConfig {}] {
        /// auto: each resource every four weeks; or a schedule such as Sun 03:00, in UTC unless a time zone follows; empty: never, not even after a crash.
        SCHEDULE "schedule" in schedule: VerifySchedule
            = Text(VerifySchedule::WANTED, VerifySchedule::parse, VerifySchedule::text),
            default(|| VerifySchedule::Auto);
        /// Whether a scheduled verify overwrites differing blocks with the Primary's.
        REPAIR "repair" in repair_from_primary: bool = Words(&[("report", false), ("from-primary", true)]), default(|| false);
    }

    nbd "nbd" (config: &Config); [] {
        /// Most NBD clients of one resource.
        MAX_CONNECTIONS "max-connections": u32 = Integer(1, 65_536), default(|| 1024)
            => config.nbd.max_connections;
        /// IP:PORT; empty: Unix sockets only.
        LISTEN "listen": Value = ByNode, default(|| text("")) => config.nbd_listen_value();
        /// Directory of the certificates for NBD over TCP.
        TLS_DIR "tls-dir": String = STRING, default(|| TLS_DIR_DEFAULT.to_owned())
            => config.nbd.tls_dir.as_ref().map(path_text).unwrap_or_default();
        /// Directory of the Unix sockets, {node} in it being the node's name; empty: nbd/ under the run directory.
        SOCKET_DIR "socket-dir": String = STRING, default(String::new)
            => config.nbd.socket_dir.clone().unwrap_or_default();
    }

    metrics "metrics" (config: &Config); [] {
        /// IP:PORT, for all nodes or for each; empty: off.
        LISTEN "listen": Value = ByNode, default(|| text(LISTEN_DEFAULT)) => config.metrics_listen_value();
    }

    log "log" (); [struct LogConfig {}] {
        /// Log filter, such as info or info,twinblk=debug.
        LEVEL "level" in level: String =
            string("a level such as \"info\", or \"info,replicator=debug\"", parse_log_level),
            default(|| "info".to_owned()), live();
        /// auto: the journal under systemd, else stderr.
        TARGET "target" in target: LogTarget =
            Words(&[("auto", LogTarget::Auto), ("journald", LogTarget::Journald), ("stderr", LogTarget::Stderr)]),
            default(LogTarget::default);
    }

    backup "backup" (), omits_defaults: true, is_live: true, is_inherited: true; [struct BackupConfig {}] {
        /// The backups of a resource go to DIRECTORY/RES. It must exist on both hosts.
        DIRECTORY "directory" maybe directory: PathBuf = Text("a path", parse_path, path_text);
        /// No backup is made unless a filesystem is mounted here; absent: the directory itself.
        MOUNT_POINT "mount-point" maybe mount_point: PathBuf = Text("a path", parse_path, path_text);
        /// A schedule such as hourly or 01:00 Europe/Berlin, in UTC unless it names a time zone; empty: never.
        SCHEDULE "schedule" maybe schedule: Option<Schedule> = SCHEDULES;
        /// Keep this many newest backups. If every keep key is absent or 0, all are kept.
        KEEP_LAST "keep-last" maybe keep_last: u32 = KEPT;
        /// Then keep the last backup of this many hours.
        KEEP_HOURLY "keep-hourly" maybe keep_hourly: u32 = KEPT;
        /// Then of this many days, in the time zone of the schedule.
        KEEP_DAILY "keep-daily" maybe keep_daily: u32 = KEPT;
        /// Then of this many weeks.
        KEEP_WEEKLY "keep-weekly" maybe keep_weekly: u32 = KEPT;
        /// Then of this many months.
        KEEP_MONTHLY "keep-monthly" maybe keep_monthly: u32 = KEPT;
        /// How often a backup first verifies all existing ones; 0s: never.
        VERIFY_EVERY "verify-every" maybe verify_every: Duration = TIME, printed_default(|| BackupPlan::VERIFY_EVERY);
        /// Limit for reading, such as 100MiB/s.
        MAX_RATE "max-rate" maybe max_rate: MaxRate = Quantity("a rate such as \"100MiB/s\"", parse_limit, rate_text),
            printed_default(|| MaxRate::Unlimited);
        /// Initial size of each thick LVM snapshot, which grows as needed; absent: a fifth of the volume.
        SNAPSHOT_SIZE "snapshot-size" maybe snapshot_size: u64 = BYTE_COUNT;
        /// On disks without snapshots: where the data go that the guest overwrites during a backup.
        SCRATCH_DIR "scratch-dir" maybe scratch_dir: PathBuf = Text("a path", parse_path, path_text);
        /// A line for the shell that copies a resource's directory off site after each backup; empty: none.
        OFFSITE_COMMAND "offsite-command" maybe offsite_command: String = STRING;
        /// Have the guest's agent freeze its filesystems.
        FREEZE "freeze" maybe freeze: bool = Flag, printed_default(|| true);
        /// Include the guest's definition, UEFI variables and TPM state.
        GUEST_STATE "guest-state" maybe guest_state: bool = Flag, printed_default(|| true);
    }

    notify "notify" (), omits_defaults: true, is_live: true; [struct NotifyConfig {}] {
        /// Addresses to notify.
        MAIL "mail" in mail: Vec<String> = List::Receivers(parse_address), implied(Vec::new);
        /// The sender; absent: sendmail chooses.
        FROM "from" maybe from: String = string("a mail address", parse_address);
        /// Names of files in /etc/twinblk/webhooks, each with a URL and a format.
        WEBHOOKS "webhooks" in webhooks: Vec<String> = List::Receivers(parse_webhook), implied(Vec::new);
        /// How long a problem must last, or be gone.
        DELAY "delay" in delay: Duration = time("a time such as \"30s\"", parse_delay),
            default(|| Duration::from_secs(30));
        /// How long planned work stays unreported.
        DOWNTIME "downtime" in downtime: Duration = TIME, default(|| Duration::from_secs(15 * 60));
    }

    disk "disk" (), omits_defaults: true, is_live: true; [#[derive(Copy)] struct DiskConfig {}] {
        /// Let a write with FUA replace a write and a flush, on storage that is known to honour it.
        FUA "fua" in fua: bool = Flag, default(|| true);
        /// Test the disks with a read every few seconds. If false, no disk is tested, not even the system disk.
        PROBE "probe" in probe: bool = Flag, default(|| true);
    }

    resource "resource" (config: &Config, resource: &ResourceConfig); [struct ResourceConfig {
        /// Name of the resource, unique in the cluster.
        name: String,
        /// Preferred Primary.
        prefer: Option<NodeId>,
        /// When a write is acknowledged; `None`: as `[net]` says.
        protocol: Option<ReplicationProtocol>,
        /// How far guests may be ahead of the peer under protocol A.
        ahead: AheadTerms,
        /// Its segments, unless its volumes simply lie end to end. See [`Self::row`].
        layout: Option<VolumeRow>,
        /// The clients that may open it over TCP; `None`: any with a certificate of the authority, and clients without
        /// TLS.
        nbd_allow: Option<NbdAllow>,
        /// In the order of their numbers; never empty.
        volumes: Vec<VolumeConfig>,
        /// The guest that uses it, if it is started and stopped here.
        guest: Option<GuestConfig>,
        /// Its own `[backup]`, if that is written: see [`Config::backup_of`].
        backup: Option<BackupConfig>,
    }] {
        /// The node that serves it when both can.
        PREFER "prefer": String = STRING, live()
            => resource.prefer.map(|node| config.node_name(node).to_owned());
        /// never, when-synced, or a window such as Sat 02:00, in UTC unless a time zone follows.
        FAILBACK "failback" in failback: Failback =
            Text("\"never\", \"when-synced\" or a time such as \"Sat 02:00\"", parse_failback, |when| {
                failback_text(*when)
            }), default(Failback::default), live();
        /// How long the preferred node must be in sync before a failback.
        HOLD_DOWN "hold-down" in hold_down: Duration = TIME, default(|| Duration::from_secs(600)), live();
        /// The lowest number resyncs, fails back and starts first.
        PRIORITY "priority" in priority: u32 = Integer(0, 1_000_000), default(|| 10), live();
        /// Overrides net.protocol.
        PROTOCOL "protocol": ReplicationProtocol = PROTOCOLS, live() => resource.protocol;
        /// Where the volumes lie. Only `resize` and `volume del` may write it.
        LAYOUT "layout": VolumeRow = Text("a string", parse_layout, layout_text) => resource.layout.clone();
        /// Protocol A: if false, FLUSH and FUA wait for the local disk only.
        FLUSH_SYNC "flush-sync": bool = Flag, default(|| true), live() => resource.ahead.flush_sync;
        /// auto; manual: an operator decides who serves; bounded: automatic under protocol A, too, which may lose the
        /// last writes.
        FAILOVER "failover" in failover: Failover =
            Words(&[("auto", Failover::Auto), ("bounded", Failover::Bounded), ("manual", Failover::Manual)]),
            default(|| Failover::Auto), live();
        /// The Secondary forwards NBD clients to the Primary.
        FORWARD "forward" in forward: bool = Flag, default(|| false);
        /// Also export the data read-only, as RES/ro.
        READ_ONLY_EXPORT "read-only-export" in read_only_export: bool = Flag, default(|| false);
        /// Several guests of one host may write to it: a cluster filesystem.
        SHAREABLE "shareable" in shareable: bool = Flag, default(|| false);
        /// Lets QEMU's group open the vhost-user sockets even if access to the NBD socket is restricted.
        VHOST_USER "vhost-user" in vhost_user: bool = Flag, default(|| false), live();
        /// lvm: snapshot the logical volumes before each resync.
        RESYNC_SNAPSHOT "resync-snapshot" in resync_snapshot: ResyncSnapshot =
            Words(&[("none", ResyncSnapshot::None), ("lvm", ResyncSnapshot::Lvm)]),
            default(ResyncSnapshot::default), live();
        /// Complete subjects of the TLS clients that may read and write; without this and nbd-allow-read: any client
        /// with a certificate of the CA.
        NBD_ALLOW "nbd-allow": Vec<String> = List::Any, live()
            => resource.nbd_allow.as_ref().and_then(|allow| list(&allow.write));
        /// Like nbd-allow, but read-only.
        NBD_ALLOW_READ "nbd-allow-read": Vec<String> = List::Any, live()
            => resource.nbd_allow.as_ref().and_then(|allow| list(&allow.read));
        /// Test its disks with a read every few seconds. If false, they can spin down.
        PROBE "probe" in probe: bool = Flag, default(|| true), live();
        /// Guests that do not fail over are meant to use it, so status does not report them.
        UNMANAGED "unmanaged" in unmanaged: bool = Flag, default(|| false), live();
    }

    congestion "resource.congestion" (terms: &AheadTerms), is_live: true; [] {
        /// Slow the guests, let the peer fall behind and resync it, or disconnect it.
        POLICY "policy": CongestionPolicy =
            Words(&[
                ("block", CongestionPolicy::Block),
                ("pull-ahead", CongestionPolicy::PullAhead),
                ("disconnect", CongestionPolicy::Disconnect),
            ]), default(|| AheadTerms::default().beyond) => terms.beyond;
        /// Most data by which the peer may lag: 64KiB to 64MiB.
        BYTES "bytes": u64 = BYTE_COUNT, default(|| AheadTerms::default().bytes) => terms.bytes;
        /// Most time by which the peer may lag.
        AGE "age": Duration = TIME, default(|| AheadTerms::default().age) => terms.age;
    }

    volume "resource.volume" (config: &Config, volume: &VolumeConfig), is_repeated: true; [] {
        /// Number of the volume.
        ID "id": u32 = Integer(0, 65_535), required("0") => u32::from(volume.id.0);
        /// Such as 40GiB; absent: as large as the smaller disk.
        SIZE "size": u64 = BYTE_COUNT => volume.size.map(|size| size.0);
        /// A disk that does not respond for this long has failed; 0s: never. Volume 0 only.
        DISK_TIMEOUT "disk-timeout": Duration = time("a time such as \"5s\"", parse_disk_timeout),
            default(|| Duration::from_secs(5)) => volume.disk_timeout.unwrap_or_default();
        /// Slots of the activity log, each for 4 MiB; 0: no activity log. The default is elastic. Volume 0 only.
        AL_EXTENTS "al-extents": u32 =
            Described(Integer(0, SLOTS_MAX as u32), || {
                json!({ "type": "integer", "anyOf": [{ "const": 0 }, { "minimum": SLOTS_MIN, "maximum": SLOTS_MAX }] })
            }), default(|| SLOTS_ELASTIC.into()) => u32::from(volume.options.al_slots);
        /// What a bit stands for on the disk: a power of two from 4KiB to 1MiB.
        BITMAP_GRANULARITY "bitmap-granularity": Granularity =
            Described(
                Quantity("a size such as \"64KiB\"", parse_granularity, |bit| size_text(bit.bytes().0)),
                BYTE_COUNT.1,
            ), default(|| Granularity::BLOCK) => volume.options.granularity;
        /// Check each read against a checksum.
        INTEGRITY "integrity": bool = Words(&[("off", false), ("crc32c", true)]), default(|| false)
            => volume.options.integrity;
        /// The backing device or file.
        DISK "disk": Value = ByNode, required("\"/dev/VG/LV\"")
            => config.path_value(volume, |paths| &paths.disk);
        /// Device or file for the metadata, or internal. Volume 0 only.
        META "meta": Value = ByNode
            => config.path_value(volume, |paths| paths.meta.as_deref().unwrap_or(INTERNAL.as_ref()));
    }

    guest "resource.guest" (guest: &GuestConfig), is_live: true; [struct GuestConfig {
        /// Name of the libvirt domain.
        domain: String,
        /// How it is started and reached without libvirt; `None`: libvirt does both.
        qemu: Option<QemuConfig>,
        /// It is no virtual machine but `[resource.NAME.service]`, and its domain is the name of the resource.
        service: Option<ServiceDefinition>,
        /// How it is migrated live when its resource is moved; `None`: it is stopped, and started on the other host.
        migration: Option<MigrationConfig>,
        /// Domains of the guests that are started before it.
        after: Vec<String>,
        /// Domains of the guests that run on the other host while both hosts are healthy.
        apart_from: Vec<String>,
    }] {
        /// Its name in libvirt.
        DOMAIN "domain": String = STRING, required("\"NAME\"") => guest.domain.clone();
        /// The disk's name in the domain, such as vda.
        TARGET "target" maybe target: String = STRING;
        /// A guest without libvirt: the program that starts its QEMU.
        QEMU "qemu": String = STRING => guest.qemu.as_ref().map(|qemu| path_text(&qemu.program));
        /// The socket on which that QEMU speaks QMP.
        QMP "qmp": String = STRING => guest.qemu.as_ref().map(|qemu| path_text(&qemu.monitor));
        /// leave: the guest is stopped and fenced, but never started.
        ON_FAILOVER "on-failover" in start_on_failover: bool = Words(&[("start", true), ("leave", false)]), default(|| true);
        /// Steps that stop the guest before a planned role change.
        ON_DEMOTE "on-demote" in on_demote: Vec<DemoteStep> = GUEST_STEPS, implied(guest_steps);
        /// Migrate it live when it is moved: peer (through the cluster's TLS), or the URI of the target's libvirt, with
        /// {node} or {address}.
        MIGRATE_TO "migrate-to": String = string("\"peer\" or a URI of libvirt", parse_target)
            => guest.migration.as_ref().map(|migration| migration.to.clone());
        /// Further options of virsh migrate.
        MIGRATE_OPTIONS "migrate-options": Vec<String> =
            Text("options of virsh migrate", parse_options, |words| words.join(" ")), implied(Vec::new)
            => guest.migration.as_ref().map(|migration| migration.options.clone());
        /// Domains of the guests that are started before it.
        AFTER "after": Vec<String> = List::Any, implied(Vec::new) => list(&guest.after);
        /// Domains of the guests that run on the other host while both hosts are healthy.
        APART_FROM "apart-from": Vec<String> = List::Any, implied(Vec::new) => list(&guest.apart_from);
        /// Copy its definition, UEFI variables and TPM state to the Secondary.
        REPLICATE_STATE "replicate-state" in replicate_state: bool = Flag, default(|| false);
        /// Paths of its unreplicated disks and directories that both hosts share, or whose data it may lose. With any
        /// other, it runs only on the host that has the data.
        ALLOW_UNREPLICATED "allow-unreplicated" in allow_unreplicated: Vec<String> = List::Any, default(Vec::new);
        /// always: it is also started again after a shutdown from within or by virsh, and after a preserved panic.
        RESTART "restart" in restart: RestartPolicy =
            Words(&[("on-failure", RestartPolicy::OnFailure), ("always", RestartPolicy::Always)]),
            default(RestartPolicy::default);
        /// How long it stays frozen without a lease before it is killed; 0s: it is killed at once.
        FREEZE_LIMIT "freeze-limit" in freeze_limit: Duration = TIME, default(|| Duration::from_secs(30 * 86_400));
    }

    service "resource.service" (service: &ServiceDefinition, guest: &GuestConfig), is_live: true; [] {
        /// systemd service units, started in this order and stopped in reverse.
        UNITS "units": Vec<String> = List::Any => list(&service.units);
        /// Guests (by domain) and services (by resource) that are started before it.
        AFTER "after": Vec<String> = List::Any, implied(Vec::new) => list(&guest.after);
        /// Guests and services that run on the other host while both hosts are healthy.
        APART_FROM "apart-from": Vec<String> = List::Any, implied(Vec::new) => list(&guest.apart_from);
        /// Steps that stop the service before a planned role change.
        ON_DEMOTE "on-demote": Vec<DemoteStep> = SERVICE_STEPS, implied(service_steps) => guest.on_demote.clone();
    }

    mount "resource.service.mount" (mount: &Mount), is_repeated: true; [] {
        /// Number of the volume with the filesystem.
        VOLUME "volume": u32 = Integer(0, 65_535), printed_default(|| 0) => u32::from(mount.volume);
        /// The mount point; created if missing.
        PATH "path": PathBuf = Text("a directory", parse_mount_point, path_text), required("\"/srv/NAME\"")
            => mount.path.clone();
        /// Type of the filesystem, such as ext4.
        TYPE "type": String = string("a type of filesystem", parse_fs_type), required("\"ext4\"")
            => mount.fs_type.clone();
        /// Mount options, as in fstab.
        OPTIONS "options": String = string("options of mount", parse_mount_options) => mount.options.clone();
    }

    floating_address "resource.service.address" (address: &Address), is_repeated: true; [] {
        /// IPv4 or IPv6 address with its prefix length, such as 192.168.1.50/24.
        IP "ip": (IpAddr, u8) =
            Text("an address with its prefix", parse_ip, |(ip, len)| format!("{ip}/{len}")),
            required("\"192.168.1.50/24\"") => (address.ip, address.prefix_len);
        /// The network interface, with the same name on both hosts.
        DEV "dev": String = string("a network interface", parse_interface), required("\"eth0\"")
            => address.interface.clone();
        /// A MAC address that moves with it, on a macvlan device above dev.
        MAC "mac": Mac = Text("a MAC address", parse_mac, Mac::to_string) => address.mac;
    }
}

const KEPT: Integer = Integer(0, 100_000);
const PROTOCOLS: Described<Words<ReplicationProtocol>> = Described(
    Words(&[
        ("C", ReplicationProtocol::C),
        ("B", ReplicationProtocol::B),
        ("A", ReplicationProtocol::A),
    ]),
    || reference("protocol"),
);
const SCHEDULES: Parsed<Option<Schedule>> =
    Text(WANTED, parse_schedule, |schedule| schedule_text(*schedule));
const STEPS: Parsed<Vec<DemoteStep>> = Text(
    "steps such as \"shutdown:60s,destroy\"",
    parse_demote_steps,
    |steps| demote_steps_text(steps),
);
const GUEST_STEPS: Described<Parsed<Vec<DemoteStep>>> = Described(
    STEPS,
    || json!({ "type": "string", "default": "shutdown:5m,kill-at-host-shutdown" }),
);
/// The schema spells the default in seconds, unlike the canonical form.
const SERVICE_STEPS: Described<Parsed<Vec<DemoteStep>>> = Described(
    STEPS,
    || json!({ "type": "string", "default": "shutdown:60s,destroy" }),
);

fn guest_steps() -> Vec<DemoteStep> {
    let shutdown = DemoteStep::Shutdown(Duration::from_secs(300));
    vec![shutdown, DemoteStep::KillAtHostShutdown]
}

fn service_steps() -> Vec<DemoteStep> {
    let shutdown = DemoteStep::Shutdown(Duration::from_secs(60));
    vec![shutdown, DemoteStep::Destroy]
}

/// An empty list is not written.
fn list(items: &[impl ToString]) -> Option<Vec<String>> {
    (!items.is_empty()).then(|| items.iter().map(ToString::to_string).collect())
}

fn path_text(path: &impl AsRef<Path>) -> String {
    path.as_ref().display().to_string()
}

fn rate_text(rate: &MaxRate) -> String {
    match rate {
        MaxRate::Auto => "auto".to_owned(),
        MaxRate::Unlimited => "unlimited".to_owned(),
        MaxRate::BytesPerSecond(rate) => format!("{}/s", size_text(*rate)),
    }
}

/// See [`TableKeys::path`].
pub(super) fn table_at(path: &str) -> Option<&'static TableKeys> {
    let is_at = |table: &&TableKeys| {
        table.path == path
            || table.is_inherited && path.strip_prefix("resource.") == Some(table.path)
    };
    TABLES.iter().copied().find(is_at)
}

/// Whether a change of the key `name` in the table at `path` takes effect without a restart.
pub(super) fn is_live(path: &str, name: &str) -> bool {
    let is_marked = |key: &&dyn AnyKey| key.name() == name && key.is_live();
    table_at(path).is_some_and(|table| table.is_live || table.keys.iter().any(is_marked))
}
