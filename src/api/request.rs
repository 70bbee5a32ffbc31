//! Requests and answers of the control socket.

use core::time::Duration;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::apply::{ApplyReport, FileState};
use super::event::Event;
use super::guest_check::GuestCheckReport;
use super::guest_state::{GuestStateReport, GuestStateStep};
use super::history::HistoryReport;
use super::host::HostReport;
use super::net_bench::NetReport;
use super::provision::{DiskOrder, PartOrder, PartReport, RemoveStep};
use super::report::ErrorReport;
use super::snapshot::{SnapshotReport, SnapshotStep};
use super::status::Status;
use super::what_if::WhatIfReport;
use super::why::{QuorumReport, WhyReport};
use replicator::types::HostRequirement;

/// One request: one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// What to do.
    #[serde(flatten)]
    pub verb: Verb,
    /// The node that the request is about; absent: the node that answers. A daemon passes a request about another
    /// node on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// How long the client is willing to wait for what can still arrive; absent: the verb's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}

/// What a client can ask for. `resource` always names one configured resource: the client expands `all`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case")]
pub enum Verb {
    /// The snapshot of one resource or of all; answered by [`Response::Status`].
    Status { resource: Option<String> },
    /// Attach, connect and export the resource. Also ends a hold by an operator.
    Up { resource: String },
    /// Undo `up`; a Primary is demoted first. `force` disconnects NBD clients.
    Down {
        resource: String,
        #[serde(default)]
        force: bool,
    },
    /// Attach the backing device.
    Attach {
        resource: String,
        volume: Option<u16>,
    },
    /// Release the backing device.
    Detach {
        resource: String,
        volume: Option<u16>,
    },
    /// Connect to the peer, and reconnect whenever the connection is lost.
    Connect {
        resource: String,
        peer: Option<String>,
    },
    /// Drop the connection, and do not reconnect.
    Disconnect {
        resource: String,
        peer: Option<String>,
    },
    /// Become Primary. Waits for what can still arrive, and refuses at once if waiting cannot help. With `force` it
    /// goes ahead whatever the view and the voters say, if `yes_lose` is `RES@VIEW`, the resource and the newest
    /// view known: this gives up data that this replica lacks.
    Primary {
        resource: String,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        yes_lose: Option<String>,
    },
    /// Stop being Primary, and let no node take over automatically. `force` disconnects NBD clients.
    Secondary {
        resource: String,
        #[serde(default)]
        force: bool,
    },
    /// Make `to` the Primary in place of the present one. The present Primary answers, whichever node is asked.
    /// `passed_on`: another node took this one for the Primary, so it must not pass the request on again.
    /// `restart`: the guest is stopped and started again, even if it could be migrated.
    Move {
        resource: String,
        to: String,
        #[serde(default)]
        passed_on: bool,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        restart: bool,
    },
    /// Sent by the Primary before it stops anything for a move: ask the hook `pre-promote` of this node. Answered
    /// with E0495 if that refuses.
    PrePromote { resource: String },
    /// Sent by the Primary before it migrates the guest: let the guest's QEMU in, and keep it paused. One
    /// [`Response::Progress`] says that this holds. When the connection ends, a guest that was not released is killed.
    /// `ticket` tells this migration from others.
    AwaitGuest { resource: String, ticket: u64 },
    /// Sent by the old Primary once all of the guest was migrated, its own QEMU has ended, and `view` names the other
    /// node: let the guest of this `ticket` run. Answered when it does.
    ReleaseGuest {
        resource: String,
        ticket: u64,
        view: u64,
    },
    /// A step in replicating the definition, UEFI variables and TPM state of the resource's guest.
    GuestState {
        resource: String,
        step: GuestStateStep,
    },
    /// Move everything that the node serves to the other one, and take nothing over automatically until
    /// `node-resume`.
    NodeDrain,
    /// Before a shutdown: be in standby until the daemon ends, move the running guests to the other node, and ask for
    /// them back afterwards.
    NodeEvacuate,
    /// End `node-drain`: the node may take over again.
    NodeResume,
    /// While this is `on`, the node takes nothing over automatically, and hands nothing over when it stops.
    Maintenance { on: bool },
    /// While this is `on`, the node begins nothing automatically.
    FreezeAutomation { on: bool },
    /// An operator confirms that the node `dead` does not run: its leases need not be waited for.
    ConfirmFenced { dead: String },
    /// Give the node `voter` its vote back, after it has lost its voter store and has a new one. Each data node
    /// does this for the resources whose Primary it is.
    VoterReadmit { voter: String },
    /// Give the vote of the node `voter`, which is lost permanently, to the node that comes in its place.
    VoterReplace { voter: String },
    /// Cut the node `isolated` off for `time_ms`, from [`DRILL_DELAY`] on: it neither sends anything to the others
    /// nor hears them. It sends the others the same request, which they only note.
    DrillIsolate { isolated: String, time_ms: u64 },
    /// Hold the resource's resyncs, including future ones.
    PauseSync { resource: String },
    /// End the hold of resyncs on this node.
    ResumeSync { resource: String },
    /// Hold guests' writes. Done once all earlier ones are durable on every replica in sync.
    SuspendIo { resource: String },
    /// Let guests write again.
    ResumeIo { resource: String },
    /// A step in taking, removing or using a named snapshot of the resource.
    Snapshot {
        resource: String,
        step: SnapshotStep,
    },
    /// Make the volume larger: of this size in bytes, or as large as both disks allow. Answered by the
    /// Primary.
    Resize {
        resource: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        volume: Option<u16>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        size: Option<u64>,
    },
    /// Let a volume join the resource that the files of both nodes name behind the others, together with all
    /// waiting volumes before it. With `force` also if their disks are not empty. Answered by the Primary.
    VolumeAdd {
        resource: String,
        volume: u16,
        #[serde(default)]
        force: bool,
    },
    /// Make a volume, or all of them, a block device of this node, which must be Primary.
    Map {
        resource: String,
        volume: Option<u16>,
    },
    /// Undo `map`. With `force` also if the device is in use, whose requests then fail.
    Unmap {
        resource: String,
        volume: Option<u16>,
        #[serde(default)]
        force: bool,
    },
    /// Tell the resource's guest on this node the present size of a volume.
    RefreshGuest { resource: String, volume: u16 },
    /// Remove a volume of a resource: the last one, or one with a tombstone in the files. Its disks keep their data.
    VolumeDel { resource: String, volume: u16 },
    /// Sent by the node that carries out `VolumeDel`: what this node knows about the volume. `may_leave` also asks for
    /// guests that have it, and is refused if the node's files lack it. Answered by [`Response::VolumeUse`].
    VolumeUse {
        resource: String,
        volume: u16,
        may_leave: bool,
    },
    /// Asked by the Primary: how large the volume could be on this node; of several volumes, the last one. With
    /// `size` a metadata file is lengthened for it first. Answered by [`Response::Room`].
    Room {
        resource: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        size: Option<u64>,
        /// The asking node is about to become the first Primary, and its data may be copied over those of this node.
        #[serde(default)]
        gives_way: bool,
    },
    /// Limit the speed of the resource's resyncs, on both nodes.
    Resync { resource: String, max_rate: MaxRate },
    /// Let the resource's resync go before those of others, until it ends. Answered by the target of the resync.
    ResyncFirst { resource: String },
    /// Apply the files to what runs, for one resource or for all; with `dry_run` only report what would change.
    /// Answered by [`Response::Adjusted`].
    Adjust {
        resource: Option<String>,
        #[serde(default)]
        dry_run: bool,
    },
    /// Send the files, or the one that defines `resource`, to the other nodes, and adjust all. `force` also replaces
    /// files that were edited there. Answered by [`Response::Applied`].
    Apply {
        resource: Option<String>,
        #[serde(default)]
        dry_run: bool,
        #[serde(default)]
        force: bool,
    },
    /// Sent by another daemon: describe the configuration files; answered by [`Response::Files`].
    ListFiles,
    /// Sent by a data node: take the files that it offers, and adjust; answered by [`Response::Adjusted`].
    FetchFiles,
    /// Throw this Secondary's data away and copy everything from the peer.
    Invalidate {
        resource: String,
        from: String,
        /// Most bytes of data that only this replica has and that may be lost.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        yes_discard: Option<u64>,
    },
    /// Throw the peer's data away and copy everything from this node, which is asked and keeps its data.
    InvalidateRemote {
        resource: String,
        peer: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        yes_discard: Option<u64>,
    },
    /// Compare both replicas, and with `repair` write differing blocks again; or `stop` the running verify. `keep`:
    /// the node whose copy must be kept, which must be the Primary.
    Verify {
        resource: String,
        #[serde(default)]
        repair: bool,
        #[serde(default)]
        stop: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keep: Option<String>,
    },
    /// Send the snapshot as events, then each change until the client closes; with `now` the snapshot alone.
    /// Answered by [`Response::Event`] lines.
    Events2 {
        resource: Option<String>,
        #[serde(default)]
        now: bool,
    },
    /// Why the node is Primary of the resource, or is not; answered by [`Response::Why`].
    Why { resource: String },
    /// Which voters there are, and what they decided; answered by [`Response::Quorum`].
    Quorum,
    /// Describe the node's machine; answered by [`Response::Host`].
    Host,
    /// Whether the node's machine has what a guest needs; answered by [`Response::GuestCheck`].
    GuestCheck { requirements: Vec<HostRequirement> },
    /// What would happen to the resources if the node `kill` died now. Answered by [`Response::WhatIf`], from a
    /// data node that would survive, whichever node is asked.
    WhatIf { kill: String },
    /// The newest `count` decisions about the resource; answered by [`Response::History`].
    History { resource: String, count: u32 },
    /// Measure the connection to the node `peer` for about `time_ms`; answered by [`Response::Net`].
    BenchNet { peer: String, time_ms: u64 },
    /// Sent by the daemon that carries out `BenchNet`. After one [`Response::Progress`] the connection carries no
    /// more lines, but messages of `message_bytes`, each answered by 64 bytes, until the asking side closes it.
    /// `clear`: from then on without TLS, as the data links of that node are.
    AnswerNet { message_bytes: u64, clear: bool },
    /// Let no process but the asking one attach to the resource, until it closes this connection. `alone`:
    /// disconnect from the peer meanwhile. One [`Response::Progress`] says that the reservation holds.
    Reserve {
        resource: String,
        #[serde(default)]
        alone: bool,
    },
    /// Do this node's part of creating a resource; answered by [`Response::Part`].
    #[serde(rename = "half")]
    Part { order: Box<PartOrder> },
    /// Create or extend disks of a resource on this node; answered by [`Response::Part`].
    Disks { order: Box<DiskOrder> },
    /// End the resource for all voters: no node serves it any more, and its name is free. Refused while a node
    /// serves it, or may begin to automatically.
    End { resource: String },
    /// Do this node's part of removing a resource that has ended; answered by [`Response::Part`].
    #[serde(rename = "remove-half")]
    RemovePart { resource: String, step: RemoveStep },
    /// Restart the daemon's program in its place; its clients reconnect. Answered before it happens.
    Reexec,
    /// Which program answers; answered by [`Response::Version`].
    Version,
}

