//! Checks whether the next start would succeed, on a data node and on an arbitrator alike.
//!
//! It reloads the configuration files when they change, and *rehearses* a start with them: it tries the steps of a
//! start without keeping anything. It also checks the systemd unit, the host name, and the voter store, the file with
//! this node's quorum votes. Each finding is a problem in `status`.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use replicator::io::{DiskNumber, clock};
use replicator::types::Instant;
use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

use super::host_name::HostName;
use super::service::Service;
use crate::preflight::rehearsal::{Setback, rehearse_restart};
use crate::state::daemon::Daemon;
use twinblk_host::config::{self, Config, Diagnostic, Earlier, RefusedFile, Usable};
use twinblk_host::files::entries;
use twinblk_host::identity::files::KEYS_DIR;
use twinblk_host::voter_store::STORE_FILE;

/// How often the files are read although none seems to have changed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(300);

/// How often a start is rehearsed while it needs only the ports and devices that this daemon holds. Otherwise each
/// check rehearses.
const REHEARSAL_INTERVAL: Duration = Duration::from_secs(30);

/// What the last check has found.
pub(super) struct NextStart {
    service: Option<Service>,
    host_name: Option<HostName>,
    /// The voter store that this process has open.
    store: Option<DiskNumber>,
    loaded: Option<Loaded>,
}

/// The configuration as a start would load it. `stamp` identifies the version of the files.
struct Loaded {
    stamp: u64,
    /// When the files are read again, even if their stamp is unchanged.
    reload_at: Instant,
    /// `None` if a start would refuse the files, or if an arbitrator has dropped the configuration to save memory until
    /// the next rehearsal.
    config: Option<Box<Config>>,
    problems: Vec<Problem>,
    /// When a start with these files is rehearsed again.
    rehearse_at: Instant,
}

impl NextStart {
    pub(super) fn new(daemon: &Daemon) -> Self {
        // What concerns the whole process is checked for the first cluster of an arbitrator only.
        let is_first = !daemon.is_additional_cluster();
        let service = Service::of_this_process().filter(|_| is_first);
        Self {
            host_name: HostName::of_this_process(service.is_some()).filter(|_| is_first),
            service,
            store: number_of(&daemon.state_dir().join(STORE_FILE)),
            loaded: None,
        }
    }

    /// The configuration that a start of this data node would have had at the last check.
    pub(super) fn files(&self) -> Option<&Config> {
        self.loaded.as_ref()?.config.as_deref()
    }

    /// Returns the problems that the next start would have.
    pub(super) fn check(&mut self, daemon: &Daemon) -> Vec<Problem> {
        let (stamp, now) = (stamp(daemon), clock::now());
        let is_fresh = |loaded: &Loaded| loaded.stamp == stamp && now < loaded.reload_at;
        let loaded = self.loaded.take().filter(is_fresh);
        let mut loaded = loaded.unwrap_or_else(|| load(daemon, stamp, now));
        let mut found = loaded.problems.clone();
        if let Some(files) = loaded.config.as_ref().filter(|_| now >= loaded.rehearse_at) {
            // A setback is a reason why the daemon would not start, or would start without something, such as a
            // listener.
            let setbacks = rehearse_restart(daemon, files);
            if setbacks.is_empty() && !needs_unheld_resources(daemon, files) {
                loaded.rehearse_at = now.plus(REHEARSAL_INTERVAL);
            }
            for setback in setbacks {
                found.push(setback_problem(daemon.name(), setback));
            }
        }
        // An arbitrator may have hundreds of clusters, and little memory. So it drops the configuration, and loads it
        // again for the next rehearsal.
        if !daemon.node().is_data() && loaded.rehearse_at > now {
            (loaded.config, loaded.reload_at) = (None, loaded.rehearse_at);
        }
        self.loaded = Some(loaded);
        found.extend(self.store_problem(daemon));
        let (name, program) = (daemon.name(), daemon.program());
        found.extend(
            self.service
                .as_ref()
                .and_then(|service| service.problem(name)),
        );
        if let Some(host_name) = &self.host_name {
            found.extend(host_name.problem(name, program));
        }
        found
    }

    /// Reports a voter store whose path no longer leads to the file that this process has open.
    fn store_problem(&self, daemon: &Daemon) -> Option<Problem> {
        let path = daemon.state_dir().join(STORE_FILE);
        if number_of(&path) == self.store {
            return None;
        }
        let (name, path) = (daemon.name(), path.to_string_lossy());
        let what = format!("{path} was deleted or replaced while the daemon of {name} uses it");
        let program = daemon.program();
        let renew = format!(
            "systemctl stop {program} && rm -f {} && systemctl start {program}",
            quoted(&path)
        );
        let (renew, readmit) = match daemon.node().is_data() {
            true => (
                format!("twinadm node drain {name} && {renew} && twinadm up all"),
                format!(
                    "on the other data node: twinadm voter readmit {name} && twinadm node resume {name}"
                ),
            ),
            false => (
                renew,
                format!("on a data node: twinadm voter readmit {name}"),
            ),
        };
        let problem = Problem::new(Code::RestartUnsafe, what).steps([
            "if it was moved, move it back".to_owned(),
            format!("otherwise, while the other nodes run, on {name}: {renew}"),
            format!("then, {readmit}"),
        ]);
        let why = "after a restart this node would have no vote, or vote by outdated records";
        Some(problem.why(why))
    }
}

