//! A background monitor that has new backups copied off site by `backup.offsite-command`, one resource at a time.
//!
//! Both hosts start a worker, a `twinadm` process, which decides whether the backup is this host's to copy. Copies have
//! their own monitor so that a slow line delays no backup of another resource.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use replicator::io::clock;
use replicator::types::{DiskState, Instant};
use twinblk_api::{BackupEvent, Job, OffsiteCopy, Reply};
use twinblk_host::config::{Config, Schedule, next_due};
use twinblk_host::wait::fixed;

use super::{CHECK_INTERVAL, RETRY_MAX};
use crate::commands::backup::{self, offsite};
use crate::monitors::scheduler::{IDLE, Monitor, Node};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::tasks::worker;

/// The first pause before the same copy is tried again. It doubles with each try.
const RETRY_MIN: Duration = Duration::from_secs(3);

/// The last try of a copy. If anything about the copy changes, it is tried again at once.
struct Attempt {
    copy: OffsiteCopy,
    ended: Instant,
    pause: Duration,
}

#[derive(Default)]
pub(crate) struct OffsiteMonitor {
    /// The configuration at the last pass. Each `adjust` replaces the `Arc`, which shows the change.
    live: Arc<Config>,
    has_commands: bool,
    /// By the name of the resource.
    attempts: BTreeMap<String, Attempt>,
}

/// Runs the worker to its end, and returns why the copy has failed, if it has. The worker is killed if its command is
/// changed or removed in the configuration meanwhile.
fn run_worker(
    daemon: &Daemon,
    schedule: Schedule,
    copy: &OffsiteCopy,
) -> io::Result<Option<String>> {
    let now = clock::unix_millis() / 1000;
    // A copy may take until the next backup is due, and at least the fixed timeout.
    let until_backup = next_due(schedule, now).map_or(0, |due| due.saturating_sub(now));
    let job = Job::OffsiteCopy {
        copy: Box::new(copy.clone()),
        timeout: fixed::OFFSITE_COPY.max(Duration::from_secs(until_backup)),
    };
    let mut process = worker::start(daemon, &job)?;
    while !process.ends_within(CHECK_INTERVAL) {
        let present = offsite::configured(daemon, &copy.plan.resource);
        if present.is_none_or(|(_, command)| command != copy.command) {
            process.finish(Duration::ZERO).ok();
            return Ok(None);
        }
    }
    let group = Pid::from_raw(process.id().cast_signed());
    // If the worker was killed, kill its process group, too. Its command would otherwise keep the backup directory's
    // lock without any timeout, and run beside the next copy.
    let answer = worker::answer_of(process).inspect_err(|_| _ = killpg(group, Signal::SIGKILL));
    Ok(match answer? {
        Reply::Error(report) => Some(report.summary()),
        _ => None,
    })
}

/// Runs the copy unless it is too early for another try, and returns the attempt to remember.
fn try_copy(
    node: &Node,
    schedule: Schedule,
    copy: OffsiteCopy,
    earlier: Option<Attempt>,
) -> Attempt {
    let pause = match earlier.filter(|earlier| earlier.copy == copy) {
        Some(earlier) if clock::now().since(earlier.ended) < earlier.pause => return earlier,
        Some(earlier) => RETRY_MAX.min(2 * earlier.pause),
        None => RETRY_MIN,
    };
    let failure =
        run_worker(&node.daemon, schedule, &copy).unwrap_or_else(|error| Some(error.to_string()));
    if let Some(why) = failure.filter(|_| !node.daemon.read(|board| board.stopping)) {
        let event = BackupEvent::CopyFailed {
            command: copy.command.clone(),
            node: node.daemon.name().to_owned(),
            why,
        };
        backup::announce(&node.daemon, &node.peers, &copy.plan.resource, event);
    }
    Attempt {
        copy,
        ended: clock::now(),
        pause,
    }
}

impl Monitor for OffsiteMonitor {
    fn interval(&self) -> Duration {
        if self.has_commands {
            CHECK_INTERVAL
        } else {
            IDLE
        }
    }

    fn has_news(&self, daemon: &Daemon, _board: &BoardState) -> bool {
        !Arc::ptr_eq(&self.live, &daemon.live())
    }

    fn run(&mut self, node: &Node) {
        let daemon = &node.daemon;
        self.live = daemon.live();
        let mut resources = daemon.resources().all();
        resources.sort_by_key(|resource| resource.priority);
        let mut tables = resources
            .iter()
            .filter_map(|resource| resource.backup.as_ref())
            .chain(&self.live.backup);
        self.has_commands = tables.any(|table| table.offsite_command.is_some());
        let mut earlier = std::mem::take(&mut self.attempts);
        for resource in &resources {
            // The worker needs this to decide whose turn it is.
            let is_peer_away = !daemon
                .board
                .engine(resource, |engine| engine.peer_disk == DiskState::UpToDate);
            if let Some((schedule, copy)) = offsite::pending(daemon, &resource.name, is_peer_away) {
                let attempt = try_copy(node, schedule, copy, earlier.remove(&resource.name));
                self.attempts.insert(resource.name.clone(), attempt);
            }
        }
    }
}
