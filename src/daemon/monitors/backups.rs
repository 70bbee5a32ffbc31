//! A background monitor that runs the scheduled backups (the `[backup]` tables of the configuration), one at a time, in
//! the order of the resources' priorities.
//!
//! A due time stays pending on both hosts until one of them has fulfilled it, so neither a failover nor downtime loses
//! it. Both start a worker, a `twinadm` process, which decides whether it is its host's turn; the backup directory's
//! lock settles a race. A Primary normally leaves the backup to the Secondary, and steps in if that fails or takes too
//! long.
//!
//! A worker that is stalled (makes no progress) is set aside, so that one hung file server delays no backup of another
//! resource.
//!
//! A *task record* describes one long-running command on either host. The *view* is the voters' numbered record of the
//! Primary and the in-sync replicas, and the *engine* is a resource's replication state machine.

mod offsite;
mod targets;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{DiskState, GuestPhase, Instant, Role, ViewNumber};
use twinblk_api::{BackupEvent, BackupPlan, ErrorReport, Job, TaskKind, TaskRecord};

pub(crate) use self::offsite::OffsiteMonitor;
pub(crate) use self::targets::BackupTargetMonitor;
use self::worker::{BackupWorker, WorkerState};
use super::scheduler::{IDLE, Monitor, Node};
use crate::commands::backup::{self, Pending};
use crate::commands::local::Local;
use crate::state::board::{BoardState, GuestBoard};
use crate::state::daemon::Daemon;
use crate::state::replicas::serves;
use crate::tasks::report::is_scratch;
use crate::tasks::store;
use twinblk_host::config::{Config, ResourceConfig, shortest_interval};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

const WORKER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pause after a run that has made no backup. It doubles, since each try may freeze the guest.
const RETRY_MIN: Duration = Duration::from_secs(60);
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// How long neither host repeats a backup that an operator has cancelled, unless the next one is due.
const PAUSE_AFTER_CANCEL: Duration = Duration::from_secs(3600);

/// How long a Primary leaves a backup to a Secondary that reports no failure; at most two intervals of the schedule.
const FALLBACK_AFTER: Duration = Duration::from_secs(4 * 3600);

/// How long a new Primary waits for clients to reconnect before it begins a backup.
const SETTLE_TIME: Duration = Duration::from_secs(120);

/// The conditions under which a backup was tried. If any of them changes, the backup is tried again at once.
#[derive(PartialEq)]
struct Situation {
    plan: BackupPlan,
    pending: Pending,
    role: Role,
    view: ViewNumber,
    peer_disk: DiskState,
    fallback_after: Duration,
}

impl Situation {
    fn has_same_roles(&self, other: &Self) -> bool {
        (self.role, self.view, self.peer_disk) == (other.role, other.view, other.peer_disk)
    }
}

/// The tries of one pending backup: when the first and the last were made, and the pause before the next.
struct Attempt {
    situation: Situation,
    first: Instant,
    last: Instant,
    pause: Duration,
}

/// Starts the workers for pending backups, and remembers their attempts.
pub(crate) struct BackupMonitor {
    /// The configuration at the last pass. Each `adjust` replaces the `Arc`, which shows the change.
    live: Arc<Config>,
    /// The whole configuration in force at that time, including all resources.
    config: Config,
    /// The attempts so far, by the name of the resource whose backup is pending.
    attempts: BTreeMap<String, Attempt>,
    /// The workers that were set aside, at most one for each resource.
    stalled: BTreeMap<String, (BackupWorker, Attempt)>,
    /// When [`SETTLE_TIME`] ends, for the resources that this host serves.
    settled_at: BTreeMap<String, Instant>,
}

impl BackupMonitor {
    pub(crate) fn new(daemon: &Daemon) -> Self {
        Self {
            live: daemon.live(),
            config: daemon.config_in_force(),
            attempts: BTreeMap::new(),
            stalled: BTreeMap::new(),
            settled_at: BTreeMap::new(),
        }
    }

