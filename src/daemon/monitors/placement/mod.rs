//! The background monitor that moves resources without a command. Once a second it looks, in this order, for
//! 1. a guest that does not start here, and may go back to the peer (`failed_start`),
//! 2. a guest network that this host has lost, and the peer has not (`network_loss`),
//! 3. a resource that may fail back to its preferred node (this file), or else one to relocate (`relocation`).
//!
//! It decides nothing itself. It collects facts from the board (the daemon's shared state), the pure [`Placement`]
//! judges them, and a due move runs like an operator's `twinadm move`. The placement file stores what must survive a
//! restart: the times of past moves, which limit flapping, and a mark if an operator has chosen a node against the
//! preference. While a pass hangs, nothing moves.
//!
//! A *view* is the voters' record of the Primary and the in-sync replicas. A guest has shut down *late* if it obeyed a
//! request only after the move had stopped waiting. A [`Stop`] says how a move treats the guest: `Graceful` asks it to
//! shut down and never kills it, and `KeptOff` only keeps it from starting.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

mod failed_start;
mod network_loss;
pub(crate) mod newer_there;
mod relocation;

use std::sync::Arc;
use std::time::Duration;

use replicator::engine::{Equality, Snapshot};
use replicator::io::clock;
use twinblk_api::{Code, Reply};

use super::scheduler::{Monitor, Node};
use crate::commands::Outcome;
use crate::commands::guest::migrate::migrate_or_stop;
use crate::commands::local::Local;
use crate::commands::resource::idle_clients::idle_clients;
use crate::commands::role::destination::Destination;
use crate::commands::role::manual_placement::placement_policy;
use crate::commands::role::move_resource::Mover;
use crate::peer::relay::PeerClient;
use crate::report::decisions::note_local;
use crate::report::progress::{Nobody, Progress};
use crate::state::board::{
    Board, BoardState, GuestShown, PlacementShown, Publisher, ResourceBoard, subject,
};
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::state::placement::{Chosen, PlacementFile};
use crate::state::replicas::{self, serves};
use failed_start::Trials;
use network_loss::NetworkLoss;
use relocation::Relocation;
use twinblk_datapath::snapshot::NbdClient;
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_os::log::message_ids;
use twinblk_os::process_stat::ProcessStat;
use twinblk_policy::guests::Stop;
use twinblk_policy::guests::condition::{Action, Condition, Transfer, Treatment, treatment};
use twinblk_policy::reception::Reason;
use twinblk_policy::tasks::exclusion::pins_primary;
use twinblk_quorum::controller::placement::{
    Busy, Clocks, Ended, Facts, Placement, PlacementState,
};

/// How often to check whether a resource may go back.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// `status` corrects the remaining time only when it is off by more than this.
const SHOWN_SLACK: Duration = Duration::from_secs(2);

/// A wall clock before this date, 2023-11-14, was never set, so nothing is corrected by it.
const CLOCK_MIN: u64 = 1_700_000_000;

/// The reason that is given if a move is called off at its last check.
const CHANGED: &str = "the situation changed while the move was being prepared";

/// Fails resources back, and moves them away from a host on which their guests cannot run or be reached.
pub(crate) struct PlacementMonitor {
    publisher: Publisher<subject::Placement>,
    mover: Arc<Mover>,
    placement: Placement,
    loss: NetworkLoss,
    trials: Trials,
    relocation: Relocation,
}

impl PlacementMonitor {
    pub(crate) fn new(publisher: Publisher<subject::Placement>, mover: &Arc<Mover>) -> Self {
        let (daemon, placement_file) = (&mover.daemon, &mover.placement_file);
        mover.moves.recall_departures(daemon);
        let mut placement = Placement::default();
        for resource in daemon.resources().all() {
            correct_move_times(placement_file, &resource, &mut placement, clocks());
            for unix_seconds in placement_file.went(&resource.name) {
                placement.remember(resource.id(), unix_seconds);
            }
        }
        Self {
            publisher,
            mover: Arc::clone(mover),
            placement,
            loss: NetworkLoss::default(),
            trials: Trials::default(),
            relocation: Relocation::default(),
        }
    }
}

