//! The `twinadm` process that makes one scheduled backup, as the backup monitor sees it.
//!
//! The process may hang on its file server for any time, even after it was killed, so it is polled instead of awaited.
//! It registers its work with the daemon as a task record, and reports its progress there. Those records tell whether
//! it is working, stalled or interrupted.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{io, thread};

use replicator::io::clock;
use replicator::types::Instant;
use rustix::process::setpriority_process;
use twinblk_api::{Code, ErrorReport, Job, Reply, TaskRecord};

use crate::state::board::Board;
use crate::state::daemon::Daemon;
use crate::tasks::{store, worker};
use twinblk_host::program::Running;
use twinblk_host::wait::Timeout;
use twinblk_policy::tasks::stall::STALL_TIMEOUT;

/// The worker's nice value, so that guests get the processors first.
const NICE: i32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkerState {
    Working,
    Stalled,
    /// The process has ended, its task was interrupted, or it has no running task during a shutdown.
    Over,
}

pub(super) struct BackupWorker {
    process: Running,
    board: Board,
    began: Instant,
    node: String,
    /// The ids of the task records that existed before the worker. One of them may belong to an earlier process with
    /// the same pid.
    older: BTreeSet<String>,
}

impl BackupWorker {
    pub(super) fn start(daemon: &Daemon, job: &Job) -> Result<Self, ErrorReport> {
        let records = store::records(&daemon.board);
        let older = records.iter().map(|record| record.id.clone()).collect();
        // The worker inherits the nice value of the thread that starts it. A thread of its own is used, since one with
        // a low priority must hold none of the daemon's locks.
        let start = || {
            setpriority_process(None, NICE).ok();
            worker::start(daemon, job)
        };
        let started = thread::scope(|scope| {
            let thread = thread::Builder::new().spawn_scoped(scope, start)?;
            thread
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("its thread has panicked")))
        });
        Ok(Self {
            process: started.map_err(|error| unfinished(&error.to_string()))?,
            board: daemon.board.clone(),
            began: clock::now(),
            node: daemon.name().to_owned(),
            older,
        })
    }

    /// Waits at most `timeout` for the process to end, and otherwise judges it by its task records.
    pub(super) fn poll(&mut self, timeout: Duration, is_shutting_down: bool) -> WorkerState {
        if self.process.ends_within(timeout) {
            return WorkerState::Over;
        }
        let records = self.records();
        match records.iter().find(|record| record.is_running()) {
            Some(record) if record.is_stalled() => WorkerState::Stalled,
            Some(_) => WorkerState::Working,
            // A shutdown ends only the backups that have a running record. So a worker without one is ended here.
            None if is_shutting_down || records.iter().any(TaskRecord::is_interrupted) => {
                WorkerState::Over
            }
            // The worker has no record yet: it may hang before registering, or its record may have been refused.
            None if records.is_empty() && clock::now().since(self.began) >= STALL_TIMEOUT => {
                WorkerState::Stalled
            }
            None => WorkerState::Working,
        }
    }

    /// The result of the backup. Kills the process if it does not end soon.
    pub(super) fn finish(mut self) -> Result<(), ErrorReport> {
        let is_cancelled = self.records().iter().any(|record| record.is_cancelled);
        let answer = match self.process.ends_within(Timeout::Brief.get()) {
            true => worker::answer_of(self.process),
            false => {
                self.process.finish(Duration::ZERO).ok();
                Err(io::Error::other("it was killed"))
            }
        };
        match answer {
            Ok(Reply::Done { .. }) => Ok(()),
            _ if is_cancelled => Err(Code::BackupRefused
                .error("it was cancelled", "")
                .next("it is repeated after an hour")),
            Ok(Reply::Error(report)) => Err(report),
            Ok(_) => Err(unfinished("its answer is not understood")),
            Err(error) => Err(unfinished(&error.to_string())),
        }
    }

    /// The task records that this worker has registered.
    fn records(&self) -> Vec<TaskRecord> {
        let pid = i32::try_from(self.process.id()).ok();
        let is_own = |record: &&TaskRecord| {
            record.pid == pid && record.node == self.node && !self.older.contains(&record.id)
        };
        let all = store::records(&self.board);
        all.iter().filter(is_own).cloned().collect()
    }
}

fn unfinished(why: &str) -> ErrorReport {
    Code::PartFailed.error("twinadm did not finish", why)
}
