//! Answers questions about the two replicas of a resource, above all whether a verify has found differences that are
//! still unrepaired.
//!
//! A [`Snapshot`] is a copy of the state of the resource's replication engine. The engine knows only the verifies and
//! resyncs since it was started. So its result is combined with three fields of the daemon's shared state
//! ([`ResourceBoard`]): `found`, the stored result of an earlier verify; `peer_found_at`, when the peer last reported
//! differences; and `settled`, when the peer last reported that the copies are equal. The newest knowledge wins.
//!
//! The functions at the end tell whether a resync is running, and whether this node serves the resource.

use replicator::engine::{Snapshot, VerifyEnd};
use replicator::types::{Instant, ReplicationState, ResourceId, Role};
use twinblk_api::LastVerify;

use super::board::{Board, BoardState, ResourceBoard};
use twinblk_host::config::ResourceConfig;

/// Whether both copies are equal, as far as the engine knows.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Copies {
    Unknown,
    Equal,
    Differ,
}

/// Whether the copies are equal by the engine's last verify or full resync, whichever is newer. `settled` is when the
/// peer last reported equal copies, which overrules differences that a verify here had found before.
pub(crate) fn copies(engine: &Snapshot, settled: Option<Instant>) -> Copies {
    if engine
        .verify
        .as_ref()
        .is_some_and(|verify| verify.end.is_none())
    {
        return Copies::Unknown;
    }
    let copied = engine
        .resync
        .filter(|resync| resync.full && resync.ended.is_some());
    let Some((report, (end, why))) = engine
        .verify
        .as_ref()
        .and_then(|verify| Some((verify, verify.end?)))
    else {
        return match copied {
            Some(_) => Copies::Equal,
            None => Copies::Unknown,
        };
    };
    if copied.is_some_and(|copy| copy.began >= end) {
        return Copies::Equal;
    }
    let found = report.differing_blocks + report.unreadable_blocks;
    match found > report.repaired_blocks {
        true if settled.is_some_and(|settled| end <= settled) => Copies::Unknown,
        true => Copies::Differ,
        false if why == VerifyEnd::Done => Copies::Equal,
        false => Copies::Unknown,
    }
}

/// When this engine last compared or copied everything.
pub(crate) fn learnt_at(engine: &Snapshot) -> Option<Instant> {
    let compared = engine.verify.as_ref().and_then(|verify| verify.end);
    let copied = engine
        .resync
        .filter(|resync| resync.full)
        .and_then(|resync| resync.ended);
    compared.map(|(at, _)| at).max(copied)
}

/// The `why` of a stand-in verify result, used when the stored result was unreadable. The copies may then differ.
pub(crate) const VERIFY_LOST: &str = "result lost";

/// Whether `verify` only stands in for an unknown result.
pub(crate) fn is_lost(verify: &LastVerify) -> bool {
    verify.why.as_deref() == Some(VERIFY_LOST)
}

/// Whether the copies of a resource count as different only because a result is lost.
pub(crate) fn is_result_lost(board: &Board, resource: ResourceId) -> bool {
    let found = board.read(|board| board.resources.get(&resource)?.found.clone());
    found.as_ref().is_some_and(is_lost)
}

/// Whether both copies differ, as far as is known, and nobody has repaired that. A [lost](is_lost) result counts, too.
pub(crate) fn differs(known: &ResourceBoard) -> bool {
    let engine = known.shard.as_ref().map(|shard| &shard.engine);
    let newest = engine.filter(|engine| learnt_at(engine) > known.peer_found_at);
    match newest.map(|engine| copies(engine, known.settled)) {
        Some(Copies::Equal) => false,
        Some(Copies::Differ) => true,
        Some(Copies::Unknown) | None => known.found.is_some(),
    }
}

/// Whether the stored result `found` is out of date, because a verify has since found or repaired differences. A
/// restart would lose that knowledge.
pub(crate) fn is_finding_unrecorded(known: &ResourceBoard) -> bool {
    differs(known) != known.found.is_some()
}

/// Whether a resync writes to this node's replica, or is about to.
pub(crate) fn is_target(engine: &Snapshot) -> bool {
    matches!(
        engine.replication,
        ReplicationState::WFBitMapT | ReplicationState::SyncTarget | ReplicationState::PausedSyncT
    )
}

/// Whether a resync is copying data, in either direction.
pub(crate) fn is_resyncing(engine: &Snapshot) -> bool {
    matches!(
        engine.replication,
        ReplicationState::SyncSource | ReplicationState::SyncTarget
    )
}

/// Whether this node is Primary of `resource` according to both the data path and the consensus controller.
pub(crate) fn serves(board: &BoardState, resource: &ResourceConfig) -> bool {
    let engine = board.engine(resource.id());
    let controller = board.controller_state(resource.id());
    engine.is_some_and(|engine| engine.role == Role::Primary)
        && controller.is_some_and(|state| state.activated)
}
