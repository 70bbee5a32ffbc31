//! The answers of a daemon.
//!
//! A daemon answers each request ([`Verb`]) with lines of JSON, one [`Reply`] on each. `adjust` is the command that
//! puts edited configuration files into force. A *view* is the cluster's agreed record of a resource.
//!
//! This file also has the payloads of some replies: the changes that `adjust` reports ([`ConfigChange`]), a node's
//! answers about its disks before a resize, a first promotion or `volume del` ([`RoomReport`], [`VolumeUse`]), and the
//! version of a daemon with digests of its configuration ([`VersionInfo`]).

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    ApplyReport, ContentReport, ErrorReport, Event, FileState, GuestCheckReport, GuestDescription,
    GuestStateReport, HistoryReport, HostReport, KeptState, MigrationSource, NetReport,
    NotifyDigest, PartReport, PathProbe, PowerReport, QuorumReport, ReadinessReport,
    SnapshotReport, Status, TaskList, TestDelivery, VoteTimes, WhatIfReport, WhyReport,
};

/// One line of an answer. All but `Progress` and `Event` are final.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case")]
pub enum Reply {
    /// The request was carried out, or there was nothing to do.
    Done {
        /// `false` if the requested state held already.
        changed: bool,
        /// For a person, without a full stop: "vm-web is up", "already up".
        message: String,
    },
    /// The request was refused or has failed.
    Error(ErrorReport),
    /// An interim line that says what the daemon is waiting for.
    Progress {
        /// For a person, without a full stop.
        message: String,
    },
    /// The answer to [`Verb::DryRun`].
    Plan(Box<crate::CommandPlan>),
    /// The answer to `status`.
    Status(Box<Status>),
    /// One event of `events2`; final only for `now`, after [`Event::end_of_snapshot`].
    Event(Event),
    /// How the files differ from what runs, and what was done about it.
    Adjusted {
        /// In the order of the keys' names, new and removed resources first.
        changes: Vec<ConfigChange>,
        /// The differences were only reported, and nothing was changed.
        dry_run: bool,
    },
    /// The answer to [`Verb::Apply`].
    Applied(ApplyReport),
    /// A node's configuration files.
    Files {
        /// By their paths below the configuration directory.
        files: BTreeMap<String, FileState>,
    },
    /// The answer to [`Verb::Why`].
    Why(Box<WhyReport>),
    /// The answer to [`GuestStateStep::Fetch`].
    GuestState(Box<GuestStateReport>),
    /// What a node knows about the snapshots of a resource.
    Snapshots(Box<SnapshotReport>),
    /// The state of the quorum's voters (both hosts and the arbitrator), for `quorum show`.
    Quorum(Box<QuorumReport>),
    /// The answer to [`Verb::Host`].
    Host(Box<HostReport>),
    /// The answer to [`Verb::GuestCheck`].
    GuestCheck(Box<GuestCheckReport>),
    /// The answer to [`Verb::WhatIf`].
    WhatIf(Box<WhatIfReport>),
    /// The recorded decisions about a resource, for `history`.
    History(HistoryReport),
    /// The measured performance of the connection to another node.
    Net(Box<NetReport>),
    /// How large a volume could be on a node.
    Room(RoomReport),
    /// What a node knows about a volume.
    VolumeUse(VolumeUse),
    /// The result of a node's part of creating or removing a resource.
    #[serde(rename = "half")]
    Part(PartReport),
    /// Which program answers.
    Version(VersionInfo),
    /// The answer to [`Verb::Operation`].
    Operations(Box<TaskList>),
    /// What a command has printed that the daemon has run.
    CommandOutput(crate::CommandOutput),
    /// Tells the other host which guests and services run here, and which of them an operator has stopped.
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
        /// The length and the checksum of each file, in the order of the request; `None` for a file that cannot be
        /// read.
        files: Vec<Option<(u64, u32)>>,
    },
    /// The answer to [`Verb::NotifySync`].
    NotifyDigest(NotifyDigest),
    /// The answer to [`Verb::NotifyRelay`].
    NotifyRelayed {
        /// Why the receiver has not acknowledged the message.
        error: Option<String>,
    },
    /// The answer to [`Verb::NotifyTest`].
    NotifyTested {
        /// One for each receiver.
        deliveries: Vec<TestDelivery>,
    },
    /// The answer to [`Verb::Content`].
    Content(ContentReport),
    /// The answer to [`Verb::Encryption`].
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
    /// A guest's definition and the files that it needs, for the host that prepares to run it.
    GuestDescription(GuestDescription),
    /// The answer to [`ReadinessStep::MigrationSource`].
    MigrationSource(Box<MigrationSource>),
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
    /// It applies to metadata created from now on. An existing volume changes only through `twinadm resize`.
    ForNewMetadata,
    /// It applies to metadata created from now on. Existing replicas cannot change: where each of their volumes
    /// starts is fixed.
    OnlyForNewMetadata,
    /// The files name an additional volume of a resource. The daemon knows it from now on, but it *waits*: only `volume
    /// add` makes it part of the resource.
    Waits,
    /// The files no longer name a volume that was configured but not part of the resource, as before `volume add` or
    /// after `volume del`. Its disk is released.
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
    pub meta_needed_bytes: Option<u64>,
    /// A digest of where the configured volumes start within the resource. Nodes compare it to check that their
    /// configurations agree on the layout.
    #[serde(default)]
    pub volumes: u32,
    /// The disks that are not empty, among those of volumes that wait for `volume add`.
    #[serde(default)]
    pub occupied: Vec<String>,
    /// The existing content of each disk, if twinblk has never stored data in this replica.
    #[serde(default)]
    pub new_disks: Vec<NewDisk>,
    /// The content of the disks is unknown, because one of them did not answer in time.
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

/// Describes the existing content of a disk on which twinblk has never stored data, since the first resync may
/// overwrite it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDisk {
    /// Path of the disk.
    pub disk: String,
    /// What is recognised on it, in words.
    pub content: Option<String>,
    /// Checksum of a few sampled blocks. Two disks with the same checksum probably hold the same data.
    pub likeness: Option<u32>,
    /// Whether the disk still holds only zeroes. `None` unless its metadata say that it held only zeroes.
    pub still_zeroes: Option<bool>,
    /// How many bytes of the disk the volume occupies; 0 if that is unknown.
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
    pub fn differs(&self, theirs: &Self) -> bool {
        match (&self.all, &theirs.all) {
            (Some(own), Some(theirs)) => own != theirs,
            _ => self.cluster != theirs.cluster,
        }
    }
}

impl Reply {
    /// Whether nothing follows it. `events2` never ends by itself unless `now` was asked for.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::Progress { .. } | Self::Event(_))
    }
}
