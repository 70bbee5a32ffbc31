//! Lets an operation begin once no conflicting one runs on either host.

use std::time::Duration;

use replicator::io::clock;
use replicator::types::NodeId;
use twinblk_api::{ErrorReport, Operation, OperationKind, Reply};
use twinblk_host::wait::{Timeout, Wait};

use super::reconcile::{self, PeerError};
use super::{Operations, store, text};
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use twinblk_net::request::Answers;
use twinblk_os::process_stat::ProcessStat;
use twinblk_policy::operations::exclusion::{Obstacle, obstacle};
use twinblk_policy::operations::lifecycle;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// When both nodes have backed off, the first one retries sooner, and wins.
const RETRY_INTERVAL_FIRST: Duration = Duration::from_millis(10);

/// What happens once nothing is in the way.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Record,
    /// For a move, which leaves nothing to resume, and must not wait for a failing peer.
    AnnounceOnly,
    CheckOnly,
}

/// While this lives, conflicting operations wait even without a record.
pub(super) struct Announcement<'a> {
    daemon: &'a Daemon,
    id: String,
}

impl Drop for Announcement<'_> {
    fn drop(&mut self) {
        self.daemon
            .operations()
            .starting
            .lock()
            .retain(|it| it.id != self.id);
    }
}

pub(super) fn admit<'a>(
    it: Operations<'a>,
    new: &Operation,
    mode: Mode,
    timeout: Option<Duration>,
    answers: &mut dyn Answers,
) -> Result<Announcement<'a>, ErrorReport> {
    let began = clock::now();
    loop {
        let announcement = Announcement {
            daemon: it.daemon,
            id: new.id.clone(),
        };
        if mode != Mode::CheckOnly {
            it.daemon.operations().starting.lock().push(new.clone());
        }
        let Some((obstacle, other)) = attempt(it, new, mode) else {
            return Ok(announcement);
        };
        drop(announcement);
        let wait = timeout.unwrap_or_else(|| default_wait(new, &other));
        let (wait, pause) = match (obstacle, it.daemon.node()) {
            (Obstacle::Incomplete, _) => return Err(text::half_written(new, &other)),
            (Obstacle::Running, _) => (wait, RETRY_INTERVAL),
            (Obstacle::Starting, NodeId::A) if other.kind != OperationKind::Move => {
                (wait.max(Timeout::Brief.get()), RETRY_INTERVAL_FIRST)
            }
            (Obstacle::Starting, _) => (wait.max(Timeout::Brief.get()), RETRY_INTERVAL),
        };
        let message = format!("waiting for {}", text::name(&other));
        if clock::now().since(began) >= wait
            || answers.send(&Reply::Progress { message }).is_err()
            || it
                .daemon
                .wait(pause, |board| board.stopping.then_some(()))
                .is_some()
            || answers.is_gone()
        {
            return Err(text::excluded(new, &other));
        }
    }
}

/// Refuses while a running operation needs `resource` to stay as it is, on its Primary.
pub(crate) fn check_unpinned(board: &Board, resource: &str) -> Result<(), ErrorReport> {
    let new = Operation::new(OperationKind::Move, resource);
    let records = store::records(board);
    obstacle(&new, &records, &[]).map_or(Ok(()), |(_, other)| Err(text::excluded(&new, other)))
}

fn default_wait(new: &Operation, other: &Operation) -> Duration {
    let has_ended = |pid| !ProcessStat::of(pid).is_ok_and(|it| !it.is_ending);
    match other.is_recovery || other.node == new.node && other.pid.is_some_and(has_ended) {
        true => Timeout::Change.get(),
        false => Timeout::Thread.get(),
    }
}

fn attempt(it: Operations<'_>, new: &Operation, mode: Mode) -> Option<(Obstacle, Operation)> {
    let mut starting = match mode {
        Mode::AnnounceOnly
            if !it
                .daemon
                .read(|board| reconcile::is_peer_seen(it.daemon, board)) =>
        {
            Vec::new()
        }
        Mode::AnnounceOnly => starting_on_peer(it, Duration::ZERO),
        Mode::Record | Mode::CheckOnly => starting_on_peer(it, Timeout::Brief.get()),
    };
    store::reap(it.daemon);
    store::note(it.daemon, |records| {
        let own = it.daemon.operations().starting.lock().clone();
        starting.extend(own.into_iter().filter(|it| it.kind == OperationKind::Move));
        let found = obstacle(new, records, &starting).map(|(why, other)| (why, other.clone()));
        if found.is_none() && mode == Mode::Record {
            lifecycle::begin(records, new.clone());
        }
        found
    })
}

/// Also merges the peer's records. Without an answer, those that this node has already decide.
fn starting_on_peer(it: Operations<'_>, patience: Duration) -> Vec<Operation> {
    let mut wait = Wait::new(patience).slow();
    loop {
        match reconcile::pull(it) {
            Ok(list) => return list.starting,
            Err(PeerError::NoAnswer(_)) if wait.pause().is_ok() => {}
            Err(_) => return Vec::new(),
        }
    }
}