    /// `None` unless a backup is pending, and this host has the data for it.
    fn situation(&self, node: &Node, resource: &ResourceConfig) -> Option<Situation> {
        let (name, id) = (&resource.name, resource.id());
        // The scratch resource of `twinadm qualify` is never backed up.
        if is_scratch(&node.daemon.board, name) {
            return None;
        }
        let (schedule, plan) = node.daemon.backup_of(name).plan(name)?;
        // A resource without a view has never been served, and one with a final view has been removed.
        let view = node
            .daemon
            .read(|board| board.view(id).filter(|view| !view.is_end()))?;
        let pending = backup::pending(&node.daemon, name, schedule)?;
        node.daemon.read(|board| {
            let engine = board.engine(id)?;
            (engine.disk == DiskState::UpToDate && !board.stopping).then_some(Situation {
                plan,
                pending,
                role: engine.role,
                view: view.number,
                peer_disk: engine.peer_disk,
                fallback_after: FALLBACK_AFTER.min(2 * shortest_interval(schedule)),
            })
        })
    }

    /// Whether the host or the cluster shuts down. A backup that ends meanwhile has not failed.
    fn is_shutting_down(&self, node: &Node) -> bool {
        node.daemon.read(|board| {
            let held_until = board.operations.backups_held_until;
            board.power.is_stopped() || held_until.is_some_and(|until| clock::now() < until)
        })
    }

    /// Runs the resource's pending backup if it is time, and waits for the worker. Returns the attempt to remember, or
    /// `None` if nothing is pending or the worker has stalled.
    fn try_backup(
        &mut self,
        node: &Node,
        resource: &ResourceConfig,
        earlier: Option<Attempt>,
    ) -> Option<Attempt> {
        let situation = self.situation(node, resource)?;
        let (name, now) = (&resource.name, clock::now());
        let due = situation.pending.due_unix_seconds;
        // The time that the Secondary gets restarts only when roles change, not with each due time. Otherwise a Primary
        // would never take over an hourly backup.
        let first = (earlier.as_ref())
            .filter(|earlier| earlier.situation.has_same_roles(&situation))
            .map_or(now, |earlier| earlier.first);
        let repeated = earlier
            .as_ref()
            .filter(|earlier| earlier.situation == situation);
        let records = store::records(&node.daemon.board);
        if repeated.is_some_and(|tried| now.since(tried.last) < tried.pause)
            || must_wait(
                &records,
                node.daemon.name(),
                name,
                due,
                clock::unix_millis(),
            )
            || self.is_shutting_down(node)
        {
            return earlier;
        }
        let pause = repeated.map_or(RETRY_MIN, |tried| RETRY_MAX.min(2 * tried.pause));
        let job = Job::Backup {
            plan: Box::new(situation.plan.clone()),
            due_unix_seconds: due,
            is_fallback: situation.pending.has_failed
                || now.since(first) >= situation.fallback_after,
        };
        let mut attempt = Attempt {
            situation,
            first,
            last: now,
            pause,
        };
        let mut worker = match BackupWorker::start(&node.daemon, &job) {
            Ok(worker) => worker,
            Err(report) => return self.conclude(node, name, attempt, Err(report)),
        };
        loop {
            match worker.poll(WORKER_POLL_INTERVAL, self.is_shutting_down(node)) {
                WorkerState::Working => {}
                WorkerState::Stalled => {
                    self.stalled.insert(name.clone(), (worker, attempt));
                    return None;
                }
                WorkerState::Over => break,
            }
        }
        attempt.pause = pause_after(pause, clock::now().since(now));
        self.conclude(node, name, attempt, worker.finish())
    }

