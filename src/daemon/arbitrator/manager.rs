//! Opens and closes the clusters in which an arbitrator votes, as their configuration directories appear and vanish.
//! The *first* cluster is in the main configuration directory, and the *further* ones are in `clusters.d`. It also runs
//! each cluster's periodic checks and notifications. It has its own thread, since the files may be on a disk that
//! hangs.
//!
//! A cluster that cannot be opened, or has failed, is opened again a little later. For that cluster this is like a
//! restart of the process: its *voter store*, the file with its votes, is read again, so a failed flush is never simply
//! repeated. The process stays even if no cluster is left, since a new process could not start from a failing disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, ResourceId};
use twinblk_api::{Code, ErrorReport};

use super::cluster::Cluster;
use super::ports::Ports;
use super::shared::{CLUSTERS_MAX, Shared};
use super::stores::try_if_due;
use crate::Program;
use crate::monitors::disks::Disks;
use crate::report::errors;
use crate::runtime::args::Flags;
use crate::runtime::running::{log_running, read_files_again};
use crate::runtime::start::{Failure, NodeFiles};
use twinblk_host::config::FurtherCluster;
use twinblk_net::security::LogRateLimiter;
use twinblk_os::log::about_cluster;
use twinblk_os::polling::await_input;
use twinblk_os::threads::STACK_LEN;
use twinblk_policy::notify::findings;
use twinblk_policy::notify::incidents::Observation;

/// How often the directories and the keys are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time from a cluster's failure to the next try.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Shortest time between two messages that the further clusters cannot be listed.
const UNLISTED_LOGGED_EVERY: Duration = Duration::from_secs(600);

/// The name of a further cluster; `None` for the first one.
type ClusterName = Option<Arc<str>>;

/// Opens and closes clusters.
pub(super) struct ClusterManager {
    shared: Arc<Shared>,
    /// The directories of the first cluster.
    flags: Flags,
    program_path: PathBuf,
    ports: Ports,
    /// The clusters that are configured but not served: when to try again, and the reason that was logged.
    failed: BTreeMap<ClusterName, (Instant, String)>,
    list_error_limiter: LogRateLimiter,
    /// All clusters share the system disk, so it is probed only once.
    disks: Disks,
}

impl ClusterManager {
    pub(super) fn new(shared: Arc<Shared>, flags: Flags, program_path: PathBuf) -> Self {
        Self {
            shared,
            flags,
            program_path,
            ports: Ports::default(),
            failed: BTreeMap::new(),
            list_error_limiter: LogRateLimiter::new(),
            disks: Disks::default(),
        }
    }

    /// Goes on in a thread of its own.
    pub(super) fn start(mut self) -> io::Result<()> {
        Arc::clone(&self.shared).spawn("clusters", STACK_LEN, move |shared| {
            loop {
                let is_hangup = !shared.hangups.drain().is_empty();
                if shared.is_stopping() {
                    return;
                }
                self.run_periodic_work(is_hangup);
                self.reconcile();
                let next_check = clock::now().plus(CHECK_INTERVAL);
                await_input([shared.hangups.as_fd()], Some(next_check));
            }
        })
    }

    /// Closes the clusters that were removed or have failed, and opens those that are missing.
    pub(super) fn reconcile(&mut self) {
        let configured = self.configured();
        self.failed.retain(|name, _| configured.contains(name));
        let mut missing = configured;
        for cluster in self.shared.all() {
            if !missing.remove(&cluster.further) {
                self.shared.remove(&cluster);
                cluster.logged(|| {
                    tracing::info!("it is no longer served: its configuration was removed")
                });
            } else if let Some(why) = cluster.failure() {
                self.shared.remove(&cluster);
                self.note_reason(cluster.further.clone(), why);
            }
        }
        for name in missing {
            let is_retry_pending = self
                .failed
                .get(&name)
                .is_some_and(|(at, _)| clock::now() < *at);
            if is_retry_pending || self.shared.is_stopping() {
                continue;
            }
            let files = NodeFiles::read(Program::Arbitrator, &self.directories_of(&name));
            if let Err(failure) = files.and_then(|files| self.open(name.clone(), files)) {
                self.note_failure(name, &failure);
            }
        }
    }

