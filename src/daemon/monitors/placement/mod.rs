//! The thread that moves resources back to their preferred nodes, and the orders by hand that override a
//! preference.
//!
//! It decides nothing: [`Placement`] judges facts from the board, and what it wishes is ordered as an operator
//! would order `move`. If this thread ends or hangs, nothing goes back.

mod failback;
mod failed_start;
mod network_loss;
mod newer_there;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport, PlacementStatus, Response, Status, Verb};
use replicator::engine::{Equality, Snapshot};
use replicator::io::clock;
use replicator::types::{Failback, Failover};

use super::ping;
use crate::config::ResourceConfig;
use crate::controller::placement::{
    Away, Busy, Clocks, Ended, Facts, Placement, PlacementState, Wish,
};
use crate::controller::reach::may_go_back;
use crate::daemon::commands::progress::{Nobody, Voice};
use crate::daemon::commands::{LONGEST_ORDER, Outcome};
use crate::daemon::net::request::Asker;
use crate::daemon::os::log::message_ids;
use crate::daemon::os::threads::{STACK_LEN, spawn_named};
use crate::daemon::report::errors::directory_refusal;
use crate::daemon::report::placement;
use crate::daemon::runtime::sinks::Node;
use crate::daemon::state::board::{BoardState, GuestShown, PlacementShown, ResourceBoard};
use crate::daemon::state::placement::{Chosen, Mark};
use crate::daemon::state::replicas::{self, serves};
use crate::daemon::state::shard_snapshot::NbdClient;
use crate::guests::{Stop, Trial};
use failed_start::Trials;
use network_loss::Loss;

/// How often to check whether a resource may go back.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// `status` corrects the remaining time only when it is off by more than this.
const SHOWN_SLACK: Duration = Duration::from_secs(2);

/// How long to wait for an answer of the preferred node. No other question is asked meanwhile.
const ASK_TIMEOUT: Duration = Duration::from_secs(4);

/// How long an order by hand may take to appear on the board after it was answered.
const SETTLE: Duration = Duration::from_secs(5);

/// A wall clock before this date, 2023-11-14, was never set, so nothing is corrected by it.
const CLOCK_MIN: u64 = 1_700_000_000;

/// Starts the thread. It ends when the node stops, which does not wait for it: it may be waiting for a guest or for
/// another host.
pub(crate) fn start(node: &Arc<Node>) -> io::Result<()> {
    let node = Arc::clone(node);
    let run = move || {
        let mut placement = Placement::default();
        let mut loss = Loss::default();
        let mut trials = Trials::default();
        for resource in node.resources.all() {
            node.mend_clock(&resource, &mut placement, clocks());
            for unix_seconds in node.placement.went(&resource.name) {
                placement.remember(resource.id(), unix_seconds);
            }
        }
        while node
            .board
            .wait(LOOK_EVERY, |board| board.stopping.then_some(()))
            .is_none()
        {
            node.look_at_guests(&mut placement, &mut trials);
            node.look_at_network(&mut placement, &mut loss);
            let next = node.look_at_places(&mut placement);
            // A failback waits for its guest to shut down, which may take minutes. Guests that are off already, and
            // only have to start on the other node, must not wait for that.
            if let Some(resource) = next.filter(|_| !loss.is_leaving()) {
                node.go_back(&resource, &mut placement);
            }
        }
    };
    spawn_named("placement", STACK_LEN, run).map(drop)
}

fn clocks() -> Clocks {
    Clocks {
        now: clock::now(),
        unix_seconds: clock::unix_millis() / 1000,
    }
}

impl Node {
    /// Notes how each resource stands to its preferred node. Returns the one that should go back now.
    fn look_at_places(&self, placement: &mut Placement) -> Option<Arc<ResourceConfig>> {
        let resources = self.resources.all();
        let mut due = Vec::new();
        self.placement.forget_ended(clock::now());
        // A failure is already in the log, and in the answer of the command that it concerns.
        self.placement.write_again().ok();
        for resource in &resources {
            self.end_mark(resource);
            let clocks = clocks();
            self.mend_clock(resource, placement, clocks);
            let (serves, went_late) = self
                .board
                .read(|board| (serves(board, resource), went_late(board, resource)));
            if !serves {
                placement.note_gone(resource.id());
            }
            placement.note_late(resource.id(), went_late, clocks.now);
            let state = self.state_of(resource, placement, clocks, false);
            if state == PlacementState::Due {
                due.push((resource.id(), resource.priority));
            }
            self.show_place(resource, state, clocks);
        }
        let next = placement.next(due.into_iter(), clock::now());
        resources.into_iter().find(|it| Some(it.id()) == next)
    }

