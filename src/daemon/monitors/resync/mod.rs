//! The background monitor that schedules resyncs and online verifies. Each pass has four parts:
//! - `schedule_resyncs`: which resyncs into this node run, and which wait for their turn ([`ResyncQueue`]);
//! - `update_findings`: the stored record of differences that verifies have found and nobody has repaired;
//! - `start_scheduled_verify`: the first verify of replicas that were only declared equal, and the verifies of a
//!   configured schedule ([`Rounds`]);
//! - `start_routine_verify`: the verifies every four weeks and after an unclean stop ([`Routine`]).
//!
//! The types in brackets are pure, and decide. This file gives them facts from the board (the daemon's shared state,
//! where `Snapshot` is a copy of a replication engine's status), and sends the resulting requests. If a pass hangs,
//! nothing is lost: resyncs go on as they were last told to, those that wait for their turn still wait, and nothing is
//! compared.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

pub(super) mod differences;
mod first_verify;
mod queue;
mod routine;
mod verify_schedule;

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::Duration;

use replicator::engine::{AdminRequest, Equality, ResyncOrder, Snapshot, VerifyEnd, VerifyOrder};
use replicator::io::clock;
use replicator::types::{ConnectionState, DiskState, Instant, ReplicationState, ResourceId, Role};
use twinblk_api::{LastVerify, Reply, Status};

use self::differences::{KnownDifferences, found_there, is_settled};
use self::first_verify::FirstVerifies;
use self::queue::{Resync, ResyncQueue};
use self::routine::{Occasion, Records, ReplicaPair, Routine};
use self::verify_schedule::{Rounds, VerifyCandidate};
use super::scheduler::{Monitor, Node};
use crate::commands::local::Local;
use crate::commands::resync::control::{ResyncPriorities, resyncs_need_scheduling};
use crate::commands::resync::verify::{Compare, peer_may_know_differences, verify};
use crate::report::status::{Moment, last_verify};
use crate::state::board::{Board, BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::granted_timing::GrantedTiming;
use crate::state::replicas::is_resyncing;
use crate::state::replicas::{Copies, copies, is_finding_unrecorded, is_target, learnt_at};
use crate::tasks::report::is_scratch;
use twinblk_datapath::api::StampFile;
use twinblk_host::config::{ResourceConfig, VerifySchedule};
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;

/// Name of the file in the state directory that has the [`Records`] as JSON.
const RECORDS_FILE: &str = "verifies";

/// How often to check, if no resync begins or ends meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Schedules resyncs and verifies, and tracks the differences that were found.
pub(crate) struct ResyncMonitor {
    priorities: Arc<ResyncPriorities>,
    publisher: Publisher<subject::Differences>,
    queue: ResyncQueue,
    rounds: Rounds,
    first_verifies: FirstVerifies,
    routine: Routine,
    records: Stored<Records>,
    found: KnownDifferences,
    /// The stored record of the longest timing profile under which this node may have granted a lease. It has nothing
    /// to do with resyncs, and is only updated by this monitor's passes.
    granted_timing: GrantedTiming,
    begin: Instant,
    /// How many resyncs had this node for their target at the last pass.
    targets: usize,
    /// How many findings were unrecorded at the last pass.
    unrecorded: usize,
}

impl ResyncMonitor {
    pub(crate) fn new(
        daemon: &Daemon,
        priorities: &Arc<ResyncPriorities>,
        publisher: Publisher<subject::Differences>,
    ) -> Self {
        // A lost record only moves the next verify.
        let records = Kind::new(Format::JSON, OnDamage::Replace, OnFull::Retry);
        Self {
            routine: Routine::new(daemon.node()),
            records: Stored::open(records.at(daemon.state_dir(), RECORDS_FILE), Records::new),
            priorities: Arc::clone(priorities),
            publisher,
            queue: ResyncQueue::default(),
            rounds: Rounds::default(),
            first_verifies: FirstVerifies::default(),
            found: KnownDifferences::open(daemon),
            granted_timing: GrantedTiming::open(daemon.state_dir(), daemon.config().quorum.timing),
            begin: clock::now(),
            targets: 0,
            unrecorded: 0,
        }
    }
}

impl Monitor for ResyncMonitor {
    fn interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        targets(board) != self.targets || unrecorded(board) != self.unrecorded
    }

    fn run(&mut self, node: &Node) {
        self.targets = node.daemon.read(targets);
        self.unrecorded = node.daemon.read(unrecorded);
        self.granted_timing.update(
            node.daemon.read(has_other_timing),
            clock::now().since(self.begin),
        );
        schedule_resyncs(node, &self.priorities, &mut self.queue);
        update_findings(node, &self.publisher, &mut self.found);
        start_scheduled_verify(node, &mut self.rounds, &mut self.first_verifies);
        start_routine_verify(node, &self.publisher, &mut self.routine, &self.records);
    }
}

