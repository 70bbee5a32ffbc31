//! Checks every few seconds whether this node would come back after a restart: a running daemon keeps working long
//! after its disks, files or keys are gone.
//!
//! Has a thread of its own, because a filesystem may hang. Only `status` uses the results.

mod disks;
mod service;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport, Problem, Severity};
use replicator::io::{DiskNumber, clock};
use replicator::types::Instant;

use self::service::Service;
use crate::config::{
    self, Config, Diagnostic, Earlier, RefusedFile, TimingProfile, Usable, WatchdogMode,
};
use crate::daemon::net::security::Security;
use crate::daemon::os::threads::{STACK_LEN, spawn_named};
use crate::daemon::preflight::prepare;
use crate::daemon::quorum::handle::{Answer, Question};
use crate::daemon::runtime::sinks::Node;
use crate::identity::files::KEYS_DIR;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A new finding counts if it is still there after this time: editors and commands change files in several steps.
const RECHECK_DELAY: Duration = Duration::from_millis(250);

/// How often the files are read although none seems to have changed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(300);

/// Name of the voter store in the state directory.
const STORE_FILE: &str = "voter-store";

/// Where the kernel lists watchdogs.
const WATCHDOGS: &str = "/sys/class/watchdog";

/// All that shows of `ipmi_watchdog`, which is not listed there.
const LEGACY_WATCHDOG: &str = "/dev/watchdog";

pub(super) fn start(node: &Arc<Node>) -> io::Result<()> {
    let node = Arc::clone(node);
    let run = move || {
        let mut check = SelfCheck::new(&node);
        loop {
            // Waiting on the board would wake this thread at each of its changes.
            thread::park_timeout(CHECK_INTERVAL);
            if node.board.read(|board| board.stopping) {
                return;
            }
            forget_removed(&node);
            let known = node.board.read(|board| board.self_check.clone());
            let mut found = check.run();
            if found.iter().any(|it| !known.contains(it)) {
                thread::park_timeout(RECHECK_DELAY);
                let again = check.run();
                found.retain(|it| again.contains(it));
            }
            if found != known {
                node.board.update(|board| board.self_check = found);
            }
        }
    };
    spawn_named("self-check", STACK_LEN, run).map(drop)
}

/// Stops missing the file of a resource that `remove` has ended.
fn forget_removed(node: &Node) {
    for (id, _) in node.board.read(|board| board.without_file.clone()) {
        let has_ended = match node.ask(Question::Why(id)) {
            Some(Answer::Why(why)) => why.is_none_or(|it| it.view.is_none()),
            _ => false,
        };
        if has_ended || node.resources.with_id(id).is_some() {
            node.board
                .update(|board| board.without_file.retain(|(other, _)| *other != id));
        }
    }
}

struct SelfCheck<'a> {
    node: &'a Node,
    service: Option<Service>,
    /// The voter store that this process has open.
    store: Option<DiskNumber>,
    loaded: Option<Loaded>,
}

/// What a start would make of the files.
struct Loaded {
    stamps: Vec<Stamp>,
    at: Instant,
    /// `None` if the daemon would not start.
    config: Option<Config>,
    problems: Vec<Problem>,
}

/// A file's path, with its inode, length and time of its last change.
type Stamp = (PathBuf, Option<(u64, u64, i64, i64)>);

impl<'a> SelfCheck<'a> {
    fn new(node: &'a Node) -> Self {
        Self {
            node,
            service: Service::of_this_process(),
            store: number_of(&node.state_dir.join(STORE_FILE)),
            loaded: None,
        }
    }

    fn run(&mut self) -> Vec<Problem> {
        let node = self.node;
        let (stamps, now) = (stamps(node), clock::now());
        let is_fresh = |it: &Loaded| it.stamps == stamps && now.since(it.at) < RELOAD_INTERVAL;
        let loaded = self.loaded.take().filter(is_fresh);
        let loaded = loaded.unwrap_or_else(|| load(node, stamps, now));
        let files = loaded.config.as_ref();
        let mut found = disks::unlinked(node, files);
        found.extend(loaded.problems.iter().cloned());
        let harms = files.into_iter().flat_map(|it| node.restart_harms(it));
        found.extend(harms.map(|harm| {
            let what = format!(
                "a restart of {} would apply files that differ from what runs: {}",
                node.name(),
                harm.why
            );
            Problem::new(ErrorId::RestartUnsafe, what).steps([harm.next])
        }));
        found.extend(self.of_store());
        found.extend(self.service.as_ref().and_then(|it| it.problem(node.name())));
        found.extend(of_watchdog(node));
        found.extend(of_fence_hook(node));
        self.loaded = Some(loaded);
        found
    }

    fn of_store(&self) -> Option<Problem> {
        let path = self.node.state_dir.join(STORE_FILE);
        if number_of(&path) == self.store {
            return None;
        }
        let (name, path) = (self.node.name(), path.to_string_lossy());
        let what = format!("{path} was deleted or replaced while the daemon of {name} uses it");
        let steps = [
            "if it was moved, move it back".to_owned(),
            format!(
                "otherwise, while the other nodes run, on {name}: twinadm node drain {name} && systemctl stop twinblkd \
                 && rm -f {} && systemctl start twinblkd && twinadm up all",
                quoted(&path)
            ),
            format!(
                "then, on the other data node: twinadm voter readmit {name} && twinadm node resume {name}"
            ),
        ];
        let problem = Problem::new(ErrorId::RestartUnsafe, what).steps(steps);
        Some(
            problem
                .why("after a restart this node would have no vote, or vote by outdated records"),
        )
    }
}

