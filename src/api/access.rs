//! The one table of who may make which request (docs/security.md#requests).
//!
//! A request can reach a daemon by the control socket or from another node, and a check at one of these entrances
//! misses the other. So the daemon asks this table before it carries out or forwards any request. The matches have no
//! wildcard: a new request does not compile until it has a row.
//!
//! A node that joins is no [`Caller`]. It has no certificate yet, so it cannot send a request at all.

use super::background::BackgroundRequest;
use super::call::Command;
use super::guest_state::{GenerationStep, GuestStateStep};
use super::operation::OperationRequest;
use super::power::PowerRequest;
use super::request::Verb;
use super::snapshot::SnapshotStep;

/// Who makes a request, as the node that carries it out sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A user of any node who is neither root nor the daemon's user.
    Reader,
    /// Root or the daemon's user on this node.
    Local,
    /// Another node that is a host: its daemon, or root there.
    Host,
    /// The arbitrator: its daemon, or root there.
    Arbitrator,
}

/// A class of requests that have the same callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Shows the state.
    Read,
    /// Changes what runs where, within the configuration in force, and gives up no acknowledged write.
    Operate,
    /// Changes the configuration in force, names a path, or reads a guest's data or definition. That amounts to root
    /// on the node.
    Configure,
    /// Overwrites a replica, or lets one serve that may lack acknowledged writes. Only a host can judge that, and the
    /// arbitrator is often a small machine that is less protected.
    Discard,
    /// Belongs to the process that sends it, or names one of its files.
    Local,
    /// A step of a host's daemon, which the called node completes with that host.
    Peer,
}

impl Access {
    /// Whether `caller` may make such a request.
    #[must_use]
    pub fn admits(self, caller: Caller) -> bool {
        match self {
            Self::Read => true,
            Self::Operate => caller != Caller::Reader,
            Self::Configure | Self::Discard => matches!(caller, Caller::Local | Caller::Host),
            Self::Local => caller == Caller::Local,
            Self::Peer => caller == Caller::Host,
        }
    }

    /// The class of a request.
    #[must_use]
    pub fn of(command: &Command) -> Self {
        match command {
            Command::Verb(verb) => Self::of_verb(verb),
            Command::Operation { request } => Self::of_operation(request),
            Command::CheckForwarded { .. }
            | Command::Encryption
            | Command::Power(PowerRequest::Report | PowerRequest::Refresh) => Self::Read,
            Command::Power(
                PowerRequest::Workload { .. }
                | PowerRequest::KeepOff { .. }
                | PowerRequest::ClusterStop { .. }
                | PowerRequest::ClusterStart { .. },
            )
            | Command::DrainRestarting
            | Command::DrillScratch { .. }
            | Command::Measure(_)
            | Command::NotifySync { .. }
            | Command::NotifyTest => Self::Operate,
            Command::AcceptLoss { .. } => Self::Discard,
            Command::BackupEvent { .. }
            | Command::Content { .. }
            | Command::GuestPart { .. }
            | Command::Readiness(_)
            | Command::Replace(_) => Self::Configure,
            Command::GuestGeneration { step, .. } => match step {
                GenerationStep::List
                | GenerationStep::Restore { .. }
                | GenerationStep::Begin { .. } => Self::Configure,
                GenerationStep::Fetch { .. } | GenerationStep::FollowReset { .. } => Self::Peer,
            },
            Command::LibvirtHook(_) => Self::Local,
            Command::ArrivePaused { .. }
            | Command::CheckFiles { .. }
            | Command::NotifyRelay { .. }
            | Command::PauseForwarded { .. }
            | Command::Tunnel { .. }
            | Command::TunnelCheck { .. } => Self::Peer,
        }
    }

    fn of_operation(request: &OperationRequest) -> Self {
        match request {
            OperationRequest::List
            | OperationRequest::Refresh
            | OperationRequest::Background(BackgroundRequest::List { .. }) => Self::Read,
            // Only `twinadm` can parse a command line, so the worker limits those of the arbitrator further.
            OperationRequest::Background(
                BackgroundRequest::Start(_)
                | BackgroundRequest::Query { .. }
                | BackgroundRequest::Log { .. }
                | BackgroundRequest::Cancel { .. },
            ) => Self::Operate,
            // Half-written volumes are served again afterwards.
            OperationRequest::Abandon { .. } => Self::Discard,
            OperationRequest::Probe { .. } => Self::Configure,
            OperationRequest::Begin { .. } | OperationRequest::Update { .. } => Self::Local,
        }
    }