    /// Announces a failure to both hosts, and returns the attempt to remember. A backup that a shutdown has ended is
    /// forgotten.
    fn conclude(
        &self,
        node: &Node,
        resource: &str,
        mut attempt: Attempt,
        result: Result<(), ErrorReport>,
    ) -> Option<Attempt> {
        if self.is_shutting_down(node) {
            return None;
        }
        if let Err(report) = result {
            tracing::warn!(
                resource,
                "its scheduled backup failed: {}: {}",
                report.what,
                report.why
            );
            let event = BackupEvent::failed(node.daemon.name(), &report);
            backup::announce(&node.daemon, &node.peers, resource, event);
            attempt.situation.pending.has_failed = true;
        }
        attempt.last = clock::now();
        Some(attempt)
    }

    /// Concludes the attempts whose workers were stalled, and have ended since.
    fn collect_stalled(&mut self, node: &Node) {
        for (name, (mut worker, attempt)) in std::mem::take(&mut self.stalled) {
            if worker.poll(Duration::ZERO, self.is_shutting_down(node)) == WorkerState::Over {
                let attempt = self.conclude(node, &name, attempt, worker.finish());
                self.attempts.extend(attempt.map(|attempt| (name, attempt)));
            } else {
                self.stalled.insert(name, (worker, attempt));
            }
        }
    }

    /// Whether this host has become Primary, and the resource's users may not have opened it yet. On disks without
    /// snapshots, a backup that began now would keep them out until its end. Also true during a cluster stop.
    fn must_wait_for_clients(
        &mut self,
        node: &Node,
        resource: &ResourceConfig,
        is_new_table: bool,
    ) -> bool {
        if node.daemon.read(|board| board.power.is_stopped()) {
            self.settled_at.remove(&resource.name);
            return true;
        }
        if !node.daemon.read(|board| serves(board, resource)) {
            self.settled_at.remove(&resource.name);
            // A Secondary has no clients to wait for. A Primary that does not serve yet is about to get some.
            return Local::new(&node.daemon, resource)
                .engine(|engine| engine.role == Role::Primary);
        }
        let now = clock::now();
        let settled_at = self
            .settled_at
            .entry(resource.name.clone())
            .or_insert(now.plus(SETTLE_TIME));
        // Do not wait after a change of the `[backup]` table: role changes were not tracked before it existed, and the
        // operator expects a prompt result.
        if is_new_table {
            *settled_at = now;
        }
        let starts = |board: &BoardState| may_start(&board.known(resource.id()).guest);
        now < *settled_at || resource.guest.is_some() && node.daemon.read(starts)
    }
}

/// Whether a task in `records` keeps `node` from beginning the backup of `resource` that was `due` at this time, in
/// seconds since 1970. Backups by an operator, and those from before a restart of the daemon, count too.
fn must_wait(
    records: &[TaskRecord],
    node: &str,
    resource: &str,
    due: u64,
    unix_millis: u64,
) -> bool {
    records.iter().any(|task| {
        let (is_here, is_same) = (task.node == node, task.resource == resource);
        match task.kind {
            // A stalled backup blocks only another one of the same resource on the same host.
            TaskKind::Backup if task.is_stalled() => is_here && is_same,
            // A host runs one backup at a time, and a resource is backed up by one host at a time.
            TaskKind::Backup if task.is_running() => is_here || is_same,
            // An operator has cancelled this very backup a short while ago.
            TaskKind::Backup if task.is_cancelled => {
                let age = task
                    .ended_unix_millis
                    .map_or(0, |at| at.abs_diff(unix_millis));
                is_same
                    && task.started_unix_millis / 1000 >= due
                    && Duration::from_millis(age) < PAUSE_AFTER_CANCEL
            }
            // Any other running task on the resource, such as a restore, goes first.
            _ => task.is_running() && is_same,
        }
    })
}

/// The pause before a retry: at least three times what the last try took. A try may verify for hours, and blocks
/// restores from the directory meanwhile.
fn pause_after(pause: Duration, took: Duration) -> Duration {
    pause.max(3 * took)
}

