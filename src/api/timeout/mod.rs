//! The timeout classes, and the factor that adapts them to a slow host, such as an emulated one.
//!
//! Code does not state a timeout in seconds. It names the class of what it waits for, as a [`Timeout`], and adds
//! classes for a wait that has several parts. Timeouts that must not be scaled are in [`fixed`].

use std::ops::Add;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

pub mod fixed;

/// The time for a request that the daemon answers from its memory.
pub(crate) const AT_ONCE: Duration = Duration::ZERO;

/// The configuration key that multiplies all classes.
pub const SCALE_KEY: &str = "cluster.timeout-scale";

static SCALE: AtomicU32 = AtomicU32::new(1);

/// The subject of a wait. A request that makes the peer read its disk takes `Timeout::Peer + Timeout::Disk`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// An event that is imminent if it comes at all, such as the exit of a killed process.
    Brief,
    /// A round trip to another node, which answers from its memory.
    Peer,
    /// Another thread or process of this host answers from its memory.
    Thread,
    /// A few reads or durable writes.
    Disk,
    /// libvirt, QEMU or another program answers a question.
    Query,
    /// The quorum logic or the replication engine carries out a command, which takes a vote and a few durable writes.
    Commit,
    /// The nodes reach a state, such as a connection, a role, or a new agreement on who is Primary.
    Cluster,
    /// libvirt, QEMU or systemd changes something.
    Change,
    /// LVM, ZFS or a guest's agent, which wait for queued I/O.
    Storage,
    /// A guest starts. Also the longest stall of throttled work, such as a verify.
    Guest,
}

impl Timeout {
    /// The time of this class on this host.
    pub fn get(self) -> Duration {
        scaled(Duration::from_secs(match self {
            Self::Brief => 2,
            Self::Peer => 4,
            Self::Thread => 5,
            Self::Disk | Self::Query => 10,
            Self::Commit => 15,
            Self::Cluster => 30,
            Self::Change => 60,
            Self::Storage => 120,
            Self::Guest => 300,
        }))
    }
}

impl From<Timeout> for Duration {
    fn from(class: Timeout) -> Self {
        class.get()
    }
}

impl Add for Timeout {
    type Output = Duration;

    fn add(self, other: Self) -> Duration {
        self.get() + other
    }
}

impl Add<Timeout> for Duration {
    type Output = Self;

    fn add(self, class: Timeout) -> Self {
        self.saturating_add(class.get())
    }
}

/// Sets the value of [`SCALE_KEY`] for this process.
pub fn set_scale(factor: u32) {
    SCALE.store(factor.max(1), Ordering::Relaxed);
}

/// Applies [`SCALE_KEY`] to a time that no class describes, such as the documented default of a flag.
pub fn scaled(time: Duration) -> Duration {
    time.saturating_mul(SCALE.load(Ordering::Relaxed))
}
