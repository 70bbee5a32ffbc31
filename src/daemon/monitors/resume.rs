//! A background monitor that resumes the guests that twinblk has paused, once their disks are connected again.
//!
//! A guest is paused for a planned interruption such as a restart of the daemon (`reexec`), while its I/O is held, or
//! at a thaw: the end of a freeze for an expired lease. Each pause is recorded in the run directory (`Pauses`), so that
//! a new daemon finds it.
//!
//! It is not enough that the volumes are served: without a reconnect delay, QEMU fails the first two requests after any
//! interruption. So the monitor first has QEMU read from each disk, and checks on the board (the daemon's shared state)
//! that the connections exist. With `forward`, a guest on the Secondary has its connections passed on to the Primary,
//! which is asked, too.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{ConnectionState, GuestPhase, Instant, ResourceId, Role, VolumeId};
use twinblk_api::{Code, Problem, Severity, Verb};

use super::guest_clock::ClockChecks;
use super::reconnect::may_reconnect;
use super::scheduler::{Monitor, Node};
use crate::report::errors::guest_fault;
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::guest_disks::waiting_since;
use crate::tasks::guest_pause::PARALLEL_MAX;
use crate::workloads::hypervisor::late_reply;
use crate::workloads::pause_record::{Pause, Pauses};
use twinblk_host::config::ResourceConfig;
use twinblk_host::qemu_disks::{READS_TO_CONNECT, nbd_nodes, read_node};
use twinblk_host::rpc::{self};
use twinblk_host::wait::Timeout;
use twinblk_os::threads::in_parallel;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::condition::Condition;

/// The interval while no resume is urgent. It finds the pauses that a refused `reexec` has left, and retries overdue
/// ones.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// After this time a pause is a warning.
const OVERDUE_AFTER: Duration = Duration::from_secs(20);

pub(crate) struct ResumeMonitor {
    publisher: Publisher<subject::Resume>,
    pauses: Pauses,
    /// When each remaining pause becomes a warning, by the process id of its QEMU.
    overdue_at: BTreeMap<i32, Instant>,
    /// [`forwarded_count`] at the last pass.
    forwarded_count: usize,
    /// [`paused_for_io`] at the last pass.
    paused_for_io: Vec<ResourceId>,
    /// [`frozen_count`] at the last pass.
    frozen_count: usize,
    clocks: ClockChecks,
}

/// The number of guests that are frozen for an expired lease. A thaw lowers it, and may leave the guest paused, so a
/// change triggers a pass.
fn frozen_count(board: &BoardState) -> usize {
    let shown = board
        .resources
        .values()
        .flat_map(|known| &known.guest.shown);
    shown
        .filter(|shown| shown.phase() == GuestPhase::Frozen)
        .count()
}

/// The resources whose guests `HeldIoMonitor` keeps paused.
fn paused_for_io(board: &BoardState) -> Vec<ResourceId> {
    let all = board.resources.iter();
    Vec::from_iter(all.filter_map(|(id, known)| known.guest.is_paused_for_io.then_some(*id)))
}

fn held_io_problem(resource: &ResourceConfig) -> Option<Problem> {
    let (name, domain) = (&resource.name, &resource.guest.as_ref()?.domain);
    let problem = Problem::new(
        Code::GuestAwaitsDisks,
        format!("{domain} is paused, because its I/O is held"),
    )
    .why("its own disk driver would give up; it is resumed when its requests are answered")
    .steps([format!("to see what holds them: twinadm status {name}")]);
    Some(problem.about(name))
}

/// The number of connections that this node forwards. It drops when the Primary interrupts them.
fn forwarded_count(board: &BoardState) -> usize {
    let shards = board.resources.values().flat_map(|known| &known.shard);
    shards
        .filter(|shard| shard.engine.role == Role::Secondary)
        .map(|shard| shard.nbd_clients.len())
        .sum()
}

/// Why a guest stays paused. [`ResumeBlocker::problem`] words each case.
enum ResumeBlocker {
    Unchecked,
    NotServed,
    NotConnected,
    Hypervisor(Fault),
}

