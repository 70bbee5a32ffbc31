//! The types of a checked configuration, and look-ups on it.
//!
//! The structs that mirror a TOML table key by key, such as [`Config`] and [`ResourceConfig`], are generated from the
//! table of keys; their methods are here. A resource's *row* is the single address space that holds all its volumes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::meta::MetaOptions;
use replicator::types::{
    BlockCount, ByteLen, NodeId, ReplicationProtocol, ResourceId, VolumeId, VolumeRow,
};
use twinblk_api::text::quoted;

use super::address::NodeAddress;
use super::keys::{Config, GuestConfig, ResourceConfig};

/// What a node is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// Holds a replica of each resource.
    Data,
    /// Votes only.
    Arbitrator,
}

/// `[node.NAME]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// Its name: `uname -n` or the daemon's `--node`.
    pub name: String,
    /// Whether it holds data or only votes.
    pub role: NodeRole,
    /// Where it listens, TCP and UDP, in order of preference; never empty, unique in the cluster. A daemon
    /// adapts them to its host: see [`Config::resolve_interfaces`].
    pub addresses: Vec<SocketAddr>,
    /// The addresses as the files have them, which is the same on all hosts.
    pub written_addresses: Vec<NodeAddress>,
    /// This node's address in `[metrics] listen`, if that key is given by node and names this one. See
    /// [`Config::metrics_of`].
    pub metrics: Option<MetricsConfig>,
    /// URI of its libvirt.
    pub libvirt: String,
    /// `guest-memory`: how many bytes of memory its guests may have together. `None`: any number.
    pub guest_memory_bytes: Option<u64>,
}

/// Timing profiles for leases and takeovers, ordered from fast to slow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimingProfile {
    /// Takeover in about 0.7 s.
    Fast,
    /// Takeover in about 3 s.
    #[default]
    Default,
    /// Takeover in about 10 s, for slow or long links.
    Relaxed,
}

impl TimingProfile {
    /// The word for it in the configuration.
    pub fn word(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Default => "default",
            Self::Relaxed => "relaxed",
        }
    }
}

/// What a Primary without a majority does with its guests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnNoQuorum {
    /// Guests' requests wait.
    #[default]
    SuspendIo,
    /// Guests get I/O errors.
    IoError,
}

/// Whether the node fences itself by a hardware watchdog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WatchdogMode {
    /// Used only where it would not reset a healthy host that is just busy.
    #[default]
    Auto,
    Off,
    /// Always used, with its risks: no guest runs without one.
    Required,
}

/// Encryption between the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tls {
    /// All connections are encrypted.
    #[default]
    Required,
    /// All but the data links are encrypted.
    ControlOnly,
    /// Nothing is encrypted: allowed on loopback, or with `insecure = true`.
    Off,
}

impl Tls {
    /// The word for it in the configuration.
    pub fn word(self) -> &'static str {
        match self {
            Self::Required => "required",
            Self::ControlOnly => "control-only",
            Self::Off => "off",
        }
    }
}

/// Stands for a node's name in [`NbdConfig::socket_dir`].
pub(super) const NODE_IN_PATH: &str = "{node}";

/// `[nbd]`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NbdConfig {
    /// Connections per resource; never 0.
    pub max_connections: u32,
    /// TCP address of each data node; `None`: it does not listen.
    pub listen: [Option<SocketAddr>; 2],
    /// Directory of the certificates for TCP; `None`: clear text, on loopback addresses only.
    pub tls_dir: Option<PathBuf>,
    /// Directory of the Unix sockets, with `{node}` for a node's name; `None`: `nbd/` under the run directory.
    pub socket_dir: Option<String>,
}

/// `[metrics]`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MetricsConfig {
    /// Address of the metrics page; `None`: there is none.
    pub listen: Option<SocketAddr>,
    /// Whether the address is written in the file. If so, it is an error when the address is in use. If the default
    /// address is in use, that is only a warning.
    pub explicit: bool,
}

/// Where the log goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogTarget {
    /// journald under systemd, else stderr.
    #[default]
    Auto,
    /// journald.
    Journald,
    /// stderr.
    Stderr,
}

