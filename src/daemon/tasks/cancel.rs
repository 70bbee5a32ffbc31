//! Ends running tasks of this host, for `tasks --cancel`, and backups that must give way to a start or a shutdown.
//!
//! A task is interrupted as by Ctrl-C, so that it can clean up, and is killed if it does not end in time. A process that
//! waits for a hung file server outlives even that, and keeps its lock. It will never run another instruction, though,
//! so its task is ended without it. From there on it is a task like any that was killed: its record marks what is half
//! done, and the daemon thaws its guest.
//!
//! Only `twinadm` and the children that hold its lock are killed. An `lvcreate` finishes, since it may have suspended a
//! device.
//!
//! A task is a long command, such as a backup or a restore, with a durable record. It counts as running while its
//! `twinadm` process holds a `flock` on the task's lock file or log.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgid};
use replicator::io::clock;
use twinblk_api::{ErrorReport, TaskKind, TaskRecord};
use twinblk_host::wait::{Timeout, Wait, fixed};

use super::background::Tasks;
use super::running::{Runner, RunningTask, is_backup, running_tasks};
use super::{store, text};
use crate::report::progress::Progress;
use crate::state::daemon::Daemon;
use twinblk_os::process_activity::{MainThread, lock_holders};

const REMINDER_INTERVAL: Duration = Duration::from_secs(2);

/// How long no backup is scheduled after a shutdown has begun. systemd forces a reboot by then.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(30 * 60);

/// Why a task is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Operator,
    /// A backup keeps a workload off that an operator wants to start.
    Start,
    /// The whole cluster is being stopped, and has this much time left for that.
    ClusterStop(Duration),
    HostShutdown,
    DaemonExit,
}

/// Ends the task `id`, and all others of its process. One that does not run is left as it is.
pub(crate) fn cancel(
    daemon: &Daemon,
    id: &str,
    cause: Cause,
    progress: &mut Progress<'_>,
) -> Result<(), ErrorReport> {
    let mut all = running_tasks(daemon);
    let Some(named) = all.iter().find(|it| it.task.id == id) else {
        return Ok(());
    };
    if named.runner == Runner::Daemon {
        return Err(text::run_by_daemon(&named.task));
    }
    let pid = named.pid();
    all.retain(|it| it.task.id == id || pid.is_some() && it.pid() == pid);
    end(daemon, &all, cause, progress)
}

/// Ends the backups of this host, which keep their file server busy. The exit of the daemon ends only its scheduled ones.
pub(crate) fn end_backups(daemon: &Daemon, cause: Cause, progress: &mut Progress<'_>) {
    if matches!(cause, Cause::HostShutdown | Cause::DaemonExit) {
        let until = clock::now().plus(SHUTDOWN_TIME_MAX);
        daemon.operations().hold_backups(Some(until));
    }
    // Listing the running tasks reads the state directory, which may hang. So an exiting daemon first checks in memory
    // whether any backup runs.
    let is_own_backup = |record: &TaskRecord| {
        record.kind == TaskKind::Backup && record.is_running() && record.node == daemon.name()
    };
    if cause == Cause::DaemonExit && !store::records(&daemon.board).iter().any(is_own_backup) {
        return;
    }
    let mut all = running_tasks(daemon);
    let in_background = (all.iter()).filter(|it| matches!(it.runner, Runner::Background(_)));
    let in_background = BTreeSet::from_iter(in_background.filter_map(RunningTask::pid));
    // A scheduled backup is a child of the daemon that no client has started as a background task.
    let is_scheduled = |pid| {
        !in_background.contains(&pid)
            && MainThread::of(pid).is_some_and(|it| it.is_child_of_this_process())
    };
    // Let recoveries finish: they only clean up what a backup has left in its guest.
    all.retain(|it| is_backup(&it.task) && !it.task.is_recovery);
    all.retain(|it| cause != Cause::DaemonExit || it.pid().is_some_and(is_scheduled));
    if all.is_empty() {
        return;
    }
    if let Err(ErrorReport { what, why, .. }) = end(daemon, &all, cause, progress) {
        tracing::warn!("{what}: {why}");
    }
}

