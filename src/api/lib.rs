//! The protocol of the control socket: requests, answers, the status snapshot, events, errors.
//!
//! This crate has the types that the daemon `twinblkd` and the command-line tool `twinadm` share, and the pure
//! functions over them. It uses no socket, clock or JSON library: both sides bring their own.
//!
//! One connection carries one request. Each line is one JSON value:
//!
//! ```text
//! → {"verb":"primary","resource":"vm-web","timeout_ms":30000}
//! ← {"reply":"progress","message":"waiting for the first handshake with kvm-b"}      (any number)
//! ← {"reply":"done","changed":true,"message":"vm-web is Primary on kvm-a"}           (exactly one final)
//! ```
//!
//! `events2` is an exception: it has no final answer unless `now` was asked for, and the client ends it by closing
//! the connection. Another is `answer-net`, which only daemons send to each other: see [`Verb::AnswerNet`].

mod access;
mod apply;
mod background;
mod backup;
mod catalogue;
mod compression;
mod content;
mod disk_speed;
mod durability;
mod event;
mod guest_check;
mod guest_state;
mod history;
mod host;
mod job;
mod latency;
mod libvirt_hook;
mod measurement;
mod metrics;
mod net_bench;
mod notify;
mod path_quality;
mod plan;
mod pool;
mod power;
mod problem;
mod provision;
mod readiness;
mod replace;
mod reply;
mod report;
mod request;
mod restart_policy;
#[doc(hidden)]
pub mod samples;
mod snapshot;
mod status;
mod survival;
mod task;
pub mod text;
mod time;
pub mod timeout;
mod verb;
pub mod version;
mod what_if;
mod why;

pub use access::{Access, Caller};
pub use apply::{ApplyReport, Delivery, FileChange, FileOffer, FileState, NodeApplied};
pub use background::{BackgroundRequest, CommandOutput, TASK_RESULT_VARIABLE, TaskResult};
pub use backup::{BackupEvent, BackupPlan, BackupQuery, BackupTarget, OffsiteCopy};
pub use catalogue::Code;
pub use compression::CompressionStatus;
pub use content::{
    ContentQuery, ContentReport, Generations, OmittedStorage, PoolSpace, ResourceIdentity,
    SnapshotRoom,
};
pub use disk_speed::DiskSpeed;
pub use durability::DurabilityStatus;
pub use event::{Event, EventKind};
pub use guest_check::{GuestCheckReport, HostRequirement, PIVOTED_EXTENSION, UnmetRequirement};
pub use guest_state::{
    GenerationStep, GuestPart, GuestStateReport, GuestStateStatus, GuestStateStep, KeptState,
    StateLayout, StatePart,
};
pub use history::{HISTORY_SCHEMA, HistoryEntry, HistoryReport};
pub use host::{AddressReport, GuestReport, HOST_SCHEMA, HostReport, StoreReport, VotesReport};
pub use job::{GrowthRequest, Job, ResyncSnapshotStep, ServedVolume};
pub use latency::{LatencyStatus, WaitsStatus};
pub use libvirt_hook::{LibvirtAction, LibvirtOperation};
pub use measurement::{Measurement, Passage, PathProbe, VoteTimes};
pub use metrics::{METRICS, Metric, MetricKind};
pub use net_bench::{NetCase, NetEnd, NetReport};
pub use notify::{NodeIntent, NotifyDigest, TestDelivery, Topic, Urgency};
pub use path_quality::PathQuality;
pub use plan::{CommandPlan, FileEdit, GuestFate, GuestPlan};
pub use pool::{PoolKind, PoolStatus};
pub use power::{
    PowerAction, PowerReport, PowerRequest, RunIntent, StopBeginning, StopLeftovers, StopPhase,
    StopReport, WorkloadStatus,
};
pub use problem::{Advice, Cause, GuestNames, Place, Problem, Severity, by_cause, command_spans};
pub use provision::{
    Allocation, DiskOrder, DiskOrigin, NodePath, PartOrder, PartReport, PartStep, RememberedView,
    RemoveStep, SizedDisk,
};
pub use readiness::{
    GuestDescription, GuestFile, HostProfile, MigrationSource, PresentGuest, Processor,
    ReadinessReport, ReadinessStep,
};
pub use replace::{ReplaceStep, ReplicaOrder};
pub use reply::{
    ChangeEffect, ConfigChange, ConfigDigest, NewDisk, Reply, RoomReport, VersionInfo, VolumeUse,
};
pub use report::{ErrorCause, ErrorReport, exit};
pub use request::{DRILL_DELAY, MaxRate, Request, TunnelStream, drill_time_is_sane};
pub use restart_policy::RestartPolicy;
pub use snapshot::{
    Consistency, ContentCheck, ContentOrigin, NewSnapshot, Replacement, SNAPSHOT_NAME_LEN_MAX,
    SnapshotHosts, SnapshotInfo, SnapshotKind, SnapshotReport, SnapshotState, SnapshotStep,
    SnapshotVolume, StorageOrder, StorageStep, is_snapshot_name, snapshot_id, snapshot_order,
};
pub use status::{
    AilingStore, ArbitratorStatus, ByteSpan, CertificateStatus, ClusterStatus, DiskFault,
    FailoverStatus, GuestObstacle, GuestStatus, LastResync, LastVerify, LeasesStatus, MappedDevice,
    MappingState, NodeStatus, PAUSED_BY_USER, PathStatus, PeerStatus, PeerVolumeStatus, PingStatus,
    PlacementStatus, ResourceStatus, ResyncSnapshotStatus, ResyncStatus, SCHEMA, Status,
    UNREADABLE_BYTE, UnusedFile, VERIFY_DONE, VERIFY_REFUTED, Verification, VerifyStatus,
    VolumeStatistics, VolumeStatus, WatchdogStatus,
};
pub use survival::{
    Survival, SurvivalReason, SurvivalVerdict, UnprotectedGuest, UnprotectedGuests,
};
pub use task::{
    OPERATION_LOCKS, QUALIFY_RESOURCE, TaskChange, TaskKind, TaskList, TaskProgress, TaskRecord,
    TaskRequest, TaskState, Undo, UndoAction,
};
pub use time::{rfc3339_millis, rfc3339_seconds, unix_seconds};
pub use verb::Verb;
pub use what_if::{FateKind, FateReport, WHAT_IF_SCHEMA, WhatIfReport};
pub use why::{
    BallotReport, GrantReport, LeaseReport, NodeRelation, PeerReport, PreconditionReport,
    QUORUM_SCHEMA, QuorumReport, TimingReport, ViewReport, VoterReport, WHY_SCHEMA, WhyReport,
};

/// Longest request line that a daemon reads, in bytes. Names have at most 64 bytes, so any valid request is far
/// shorter; the connection of a longer one is closed.
pub const REQUEST_LEN_MAX: usize = 16 * 1024;

/// Longest answer line a client reads, in bytes: a status of some thousand resources.
pub const RESPONSE_LEN_MAX: usize = 16 * 1024 * 1024;