/// Puts the differences found in earlier runs on the board, before the first pass: the other node may be
/// Primary now, and asks only once.
pub(crate) fn recall(daemon: &Daemon, publisher: &Publisher<subject::Differences>) {
    let found = KnownDifferences::open(daemon);
    publisher.publish(|step| {
        for name in found.names() {
            *step.found(ResourceId::of_name(&name)) = found.of(&name);
        }
    });
}

/// Whether another node runs with another timing profile.
fn has_other_timing(board: &BoardState) -> bool {
    let mut voters = board.node.iter().flat_map(|node| &node.voters);
    voters.any(|voter| voter.other_timing)
}

/// How many resyncs have this node for their target.
fn targets(board: &BoardState) -> usize {
    let engines = board
        .resources
        .values()
        .filter_map(|known| known.shard.as_ref());
    engines.filter(|shard| is_target(&shard.engine)).count()
}

/// How many resources have differences that a verify has found, and that are not stored yet.
fn unrecorded(board: &BoardState) -> usize {
    let all = board.resources.values();
    all.filter(|known| is_finding_unrecorded(known)).count()
}

/// Whether an operator holds this resource's resyncs, on either node.
fn is_paused_by_operator(engine: &Snapshot) -> bool {
    engine.sync_paused || engine.peer_sync_paused
}

/// Lets at most `resync.parallel` resyncs into this node run, and tells each engine whether its resync has to wait.
fn schedule_resyncs(node: &Node, priorities: &ResyncPriorities, queue: &mut ResyncQueue) {
    let resources = node.daemon.resources().all();
    let engines: Vec<_> = node.daemon.read(|board| {
        let engines = resources.iter().filter_map(|resource| {
            let known = board.known(resource.id());
            let engine = known.shard.as_ref()?.engine.clone();
            Some((resource, engine, known.sync_first))
        });
        engines.collect()
    });
    let targets = engines.iter().filter(|(_, engine, _)| is_target(engine));
    let running = targets.map(|(resource, engine, first)| Resync {
        id: resource.id(),
        first: *first,
        priority: resource.priority,
        // `WFBitMapT`, in which the target awaits the bitmap, counts as begun, too. Otherwise another resync would
        // get this one's slot while the LVM snapshot that precedes it is taken.
        has_begun: engine.disk == DiskState::Inconsistent
            || engine.replication == ReplicationState::WFBitMapT,
        done: engine.resync.map_or(0, |resync| resync.done_blocks),
        left: engine.resync.map_or(0, |resync| {
            resync.total_blocks.saturating_sub(resync.done_blocks)
        }),
        held: is_paused_by_operator(engine),
    });
    let running: Vec<_> = running.collect();
    let parallel = usize::try_from(node.daemon.resync().parallel).unwrap_or(usize::MAX);
    let waiting = queue.waiting(&running, parallel, clock::now());
    let take_turns = resyncs_need_scheduling(&node.daemon);
    for (resource, engine, first) in &engines {
        let waits = match is_target(engine) {
            // A paused resync uses no slot. Leave its flag alone, since its replica may still be consistent.
            true if is_paused_by_operator(engine) => engine.sync_waits,
            true => waiting.contains(&resource.id()),
            // No resync runs. If resyncs have to be scheduled, set the flag now, so that the next one waits for its
            // turn.
            false if engine.disk == DiskState::UpToDate => take_turns,
            // The resync may have been admitted, and be about to begin.
            false => engine.sync_waits,
        };
        // An operator's request to resync this resource first ends with that resync.
        if *first && !is_target(engine) {
            priorities.end(resource.id());
        }
        if engine.sync_waits != waits {
            node.shards
                .admin(resource, AdminRequest::Resync(ResyncOrder::Wait(waits)));
        }
    }
}

