//! Lets a task (a long change to a resource, such as a restore) begin once no conflicting task runs on either host.
//!
//! There is no lock that spans both hosts. Instead a host first *announces* its task in an in-memory list, then fetches
//! the peer's records and announcements, and records its task only if none of them conflicts. Of two hosts that begin
//! at once, at least one sees the other's announcement, withdraws its own, and retries. If the peer does not answer,
//! the records that this host already has decide.

use std::time::Duration;

use replicator::io::clock;
use replicator::types::NodeId;
use twinblk_api::{ErrorReport, Reply, TaskKind, TaskRecord};
use twinblk_host::wait::{Timeout, Wait};

use super::reconcile::{self, PeerError};
use super::{TaskContext, store, text};
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use twinblk_net::request::Answers;
use twinblk_os::process_stat::ProcessStat;
use twinblk_policy::tasks::exclusion::{TaskBlocker, obstacle};
use twinblk_policy::tasks::lifecycle;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// When both nodes have backed off, the first one retries sooner, and wins.
const RETRY_INTERVAL_FIRST: Duration = Duration::from_millis(10);

/// What happens to a task once nothing conflicts with it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// It gets a record.
    Record,
    /// For a move, which leaves nothing to resume, and must not wait for a failing peer.
    AnnounceOnly,
    /// Nothing, for a dry run. The task is not announced either.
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

/// Waits until `new` may begin, and sends the client progress lines meanwhile. Refuses after `timeout`, or at once if
/// another task has left the volumes half written.
pub(super) fn admit<'a>(
    context: TaskContext<'a>,
    new: &TaskRecord,
    mode: Mode,
    timeout: Option<Duration>,
    answers: &mut dyn Answers,
) -> Result<Announcement<'a>, ErrorReport> {
    let (daemon, began) = (context.daemon, clock::now());
    loop {
        let announcement = Announcement {
            daemon,
            id: new.id.clone(),
        };
        if mode != Mode::CheckOnly {
            daemon.operations().starting.lock().push(new.clone());
        }
        let Some((obstacle, other)) = attempt(context, new, mode) else {
            return Ok(announcement);
        };
        drop(announcement);
        let wait = timeout.unwrap_or_else(|| default_wait(new, &other));
        // `Starting` means that the other task is only announced. Node A then retries sooner, which breaks the tie
        // between two hosts that both backed off.
        let (wait, pause) = match (obstacle, daemon.node()) {
            (TaskBlocker::Incomplete, _) => return Err(text::half_written(new, &other)),
            (TaskBlocker::Running, _) => (wait, RETRY_INTERVAL),
            (TaskBlocker::Starting, NodeId::A) if other.kind != TaskKind::Move => {
                (wait.max(Timeout::Brief.get()), RETRY_INTERVAL_FIRST)
            }
            (TaskBlocker::Starting, _) => (wait.max(Timeout::Brief.get()), RETRY_INTERVAL),
        };
        let message = format!("waiting for {}", text::name(&other));
        if clock::now().since(began) >= wait
            || answers.send(&Reply::Progress { message }).is_err()
            || daemon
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
    let new = TaskRecord::new(TaskKind::Move, resource);
    let records = store::records(board);
    obstacle(&new, &records, &[]).map_or(Ok(()), |(_, other)| Err(text::excluded(&new, other)))
}

/// How long `new` waits for `other`: longer if `other` is a recovery or has lost its process, since it then ends by
/// itself.
fn default_wait(new: &TaskRecord, other: &TaskRecord) -> Duration {
    let has_ended = |pid| !ProcessStat::of(pid).is_ok_and(|it| !it.is_ending);
    match other.is_recovery || other.node == new.node && other.pid.is_some_and(has_ended) {
        true => Timeout::Change.get(),
        false => Timeout::Thread.get(),
    }
}

/// Checks for conflicts once, and returns the task that is in the way. If there is none, [`Mode::Record`] records `new`
/// in the same step.
fn attempt(
    context: TaskContext<'_>,
    new: &TaskRecord,
    mode: Mode,
) -> Option<(TaskBlocker, TaskRecord)> {
    let daemon = context.daemon;
    // A move must not be delayed by a failing peer: it asks once, and only if heartbeats arrive.
    let mut starting = match new.kind {
        TaskKind::Move if !daemon.read(|board| reconcile::is_peer_seen(daemon, board)) => {
            Vec::new()
        }
        TaskKind::Move => starting_on_peer(context, Duration::ZERO),
        _ => starting_on_peer(context, Timeout::Brief.get()),
    };
    // Mark tasks whose process has died as interrupted, so that they no longer conflict.
    store::reap(daemon);
    store::note(daemon, |records| {
        // Local moves have no record, so their announcements count, too.
        let own = daemon.operations().starting.lock().clone();
        starting.extend(own.into_iter().filter(|it| it.kind == TaskKind::Move));
        let found = obstacle(new, records, &starting).map(|(why, other)| (why, other.clone()));
        if found.is_none() && mode == Mode::Record {
            lifecycle::begin(records, new.clone());
        }
        found
    })
}

/// The tasks that the peer has announced; none if it does not answer. Also merges the peer's records.
fn starting_on_peer(context: TaskContext<'_>, timeout: Duration) -> Vec<TaskRecord> {
    let mut wait = Wait::new(timeout).slow();
    loop {
        match reconcile::pull(context) {
            Ok(list) => return list.starting,
            Err(PeerError::NoAnswer(_)) if wait.pause().is_ok() => {}
            Err(_) => return Vec::new(),
        }
    }
}