    /// Begins to serve a cluster.
    pub(super) fn open(&mut self, name: ClusterName, files: NodeFiles) -> Result<(), Failure> {
        let flags = self.directories_of(&name);
        self.check(&name, &files.checked.config.cluster, &flags)?;
        let (ports, path) = (&mut self.ports, self.program_path.clone());
        let open = || Cluster::open(name.clone(), files, &flags, ports, path);
        let (cluster, beacon) = about_cluster(name.as_ref(), open)?;
        let cluster = Arc::new(cluster);
        if let Err(error) = self.shared.add(&cluster, beacon) {
            self.shared.remove(&cluster);
            return Err(errors::directory_refusal(&flags.run_dir, &error).into());
        }
        self.failed.remove(&name);
        log_running(&cluster.node);
        Ok(())
    }

    /// Logs why a cluster is not served, unless that reason was logged last time, and schedules the next attempt.
    pub(super) fn note_failure(&mut self, name: ClusterName, failure: &Failure) {
        let words: Vec<_> = failure.text.split_whitespace().collect();
        self.note_reason(name, words.join(" "));
    }

    fn note_reason(&mut self, name: ClusterName, why: String) {
        if self
            .failed
            .get(&name)
            .is_none_or(|(_, known)| *known != why)
        {
            let which = name.as_ref().map_or("the first cluster", |_| "it");
            let seconds = RETRY_AFTER.as_secs();
            about_cluster(name.as_ref(), || {
                tracing::error!(
                    "{which} is not served, and is tried again every {seconds} s: {why}"
                );
            });
        }
        self.failed
            .insert(name, (clock::now().plus(RETRY_AFTER), why));
    }

    /// Refuses a cluster whose name in its file (`configured`) differs from its directory's or has the same hash as
    /// another cluster's, and any cluster beyond the limit.
    fn check(
        &self,
        name: &ClusterName,
        configured: &str,
        flags: &Flags,
    ) -> Result<(), ErrorReport> {
        let (why, next) = if name.as_deref().is_some_and(|it| it != configured) {
            let why = format!("its [cluster] name is {configured}");
            (why, "give the directory the name of its cluster")
        } else if let Some(other) = self.shared.get(ResourceId::of_name(configured).0) {
            let other = other.node.daemon.config_dir().display();
            let why = format!("its name cannot be told from that of the cluster in {other}");
            (why, "give one of them another [cluster] name")
        } else if self.shared.all().len() >= CLUSTERS_MAX {
            let why = format!("{CLUSTERS_MAX} clusters are served");
            (why, "use another arbitrator")
        } else {
            return Ok(());
        };
        let what = format!("cannot use {}", flags.config.display());
        Err(Code::ClusterShape.error(what, why).next(next))
    }

    /// The first cluster, and the further ones. If those cannot be listed, none counts as removed.
    fn configured(&self) -> BTreeSet<ClusterName> {
        let mut names = BTreeSet::from([None]);
        match FurtherCluster::all(&self.flags.config) {
            Ok(all) => names.extend(all.into_iter().map(|it| Some(Arc::from(it.name)))),
            Err(error) => {
                if self
                    .list_error_limiter
                    .is_due(clock::now(), UNLISTED_LOGGED_EVERY)
                {
                    tracing::error!(%error, "the further clusters in clusters.d cannot be listed");
                }
                names.extend(self.shared.all().iter().map(|it| it.further.clone()));
            }
        }
        names
    }

    /// The configuration, state and run directories of a cluster. Those of a further cluster lie below the first one's.
    fn directories_of(&self, name: &ClusterName) -> Flags {
        let first = &self.flags;
        let Some(name) = name.as_deref().map(str::to_owned) else {
            return first.clone();
        };
        let cluster = FurtherCluster { name };
        Flags {
            config: cluster.config_dir(&first.config),
            node: first.node.clone(),
            state_dir: cluster.dir(&first.state_dir),
            run_dir: cluster.dir(&first.run_dir),
        }
    }

    /// Does the periodic work of each cluster: probes the disk and the voter store, sends notifications, and runs the
    /// monitors. After SIGHUP (`is_hangup`) it also reads the configuration again.
    fn run_periodic_work(&mut self, is_hangup: bool) {
        let clusters = self.shared.all();
        let disks = clusters
            .first()
            .and_then(|first| self.disks.check(&first.node.for_monitors()));
        for cluster in clusters {
            if disks.is_some() {
                cluster.disks.set(|step| step.disks(), disks.clone());
            }
            // Tests whether the voter store can still be written.
            try_if_due(&cluster);
            cluster.logged(|| {
                if is_hangup {
                    read_files_again(&cluster.node);
                }
                let notifier = &cluster.node.notifier;
                notifier.pass(|| Observation {
                    findings: findings::of_arbitrator(&notifier.silent_nodes()),
                    ..Observation::default()
                });
                cluster.monitor();
            });
        }
    }
}