/// Updates and stores the known differences of all resources.
fn update_findings(
    node: &Node,
    publisher: &Publisher<subject::Differences>,
    found: &mut KnownDifferences,
) {
    forget_removed(&node.daemon.board, found);
    // Fetch the peer's status at most once for all resources, since a peer that does not answer delays this monitor.
    let peer_view = LazyCell::new(|| node.peers.view(None));
    let ask = || peer_view.status().ok();
    for resource in node.daemon.resources().all() {
        update_finding(&node.daemon.board, publisher, &resource, found, ask);
    }
    found.save(&node.daemon);
}

/// Forgets the differences of removed resources, which have no view (the voters' record) any more. They do not concern
/// a later resource with the same name.
fn forget_removed(board: &Board, found: &mut KnownDifferences) {
    for name in found.names() {
        let is_over = board.read(|board| {
            let controller = board.controller_state(ResourceId::of_name(&name));
            controller.is_some_and(|state| state.view.is_none())
        });
        if is_over {
            found.note(&name, None);
        }
    }
}

/// Updates what is known about differences of one resource. `ask` returns the peer's status, if it answers.
fn update_finding<'s>(
    board: &Board,
    publisher: &Publisher<subject::Differences>,
    resource: &ResourceConfig,
    found: &mut KnownDifferences,
    ask: impl Fn() -> Option<&'s Status>,
) {
    let (id, name) = (resource.id(), &resource.name);
    let known = board.read(|board| {
        let known = board.resources.get(&id)?;
        let engine = known.shard.as_ref()?.engine.clone();
        Some((engine, known.settled, known.peer_found_at))
    });
    // `settled` is when the peer has reported the replicas as equal again, and `peer_found_at` when it has reported
    // differences.
    let Some((engine, settled, mut peer_found_at)) = known else {
        return;
    };
    let now = clock::now();
    if found.should_ask_if_settled(name, &engine, now)
        && ask().is_some_and(|status| is_settled(status, name, found.of(name).as_ref()))
    {
        found.note(name, None);
        publisher.publish(|step| {
            *step.settled(id) = Some(now);
            *step.peer_found_at(id) = None;
        });
        return;
    }
    if found.should_ask_for_findings(name, &engine, now)
        && let Some(status) = ask()
    {
        found.note_peer_answered(id);
        if let Some(there) = found_there(status, name) {
            found.note(name, Some(there));
            peer_found_at = Some(now);
            publisher.publish(|step| *step.peer_found_at(id) = peer_found_at);
        }
    }
    // The local engine's knowledge replaces what the peer has reported only if it is newer.
    let is_newer = learnt_at(&engine) > peer_found_at;
    if is_newer && peer_found_at.is_some() {
        publisher.publish(|step| *step.peer_found_at(id) = None);
    }
    if is_newer || peer_found_at.is_none() {
        match copies(&engine, settled) {
            Copies::Unknown => {}
            Copies::Equal => found.note(name, None),
            Copies::Differ => {
                let last = newest_verify(&engine, now);
                // The date of a verify is recomputed from the clocks in each pass, and may move by a millisecond. So
                // compare its figures instead.
                let is_it =
                    |found: &LastVerify| last.as_ref().is_some_and(|last| is_same(found, last));
                if !found.of(name).as_ref().is_some_and(is_it) {
                    found.note(name, last);
                }
            }
        }
    }
    let fresh = found.of(name);
    publisher.set(|step| step.found(id), fresh);
}