impl Verb {
    /// The resource that the request is about, if it names one.
    #[must_use]
    pub fn resource(&self) -> Option<&str> {
        match self {
            Self::Status { resource }
            | Self::Adjust { resource, .. }
            | Self::Apply { resource, .. }
            | Self::Events2 { resource, .. } => resource.as_deref(),
            Self::Up { resource }
            | Self::Down { resource, .. }
            | Self::Attach { resource, .. }
            | Self::Detach { resource, .. }
            | Self::Connect { resource, .. }
            | Self::Disconnect { resource, .. }
            | Self::Primary { resource, .. }
            | Self::Secondary { resource, .. }
            | Self::Move { resource, .. }
            | Self::PrePromote { resource }
            | Self::AwaitGuest { resource, .. }
            | Self::ReleaseGuest { resource, .. }
            | Self::GuestState { resource, .. }
            | Self::PauseSync { resource }
            | Self::ResumeSync { resource }
            | Self::SuspendIo { resource }
            | Self::ResumeIo { resource }
            | Self::Snapshot { resource, .. }
            | Self::Resize { resource, .. }
            | Self::VolumeAdd { resource, .. }
            | Self::VolumeDel { resource, .. }
            | Self::VolumeUse { resource, .. }
            | Self::Map { resource, .. }
            | Self::Unmap { resource, .. }
            | Self::RefreshGuest { resource, .. }
            | Self::Room { resource, .. }
            | Self::Resync { resource, .. }
            | Self::ResyncFirst { resource }
            | Self::Invalidate { resource, .. }
            | Self::InvalidateRemote { resource, .. }
            | Self::Verify { resource, .. }
            | Self::Why { resource }
            | Self::History { resource, .. }
            | Self::Reserve { resource, .. }
            | Self::End { resource }
            | Self::RemovePart { resource, .. } => Some(resource),
            Self::NodeDrain
            | Self::NodeEvacuate
            | Self::NodeResume
            | Self::Maintenance { .. }
            | Self::FreezeAutomation { .. }
            | Self::ConfirmFenced { .. }
            | Self::VoterReadmit { .. }
            | Self::VoterReplace { .. }
            | Self::DrillIsolate { .. }
            | Self::ListFiles
            | Self::FetchFiles
            | Self::Quorum
            | Self::Host
            | Self::GuestCheck { .. }
            | Self::WhatIf { .. }
            | Self::BenchNet { .. }
            | Self::AnswerNet { .. }
            | Self::Part { .. }
            | Self::Disks { .. }
            | Self::Reexec
            | Self::Version => None,
        }
    }

