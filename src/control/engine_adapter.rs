//! The seam between a resource's engine and its controller, which do not know each other's types: it turns what the
//! engine reports into inputs of the controller, and the controller's commands into inputs of the engine. The daemon
//! and the simulator both use it.
//!
//! Invariant: nothing is decided here, and every variant is named, so that a new one on either side cannot be
//! forgotten.

use replicator::engine::{AdminRequest, Event, Input};
use replicator::types::{Instant, StoreError};

use crate::controller::{EngineCommand, EngineReport};

/// The report to the controller for an event of the engine; `None` if the controller need not know.
#[must_use]
pub fn report_of(event: &Event) -> Option<EngineReport> {
    Some(match *event {
        Event::Replica(facts) => EngineReport::Replica(facts),
        Event::Detached => EngineReport::Detached,
        Event::DiskFailed(_) => EngineReport::DiskFailed,
        Event::PeerLost => EngineReport::PeerLost,
        Event::PeerBack => EngineReport::PeerBack,
        Event::PeerDiskFailed => EngineReport::PeerDiskFailed,
        Event::PeerBehind => EngineReport::PeerBehind,
        Event::PeerCaughtUp => EngineReport::PeerCaughtUp,
        Event::PeerGivesUpData => EngineReport::PeerGivesUpData,
        Event::PeerUnprepared => EngineReport::PeerUnprepared,
        Event::NotActivated { view } => EngineReport::NotActivated { view },
        Event::PeerLostWrites => EngineReport::PeerLostWrites,
        Event::Connected { peer_replica } => EngineReport::Connected { peer_replica },
        Event::Disconnected => EngineReport::Disconnected,
        Event::ResyncDone => EngineReport::ResyncDone,
        Event::AddPrepared {
            view,
            replica,
            attempt,
        } => EngineReport::AddPrepared {
            view,
            replica,
            attempt,
        },
        Event::AddAborted { attempt } => EngineReport::AddAborted { attempt },
        Event::LeavePrepared { view } => EngineReport::LeavePrepared { view },
        Event::ResizePrepared { view, size_blocks } => {
            EngineReport::ResizePrepared { view, size_blocks }
        }
        Event::Drained { seal, ok } => EngineReport::Drained { seal, ok },
        Event::Quiesced(order) => EngineReport::Quiesced(order),
        Event::Changed
        | Event::SnapshotWanted { .. }
        | Event::Verified(_)
        | Event::BlockRepaired(_)
        | Event::BlockCorrupt(_)
        | Event::VolumeClosed
        | Event::NoRoomForOptions { .. }
        | Event::BlockUnreadable(_)
        | Event::Attached(_)
        | Event::OtherDevice(_)
        | Event::DeviceReverted
        | Event::PutBack
        | Event::Refused(_)
        | Event::Serving
        | Event::NotServing => return None,
    })
}

/// The new end of the engine's lease, if `command` changes it. The lease travels beside the other commands, since
/// only its newest value counts, and may overtake them. So an engine that is activated is given it once more.
#[must_use]
pub fn lease_of(command: &EngineCommand) -> Option<Instant> {
    match command {
        EngineCommand::Lease { until } => Some(*until),
        // A lease of an earlier activation does not count for a new one, and after a step-down nothing is answered.
        EngineCommand::Activate(_) | EngineCommand::StepDown => Some(Instant::ZERO),
        _ => None,
    }
}

/// The input of the engine for a command of the controller; `None` if only the lease changes.
#[must_use]
pub fn input_of(command: EngineCommand) -> Option<Input> {
    Some(match command {
        EngineCommand::Lease { .. } => return None,
        EngineCommand::Activate(activation) => Input::Activate(Box::new(activation)),
        EngineCommand::StepDown => Input::StepDown,
        EngineCommand::Committed(view) => Input::Committed(Box::new(view)),
        EngineCommand::Learned(view) => Input::Learned(Box::new(view)),
        EngineCommand::Drain { seal } => Input::Drain { seal },
        EngineCommand::BeginAdd { view, attempt } => Input::BeginAdd { view, attempt },
        EngineCommand::ProposalAborted => Input::ProposalAborted,
        EngineCommand::Quiesce(order) => Input::Admin(AdminRequest::Quiesce(order)),
        EngineCommand::Unquiesce(order) => Input::Admin(AdminRequest::Unquiesce(order)),
        EngineCommand::Protocol(protocol) => Input::Admin(AdminRequest::Protocol(protocol)),
        EngineCommand::MarkDone { op, ok } => Input::MarkDone {
            op,
            result: if ok { Ok(()) } else { Err(StoreError) },
        },
    })
}