    /// How the resource stands to its preferred node. `own`: a failback under way asks this, and its own effects do
    /// not count.
    fn state_of(
        &self,
        resource: &ResourceConfig,
        placement: &mut Placement,
        clocks: Clocks,
        own: bool,
    ) -> PlacementState {
        let id = resource.id();
        let wish = self.wish(resource);
        placement.note_wish(id, &wish, clocks.now);
        let mut facts = self.facts_of(resource, own);
        // This runs every second, and other resources stay here in any case.
        if resource.prefer == Some(self.node.peer()) {
            self.count_idle_clients(resource, &mut facts);
        }
        placement.state(self.node, id, &wish, &facts, clocks)
    }

    /// The facts on the board: clients without a connection are not among them.
    fn facts_of(&self, resource: &ResourceConfig, own: bool) -> Facts {
        let by_hand = self.held_here(resource);
        self.board
            .read(|board| facts(board, resource, by_hand, own))
    }

    /// Adds clients without a connection: an idle guest would lose its disk.
    fn count_idle_clients(&self, resource: &ResourceConfig, facts: &mut Facts) {
        let is_free = facts.serves && facts.busy.is_none_or(Busy::may_be_interrupted);
        if is_free && resource.guest.is_none() && !self.idle_clients(resource).is_empty() {
            facts.busy = Some(Busy::Clients);
        }
    }

    fn mend_clock(&self, resource: &ResourceConfig, placement: &mut Placement, clocks: Clocks) {
        if clocks.unix_seconds >= CLOCK_MIN {
            placement.note_clock(clocks.unix_seconds);
            self.placement
                .note_clock(&resource.name, clocks.unix_seconds);
        }
    }

    /// Asks the preferred node, then carries out the same order that an operator would give.
    fn go_back(&self, resource: &ResourceConfig, placement: &mut Placement) {
        let (id, name) = (resource.id(), &resource.name);
        let peer = self.config.node_name(self.node.peer());
        let away = self.ask_whether_away(resource);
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
        let stop = self.migrate_or(Stop::Wished, resource);
        let outcome = self.move_over(stop, resource, placement, |placement| {
            self.check_still_due(name, placement)
        });
        let text = match &outcome {
            Ok(Response::Done { message, .. }) => {
                format!("went back to its preferred node: {message}")
            }
            Ok(_) => return,
            Err(report) => format!("did not go back to {peer}, {}: {}", report.id, report.why),
        };
        match outcome {
            Ok(_) => tracing::info!(message_id, resource = name, "{text}"),
            Err(_) => tracing::warn!(message_id, resource = name, "{text}"),
        }
        let by = Some(self.name().to_owned());
        self.note_history(id, "failback", None, by, text);
    }

    /// Moves the resource to the other node, as an operator would; `stop` says how its guest is stopped. `still` is
    /// asked right before the step that cannot be undone. From then on the move counts, whatever its result.
    fn move_over(
        &self,
        stop: Stop,
        resource: &ResourceConfig,
        placement: &mut Placement,
        still: impl FnOnce(&mut Placement) -> Result<(), ErrorReport>,
    ) -> Outcome {
        let (id, name) = (resource.id(), &resource.name);
        let peer = self.config.node_name(self.node.peer());
        let mut counted = false;
        let mut nobody = Nobody;
        let mut voice = Voice::new(&mut nobody);
        // Guests that shut down late wait for their turn.
        self.board.update(|board| board.moves = Some(id));
        let outcome = self.move_stopping(stop, resource, peer, None, &mut voice, || {
            still(placement)?;
            let clocks = clocks();
            counted = placement.begin(id, clocks);
            if counted {
                self.placement.note_went(name, clocks.unix_seconds);
            }
            Ok(())
        });
        self.board.update(|board| board.moves = None);
        let ended = match &outcome {
            Ok(Response::Done { changed: true, .. }) => Ended::Home,
            Ok(_) => Ended::Idle,
            Err(report) if stop != Stop::KeptOff && report.id == ErrorId::GuestStays.code() => {
                // After some attempts a guest that runs well is left alone, but not one that nobody reaches here.
                let counts = stop == Stop::Wished;
                Ended::Asked { counts }
            }
            Err(_) => Ended::Failed,
        };
        let clocks = clocks();
        placement.end(id, ended, clocks);
        if ended == (Ended::Asked { counts: true }) {
            self.placement.note_went(name, clocks.unix_seconds);
        }
        if counted && ended == Ended::Idle {
            self.placement.forget_newest(name);
        }
        outcome
    }

