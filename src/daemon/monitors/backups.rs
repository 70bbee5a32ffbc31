//! Runs the backups of the `[backup]` tables, one at a time, in the order of the resources' priorities.
//!
//! A due time stays pending on both hosts until one of them has fulfilled it, so neither a failover nor downtime loses
//! it. Both start a worker, which decides whether it is its host's turn; the directory's lock settles a race.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{
    BackupEvent, BackupPlan, ErrorId, ErrorReport, Job, Operation, OperationKind, Response,
};
use replicator::io::clock;
use replicator::types::{DiskState, Instant, Role, ViewNumber};
use rustix::process::{Pid, setpriority_process};

use super::scheduler::{IDLE, Monitor};
use crate::config::{Extensions, ResourceConfig};
use crate::daemon::commands::backup::{self, Pending};
use crate::daemon::operations::{store, worker};
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::state::board::{Board, BoardState};
use crate::daemon::state::settings::Settings;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The pause after a run that has made no backup. It doubles, since each try may freeze the guest.
const RETRY_MIN: Duration = Duration::from_secs(60);
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// How long a Primary leaves a backup to a Secondary that reports no failure.
const STEP_IN_AFTER: Duration = Duration::from_secs(4 * 3600);

/// Guests get the processors first.
const WORKER_NICE: i32 = 10;

/// If any of this changes, a backup is tried again at once.
#[derive(PartialEq)]
struct Situation {
    plan: BackupPlan,
    pending: Pending,
    role: Role,
    view: ViewNumber,
    peer_disk: DiskState,
}

struct Attempt {
    situation: Situation,
    first: Instant,
    last: Instant,
    pause: Duration,
}

pub(crate) struct BackupMonitor {
    settings: Arc<Settings>,
    board: Board,
    peers: Arc<PeerClient>,
    /// The tables at the last pass.
    tables: Arc<Extensions>,
    /// Of the resources with a pending backup.
    attempts: BTreeMap<String, Attempt>,
}

impl BackupMonitor {
    pub(crate) fn new(settings: &Arc<Settings>, board: &Board, peers: &Arc<PeerClient>) -> Self {
        Self {
            settings: Arc::clone(settings),
            board: board.clone(),
            peers: Arc::clone(peers),
            tables: settings.extensions(),
            attempts: BTreeMap::new(),
        }
    }

    /// `None` unless a backup is pending, and this host has the data for it.
    fn situation(&self, resource: &ResourceConfig) -> Option<Situation> {
        let (name, id) = (&resource.name, resource.id());
        let (schedule, plan) = self
            .settings
            .extensions()
            .backup_of(Some(name))
            .plan(name)?;
        let view = self
            .board
            .read(|board| board.controller_state(id)?.view)
            .filter(|it| !it.is_end())?;
        let pending = backup::pending(&self.settings, name, schedule)?;
        self.board.read(|board| {
            let engine = &board.shard_state(id)?.engine;
            (engine.disk == DiskState::UpToDate && !board.stopping).then_some(Situation {
                plan,
                pending,
                role: engine.role,
                view: view.number,
                peer_disk: engine.peer_disk,
            })
        })
    }

    /// A backup on this host may also be an operator's, or one from before a restart of the daemon.
    fn must_wait(&self, resource: &str) -> bool {
        let is_backup_here =
            |it: &Operation| it.kind == OperationKind::Backup && it.node == self.settings.name();
        let is_in_the_way =
            |it: &Operation| it.is_running() && (it.resource == resource || is_backup_here(it));
        store::records(&self.board).iter().any(is_in_the_way)
    }

    fn try_backup(&self, resource: &ResourceConfig, earlier: Option<Attempt>) -> Option<Attempt> {
        let (situation, now) = (self.situation(resource)?, clock::now());
        let earlier = earlier.filter(|it| it.situation == situation);
        if earlier
            .as_ref()
            .is_some_and(|it| now.since(it.last) < it.pause)
            || self.must_wait(&resource.name)
        {
            return earlier;
        }
        let (first, pause) = earlier.map_or((now, RETRY_MIN), |it| {
            (it.first, RETRY_MAX.min(2 * it.pause))
        });
        let job = Job::Backup {
            plan: Box::new(situation.plan.clone()),
            due_unix_seconds: situation.pending.due_unix_seconds,
            steps_in: situation.pending.has_failed || now.since(first) >= STEP_IN_AFTER,
        };
        let mut attempt = Attempt {
            situation,
            first,
            last: now,
            pause,
        };
        if let Err(report) = self.run_worker(&job) {
            tracing::warn!(
                resource = resource.name,
                "its scheduled backup failed: {}: {}",
                report.what,
                report.why
            );
            let event = BackupEvent::failed(self.settings.name(), &report);
            backup::announce(&self.settings, &self.peers, &resource.name, event);
            attempt.situation.pending.has_failed = true;
        }
        Some(Attempt {
            last: clock::now(),
            ..attempt
        })
    }

    fn run_worker(&self, job: &Job) -> Result<(), ErrorReport> {
        let broken = |why: String| {
            ErrorReport::new(ErrorId::PartFailed, "twinadm did not finish", why)
                .next("see: journalctl -u twinblkd")
        };
        let run = || -> io::Result<_> {
            let child = worker::start(&self.settings, job)?;
            setpriority_process(Some(Pid::from_child(&child)), WORKER_NICE).ok();
            child.wait_with_output()
        };
        let output = run().map_err(|error| broken(error.to_string()))?;
        match serde_json::from_slice(&output.stdout) {
            Ok(Response::Error(report)) => Err(report),
            _ if output.status.success() => Ok(()),
            _ => Err(broken(format!("it ended with {}", output.status))),
        }
    }
}

impl Monitor for BackupMonitor {
    fn name(&self) -> &'static str {
        "backups"
    }

    fn interval(&self) -> Duration {
        match *self.tables == Extensions::default() {
            true => IDLE,
            false => CHECK_INTERVAL,
        }
    }

    fn has_news(&self, _board: &BoardState) -> bool {
        !Arc::ptr_eq(&self.tables, &self.settings.extensions())
    }

    fn run(&mut self) {
        self.tables = self.settings.extensions();
        let mut resources = self.settings.resources().all();
        resources.sort_by_key(|it| it.priority);
        let mut earlier = std::mem::take(&mut self.attempts);
        for resource in resources {
            let attempt = self.try_backup(&resource, earlier.remove(&resource.name));
            self.attempts
                .extend(attempt.map(|it| (resource.name.clone(), it)));
        }
    }
}
