//! What a node reports about the machine that it runs on, for `doctor` and for support.

use serde::{Deserialize, Serialize};

use super::report::ErrorReport;

use super::reply::VersionInfo;
use super::status::WatchdogStatus;

/// Value of [`HostReport::schema`].
pub const HOST_SCHEMA: &str = "twinblk.host/1";

/// One node and its machine. Nothing in it is secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HostReport {
    /// [`HOST_SCHEMA`].
    pub schema: String,
    /// The daemon that reports.
    pub daemon: VersionInfo,
    /// Time on its clock, in milliseconds since 1970-01-01 UTC.
    pub unix_millis: u64,
    /// Release of the kernel.
    pub kernel: Option<String>,
    /// The kernel's clock source, such as `tsc`.
    pub clock_source: Option<String>,
    /// `kernel.io_uring_disabled`, if the kernel has it; it should be 0.
    pub io_uring_disabled: Option<u32>,
    /// The state directory, which the daemon must not lose.
    pub state_dir: String,
    /// Free space there for the daemon.
    pub state_free_bytes: Option<u64>,
    /// The node's configured addresses, in order.
    pub addresses: Vec<AddressReport>,
    /// Disks with a write cache that the kernel was told not to flush: a power cut loses writes that were reported
    /// as durable.
    pub unflushed_disks: Vec<String>,
    /// The storage below the *voter store*, the file in which the node durably records its quorum votes; `None` if the
    /// kernel does not say.
    pub store: Option<StoreReport>,
    /// Disks of replicas in thin pools that a full resync may fill: it has to write zeroes there, and the pool has less
    /// room than all its volumes need.
    #[serde(default)]
    pub thin_disks: Vec<String>,
    /// What the node has found wrong with other programs on its machine: hooks, and LVM.
    #[serde(default)]
    pub findings: Vec<ErrorReport>,
    /// How fast the node records votes. `None` until its first test, a minute after the daemon has started.
    pub votes: Option<VotesReport>,
    /// Id of the machine's boot: the same for all daemons on one machine.
    pub boot_id: Option<String>,
    /// Hardware addresses of the machine's network interfaces, also of those that it has for its guests.
    #[serde(default)]
    pub cards: Vec<String>,
    /// The protections against delays on a busy machine that the kernel has denied this daemon: real-time scheduling
    /// (`priority`) and locked memory (`memory`).
    #[serde(default)]
    pub refused: Vec<String>,
    /// State of the watchdog, if the machine has guests and a watchdog is configured.
    pub watchdog: Option<WatchdogStatus>,
    /// Size of the machine's memory.
    pub memory_bytes: Option<u64>,
    /// How much of it guests may have together (`guest-memory`).
    pub guest_memory_bytes: Option<u64>,
    /// Guests that it would start, as its libvirt defines them.
    #[serde(default)]
    pub guests: Vec<GuestReport>,
}

/// What is below a node's state directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoreReport {
    /// Type of the filesystem, such as `ext4`.
    pub filesystem: String,
    /// Its mount options.
    pub options: Vec<String>,
    /// The disks below it, as far as they are known.
    pub disks: Vec<String>,
    /// The measured time of a write and its fsync, set only if it is implausibly short: all these disks rotate, and no
    /// platter is that fast. A volatile cache then probably acknowledges the flush.
    pub hasty_sync_seconds: Option<f64>,
}

/// How long a node needs to make its quorum votes durable for all resources at once. A failover after the death of a
/// host waits for that.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct VotesReport {
    /// The time that the last test took.
    pub seconds: f64,
    /// The longest time that `[quorum] timing` leaves for it.
    pub seconds_max: f64,
}

/// The hardware of a guest, as one host defines it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestReport {
    /// libvirt domain.
    pub domain: String,
    /// Most memory that the guest may have.
    pub memory_bytes: Option<u64>,
    /// Number of its processors.
    pub processors: Option<u32>,
    /// Addresses of its network cards, in order.
    pub cards: Vec<String>,
}

/// One address of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressReport {
    /// The address as configured.
    pub address: String,
    /// The interface that has the address; `None`: no interface has it.
    pub interface: Option<String>,
    /// Largest packet that the interface sends, in bytes.
    pub mtu: Option<u32>,
}
