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

/// A voter store hangs if a write has taken this long: as long as a grant of the slowest timing.
const STORE_HANGS_AFTER: Duration = Duration::from_secs(10);

/// The state of this node's disks.
pub(crate) fn of(board: &BoardState, now: Instant) -> Health {
    let replicas = board.resources.iter().filter_map(|(id, known)| {
        let shard = known.shard.as_ref()?;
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