impl Monitor for PlacementMonitor {
    fn interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn run(&mut self, node: &Node) {
        let placer = Placer {
            daemon: &node.daemon,
            publisher: &self.publisher,
            peers: &node.peers,
            mover: &self.mover,
            history: &node.history,
            placement_file: &node.placement_file,
        };
        placer.check_failed_starts(&mut self.placement, &mut self.trials);
        placer.check_network_loss(&mut self.placement, &mut self.loss);
        let next = placer.find_due_failback(&mut self.placement);
        // A failback waits for its guest to shut down, which may take minutes. Guests that are off already, and
        // only have to start on the other node, must not wait for that.
        if let Some(resource) = next.filter(|_| !self.loss.is_leaving()) {
            placer.fail_back(&resource, &mut self.placement);
        } else if !self.loss.is_leaving() {
            placer.relocate(&mut self.placement, &mut self.relocation);
        }
    }
}

fn clocks() -> Clocks {
    Clocks {
        now: clock::now(),
        unix_seconds: clock::unix_millis() / 1000,
    }
}

/// The handles for one pass of the monitor.
struct Placer<'a> {
    daemon: &'a Daemon,
    publisher: &'a Publisher<subject::Placement>,
    peers: &'a PeerClient,
    mover: &'a Mover,
    history: &'a History,
    placement_file: &'a PlacementFile,
}

