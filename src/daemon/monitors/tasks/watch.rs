//! A background monitor for running tasks (long commands with a stored record, such as backups). It has `StallWatch`
//! mark those that make no progress, and cancels the backups during a cluster stop, which would otherwise wait for
//! them.

use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;

use crate::monitors::scheduler::{IDLE, Monitor, Node};
use crate::report::progress::{Nobody, Progress};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::tasks::cancel::{Cause, end_backups};
use crate::tasks::stalls::StallWatch;
use twinblk_policy::tasks::stall::SAMPLE_INTERVAL;

/// Interval between passes during a cluster stop, the orderly shutdown of both hosts. The cancellation is repeated,
/// since a backup may have been just about to begin.
const STOP_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct TaskMonitor {
    stalls: StallWatch,
    /// The count of changes to the task records at the last pass.
    seen: Option<u64>,
    has_tasks: bool,
    is_stopping: bool,
}

impl TaskMonitor {
    pub(crate) fn new(daemon: &Arc<Daemon>) -> Self {
        Self {
            stalls: StallWatch::new(daemon),
            seen: None,
            has_tasks: false,
            is_stopping: false,
        }
    }
}

impl Monitor for TaskMonitor {
    fn interval(&self) -> Duration {
        match (self.is_stopping, self.has_tasks) {
            (true, _) => STOP_INTERVAL,
            (false, true) => SAMPLE_INTERVAL,
            (false, false) => IDLE,
        }
    }

    /// Requests an early pass if the task records have changed while no task was being watched, or if a cluster stop
    /// has just begun.
    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        !self.has_tasks && self.seen != Some(board.operations.news)
            || !self.is_stopping && board.power.stop.is_under_way()
    }

    fn run(&mut self, node: &Node) {
        let (news, stop) = node
            .daemon
            .read(|board| (board.operations.news, board.power.stop));
        (self.seen, self.is_stopping) = (Some(news), stop.is_under_way());
        if self.is_stopping {
            let cause = Cause::ClusterStop(stop.deadline().since(clock::now()));
            end_backups(&node.daemon, cause, &mut Progress::new(&mut Nobody));
        }
        self.has_tasks = self.stalls.check(clock::now());
    }
}