/// Whether a consistent replica is preserved before a resync overwrites parts of it, in case the source is lost midway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResyncSnapshot {
    /// It is not kept.
    #[default]
    None,
    /// By snapshots of its logical volumes.
    Lvm,
}

/// `[[resource.NAME.volume]]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeConfig {
    /// Number of the volume; there is always a volume 0.
    pub id: VolumeId,
    /// Configured size in whole blocks; `None`: as large as the smaller disk.
    pub size: Option<ByteLen>,
    /// A disk operation that takes longer counts as failed; `None`: never. The first volume's value counts for the
    /// whole resource.
    pub disk_timeout: Option<Duration>,
    /// `al-extents`, `bitmap-granularity` and `integrity`. The first volume's values count for the whole resource.
    pub options: MetaOptions,
    /// Its devices on each data node.
    pub replicas: [ReplicaPaths; 2],
}

/// Devices of one replica, absolute paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaPaths {
    /// The data.
    pub disk: PathBuf,
    /// The metadata, one area for all volumes of a resource; `None`: internal. See [`ResourceConfig::meta`].
    pub meta: Option<PathBuf>,
}

impl GuestConfig {
    /// The word for this workload in messages. A `GuestConfig` describes a virtual machine, or a service of systemd
    /// units and mounts.
    pub fn noun(&self) -> &'static str {
        match self.service {
            Some(_) => "service",
            None => "guest",
        }
    }

    /// The command that starts it by hand.
    pub fn start_command(&self) -> String {
        format!("twinadm start {}", quoted(&self.domain))
    }
}

/// A guest that is a QEMU process without libvirt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QemuConfig {
    /// The program that starts it, paused.
    pub program: PathBuf,
    /// The socket on which its QEMU speaks QMP.
    pub monitor: PathBuf,
}

/// One step of `on-demote`, which says how a guest is stopped when its host stops being Primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DemoteStep {
    /// Ask the guest to shut down, and wait this long.
    Shutdown(Duration),
    /// Kill the guest.
    Destroy,
    /// Kill the guest, but only if its host is shutting down.
    KillAtHostShutdown,
}

impl Config {
    /// The node with this name.
    pub fn node_named(&self, name: &str) -> Option<&NodeConfig> {
        self.node(self.node_id(name)?)
    }

    /// Takes those keys of the cluster from `new` that take effect without a restart.
    pub fn take_live_cluster_keys(&mut self, new: &Self) {
        self.take_live_keys(new);
        self.quorum.take_live_keys(&new.quorum);
        self.net.take_live_keys(&new.net);
        self.resync.take_live_keys(&new.resync);
        self.verify.take_live_keys(&new.verify);
        self.log.take_live_keys(&new.log);
        self.notify.take_live_keys(&new.notify);
        self.disk.take_live_keys(&new.disk);
        self.backup.clone_from(&new.backup);
        for (own, new) in self.nodes.iter_mut().zip(&new.nodes) {
            own.guest_memory_bytes = new.guest_memory_bytes;
        }
    }

    /// The id of the node called `name`.
    pub fn node_id(&self, name: &str) -> Option<NodeId> {
        NodeId::ALL
            .into_iter()
            .find(|id| self.node(*id).is_some_and(|node| node.name == name))
    }

    /// The node whose name differs from `host_name` only in capitals or a domain.
    pub fn node_with_similar_name(&self, host_name: &str) -> Option<&str> {
        let mut names = self.nodes.iter().map(|node| node.name.as_str());
        names.find(|name| super::units::is_same_host(name, host_name))
    }

    /// A node; `None` for the arbitrator when there is none.
    pub fn node(&self, id: NodeId) -> Option<&NodeConfig> {
        self.nodes.get(id.index())
    }

    /// Name of a node, for people; `arbitrator` when there is none.
    pub fn node_name(&self, id: NodeId) -> &str {
        self.node(id).map_or("arbitrator", |node| &node.name)
    }

