//! Inputs, orders and states of a guest's state machine.

use core::time::Duration;

use replicator::types::{GuestPhase, Instant};

/// What this node may do with the resource, as of now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceRole {
    /// It does not serve.
    Secondary {
        /// The newest known view names the peer as Primary, or an operator holds the resource: a guest that still runs
        /// here must end.
        superseded: bool,
    },
    /// It serves, or is about to.
    Primary(ActivationFacts),
}

/// One activation of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActivationFacts {
    /// Number of the activation, counted from 1 since the daemon started.
    pub number: u64,
    /// Number of the newest activation up to this one that followed the other node, or a loss of acknowledged writes;
    /// 0 if none. Guests that are older must end.
    pub taken: u64,
    /// Acknowledged writes may have been lost before it: a guest that ran then takes them for durable.
    pub lossy: bool,
    /// How the Primary changed with it.
    pub change: PrimaryChange,
    /// The engine serves clients.
    pub serves: bool,
    /// When the lease ends or ended; `None` while none is needed.
    pub lease: Option<Instant>,
}

/// How the Primary changed with an activation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrimaryChange {
    /// It did not: this node was the Primary before, too.
    None,
    /// The other node stopped its guest and gave the resource away by order, or the resource is new.
    Planned,
    /// The other node may just have lost the resource, and its guest may still run for κ.
    Unplanned,
}

/// What is known about the end of the guest on the other host, in the newest activation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Fence {
    /// It has ended κ after the activation, at the latest.
    #[default]
    Bound,
    /// It has ended: its own node or an operator said so. Nothing is waited for.
    Proved,
    /// The site does not rely on κ alone: the guest is not started before the other host is known to be off.
    Owed {
        /// Why that is not known; `None` while the first try is under way.
        failure: Option<String>,
    },
}

impl Fence {
    /// Whether the guest waits until the other host is known to be off.
    #[must_use]
    pub fn is_owed(&self) -> bool {
        matches!(self, Self::Owed { .. })
    }
}

/// A process, identified by more than its id, which the system reuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId {
    /// Process id.
    pub pid: i32,
    /// Start time in clock ticks since boot.
    pub start: u64,
}

/// Result of one check: the process according to the kernel, the domain according to the hypervisor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The process that has the resource's disk.
    pub process: Option<ProcessId>,
    /// State of the domain according to the hypervisor, which may hang or be wrong.
    pub domain: Result<DomainState, Fault>,
    /// Whether a guardian listens for that process; `None`: not checked.
    pub guarded: Option<bool>,
    /// What is wrong with the disk of the running guest, or, if none runs, of the one that would be started.
    pub astray: Option<Fault>,
    /// If the guest is paused for a disk error: which disk has which error, in the hypervisor's words.
    pub disk_error: Option<String>,
}

/// State of a domain according to the hypervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DomainState {
    /// It runs.
    Running,
    /// It is paused, and its process exists.
    Paused(PauseReason),
    /// It is on its way down.
    ShuttingDown,
    /// It is off.
    Off(Ended),
}

/// Why a domain is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseReason {
    /// It was created paused and has never run.
    Starting,
    /// One of its disks returned an error.
    IoError,
    /// A migration has paused it, on either of its two hosts.
    Migration,
    /// Any other reason; usually somebody paused it.
    Other,
}

/// How a guest came to be off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It has not run since its host started.
    Never,
    /// It shut down, from within or because somebody asked it to: it should stay off.
    ByHand,
    /// Somebody destroyed or saved it: it should stay off, even if twinblk had asked it to shut down.
    ByOthers,
    /// It was migrated to another host. Unless twinblk did that, it should stay off here.
    Migrated,
    /// It ended in any other way.
    Crashed,
}

impl Ended {
    /// Whether people, or the guest itself, wanted it to end.
    #[must_use]
    pub fn is_meant(self) -> bool {
        matches!(self, Self::ByHand | Self::ByOthers | Self::Migrated)
    }
}

