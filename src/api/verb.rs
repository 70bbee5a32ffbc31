//! The table of all requests that a daemon takes.
//!
//! A row has the request's fields, and these columns:
//!
//! | column | meaning |
//! |---|---|
//! | `access` | who may make it: a class of [`Access`] |
//! | `time` | how long the daemon may work on it, including the requests that it causes, so that no caller gives up first |
//! | `about` | the field that names its resource, if it has one |
//! | `history` | its words in the history of that resource, or of all; without them it is not recorded |
//! | `dry_run` | its command heeds `is_dry_run`, and then returns its plan after its checks |
//!
//! The macro `verbs!` makes the enum [`Verb`] and one method for each column from the rows, so a new request cannot
//! lack an access class or a time. A time is a sum of named timeout classes, such as `Peer` for a round trip and `Disk`
//! for a few durable writes. A *view* is the cluster's agreed record of a resource's Primary and in-sync replicas.
//!
//! The access classes are:
//!
//! - `Read`: any user of any node.
//! - `Operate`: root on any node, including the arbitrator, which is the third voter and holds no data.
//! - `Configure` and `Discard`: root on either host. The first changes the configuration or reads data, and the second
//!   may give up acknowledged writes.
//! - `Local`: root on the receiving node.
//! - `Daemon`: the daemon of the other host.
//!
//! Most requests come from `twinadm`, and the rest from another daemon or libvirt's hook. "This node" is the receiver,
//! and "the files" are its configuration files. A *hook* is a program that the daemon or libvirt runs at certain
//! events.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Access::{self, Configure, Daemon, Discard, Local, Operate, Read};
use crate::timeout::AT_ONCE;
use crate::timeout::Timeout::{Brief, Change, Cluster, Disk, Peer, Query, Storage, Thread};
use crate::timeout::fixed::{HOOK, PRE_PROMOTE_HOOK, REQUEST_MAX, STOP_PAUSE};
use crate::{
    BackupEvent, ContentQuery, DiskOrder, GenerationStep, GuestPart, GuestStateStep,
    HostRequirement, LibvirtAction, MaxRate, Measurement, NodeIntent, PartOrder, PowerRequest,
    ReadinessStep, RemoveStep, ReplaceStep, SnapshotStep, TaskRequest, TunnelStream,
};