impl Placer<'_> {
    /// Fails the resource back to the peer, its preferred node, if that agrees. Runs the same move as `twinadm move`.
    fn fail_back(&self, resource: &ResourceConfig, placement: &mut Placement) {
        let (id, name) = (resource.id(), &resource.name);
        let peer = self.daemon.peer_name();
        // The guest is powering off by itself, and should stay off. A failback would take that for the shutdown that it
        // requests, and boot the guest on the peer.
        if is_exiting(&self.daemon.board, resource) {
            return;
        }
        // Ask the peer. `away` is the reason why it cannot take the resource now, if any.
        let away = Destination::new(self.mover, Reason::Failback, resource).away();
        placement.note_peer(id, away, clock::now());
        if away.is_some() {
            return;
        }
        let message_id = message_ids::PLACEMENT;
        tracing::info!(
            message_id,
            resource = name,
            "going back to {peer}, the preferred node"
        );
        // No operator ordered this, so a guest that cannot migrate is asked to shut down, and never killed.
        let stop = migrate_or_stop(Local::new(self.daemon, resource), Stop::Graceful);
        let outcome = self.move_to_peer(Reason::Failback, stop, resource, placement, |placement| {
            self.obstacle_to_failback(name, placement)
        });
        let text = match &outcome {
            Ok(Reply::Done { message, .. }) => {
                format!("went back to its preferred node: {message}")
            }
            Ok(_) => return,
            Err(report) => format!("did not go back to {peer}, {}: {}", report.id, report.why),
        };
        match outcome {
            Ok(_) => tracing::info!(message_id, resource = name, "{text}"),
            Err(_) => tracing::warn!(message_id, resource = name, "{text}"),
        }
        note_local(self.daemon, self.history, id, "failback", text);
    }

    /// Moves the resource to the other node, as an operator would; `stop` says how its guest is stopped. `obstacle` is
    /// asked right before the step that cannot be undone. From then on the move counts, whatever its result.
    fn move_to_peer(
        &self,
        reason: Reason,
        stop: Stop,
        resource: &ResourceConfig,
        placement: &mut Placement,
        obstacle: impl FnOnce(&mut Placement) -> Option<String>,
    ) -> Outcome {
        let (id, name) = (resource.id(), &resource.name);
        let mut counted = false;
        let mut nobody = Nobody;
        let mut progress = Progress::new(&mut nobody);
        // Publish which resource is moving, so that other guests that have shut down late stay off until their turn.
        self.publisher.publish(|step| *step.moves() = Some(id));
        let outcome = self
            .mover
            .move_stopping(reason, stop, resource, None, &mut progress, || {
                // A guest may have taken a minute to stop, and operators may have given orders meanwhile.
                let is_stopping = self.daemon.read(|board| board.stopping);
                let stopping = is_stopping.then(|| "the daemon is stopping".to_owned());
                if let Some(why) = stopping.or(obstacle(placement)) {
                    let what = format!("{name} stays on {}", self.daemon.name());
                    return Err(Code::Busy.error(what, why));
                }
                let clocks = clocks();
                // Record the move for the limit on flapping. It is forgotten below if nothing has moved after all.
                counted = placement.begin(id, clocks);
                if counted {
                    self.placement_file
                        .record_failback(name, clocks.unix_seconds);
                }
                Ok(())
            });
        self.publisher.publish(|step| *step.moves() = None);
        // `Home`: the resource has moved. `Idle`: there was nothing to do. `Asked`: the guest was asked to shut down,
        // and did not.
        let ended = match &outcome {
            Ok(Reply::Done { changed: true, .. }) => Ended::Home,
            Ok(_) => Ended::Idle,
            Err(report) if stop != Stop::KeptOff && report.id == Code::GuestStays => {
                // The guest did not shut down. That counts towards the limit of attempts for a failback, but not for a
                // network loss, where nobody can reach the guest here.
                let counts = stop == Stop::Graceful;
                Ended::Asked { counts }
            }
            Err(_) => Ended::Failed,
        };
        let clocks = clocks();
        placement.end(id, ended, clocks);
        if ended == (Ended::Asked { counts: true }) {
            self.placement_file
                .record_failback(name, clocks.unix_seconds);
        }
        if counted && ended == Ended::Idle {
            self.placement_file.forget_last_failback(name);
        }
        outcome
    }

    /// Publishes for each resource whether it may fail back, or why not. Returns the one that should go back now.
    fn find_due_failback(&self, placement: &mut Placement) -> Option<Arc<ResourceConfig>> {
        let resources = self.daemon.resources().all();
        let mut due = Vec::new();
        // Maintain the placement file: drop ended entries, and repeat the writes that have failed.
        self.placement_file.forget_ended(clock::now());
        for (name, saved) in self.placement_file.write_all_again() {
            self.daemon.power().note_saved(name, &saved);
        }
        for resource in &resources {
            self.clear_mark_if_returned(resource);
            let clocks = clocks();
            correct_move_times(self.placement_file, resource, placement, clocks);
            let (serves, has_shut_down_late) = self
                .daemon
                .read(|board| (serves(board, resource), has_shut_down_late(board, resource)));
            if !serves {
                placement.note_gone(resource.id());
            }
            placement.note_late(resource.id(), has_shut_down_late, clocks.now);
            let state = self.state_of(resource, placement, clocks, false);
            if state == PlacementState::Due {
                due.push((resource.id(), resource.priority));
            }
            self.publish_state(resource, state, clocks);
        }
        let next = placement.next(due.into_iter(), clock::now());
        resources
            .into_iter()
            .find(|resource| Some(resource.id()) == next)
    }

    /// Whether a failback is due, or why not. With `is_under_way`, the caller is a running failback, whose own locks
    /// and stop request are then no obstacles.
    fn state_of(
        &self,
        resource: &ResourceConfig,
        placement: &mut Placement,
        clocks: Clocks,
        is_under_way: bool,
    ) -> PlacementState {
        let id = resource.id();
        let policy = placement_policy(self.daemon, resource);
        placement.set_policy(id, &policy, clocks.now);
        let mut facts = self.facts_of(resource, is_under_way);
        // Looking for idle clients is costly, so do it only for resources that could fail back.
        if resource.prefer == Some(self.daemon.peer()) {
            self.count_idle_clients(resource, &mut facts);
        }
        placement.state(self.daemon.node(), id, &policy, &facts, clocks)
    }

    /// The facts on the board. They lack clients without a connection, which [`Self::count_idle_clients`] adds.
    fn facts_of(&self, resource: &ResourceConfig, is_under_way: bool) -> Facts {
        let is_pinned = is_pinned_here(self.placement_file, resource);
        self.daemon
            .read(|board| facts(board, resource, is_pinned, is_under_way))
    }

    /// Marks the resource as busy if it has an *idle* client: an unmanaged guest that has no connection now, but will
    /// reconnect with its next request. It would lose its disk by a move.
    fn count_idle_clients(&self, resource: &ResourceConfig, facts: &mut Facts) {
        let is_free = facts.serves && facts.busy.is_none_or(Busy::may_be_interrupted);
        if is_free
            && resource.guest.is_none()
            && !idle_clients(Local::new(self.daemon, resource)).is_empty()
        {
            facts.busy = Some(Busy::Clients);
        }
    }

    /// Why a failback that is under way is no longer due.
    fn obstacle_to_failback(&self, name: &str, placement: &mut Placement) -> Option<String> {
        let Some(resource) = self.daemon.resources().named(name) else {
            return Some("it is no longer configured".to_owned());
        };
        let state = self.state_of(&resource, placement, clocks(), true);
        (state != PlacementState::Due).then(|| format!("{CHANGED}: {}", state.word()))
    }

    /// Removes the mark of an operator's choice of node once the preferred node is Primary again, however that came
    /// about.
    fn clear_mark_if_returned(&self, resource: &ResourceConfig) {
        let name = &resource.name;
        let Some(mark) = self.placement_file.mark(name) else {
            return;
        };
        // Use only what was heard since the daemon started: a view that was read from the disk may be old.
        let over = self.daemon.read(|board| {
            let controller = board.controller_state(resource.id())?;
            let primary = controller.view?.primary;
            // `Away`: the operator chose the peer, and this node is preferred. `Here` is the reverse.
            Some(match mark.chosen {
                Chosen::Away => controller.activated && primary == self.daemon.node(),
                Chosen::Here => controller.peer?.active && primary == self.daemon.peer(),
                Chosen::Unknown => false,
            })
        });
        if over == Some(true)
            && !self.placement_file.is_under_way(name, clock::now())
            && let Err(error) = self.placement_file.end_mark(name)
        {
            tracing::warn!(%error, resource = name, "the end of an operator's choice of node cannot be recorded");
        }
    }

    /// Puts the state on the board, unless the one there is still accurate.
    fn publish_state(&self, resource: &ResourceConfig, state: PlacementState, clocks: Clocks) {
        let id = resource.id();
        let fresh = PlacementShown {
            state,
            at: clocks.now,
        };
        let shown = self.daemon.read(|board| board.known(id).placement);
        if shown.is_none_or(|old| !old.is_still_accurate(&fresh)) {
            self.publisher
                .publish(|step| *step.placement(id) = Some(fresh));
        }
    }
}

