//! The inputs, outputs and states of the state machine that runs a guest (a virtual machine, or a service) on whichever
//! of two hosts serves its replicated disks.
//!
//! For example, after a failover the daemon passes in [`ResourceRole::Primary`]. The machine reports
//! [`State::WaitingForFence`] while the old host may still run the guest, and then emits [`GuestAction::Create`],
//! [`GuestAction::Guard`] and [`GuestAction::Resume`]. The daemon carries out each order, and reports the guest's state
//! afterwards as [`Seen`].
//!
//! Terms:
//!
//! - A *resource* is the guest's set of replicated disks (*volumes*). The Primary serves it, and the Secondary receives
//!   the writes. The *view* is the cluster's agreed record of which node is Primary.
//! - An *activation* is one uninterrupted term of this node as Primary.
//! - A *lease* is the peer's promise not to take over for a short time. A guest may outlive the lease by at most the
//!   *start delay* (1 s by default), so a node that takes over waits that long.
//! - A *guardian* is a separate process that kills the guest after the lease has expired, even if the daemon hangs.
//! - A *domain* is the hypervisor's record of a guest.
//!
//! An *order* is one [`GuestAction`] that the machine gives the daemon, and a *probe* is a query of the guest's state.

use core::time::Duration;

use replicator::types::{GuestPhase, Instant};

/// This node's current role for the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceRole {
    /// This node does not serve the resource.
    Secondary {
        /// The newest known view names the peer as Primary, or an operator has put the resource on hold. A guest that
        /// still runs here must be killed.
        superseded: bool,
    },
    /// This node serves the resource, or is about to.
    Primary(ActivationFacts),
}

/// One activation: an uninterrupted term of this node as Primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActivationFacts {
    /// Number of the activation, counted from 1 since the daemon started.
    pub number: u64,
    /// Number of the latest activation, up to this one, that began after the peer was Primary or after a loss of
    /// acknowledged writes; 0 if there is none. A guest started before it has stale memory, and must be killed.
    pub taken: u64,
    /// Acknowledged writes may have been lost before this activation. A guest that was running then believes that they
    /// are durable.
    pub lossy: bool,
    /// How the Primary changed when this activation began.
    pub change: PrimaryChange,
    /// The replication engine is serving I/O.
    pub serves: bool,
    /// When the lease ends or ended; `None` while none is needed.
    pub lease: Option<Instant>,
}

/// How the Primary changed with an activation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrimaryChange {
    /// No change: this node was the previous Primary, too.
    None,
    /// The peer stopped its guest and handed the resource over, or the resource is new.
    Planned,
    /// A failover: the peer may just have lost the resource, and its guest may still run for the start delay.
    Unplanned,
}

/// How this node knows, in its newest activation, that the guest on the other host has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Fence {
    /// By a time bound: the guest has ended one start delay after the activation began, at the latest.
    #[default]
    Bound,
    /// The guest's own node or an operator has confirmed its end, so there is nothing to wait for.
    Proved,
    /// The configuration does not rely on the time bound alone: the guest is not started until the other host is known
    /// to be powered off, usually by a fence agent.
    Owed {
        /// Why fencing has failed; `None` while the first attempt is in progress.
        failure: Option<String>,
    },
}

impl Fence {
    /// Whether the guest waits until the other host is known to be off.
    pub fn is_owed(&self) -> bool {
        matches!(self, Self::Owed { .. })
    }
}

/// Identifies a process by its id and start time, since the kernel reuses ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId {
    /// Process id.
    pub pid: i32,
    /// Start time in clock ticks since boot.
    pub start: u64,
}

