//! How long a daemon may work on each request. A request that causes another one includes that one's time, so no
//! caller gives up before its callee can answer.

use std::time::Duration;

use twinblk_api::{
    BackgroundRequest, Command, ContentQuery, GenerationStep, GuestStateStep, OperationRequest,
    PowerRequest, ReadinessStep, SnapshotStep, Verb,
};

use crate::wait::Timeout::{Brief, Change, Cluster, Disk, Guest, Peer, Query, Storage, Thread};
use crate::wait::fixed::{HOOK, PRE_PROMOTE_HOOK, REQUEST_MAX, STOP_PAUSE};

/// The callee answers from its memory.
const AT_ONCE: Duration = Duration::ZERO;

pub(super) fn work_time(command: &Command) -> Duration {
    match command {
        Command::Verb(verb) => of_verb(verb),
        Command::CheckForwarded { .. }
        | Command::Encryption
        | Command::NotifySync { .. }
        | Command::Power(PowerRequest::Report) => AT_ONCE,
        Command::ArrivePaused { .. } => Thread.get(),
        // A cluster stop must not wait behind an exchange with a peer whose disk hangs.
        Command::Power(PowerRequest::Refresh) => Peer + Brief,
        Command::PauseForwarded { .. } => STOP_PAUSE,
        Command::BackupEvent { .. } => Disk.get(),
        Command::Tunnel { .. } | Command::TunnelCheck { .. } => Query + Brief,
        Command::AcceptLoss { .. } | Command::DrillScratch { .. } | Command::Measure(_) => {
            Peer + Peer + Disk
        }
        Command::CheckFiles { .. } => of_verb(&Verb::FetchFiles),
        Command::NotifyRelay { .. } | Command::NotifyTest => HOOK + Thread,
        Command::GuestPart { .. } | Command::Replace(_) => REQUEST_MAX,
        Command::Content { query, .. } => match query {
            ContentQuery::UnixMillis
            | ContentQuery::SnapshotNumber
            | ContentQuery::Generations(Some(_)) => Brief.get(),
            ContentQuery::CheckUnused => Cluster.get(),
            _ => Storage.get(),
        },
        Command::GuestGeneration { step, .. } => match step {
            GenerationStep::Fetch { .. } | GenerationStep::FollowReset { .. } => Query.get(),
            _ => Change + Change,
        },
        Command::Readiness(step) => match step {
            ReadinessStep::Fingerprints { .. } => Brief.get(),
            ReadinessStep::MigrationSource { .. } => Query.get(),
            ReadinessStep::Assess { .. } => Change.get(),
            ReadinessStep::Prepare { .. } => Peer + Storage + Change,
            _ => Storage.get(),
        },
        Command::Operation { request } => match request {
            OperationRequest::List
            | OperationRequest::Background(BackgroundRequest::List { with_peer: false }) => AT_ONCE,
            OperationRequest::Refresh => Peer + Disk,
            OperationRequest::Background(BackgroundRequest::Query { .. }) => Storage + Query,
            _ => Cluster + Disk,
        },
        _ => Change.get(),
    }
}

fn of_verb(verb: &Verb) -> Duration {
    match verb {
        Verb::Status { .. }
        | Verb::Version
        | Verb::Host
        | Verb::Quorum
        | Verb::Why { .. }
        | Verb::WhatIf { .. }
        | Verb::History { .. } => AT_ONCE,
        Verb::ListFiles | Verb::AwaitGuest { .. } => Thread.get(),
        Verb::Room { size: None, .. } | Verb::Reexec => Disk.get(),
        Verb::PrePromote { .. } => PRE_PROMOTE_HOOK,
        Verb::ReleaseGuest { .. } => Query + Thread,
        Verb::DrillIsolate { .. } => Peer + Peer,
        Verb::Adjust { .. } => Cluster.get(),
        // It waits for other commands, for the disk, and for the voters.
        Verb::Up { .. } => Change + Change + Peer,
        Verb::FetchFiles => of_verb(&Verb::ListFiles) + Peer + Cluster,
        // Each of the two other nodes checks the files, and then fetches them.
        Verb::Apply { .. } => (of_verb(&Verb::FetchFiles) + Peer) * 4,
        Verb::BenchNet { time_ms, .. } => Duration::from_millis(*time_ms) + Cluster,
        Verb::GuestCheck { .. } | Verb::RefreshGuest { .. } | Verb::VolumeDel { .. } => {
            Storage + Change
        }
        Verb::Part { .. }
        | Verb::Disks { .. }
        | Verb::RemovePart { .. }
        | Verb::Resize { .. }
        | Verb::VolumeAdd { .. } => REQUEST_MAX,
        Verb::GuestState { step, .. } => match step {
            GuestStateStep::Fetch { .. } => Cluster.get(),
            GuestStateStep::Pull { .. } => Peer + Cluster + Disk,
            GuestStateStep::Unmirrored { .. } => Peer + Disk,
            _ => Change + Change,
        },
        Verb::Snapshot { step, .. } => match step {
            SnapshotStep::Follow => Peer.get(),
            SnapshotStep::Show | SnapshotStep::GuestState { .. } => Cluster.get(),
            SnapshotStep::Commit(_) => Peer + Cluster + Change,
            SnapshotStep::Prepare(..) => Storage + Storage + Change,
            // Both hosts prepare, and a guest is frozen or stopped.
            _ => (Storage + Storage + Guest) * 2,
        },
        _ => Change.get(),
    }
}
