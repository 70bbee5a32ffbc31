//! The background monitor that carries out this host's part of `twinadm cluster stop`, and undoes it at `cluster
//! start`.
//!
//! It turns failover off (maintenance), and shuts the workloads (guests and services) down. Then each Primary is
//! *parked*: it flushes both replicas and steps down without a new view, the voters' record of the Primary and the
//! in-sync replicas. That needs no quorum, and leaves no Primary that would mark a host as outdated when it powers off.
//! So the hosts may go off in any order, and either may serve after its boot.
//!
//! The phase, and the leftovers that did not stop cleanly, are published on the board (the daemon's shared state) for
//! the command and the peer.

use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{ConnectionState, DiskState, InSync, Instant, Role};
use twinblk_api::{StopLeftovers, StopPhase, TaskKind};

use super::workloads::Shutdowns;
use crate::commands::guest::state::Transfer;
use crate::commands::local::Local;
use crate::commands::power::cluster::may_run_here;
use crate::commands::resource::idle_clients::idle_clients;
use crate::monitors::scheduler::{IDLE, Monitor, Node};
use crate::report::progress::{Nobody, Progress};
use crate::state::automation::AutomationFile;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::tasks::reconcile::is_peer_seen;
use crate::tasks::store;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;
use twinblk_policy::cluster_stop::ClusterStop;
use twinblk_policy::guests::Stop;
use twinblk_quorum::controller::Command;

const INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct ClusterStopMonitor {
    automation_file: Arc<AutomationFile>,
    /// `Some` during a stop.
    shutdowns: Option<Shutdowns>,
    /// The last pass at which a workload was still running on this host.
    busy_at: Instant,
}

/// Why a Primary is not parked yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ParkBlocker {
    /// Its guest or service may still run here.
    Workload,
    /// A client can write to it, or will reconnect.
    Clients,
    /// The peer is being resynced.
    Resync,
}

impl ClusterStopMonitor {
    pub(crate) fn new(automation_file: &Arc<AutomationFile>) -> Self {
        Self {
            automation_file: Arc::clone(automation_file),
            shutdowns: None,
            busy_at: Instant::ZERO,
        }
    }

    fn set_maintenance(&self, node: &Node, on: bool) {
        let notify_controller = |automation| node.quorum.set_automation(automation);
        self.automation_file
            .set_transient_maintenance(on, notify_controller);
    }

    /// One pass during a stop: drives the shutdowns, parks the resources that are ready, and publishes the phase and
    /// the leftovers.
    fn advance(&mut self, node: &Node, stop: &ClusterStop) {
        if self.shutdowns.is_none() {
            tracing::info!("the cluster is being stopped");
            node.daemon.power().note_failover_off(true);
            self.set_maintenance(node, true);
        }
        let shutdowns = self.shutdowns.get_or_insert_default();
        let are_off = shutdowns.advance(&node.daemon, stop);
        let (mut leftovers, now) = (StopLeftovers::default(), clock::now());
        leftovers.killed = shutdowns.killed();
        if !are_off {
            self.busy_at = now;
        }
        let may_park = (are_off || now >= stop.kill_at())
            && node.daemon.read(|board| {
                let is_peer_seen = is_peer_seen(&node.daemon, board);
                stop.may_park(now, is_peer_seen, &board.power.peer.stop)
            });
        if may_park {
            self.park(node, stop);
        }
        for resource in self.served_resources(node) {
            // A resource is reported as in use if clients other than its guest keep it from being parked. The guest's
            // own connection may outlive the guest briefly, so that counts only after a delay.
            let list = match self.obstacle(node, &resource, stop) {
                Some(ParkBlocker::Clients)
                    if resource.guest.is_none()
                        || now.since(self.busy_at) >= Timeout::Brief.get() =>
                {
                    &mut leftovers.in_use
                }
                _ => &mut leftovers.unfinished,
            };
            list.push(resource.name.clone());
        }
        // Running backups count as unfinished until the task monitor has ended them.
        for backup in store::records(&node.daemon.board).iter().filter(|task| {
            task.kind == TaskKind::Backup && task.is_running() && task.node == node.daemon.name()
        }) {
            if !leftovers.unfinished.contains(&backup.resource) {
                leftovers.unfinished.push(backup.resource.clone());
            }
        }
        // `Idle` means that all workloads here are off, while something still has to be parked or to end.
        let phase = match are_off {
            _ if now >= stop.deadline() => StopPhase::Stopped,
            true if may_park && leftovers.unfinished.is_empty() => StopPhase::Stopped,
            true => StopPhase::Idle,
            false => StopPhase::Stopping,
        };
        let mut unmirrored = node.daemon.resources().all();
        node.daemon
            .power()
            .advance_cluster_stop(stop, phase, |board| {
                // Guests whose newest data is in a local file on top of the volume, and so not on the peer.
                unmirrored.retain(|resource| board.known(resource.id()).guest.left_out().is_some());
                leftovers.unmirrored = unmirrored
                    .iter()
                    .map(|resource| resource.name.clone())
                    .collect();
                leftovers
            });
    }