    fn of_verb(verb: &Verb) -> Self {
        match verb {
            Verb::Events2 { .. }
            | Verb::History { .. }
            | Verb::Host
            | Verb::Quorum
            | Verb::Status { .. }
            | Verb::Version
            | Verb::WhatIf { .. }
            | Verb::Why { .. } => Self::Read,

            Verb::ConfirmFenced { .. }
            | Verb::Down { force: true, .. }
            | Verb::Invalidate { .. }
            | Verb::InvalidateRemote { .. }
            | Verb::Primary { force: true, .. }
            | Verb::Verify { repair: true, .. } => Self::Discard,

            Verb::Adjust { dry_run: true, .. }
            | Verb::AnswerNet { .. }
            | Verb::Attach { .. }
            | Verb::BenchNet { .. }
            | Verb::Connect { .. }
            | Verb::Detach { .. }
            | Verb::Disconnect { .. }
            | Verb::Down { force: false, .. }
            | Verb::DrillIsolate { .. }
            | Verb::FreezeAutomation { .. }
            | Verb::Maintenance { .. }
            | Verb::Map { .. }
            | Verb::Move { .. }
            | Verb::NodeDrain
            | Verb::NodeEvacuate
            | Verb::NodeResume
            | Verb::PauseSync { .. }
            | Verb::Primary { force: false, .. }
            | Verb::Reexec
            | Verb::RefreshGuest { .. }
            | Verb::Resize { .. }
            | Verb::ResumeIo { .. }
            | Verb::ResumeSync { .. }
            | Verb::Resync { .. }
            | Verb::ResyncFirst { .. }
            | Verb::Secondary { .. }
            | Verb::SuspendIo { .. }
            | Verb::Unmap { .. }
            | Verb::Up { .. }
            | Verb::Verify { repair: false, .. }
            | Verb::VolumeUse { .. }
            | Verb::VoterReadmit { .. }
            | Verb::VoterReplace { .. } => Self::Operate,
            // The arbitrator fetches `twinblk.toml` with it, and the answer has no other file then.
            Verb::ListFiles => Self::Operate,

            Verb::Adjust { dry_run: false, .. }
            | Verb::Apply { .. }
            | Verb::Disks { .. }
            | Verb::End { .. }
            | Verb::GuestCheck { .. }
            | Verb::Part { .. }
            | Verb::PrePromote { .. }
            | Verb::RemovePart { .. }
            | Verb::Room { .. }
            | Verb::VolumeAdd { .. }
            | Verb::VolumeDel { .. } => Self::Configure,

            Verb::Reserve { .. } => Self::Local,

            Verb::AwaitGuest { .. } | Verb::FetchFiles | Verb::ReleaseGuest { .. } => Self::Peer,

            Verb::GuestState { step, .. } => match step {
                GuestStateStep::Fetch { .. }
                | GuestStateStep::Forget { .. }
                | GuestStateStep::Send { .. } => Self::Configure,
                GuestStateStep::Define { .. } => Self::Local,
                GuestStateStep::Pull { .. } | GuestStateStep::Unmirrored { .. } => Self::Peer,
            },
            Verb::Snapshot { step, .. } => match step {
                SnapshotStep::Commit(_)
                | SnapshotStep::Create(_)
                | SnapshotStep::Follow
                | SnapshotStep::GuestState { .. }
                | SnapshotStep::List
                | SnapshotStep::Prepare(..)
                | SnapshotStep::Remove { .. }
                | SnapshotStep::Show
                | SnapshotStep::Take(..) => Self::Configure,
                // The peer reserves nothing with it, but learns where the command must run.
                SnapshotStep::Reserve => Self::Configure,
                SnapshotStep::Begin { .. }
                | SnapshotStep::End
                | SnapshotStep::RestoreGuest { .. }
                | SnapshotStep::Sync => Self::Local,
            },
        }
    }
}
