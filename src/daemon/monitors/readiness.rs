//! A background monitor that keeps checking whether this host could run each guest and service, whether it is their
//! Primary or not. A missing network or disk image would otherwise show only at a failover.
//!
//! `assess_all` does the checks. This file schedules them, adds the warning about a failed live migration, and
//! publishes a report for each resource, which `status` and the checks before a move read.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::ResourceId;
use twinblk_api::{Code, Problem};

use super::scheduler::{IDLE, Monitor, Node};
use crate::commands::guest::check::reaches_peer;
use crate::readiness::transport::TransportCheck;
use crate::readiness::{HostCheck, assess_all};
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::guest_state::primary_of;
use crate::state::readiness::{self, FailedMigration};
use crate::state::replicas::serves;
use twinblk_host::config::ResourceConfig;

/// A changed definition is first copied to this host, then checked here, and then fetched by the peer's probe. With
/// this interval, all three take at most 30 s. A pass costs a few `virsh`, however many guests there are.
const INTERVAL: Duration = Duration::from_secs(15);

/// The shortest interval while there is a problem, since an operator may be waiting for its end.
const INTERVAL_WITH_PROBLEM: Duration = Duration::from_secs(3);

/// A problem may last for weeks, so a slow host pauses this many times as long as a pass takes, up to
/// [`INTERVAL`].
const PAUSE_FACTOR: u32 = 20;

pub(crate) struct ReadinessMonitor {
    publisher: Publisher<subject::Readiness>,
    check: HostCheck,
    transport: TransportCheck,
    interval: Duration,
    /// The version of the configured resources at the last pass.
    followed: Option<u64>,
    /// The resources that this host served at the last pass.
    served: Vec<ResourceId>,
    /// Resources whose last live migration has failed, and for which the peer's libvirt has since been unreachable.
    unreached: BTreeSet<ResourceId>,
}

impl ReadinessMonitor {
    pub(crate) fn new(daemon: &Daemon, publisher: Publisher<subject::Readiness>) -> Self {
        Self {
            publisher,
            check: HostCheck::new(daemon),
            transport: TransportCheck::default(),
            interval: IDLE,
            followed: None,
            served: Vec::new(),
            unreached: BTreeSet::new(),
        }
    }

    /// The warning about the resource's last live migration, if that has failed for a reason that is not known to be
    /// gone.
    fn failed_migration(&mut self, node: &Node, resource: &ResourceConfig) -> Option<Problem> {
        let (daemon, id, name) = (&*node.daemon, resource.id(), &resource.name);
        let record = FailedMigration::of(daemon, name);
        let was_unreached = self.unreached.remove(&id);
        let (guest, why) = (resource.guest.as_ref()?, record.why()?);
        let has_left = (node.daemon.read(|board| primary_of(board, id)))
            .is_some_and(|(_, primary)| primary != daemon.node());
        let reaches = guest
            .migration
            .as_ref()
            .filter(|_| !has_left)
            .map(|migration| reaches_peer(daemon, &node.peers, name, migration));
        // The warning ends if the resource has moved after all, or no longer migrates live (`None`). It also ends if
        // the peer's libvirt was unreachable and is back, since that was probably the cause.
        if reaches.is_none_or(|reaches| reaches && was_unreached) {
            record.forget();
            return None;
        }
        self.unreached
            .extend((reaches == Some(false)).then_some(id));
        let (here, there) = (daemon.name(), daemon.peer_name());
        let what = format!(
            "the last live migration of {} to {there} failed: {why}",
            guest.domain
        );
        let problem = Problem::new(Code::MigrationFailed, what)
            .why("the next move, drain or failback may fail as well")
            .steps([
                format!("fix that, then: twinadm move {name} {there}"),
                format!("or, to dismiss this, on {here}: twinadm up {name}"),
            ]);
        Some(problem.about(name))
    }
}

fn served_here(daemon: &Daemon, board: &BoardState) -> Vec<ResourceId> {
    let all = daemon.resources().all();
    let served = all.iter().filter(|resource| serves(board, resource));
    served.map(|resource| resource.id()).collect()
}

impl Monitor for ReadinessMonitor {
    fn interval(&self) -> Duration {
        self.interval
    }

    fn has_news(&self, daemon: &Daemon, board: &BoardState) -> bool {
        // A readiness problem names a host and its role, so a move makes it stale.
        self.followed != Some(daemon.resources().version())
            || (!readiness::problems(board).is_empty() && self.served != served_here(daemon, board))
    }

    fn run(&mut self, node: &Node) {
        self.followed = Some(node.daemon.resources().version());
        self.served = node.daemon.read(|board| served_here(&node.daemon, board));
        let all = node.daemon.resources().all();
        let all: Vec<_> = all.iter().map(Arc::as_ref).collect();
        let has_workloads = all.iter().any(|resource| resource.guest.is_some());
        self.interval = if has_workloads { INTERVAL } else { IDLE };
        let began = clock::now();
        let assessments = assess_all(&node.daemon, Some(&node.peers), &mut self.check, &all);
        for (resource, assessment) in all.into_iter().zip(assessments) {
            // If libvirt does not answer, the last report stays. That silence is reported elsewhere.
            let Ok(assessment) = assessment else { continue };
            let (mut report, guest) = (assessment.report, assessment.guest);
            let id = resource.id();
            // If the peer does not answer, the last known migration blockers stay.
            if report.migration_blockers.is_none() {
                let known = node
                    .daemon
                    .read(|board| board.known(id).guest.readiness.clone());
                report.migration_blockers = known.migration_blockers;
            }
            // The problems of a guest whose disks use vhost-user.
            let conflicts = self
                .transport
                .problems(&node.daemon, &node.peers, resource, &guest);
            report.warnings.extend(conflicts);
            if readiness::problems_in(&report).any(Problem::is_alarm) {
                let pause = clock::now().since(began) * PAUSE_FACTOR;
                self.interval = pause.clamp(INTERVAL_WITH_PROBLEM, INTERVAL);
            }
            report
                .warnings
                .extend(self.failed_migration(node, resource));
            self.publisher.set(|step| step.readiness(id), report);
            self.publisher.set(|step| step.is_assessed(id), true);
        }
    }
}