    /// Checks again right before the step that cannot be undone. A guest may have taken a minute to stop, and
    /// operators may have given orders meanwhile, here or there.
    fn check_still_due(&self, name: &str, placement: &mut Placement) -> Result<(), ErrorReport> {
        let stays = |why: String| {
            let what = format!("{name} stays on {}", self.name());
            Err(ErrorReport::new(ErrorId::Busy, what, why))
        };
        let Some(resource) = self.resources.named(name) else {
            return stays("it is no longer configured".to_owned());
        };
        let away = self.ask_whether_away(&resource);
        placement.note_peer(resource.id(), away, clock::now());
        let state = self.state_of(&resource, placement, clocks(), true);
        if self.board.read(|board| board.stopping) {
            return stays("the daemon is stopping".to_owned());
        }
        match (away, state) {
            (None, PlacementState::Due) => Ok(()),
            (_, state) => stays(format!(
                "the situation changed while the move was being prepared: {}",
                state.word()
            )),
        }
    }

    /// Asks the peer, which is preferred, why it does not want the resource; `None` if it does. Only the peer knows
    /// its operators' orders and its own file.
    fn ask_whether_away(&self, resource: &ResourceConfig) -> Option<Away> {
        let target = self.config.node_name(self.node.peer());
        let Some(status) = self.ask_peer(Some(&resource.name)) else {
            return Some(Away::Unknown);
        };
        let shown = status.resources.first();
        let said = failback::Said {
            standby: status.cluster.standby,
            maintenance: status.cluster.maintenance || status.cluster.frozen,
            prefer: shown.and_then(|it| it.prefer.as_deref()),
            place: shown.and_then(|it| it.placement.as_ref()),
            reaches_less: !may_go_back(
                &self.reached(),
                &ping::heard(&status.cluster.ping),
                resource.hold_down,
            ),
        };
        failback::away(&said, target, &placement::wish_text(&self.wish(resource)))
    }

    /// The peer's status, of one resource or of all. `None` if it does not answer in time.
    pub(crate) fn ask_peer(&self, resource: Option<&str>) -> Option<Box<Status>> {
        let verb = Verb::Status {
            resource: resource.map(str::to_owned),
        };
        match self.ask_node(self.node.peer(), verb, ASK_TIMEOUT)? {
            Response::Status(status) => Some(status),
            _ => None,
        }
    }

    fn wish(&self, resource: &ResourceConfig) -> Wish {
        Wish {
            prefer: resource.prefer,
            failback: resource.failback,
            hold_down: resource.hold_down,
            priority: resource.priority,
            manual: self.configured(resource).failover == Failover::Manual,
        }
    }

    /// Whether an operator chose this node although the other one is preferred, or may have.
    fn held_here(&self, resource: &ResourceConfig) -> bool {
        let mark = self.placement.mark(&resource.name);
        mark.is_some_and(|mark| mark.chosen != Chosen::Away)
    }

    /// Ends an order by hand once the resource is back where it was sent away from, however it got there.
    fn end_mark(&self, resource: &ResourceConfig) {
        let name = &resource.name;
        let Some(mark) = self.placement.mark(name) else {
            return;
        };
        // Use only what was heard since the daemon started: a view that was read from the disk may be old.
        let (here, there) = self.board.read(|board| {
            let controller = board.controller_state(resource.id());
            let primary = controller.and_then(|it| Some(it.view?.primary));
            let here = controller.is_some_and(|it| it.activated);
            let there = controller.is_some_and(|it| it.peer.is_some_and(|it| it.active));
            (
                here && primary == Some(self.node),
                there && primary == Some(self.node.peer()),
            )
        });
        let over = match mark.chosen {
            Chosen::Away => here,
            Chosen::Here => there,
            Chosen::Unknown => false,
        };
        if over
            && !self.placement.is_under_way(name, clock::now())
            && let Err(error) = self.placement.end_mark(name)
        {
            tracing::warn!(%error, resource = name, "the end of an operator's choice of node cannot be recorded");
        }
    }

