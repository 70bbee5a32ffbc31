//! The state of `daemon::operations`, which alone changes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use replicator::admin::{Operation, Problem};
use replicator::types::ResourceId;

use twinblk_control::controller::EngineReport;

/// What other threads may read without waiting for a disk.
#[derive(Debug, Default)]
pub(crate) struct OperationBoard {
    pub(crate) records: Arc<Vec<Operation>>,
    /// Grows with each change of `records`.
    pub(crate) changes: u64,
    /// Grows whenever the peer has something to learn.
    pub(crate) news: u64,
    pub(crate) problems: Vec<Problem>,
    /// Why `records` are not durable.
    pub(crate) store_error: Option<String>,
    /// The peer knew no operations when it last answered.
    pub(crate) is_peer_older: bool,
}

/// Locks and claims.
#[derive(Debug, Default)]
pub(crate) struct OperationClaims {
    /// Held while the records are changed. It has the version of the peer's list that was merged last.
    pub(crate) writer: Guarded<(u64, u64)>,
    /// Ids of the records that a thread of this process works on.
    pub(crate) held: Guarded<BTreeSet<String>>,
    /// Operations that are being admitted, and moves.
    pub(crate) starting: Guarded<Vec<Operation>>,
    /// The resources that are locked for their incomplete volumes.
    pub(crate) locked: Guarded<BTreeSet<String>>,
    /// Reports that would let the peer into `in_sync`.
    pub(crate) deferred_adds: Guarded<BTreeMap<ResourceId, EngineReport>>,
}

/// A value that stays consistent if a thread panics.
#[derive(Debug, Default)]
pub(crate) struct Guarded<T>(Mutex<T>);

impl<T> Guarded<T> {
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