/// Why something could not be done with a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The hypervisor did not answer in time.
    TimedOut,
    /// The hypervisor does not know the domain.
    NoDomain,
    /// The domain has no disk that is this resource.
    OtherDisk,
    /// Its disk is not the resource itself any more but, for example, a snapshot's file: what the guest writes is not
    /// mirrored.
    PastMirror {
        /// The disk, by its name in the guest.
        target: String,
        /// Where the writes go.
        file: String,
    },
    /// The volume is older than the guest: what it wrote last is only on the other host. The text says where.
    NewerThere(String),
    /// One of its disks is not on this host.
    NotHere {
        /// The disk, by its name in the guest.
        target: String,
        /// Its device or file.
        path: String,
    },
    /// A guest of this resource that was started under another domain still runs; its process id.
    OtherGuest(i32),
    /// It does not fit into the memory that this host has for guests.
    NoRoom(Shortage),
    /// The guardian could not be started.
    NoGuardian(String),
    /// Any other error, usually in the hypervisor's words.
    Said(String),
}

/// Why a guest does not fit into the memory that its host has for guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// Most memory that it may have.
    pub needed_bytes: u64,
    /// What the other guests leave.
    pub free_bytes: u64,
}

/// Identifies one order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrderId(pub u64);

/// Something to be done with a guest. Orders to the hypervisor may take long or never end, and at most one is under
/// way; the three signals are sent at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Only check the guest's state.
    Look,
    /// Like [`Order::Look`], but nothing depends on the answer, and the guest has probably not changed: what the
    /// hypervisor has said about all guests will do.
    Glance,
    /// Check the state, and also what is behind its disk now.
    Inspect,
    /// Check the state, and discard saved memory of the guest, which is older than the volume.
    Forget,
    /// Create the guest, paused.
    Create,
    /// Start a guardian for the process.
    Guard(ProcessId),
    /// Let it run.
    Resume,
    /// Ask it to shut down.
    Shutdown,
    /// End it by force.
    Destroy,
    /// Signal: stop the process.
    Freeze(ProcessId),
    /// Signal: let the process continue.
    Thaw(ProcessId),
    /// Signal: end the process.
    Kill(ProcessId),
}

/// One step of `on-demote`, the configured way to stop a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStep {
    /// Ask the guest to shut down, and wait for this long.
    Shutdown(Duration),
    /// End it by force.
    Destroy,
}

/// What has to happen to a guest before its resource is given away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stop {
    /// Nothing: it may run.
    #[default]
    No,
    /// Let it run, and do not start it again when it has ended: it is being migrated to the other host.
    Migrates,
    /// Do not start it. If it runs all the same, let it: nobody ordered it to stop.
    KeptOff,
    /// Ask it to shut down, as configured, but never end it by force: no operator ordered that.
    Wished,
    /// Stop it as configured.
    Asked,
    /// Kill it at once.
    Forced,
}

impl Stop {
    /// What an operator's command asks for.
    #[must_use]
    pub fn ordered(force: bool) -> Self {
        if force { Self::Forced } else { Self::Asked }
    }

    /// The stronger of two wishes.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let both = [self, other];
        let order = [
            Self::Forced,
            Self::Asked,
            Self::Wished,
            Self::KeptOff,
            Self::Migrates,
        ];
        let strongest = order.into_iter().find(|it| both.contains(it));
        strongest.unwrap_or(Self::No)
    }
}

/// Why a guest is not started although its resource stays here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hold {
    #[default]
    None,
    /// For a restart or a cluster stop.
    Temporary,
    /// An operator has stopped it.
    Stopped,
}

/// How far a live migration of the guest to this node has come, by what the other node has said.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Arrival {
    /// There is none, or it is over.
    #[default]
    None,
    /// A process of the guest will appear here, paused, and receive its memory.
    Awaited,
    /// It has all of its memory, and its predecessor has ended.
    Released {
        /// Number of the only activation in which it may continue: the one that followed its predecessor directly.
        activation: u64,
    },
}

