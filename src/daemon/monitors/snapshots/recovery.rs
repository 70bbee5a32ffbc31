//! Finishes what an interrupted snapshot or rollback has left: thaws the guest, and ends the replacement.

use std::collections::BTreeMap;
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{Job, Operation, OperationKind, Replacement};
use replicator::io::clock;
use replicator::types::{Instant, ResourceId, Role, ViewNumber};

use crate::daemon::commands::resync::verify::newest;
use crate::daemon::commands::snapshot::{Subject, freeze, replace};
use crate::daemon::monitors::scheduler::{IDLE, Monitor};
use crate::daemon::operations::worker;
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::shard::api::Shards;
use crate::daemon::state::board::{Board, BoardState};
use crate::daemon::state::settings::Settings;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after an attempt that did not end a replacement. It doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(300);

pub(crate) struct SnapshotRecovery {
    settings: Arc<Settings>,
    board: Board,
    shards: Arc<Shards>,
    peers: Arc<PeerClient>,
    /// `snapshot_changes` of the board at the last pass.
    seen: Option<u64>,
    has_work: bool,
    finishers: BTreeMap<ResourceId, Finisher>,
}

/// The attempts to finish the replacement of one resource.
#[derive(Default)]
struct Finisher {
    process: Option<Child>,
    /// The record and the view after the last attempt. With others, the next attempt begins at once.
    failed_in: Option<(Replacement, ViewNumber)>,
    pause: Duration,
    retry_at: Instant,
}

impl SnapshotRecovery {
    pub(crate) fn new(
        settings: &Arc<Settings>,
        board: &Board,
        shards: &Arc<Shards>,
        peers: &Arc<PeerClient>,
    ) -> Self {
        Self {
            settings: Arc::clone(settings),
            board: board.clone(),
            shards: Arc::clone(shards),
            peers: Arc::clone(peers),
            seen: None,
            has_work: false,
            finishers: BTreeMap::new(),
        }
    }
}

impl Monitor for SnapshotRecovery {
    fn name(&self) -> &'static str {
        "snapshot-finish"
    }

    fn interval(&self) -> Duration {
        match self.has_work {
            true => CHECK_INTERVAL,
            false => IDLE,
        }
    }

    fn has_news(&self, board: &BoardState) -> bool {
        self.seen != Some(board.snapshot_changes)
    }

    fn run(&mut self) {
        self.seen = Some(self.board.read(|board| board.snapshot_changes));
        self.has_work = false;
        for resource in self.settings.resources().all() {
            let it = Subject {
                settings: &self.settings,
                board: &self.board,
                shards: &self.shards,
                peers: &self.peers,
                resource: &resource,
            };
            self.has_work |= freeze::thaw_left_over(it);
            let mut finisher = self.finishers.remove(&resource.id()).unwrap_or_default();
            if finisher.advance(it) {
                self.finishers.insert(resource.id(), finisher);
                self.has_work = true;
            }
        }
    }
}

impl Finisher {
    /// Returns whether there is still something to wait for.
    fn advance(&mut self, it: Subject<'_>) -> bool {
        if (self.process.as_mut()).is_some_and(|it| matches!(it.try_wait(), Ok(None))) {
            return true;
        }
        let has_ended = self.process.take().is_some();
        let Ok(Some(record)) = it.records().replacement() else {
            return false;
        };
        let engine = newest(it.board, it.resource);
        let Some(engine) = engine.as_ref().filter(|it| it.role == Role::Primary) else {
            if engine.is_some_and(|it| it.peer_role == Role::Primary) {
                // The next pass tries again.
                replace::follow_primary(it).ok();
            }
            return true;
        };
        let present = Some((record, engine.view));
        if has_ended {
            self.failed_in = present;
            self.pause = (self.pause * 2).clamp(RETRY_MIN, RETRY_MAX);
            self.retry_at = clock::now().plus(self.pause);
        } else if (self.failed_in != present || clock::now() >= self.retry_at)
            && it.read(|known| known.writer.is_none())
        {
            let resource = &it.resource.name;
            let operation = Operation::new(OperationKind::Rollback, resource);
            match worker::start(it.settings, &Job::Recover(Box::new(operation))) {
                Ok(process) => self.process = Some(process),
                Err(error) => {
                    tracing::error!(%error, resource, "twinadm cannot be run to finish a rollback");
                    (self.failed_in, self.retry_at) = (present, clock::now().plus(RETRY_MAX));
                }
            }
        }
        true
    }
}
