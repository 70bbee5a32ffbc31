//! The background monitor that feeds the notifier, which sends mail and webhooks.
//!
//! Each pass gives it an `Observation`: this host's present problems, what the peer has notified already, and the
//! events since the last pass. Events are failovers to this host, unexpected exits of guests, and disks that are back
//! in use. They are found by comparing counters on the board, the daemon's shared state. The scratch resource of
//! `twinadm qualify` is left out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use replicator::types::{NodeId, ResourceId};
use twinblk_api::{Urgency, rfc3339_seconds};

use crate::monitors::scheduler::{IDLE, Monitor, Node};
use crate::notifications::Notifier;
use crate::report::current::board_status;
use crate::report::exits;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::exits::UnexpectedExit;
use crate::tasks::report::{is_scratch, without_scratch};
use crate::tasks::store;
use twinblk_host::config::Config;
use twinblk_policy::notify::exits::ExitReport;
use twinblk_policy::notify::findings;
use twinblk_policy::notify::incidents::Observation;

/// Passes within the configured `notify.delay`, so that a notification is late by only a fraction of it.
const PASSES_PER_DELAY: u32 = 4;
const INTERVAL_MAX: Duration = Duration::from_secs(5);

pub(crate) struct NotifyMonitor {
    notifier: Arc<Notifier>,
    /// The configuration at the last pass. The following fields hold the counters and the state of that pass, too.
    config: Arc<Config>,
    failovers: BTreeMap<ResourceId, u64>,
    exit_numbers: BTreeMap<ResourceId, u64>,
    disk_returns: BTreeMap<ResourceId, u64>,
    is_cluster_stopping: bool,
}

impl NotifyMonitor {
    pub(crate) fn new(notifier: &Arc<Notifier>) -> Self {
        Self {
            notifier: Arc::clone(notifier),
            config: Arc::default(),
            failovers: BTreeMap::new(),
            exit_numbers: BTreeMap::new(),
            disk_returns: BTreeMap::new(),
            is_cluster_stopping: false,
        }
    }

    /// The unexpected exits since the last pass: the newest of each resource, and how many there were.
    fn new_exits<'a>(
        &'a self,
        board: &'a BoardState,
    ) -> impl Iterator<Item = (ResourceId, &'a UnexpectedExit, u64)> {
        board.resources.iter().filter_map(|(id, known)| {
            let newest = known.guest.exits.unexpected.as_ref()?;
            let last_number = self.exit_numbers.get(id).copied().unwrap_or(0);
            // The numbers begin anew if the resource was removed and created again.
            let count = newest
                .number
                .checked_sub(last_number)
                .unwrap_or(newest.number);
            (count > 0).then_some((*id, newest, count))
        })
    }

    fn take_exits(&mut self, node: &Node) -> Vec<ExitReport> {
        let new: Vec<_> = node.daemon.read(|board| {
            let new = self.new_exits(board);
            new.map(|(id, exit, count)| (id, exit.clone(), count))
                .collect()
        });
        let report = |(id, newest, count): (ResourceId, UnexpectedExit, u64)| {
            self.exit_numbers.insert(id, newest.number);
            let resource = node.daemon.resources().with_id(id)?;
            let guest = resource.guest.as_ref()?;
            Some(ExitReport {
                resource: resource.name.clone(),
                count,
                cause: newest.exit.word().to_owned(),
                time: rfc3339_seconds(newest.unix_millis),
                what: exits::what(guest, node.daemon.name(), newest.exit),
                why: exits::why(guest, newest.exit, newest.failure.as_deref()),
            })
        };
        new.into_iter().filter_map(report).collect()
    }

    /// The disks that have returned since the last pass. They are reported in the same form as the exits of guests.
    fn take_disks(&mut self, board: &BoardState) -> Vec<ExitReport> {
        let new = board.resources.iter().filter_map(|(id, known)| {
            let last_count = self.disk_returns.insert(*id, known.returns.count());
            let newest = known.returns.newest.as_deref()?;
            let count = newest.count.saturating_sub(last_count.unwrap_or(0));
            (count > 0).then(|| ExitReport {
                count,
                ..newest.clone()
            })
        });
        new.collect()
    }

    /// Collects the present problems and the peer's digest of what it has notified, and adds the new events.
    fn observe(
        &self,
        node: &Node,
        mut failovers: Vec<String>,
        mut exits: Vec<ExitReport>,
    ) -> Observation {
        // Exchange with both other nodes what each has notified already. Only the peer's answer is needed here.
        self.notifier.exchange(NodeId::ARBITRATOR);
        let peer = self.notifier.exchange(node.daemon.peer());
        let status = board_status(&node.daemon, None);
        let status = without_scratch(&node.daemon.board, status);
        failovers.retain(|resource| !is_scratch(&node.daemon.board, resource));
        exits.retain(|exit| !is_scratch(&node.daemon.board, &exit.resource));
        let operations = store::records(&node.daemon.board);
        let silent = self.notifier.silent_nodes();
        let mut findings = findings::of_host(node.daemon.node(), &silent, &status, &operations);
        // During a failure drill this host cuts itself off on purpose, so its findings count as transient and its exits
        // are not reported.
        for finding in findings.values_mut().filter(|_| status.cluster.cut_off) {
            finding.urgency = Urgency::Transient;
        }
        exits.retain(|_| !status.cluster.cut_off);
        Observation {
            findings,
            failovers,
            exits,
            peer,
            ..Observation::default()
        }
    }
}

/// How often this host has taken each resource over from a peer that did not hand it over.
fn failover_counts(board: &BoardState) -> BTreeMap<ResourceId, u64> {
    let counts = board.resources.iter().map(|(id, known)| {
        // The metrics keep a histogram of failover times for each reason. A takeover after the peer's silence, or after
        // `confirm-fenced`, was unplanned.
        let unplanned = ["silence", "fenced"].map(|reason| known.tally.failovers.get(reason));
        let buckets = unplanned
            .into_iter()
            .flatten()
            .flat_map(|times| times.buckets());
        (*id, buckets.map(|(_, count)| count).sum::<u64>())
    });
    counts.filter(|(_, count)| *count > 0).collect()
}

impl Monitor for NotifyMonitor {
    fn interval(&self) -> Duration {
        match self.notifier.is_enabled() {
            true => (self.config.notify.delay / PASSES_PER_DELAY).min(INTERVAL_MAX),
            false => IDLE,
        }
    }

    fn has_news(&self, daemon: &Daemon, board: &BoardState) -> bool {
        !Arc::ptr_eq(&self.config, &daemon.live())
            || self.is_cluster_stopping != board.power.is_stopped()
            || self.new_exits(board).next().is_some()
    }

    fn run(&mut self, node: &Node) {
        let old = std::mem::replace(&mut self.config, node.daemon.live());
        self.is_cluster_stopping = node.daemon.read(|board| board.power.is_stopped());
        let before = std::mem::replace(&mut self.failovers, node.daemon.read(failover_counts));
        // Events from before the first receiver was configured are not reported.
        let was_enabled = !(old.notify.mail.is_empty() && old.notify.webhooks.is_empty());
        let new = self
            .failovers
            .iter()
            .filter(|(id, count)| was_enabled && before.get(*id) != Some(*count));
        let failovers = new.map(|(id, _)| node.daemon.resource_name(*id)).collect();
        let exits = self.take_exits(node);
        let mut disks = node.daemon.read(|board| self.take_disks(board));
        disks.retain(|disk| was_enabled && !is_scratch(&node.daemon.board, &disk.resource));
        self.notifier.pass(|| Observation {
            disks,
            ..self.observe(node, failovers, exits)
        });
    }
}