/// Why a guest is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillReason {
    /// The other node has the resource, or had it meanwhile.
    Superseded,
    /// The lease ended so long ago that the other node may soon start the guest.
    LeaseOver,
    /// An operator forced it.
    Forced,
    /// It was being migrated here, and that was given up: the volume may be newer than its memory.
    Abandoned,
}

/// Why starting a guest was given up. Only after [`Blocked::StartFailed`] it may still be tried from time to time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocked {
    /// Starting it failed; the fault of the last try.
    StartFailed(Fault),
    /// The guest crashed too often.
    Flapping,
    /// Somebody has used its volume while it was off.
    InHand,
}

/// What a guest is doing on this node, for `status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Not checked yet.
    Unknown,
    /// Off here, and nobody wants it on here.
    Off,
    /// Switched off from within or by somebody.
    OffByHand,
    /// It ended by itself, and automation is frozen.
    Ended,
    /// `on-failover = "leave"`, and nobody started it.
    Left,
    /// The old host's guest may still run.
    WaitingForFence {
        /// When it may be started; [`Instant::NEVER`] while that depends on [`Fence::Owed`].
        until: Instant,
    },
    /// The other host must be fenced first, and that has failed so far, for this reason.
    Unfenced(String),
    /// The resource is not served yet, or its lease is over.
    WaitingForDisk,
    /// Waiting for the next try.
    WaitingToRetry {
        /// When the next try may begin.
        until: Instant,
        /// What went wrong.
        fault: Fault,
    },
    /// Being started.
    Starting,
    /// It runs.
    Running {
        /// Why no guardian watches it.
        unguarded: Option<Fault>,
    },
    /// It runs, and what it writes is not mirrored.
    Unmirrored(Fault),
    /// It runs, and is being migrated to the other host.
    Migrating,
    /// It is being migrated to this host, and does not run here yet.
    Incoming,
    /// It is paused, but not by twinblk.
    Paused(PauseReason),
    /// It stops with a disk error each time it is resumed, although the resource is served.
    DiskFails {
        /// Why that disk may not be the resource at all.
        astray: Option<Fault>,
        /// Which disk has which error, if that is known.
        error: Option<String>,
    },
    /// Frozen since the lease ended.
    Frozen,
    /// It is being stopped by order.
    Stopping,
    /// It did not stop although it was ordered to.
    StopFailed,
    /// Killed, but its process still exists.
    Killing(KillReason),
    /// It does not run, and an administrator should find out why.
    Blocked(Blocked),
}

impl State {
    /// The word that `status` shows.
    #[must_use]
    pub fn word(&self) -> &'static str {
        self.phase().word()
    }

    /// The state without its reason.
    #[must_use]
    pub fn phase(&self) -> GuestPhase {
        match self {
            Self::Unknown => GuestPhase::Unknown,
            Self::Off | Self::OffByHand | Self::Ended | Self::Left => GuestPhase::Off,
            Self::WaitingForFence { .. } => GuestPhase::WaitingForFence,
            Self::WaitingForDisk => GuestPhase::WaitingForDisk,
            Self::WaitingToRetry { .. } => GuestPhase::WaitingToRetry,
            Self::Starting => GuestPhase::Starting,
            Self::Running { unguarded: None } => GuestPhase::Running,
            Self::Running { unguarded: Some(_) } => GuestPhase::Unguarded,
            Self::Unmirrored(_) => GuestPhase::Unmirrored,
            Self::Migrating => GuestPhase::Migrating,
            Self::Incoming => GuestPhase::Incoming,
            Self::DiskFails { .. } | Self::Paused(PauseReason::IoError) => GuestPhase::PausedIo,
            Self::Paused(_) => GuestPhase::Paused,
            Self::Frozen => GuestPhase::Frozen,
            Self::Stopping => GuestPhase::Stopping,
            Self::StopFailed => GuestPhase::StopFailed,
            Self::Killing(_) => GuestPhase::Killing,
            Self::Blocked(_) | Self::Unfenced(_) => GuestPhase::Blocked,
        }
    }
}