    /// Puts the state on the board, if it is news.
    fn show_place(&self, resource: &ResourceConfig, state: PlacementState, clocks: Clocks) {
        let id = resource.id();
        let fresh = PlacementShown {
            state,
            at: clocks.now,
        };
        let is_news = self.board.read(|board| {
            let shown = board.resources.get(&id).and_then(|it| it.placement);
            shown.is_none_or(|old| !old.still_tells(&fresh))
        });
        if is_news {
            self.board
                .update(|board| board.resource(id).placement = Some(fresh));
        }
    }

    /// How the resource stands to its preferred node, for `status` and `why`.
    pub(crate) fn place_of(&self, resource: &ResourceConfig) -> Option<PlacementStatus> {
        let prefer = resource.prefer?;
        let name = &resource.name;
        let failed = self.placement.trial(name).failed;
        let failed =
            failed.map(|why| format!("{why}; once that is fixed, on that node: twinadm up {name}"));
        let (shown, automation, can_start) = self.board.read(|board| {
            let known = board.resources.get(&resource.id());
            let guest = known.and_then(|it| it.guest.shown.as_ref());
            (
                known.and_then(|it| it.placement),
                board.automation,
                guest.is_some_and(|it| it.can_start),
            )
        });
        let mark = self.placement.mark(&resource.name);
        let went = self.placement.went(name);
        Some(placement::tell(&placement::Told {
            names: self.names(resource),
            is_preferred: prefer == self.node,
            mark: mark.as_ref(),
            automation,
            guest_fails: match resource.guest.is_some() && !can_start {
                true => Some(placement::CANNOT_START),
                false => failed.as_deref(),
            },
            went: &went,
            failback: &placement::wish_text(&self.wish(resource)),
            shown,
            now: clock::now(),
            unix_seconds: clocks().unix_seconds,
        }))
    }

    // --- Orders by hand -----------------------------------------------------------------------

    /// Records the choice of an order by hand against the preference, before it is carried out: it holds from now
    /// on, whatever happens to this process. `None` for any other order.
    pub(crate) fn begin_choice(&self, verb: &Verb, asker: Asker) -> Option<Choice> {
        let (name, chosen) = match verb {
            Verb::Move { resource, to, .. } => {
                let to = self.config.node_id(to)?;
                let chosen = match to == self.node {
                    true => Chosen::Here,
                    false => Chosen::Away,
                };
                (resource, (to.is_data()).then_some(chosen)?)
            }
            Verb::Primary { resource, .. } => (resource, Chosen::Here),
            _ => return None,
        };
        let resource = self.resources.named(name)?;
        let against = match chosen {
            Chosen::Away => self.node,
            Chosen::Here | Chosen::Unknown => self.node.peer(),
        };
        if resource.prefer != Some(against) {
            return None;
        }
        let mark = Mark {
            chosen,
            unix_seconds: clock::unix_millis() / 1000,
            by: self.asker_words(asker),
        };
        let before = self.placement.mark(name);
        self.placement.begin(name, mark);
        Some(Choice {
            resource: name.clone(),
            chosen,
            is_new: before.is_none_or(|before| before.chosen != chosen),
        })
    }

    /// Called when the order was answered. Its choice holds whatever the answer was: an order that timed out, or
    /// whose client left, may have been carried out or still be. [`Self::end_mark`] forgets the choice if the
    /// resource is on its preferred node after that.
    pub(crate) fn end_choice(
        &self,
        choice: &Choice,
        timeout: Option<Duration>,
        outcome: &mut Outcome,
    ) {
        let name = &choice.resource;
        let patience = match outcome {
            Ok(_) => SETTLE,
            Err(_) => timeout
                .unwrap_or_default()
                .max(LONGEST_ORDER)
                .saturating_add(SETTLE),
        };
        self.placement.end(name, clock::now().plus(patience));
        let Some(resource) = self.resources.named(name) else {
            return;
        };
        let wish = self.wish(&resource);
        let goes_back = wish.failback != Failback::Never && !wish.manual;
        if let Ok(Response::Done { message, changed }) = outcome
            && (*changed || choice.is_new)
            && goes_back
        {
            // That the resource stays there is news, even if it was there already.
            *changed = true;
            let preferred = match choice.chosen {
                Chosen::Away => self.node,
                Chosen::Here | Chosen::Unknown => self.node.peer(),
            };
            let preferred = self.config.node_name(preferred);
            let node = self.name();
            *message += &format!(
                "; it goes back to {preferred} automatically only after: twinadm up {name} --node {node}"
            );
            if let Err(error) = self.placement.write_again() {
                *message += &format!(
                    ", or if the daemon of {node} restarts before it can record this: {error}"
                );
            }
        }
    }