impl ResumeMonitor {
    pub(crate) fn new(
        daemon: &Daemon,
        publisher: Publisher<subject::Resume>,
        clocks: ClockChecks,
    ) -> Self {
        let mut monitor = Self {
            publisher,
            pauses: Pauses::of(daemon.run_dir()),
            overdue_at: BTreeMap::new(),
            forwarded_count: 0,
            paused_for_io: Vec::new(),
            frozen_count: 0,
            clocks,
        };
        // Publish the recorded pauses before the first `status`, so that `reexec` can wait for their end.
        let all = monitor.pauses.all();
        // QEMU may confirm a pause only after libvirt has restarted, too. Intercept that late reply, which the new
        // libvirt does not expect.
        for pause in all.iter().filter(|pause| pause.was_running) {
            late_reply::intercept(&pause.control, pause.pid);
        }
        let left = Vec::from_iter(all.iter().map(|pause| (pause, ResumeBlocker::NotServed)));
        monitor.publish(daemon, &left);
        monitor
    }

    /// Whether this node forwards the resource's clients to a Primary that is not about to interrupt them, as it does
    /// before its own restart.
    fn is_forwarded(&self, node: &Node, resource: &ResourceConfig) -> bool {
        resource.forward
            && !self.pauses.is_held(&resource.name)
            && node.daemon.board.engine(resource, |engine| {
                engine.peer_role == Role::Primary && engine.connection == ConnectionState::Connected
            })
    }

    /// Whether the Primary serves as many clients as this node forwards. Only the Primary sees a handshake end.
    fn is_attached_on_peer(&self, node: &Node, resource: &ResourceConfig) -> bool {
        let count = node.daemon.read(|board| {
            board
                .shard_state(resource.id())
                .map_or(0, |shard| shard.nbd_clients.len())
        });
        let check = Verb::CheckForwarded {
            resource: resource.name.clone(),
            count,
        };
        node.peers.ask(rpc::verb(check)).is_ok()
    }

    /// Reconnects the guest's disks and ends its pause, or says why it must stay paused.
    fn resume(&self, node: &Node, pause: &Pause) -> Result<(), ResumeBlocker> {
        let named = |name: &String| node.daemon.resources().named(name);
        let resources = Vec::from_iter(pause.resources.iter().filter_map(named));
        let mut forwarded = resources.clone();
        forwarded.retain(|resource| self.is_forwarded(node, resource));
        let is_forwarded = |id| forwarded.iter().any(|resource| resource.id() == id);
        let is_served = |board: &BoardState| {
            // `again`: the daemon is about to restart. `waiting_since`: a request of the guest is still unanswered.
            let is_ending = board.again || board.stopping;
            !is_ending
                && waiting_since(board, pause.pid).is_none()
                && resources.len() == pause.resources.len()
                && resources.iter().all(|resource| {
                    is_forwarded(resource.id()) || may_reconnect(board, resource.id())
                })
        };
        if !node.daemon.read(is_served) {
            return Err(ResumeBlocker::NotServed);
        }
        let nodes = nbd_nodes(&pause.control).map_err(ResumeBlocker::Hypervisor)?;
        // Each NBD node of the guest that is a volume of these resources, with its resource and its disk index.
        let disks = Vec::from_iter(nodes.iter().filter_map(|disk| {
            resources.iter().find_map(|resource| {
                let row = resource.row();
                let volume = disk.export.volume_in(&resource.name, row.first().0)?;
                Some((disk, resource.id(), row.index_of(VolumeId(volume))?))
            })
        }));
        let is_connected = |board: &BoardState| {
            disks.iter().all(|(_, resource, index)| {
                let shard = &board.known(*resource).shard;
                let clients = shard.iter().flat_map(|shard| shard.nbd_clients.iter());
                let mut clients = clients.filter(|client| client.pid == Some(pause.pid));
                match is_forwarded(*resource) {
                    // Only the Primary knows which volume a connection has.
                    true => {
                        clients.count() >= disks.iter().filter(|(_, of, _)| of == resource).count()
                    }
                    false => clients.any(|client| client.disk_index() == *index),
                }
            })
        };
        let read_all = || {
            disks
                .iter()
                .try_for_each(|(disk, ..)| read_node(&pause.control, &disk.name))
                .map_err(ResumeBlocker::Hypervisor)
        };
        (0..READS_TO_CONNECT).try_for_each(|_| read_all())?;
        node.daemon
            .wait(Timeout::Brief, |board| is_connected(board).then_some(()))
            .ok_or(ResumeBlocker::NotConnected)?;
        if !forwarded
            .iter()
            .all(|resource| self.is_attached_on_peer(node, resource))
        {
            return Err(ResumeBlocker::NotConnected);
        }
        // QEMU connects in the background, and takes the connection up with its next request.
        read_all()?;
        let may_run = || {
            forwarded
                .iter()
                .all(|resource| self.is_forwarded(node, resource))
                && node
                    .daemon
                    .read(|board| is_served(board) && is_connected(board))
        };
        let has_ended = self.pauses.end(pause.pid, may_run);
        if !has_ended.map_err(ResumeBlocker::Hypervisor)? {
            return Err(ResumeBlocker::NotServed);
        }
        // A guest that an administrator had paused before stays paused.
        if pause.was_running {
            if let Some(resource) = resources.first() {
                self.clocks.request(
                    &node.daemon.board,
                    pause.pid,
                    resource.id(),
                    pause.control.clone(),
                );
            }
            tracing::info!(
                resource = pause.resources.first(),
                "{} has its disks again, and is resumed",
                pause.name
            );
            // Wait until the board shows the guest as running. A move would otherwise mistake the pause for the
            // administrator's, and keep the guest paused.
            node.daemon.wait(Timeout::Thread, |board| {
                let mut guests = resources
                    .iter()
                    .map(|resource| &board.known(resource.id()).guest);
                let runs = guests.all(|guest| guest.condition != Some(Condition::Paused));
                runs.then_some(())
            });
        }
        Ok(())
    }

