//! Detects tasks (long commands such as backups) that make no progress, and marks their records, so that `status` warns
//! on both hosts.
//!
//! A monitor calls [`StallWatch::check`] regularly. It samples the [`Signs`] of life of each task: its step, the bytes
//! copied, and the state of its process in `/proc`. A [`StallTimer`] judges them.
//!
//! A `twinadm` reports through its lock file what the kernel cannot show: the file's text says what it waits for on
//! purpose, and the file's modification time is a heartbeat.
//!
//! A task has a record as an *operation*, which both hosts know, or as a *background task*, which the daemon has
//! started for a client. One process may have both.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use replicator::io::clock;
use replicator::types::Instant;
use twinblk_api::TaskRecord;

use super::background::Tasks;
use super::running::{Runner, RunningTask, running_tasks};
use super::{store, text};
use crate::state::daemon::Daemon;
use twinblk_os::process_activity::MainThread;
use twinblk_policy::tasks::stall::{Signs, StallTimer, ThreadState};

pub(crate) struct StallWatch {
    daemon: Arc<Daemon>,
    /// By the id of the task.
    timers: BTreeMap<String, StallTimer>,
}

impl StallWatch {
    pub(crate) fn new(daemon: &Arc<Daemon>) -> Self {
        Self {
            daemon: Arc::clone(daemon),
            timers: BTreeMap::new(),
        }
    }

    /// Takes one sample of each task. Returns whether any runs.
    pub(crate) fn check(&mut self, now: Instant) -> bool {
        let daemon = &*self.daemon;
        let all = running_tasks(daemon);
        let (mut earlier, mut problems) = (std::mem::take(&mut self.timers), Vec::new());
        for running in all.iter().filter(|it| is_watched(it, &all)) {
            let (task, (signs, waiting_for)) = (&running.task, sample(running));
            let mut timer = (earlier.remove(&task.id))
                .unwrap_or_else(|| StallTimer::new(now, signs.clone(), task.is_stalled()));
            timer.sample(now, signs);
            let mut marked = task.clone();
            mark(&mut marked, &timer, waiting_for.as_deref());
            if marked.is_stalled() && !task.is_stalled() {
                tracing::warn!("{} makes no progress", text::name(task));
            }
            if let Runner::Background(_) = running.runner {
                problems.extend(text::stalled(&marked));
                if marked != *task {
                    // Only the listing of `twinadm tasks` reads this mark, so a failed write is ignored.
                    Tasks::of(daemon).save(&marked).ok();
                }
            } else if marked != *task {
                store::note(daemon, |records| {
                    let same = |it: &&mut TaskRecord| it.id == task.id && it.is_running();
                    if let Some(record) = records.iter_mut().find(same) {
                        mark(record, &timer, waiting_for.as_deref());
                    }
                });
            }
            self.timers.insert(task.id.clone(), timer);
        }
        daemon.operations().show_stalled_commands(problems);
        !all.is_empty()
    }
}

/// Whether to watch this task. A background task is skipped if it is one of [`WAITING_KINDS`], or while its process
/// also has an operation, through which it is watched.
fn is_watched(running: &RunningTask, all: &[RunningTask]) -> bool {
    let is_its_operation =
        |it: &RunningTask| matches!(it.runner, Runner::Operation(_)) && it.pid() == running.pid();
    // Such a task only waits for a command of the daemon, which has its own timeouts and its own problems.
    let only_waits = running.task.kind.is_irrevocable() || running.task.kind.waits_for_moves();
    !matches!(running.runner, Runner::Background(_))
        || !only_waits && !all.iter().any(is_its_operation)
}

/// Samples the task's signs of life. Also returns what it waits for on purpose, if anything.
fn sample(running: &RunningTask) -> (Signs, Option<String>) {
    let task = &running.task;
    let mut signs = Signs {
        step: task.step.clone(),
        copied: task.progress.map(|it| (it.done_bytes, it.total_bytes)),
        ..Signs::default()
    };
    let mut waiting_for = None;
    if let Runner::Operation(lock) = &running.runner {
        let changed = fs::metadata(lock).map(|it| it.mtime().cast_unsigned());
        signs.heartbeat = changed.unwrap_or(0);
        waiting_for = fs::read_to_string(lock).ok().filter(|it| !it.is_empty());
        signs.is_waiting = waiting_for.is_some();
    }
    if let Some(thread) = running.pid().and_then(MainThread::of) {
        signs.state = match thread.state() {
            Some('D') => ThreadState::InKernel,
            Some('T') => ThreadState::Stopped,
            _ => ThreadState::Normal,
        };
        (signs.activity, signs.children) = (thread.activity(), thread.work_of_children());
    }
    (signs, waiting_for)
}

/// Copies the timer's verdict into the record. The time at which a stall began is set once, so that the record does not
/// change at every check.
fn mark(task: &mut TaskRecord, timer: &StallTimer, waiting_for: Option<&str>) {
    let known = task.stalled_since_unix_millis;
    task.stalled_since_unix_millis = timer.stalled_for().map(|time| {
        known.unwrap_or_else(|| clock::unix_millis().saturating_sub(time.as_secs() * 1000))
    });
    task.waiting_for = waiting_for.map(str::to_owned);
    if let Some(progress) = task.progress.as_mut().filter(|_| timer.is_rate_stale()) {
        progress.rate_bytes_per_second = None;
    }
}
