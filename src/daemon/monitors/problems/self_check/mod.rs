//! Checks every few seconds whether this node would come back after a restart: a running daemon keeps working long
//! after its disks, files or keys are gone. It also notices backups that are overdue.
//!
//! Only `status` uses the results.

mod disks;
mod host_name;
mod service;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport, Problem, Severity};
use replicator::io::{DiskNumber, clock};
use replicator::types::Instant;

use self::host_name::HostName;
use self::service::Service;
use crate::daemon::commands::node::reexec::restart_harms;
use crate::daemon::commands::query::status::Reporter;
use crate::daemon::commands::{apply, backup};
use crate::daemon::hooks::findings::fence_hook_finding;
use crate::daemon::monitors::scheduler::Monitor;
use crate::daemon::net::security::Security;
use crate::daemon::preflight::prepare;
use crate::daemon::quorum::handle::{Answer, Question, QuorumHandle};
use crate::daemon::state::board::{Board, Publisher, subject};
use crate::daemon::state::settings::Settings;
use twinblk_host::config::{
    self, Config, Diagnostic, Earlier, RefusedFile, TimingProfile, Usable, WatchdogMode,
};
use twinblk_host::identity::files::KEYS_DIR;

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

/// Publishes what would go wrong at a restart.
pub(crate) struct SelfCheck {
    settings: Arc<Settings>,
    board: Board,
    publisher: Publisher<subject::SelfCheck>,
    quorum: Arc<QuorumHandle>,
    reporter: Arc<Reporter>,
    service: Option<Service>,
    host_name: Option<HostName>,
    /// The voter store that this process has open.
    store: Option<DiskNumber>,
    loaded: Option<Loaded>,
}

impl SelfCheck {
    pub(crate) fn new(
        settings: &Arc<Settings>,
        board: &Board,
        publisher: Publisher<subject::SelfCheck>,
        quorum: &Arc<QuorumHandle>,
        reporter: &Arc<Reporter>,
    ) -> Self {
        let service = Service::of_this_process();
        Self {
            settings: Arc::clone(settings),
            board: board.clone(),
            publisher,
            quorum: Arc::clone(quorum),
            reporter: Arc::clone(reporter),
            host_name: HostName::of_this_process(service.is_some()),
            service,
            store: number_of(&settings.state_dir().join(STORE_FILE)),
            loaded: None,
        }
    }
}

impl Monitor for SelfCheck {
    fn name(&self) -> &'static str {
        "self-check"
    }

    fn interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn run(&mut self) {
        forget_removed(&self.settings, &self.board, &self.quorum);
        let known = self.board.read(|board| board.self_check.clone());
        let mut found = self.check();
        if found.iter().any(|it| !known.contains(it)) {
            thread::park_timeout(RECHECK_DELAY);
            let again = self.check();
            found.retain(|it| again.contains(it));
        }
        if found != known {
            self.publisher.publish(|step| *step.self_check() = found);
        }
    }
}