    /// The order as it was typed, for the history of its resource, or of all resources if it names none. `None` for
    /// requests that the history does not record.
    #[must_use]
    pub fn words(&self) -> Option<String> {
        let words = match self {
            Self::End { .. } => "remove",
            Self::Up { .. } => "up",
            Self::Down { .. } => "down",
            Self::Attach { .. } => "attach",
            Self::Detach { .. } => "detach",
            Self::Connect { .. } => "connect",
            Self::Disconnect { .. } => "disconnect",
            Self::PauseSync { .. } => "pause-sync",
            Self::ResumeSync { .. } => "resume-sync",
            Self::Resize { .. } => "resize",
            Self::VolumeAdd { volume, .. } => return Some(format!("volume add {volume}")),
            Self::VolumeDel { volume, .. } => return Some(format!("volume del {volume}")),
            Self::Map { .. } => "map",
            Self::Unmap { force: true, .. } => "unmap --force",
            Self::Unmap { .. } => "unmap",
            Self::SuspendIo { .. } => "suspend-io",
            Self::ResumeIo { .. } => "resume-io",
            Self::Snapshot { step, .. } => return step.words(),
            Self::Resync { .. } => "resync",
            Self::ResyncFirst { .. } => "resync --first",
            Self::Primary { force: true, .. } => "primary --force",
            Self::Primary { .. } => "primary",
            Self::Secondary { .. } => "secondary",
            Self::Invalidate { .. } => "invalidate",
            Self::InvalidateRemote { .. } => "invalidate-remote",
            Self::Verify { .. } => "verify",
            Self::Move { to, .. } => return Some(format!("move to {to}")),
            Self::NodeDrain => "node drain",
            Self::NodeEvacuate => "node evacuate",
            Self::NodeResume => "node resume",
            Self::Maintenance { on: true } => "maintenance on",
            Self::Maintenance { on: false } => "maintenance off",
            Self::FreezeAutomation { on: true } => "freeze-automation on",
            Self::FreezeAutomation { on: false } => "freeze-automation off",
            Self::ConfirmFenced { dead } => return Some(format!("confirm-fenced {dead}")),
            Self::DrillIsolate { isolated, .. } => {
                return Some(format!("drill isolate {isolated}"));
            }
            Self::VoterReadmit { voter } => return Some(format!("voter readmit {voter}")),
            Self::VoterReplace { voter } => return Some(format!("voter replace {voter}")),
            _ => return None,
        };
        Some(words.to_owned())
    }
}

