//! Reconciles the records of operations when the nodes meet, and after each change.

use std::sync::Arc;
use std::time::Duration;

use crate::daemon::monitors::scheduler::{IDLE, Monitor};
use crate::daemon::operations::reconcile::{self, PeerError, is_peer_seen};
use crate::daemon::operations::{Operations, store, unlock_in_use};
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::quorum::handle::QuorumHandle;
use crate::daemon::shard::api::Shards;
use crate::daemon::state::board::{Board, BoardState};
use crate::daemon::state::settings::Settings;
use twinblk_control::controller::Input;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct OperationSync {
    settings: Arc<Settings>,
    board: Board,
    quorum: Arc<QuorumHandle>,
    shards: Arc<Shards>,
    peers: Arc<PeerClient>,
    /// As of the last pass.
    seen: Option<Trigger>,
    is_pending: bool,
}

/// A change of this causes a pass.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Trigger {
    news: u64,
    is_peer_seen: bool,
    /// A lock may end with a resync, which changes no record, so it is polled.
    has_lock: bool,
}

impl OperationSync {
    pub(crate) fn new(
        settings: &Arc<Settings>,
        board: &Board,
        quorum: &Arc<QuorumHandle>,
        shards: &Arc<Shards>,
        peers: &Arc<PeerClient>,
    ) -> Self {
        Self {
            settings: Arc::clone(settings),
            board: board.clone(),
            quorum: Arc::clone(quorum),
            shards: Arc::clone(shards),
            peers: Arc::clone(peers),
            seen: None,
            is_pending: false,
        }
    }

    fn trigger(&self, board: &BoardState) -> Trigger {
        Trigger {
            news: board.operations.news,
            is_peer_seen: is_peer_seen(&self.settings, board),
            has_lock: board
                .operations
                .records
                .iter()
                .any(|it| !it.incomplete.is_empty()),
        }
    }
}

impl Monitor for OperationSync {
    fn name(&self) -> &'static str {
        "task-sync"
    }

    fn interval(&self) -> Duration {
        match self.is_pending {
            true => RETRY_INTERVAL,
            false => IDLE,
        }
    }

    fn has_news(&self, board: &BoardState) -> bool {
        self.seen != Some(self.trigger(board))
    }

    fn run(&mut self) {
        let trigger = self.board.read(|board| self.trigger(board));
        (self.seen, self.is_pending) = (Some(trigger), trigger.has_lock);
        let it = Operations {
            settings: &self.settings,
            board: &self.board,
            shards: &self.shards,
            peers: &self.peers,
        };
        unlock_in_use(it.settings, it.board, it.shards);
        let deferred = &it.settings.operations().deferred_adds;
        let adds = std::mem::take(&mut *deferred.lock());
        for (resource, report) in adds {
            if reconcile::send_lock(it, &it.settings.resource_name(resource)).is_ok() {
                self.quorum.tell(Input::Engine { resource, report });
            } else {
                deferred.lock().entry(resource).or_insert(report);
                self.is_pending = true;
            }
        }
        let runs_there = (store::records(it.board).iter())
            .any(|record| record.is_running() && record.node != it.settings.name());
        if trigger.is_peer_seen || runs_there {
            self.is_pending |= matches!(reconcile::exchange(it), Err(PeerError::NoAnswer(_)));
        }
    }
}
