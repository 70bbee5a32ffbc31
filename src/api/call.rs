//! The open successors of [`Request`], [`Verb`] and [`Response`], which outside programs match exhaustively.
//!
//! Each wraps its predecessor, and has the same form on the socket. A new request or answer is a variant here. A daemon
//! that does not know a request answers with E1004.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::backup::BackupEvent;
use super::content::{ContentQuery, ContentReport};
use super::guest_state::{GenerationStep, KeptState};
use super::libvirt_hook::LibvirtAction;
use super::measurement::{Measurement, PathProbe, VoteTimes};
use super::notify::{NodeIntent, NotifyDigest, TestDelivery};
use super::operation::{OperationList, OperationRequest};
use super::power::{PowerReport, PowerRequest};
use super::readiness::{GuestDescription, MigrationSource, ReadinessReport, ReadinessStep};
use super::replace::ReplaceStep;
use super::request::{Request, Response, Verb};

/// One request: one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// What to do.
    #[serde(flatten)]
    pub command: Command,
    /// See [`Request::node`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// See [`Request::timeout_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// How long all waits for this request may take together, counted from its arrival. Versions before 0.5.0 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
}

/// What a client can ask for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case")]
pub enum Command {
    /// Records an event of the backups of a resource. The peer sends the stamp that orders it among the others.
    BackupEvent {
        resource: String,
        event: BackupEvent,
        stamp: Option<u64>,
    },
    /// Between daemons: whether the files of the asking node would be taken, with these arguments of `apply`.
    CheckFiles {
        resource: Option<String>,
        force: bool,
    },
    /// Ends the warning about a lossy view, and its hold on failback.
    AcceptLoss { resource: String },
    /// A node's part in `node replace`.
    Replace(ReplaceStep),
    /// Asks what a replica or snapshot holds.
    Content {
        resource: String,
        query: ContentQuery,
    },
    /// Asks which of a host's replicas are on encrypted disks.
    Encryption,
    /// List, restore or reset the definition, UEFI variables and TPM state of a resource's guest.
    GuestGeneration {
        resource: String,
        step: GenerationStep,
    },
    /// A host's part in renaming or deleting a resource's guest.
    GuestPart {
        resource: String,
        part: super::GuestPart,
    },
    /// From libvirt's qemu hook: whether libvirt may continue. E0545 refuses.
    LibvirtHook(LibvirtAction),
    /// Measure a node's paths or its voter store.
    Measure(Measurement),
    /// Between daemons: announces the intent of the asking host, and asks what this node reports.
    NotifySync { intent: NodeIntent },
    /// Between daemons: try once to deliver `message`, the JSON of a notification that the asking host could not
    /// deliver, to `receiver`.
    NotifyRelay { receiver: String, message: String },
    /// Send a test message to each receiver of `[notify]`.
    NotifyTest,
    /// List or change the records of operations.
    Operation { request: OperationRequest },
    /// Confirm that `count` forwarded clients of `resource` have finished their handshakes.
    CheckForwarded { resource: String, count: usize },
    /// Between daemons: pause the forwarded guests of `resources` that need it, until this connection ends.
    PauseForwarded { resources: Vec<String> },
    /// Start or stop a guest, a service or the cluster.
    Power(PowerRequest),
    /// Check or prepare a host for a guest or service.
    Readiness(ReadinessStep),
    /// Between daemons: a stream of the awaited migration `ticket`. Its bytes follow one line of progress.
    Tunnel {
        resource: String,
        ticket: u64,
        stream: TunnelStream,
    },
    /// Between daemons: whether the guest of the awaited migration `ticket` stays paused after its release.
    ArrivePaused {
        resource: String,
        ticket: u64,
        paused: bool,
    },
    /// Between daemons: whether [`Self::Tunnel`] would reach libvirt.
    TunnelCheck { resource: String },
    /// Like [`Verb::NodeDrain`], but a guest that cannot migrate live is shut down, and started on the peer.
    DrainRestarting,
    /// Like [`Verb::DrillIsolate`] of the node that gets it, but cuts off only the scratch resource of `qualify`.
    DrillScratch { time_ms: u64 },
    /// A request that version 0.2.0 knows.
    #[serde(untagged)]
    Verb(Verb),
}

/// What a connection of a live migration carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TunnelStream {
    /// Calls to the target's libvirt.
    Libvirt,
    /// The guest's memory, for the target's QEMU.
    Memory,
}

/// One line of an answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case")]
pub enum Reply {
    /// The answer to [`Command::Operation`].
    Operations(Box<OperationList>),
    /// What a command has printed that the daemon has run.
    CommandOutput(super::CommandOutput),
    /// What runs and what is stopped, for the other host.
    Power(Box<PowerReport>),
    /// Whether a host could run a guest or service.
    Readiness(ReadinessReport),
    /// The answer to [`ReadinessStep::Encryption`].
    PlaceEncryption {
        /// `None` if the kernel does not say.
        is_encrypted: Option<bool>,
    },
    /// The answer to [`ReadinessStep::Fingerprints`].
    Fingerprints {
        /// In the order of the question; `None` for a file that cannot be read.
        files: Vec<Option<(u64, u32)>>,
    },
    /// The answer to [`Command::NotifySync`].
    NotifyDigest(NotifyDigest),
    /// The answer to [`Command::NotifyRelay`].
    NotifyRelayed {
        /// Why the receiver has not acknowledged the message.
        error: Option<String>,
    },
    /// The answer to [`Command::NotifyTest`].
    NotifyTested {
        /// One for each receiver.
        deliveries: Vec<TestDelivery>,
    },
    /// The answer to [`Command::Content`].
    Content(ContentReport),
    /// The answer to [`Command::Encryption`].
    Encryption {
        /// Whether dm-crypt is below each volume, by names such as `vm-web/0`. `None` if the kernel does not say.
        volumes: BTreeMap<String, Option<bool>>,
    },
    /// The answer to [`Measurement::Paths`].
    Paths {
        /// One for each address of the other nodes.
        paths: Vec<PathProbe>,
    },
    /// The answer to [`Measurement::Votes`].
    Votes(VoteTimes),
    /// The answer to [`GenerationStep::List`].
    KeptStates {
        /// Oldest first.
        states: Vec<KeptState>,
    },
    /// A guest, for the other host.
    GuestDescription(GuestDescription),
    /// The answer to [`ReadinessStep::MigrationSource`].
    MigrationSource(Box<MigrationSource>),
    /// An answer that version 0.2.0 knows. All others are final.
    #[serde(untagged)]
    Response(Response),
}

impl Call {
    /// A request for `node`, or for the node that gets it.
    #[must_use]
    pub fn new(command: Command, node: Option<&str>) -> Self {
        Self {
            command,
            node: node.map(str::to_owned),
            timeout_ms: None,
            deadline_ms: None,
        }
    }
}

impl From<Request> for Call {
    fn from(request: Request) -> Self {
        Self {
            command: Command::Verb(request.verb),
            node: request.node,
            timeout_ms: request.timeout_ms,
            deadline_ms: None,
        }
    }
}