/// Time between the answer to a drill order and the drill: the answer must still get out.
pub const DRILL_DELAY: Duration = Duration::from_millis(300);

/// Whether a node may be cut off for this long. In a shorter time possibly no beacon is missed, and nobody waits
/// for longer.
#[must_use]
pub fn drill_time_is_sane(time: Duration) -> bool {
    (Duration::from_millis(100)..=Duration::from_secs(60)).contains(&time)
}

/// Speed limit of resyncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MaxRate {
    /// As fast as possible without guests feeling it.
    Auto,
    /// As fast as the disks and the link allow, whatever guests feel.
    Unlimited,
    /// At most this many; not 0.
    BytesPerSecond(u64),
}

impl MaxRate {
    /// The limit in bytes a second, if it is one.
    #[must_use]
    pub fn limit(self) -> Option<u64> {
        match self {
            Self::Auto | Self::Unlimited => None,
            Self::BytesPerSecond(rate) => Some(rate),
        }
    }
}

/// One line of an answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case")]
pub enum Response {
    /// Final: the order is carried out, or there was nothing to do.
    Done {
        /// `false` if it was so already.
        changed: bool,
        /// For a person, without a full stop: "vm-web is up", "already up".
        message: String,
    },
    /// Final: it was not done.
    Error(ErrorReport),
    /// Not final: what is being waited for.
    Progress {
        /// For a person, without a full stop.
        message: String,
    },
    /// Final: the snapshot.
    Status(Box<Status>),
    /// One event of `events2`; final only for `now`, after [`Event::end_of_snapshot`].
    Event(Event),
    /// Final: how the files differ from what runs, and what was done about it.
    Adjusted {
        /// In the order of the keys' names, new and removed resources first.
        changes: Vec<ConfigChange>,
        /// The differences were only reported, and nothing was changed.
        dry_run: bool,
    },
    /// Final: the answer to [`Verb::Apply`].
    Applied(ApplyReport),
    /// Final: a node's configuration files.
    Files {
        /// By their paths below the configuration directory.
        files: BTreeMap<String, FileState>,
    },
    /// Final: the answer to [`Verb::Why`].
    Why(Box<WhyReport>),
    /// Final: the answer to [`GuestStateStep::Fetch`].
    GuestState(Box<GuestStateReport>),
    /// Final: what a node knows about the snapshots of a resource.
    Snapshots(Box<SnapshotReport>),
    /// Final: the voters.
    Quorum(Box<QuorumReport>),
    /// Final: the answer to [`Verb::Host`].
    Host(Box<HostReport>),
    /// Final: the answer to [`Verb::GuestCheck`].
    GuestCheck(Box<GuestCheckReport>),
    /// Final: the answer to [`Verb::WhatIf`].
    WhatIf(Box<WhatIfReport>),
    /// Final: the decisions about a resource.
    History(HistoryReport),
    /// Final: the measured performance of the connection to another node.
    Net(Box<NetReport>),
    /// Final: how large a volume could be on a node.
    Room(RoomReport),
    /// Final: what a node knows about a volume.
    VolumeUse(VolumeUse),
    /// Final: the result of a node's part of creating or removing a resource.
    #[serde(rename = "half")]
    Part(PartReport),
    /// Final: which program answers.
    Version(VersionInfo),
}