/// Sends SIGINT to `tasks`, kills those that do not end in time, and notes `cause` in their records.
fn end(
    daemon: &Daemon,
    tasks: &[RunningTask],
    cause: Cause,
    progress: &mut Progress<'_>,
) -> Result<(), ErrorReport> {
    let edit = |change: &dyn Fn(&mut TaskRecord)| {
        store::note(daemon, |records| {
            let is_meant = |it: &&mut TaskRecord| tasks.iter().any(|own| own.task.id == it.id);
            records.iter_mut().filter(is_meant).for_each(change);
        });
    };
    // Mark the records before signalling, so that neither host repeats a scheduled backup at once.
    edit(&|record| record.is_cancelled |= cause == Cause::Operator);
    for running in tasks {
        tracing::info!(?cause, "{} is cancelled", text::name(&running.task));
    }
    let has_stalled_process = |running: &RunningTask| {
        let mut same = tasks.iter().filter(|it| it.pid() == running.pid());
        same.any(|it| it.task.is_stalled())
    };
    // Send SIGINT, and choose the time for cleaning up: none if no process got it, and little if all are stalled.
    let grace_period = match cause {
        _ if !interrupt(tasks) => Duration::ZERO,
        _ if tasks.iter().all(has_stalled_process) => fixed::TASK_EXIT,
        Cause::ClusterStop(left) => Timeout::Disk.get().min(left / 4),
        _ => Timeout::Disk.get(),
    };
    let still_running = await_end(daemon, tasks, grace_period, progress);
    let killed = Vec::from_iter(still_running.iter().flat_map(processes));
    for pid in &killed {
        kill(Pid::from_raw(*pid), Signal::SIGKILL).ok();
    }
    let mut result = Ok(());
    for running in await_end(daemon, tasks, fixed::TASK_EXIT, progress) {
        match running.pid() {
            Some(pid) if is_dead(pid) && processes(&running).into_iter().all(is_dead) => {
                progress.tell(text::left_in_kernel(&running.task));
                release(daemon, &running);
            }
            _ => result = Err(text::survives(&running.task)),
        }
    }
    store::reap(daemon);
    edit(&|record| {
        if record.is_interrupted() && record.ended_unix_millis.is_none() {
            record.ended_unix_millis = Some(clock::unix_millis());
            record.error = Some(text::cancelled(cause).to_owned());
        }
    });
    result
}

/// The processes that keep a task running.
fn processes(running: &RunningTask) -> Vec<i32> {
    match &running.runner {
        Runner::Daemon => Vec::new(),
        Runner::Operation(lock) => lock_holders(lock),
        // All children inherit the log, so only the recorded process is signalled. Its lock proves that its id was not
        // reused.
        Runner::Background(log) => {
            let holders = lock_holders(log);
            Vec::from_iter(running.pid().filter(|pid| holders.contains(pid)))
        }
    }
}

/// Sends each process one Ctrl-C: at a second one it would not clean up. Returns whether there was any.
fn interrupt(tasks: &[RunningTask]) -> bool {
    let (mut groups, mut single) = (BTreeSet::new(), BTreeSet::new());
    for running in tasks {
        let pids = processes(running).into_iter().map(Pid::from_raw);
        match running.runner {
            Runner::Background(_) => groups.extend(pids),
            _ => single.extend(pids),
        }
    }
    // A background task is signalled as a process group. Do not signal its members a second time.
    single.retain(|pid| !getpgid(Some(*pid)).is_ok_and(|group| groups.contains(&group)));
    // SIGCONT wakes a process that was suspended by Ctrl-Z. Errors are ignored, since any process may have ended
    // meanwhile.
    for signal in [Signal::SIGINT, Signal::SIGCONT] {
        for group in &groups {
            killpg(*group, signal).ok();
        }
        for pid in &single {
            kill(*pid, signal).ok();
        }
    }
    !groups.is_empty() || !single.is_empty()
}

/// Returns those of `tasks` that still run after `timeout`.
fn await_end(
    daemon: &Daemon,
    tasks: &[RunningTask],
    timeout: Duration,
    progress: &mut Progress<'_>,
) -> Vec<RunningTask> {
    let mut wait = Wait::new(timeout);
    loop {
        let mut left = running_tasks(daemon);
        left.retain(|it| tasks.iter().any(|own| own.task.id == it.task.id));
        // A process that hangs in its exit cleans nothing up.
        let is_futile =
            timeout > fixed::TASK_EXIT && left.iter().all(|task| task.pid().is_some_and(is_dead));
        let Some(first) = left.first().filter(|_| !is_futile && wait.pause().is_ok()) else {
            return left;
        };
        progress.remind_after(REMINDER_INTERVAL, || {
            format!("waiting until {} has ended", text::name(&first.task))
        });
    }
}

fn is_dead(pid: i32) -> bool {
    MainThread::of(pid).is_none_or(|it| it.is_dying())
}

/// Makes a task count as ended although its killed process, stuck in the kernel, still holds the lock.
fn release(daemon: &Daemon, running: &RunningTask) {
    let released = match &running.runner {
        Runner::Daemon => Ok(()),
        Runner::Operation(lock) => fs::remove_file(lock),
        Runner::Background(_) => Tasks::of(daemon).note_killed(&running.task.id),
    };
    if let Err(error) = released {
        tracing::warn!(%error, "{} cannot be ended", text::name(&running.task));
    }
}