/// The result of one probe of the guest: its process according to the kernel, and its domain according to the
/// hypervisor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The guest's process, which uses the resource's disk.
    pub process: Option<ProcessId>,
    /// State of the domain according to the hypervisor, which may hang or be wrong.
    pub domain: Result<DomainState, Fault>,
    /// Whether a guardian watches that process; `None` if that was not checked.
    pub guarded: Option<bool>,
    /// Set if the guest's disk is *astray*: it is not the resource, or is unusable. This describes the running guest
    /// or, if none runs, the one that would be started.
    pub astray: Option<Fault>,
    /// Set if the guest is paused for a disk error.
    pub disk_error: Option<IoErrors>,
}

/// Where on the other host a guest has its newest data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataPlace {
    /// The host and the file, for people.
    Known(String),
    /// The record is lost, so it is not known whether there are such data at all.
    Lost,
}

/// The errors of a guest's disks, according to the hypervisor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IoErrors {
    /// Which disk has which error, for people.
    pub text: String,
    /// Whether one of the disks is out of space.
    pub is_out_of_space: bool,
}

/// State of a domain according to the hypervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DomainState {
    /// It runs.
    Running,
    /// It is paused, and its process exists.
    Paused(PauseReason),
    /// It is shutting down.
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

/// Why a guest is off.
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
    /// Whether the guest ended on purpose, by its own action or an operator's.
    pub fn is_meant(self) -> bool {
        matches!(self, Self::ByHand | Self::ByOthers | Self::Migrated)
    }
}

/// Why an operation on a guest failed, or would be unsafe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The hypervisor did not answer in time.
    TimedOut,
    /// The hypervisor does not know the domain.
    NoDomain,
    /// The domain has no disk that is this resource.
    OtherDisk,
    /// The guest's writes bypass replication: they go to a local file, such as the overlay of an external snapshot,
    /// instead of the resource.
    BypassesReplication {
        /// The disk, by its name in the guest.
        target: String,
        /// Where the writes go.
        file: String,
    },
    /// The volume is stale: the guest's latest writes bypassed replication, and are only on the other host.
    NewerThere(DataPlace),
    /// The guest writes to unreplicated disks or directories whose data this host does not have.
    ForeignStorage {
        /// The name of its resource.
        resource: String,
        /// Their paths.
        places: Vec<String>,
        /// The paths that the administrator has allowed so far.
        allowed: Vec<String>,
    },
    /// A guest of this resource that was started under another domain still runs; its process id.
    OtherGuest(i32),
    /// The hypervisor would restore saved memory that may be older than the volumes.
    StaleMemory {
        /// Name of the domain.
        domain: String,
    },
    /// The guest does not fit into this host's memory.
    NoRoom(Shortage),
    /// The guardian could not be started.
    NoGuardian(String),
    /// Any other error, usually in the hypervisor's words.
    Said(String),
}

impl Fault {
    /// The disk, by its name in the guest, whose writes go to a local file.
    pub fn bypassing_disk(&self) -> Option<&str> {
        match self {
            Self::BypassesReplication { target, .. } => Some(target),
            _ => None,
        }
    }
}

/// Why a guest does not fit into the memory that its host has for guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// Whether the two figures are measured memory use. Otherwise they are the guests' maximum sizes, counted against
    /// the limit `guest-memory`.
    pub is_measured: bool,
    /// The memory that this guest is expected to need.
    pub needed_bytes: u64,
    /// The memory that the other guests leave free.
    pub free_bytes: u64,
}

/// Identifies one order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrderId(pub u64);

/// An action that the state machine asks the daemon to carry out. An order to the hypervisor may take long or hang, and
/// at most one is in flight. The three signals are sent at once, regardless of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuestAction {
    /// Probe the guest's state.
    Look,
    /// Like [`GuestAction::Look`], but no decision depends on the answer, and the guest has probably not changed. The
    /// hypervisor's listing of all guests is sufficient.
    Glance,
    /// Probe the state, and also which storage currently backs the guest's disk.
    Inspect,
    /// Create the guest, paused.
    Create,
    /// Start a guardian for the process.
    Guard(ProcessId),
    /// Resume the paused guest.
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