/// Passes the wall clock to the records of past moves, so that times in the future are corrected after the clock was
/// set back.
fn correct_move_times(
    placement_file: &PlacementFile,
    resource: &ResourceConfig,
    placement: &mut Placement,
    clocks: Clocks,
) {
    if clocks.unix_seconds >= CLOCK_MIN {
        placement.note_clock(clocks.unix_seconds);
        placement_file.note_clock(&resource.name, clocks.unix_seconds);
    }
}

/// Whether an operator chose this node although the other one is preferred, or may have.
fn is_pinned_here(placement_file: &PlacementFile, resource: &ResourceConfig) -> bool {
    let mark = placement_file.mark(&resource.name);
    mark.is_some_and(|mark| mark.chosen != Chosen::Away)
}

/// Whether the guest has obeyed a shutdown request only after the command had stopped waiting for it.
fn has_shut_down_late(board: &BoardState, resource: &ResourceConfig) -> bool {
    let shown = board.guest(resource.id());
    shown.is_some_and(|shown| shown.has_shut_down_late)
}

/// Whether the kernel is ending the guest's process. The board does not show that, since libvirt answers nothing about
/// a domain while it waits for its process.
fn is_exiting(board: &Board, resource: &ResourceConfig) -> bool {
    let pid = board.read(|board| board.guest(resource.id())?.pid);
    pid.is_some_and(|pid| ProcessStat::of(pid).is_ok_and(|stat| stat.is_ending))
}

/// Whether a failback takes a guest along although it does not run: it is woken or resumed, or migrates as it is.
fn follows_failback(guest: &GuestConfig, condition: Option<Condition>) -> bool {
    let transfer = match guest.migration {
        Some(_) => Transfer::Live,
        None => Transfer::Reboot,
    };
    let treatment = condition.map(|condition| treatment(condition, Action::Failback(transfer)));
    matches!(
        treatment,
        Some(Treatment::AsIs | Treatment::Resume | Treatment::Wake)
    )
}