/// Whether the guest may be about to start on this host, by its last published status (`shown`): it has not been probed
/// yet (`looked`), is to be restarted after a shutdown that came too late for its command, or is on its way up.
fn may_start(guest: &GuestBoard) -> bool {
    use GuestPhase::{Starting, WaitingForDisk, WaitingForFence, WaitingToRetry};
    guest.shown.as_ref().is_none_or(|shown| {
        !shown.looked
            || shown.has_shut_down_late
            || matches!(
                shown.phase(),
                Starting | WaitingForDisk | WaitingForFence | WaitingToRetry
            )
    })
}

impl Monitor for BackupMonitor {
    fn interval(&self) -> Duration {
        let mut resources = self.config.resources.iter();
        let has_tables =
            self.config.backup.is_some() || resources.any(|resource| resource.backup.is_some());
        match !has_tables && self.stalled.is_empty() {
            true => IDLE,
            false => CHECK_INTERVAL,
        }
    }

    fn has_news(&self, daemon: &Daemon, _board: &BoardState) -> bool {
        !Arc::ptr_eq(&self.live, &daemon.live())
    }

    fn run(&mut self, node: &Node) {
        let live = std::mem::replace(&mut self.live, node.daemon.live());
        let old = (!Arc::ptr_eq(&live, &self.live))
            .then(|| std::mem::replace(&mut self.config, node.daemon.config_in_force()));
        let mut resources = node.daemon.resources().all();
        resources.sort_by_key(|resource| resource.priority);
        self.collect_stalled(node);
        let mut earlier = std::mem::take(&mut self.attempts);
        for resource in resources {
            let name = &resource.name;
            let backup = |config: &Config| config.backup_of(name);
            let is_new_table = old.iter().any(|old| backup(old) != backup(&self.config));
            if self.must_wait_for_clients(node, &resource, is_new_table)
                || self.stalled.contains_key(name)
            {
                continue;
            }
            if let Some(attempt) = self.try_backup(node, &resource, earlier.remove(name)) {
                self.attempts.insert(name.clone(), attempt);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::board::GuestShown;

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

    fn backup_of_web_on_a() -> TaskRecord {
        let mut backup = TaskRecord::new(TaskKind::Backup, "web");
        (backup.node, backup.started_unix_millis) = ("a".to_owned(), 1_005_000);
        backup
    }

    #[test]
    fn a_stalled_backup_delays_only_the_next_one_of_its_resource_and_host() {
        let waiting = |backup: &TaskRecord| {
            [("a", "web"), ("a", "db"), ("b", "web"), ("b", "db")]
                .map(|(node, name)| must_wait(std::slice::from_ref(backup), node, name, 1000, 0))
        };
        let mut backup = backup_of_web_on_a();
        assert_eq!(waiting(&backup), [true, true, true, false]);
        backup.stalled_since_unix_millis = Some(0);
        assert_eq!(waiting(&backup), [true, false, false, false]);
    }

    #[test]
    fn a_cancelled_backup_is_repeated_after_an_hour_or_at_its_next_time() {
        let mut backup = backup_of_web_on_a();
        backup.state = twinblk_api::TaskState::Failed;
        (backup.is_cancelled, backup.ended_unix_millis) = (true, Some(1_100_000));
        let records = [backup];
        let waits = |(name, due), seconds: u64| must_wait(&records, "b", name, due, seconds * 1000);
        assert!(waits(("web", 1000), 4699));
        assert!(!waits(("web", 1000), 4700));
        assert!(!waits(("web", 2000), 2000));
        assert!(!waits(("db", 1000), 1100));
    }

    #[test]
    fn a_long_try_is_followed_by_a_longer_pause() {
        assert_eq!(pause_after(RETRY_MIN, Duration::from_secs(5)), RETRY_MIN);
        assert_eq!(pause_after(RETRY_MIN, 3 * RETRY_MAX), 9 * RETRY_MAX);
    }
}
