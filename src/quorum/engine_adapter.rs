//! Translates between a resource's *engine*, which replicates its writes, and the *controller*, which decides by
//! majority vote which node may serve it. Neither knows the other's types.
//!
//! For example, the engine's `Event::PeerLost` becomes `EngineReport::PeerLost`. The controller then has the voters
//! record a new *view* (who is Primary, and which replicas are in sync), and its `EngineCommand::Committed` becomes the
//! engine's `Input::Committed`. The daemon and the simulator both use this module.
//!
//! Invariant: nothing is decided here, and the translations name every variant, so that a new one on either side cannot
//! be forgotten.

use replicator::engine::{AdminRequest, Event, Input};
use replicator::types::{Instant, StoreError};

use crate::controller::{EngineCommand, EngineReport};

/// The report to the controller for an event of the engine; `None` if the controller need not know.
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

/// The new expiry time of the engine's lease, its permission to answer guests, if `command` changes it.
///
/// Only the newest value counts, so the lease bypasses the queue of the other commands and may overtake them. An engine
/// is therefore given its lease again when it is activated (made Primary).
pub fn lease_of(command: &EngineCommand) -> Option<Instant> {
    match command {
        EngineCommand::Lease { until } => Some(*until),
        // A lease of an earlier activation does not count for a new one, and after a step-down nothing is answered.
        EngineCommand::Activate(_) | EngineCommand::StepDown => Some(Instant::ZERO),
        _ => None,
    }
}

/// The input of the engine for a command of the controller; `None` if only the lease changes.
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