    /// `up` ends an order by hand that overrides a preference. It also lets this node try the guest again that it
    /// could not start, unless the resource is here now.
    pub(crate) fn end_choice_by_up(&self, name: &str, outcome: &mut Outcome) {
        let Ok(Response::Done { changed, message }) = outcome else {
            return;
        };
        let trial = self.placement.trial(name);
        let resource = self.resources.named(name);
        let is_here = resource.is_some_and(|it| self.board.read(|board| serves(board, &it)));
        if trial.failed.is_some() && !is_here {
            let failed = None;
            self.placement.note_trial(name, &Trial { failed, ..trial });
            *changed = true;
            *message += ", and its guest may be started here again";
        }
        match self.placement.clear(name) {
            Ok(true) => {
                *changed = true;
                *message += ", and its preferred node counts again";
            }
            Ok(false) => {}
            Err(error) => {
                *outcome = Err(directory_refusal(&self.state_dir, &error));
            }
        }
    }
}

/// An order by hand against a preference, while it is carried out.
pub(crate) struct Choice {
    resource: String,
    chosen: Chosen,
    /// Whether no earlier order had chosen the same.
    is_new: bool,
}

/// Whether the guest shut down only after the order that had asked it to had given up.
fn went_late(board: &BoardState, resource: &ResourceConfig) -> bool {
    let known = board.resources.get(&resource.id());
    let shown = known.and_then(|it| it.guest.shown.as_ref());
    shown.is_some_and(|it| it.went_late)
}

/// Collects the facts for [`Placement`]. `own`: a failback is under way, and its own effects do not count.
fn facts(board: &BoardState, resource: &ResourceConfig, by_hand: bool, own: bool) -> Facts {
    let known = board.resources.get(&resource.id());
    let controller = board.controller_state(resource.id());
    let shard = board.shard_state(resource.id());
    let engine = shard.map(|it| &it.engine);
    let guest = known.and_then(|it| it.guest.shown.as_ref());
    // A client that is not the configured guest would lose its disk, and nobody would start it on the other host.
    // With `forward`, too: its connection is older than this node's role as Secondary would be.
    let clients = shard.map(|it| &it.nbd_clients);
    let is_used = resource.guest.is_none()
        && clients.is_some_and(|it| it.iter().any(NbdClient::needs_this_node));
    Facts {
        serves: serves(board, resource),
        by_hand,
        maintenance: board.automation.keeps_places(),
        lossy: controller.is_some_and(|it| it.view.is_some_and(|view| view.lossy)),
        peer_well_since: controller.and_then(|it| it.peer_well_since),
        blocker: controller.and_then(|it| it.move_blocker),
        busy: match known
            .zip(engine)
            .and_then(|(known, engine)| busy(known, engine, own))
        {
            busy if is_used && busy.is_none_or(Busy::may_be_interrupted) => Some(Busy::Clients),
            busy => busy,
        },
        guest_idle: !own
            && resource.guest.as_ref().is_some_and(|configured| {
                // Nor may it move while libvirt here does not answer: the guest could not be asked to shut down.
                let asked = |it: &GuestShown| it.can_start || !configured.start_on_failover;
                !guest.is_some_and(|it| (it.runs || it.went_late) && asked(it))
            }),
    }
}

/// What a move would interrupt.
fn busy(known: &ResourceBoard, engine: &Snapshot, own: bool) -> Option<Busy> {
    let resyncs = engine.resync.is_some_and(|it| it.ended.is_none());
    let verifies = engine.verify.as_ref().is_some_and(|it| it.end.is_none());
    let grows = engine.grow.is_some_and(|it| it.end.is_none());
    let ordered = known.claimed
        || known.guest.stoppers > usize::from(own)
        || !(own || known.passage.is_free())
        || engine.invalidate_pending
        || grows;
    if engine.held.is_some() || engine.suspension.is_some() {
        Some(Busy::Held)
    } else if ordered {
        Some(Busy::Order)
    } else if engine.equality == Equality::Assumed {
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
    /// Whether `fresh` follows from this one, so that the board need not change.
    fn still_tells(&self, fresh: &Self) -> bool {
        let left = |it: &Self| match it.state {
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
    use crate::config::{FileKind, SourceFile, parse};
    use crate::daemon::report::status::tests::{CONFIG, known_to_the_controller, serving, vm};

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