    /// Shows a problem for each guest that is paused for held I/O, and for each pause in `left` that could not be
    /// ended.
    fn publish(&mut self, daemon: &Daemon, left: &[(&Pause, ResumeBlocker)]) {
        let (now, earlier) = (clock::now(), std::mem::take(&mut self.overdue_at));
        let held = self
            .paused_for_io
            .iter()
            .filter_map(|id| daemon.resources().with_id(*id));
        let mut problems = Vec::from_iter(held.filter_map(|resource| held_io_problem(&resource)));
        for (pause, obstacle) in left {
            let overdue_at = *earlier.get(&pause.pid).unwrap_or(&now.plus(OVERDUE_AFTER));
            self.overdue_at.insert(pause.pid, overdue_at);
            let severity = match now < overdue_at {
                true => Severity::Note,
                false => Severity::Warning,
            };
            problems.extend(pause.resources.iter().map(|resource| Problem {
                severity,
                ..obstacle.problem(&pause.name, resource)
            }));
        }
        self.publisher.set(|step| step.paused_guests(), problems);
    }
}

impl ResumeBlocker {
    fn problem(&self, guest: &str, resource: &str) -> Problem {
        let cause = match self {
            Self::Unchecked => "they are being checked".to_owned(),
            Self::NotServed => {
                "its volumes are not served here, nor forwarded to a Primary".to_owned()
            }
            Self::NotConnected => "its disks have not reconnected".to_owned(),
            Self::Hypervisor(fault) => guest_fault(fault),
        };
        Problem::new(Code::GuestAwaitsDisks, format!("{guest} is paused until it has its disks again: {cause}"))
            .why("it would get I/O errors if it ran now; the daemon keeps trying")
            .steps([
                format!("twinadm why {resource}"),
                format!("if {resource} has moved to the other host meanwhile, kill the guest, and start it on the Primary"),
            ])
            .about(resource)
    }
}

impl Monitor for ResumeMonitor {
    fn interval(&self) -> Duration {
        match self.overdue_at.values().any(|at| clock::now() < *at) {
            true => RETRY_INTERVAL,
            false => CHECK_INTERVAL,
        }
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        forwarded_count(board) != self.forwarded_count
            || paused_for_io(board) != self.paused_for_io
            || frozen_count(board) != self.frozen_count
    }

    fn run(&mut self, node: &Node) {
        self.forwarded_count = node.daemon.read(forwarded_count);
        self.frozen_count = node.daemon.read(frozen_count);
        let (mut all, mut left) = (self.pauses.all(), Vec::new());
        // `HeldIoMonitor` keeps these guests paused, so they are not resumed yet.
        let held = node.daemon.read(paused_for_io);
        let is_held = |name: &String| held.contains(&ResourceId::of_name(name));
        all.retain(|pause| !pause.resources.iter().any(is_held));
        if held != self.paused_for_io {
            self.paused_for_io = held;
            // Publish the pauses that have just become resumable before working on them, since a move has to wait for
            // them.
            let all = Vec::from_iter(all.iter().map(|pause| (pause, ResumeBlocker::Unchecked)));
            self.publish(&node.daemon, &all);
        }
        for batch in all.chunks(PARALLEL_MAX) {
            let results = in_parallel("resume", batch, |pause| self.resume(node, pause));
            for (pause, result) in batch.iter().zip(results) {
                let obstacle = result.map_or(Some(ResumeBlocker::NotConnected), Result::err);
                left.extend(obstacle.map(|obstacle| (pause, obstacle)));
            }
        }
        self.publish(&node.daemon, &left);
    }
}