/// Starts at most one verify: the first one of replicas that were only declared equal, or else the next of the
/// configured schedule.
fn start_scheduled_verify(node: &Node, rounds: &mut Rounds, first_verifies: &mut FirstVerifies) {
    let mut resources = node.daemon.resources().all();
    resources.retain(|resource| !is_scratch(&node.daemon.board, &resource.name));
    let all: Vec<_> = node.daemon.read(|board| {
        let looked = resources.iter().filter_map(|resource| {
            let engine = board.engine(resource.id())?;
            Some(VerifyCandidate {
                id: resource.id(),
                priority: resource.priority,
                serves: engine.role == Role::Primary,
                ready: is_ready(engine) && !board.automation.frozen,
                verifying: is_verifying(engine),
                compared: compared(engine),
                assumed: engine.equality == Equality::Assumed,
            })
        });
        looked.collect()
    });
    let clocks = (clock::now(), clock::unix_millis() / 1000);
    let schedule = node.daemon.verify().schedule;
    let first_verify = first_verifies.next(clocks.0, &all);
    let round = || match schedule {
        VerifySchedule::At(times) => rounds.next(&times, clocks, &all),
        VerifySchedule::Auto | VerifySchedule::Never => None,
    };
    let Some(next) = first_verify.or_else(round) else {
        return;
    };
    let Some(resource) = resources.iter().find(|one| one.id() == next) else {
        return;
    };
    let why = match first_verify {
        Some(_) => "because the copies were only declared equal",
        None => "by schedule",
    };
    // If the copies were only said to be equal, one difference casts doubt on the whole disk, and a repair of
    // that block would hide it.
    let assumed = all.iter().any(|one| one.id == next && one.assumed);
    // Nor may a repair overwrite the copy that guests used when the other node found the difference.
    let repair = node.daemon.verify().repair_from_primary
        && !assumed
        && !peer_may_know_differences(&node.peers, resource);
    let name = &resource.name;
    let work = match repair {
        // Keep this node's data: `repair_from_primary` asks for that, whichever node is Primary.
        true => Compare::Repair(Some(node.daemon.name().to_owned())),
        false => Compare::Only,
    };
    let local = Local::new(&node.daemon, resource);
    match verify(local, &node.shards, &node.peers, work, None) {
        Ok(Reply::Done { message, .. }) => tracing::info!("{why}: {message}"),
        Ok(_) => {}
        Err(report) => {
            tracing::warn!(resource = name, "not compared {why}: {}", report.why);
        }
    }
}

/// Merges the peer's records of past verifies into the stored ones, publishes them, and starts a routine verify if one
/// is due.
fn start_routine_verify(
    node: &Node,
    publisher: &Publisher<subject::Differences>,
    routine: &mut Routine,
    records: &Stored<Records>,
) {
    let configured = node.daemon.resources().all();
    let all: Vec<_> = node.daemon.read(|board| {
        let pairs = configured.iter().filter_map(|resource| {
            let engine = board.engine(resource.id())?;
            Some(pair_of(&resource.name, engine))
        });
        pairs.collect()
    });
    let resource_of = |name: &str| node.daemon.resources().named(name);
    let clocks = (clock::now(), clock::unix_millis() / 1000);
    let mut next = records.get().clone();
    next.retain(|name, _| {
        let is_removed = resource_of(name).is_none();
        if is_removed {
            StampFile::of(node.daemon.state_dir(), name).remove().ok();
        }
        !is_removed
    });
    routine.ask_peer(clocks.0, &all, || {
        let answer = node.peers.view(None);
        let resources = answer
            .status()
            .into_iter()
            .flat_map(|status| &status.resources);
        for resource in resources {
            let volume = resource.peers.first().and_then(|peer| peer.volumes.first());
            let there = volume.and_then(|volume| volume.verification.as_ref());
            if let (Some(record), Some(there)) = (next.get_mut(&resource.name), there) {
                record.merge(there);
            }
        }
        answer.status().is_ok()
    });
    routine.observe(&mut next, clocks, &all);
    // A write that fails is repeated with the next pass.
    records.update(|stored| stored.clone_from(&next)).ok();

    let config = node.daemon.verify();
    for pair in &all {
        let record = next.get(pair.name);
        let report = record.map(|record| record.report(pair, config.schedule, clocks.1));
        let id = ResourceId::of_name(pair.name);
        publisher.set(|step| step.verification(id), report);
    }
    if node.daemon.read(|board| board.automation.frozen) {
        return;
    }
    let Some((name, occasion)) = routine.next(&next, config.schedule, clocks, &all) else {
        return;
    };
    // `qualify` cuts the power on purpose, and compares its own replicas.
    let Some(resource) = resource_of(name).filter(|_| !is_scratch(&node.daemon.board, name)) else {
        return;
    };
    let (why, repair) = match occasion {
        // Never repair here, since the Primary may be the node whose disk has lost writes.
        Occasion::UncleanEnd => ("a replica was not closed in order", false),
        Occasion::Interval => (
            "that is due every four weeks",
            config.repair_from_primary && !peer_may_know_differences(&node.peers, &resource),
        ),
    };
    tracing::info!(resource = name, "the replicas are compared, because {why}");
    let order = VerifyOrder::StartInBackground { repair };
    node.shards.admin(&resource, AdminRequest::Verify(order));
}