macro_rules! verbs {
    ($(
        $(#[$meta:meta])*
        $name:ident
        $({ $($(#[$field_meta:meta])* $field:ident: $field_type:ty),* $(,)? })?
        $(($inner:ident: $inner_type:ty))?
        => access $access:expr, time $time:expr $(, about $about:ident)? $(, history $history:expr)?
        $(, dry_run $dry_run:literal)?;
    )*) => {
        /// What a client can ask for. `resource` always names one configured resource: the client expands `all`.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(tag = "verb", rename_all = "kebab-case")]
        pub enum Verb {
            $($(#[$meta])* $name $({ $($(#[$field_meta])* $field: $field_type),* })? $(($inner_type))?),*
        }

        #[allow(unused_variables, reason = "a column names only the fields that it needs")]
        impl Verb {
            /// Who may make the request.
            pub fn access(&self) -> Access {
                match self { $(Self::$name $({ $($field),* })? $(($inner))? => $access),* }
            }

            /// How long the daemon may work on the request.
            pub fn work_time(&self) -> Duration {
                match self { $(Self::$name $({ $($field),* })? $(($inner))? => $time.into()),* }
            }

            /// The resource that the request is about, if it names one.
            pub fn resource(&self) -> Option<&str> {
                match self { $(Self::$name $({ $($field),* })? $(($inner))? => column!($(name_in($about)?)?)),* }
            }

            /// The command as it was typed; `None` for requests that the history does not record.
            pub fn words(&self) -> Option<String> {
                match self { $(Self::$name $({ $($field),* })? $(($inner))? => column!($($history.into())?)),* }
            }

            /// Whether [`Verb::DryRun`] may carry the request.
            pub fn has_dry_run(&self) -> bool {
                match self { $(Self::$name { .. } => column!($($dry_run)?) == Some(true)),* }
            }
        }
    };
}

/// The value of a column that a row may leave out.
macro_rules! column {
    () => {
        None
    };
    ($value:expr) => {
        Some($value)
    };
}

/// Reads a field that always names a resource, or only sometimes.
fn name_in<'a>(field: impl Into<Option<&'a String>>) -> Option<&'a str> {
    field.into().map(String::as_str)
}

verbs! {
    /// The status of one resource or of all; answered by [`Reply::Status`].
    Status {
        resource: Option<String>,
        /// The client needs only the entry of `resource`, so the daemon need not examine the other resources. Daemons
        /// before 0.6.0 ignore this.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        brief: bool,
    } => access Read, time AT_ONCE, about resource;

    // The time of `Up` covers waits for other commands, for the disk, and for the voters.
    /// Attach, connect and export the resource. After `secondary`, this also allows automatic promotion again.
    Up { resource: String } => access Operate, time Change + Change + Peer, about resource, history "up", dry_run true;

    /// Undo `up`; a Primary is demoted first. `force` disconnects NBD clients.
    Down {
        resource: String,
        #[serde(default)]
        force: bool,
    } => access if *force { Discard } else { Operate }, time Change, about resource, history "down", dry_run true;

    /// Attach the backing device.
    Attach {
        resource: String,
        volume: Option<u16>,
    } => access Operate, time Change, about resource, history "attach", dry_run true;

    /// Release the backing device.
    Detach {
        resource: String,
        volume: Option<u16>,
    } => access Operate, time Change, about resource, history "detach", dry_run true;

    /// Connect to the peer, and reconnect whenever the connection is lost.
    Connect {
        resource: String,
        peer: Option<String>,
    } => access Operate, time Change, about resource, history "connect", dry_run true;

    /// Drop the connection, and do not reconnect.
    Disconnect {
        resource: String,
        peer: Option<String>,
    } => access Operate, time Change, about resource, history "disconnect", dry_run true;

    /// Become Primary. Waits for what can still arrive, and refuses at once if waiting cannot help. With `force` it
    /// goes ahead whatever the view and the voters say, if `yes_lose` is `RES@VIEW`, the resource and the newest
    /// view known: this gives up data that this replica lacks.
    Primary {
        resource: String,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        yes_lose: Option<String>,
    }
        => access if *force { Discard } else { Operate },
           time Change,
           about resource,
           history if *force { "primary --force" } else { "primary" }, dry_run true;

    /// Stop being Primary, and let no node take over automatically. `force` disconnects NBD clients.
    Secondary {
        resource: String,
        #[serde(default)]
        force: bool,
    } => access Operate, time Change, about resource, history "secondary", dry_run true;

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
    } => access Operate, time Change, about resource, history format!("move to {to}"), dry_run true;

    /// Sent by the Primary before it stops anything for a move: ask the hook `pre-promote` of this node. Answered
    /// with E0495 if that refuses.
    PrePromote { resource: String } => access Configure, time PRE_PROMOTE_HOOK, about resource;

    /// Sent by the Primary to the target before a live migration: admit the incoming QEMU to the volumes, and keep its
    /// guest paused. One [`Reply::Progress`] says that the target is ready. When the connection ends, the guest is
    /// killed unless [`Self::ReleaseGuest`] has arrived. `ticket` identifies this migration.
    AwaitGuest { resource: String, ticket: u64 } => access Daemon, time Thread, about resource;

    /// Sent by the old Primary once all of the guest was migrated, its own QEMU has ended, and `view` names the other
    /// node: let the guest of this `ticket` run. Answered when it does.
    ReleaseGuest {
        resource: String,
        ticket: u64,
        view: u64,
    } => access Daemon, time Query + Thread, about resource;

    /// A step in replicating the definition, UEFI variables and TPM state of the resource's guest.
    GuestState {
        resource: String,
        step: GuestStateStep,
    } => access step.access(), time step.work_time(), about resource;

    /// Move everything that the node serves to the other one, and take nothing over automatically until
    /// `node-resume`.
    NodeDrain => access Operate, time Change, history "node drain", dry_run true;

    /// Before a shutdown: be in standby until the daemon ends, move the running guests to the other node, and ask for
    /// them back afterwards.
    NodeEvacuate => access Operate, time Change, history "node evacuate", dry_run true;

    /// End `node-drain`: the node may take over again.
    NodeResume => access Operate, time Change, history "node resume", dry_run true;

    /// While this is `on`, the node takes nothing over automatically, and hands nothing over when it stops.
    Maintenance { on: bool }
        => access Operate, time Change, history if *on { "maintenance on" } else { "maintenance off" }, dry_run true;

    /// While this is `on`, the node begins nothing automatically.
    FreezeAutomation { on: bool }
        => access Operate, time Change, history if *on { "freeze-automation on" } else { "freeze-automation off" },
        dry_run true;

    /// An operator confirms that the node `dead` does not run: its leases need not be waited for.
    ConfirmFenced { dead: String }
        => access Discard, time Change, history format!("confirm-fenced {dead}"), dry_run true;

    /// Give the node `voter` its vote back, after it has lost its voter store and has a new one. Each data node
    /// does this for the resources whose Primary it is.
    VoterReadmit { voter: String }
        => access Operate, time Change, history format!("voter readmit {voter}"), dry_run true;

    /// Give the vote of the node `voter`, which is lost permanently, to the node that comes in its place.
    VoterReplace { voter: String }
        => access Operate, time Change, history format!("voter replace {voter}"), dry_run true;

    /// Cut the node `isolated` off for `time_ms`, from [`DRILL_DELAY`] on: it neither sends anything to the others
    /// nor hears them. It sends the others the same request, which they only note.
    DrillIsolate { isolated: String, time_ms: u64 }
        => access Operate, time Peer + Peer, history format!("drill isolate {isolated}"), dry_run true;

    /// Hold the resource's resyncs, including future ones.
    PauseSync { resource: String } => access Operate, time Change, about resource, history "pause-sync", dry_run true;

    /// End the hold of resyncs on this node.
    ResumeSync { resource: String } => access Operate, time Change, about resource, history "resume-sync", dry_run true;

    /// Hold guests' writes. Done once all earlier ones are durable on every replica in sync.
    SuspendIo { resource: String } => access Operate, time Change, about resource, history "suspend-io", dry_run true;

    /// Let guests write again.
    ResumeIo { resource: String } => access Operate, time Change, about resource, history "resume-io", dry_run true;

    /// A step in taking, removing or using a named snapshot of the resource.
    Snapshot {
        resource: String,
        step: SnapshotStep,
    } => access step.access(), time step.work_time(), about resource, history step.words()?;

    /// Make the volume larger: of this size in bytes, or as large as both disks allow. Answered by the
    /// Primary.
    Resize {
        resource: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        volume: Option<u16>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        size: Option<u64>,
    } => access Operate, time REQUEST_MAX, about resource, history "resize", dry_run true;

    /// Add a volume that the files of both nodes name after the existing ones, together with any configured volumes
    /// before it that have not been added yet. With `force` their disks need not be empty. Answered by the Primary.
    VolumeAdd {
        resource: String,
        volume: u16,
        #[serde(default)]
        force: bool,
    } => access Configure, time REQUEST_MAX, about resource, history format!("volume add {volume}"), dry_run true;

    /// Make a volume, or all of them, a block device of this node, which must be Primary.
    Map {
        resource: String,
        volume: Option<u16>,
    } => access Operate, time Change, about resource, history "map", dry_run true;

    /// Undo `map`. With `force` also if the device is in use, whose requests then fail.
    Unmap {
        resource: String,
        volume: Option<u16>,
        #[serde(default)]
        force: bool,
    } => access Operate, time Change, about resource, history if *force { "unmap --force" } else { "unmap" },
        dry_run true;

    /// Tell the resource's guest on this node the present size of a volume.
    RefreshGuest { resource: String, volume: u16 } => access Operate, time Storage + Change, about resource;

    /// Remove a volume of a resource: the last one, or one that the files mark as removed. Its disks keep their data.
    VolumeDel { resource: String, volume: u16 }
        => access Configure, time Storage + Change, about resource, history format!("volume del {volume}"),
        dry_run true;

    /// Sent by the node that carries out `VolumeDel`: what this node knows about the volume. `may_leave` also asks for
    /// guests that have it, and is refused if the node's files lack it. Answered by [`Reply::VolumeUse`].
    VolumeUse {
        resource: String,
        volume: u16,
        may_leave: bool,
    } => access Operate, time Change, about resource;

    /// Asked by the Primary: how large the volume could be on this node; of several volumes, the last one. With
    /// `size` a metadata file is lengthened for it first. Answered by [`Reply::Room`].
    Room {
        resource: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        size: Option<u64>,
        /// The asking node is about to become the first Primary, and its data may be copied over those of this node.
        #[serde(default)]
        #[serde(rename = "gives_way")]
allows_overwrite: bool,
    } => access Configure, time if size.is_some() { Change } else { Disk }, about resource;

    /// Limit the speed of the resource's resyncs, on both nodes.
    Resync { resource: String, max_rate: MaxRate }
        => access Operate, time Change, about resource, history "resync", dry_run true;

    /// Let the resource's resync go before those of others, until it ends. Answered by the target of the resync.
    ResyncFirst { resource: String }
        => access Operate, time Change, about resource, history "resync --first", dry_run true;

    /// Apply the files to what runs, for one resource or for all; with `dry_run` only report what would change.
    /// Answered by [`Reply::Adjusted`].
    Adjust {
        resource: Option<String>,
        #[serde(default)]
        dry_run: bool,
    } => access if *dry_run { Operate } else { Configure }, time Cluster, about resource;

    // Each of the two other nodes checks the files, and then fetches them.
    /// Send the files, or the one that defines `resource`, to the other nodes, and adjust all. `force` also replaces
    /// files that were edited there. Answered by [`Reply::Applied`].
    Apply {
        resource: Option<String>,
        #[serde(default)]
        dry_run: bool,
        #[serde(default)]
        force: bool,
    } => access Configure, time (Self::FetchFiles.work_time() + Peer) * 4, about resource;

    // `Operate` suffices, so that the arbitrator may ask. Its answer contains only `twinblk.toml`.
    /// Sent by another daemon: describe the configuration files; answered by [`Reply::Files`].
    ListFiles => access Operate, time Thread;

    /// Sent by a data node: take the files that it offers, and adjust; answered by [`Reply::Adjusted`].
    FetchFiles => access Daemon, time Self::ListFiles.work_time() + Peer + Cluster;

    /// Throw this Secondary's data away and copy everything from the peer.
    Invalidate {
        resource: String,
        from: String,
        /// Most bytes of data that only this replica has and that may be lost.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        yes_discard: Option<u64>,
    } => access Discard, time Change, about resource, history "invalidate", dry_run true;

    /// Throw the peer's data away and copy everything from this node, which is asked and keeps its data.
    InvalidateRemote {
        resource: String,
        peer: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        yes_discard: Option<u64>,
    } => access Discard, time Change, about resource, history "invalidate-remote", dry_run true;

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
    } => access if *repair { Discard } else { Operate }, time Change, about resource, history "verify", dry_run true;

    /// Send the present state as events, then each change until the client closes; with `now` only the present state.
    /// Answered by [`Reply::Event`] lines.
    Events2 {
        resource: Option<String>,
        #[serde(default)]
        now: bool,
    } => access Read, time Change, about resource;

    /// Why the node is Primary of the resource, or is not; answered by [`Reply::Why`].
    Why { resource: String } => access Read, time AT_ONCE, about resource;

    /// Which voters there are, and what they decided; answered by [`Reply::Quorum`].
    Quorum => access Read, time AT_ONCE;

    /// Describe the node's machine; answered by [`Reply::Host`].
    Host => access Read, time AT_ONCE;

    /// Whether the node's machine has what a guest needs; answered by [`Reply::GuestCheck`].
    GuestCheck { requirements: Vec<HostRequirement> } => access Configure, time Storage + Change;

    /// What would happen to the resources if the node `kill` died now. Answered by [`Reply::WhatIf`], from a
    /// data node that would survive, whichever node is asked.
    WhatIf { kill: String } => access Read, time AT_ONCE;

    /// The newest `count` decisions about the resource; answered by [`Reply::History`].
    History { resource: String, count: u32 } => access Read, time AT_ONCE, about resource;

    /// Measure the connection to the node `peer` for about `time_ms`; answered by [`Reply::Net`].
    BenchNet { peer: String, time_ms: u64 } => access Operate, time Duration::from_millis(*time_ms) + Cluster;

    /// Sent by the daemon that carries out `BenchNet`. After one [`Reply::Progress`] the connection carries no
    /// more lines, but messages of `message_bytes`, each answered by 64 bytes, until the asking side closes it.
    /// `clear`: from then on without TLS, as the data links of that node are.
    AnswerNet { message_bytes: u64, clear: bool } => access Operate, time Change;

    /// Let no process but the asking one attach to the resource, until it closes this connection. `alone`:
    /// disconnect from the peer meanwhile. One [`Reply::Progress`] says that the reservation holds.
    Reserve {
        resource: String,
        #[serde(default)]
        alone: bool,
    } => access Local, time Change, about resource;

    /// Do this node's part of creating a resource; answered by [`Reply::Part`].
    #[serde(rename = "half")]
    Part { order: Box<PartOrder> } => access Configure, time REQUEST_MAX;

    /// Create or extend disks of a resource on this node; answered by [`Reply::Part`].
    Disks { order: Box<DiskOrder> } => access Configure, time REQUEST_MAX;

    /// End the resource for all voters: no node serves it any more, and its name is free. Refused while a node
    /// serves it, or may begin to automatically.
    End { resource: String } => access Configure, time Change, about resource, history "remove", dry_run true;

    /// Do this node's part of removing a resource that has ended; answered by [`Reply::Part`].
    #[serde(rename = "remove-half")]
    RemovePart { resource: String, step: RemoveStep } => access Configure, time REQUEST_MAX, about resource;

    /// Restart the daemon's program in its place; its clients reconnect. Answered before it happens.
    Reexec => access Operate, time Disk, dry_run true;

    /// Which program answers; answered by [`Reply::Version`].
    Version => access Read, time AT_ONCE;

    /// Records an event of the backups of a resource. `stamp` is set when the peer passes an event on, and orders that
    /// event among the others.
    BackupEvent {
        resource: String,
        event: BackupEvent,
        stamp: Option<u64>,
    } => access Configure, time Disk, about resource, dry_run true;

    /// Between daemons: whether the files of the asking node would be taken, with these arguments of `apply`.
    CheckFiles {
        resource: Option<String>,
        force: bool,
    } => access Daemon, time Self::FetchFiles.work_time(), about resource;

    /// Accept that acknowledged writes may be lost: ends the warning about that, and allows failback again.
    AcceptLoss { resource: String } => access Discard, time Peer + Peer + Disk, about resource, dry_run true;

    /// A node's part in `node replace`.
    Replace(step: ReplaceStep) => access Configure, time REQUEST_MAX;

    /// Asks what a replica or snapshot holds.
    Content {
        resource: String,
        query: ContentQuery,
    } => access Configure, time query.work_time(), about resource;

    /// Asks which of a host's replicas are on encrypted disks.
    Encryption => access Read, time AT_ONCE;

    /// List, restore or reset the definition, UEFI variables and TPM state of a resource's guest.
    GuestGeneration {
        resource: String,
        step: GenerationStep,
    } => access step.access(), time step.work_time(), about resource;

    /// A host's part in renaming or deleting a resource's guest.
    GuestPart {
        resource: String,
        part: GuestPart,
    } => access Configure, time REQUEST_MAX, about resource;

    /// From libvirt's qemu hook: whether libvirt may continue. E0545 refuses.
    LibvirtHook(action: LibvirtAction) => access Local, time Change;

    /// Measure a node's paths or its voter store.
    Measure(subject: Measurement) => access Operate, time Peer + Peer + Disk;

    /// Between daemons, to coordinate notifications: the sender says whether it keeps running or is being stopped, and
    /// asks which problems this node reports.
    NotifySync { intent: NodeIntent } => access Operate, time AT_ONCE;

    /// Between daemons: try once to deliver `message`, the JSON of a notification that the asking host could not
    /// deliver, to `receiver`.
    NotifyRelay { receiver: String, message: String } => access Daemon, time HOOK + Thread;

    /// Send a test message to each receiver of `[notify]`.
    NotifyTest => access Operate, time HOOK + Thread;

    /// List or change the records of operations.
    Operation { request: TaskRequest } => access request.access(), time request.work_time();

    /// Confirm that `count` forwarded clients of `resource` have finished their handshakes. A *forwarded* client is
/// one whose NBD connection the Secondary relays to the Primary.
    CheckForwarded { resource: String, count: usize } => access Read, time AT_ONCE, about resource;

    /// Between daemons: pause the forwarded guests of `resources` that need it, until this connection ends.
    PauseForwarded { resources: Vec<String> } => access Daemon, time STOP_PAUSE;

    /// Start or stop a guest, a service or the cluster.
    Power(request: PowerRequest) => access request.access(), time request.work_time();

    /// Check or prepare a host for a guest or service.
    Readiness(step: ReadinessStep) => access Configure, time step.work_time();

    /// Between daemons: a stream of the awaited migration `ticket`. Its bytes follow one line of progress.
    Tunnel {
        resource: String,
        ticket: u64,
        stream: TunnelStream,
    } => access Daemon, time Query + Brief, about resource;

    /// Between daemons: whether the guest of the awaited migration `ticket` stays paused after its release.
    ArrivePaused {
        resource: String,
        ticket: u64,
        paused: bool,
    } => access Daemon, time Thread, about resource;

    /// Between daemons: whether [`Self::Tunnel`] would reach libvirt.
    TunnelCheck { resource: String } => access Daemon, time Query + Brief, about resource;

    /// Like [`Verb::NodeDrain`], but a guest that cannot migrate live is shut down, and started on the peer.
    DrainRestarting => access Operate, time Change, history "node drain --restart", dry_run true;

    /// Like [`Verb::NodeDrain`], but refused unless every guest that runs on the node migrates live.
    DrainLive => access Operate, time Change, history "node drain --live-only", dry_run true;

    /// Like [`Verb::DrillIsolate`] for the receiving node, but cuts off only the temporary resource on which `twinadm
    /// qualify` tests failover.
    DrillScratch { time_ms: u64 } => access Operate, time Peer + Peer + Disk;

    // The access class of `command` is checked once that is parsed.
    /// Run the checks of `command`, the JSON of another verb, where that would run, and change nothing. Answered by
    /// [`Reply::Plan`], or like the command if that is refused or has nothing to do.
    DryRun { command: String } => access Read, time Change;

    /// Whether all nodes would take their configuration files with these edits.
    CheckEdits { edits: Vec<crate::FileEdit> } => access Configure, time Change;
}
