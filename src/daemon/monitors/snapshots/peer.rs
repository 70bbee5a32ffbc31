//! A background monitor that tells a peer which has been away which volumes were removed meanwhile.
//!
//! A removed volume's number can be used again. Both hosts therefore record the times of removals (generations), so
//! that an older snapshot is not taken for a copy of the new volume. This monitor exchanges those records whenever they
//! change, or a resource that has some connects again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use replicator::types::{ConnectionState, ResourceId};
use twinblk_api::{Code, ErrorReport};

use crate::commands::snapshot::{Subject, generations};
use crate::monitors::scheduler::{IDLE, Monitor, Node};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::snapshot_board::SnapshotWork;
use crate::tasks::claims::Claims;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct SnapshotPeer {
    claims: Arc<Claims>,
    snapshots: Arc<SnapshotWork>,
    /// The count of changes to the snapshots' records at the last pass.
    seen: Option<u64>,
    /// The resources that have records of removals, each with whether it was connected at the last pass.
    watched: BTreeMap<ResourceId, bool>,
    /// An exchange has failed because the peer was unreachable, and is repeated.
    has_work: bool,
}

impl SnapshotPeer {
    pub(crate) fn new(claims: &Arc<Claims>, snapshots: &Arc<SnapshotWork>) -> Self {
        Self {
            claims: Arc::clone(claims),
            snapshots: Arc::clone(snapshots),
            seen: None,
            watched: BTreeMap::new(),
            has_work: false,
        }
    }
}

impl Monitor for SnapshotPeer {
    fn interval(&self) -> Duration {
        match self.has_work {
            true => RETRY_INTERVAL,
            false => IDLE,
        }
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        let has_changed = |(id, was_connected): (&ResourceId, &bool)| {
            let connection = board.engine(*id).map(|engine| engine.connection);
            (connection == Some(ConnectionState::Connected)) != *was_connected
        };
        self.seen != Some(board.snapshot_changes) || self.watched.iter().any(has_changed)
    }

    fn run(&mut self, node: &Node) {
        self.seen = Some(node.daemon.read(|board| board.snapshot_changes));
        self.watched.clear();
        self.has_work = false;
        for resource in node.daemon.resources().all() {
            let subject = Subject {
                daemon: &node.daemon,
                claims: &self.claims,
                snapshots: &self.snapshots,
                shards: &node.shards,
                peers: &node.peers,
                resource: &resource,
            };
            // `newest` is 0 if no volume was ever removed. An unreadable record counts as having removals, since the
            // exchange repairs it.
            let has_removals = !subject
                .records()
                .generations()
                .is_ok_and(|known| known.newest() == 0);
            let is_connected = subject.is_connected();
            if has_removals {
                self.watched.insert(resource.id(), is_connected);
            }
            if has_removals && is_connected {
                let may_pass = |report: ErrorReport| report.id == Code::NodeUnreachable;
                self.has_work |= generations::exchange(subject).is_err_and(may_pass);
            }
        }
    }
}
