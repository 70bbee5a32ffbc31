//! A background monitor that delivers configuration files, and the results of backups, to nodes that were away.
//!
//! `twinadm apply` sends changed files to all nodes. The *ledger* is this node's stored record of what each other node
//! has. For a node that has missed a file, it keeps an *offer*: the version that is still to be delivered. It also
//! keeps each file's *bases*: digests of the versions that were loaded here, from the last one that both nodes had.
//! They tell an update from a conflicting edit. More than one base means that the nodes have not compared that file
//! since it changed.

use std::time::Duration;

use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport};

use super::scheduler::{Monitor, Node};
use crate::commands::apply::files::{note_versions, others};
use crate::commands::apply::send::deliver;
use crate::commands::backup::BackupSender;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::guest_state::is_heard;

/// Time between tries while a node lacks an applied file, or a conflict is shown.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Time between passes otherwise. A pass asks nothing unless a file has changed since the nodes last agreed.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// Compares the files with each other node while they may differ.
#[derive(Default)]
pub(crate) struct AppliedFilesMonitor {
    /// Whose heartbeats arrived at the last pass, by [`NodeId`].
    heard: [bool; 3],
    /// Whether something is left to deliver, or a conflict is shown, so that the next pass comes soon.
    is_pending: bool,
    /// Why each node did not take its files, as it was logged last.
    logged: [Option<String>; 3],
    backups: BackupSender,
}

impl AppliedFilesMonitor {
    pub(crate) fn new(daemon: &Daemon) -> Self {
        note_versions(daemon);
        Self::default()
    }
}

fn heard(board: &BoardState) -> [bool; 3] {
    NodeId::ALL.map(|id| is_heard(board, id))
}

impl Monitor for AppliedFilesMonitor {
    fn interval(&self) -> Duration {
        match self.is_pending {
            true => RETRY_INTERVAL,
            false => IDLE_INTERVAL,
        }
    }

    fn has_news(&self, daemon: &Daemon, board: &BoardState) -> bool {
        daemon.ledger().has_changed() || heard(board) != self.heard
    }

    fn run(&mut self, node: &Node) {
        let (daemon, ledger) = (&*node.daemon, node.daemon.ledger());
        let sending_lock = ledger.lock_for_sending();
        ledger.note_compared();
        self.heard = node.daemon.read(heard);
        self.is_pending = node.daemon.read(|board| !board.file_conflicts.is_empty());
        for other in others(daemon).filter(|id| self.heard[id.index()]) {
            let files = ledger.of(other);
            let has_offers = files.values().any(|file| file.offer.is_some());
            if !has_offers && !self.is_pending && files.values().all(|file| file.bases.len() <= 1) {
                continue;
            }
            // `deliver` also compares the files. Its failure is logged only if there was something to deliver.
            let refusal = deliver(daemon, &node.peers, other).err();
            let refusal = refusal.filter(|_| has_offers);
            // A version that cannot receive files refuses them until it is upgraded.
            let is_older = |report: &ErrorReport| report.id == Code::BadRequest;
            self.is_pending |= has_offers && !refusal.as_ref().is_some_and(is_older);
            let reason = refusal.map(|report| format!("{} ({})", report.what, report.why));
            let logged = &mut self.logged[other.index()];
            if let Some(reason) = reason.as_ref().filter(|_| reason != *logged) {
                let name = daemon.node_name(other);
                tracing::warn!("{name} has not taken the applied files: {reason}");
            }
            *logged = reason;
        }
        drop(sending_lock);
        match self.heard[daemon.peer().index()] {
            // `send` returns whether the peer could not be reached, so that the results of backups have to be sent
            // again.
            true => self.is_pending |= self.backups.send(daemon, &node.peers),
            // The peer may return with an empty state directory, so forget which results it has been sent.
            false => self.backups = BackupSender::default(),
        }
    }
}
