//! Runs the backups of the `[backup]` tables, one at a time, in the order of the resources' priorities.
//!
//! A due time stays pending on both hosts until one of them has fulfilled it, so neither a failover nor downtime loses
//! it. Both start a worker, which decides whether it is its host's turn; the directory's lock settles a race.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use replicator::admin::{
    BackupEvent, BackupPlan, ErrorId, ErrorReport, Job, Operation, OperationKind, Response,
};
use replicator::io::clock;
use replicator::types::{DiskState, GuestPhase, Instant, Role, ViewNumber};
use rustix::process::setpriority_process;

use super::scheduler::{IDLE, Monitor};
use crate::daemon::commands::backup::{self, Pending};
use crate::daemon::operations::{store, worker};
use crate::daemon::peer::relay::{Kept, PeerClient};
use crate::daemon::state::board::{Board, BoardState, GuestBoard};
use crate::daemon::state::replicas::serves;
use crate::daemon::state::settings::Settings;
use twinblk_host::config::{Extensions, ResourceConfig};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The pause after a run that has made no backup. It doubles, since each try may freeze the guest.
const RETRY_MIN: Duration = Duration::from_secs(60);
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// How long a Primary leaves a backup to a Secondary that reports no failure.
const STEP_IN_AFTER: Duration = Duration::from_secs(4 * 3600);

/// How long a new Primary waits for clients to reconnect.
const SETTLE_TIME: Duration = Duration::from_secs(120);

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
    /// When [`SETTLE_TIME`] ends, for the resources that this host serves.
    settled_at: BTreeMap<String, Instant>,
}

impl BackupMonitor {
    pub(crate) fn new(settings: &Arc<Settings>, board: &Board, peers: &Arc<PeerClient>) -> Self {
        Self {
            settings: Arc::clone(settings),
            board: board.clone(),
            peers: Arc::clone(peers),
            tables: settings.extensions(),
            attempts: BTreeMap::new(),
            settled_at: BTreeMap::new(),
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
        let last = clock::now();
        Some(Attempt {
            last,
            pause: pause_after(pause, last.since(now)),
            ..attempt
        })
    }

    fn run_worker(&self, job: &Job) -> Result<(), ErrorReport> {
        let mut answer = Kept::default();
        // The worker inherits the priority of a thread that takes no locks.
        let run = || {
            setpriority_process(None, WORKER_NICE).ok();
            worker::run(&self.settings, job, &mut answer)
        };
        let ended = thread::scope(|scope| {
            let thread = thread::Builder::new().spawn_scoped(scope, run)?;
            thread
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("its thread has panicked")))
        });
        match answer.0 {
            Some(Response::Error(report)) => Err(report),
            _ => ended.map_err(|error| {
                ErrorReport::new(
                    ErrorId::PartFailed,
                    "twinadm did not finish",
                    error.to_string(),
                )
            }),
        }
    }

    /// Whether this host has become Primary, and the resource's users may not have opened it yet. On disks without
    /// snapshots, a backup that began now would keep them out until its end. A cluster stop counts, too.
    fn awaits_users(&mut self, resource: &ResourceConfig, is_new_table: bool) -> bool {
        if self.board.read(|board| board.power.is_stopped()) {
            self.settled_at.remove(&resource.name);
            return true;
        }
        if !self.board.read(|board| serves(board, resource)) {
            self.settled_at.remove(&resource.name);
            return self.board.engine(resource, |it| it.role == Role::Primary);
        }
        let now = clock::now();
        let settled_at = self
            .settled_at
            .entry(resource.name.clone())
            .or_insert(now.plus(SETTLE_TIME));
        // Without a table the roles were not followed, and after a correction the operator expects a result.
        if is_new_table {
            *settled_at = now;
        }
        let starts = |board: &BoardState| {
            board
                .resources
                .get(&resource.id())
                .is_some_and(|it| may_start(&it.guest))
        };
        now < *settled_at || resource.guest.is_some() && self.board.read(starts)
    }
}

/// A try may verify for hours, and keeps restores out of the directory meanwhile. So retries take a quarter of the time
/// at most.
fn pause_after(pause: Duration, took: Duration) -> Duration {
    pause.max(3 * took)
}

/// Whether the guest may be about to start on this host.
fn may_start(guest: &GuestBoard) -> bool {
    use GuestPhase::{Starting, WaitingForDisk, WaitingForFence, WaitingToRetry};
    guest.shown.as_ref().is_none_or(|it| {
        !it.looked
            || it.went_late
            || matches!(
                it.phase(),
                Starting | WaitingForDisk | WaitingForFence | WaitingToRetry
            )
    })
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
        let old = std::mem::replace(&mut self.tables, self.settings.extensions());
        let mut resources = self.settings.resources().all();
        resources.sort_by_key(|it| it.priority);
        let mut earlier = std::mem::take(&mut self.attempts);
        for resource in resources {
            let name = Some(resource.name.as_str());
            if self.awaits_users(
                &resource,
                old.backup_of(name) != self.tables.backup_of(name),
            ) {
                continue;
            }
            let attempt = self.try_backup(&resource, earlier.remove(&resource.name));
            self.attempts
                .extend(attempt.map(|it| (resource.name.clone(), it)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::state::board::GuestShown;

    #[test]
    fn a_backup_waits_for_a_guest_that_is_about_to_start() {
        let waits = |word| {
            let shown = Some(GuestShown {
                word,
                looked: true,
                ..GuestShown::default()
            });
            may_start(&GuestBoard {
                shown,
                ..GuestBoard::default()
            })
        };
        assert!(may_start(&GuestBoard::default()));
        assert!(
            ["waiting-for-fence", "waiting-to-retry", "starting"]
                .into_iter()
                .all(waits)
        );
        assert!(!["off", "running", "paused"].into_iter().any(waits));
    }

    #[test]
    fn a_long_try_is_followed_by_a_longer_pause() {
        assert_eq!(pause_after(RETRY_MIN, Duration::from_secs(5)), RETRY_MIN);
        assert_eq!(pause_after(RETRY_MIN, 3 * RETRY_MAX), 9 * RETRY_MAX);
    }
}