fn number_of(path: &Path) -> Option<DiskNumber> {
    fs::metadata(path).ok().map(|it| DiskNumber::of(&it))
}

/// Stamps of all files that a start reads.
fn stamps(node: &Node) -> Vec<Stamp> {
    let dirs = [
        node.config_dir.join("resources.d"),
        node.state_dir.join(KEYS_DIR),
    ];
    let dirs = dirs.iter().chain(&node.config.nbd.tls_dir);
    let entries = dirs.flat_map(|dir| fs::read_dir(dir).into_iter().flatten().flatten());
    let paths = entries.map(|it| it.path());
    let stamp = |path: PathBuf| {
        let found = fs::metadata(&path).ok();
        let stamp = found.map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()));
        (path, stamp)
    };
    let paths = paths.chain([node.config_dir.join("twinblk.toml")]);
    paths.map(stamp).collect()
}

fn load(node: &Node, stamps: Vec<Stamp>, at: Instant) -> Loaded {
    // As after a reboot, when no earlier text stands in for a file that has an error.
    let (config, problems) = match config::load_usable(&node.config_dir, Earlier::default()) {
        Err(errors) => (None, of_errors(node, &errors).into_iter().collect()),
        Ok(usable) => match check_start(node, &usable.checked.config) {
            Ok(()) => of_usable(node, usable),
            Err(report) => {
                let what = format!(
                    "the daemon of {} would not start again: {}: {}",
                    node.name(),
                    report.what,
                    report.why
                );
                let problem = Problem::new(ErrorId::RestartUnsafe, what).steps(report.next);
                (None, vec![problem])
            }
        },
    };
    Loaded {
        stamps,
        at,
        config,
        problems,
    }
}

/// Reports the resource files that have an error. Their resources stay in the configuration as they run, or each would
/// be reported once more, as having no file.
fn of_usable(node: &Node, usable: Usable) -> (Option<Config>, Vec<Problem>) {
    let name = node.name();
    let reported = node.board.read(|board| board.unused_files.clone());
    let is_new = |file: &&RefusedFile| reported.iter().all(|it| it.file != file.path);
    let problems = usable.refused.iter().filter(is_new).map(|file| {
        let what = format!(
            "after a reboot {name} would refuse {}: {}",
            file.path,
            file.reason()
        );
        Problem::new(ErrorId::RestartUnsafe, what)
            .why("it would then serve no resource of that file")
            .steps([check_step(name)])
    });
    let problems = problems.collect();
    let mut config = usable.checked.config.clone();
    for resource in node.resources.all() {
        if usable.refusal_of(&resource.name).is_some() && config.resource(&resource.name).is_none()
        {
            config.resources.push((*resource).clone());
        }
    }
    config.resources.sort_by(|a, b| a.name.cmp(&b.name));
    (Some(config), problems)
}

fn check_step(node: &str) -> String {
    format!("correct that; to see all errors, on {node}: twinadm check")
}

fn of_errors(node: &Node, errors: &[Diagnostic]) -> Option<Problem> {
    let error = errors.iter().find(|it| !it.id.is_warning())?;
    let place = error.place.as_ref();
    let place = place.map_or_else(String::new, |it| format!("{}:{}: ", it.path, it.line));
    let name = node.name();
    let what = format!(
        "the daemon of {name} would not start again: {place}{}",
        error.message
    );
    Some(Problem::new(ErrorId::RestartUnsafe, what).steps([check_step(name)]))
}

/// The checks of a start that need nothing of what this process holds.
fn check_start(node: &Node, files: &Config) -> Result<(), ErrorReport> {
    let id = files.node_id(node.name()).filter(|it| it.is_data());
    let Some(id) = id.filter(|_| files.cluster == node.config.cluster) else {
        let what = "twinblk.toml does not describe this node";
        let why = format!(
            "it has no data node {} in a cluster {}",
            node.name(),
            node.config.cluster
        );
        let report = ErrorReport::new(ErrorId::UnknownNode, what, why);
        return Err(report.next("restore the names of the node and the cluster"));
    };
    Security::open(files, id, &node.state_dir)?;
    prepare::check_nbd_tcp(files, id)?;
    if prepare::own_addresses(files, id) != prepare::own_addresses(&node.config, node.node) {
        prepare::check_addresses(files, id, None)?;
    }
    Ok(())
}

/// After a takeover, guests would wait for a hook that never succeeds.
fn of_fence_hook(node: &Node) -> Option<Problem> {
    let found = node.fence_hook_finding()?;
    let what = format!("{}: {}", found.what, found.why);
    Some(
        Problem::new(ErrorId::HookUnusable, what)
            .why("no guest would start there after a takeover"),
    )
}

/// A watchdog that should be armed, but cannot be. With `"auto"` none is expected unless the host has one and the
/// timing is long enough for it.
fn of_watchdog(node: &Node) -> Option<Problem> {
    let quorum = &node.config.quorum;
    let is_required = quorum.watchdog == WatchdogMode::Required;
    let has_device = || {
        let is_listed = fs::read_dir(WATCHDOGS).is_ok_and(|mut all| all.next().is_some());
        is_listed || Path::new(LEGACY_WATCHDOG).exists()
    };
    if !(is_required || quorum.timing == TimingProfile::Relaxed && has_device()) {
        return None;
    }
    let (name, why) = (node.name(), node.watchdog()?.why?);
    let problem = Problem::new(
        ErrorId::NoWatchdog,
        format!("{name} cannot arm a watchdog: {why}"),
    );
    Some(match is_required {
        true => Problem {
            severity: Severity::Warning,
            ..problem.why("the configuration requires one, so no guest can start there")
        },
        false => problem.why("nothing resets that host if it hangs while guests run"),
    })
}
