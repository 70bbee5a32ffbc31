//! Summarises the health of this node's disks for the other nodes. Pure.
//!
//! It covers the disk of each replica, and the *voter store*, the file in which this node records its votes. An
//! [`Ailment`] says whether a disk hangs, fails or is full. The input is the board, the daemon's shared state.

use std::time::Duration;

use replicator::engine::HeldReason;
use replicator::types::{Ailment, DiskError, Instant, Role};

use crate::state::board::BoardState;
use twinblk_datapath::snapshot::ShardSnapshot;
use twinblk_quorum::controller::Health;

/// A voter store counts as hung once a write has taken this long. That is the time for which a node waits before a
/// takeover under the slowest timing profile.
const STORE_HANGS_AFTER: Duration = Duration::from_secs(10);

/// The state of this node's disks.
pub(crate) fn of(board: &BoardState, now: Instant) -> Health {
    let replicas = board.resources.iter().filter_map(|(id, known)| {
        let shard = known.shard.as_ref()?;
        // Errors of real I/O come first. The result of the periodic test reads counts only on a Secondary.
        let probed = board
            .disks
            .as_ref()
            .filter(|_| shard.engine.role == Role::Secondary);
        let ailment = of_replica(shard).or_else(|| probed?.dead.get(id).copied())?;
        Some((*id, ailment))
    });
    let failed = board.store_error.as_ref().map(|_| Ailment::Fails);
    let hangs = store_hangs(board, now).then_some(Ailment::Hangs);
    let full = board.store_full.as_ref().map(|_| Ailment::Full);
    Health {
        store: failed.or(hangs).or(full),
        replicas: replicas.collect(),
    }
}

pub(crate) fn store_hangs(board: &BoardState, now: Instant) -> bool {
    let since = board.store_write_started_at;
    since.is_some_and(|since| now.since(since) >= STORE_HANGS_AFTER)
}

/// What the data path's own I/O shows of a replica's disk: requests that wait for it, or the error with which it has
/// failed.
fn of_replica(shard: &ShardSnapshot) -> Option<Ailment> {
    if shard.engine.held == Some(HeldReason::Disk) {
        return Some(Ailment::Hangs);
    }
    Some(match shard.disk_failure? {
        DiskError::Timeout => Ailment::Hangs,
        DiskError::NoSpace => Ailment::Full,
        _ => Ailment::Fails,
    })
}