/// The facts about a resource that [`Routine`] needs.
fn pair_of<'n>(name: &'n str, engine: &Snapshot) -> ReplicaPair<'n> {
    let ended_by = |wanted| {
        let (at, end) = engine.verify.as_ref()?.end?;
        (end == wanted).then_some(at)
    };
    let copied = engine.resync.filter(|resync| resync.full);
    ReplicaPair {
        name,
        serves: engine.role == Role::Primary,
        // Replicas that were only declared equal have their first verify from `FirstVerifies`.
        ready: is_ready(engine) && engine.equality != Equality::Assumed,
        verifying: is_verifying(engine),
        resyncing: is_resyncing(engine),
        verifies_begun: engine.verifies_begun,
        unclean_end: engine.unclean_end,
        // A completed full resync makes the replicas equal, and so counts like a verify.
        completed: ended_by(VerifyEnd::Done).max(copied.and_then(|resync| resync.ended)),
        stopped: ended_by(VerifyEnd::Stopped),
    }
}

/// The result of this engine's newest verify, if it has ended.
fn newest_verify(engine: &Snapshot, now: Instant) -> Option<LastVerify> {
    let report = engine.verify.as_ref()?;
    let moment = Moment {
        now,
        unix_millis: clock::unix_millis(),
    };
    Some(last_verify(report, report.end?, moment))
}

/// Whether both results are from the same verify.
fn is_same(one: &LastVerify, other: &LastVerify) -> bool {
    one.differing_bytes == other.differing_bytes
        && one.unreadable_bytes == other.unreadable_bytes
        && one.repaired_bytes == other.repaired_bytes
        && one.checked_bytes == other.checked_bytes
        && one.ranges == other.ranges
}

/// Whether a verify can begin: both replicas are up to date and connected, and no I/O is held.
fn is_ready(engine: &Snapshot) -> bool {
    let whole = engine.disk == DiskState::UpToDate && engine.peer_disk == DiskState::UpToDate;
    let idle = engine.connection == ConnectionState::Connected
        && engine.replication == ReplicationState::Established;
    whole && idle && engine.held.is_none()
}

fn is_verifying(engine: &Snapshot) -> bool {
    matches!(
        engine.replication,
        ReplicationState::VerifyS | ReplicationState::VerifyT
    )
}

/// The start time of the newest verify, if that was completed or stopped by an operator, and so need not be repeated.
fn compared(engine: &Snapshot) -> Option<Instant> {
    let report = engine.verify.as_ref()?;
    let (_, end) = report.end?;
    matches!(end, VerifyEnd::Done | VerifyEnd::Stopped).then_some(report.began)
}