/// A difference between what a daemon runs with and its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChange {
    /// `net.timeout`, `vm-web.volume[0].disk`, or `resource vm-web` for all of it.
    pub key: String,
    /// Value in force, as TOML; absent for a whole resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Value in the files, as TOML.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// What happens to the difference.
    pub effect: ChangeEffect,
}

/// What happens to a difference between the files and what runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeEffect {
    /// It takes effect at once, without an interruption.
    Live,
    /// A new resource, which is known from now on.
    Added,
    /// A resource that is down is forgotten.
    Removed,
    /// The resource is up: it stays as it is until it is down and `adjust` is run again.
    WaitsForDown,
    /// Another disk for an existing replica: it keeps its own until `replace-disk`, which copies the data.
    WaitsForReplaceDisk,
    /// It takes effect at the next start of the daemon.
    WaitsForRestart,
    /// It applies to metadata created from now on; an existing volume is resized by order.
    ForNewMetadata,
    /// It applies to metadata created from now on. Existing replicas cannot change: where each of their volumes
    /// starts is fixed.
    OnlyForNewMetadata,
    /// A further volume of a resource: it is known from now on, and `volume add` makes it part of the resource.
    Waits,
    /// A volume that waited, before `volume add` or after `volume del`, and is not in the files any more: its disk is
    /// released.
    WaitsNoMore,
}

/// The line that `adjust` prints: `~ vm-web.failover  "auto" → "manual"  live`.
impl std::fmt::Display for ConfigChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (sign, words) = match self.effect {
            ChangeEffect::Live => ('~', "live, no interruption"),
            ChangeEffect::Added => (
                '+',
                "added; if the resource is new: twinadm create-md, then twinadm up",
            ),
            ChangeEffect::Removed => (
                '-',
                "removed from the running daemon; its disks and the history of its name are kept",
            ),
            ChangeEffect::WaitsForDown => {
                ('!', "not applied while it is up: twinadm down, adjust, up")
            }
            ChangeEffect::WaitsForReplaceDisk => (
                '!',
                "not applied; to copy the data to another disk: twinadm replace-disk RES NODE:PATH",
            ),
            ChangeEffect::WaitsForRestart => (
                '!',
                "applied at the next start of the daemon; twinadm reexec does that while guests run",
            ),
            ChangeEffect::ForNewMetadata => (
                '~',
                "for create-md only; to enlarge the present volume: twinadm resize",
            ),
            ChangeEffect::Waits => (
                '+',
                "added, but not part of the resource yet: twinadm volume add",
            ),
            ChangeEffect::WaitsNoMore => (
                '-',
                "removed, since it is not part of the resource; its disk is released",
            ),
            ChangeEffect::OnlyForNewMetadata => (
                '!',
                "for create-md only: a replica with metadata keeps its volumes, or is not attached",
            ),
        };
        write!(f, "{sign} {}", self.key)?;
        if self.from.is_some() || self.to.is_some() {
            let value = |value: &Option<String>| value.clone().unwrap_or("unset".to_owned());
            write!(f, "  {} → {}", value(&self.from), value(&self.to))?;
        }
        write!(f, "  {words}")
    }
}