    fn served_resources(&self, node: &Node) -> Vec<Arc<ResourceConfig>> {
        let mut all = node.daemon.resources().all();
        node.daemon.read(|board| {
            all.retain(|resource| {
                let controller = board.controller_state(resource.id());
                controller.is_some_and(|controller| controller.activated)
            });
        });
        all
    }

    /// Why the resource cannot be parked yet. A resync of the peer is awaited only until the time at which guests are
    /// killed.
    fn obstacle(
        &self,
        node: &Node,
        resource: &ResourceConfig,
        stop: &ClusterStop,
    ) -> Option<ParkBlocker> {
        let has_idle = !idle_clients(Local::new(&node.daemon, resource)).is_empty();
        node.daemon.read(|board| {
            let shard = board.shard_state(resource.id())?;
            let view = board.view(resource.id())?;
            let peer_is_resyncing = view.in_sync != InSync::BOTH
                && shard.engine.connection == ConnectionState::Connected
                && shard.engine.peer_disk != DiskState::Diskless;
            if may_run_here(board, resource) {
                Some(ParkBlocker::Workload)
            } else if has_idle || shard.nbd_clients.iter().any(|client| !client.only_reads) {
                Some(ParkBlocker::Clients)
            } else {
                (peer_is_resyncing && clock::now() < stop.kill_at()).then_some(ParkBlocker::Resync)
            }
        })
    }

    /// Makes this node step down for each resource that is ready. While the controller is parked, `HandOver` commits no
    /// new view.
    fn park(&self, node: &Node, stop: &ClusterStop) {
        node.quorum.set_parked(true);
        let mut ready = self.served_resources(node);
        ready.retain(|resource| self.obstacle(node, resource, stop).is_none());
        let begin = |resource: &Arc<ResourceConfig>| {
            self.send_guest_state(node, resource, stop);
            node.quorum
                .begin_order(resource, Command::HandOver, Timeout::Thread.get())
        };
        let orders: Vec<_> = ready.iter().map(begin).collect();
        for (resource, order) in ready.iter().zip(orders) {
            if matches!(node.quorum.end_order(order, || true), Some(Ok(_))) {
                node.daemon
                    .board
                    .wait_engine(resource, INTERVAL, |engine| engine.role != Role::Primary);
            }
        }
    }

    /// Sends the guest's UEFI variables and TPM state to the peer. The guest writes them while it shuts down, and may
    /// boot on the peer next.
    fn send_guest_state(&self, node: &Node, resource: &ResourceConfig, stop: &ClusterStop) {
        if clock::now() < stop.deadline()
            && node.daemon.read(|board| is_peer_seen(&node.daemon, board))
            && let Some(transfer) = Transfer::of(&node.daemon, &node.peers, resource)
            && let Err(report) = transfer.before_move(Stop::Asked, &mut Progress::new(&mut Nobody))
        {
            tracing::warn!(
                resource = resource.name,
                "the peer may lack the last state of its guest: {}",
                report.why
            );
        }
    }

    /// Ends the stop. Failover stays off until each resource has its Primary back: all leases have expired, so the
    /// faster host would otherwise take every resource.
    fn resume(&self, node: &Node) {
        tracing::info!("the cluster starts again");
        node.quorum.set_parked(false);
        node.daemon.wait(Timeout::Disk, |board| {
            let mut all = board.resources.values().flat_map(|known| &known.controller);
            // Settled: each resource is down, is not to be served (no view, or held by an operator), or has an active
            // Primary here or on the peer.
            let is_settled = all.all(|state| {
                !state.up
                    || state.view.is_none_or(|state| state.held)
                    || state.activated
                    || state.peer.is_some_and(|state| state.active)
            });
            (is_settled || board.power.stop.is_on() || !is_peer_seen(&node.daemon, board))
                .then_some(())
        });
        if !node.daemon.read(|board| board.power.stop.is_on()) {
            self.set_maintenance(node, false);
            node.daemon.power().note_failover_off(false);
        }
    }
}

impl Monitor for ClusterStopMonitor {
    fn interval(&self) -> Duration {
        self.shutdowns.as_ref().map_or(IDLE, |_| INTERVAL)
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        self.shutdowns.is_none() && board.power.is_stopped()
    }

    fn run(&mut self, node: &Node) {
        let (stop, is_failover_off) = node
            .daemon
            .read(|board| (board.power.stop, board.power.is_failover_off));
        if stop.is_on() {
            self.advance(node, &stop);
        } else if is_failover_off {
            self.shutdowns = None;
            self.resume(node);
        }
    }
}