/// Stops missing the file of a resource that `remove` has ended.
fn forget_removed(settings: &Settings, board: &Board, quorum: &QuorumHandle) {
    for (id, _) in board.read(|board| board.without_file.clone()) {
        let has_ended = match quorum.ask(Question::Why(id)) {
            Some(Answer::Why(why)) => why.is_none_or(|it| it.view.is_none()),
            _ => false,
        };
        if has_ended || settings.resources().with_id(id).is_some() {
            settings.files().stop_missing(id);
        }
    }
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

impl SelfCheck {
    fn check(&mut self) -> Vec<Problem> {
        let (stamps, now) = (stamps(&self.settings), clock::now());
        let is_fresh = |it: &Loaded| it.stamps == stamps && now.since(it.at) < RELOAD_INTERVAL;
        let loaded = self.loaded.take().filter(is_fresh);
        let loaded = loaded.unwrap_or_else(|| load(&self.settings, &self.board, stamps, now));
        let files = loaded.config.as_ref();
        let mut found = disks::unlinked(&self.settings, &self.board, files);
        found.extend(loaded.problems.iter().cloned());
        let harms = files
            .into_iter()
            .flat_map(|it| restart_harms(&self.settings, &self.board, it));
        found.extend(harms.map(|harm| {
            let what = format!(
                "a restart of {} would apply files that differ from what runs: {}",
                self.settings.name(),
                harm.why
            );
            Problem::new(ErrorId::RestartUnsafe, what).steps([harm.next])
        }));
        found.extend(self.of_store());
        found.extend(
            self.service
                .as_ref()
                .and_then(|it| it.problem(self.settings.name())),
        );
        found.extend(
            self.host_name
                .as_ref()
                .and_then(|it| it.problem(self.settings.name())),
        );
        found.extend(of_watchdog(&self.settings, &self.reporter));
        found.extend(apply::send::problems(&self.settings));
        found.extend(of_fence_hook(&self.settings));
        found.extend(backup::problems(&self.settings));
        self.loaded = Some(loaded);
        found
    }

    fn of_store(&self) -> Option<Problem> {
        let path = self.settings.state_dir().join(STORE_FILE);
        if number_of(&path) == self.store {
            return None;
        }
        let (name, path) = (self.settings.name(), path.to_string_lossy());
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
fn stamps(settings: &Settings) -> Vec<Stamp> {
    let dirs = [
        settings.config_dir().join("resources.d"),
        settings.state_dir().join(KEYS_DIR),
    ];
    let dirs = dirs.iter().chain(&settings.config().nbd.tls_dir);
    let entries = dirs.flat_map(|dir| fs::read_dir(dir).into_iter().flatten().flatten());
    let paths = entries.map(|it| it.path());
    let stamp = |path: PathBuf| {
        let found = fs::metadata(&path).ok();
        let stamp = found.map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()));
        (path, stamp)
    };
    let paths = paths.chain([settings.config_dir().join("twinblk.toml")]);
    paths.map(stamp).collect()
}

fn load(settings: &Settings, board: &Board, stamps: Vec<Stamp>, at: Instant) -> Loaded {
    // As after a reboot, when no earlier text stands in for a file that has an error.
    let (config, problems) = match config::load_usable(settings.config_dir(), Earlier::default()) {
        Err(errors) => (None, of_errors(settings, &errors).into_iter().collect()),
        Ok(usable) => match check_start(settings, &usable.checked.config) {
            Ok(()) => of_usable(settings, board, usable),
            Err(report) => {
                let what = format!(
                    "the daemon of {} would not start again: {}: {}",
                    settings.name(),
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
fn of_usable(settings: &Settings, board: &Board, usable: Usable) -> (Option<Config>, Vec<Problem>) {
    let name = settings.name();
    let reported = board.read(|board| board.unused_files.clone());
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
    for resource in settings.resources().all() {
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

fn of_errors(settings: &Settings, errors: &[Diagnostic]) -> Option<Problem> {
    let error = errors.iter().find(|it| !it.id.is_warning())?;
    let place = error.place.as_ref();
    let place = place.map_or_else(String::new, |it| format!("{}:{}: ", it.path, it.line));
    let name = settings.name();
    let what = format!(
        "the daemon of {name} would not start again: {place}{}",
        error.message
    );
    Some(Problem::new(ErrorId::RestartUnsafe, what).steps([check_step(name)]))
}

/// The checks of a start that need nothing of what this process holds.
fn check_start(settings: &Settings, files: &Config) -> Result<(), ErrorReport> {
    let id = files.node_id(settings.name()).filter(|it| it.is_data());
    let Some(id) = id.filter(|_| files.cluster == settings.config().cluster) else {
        let what = "twinblk.toml does not describe this node";
        let why = format!(
            "it has no data node {} in a cluster {}",
            settings.name(),
            settings.config().cluster
        );
        let report = ErrorReport::new(ErrorId::UnknownNode, what, why);
        return Err(report.next("restore the names of the node and the cluster"));
    };
    Security::open(files, id, settings.state_dir())?;
    prepare::check_nbd_tcp(files, id)?;
    if prepare::own_addresses(files, id)
        != prepare::own_addresses(settings.config(), settings.node())
    {
        prepare::check_addresses(files, id, None)?;
    }
    Ok(())
}

/// After a takeover, guests would wait for a hook that never succeeds.
fn of_fence_hook(settings: &Settings) -> Option<Problem> {
    let found = fence_hook_finding(settings)?;
    let what = format!("{}: {}", found.what, found.why);
    Some(
        Problem::new(ErrorId::HookUnusable, what)
            .why("no guest would start there after a takeover"),
    )
}

/// A watchdog that should be armed, but cannot be. With `"auto"` none is expected unless the host has one and the
/// timing is long enough for it.
fn of_watchdog(settings: &Settings, reporter: &Reporter) -> Option<Problem> {
    let quorum = &settings.config().quorum;
    let is_required = quorum.watchdog == WatchdogMode::Required;
    let has_device = || {
        let is_listed = fs::read_dir(WATCHDOGS).is_ok_and(|mut all| all.next().is_some());
        is_listed || Path::new(LEGACY_WATCHDOG).exists()
    };
    if !(is_required || quorum.timing == TimingProfile::Relaxed && has_device()) {
        return None;
    }
    let (name, why) = (settings.name(), reporter.watchdog()?.why?);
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