/// Whether and how a guest has to be stopped, usually because its resource is about to be handed to the peer. The
/// variants are ordered from the weakest request to the strongest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stop {
    /// No stop is requested: the guest may run.
    #[default]
    No,
    /// The guest is being migrated to the other host. Let it run, and do not restart it when it ends.
    Migrates,
    /// Do not start the guest. If it is running nevertheless, leave it running, and let the request fail.
    KeptOff,
    /// Ask the guest to shut down as configured, but never end it by force, since no operator asked for force.
    /// Automatic moves use this, for example.
    Graceful,
    /// Stop the guest by the steps of `on-demote`, including force.
    Asked,
    /// Kill it at once.
    Forced,
}

impl Stop {
    /// The request for an operator's command, with or without `--force`.
    pub fn ordered(force: bool) -> Self {
        if force { Self::Forced } else { Self::Asked }
    }

    /// The stronger of two requests.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        self.max(other)
    }
}

/// Why a guest is kept off although this node continues to serve its resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hold {
    /// The guest is not kept off.
    #[default]
    None,
    /// The guest is kept off for the duration of a restart or a cluster stop.
    Temporary,
    /// The guest was shut down from within or through the hypervisor, and stays off until it is started again.
    SwitchedOff,
    /// An operator has stopped the guest, which stays off until it is started again.
    Stopped,
}

/// The progress of a live migration to this node, as reported by the source node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Arrival {
    /// No migration is in progress.
    #[default]
    None,
    /// A process of the guest will appear here, paused, and receive its memory.
    Awaited,
    /// The process here has received all memory, and the process on the source has ended.
    Released {
        /// Number of the only activation in which the guest may be resumed: the one that directly follows the source's.
        activation: u64,
    },
}

/// Why a guest is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillReason {
    /// The peer is Primary, or has been since the guest started.
    Superseded,
    /// The lease expired so long ago that the peer may soon start the guest.
    LeaseOver,
    /// An operator forced it.
    Forced,
    /// A migration to this node was aborted, so the volume may be newer than the process's memory.
    Abandoned,
}

/// Why this node has given up starting a guest. Only [`Blocked::StartFailed`] may still be retried periodically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocked {
    /// The start failed; this is the fault of the last attempt.
    StartFailed(Fault),
    /// The guest crashed too often.
    Flapping,
    /// Another client, such as a repair or restore tool, has used the volume while the guest was off.
    UnderRepair,
}

/// What a guest is doing on this node, for `status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Not checked yet.
    Unknown,
    /// Off, and not meant to run on this node.
    Off,
    /// Switched off from within or by somebody.
    OffByHand,
    /// It ended unexpectedly, and is not restarted because an operator has frozen automatic actions.
    Ended,
    /// Off, because `on-failover = "leave"` disables automatic starts and nobody has started it.
    Left,
    /// The start is delayed, since the guest may still run on the previous Primary.
    WaitingForFence {
        /// When it may be started; [`Instant::NEVER`] while that depends on [`Fence::Owed`].
        until: Instant,
    },
    /// The other host must be fenced first, and that has failed so far, for this reason.
    Unfenced(String),
    /// The resource is not served yet, or its lease is over.
    WaitingForDisk,
    /// A start has failed, and will be retried.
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
    /// It pauses on an I/O error each time it is resumed, although the resource is served.
    DiskFails {
        /// Set if the disk may not be the resource at all.
        astray: Option<Fault>,
        /// Which disk has which error, if that is known.
        error: Option<IoErrors>,
    },
    /// Its process is frozen, because the lease has expired or this node has stepped down.
    Frozen,
    /// It is being stopped on request.
    Stopping,
    /// It is still running after a request to stop it.
    StopFailed,
    /// Killed, but its process still exists.
    Killing(KillReason),
    /// It does not run, and an administrator should find out why.
    Blocked(Blocked),
}

impl State {
    /// The word that `status` shows.
    pub fn word(&self) -> &'static str {
        self.phase().word()
    }

    /// The state without its reason.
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