    /// Directory of the NBD sockets of `node`, whose run directory is `run_dir`.
    pub fn nbd_directory(&self, node: NodeId, run_dir: &Path) -> PathBuf {
        match &self.nbd.socket_dir {
            Some(dir) => dir.replace(NODE_IN_PATH, self.node_name(node)).into(),
            None => run_dir.join("nbd"),
        }
    }

    /// Path of a resource's NBD socket on `node`, whose run directory is `run_dir`.
    pub fn nbd_socket(&self, node: NodeId, run_dir: &Path, resource: &str) -> PathBuf {
        let directory = self.nbd_directory(node, run_dir);
        directory.join(format!("{resource}.sock"))
    }

    /// The arbitrator, if there is one.
    pub fn arbitrator(&self) -> Option<&NodeConfig> {
        self.node(NodeId::ARBITRATOR)
    }

    /// When a write to `resource` is acknowledged.
    pub fn protocol_of(&self, resource: &ResourceConfig) -> ReplicationProtocol {
        resource.protocol.unwrap_or(self.net.protocol)
    }

    /// The resource called `name`.
    pub fn resource(&self, name: &str) -> Option<&ResourceConfig> {
        match self
            .resources
            .binary_search_by(|resource| resource.name.as_str().cmp(name))
        {
            Ok(at) => self.resources.get(at),
            // The resources are sorted when loaded, but a caller may have reordered them since.
            Err(_) => self.resources.iter().find(|resource| resource.name == name),
        }
    }

    /// Whether every address is a loopback address: all nodes are on one machine.
    pub fn is_loopback(&self) -> bool {
        are_on_one_machine(&self.nodes)
    }
}

/// Whether every address of `nodes` is a loopback address.
pub(super) fn are_on_one_machine(nodes: &[NodeConfig]) -> bool {
    let mut addresses = nodes.iter().flat_map(|node| &node.addresses);
    addresses.all(|address| address.ip().is_loopback())
}

impl ResourceConfig {
    /// Its data disks on `node`, in the order of its volumes.
    pub fn data_disks(&self, node: NodeId) -> impl Iterator<Item = &PathBuf> {
        self.volumes
            .iter()
            .map(move |volume| &volume.replica(node).disk)
    }

    /// The paths of all its disks and of its external metadata on `node`.
    pub fn replica_paths(&self, node: NodeId) -> impl Iterator<Item = &PathBuf> {
        let volumes = self.volumes.iter();
        volumes.flat_map(move |volume| volume.replica(node).all())
    }

    /// Its id on the wire and on disk; unique in a checked configuration.
    pub fn id(&self) -> ResourceId {
        ResourceId::of_name(&self.name)
    }

    /// Where the blocks of its volumes are in its row.
    pub fn row(&self) -> VolumeRow {
        if let Some(layout) = &self.layout {
            // For a checked configuration this never fails.
            return super::layout::row_of(layout, &self.volumes).unwrap_or_else(|_| layout.clone());
        }
        let sizes: Vec<_> = self
            .volumes
            .iter()
            .map(|volume| {
                let size = volume.size.unwrap_or(ByteLen(0));
                (volume.id, BlockCount::whole_blocks_in(size))
            })
            .collect();
        // For a checked configuration this never fails.
        VolumeRow::new(&sizes).unwrap_or_else(|| VolumeRow::only(VolumeId(0)))
    }

    /// The resource id that is stored in the replicas' metadata. With several volumes it also depends on their layout,
    /// so that metadata of another layout are refused.
    pub fn replica_id(&self) -> ResourceId {
        self.row().identity(self.id())
    }

    /// Every [`Self::replica_id`] that the metadata may hold: one for each prefix of the volumes, since the last ones
    /// may be configured but not added yet.
    pub fn replica_ids(&self) -> Vec<ResourceId> {
        let row = self.row();
        Vec::from_iter(row.beginnings().map(|row| row.identity(self.id())))
    }
}

impl VolumeConfig {
    /// The devices of `node`'s replica.
    ///
    /// # Panics
    /// For the arbitrator, which holds no data.
    pub fn replica(&self, node: NodeId) -> &ReplicaPaths {
        assert!(node.is_data(), "the arbitrator holds no data");
        &self.replicas[node.index()]
    }
}