/// Collects the facts for [`Placement`]. `is_pinned`: an operator has chosen this node. `is_under_way`: a failback is
/// under way, and its own effects do not count.
fn facts(
    board: &BoardState,
    resource: &ResourceConfig,
    is_pinned: bool,
    is_under_way: bool,
) -> Facts {
    let known = board.known(resource.id());
    let controller = board.controller_state(resource.id());
    let shard = board.shard_state(resource.id());
    let engine = shard.map(|shard| &shard.engine);
    let guest = known.guest.shown.as_ref();
    // A client that is not the configured guest would lose its disk, and nobody would start it on the other host.
    // `forward` does not help: a Secondary forwards only for recent processes, and this client would be too old.
    let clients = shard.map(|shard| &shard.nbd_clients);
    let is_used = resource.guest.is_none()
        && clients.is_some_and(|clients| clients.iter().any(NbdClient::needs_this_node));
    Facts {
        serves: serves(board, resource),
        by_hand: is_pinned,
        maintenance: board.automation.forbids_automatic_moves(),
        lossy: known.unaccepted_loss().is_some(),
        peer_ready_since: controller.and_then(|state| state.peer_ready_since),
        blocker: controller.and_then(|state| state.move_blocker),
        // A running task or a client is the stronger reason, so it replaces one that a move may interrupt.
        busy: match engine.and_then(|engine| busy(known, engine, is_under_way)) {
            busy if busy.is_none_or(Busy::may_be_interrupted)
                && pins_primary(&board.operations.records, &resource.name) =>
            {
                Some(Busy::Order)
            }
            busy if is_used && busy.is_none_or(Busy::may_be_interrupted) => Some(Busy::Clients),
            busy => busy,
        },
        guest_idle: !is_under_way
            && resource.guest.as_ref().is_some_and(|configured| {
                // The guest counts as idle, which blocks a failback, unless it runs or would run on the peer. It also
                // counts as idle while libvirt here does not answer (`can_start` is false), since it could not be asked
                // to shut down.
                let asked = |shown: &GuestShown| shown.can_start || !configured.start_on_failover;
                let follows = follows_failback(configured, known.guest.condition);
                !guest.is_some_and(|shown| {
                    (shown.runs || follows || shown.has_shut_down_late) && asked(shown)
                })
            }),
    }
}

/// What a move would interrupt.
fn busy(known: &ResourceBoard, engine: &Snapshot, is_under_way: bool) -> Option<Busy> {
    let resyncs = engine.resync.is_some_and(|resync| resync.ended.is_none());
    let verify = engine.verify.as_ref();
    let verifies = verify.is_some_and(|report| report.end.is_none() && !report.background);
    let grows = engine.grow.is_some_and(|grow| grow.end.is_none());
    // Another command is at work: `up` or `down` (`claimed`), a stop request other than the caller's own, a role change
    // or `suspend-io` (`passage`), an invalidation, or a resize.
    let ordered = known.claimed
        || known.guest.stop_request_count > usize::from(is_under_way)
        || !(is_under_way || known.passage.is_free())
        || engine.invalidate_pending
        || grows;
    if engine.held.is_some() || engine.suspension.is_some() {
        Some(Busy::Held)
    } else if ordered {
        Some(Busy::Order)
    } else if engine.equality == Equality::Assumed {
        // The replicas were only declared equal, and no verify has confirmed that yet.
        Some(Busy::Uncompared)
    } else if replicas::differs(known) {
        Some(Busy::Differs)
    } else if resyncs {
        Some(Busy::Resync)
    } else {
        verifies.then_some(Busy::Verify)
    }
}

impl PlacementShown {
    /// Whether `fresh` is this state with only its remaining time counted down, so that the board need not change.
    fn is_still_accurate(&self, fresh: &Self) -> bool {
        let left = |shown: &Self| match shown.state {
            PlacementState::Stays(stay) => stay.left(),
            _ => None,
        };
        match (left(self), left(fresh)) {
            (Some(old), Some(new)) => {
                let expected = old.saturating_sub(fresh.at.since(self.at));
                self.state.word() == fresh.state.word() && expected.abs_diff(new) < SHOWN_SLACK
            }
            _ => self.state == fresh.state,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::{CONFIG, known_to_the_controller, serving, vm};
    use twinblk_host::config::{FileKind, SourceFile, parse};

    /// Story: a host lost its uplink while everything was copied to its new disk. A guest without a `[guest]` table
    /// lost its volume to the other host, where nothing started it.
    #[test]
    fn a_client_that_nobody_starts_elsewhere_counts_during_a_resync_too() {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "lab.toml".to_owned(),
            text: CONFIG.to_owned(),
        };
        let config = parse(&[file]).unwrap().config;
        let busy = |with_client: bool| {
            let mut snapshot = serving();
            assert!(snapshot.engine.resync.is_some_and(|it| it.ended.is_none()));
            if !with_client {
                snapshot.nbd_clients = Vec::new().into();
            }
            let mut board = BoardState::default();
            let known = board.resource(vm());
            known.controller = Some(known_to_the_controller(true));
            known.shard = Some(snapshot);
            facts(&board, &config.resources[0], false, false).busy
        };
        assert_eq!(busy(true), Some(Busy::Clients));
        assert_eq!(busy(false), Some(Busy::Resync));
    }
}
