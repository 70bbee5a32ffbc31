//! A background monitor that cleans up after interrupted tasks.
//!
//! A task is a long-running command, such as a restore, with a stored record. The record lists what has to be undone (a
//! paused or frozen guest), and the half-written volumes that keep the resource locked. If the task's process dies,
//! this monitor applies a `Remedy` with growing pauses, by itself or through a worker, a `twinadm` process. A task that
//! has left nothing behind is closed once its goal holds, that is, once the state that its command was to bring about
//! exists.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, ResourceId, Role, ViewNumber};
use twinblk_api::{Job, TaskRecord, UndoAction};

use crate::monitors::scheduler::{IDLE, Monitor, Node};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::guest_disks::halt_of;
use crate::tasks::{store, undo, worker};
use twinblk_host::program::NO_TIMEOUT;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::tasks::exclusion::{incomplete_volumes_record, is_half_done, obstacle};
use twinblk_policy::tasks::lifecycle::awaits_goal;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Pause after an attempt that did not succeed. It grows by [`Remedy::pause_after`].
const PAUSE_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct TaskRecovery {
    /// The count of changes to the records at the last pass.
    seen: Option<u64>,
    /// A task is running or needs recovery.
    has_work: bool,
    /// An interrupted task waits to be closed once its goal holds.
    has_goals: bool,
    /// The retry state of each remedy, by resource and the task's start time. The task's id would not do, since a
    /// worker that resumes a task has its own record with the same start time.
    attempts: BTreeMap<(String, u64, Remedy), Attempts>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Remedy {
    /// The daemon thaws or resumes the guest.
    Undo,
    /// A worker brings the guest back to a usable state.
    RecoverGuest,
    /// A worker completes the half-written volumes, if it can. The view, the voters' numbered record of the Primary and
    /// the in-sync replicas, is part of the retry key, so that a new view causes an immediate attempt.
    RecoverVolumes(ViewNumber),
    /// A worker checks whether the goal holds. A new view, or a new process of the guest, begins the attempts anew.
    CheckGoal(Option<ViewNumber>, Option<i32>),
}

#[derive(Default)]
struct Attempts {
    running: Option<JoinHandle<()>>,
    pause: Duration,
    retry_at: Instant,
}

impl Remedy {
    fn pause_after(self, last: Duration) -> Duration {
        let max = match self {
            Self::Undo => PAUSE_MIN,
            Self::RecoverGuest => Duration::from_secs(15),
            Self::RecoverVolumes(_) => Duration::from_secs(300),
            // This pause grows slowly, since an operator may be about to finish the work by hand.
            Self::CheckGoal(..) => (last * 9 / 8).clamp(PAUSE_MIN, Duration::from_secs(60)),
        };
        (last * 2).clamp(PAUSE_MIN, max)
    }

    fn apply(self, daemon: &Daemon, record: TaskRecord) {
        if self == Self::Undo {
            return undo::settle(daemon, &record.id);
        }
        if let Self::CheckGoal(..) = self {
            if worker::has_reached_goal(daemon, record.clone()) {
                store::finish(daemon, &record.id);
            }
            return;
        }
        let resource = record.resource.clone();
        let started = worker::start(daemon, &Job::Recover(Box::new(record)));
        if let Err(error) = started.map(|worker| worker.finish(NO_TIMEOUT)) {
            tracing::error!(%error, resource, "twinadm cannot be run to finish an interrupted operation");
        }
    }
}

impl TaskRecovery {
    /// What this node should do about an interrupted task now, if anything.
    fn remedy(&self, node: &Node, record: &TaskRecord, all: &[TaskRecord]) -> Option<Remedy> {
        if awaits_goal(record) {
            let id = ResourceId::of_name(&record.resource);
            return node.daemon.read(|board| {
                // Only a half-done task raises a warning. For others, a new view or guest process does not restart the
                // attempts.
                let warns = is_half_done(record);
                let view = board.engine(id).filter(|_| warns).map(|engine| engine.view);
                let pid = board
                    .guest(id)
                    .filter(|_| warns)
                    .and_then(|guest| guest.pid);
                // Do not check while the guest is frozen, or paused for held I/O, since its QEMU would not answer.
                halt_of(board, id)
                    .is_none()
                    .then_some(Remedy::CheckGoal(view, pid))
            });
        }
        let owes = |action| {
            record.node == node.daemon.name()
                && record.undo.iter().any(|undo| undo.action == action)
        };
        if owes(UndoAction::Thaw) || owes(UndoAction::Resume) {
            return Some(Remedy::Undo);
        }
        if owes(UndoAction::Recover) {
            return Some(Remedy::RecoverGuest);
        }
        // Volumes are recovered only for the task that holds the resource's lock, and only on the Primary.
        incomplete_volumes_record(all, &record.resource).filter(|lock| lock.id == record.id)?;
        node.daemon.read(|board| {
            let engine = board.engine(ResourceId::of_name(&record.resource))?;
            (engine.role == Role::Primary).then_some(Remedy::RecoverVolumes(engine.view))
        })
    }
}

impl Monitor for TaskRecovery {
    fn interval(&self) -> Duration {
        match self.has_work {
            true => CHECK_INTERVAL,
            false if self.has_goals => PAUSE_MIN,
            false => IDLE,
        }
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        self.seen != Some(board.operations.changes)
    }

    fn run(&mut self, node: &Node) {
        if self.seen.is_none() {
            // On the first pass, adopt the notes of frozen or paused guests that version 0.2.0 has left.
            undo::import_released(&node.daemon);
        }
        // Mark the tasks whose process has died as interrupted.
        store::reap(&node.daemon);
        self.seen = Some(node.daemon.read(|board| board.operations.changes));
        let all = store::records(&node.daemon.board);
        self.has_work = all
            .iter()
            .any(|task| task.is_running() || task.needs_recovery());
        self.has_goals = all.iter().any(awaits_goal);
        let mut earlier = std::mem::take(&mut self.attempts);
        let is_unfinished = |record: &&TaskRecord| record.needs_recovery() || awaits_goal(record);
        for record in all.iter().filter(is_unfinished) {
            let Some(remedy) = self.remedy(node, record, &all) else {
                continue;
            };
            let key = (record.resource.clone(), record.started_unix_millis, remedy);
            let attempts = earlier.remove(&key).unwrap_or_else(|| Attempts {
                // Delay the first check of a goal, so that a script that repeats its command at once is not blocked by
                // it.
                retry_at: clock::now().plus(PAUSE_MIN * u32::from(awaits_goal(record))),
                ..Attempts::default()
            });
            let attempts = self.attempts.entry(key).or_insert(attempts);
            // A worker must wait for conflicting tasks, like any other task. Thawing or resuming a guest need not.
            let mut recovery = record.clone();
            recovery.is_recovery = true;
            let is_busy = record.is_running()
                || remedy != Remedy::Undo && obstacle(&recovery, &all, &[]).is_some();
            if attempts.is_due(remedy) && !is_busy {
                let (daemon, record) = (Arc::clone(&node.daemon), record.clone());
                let apply = move || remedy.apply(&daemon, record);
                // Without a thread, the next pass tries again.
                attempts.running = spawn_named("task-remedy", STACK_LEN, apply).ok();
            }
        }
    }
}

impl Attempts {
    fn is_due(&mut self, remedy: Remedy) -> bool {
        if self
            .running
            .take_if(|thread| thread.is_finished())
            .is_some()
        {
            self.pause = remedy.pause_after(self.pause);
            self.retry_at = clock::now().plus(self.pause);
        }
        self.running.is_none() && clock::now() >= self.retry_at
    }
}
