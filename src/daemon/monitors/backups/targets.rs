//! A background monitor that reports a directory to which this host could not write its next scheduled backup.
//!
//! Opening the directory wakes its disks, and keeps an automount mounted. So a good one is opened only after a change
//! of the configuration or of its mount, and once before each backup. In between, only the mount table is read.
//!
//! A worker, a `twinadm` process, opens it, since a file server may hang for any time. A worker that hangs is kept and
//! asked again, so that such processes do not pile up.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use twinblk_api::{BackupQuery, BackupTarget, Code, Job, Problem, Reply};
use twinblk_host::config::{Config, Schedule, next_due};
use twinblk_host::mounts::{self, MountEntry};
use twinblk_host::program::Running;
use twinblk_host::wait::Timeout;

use crate::monitors::scheduler::{IDLE, Monitor, Node};
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::tasks::worker;

const CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// How long before a backup its directory is checked: for a nightly one, that is during the day.
const LEAD_SECONDS: u64 = 12 * 3600;

/// The circumstances of a check. A good result holds until they change.
#[derive(Debug, PartialEq)]
struct Circumstances {
    /// The mount at the directory's mount point. For an automount this is the autofs entry, which stays the same while
    /// the real mount comes and goes.
    mount: Option<MountEntry>,
    /// The due time of the next backup that is further away than [`LEAD_SECONDS`]. It changes that long before each
    /// backup, which triggers a check.
    due: Option<u64>,
}

impl Circumstances {
    fn of(table: &[MountEntry], point: &Path, schedules: &[Schedule], unix_seconds: u64) -> Self {
        let is_automounter = |mount: &&MountEntry| {
            mount.fs_type == "autofs" && point.starts_with(&mount.mount_point)
        };
        let mount = table
            .iter()
            .find(is_automounter)
            .or_else(|| mounts::topmost_at(table, point));
        let due = |schedule: &Schedule| next_due(*schedule, unix_seconds + LEAD_SECONDS);
        Self {
            mount: mount.cloned(),
            due: schedules.iter().filter_map(due).min(),
        }
    }
}

pub(crate) struct BackupTargetMonitor {
    publisher: Publisher<subject::BackupTargets>,
    /// The configuration at the last pass. Each `adjust` replaces the `Arc`, which shows the change.
    live: Arc<Config>,
    has_targets: bool,
    /// The directories whose last check has passed, with the circumstances of that check.
    good: BTreeMap<BackupTarget, Circumstances>,
    /// The workers that have not answered yet.
    hanging: BTreeMap<BackupTarget, Running>,
}

impl BackupTargetMonitor {
    pub(crate) fn new(publisher: Publisher<subject::BackupTargets>) -> Self {
        Self {
            publisher,
            live: Arc::default(),
            has_targets: false,
            good: BTreeMap::new(),
            hanging: BTreeMap::new(),
        }
    }

    /// Has a worker check the directory without writing to it, or waits again for the worker that hangs on it.
    fn ask(&mut self, daemon: &Daemon, target: &BackupTarget) -> io::Result<Reply> {
        let job = Job::BackupQuery(BackupQuery::Check {
            target: target.clone(),
            may_write: false,
        });
        let earlier = self.hanging.remove(target);
        let mut process = earlier.map_or_else(|| worker::start(daemon, &job), Ok)?;
        if !process.ends_within(Timeout::Cluster.get()) {
            self.hanging.insert(target.clone(), process);
            return Err(io::Error::other("it does not answer"));
        }
        worker::answer_of(process)
    }

    fn problem(&mut self, daemon: &Daemon, target: &BackupTarget) -> Option<Problem> {
        let (node, directory) = (daemon.name(), target.directory.display());
        let (why, next) = match self.ask(daemon, target) {
            Ok(Reply::Error(cause)) => (cause.summary(), cause.next),
            Ok(_) => return None,
            Err(error) => (
                error.to_string(),
                vec!["check that disk or file server".to_owned()],
            ),
        };
        let what = format!("{node} cannot write scheduled backups to {directory}");
        let steps = next.iter().map(|step| format!("on {node}: {step}"));
        Some(
            Problem::new(Code::BackupTargetUnusable, what)
                .why(why)
                .steps(steps),
        )
    }
}

impl Monitor for BackupTargetMonitor {
    fn interval(&self) -> Duration {
        if self.has_targets {
            CHECK_INTERVAL
        } else {
            IDLE
        }
    }

    fn has_news(&self, daemon: &Daemon, _board: &BoardState) -> bool {
        !Arc::ptr_eq(&self.live, &daemon.live())
    }

    fn run(&mut self, node: &Node) {
        let live = std::mem::replace(&mut self.live, node.daemon.live());
        if !Arc::ptr_eq(&live, &self.live) {
            self.good.clear();
        }
        let targets = node.daemon.config_in_force().backup_targets();
        self.has_targets = !targets.is_empty();
        self.hanging
            .retain(|target, _| targets.contains_key(target));
        let table = mounts::read().unwrap_or_default();
        let now = clock::unix_millis() / 1000;
        let mut problems = Vec::new();
        for (target, schedules) in targets {
            let circumstances = Circumstances::of(&table, &target.mount_point, &schedules, now);
            let is_known = self.good.remove(&target).as_ref() == Some(&circumstances);
            if !is_known && let Some(problem) = self.problem(&node.daemon, &target) {
                problems.push(problem);
            } else {
                self.good.insert(target, circumstances);
            }
        }
        self.publisher.set(|step| step.unusable(), problems);
    }
}

#[cfg(test)]
mod tests {
    use twinblk_host::config::parse_schedule;

    use super::*;

    const SHARE: &str = "40 30 0:50 / /mnt/nas rw - nfs4 nas:/backup rw\n";

    fn circumstances(table: &str, hour: u64) -> Circumstances {
        let nightly = Vec::from_iter(parse_schedule("01:00").unwrap());
        let table = mounts::parse(table.as_bytes());
        Circumstances::of(&table, Path::new("/mnt/nas"), &nightly, (240 + hour) * 3600)
    }

    #[test]
    fn a_lost_mount_is_checked_at_once_but_an_automount_may_expire() {
        assert_ne!(circumstances(SHARE, 0), circumstances("", 0));
        assert_ne!(
            circumstances(SHARE, 0),
            circumstances(&SHARE.replace("rw", "ro"), 0)
        );
        for point in ["/mnt/nas", "/mnt"] {
            let idle = format!("30 1 0:40 / {point} rw - autofs systemd-1 rw\n");
            assert_eq!(
                circumstances(&idle, 0),
                circumstances(&format!("{idle}{SHARE}"), 0)
            );
        }
    }

    #[test]
    fn the_directory_of_a_nightly_backup_is_opened_once_a_day() {
        let checks =
            (1..=48).filter(|hour| circumstances(SHARE, hour - 1) != circumstances(SHARE, *hour));
        assert_eq!(Vec::from_iter(checks), [13, 37]);
    }
}
