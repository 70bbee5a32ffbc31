//! A background monitor that puts local replicas back into use which no command has detached: their disk has hung,
//! failed or filled up, or was missing at the start.
//!
//! Each pass classifies the replica from the board (the daemon's shared state), and the pure [`Reattach`] chooses the
//! next step: probe the disk with a test read, release it, attach it, announce its return, or give up. A failed
//! replica's `Stake` says how much depends on it: it is a spare, the view (the voters' record of the in-sync replicas)
//! still counts on it, or its Primary is stranded on it.
//!
//! Each step runs on a thread of its own, at most one for each resource, so a disk that hangs delays no other.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use replicator::engine::{AdminRequest, HeldReason};
use replicator::io::{clock, probe};
use replicator::types::{DiskError, DiskState, InSync, NodeId, ResourceId, Role};
use twinblk_api::{Code, Problem, rfc3339_seconds};

use super::scheduler::{IDLE, Monitor, Node};
use crate::commands::disk::attach::release_failed_disk;
use crate::commands::local::Local;
use crate::commands::resource::up_down::{
    Claim, add_and_attach, attach_disk, is_attach_worth_retrying,
};
use crate::report::decisions::note_local;
use crate::state::attachments::Returns;
use crate::state::board::{BoardState, Presence, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::tasks::claims::Claims;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::notify::exits::ExitReport;
use twinblk_policy::reattach::{Outcome, RETURNS_MAX, Reattach, Replica, Stake, Step};

/// Time between passes while a replica is out.
const INTERVAL: Duration = Duration::from_millis(500);

/// A filesystem with fewer free bytes is still full.
const FREE_MIN: u128 = 1 << 20;
/// The same including the blocks that are reserved for root. ext4 keeps 16 MiB of those for itself.
const FREE_FOR_ROOT_MIN: u128 = 32 << 20;

pub(crate) struct ReattachMonitor {
    node: Arc<Node>,
    claims: Arc<Claims>,
    publisher: Publisher<subject::Reattach>,
    replicas: BTreeMap<ResourceId, Watched>,
    is_idle: bool,
}

/// One resource's replica: its policy, the cause of its failure, the running step, and what `status` shows (`shown`).
#[derive(Default)]
struct Watched {
    policy: Reattach,
    /// As of the last pass.
    state: Option<Replica>,
    cause: Option<DiskError>,
    job: Option<(Step, JoinHandle<StepResult>)>,
    shown: Returns,
}

/// How the thread of a step has ended.
enum StepResult {
    Attached,
    With(Outcome),
    /// The step has no result, or a command has overtaken it.
    Nothing,
}

impl ReattachMonitor {
    pub(crate) fn new(
        node: &Arc<Node>,
        claims: &Arc<Claims>,
        publisher: Publisher<subject::Reattach>,
    ) -> Self {
        Self {
            node: Arc::clone(node),
            claims: Arc::clone(claims),
            publisher,
            replicas: BTreeMap::new(),
            is_idle: false,
        }
    }

    /// One pass for one replica: collects the result of a finished step, and starts the next step that the policy
    /// chooses.
    fn advance(&self, resource: &Arc<ResourceConfig>, watched: &mut Watched) {
        let (node, now) = (&*self.node, clock::now());
        let ended = watched.job.take_if(|(_, job)| job.is_finished());
        // A probe that outlasts a whole pass counts as hung.
        watched.shown.probe_hangs = matches!(watched.job, Some((Step::Probe, _)));
        let mut state = state_of(node, resource);
        watched.state = Some(state);
        match ended.and_then(|(_, job)| job.join().ok()) {
            // Show the policy the successful attach even if the disk has failed again since, so that it counts the next
            // failure as a relapse.
            // `Behind`: attached, but not in sync yet.
            Some(StepResult::Attached) if state != Replica::UpToDate => state = Replica::Behind,
            Some(StepResult::With(outcome)) => {
                // A write to an unplugged device fails with "no space", so the probe's result corrects the cause.
                if outcome == Outcome::Gone {
                    watched.cause = Some(DiskError::Gone);
                }
                watched.policy.note(now, outcome);
            }
            _ if watched.job.is_some() => return,
            _ => {}
        }
        watched.cause = match state {
            Replica::Hanging => Some(DiskError::Timeout),
            Replica::Failed(_) if watched.cause != Some(DiskError::Gone) => node
                .daemon
                .read(|board| board.shard_state(resource.id())?.disk_failure),
            Replica::Unwanted => None,
            _ => watched.cause,
        };
        let (cause, is_full) = (watched.cause, watched.cause == Some(DiskError::NoSpace));
        match watched.policy.next(now, state, is_full) {
            None => {}
            Some(Step::Announce) => announce(node, resource, watched),
            Some(step) => {
                let (node, claims) = (Arc::clone(&self.node), Arc::clone(&self.claims));
                let resource = Arc::clone(resource);
                let run = move || match step {
                    Step::Probe if needs_peer(state, cause) => StepResult::With(Outcome::Fails),
                    Step::Probe => {
                        StepResult::With(probe_all(&resource, node.daemon.node(), cause))
                    }
                    _ => apply_step(&node, &claims, &resource, state, step),
                };
                // Without a thread, the next pass comes to the same step.
                watched.job = spawn_named("reattach-step", STACK_LEN, run)
                    .ok()
                    .map(|job| (step, job));
            }
        }
        if !watched.policy.is_left_out() {
            watched.shown.left_out = None;
        } else if watched.shown.left_out.is_none() {
            let problem = left_out(&resource.name, node.daemon.name());
            record(node, resource, problem.what.clone());
            watched.shown.left_out = Some(Box::new(problem));
        }
    }
}

impl Monitor for ReattachMonitor {
    fn interval(&self) -> Duration {
        if self.is_idle { IDLE } else { INTERVAL }
    }

    fn has_news(&self, daemon: &Daemon, board: &BoardState) -> bool {
        self.is_idle
            && board.resources.keys().any(|id| {
                let seen = self.replicas.get(id).and_then(|watched| watched.state);
                seen.unwrap_or(Replica::Unwanted) != classify_replica(board, daemon.node(), *id)
            })
    }

    fn run(&mut self, node: &Node) {
        let mut earlier = std::mem::take(&mut self.replicas);
        for resource in node.daemon.resources().all() {
            let id = resource.id();
            let mut watched = earlier.remove(&id).unwrap_or_default();
            let before = watched.shown.clone();
            self.advance(&resource, &mut watched);
            if watched.shown != before {
                self.publisher
                    .publish(|step| *step.returns(id) = watched.shown.clone());
            }
            self.replicas.insert(id, watched);
        }
        for id in earlier.into_keys() {
            self.publisher
                .publish(|step| *step.returns(id) = Returns::default());
        }
        // `save` repeats a failed write of the record of detached disks, and returns whether that record is stored.
        self.is_idle = node.shards.attachments.save()
            && self.replicas.values().all(|watched| {
                watched.job.is_none()
                    && matches!(
                        watched.state,
                        Some(Replica::UpToDate | Replica::Behind | Replica::Unwanted)
                    )
            });
        // If the board still differs from what this pass has handled, poll at the interval. Otherwise `has_news` would
        // start passes without a pause.
        self.is_idle &= !node.daemon.read(|board| self.has_news(&node.daemon, board));
    }
}

/// Like [`classify_replica`], but leaves a replica alone that an operator has detached.
fn state_of(node: &Node, resource: &ResourceConfig) -> Replica {
    let state = node
        .daemon
        .read(|board| classify_replica(board, node.daemon.node(), resource.id()));
    match state {
        Replica::Failed(_) | Replica::Hanging
            if node.shards.attachments.is_detached(&resource.name) =>
        {
            Replica::Unwanted
        }
        _ => state,
    }
}

/// Classifies the local replica from the board. `Closed` means that it is not attached and should be retried,
/// `Unwanted` that nothing is to be done, and `Unsettled` that it must be left alone for now.
fn classify_replica(board: &BoardState, here: NodeId, id: ResourceId) -> Replica {
    let known = board.known(id);
    // `retried`: the disk has failed or could not be attached, and no command has detached it since.
    let closed = match known.retried {
        true => Replica::Closed,
        false => Replica::Unwanted,
    };
    let shard = match (known.presence, &known.shard) {
        _ if board.stopping => return Replica::Unwanted,
        (Presence::Running, Some(shard)) => shard,
        (Presence::Away, _) => return closed,
        _ => return Replica::Unwanted,
    };
    let in_sync = known.view().map(|view| view.in_sync);
    let is_in_sync = in_sync.is_some_and(|in_sync| in_sync.contains(here));
    let (engine, serves) = (&shard.engine, shard.engine.role == Role::Primary);
    // Leave a failed replica alone while a vote about it may be open, or while it is in sync and there is no quorum: it
    // could not serve then, and the next view may make it the only copy.
    let awaits_vote = engine.held == Some(HeldReason::Quiesce)
        || is_in_sync && !board.node.as_ref().is_some_and(|node| node.quorum);
    match engine.disk {
        DiskState::Diskless => closed,
        DiskState::Attaching | DiskState::Detaching => Replica::Unsettled,
        // `unfinished`: operations on the failed disk are still in flight.
        DiskState::Failed if shard.unfinished || awaits_vote => Replica::Unsettled,
        // The Primary's disk has failed, and the view does not record that yet. `is_failed_disk_intact`: the failure
        // has lost no writes.
        DiskState::Failed if serves && in_sync == Some(InSync::BOTH) => {
            match known.is_failed_disk_intact {
                true => Replica::Failed(Stake::Stranded),
                false => Replica::Failed(Stake::StrandedWithLoss),
            }
        }
        DiskState::Failed if is_in_sync => Replica::Failed(Stake::Needed),
        DiskState::Failed => Replica::Failed(Stake::Spare),
        // A Secondary whose disk hangs, and which the Primary has removed from the view.
        _ if engine.held == Some(HeldReason::Disk) && !serves && !is_in_sync => Replica::Hanging,
        DiskState::UpToDate => Replica::UpToDate,
        _ => Replica::Behind,
    }
}

/// Whether the replica is truncated and its Primary is stranded on it. An attach could not repair it, and would only
/// end the Primary role.
fn needs_peer(state: Replica, cause: Option<DiskError>) -> bool {
    cause == Some(DiskError::Short)
        && matches!(
            state,
            Replica::Failed(Stake::Stranded | Stake::StrandedWithLoss)
        )
}

/// Probes all disks of the replica, given the `cause` of its failure. They are opened by path, since a disk that has
/// returned may be another device than the one that is still open.
fn probe_all(resource: &ResourceConfig, here: NodeId, cause: Option<DiskError>) -> Outcome {
    let meta = resource.meta(here).path;
    let disks = resource.data_disks(here);
    let probed = disks.chain([&meta]).try_for_each(|path| match cause {
        Some(DiskError::NoSpace) if lacks_space(path) => Err(Errno::ENOSPC),
        // An image that was truncated has lost data, even if it is long enough again.
        Some(DiskError::Short) if *path != meta && path.is_file() => Err(Errno::ENODATA),
        _ => probe::read_path(path),
    });
    match probed {
        Ok(()) => Outcome::Works,
        Err(Errno::ENOENT | Errno::ENXIO | Errno::ENODEV | Errno::ENOMEDIUM) => Outcome::Gone,
        Err(_) => Outcome::Fails,
    }
}

/// Whether `path` is a file on a full filesystem. Some filesystems report no size at all.
fn lacks_space(path: &Path) -> bool {
    path.is_file()
        && statvfs(path).is_ok_and(|space| {
            let bytes = |blocks| u128::from(blocks) * u128::from(space.fragment_size());
            space.blocks() > 0
                && bytes(space.blocks_available()) < FREE_MIN
                && bytes(space.blocks_free()) < FREE_FOR_ROOT_MIN
        })
}

/// Carries out a step that was chosen for `state`. Does nothing if a command has the resource locked, or the state has
/// changed.
fn apply_step(
    node: &Node,
    claims: &Claims,
    resource: &ResourceConfig,
    state: Replica,
    step: Step,
) -> StepResult {
    let (local, shards) = (Local::new(&node.daemon, resource), &*node.shards);
    let claim = Claim::take(local.daemon, claims, resource, Duration::ZERO);
    if claim.is_err() || state_of(node, resource) != state {
        return StepResult::Nothing;
    }
    if step == Step::GiveUp {
        shards.attachments.end_retries(local.id());
        return StepResult::Nothing;
    }
    shards.attachments.begin_retries(local.id());
    if step == Step::Release {
        shards.admin(resource, AdminRequest::Detach);
        return StepResult::Nothing;
    }
    let is_closed =
        state == Replica::Closed || release_failed_disk(local, shards, Timeout::Disk.get()).is_ok();
    if !is_closed || node.daemon.read(|board| board.stopping) {
        return StepResult::With(Outcome::NotAttached);
    }
    let attached = match local.presence() {
        Presence::Away => add_and_attach(local, shards),
        _ => attach_disk(local, shards, Timeout::Change.get()),
    };
    match attached {
        Ok(()) => StepResult::Attached,
        Err(_) if is_attach_worth_retrying(local) => StepResult::With(Outcome::NotAttached),
        Err(_) => StepResult::With(Outcome::Refused),
    }
}

/// Records in the history, and for notifications, that the disk is in use again.
fn announce(node: &Node, resource: &ResourceConfig, watched: &mut Watched) {
    let (cause, why) = match watched.cause.take() {
        Some(DiskError::Timeout) => ("hung", "it had stopped answering"),
        Some(DiskError::NoSpace) => ("full", "it had run out of space"),
        Some(DiskError::Gone) => ("gone", "it had disappeared"),
        _ => ("failed", "it had reported errors"),
    };
    let (name, here) = (&resource.name, node.daemon.name());
    let what = format!("the disk of {name} on {here} is in use again");
    record(node, resource, format!("{what}: {why}"));
    watched.shown.newest = Some(Box::new(ExitReport {
        resource: resource.name.clone(),
        count: watched.shown.count() + 1,
        cause: cause.to_owned(),
        time: rfc3339_seconds(clock::unix_millis()),
        what,
        why: Some(why.to_owned()),
    }));
}

fn record(node: &Node, resource: &ResourceConfig, text: String) {
    tracing::warn!(resource = resource.name, "{text}");
    note_local(&node.daemon, &node.history, resource.id(), "disk", text);
}

fn left_out(name: &str, node: &str) -> Problem {
    Problem::new(
        Code::DiskLeftOut,
        format!("the disk of {name} on {node} keeps failing, and is left out"),
    )
    .why(format!(
        "it was put back {RETURNS_MAX} times, and never stayed up to date for an hour"
    ))
    .steps([
        format!("for a new disk, on {node}: twinadm replace-disk {name} --pool PLACE"),
        format!("or, once the cause is fixed: twinadm attach {name} --node {node}"),
    ])
    .about(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stranded_primary_with_a_truncated_disk_waits_for_its_peer() {
        let waits = |stake, cause| needs_peer(Replica::Failed(stake), Some(cause));
        assert!(waits(Stake::Stranded, DiskError::Short));
        assert!(waits(Stake::StrandedWithLoss, DiskError::Short));
        assert!(!waits(Stake::Stranded, DiskError::Io));
        assert!(!waits(Stake::Spare, DiskError::Short));
    }
}
