//! Checks every few seconds whether this node would come back after a restart: a running daemon keeps working long
//! after its disks, files or keys are gone. It also notices backups that are overdue, and unsafe storage.
//!
//! `status` shows the results. A Secondary's replica that can no longer be trusted is also taken out of use.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

mod caches;
mod direct_writes;
mod disks;
mod host_name;
mod mapped;
mod next_start;
mod service;
mod storage;
mod unsound;

use std::fs;
use std::path::Path;
use std::time::Duration;

use twinblk_api::{Code, Problem, Severity};

use self::direct_writes::DirectWrites;
use self::next_start::NextStart;
use self::storage::StorageCheck;
use crate::commands::disk::former_paths;
use crate::commands::node::reexec::restart_harms;
use crate::commands::query::status::Reporter;
use crate::commands::{apply, backup};
use crate::hooks::findings::fence_hook_finding;
use crate::monitors::scheduler::{Monitor, Node};
use crate::quorum::handle::{Answer, Question, QuorumHandle};
use crate::report::state_files;
use crate::state::board::{Publisher, Source, subject};
use crate::state::daemon::Daemon;
use crate::state::replicas::is_result_lost;
use twinblk_host::config::{TimingProfile, WatchdogMode};
use twinblk_host::wait::sleep;
use twinblk_os::state_file;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A new finding counts if it is still there after this time: editors and commands change files in several steps.
const RECHECK_DELAY: Duration = Duration::from_millis(250);

/// Where the kernel lists watchdogs.
const WATCHDOGS: &str = "/sys/class/watchdog";

/// The only trace of the driver `ipmi_watchdog`, which is not listed in [`WATCHDOGS`].
const LEGACY_WATCHDOG: &str = "/dev/watchdog";

/// The background monitor that publishes what would go wrong at a restart.
pub(crate) struct SelfCheck {
    publisher: Publisher<subject::SelfCheck>,
    next_start: NextStart,
    storage: StorageCheck,
    direct_writes: DirectWrites,
}

impl SelfCheck {
    pub(crate) fn new(daemon: &Daemon, publisher: Publisher<subject::SelfCheck>) -> Self {
        Self {
            publisher,
            next_start: NextStart::new(daemon),
            storage: StorageCheck::default(),
            direct_writes: DirectWrites::load(daemon),
        }
    }
}

impl Monitor for SelfCheck {
    fn interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn run(&mut self, node: &Node) {
        forget_removed(&node.daemon, &node.quorum);
        let known = node
            .daemon
            .read(|board| board.problems_of(Source::SelfCheck).to_vec());
        let mut found = self.check(node);
        if found.iter().any(|problem| !known.contains(problem)) {
            sleep(RECHECK_DELAY);
            let again = self.check(node);
            found.retain(|problem| again.contains(problem));
        }
        self.publisher.set(|step| step.self_check(), found);
        // Unsound replicas are those that something else writes to, or that a pending LVM merge will roll back.
        for resource in self.storage.take_unsound() {
            unsound::take_out(node, &resource);
        }
    }
}

/// Stops reporting a missing configuration file once its resource has been removed, or is configured again.
fn forget_removed(daemon: &Daemon, quorum: &QuorumHandle) {
    for (id, _) in daemon.read(|board| board.without_file.clone()) {
        let has_ended = match quorum.ask(Question::Why(id)) {
            // The failover controller has no view (the voters' record) of a resource that has been removed.
            Some(Answer::Why(why)) => why.is_none_or(|why| why.view.is_none()),
            _ => false,
        };
        if has_ended || daemon.resources().with_id(id).is_some() {
            daemon.files().stop_missing(id);
        }
    }
}

impl SelfCheck {
    /// Runs all checks, and returns their problems. An arbitrator runs only those about the node itself.
    fn check(&mut self, node: &Node) -> Vec<Problem> {
        let (daemon, here) = (&*node.daemon, node.daemon.name());
        let mut of_node = self.next_start.check(daemon);
        of_node.extend(caches::unflushed(daemon));
        of_node.extend(self.storage.check(daemon, &mut self.direct_writes));
        of_node.extend(lost_record_problems(daemon));
        if !daemon.node().is_data() {
            return of_node;
        }
        // Direct writes are those that bypassed twinblk. Use the status of both nodes to find out whether their
        // warnings can end.
        self.direct_writes.settle(|| {
            let of_peer = node.peers.view(None).status().ok().cloned();
            Vec::from_iter(of_peer.into_iter().chain([node.reporter.status(None)]))
        });
        self.direct_writes.save(daemon);
        for resource in daemon.resources().all() {
            of_node.extend(self.direct_writes.problem(&resource.name, here));
        }
        let files = self.next_start.files();
        let mut found = disks::unlinked(daemon, files);
        found.extend(former_paths::problems(daemon));
        found.extend(of_node);
        for harm in files.iter().flat_map(|files| restart_harms(daemon, files)) {
            let what = format!(
                "a restart of {here} would apply files that differ from what runs: {}",
                harm.why
            );
            found.push(Problem::new(Code::RestartUnsafe, what).steps([harm.next]));
        }
        found.extend(watchdog_problem(daemon, &node.reporter));
        found.extend(apply::send::problems(daemon));
        found.extend(fence_hook_problem(daemon));
        found.extend(backup::problems(daemon));
        found
    }
}

/// The resources whose verifies have unknown results, and the state files that were set aside.
fn lost_record_problems(daemon: &Daemon) -> Vec<Problem> {
    let (node, mut problems) = (daemon.name(), Vec::new());
    for resource in daemon.resources().all() {
        if is_result_lost(&daemon.board, resource.id()) {
            problems.push(state_files::needs_verify(node, &resource.name, "verifies"));
        }
    }
    let files = state_file::set_aside(daemon.state_dir());
    problems.extend(files.iter().map(|file| state_files::set_aside(node, file)));
    problems
}

/// Reports a hook `fence` that cannot run. After a takeover, guests would wait for it for ever.
fn fence_hook_problem(daemon: &Daemon) -> Option<Problem> {
    let found = fence_hook_finding(daemon)?;
    let what = format!("{}: {}", found.what, found.why);
    Some(Problem::new(Code::HookUnusable, what).why("no guest would start there after a takeover"))
}

/// Reports a host watchdog that should be armed, but cannot be. With `watchdog = "auto"` none is expected unless the
/// host has a device, and the timing profile is `relaxed`, the only one that is long enough for it.
fn watchdog_problem(daemon: &Daemon, reporter: &Reporter) -> Option<Problem> {
    let quorum = &daemon.config().quorum;
    let is_required = quorum.watchdog == WatchdogMode::Required;
    let has_device = || {
        let is_listed = fs::read_dir(WATCHDOGS).is_ok_and(|mut all| all.next().is_some());
        is_listed || Path::new(LEGACY_WATCHDOG).exists()
    };
    if !(is_required || quorum.timing == TimingProfile::Relaxed && has_device()) {
        return None;
    }
    let (name, why) = (daemon.name(), reporter.watchdog()?.why?);
    let what = format!("{name} cannot arm a watchdog: {why}");
    let problem = Problem::new(Code::NoWatchdog, what);
    Some(match is_required {
        true => Problem {
            severity: Severity::Warning,
            ..problem.why("the configuration requires one, so no guest can start there")
        },
        false => problem.why("nothing resets that host if it hangs while guests run"),
    })
}