/// How large the volumes of a resource can be on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomReport {
    /// Path of the data device.
    pub disk: String,
    /// Present length of the data device.
    pub disk_bytes: u64,
    /// Path of the metadata area.
    pub meta: String,
    /// Present length of the metadata area.
    pub meta_bytes: u64,
    /// Length that the metadata area needs for the requested size, if one was given.
    #[serde(default)]
    pub meta_needed_bytes: Option<u64>,
    /// A number that is equal on nodes whose configured volumes start at the same places; 0: the daemon is too old
    /// to report it.
    #[serde(default)]
    pub volumes: u32,
    /// The disks of volumes that wait to join, if they are not empty.
    #[serde(default)]
    pub occupied: Vec<String>,
    /// What is on the disks of a replica that has never held anything.
    #[serde(default)]
    pub new_disks: Vec<NewDisk>,
    /// What is on the disks is not known: one of them did not answer in time.
    #[serde(default)]
    pub disks_silent: bool,
}

/// What a node knows about the volume that `volume del` removes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUse {
    /// Size of the resource in blocks, in the newest view that the node has recorded durably or still uses, whichever
    /// is larger.
    pub recorded_blocks: Option<u64>,
    /// Like [`RoomReport::volumes`].
    pub volumes: u32,
    /// Whether the node's configuration in force defines the volume.
    pub is_named: bool,
    /// Guests that have the volume or will get it at their next start, as text for people. Empty if not asked for.
    pub users: Vec<String>,
    /// Whether the size of the resource is being changed.
    #[serde(default)]
    pub is_resizing: bool,
}

/// The disk of a replica that has never held anything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDisk {
    /// Path of the disk.
    pub disk: String,
    /// What is recognised on it, in words.
    pub content: Option<String>,
    /// Checksum of some places of the disk: two disks with the same one seem to hold the same.
    pub likeness: Option<u32>,
    /// Whether it still has only zeroes, if its metadata say that it had.
    pub still_zeroes: Option<bool>,
    /// Bytes of it that the volume has; 0: the daemon is too old to report it.
    #[serde(default)]
    pub volume_bytes: u64,
}

/// Which program answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VersionInfo {
    /// `twinblkd` or `twinblk-arbitrator`.
    pub program: String,
    /// Its version.
    pub version: String,
    /// The node it runs as.
    pub node: String,
    /// When it started, in seconds since 1970-01-01 UTC.
    #[serde(default)]
    pub started: f64,
    /// Digests of the configuration that it runs with: equal on nodes with the same files.
    #[serde(default)]
    pub config: Option<ConfigDigest>,
}

/// Digests by which nodes find out whether they run with the same files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigDigest {
    /// Digest of the cluster's name and its nodes: all that an arbitrator needs to have.
    pub cluster: String,
    /// Digest of everything, resources too; `None` on an arbitrator.
    pub all: Option<String>,
}

impl ConfigDigest {
    /// Whether a node that reports `theirs` runs with other files. With an arbitrator only the cluster and its
    /// nodes are compared.
    #[must_use]
    pub fn differs(&self, theirs: &Self) -> bool {
        match (&self.all, &theirs.all) {
            (Some(own), Some(theirs)) => own != theirs,
            _ => self.cluster != theirs.cluster,
        }
    }
}

impl Response {
    /// Whether nothing follows it. `events2` never ends by itself unless `now` was asked for.
    #[must_use]
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::Progress { .. } | Self::Event(_))
    }
}

impl From<Verb> for Request {
    fn from(verb: Verb) -> Self {
        Self {
            verb,
            node: None,
            timeout_ms: None,
        }
    }
}