/// Whether a start with `files` would need a port or a watchdog device that this process does not hold, so that another
/// program can take it at any time.
fn needs_unheld_resources(daemon: &Daemon, files: &Config) -> bool {
    let (running, node) = (daemon.config(), daemon.node());
    let addresses = |config: &Config| config.node(node).map(|node| node.written_addresses.clone());
    addresses(running) != addresses(files)
        || running.metrics_of(node) != files.metrics_of(node)
        || running.nbd != files.nbd
        || running.quorum != files.quorum
}

fn setback_problem(node: &str, setback: Setback) -> Problem {
    let what = match &setback {
        Setback::NoStart(_) => format!("the daemon of {node} would not start again"),
        Setback::Shortfall(_) => format!("after a restart {node} would {}", setback.consequence()),
    };
    let cause = setback.into_cause();
    let what = format!("{what}: {}", cause.summary());
    Problem::new(Code::RestartUnsafe, what).steps(cause.next)
}

fn number_of(path: &Path) -> Option<DiskNumber> {
    fs::metadata(path).ok().map(|file| DiskNumber::of(&file))
}

/// A hash of the path, inode, length and time of the last change of all files that a start reads.
fn stamp(daemon: &Daemon) -> u64 {
    let dirs = [
        daemon.config_dir().join("resources.d"),
        daemon.state_dir().join(KEYS_DIR),
    ];
    let dirs = dirs.iter().chain(&daemon.config().nbd.tls_dir);
    let paths = dirs.flat_map(|dir| entries(dir));
    let mut hasher = DefaultHasher::new();
    for path in paths.chain([daemon.config_dir().join("twinblk.toml")]) {
        let found = fs::metadata(&path).ok();
        let stamp = found.map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()));
        (path, stamp).hash(&mut hasher);
    }
    hasher.finish()
}

/// Loads the configuration files as a start would, and words their errors as problems.
fn load(daemon: &Daemon, stamp: u64, now: Instant) -> Loaded {
    let usable = match daemon.node().is_data() {
        // Load as after a reboot, when the last valid version of a broken file is no longer available as a fallback.
        true => config::load_usable(daemon.config_dir(), Earlier::default()),
        false => config::load_cluster(daemon.config_dir()),
    };
    let (config, problems) = match usable {
        Err(errors) => (
            None,
            config_error_problem(daemon, &errors).into_iter().collect(),
        ),
        Ok(usable) => match renamed_node_problem(daemon, &usable.checked.config) {
            None => refused_file_problems(daemon, usable),
            Some(problem) => (None, vec![problem]),
        },
    };
    Loaded {
        stamp,
        reload_at: now.plus(RELOAD_INTERVAL),
        config: config.map(Box::new),
        problems,
        rehearse_at: now,
    }
}

/// Reports the resource files that have an error, and returns the configuration to rehearse. Their resources are put
/// into it as they run now. Otherwise each would be reported a second time, as having no file.
fn refused_file_problems(daemon: &Daemon, usable: Usable) -> (Option<Config>, Vec<Problem>) {
    let name = daemon.name();
    let reported = daemon.read(|board| board.unused_files.clone());
    let is_new = |file: &&RefusedFile| reported.iter().all(|other| other.file != file.path);
    let problems = usable.refused.iter().filter(is_new).map(|file| {
        let what = format!(
            "after a reboot {name} would refuse {}: {}",
            file.path,
            file.reason()
        );
        Problem::new(Code::RestartUnsafe, what)
            .why("it would then serve no resource of that file")
            .steps([check_step(name)])
    });
    let problems = problems.collect();
    let mut config = usable.checked.config.clone();
    for resource in daemon.resources().all() {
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

fn config_error_problem(daemon: &Daemon, errors: &[Diagnostic]) -> Option<Problem> {
    let error = errors.iter().find(|error| !error.id.is_warning())?;
    let place = error.place.as_ref();
    let place = place.map_or_else(String::new, |place| {
        format!("{}:{}: ", place.path, place.line)
    });
    let name = daemon.name();
    let what = format!(
        "the daemon of {name} would not start again: {place}{}",
        error.message
    );
    Some(Problem::new(Code::RestartUnsafe, what).steps([check_step(name)]))
}

/// Reports files in which this node or its cluster has another name, or the node another role.
fn renamed_node_problem(daemon: &Daemon, files: &Config) -> Option<Problem> {
    let (name, cluster) = (daemon.name(), &daemon.config().cluster);
    let is_data = daemon.node().is_data();
    if files.cluster == *cluster && files.node_id(name).map(|id| id.is_data()) == Some(is_data) {
        return None;
    }
    let role = if is_data { "data node" } else { "arbitrator" };
    let why = format!("it has no {role} {name} in a cluster {cluster}");
    let cause = Code::UnknownNode.error("twinblk.toml does not describe this node", why);
    let cause = cause.next("restore the names of the node and the cluster");
    Some(setback_problem(name, Setback::NoStart(cause)))
}
