//! Reports the guests of this host that a failure would hurt: one that `virt-install` has put on a volume does not fail
//! over, and one with libvirt's default error policy may get I/O errors if the daemon crashes. Where twinblk can remove
//! the second risk, it does that instead.
//!
//! This background monitor finds the QEMU processes among each resource's clients. A guest is protected (managed) if
//! the resource's `[guest]` table names it. The second risk is removed by giving the running QEMU's disks a reconnect
//! delay. Guests are left alone while `guest protect` or `guest release` is switching their disks.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

mod delays;
mod exempt;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use replicator::types::{Failover, ResourceId, Role};
use twinblk_api::{Problem, Severity, TaskKind};

use self::delays::Delays;
use self::exempt::Exempt;
use self::text::Access;
use crate::monitors::scheduler::{Monitor, Node};
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::tasks::guest_pause::VolumeUse;
use crate::workloads::hypervisor::running_guest::RunningGuest;
use crate::workloads::qemus_on_device;
use twinblk_datapath as shard;
use twinblk_datapath::snapshot::NbdClient;
use twinblk_host::config::ResourceConfig;
use twinblk_policy::guests::risk::{
    FailoverIntent, Management, OnDisconnect, is_unprotected, needs_delay,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct GuestRiskMonitor {
    publisher: Publisher<subject::GuestRisks>,
    exempt: Exempt,
    delays: Delays,
    disks: BTreeMap<(ResourceId, i32), Disks>,
    /// The resources whose guests were being protected or released at the last pass; `None` before the first.
    switching: Option<Vec<String>>,
}

/// What is known of a guest's disks on one resource. It holds until a client comes or goes, so libvirt is rarely asked.
struct Disks {
    clients: Arc<[NbdClient]>,
    /// The worst reaction of any of these disks to a lost connection.
    worst: OnDisconnect,
    /// The guest's persistent definition avoids the I/O errors, so the risk ends with its next start.
    is_safe_after_restart: bool,
    /// Whether a disk was found for each volume that the guest has open. That is not so while one is being plugged in
    /// or copied, and the result is then not reused.
    is_complete: bool,
}

/// The resources on which `guest protect` or `guest release` is running.
fn switching(board: &BoardState) -> impl Iterator<Item = &String> {
    let tasks = board.operations.records.iter();
    tasks
        .filter(|task| matches!(task.kind, TaskKind::Protect | TaskKind::Release))
        .filter(|task| task.is_running())
        .map(|task| &task.resource)
}

impl GuestRiskMonitor {
    /// `stored`: the resources that the voter store knew when the daemon started.
    pub(crate) fn new(
        daemon: &Daemon,
        publisher: Publisher<subject::GuestRisks>,
        stored: &BTreeSet<ResourceId>,
    ) -> Self {
        Self {
            publisher,
            exempt: Exempt::load(daemon.state_dir(), stored),
            delays: Delays::default(),
            disks: BTreeMap::new(),
            switching: None,
        }
    }

    /// How the guest's disks react to a lost connection. Reuses `known` while the resource's clients are the same.
    fn disks_of(
        &self,
        node: &Node,
        guest: &RunningGuest,
        used: &VolumeUse,
        known: Option<Disks>,
    ) -> Disks {
        let resource = &used.resource;
        let clients = node
            .daemon
            .read(|board| Some(Arc::clone(&board.shard_state(resource.id())?.nbd_clients)))
            .unwrap_or_default();
        if let Some(known) = known
            && known.is_complete
            && Arc::ptr_eq(&known.clients, &clients)
        {
            return known;
        }
        let disks = guest.disks(&resource.name, used.volume_count);
        // `OnDisconnect` is ordered from worst to best: unknown, fails, fails later, pauses, waits.
        let worst = disks.iter().copied().min().unwrap_or(OnDisconnect::Waits);
        let is_known = worst != OnDisconnect::Unknown;
        Disks {
            clients,
            worst,
            is_safe_after_restart: is_known
                && worst < OnDisconnect::Pauses
                && guest.is_safe_after_restart(&resource.name),
            is_complete: is_known && disks.len() >= used.volume_count,
        }
    }

    /// Whether the guest would not fail over although the operator seems to expect that.
    fn is_unprotected(&self, node: &Node, guest: &RunningGuest, resource: &ResourceConfig) -> bool {
        let is_left_off = guest.management == Management::Managed
            && resource.guest.iter().any(|table| !table.start_on_failover);
        let intent = if resource.failover == Failover::Manual || is_left_off {
            FailoverIntent::Manual
        } else if resource.unmanaged {
            FailoverIntent::Unmanaged
        } else {
            FailoverIntent::Automatic
        };
        is_unprotected(
            guest.management,
            intent,
            node.daemon.config().arbitrator().is_some(),
        )
    }

    /// The guests that have opened a mapped volume.
    fn on_devices(&self, node: &Node, resource: &ResourceConfig) -> BTreeSet<i32> {
        let mapped = node
            .daemon
            .read(|board| board.known(resource.id()).mapped.clone());
        let users = mapped
            .values()
            .flat_map(|mapped| qemus_on_device(&mapped.device));
        users.filter(|pid| shard::is_guest(*pid)).collect()
    }

    /// Returns the risks of all guests, after giving a reconnect delay to those whose disks can take one.
    fn check(&mut self, node: &Node, switching: &[String]) -> Vec<Problem> {
        let daemon = &node.daemon;
        let (host, libvirt) = (daemon.name(), daemon.libvirt());
        let (mut known, mut problems) = (std::mem::take(&mut self.disks), Vec::new());
        let uses = VolumeUse::all(daemon);
        self.delays.begin_pass(node, &uses);
        for used in uses {
            let (resource, key) = (&used.resource, (used.resource.id(), used.pid));
            let Some(guest) = RunningGuest::of(used.pid, resource, &libvirt) else {
                continue;
            };
            if switching.contains(&resource.name) && guest.management == Management::Unmanaged {
                continue;
            }
            if self.is_unprotected(node, &guest, resource) {
                let problem = text::unprotected(host, &guest, &resource.name, Access::Socket);
                problems.push(self.downgrade_if_exempt(&guest, problem, resource));
            }
            // With `forward`, a guest on the Secondary sends its I/O through this daemon to the Primary.
            let is_forwarded = resource.forward
                && (daemon.board).engine(resource, |engine| engine.role == Role::Secondary);
            let disks = self.disks_of(node, &guest, &used, known.remove(&key));
            let is_fixable = guest.is_of_libvirt()
                && !is_forwarded
                && needs_delay(disks.worst, guest.management, disks.is_safe_after_restart);
            // A guest that has got its delay has no risk to report. During a switch no delay is set, since that command
            // must find the block nodes as libvirt has them.
            if is_fixable
                && (switching.contains(&resource.name) || self.delays.extend(node, &guest, &used))
            {
                continue;
            }
            let problem = text::fragile(host, &guest, &resource.name, &disks, is_forwarded);
            problems.extend(problem.map(|problem| match guest.management {
                Management::Managed => problem,
                _ => self.downgrade_if_exempt(&guest, problem, resource),
            }));
            self.disks.insert(key, disks);
        }
        for resource in daemon.resources().all() {
            // Guests that use a mapped block device are not NBD clients themselves.
            let guests = self
                .on_devices(node, &resource)
                .into_iter()
                .filter_map(|pid| RunningGuest::of(pid, &resource, &libvirt));
            for guest in guests.filter(|guest| self.is_unprotected(node, guest, &resource)) {
                let problem = text::unprotected(host, &guest, &resource.name, Access::MappedDevice);
                problems.push(self.downgrade_if_exempt(&guest, problem, &resource));
            }
        }
        problems
    }

    /// Lowers the problem to a note for a resource from before version 0.5.0, which could not declare its guest
    /// unmanaged.
    fn downgrade_if_exempt(
        &self,
        guest: &RunningGuest,
        mut problem: Problem,
        resource: &ResourceConfig,
    ) -> Problem {
        if self.exempt.covers(resource.id(), guest.management) {
            problem.severity = Severity::Note;
        }
        problem
    }
}

impl Monitor for GuestRiskMonitor {
    fn interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        let seen = self.switching.as_ref();
        seen.is_none_or(|seen| !switching(board).eq(seen)) || self.delays.has_news(board)
    }

    fn run(&mut self, node: &Node) {
        let has_arbitrator = node.daemon.config().arbitrator().is_some();
        let resources = node.daemon.resources().all().into_iter();
        // A resource counts as protected if it has a guest table, and the cluster can fail over.
        self.exempt.update(
            resources
                .map(|resource| (resource.id(), has_arbitrator && resource.guest.is_some()))
                .collect(),
        );
        let switching = node
            .daemon
            .read(|board| Vec::from_iter(switching(board).cloned()));
        let problems = self.check(node, &switching);
        self.switching = Some(switching);
        self.publisher.set(|step| step.guest_risks(), problems);
    }
}
