//! Moves a resource back to the node that it came from, if its guest does not start here.
//!
//! The placement monitor calls this once a second. A guest is given up when its supervisor has stopped retrying the
//! start. Each pass records how the guest fares in its [`Trial`](twinblk_policy::guests::Trial), which is stored in the
//! placement file and so survives a restart of the daemon. For a guest that was given up, the pure [`MoveBackFacts`]
//! decides whether to move back, from this node's facts and the peer's answer. The move is an ordinary one, with all
//! its checks.
//!
//! An activation is one period in which this node is Primary. The board is the daemon's shared state.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::time::earliest;
use replicator::types::{Instant, ResourceId};
use twinblk_api::Reply;

use super::{CHANGED, Placer, facts};
use crate::commands::role::manual_placement::placement_policy;
use crate::peer::view::PeerView;
use crate::report::decisions::note_local;
use crate::report::errors::names_of;
use crate::report::refusals::Names;
use crate::state::board::{BoardState, GuestShown, MoveBackStatus};
use crate::state::replicas::serves;
use twinblk_datapath::snapshot::ShardSnapshot;
use twinblk_host::config::{GuestConfig, ResourceConfig, service_of};
use twinblk_os::log::message_ids;
use twinblk_policy::guests::{
    Attempt, MoveBackAnswer, MoveBackBlocker, MoveBackFacts, SETTLED, Stop, Trial,
};
use twinblk_policy::reception::Reason;
use twinblk_quorum::controller::placement::{Facts, Placement, PlacementPolicy};

/// How often the other node is asked whether it takes a guest back.
const PEER_QUERY_INTERVAL: Duration = Duration::from_secs(5);

/// After this many checks in a row that find a client at the volume of a guest that was given up, somebody is
/// working on it. A guest that has just ended leaves a connection for a moment.
const IN_USE_CHECKS: u32 = 3;

/// A guest that was off for less than this may have been shut down because its host shuts down, which says nothing
/// about the guest: libvirt stops guests first, and gives each of them five minutes by default.
const OFF_DELIBERATELY_AFTER: Duration = Duration::from_secs(30 * 60);

/// What was seen of the guests here since the daemon started.
#[derive(Default)]
pub(super) struct Trials(BTreeMap<ResourceId, GuestHistory>);

#[derive(Default)]
struct GuestHistory {
    /// The number of the newest activation in which the resource has arrived from the peer, as of the last pass.
    taken: u64,
    /// Since when the guest runs.
    runs_since: Option<Instant>,
    /// Since when the guest is switched off by hand.
    off_since: Option<Instant>,
    /// How many checks in a row found a client although the guest was given up.
    checks_in_use: u32,
    /// When the peer was last asked whether it takes the guest back, and its answer.
    peer_answer: Option<(Instant, MoveBackAnswer)>,
}

impl Placer<'_> {
    /// Remembers which guests run here and which could not be started, and moves a resource back if it is time.
    pub(super) fn check_failed_starts(&self, placement: &mut Placement, trials: &mut Trials) {
        for resource in self.daemon.resources().all() {
            let starts = |guest: &GuestConfig| guest.start_on_failover;
            if !resource.guest.as_ref().is_some_and(starts) {
                continue;
            }
            let history = trials.0.entry(resource.id()).or_default();
            let id = resource.id();
            let Some(why) = self.record_start_progress(&resource, history) else {
                // `way_back` is the text in `status` about the move back.
                self.publisher.set(|step| step.way_back(id), None);
                continue;
            };
            let obstacle = self.obstacle(&resource, placement, history);
            let status = describe_way_back(obstacle.as_ref(), &names_of(self.daemon, &resource));
            self.publisher.set(|step| step.way_back(id), status);
            if obstacle.is_none() {
                history.peer_answer = None;
                self.move_back(&resource, placement, &why);
            }
        }
    }

    /// Moves the resource back to the peer, and logs the result. `why` is the reason why its guest did not start.
    fn move_back(&self, resource: &ResourceConfig, placement: &mut Placement, why: &str) {
        let name = &resource.name;
        let (here, peer) = (self.daemon.name(), self.daemon.peer_name());
        let domain = resource
            .guest
            .as_ref()
            .map_or("", |guest| guest.domain.as_str());
        let noun = resource.guest.as_ref().map_or("guest", GuestConfig::noun);
        let message_id = message_ids::PLACEMENT;
        tracing::warn!(
            message_id,
            resource = name,
            "going back to {peer}: its {noun} {domain} does not start on {here}: {why}"
        );
        // Somebody may have fixed the cause, and be starting the guest right now.
        let obstacle = |placement: &mut Placement| {
            (!self.may_still_move_back(resource, placement)).then(|| CHANGED.to_owned())
        };
        let (reason, stop) = (Reason::FailedStart, Stop::KeptOff);
        let outcome = self.move_to_peer(reason, stop, resource, placement, obstacle);
        let text = match &outcome {
            Ok(Reply::Done { message, .. }) => {
                format!("{message}, since {domain} did not start on {here}: {why}")
            }
            Ok(_) => return,
            Err(report) => format!("did not go back to {peer}, {}: {}", report.id, report.why),
        };
        tracing::warn!(message_id, resource = name, "{text}");
        note_local(self.daemon, self.history, resource.id(), "guest", text);
    }

    /// Updates and stores the guest's trial. Returns why its start was given up here, if it was.
    fn record_start_progress(
        &self,
        resource: &ResourceConfig,
        history: &mut GuestHistory,
    ) -> Option<String> {
        let id = resource.id();
        let old = self.placement_file.trial(&resource.name);
        let now = clock::now();
        let (check, writes_to_overlay, is_used) = self.daemon.read(|board| {
            let shown = board.guest(id);
            (
                attempt(board, resource, history, now),
                shown.is_some_and(|shown| shown.writes_to_overlay()),
                is_used(board, resource),
            )
        });
        let is_given_up = matches!(check, Some((_, Attempt::GivenUp(_))));
        history.checks_in_use = match is_given_up && is_used {
            true => history.checks_in_use.saturating_add(1),
            false => 0,
        };
        let mut trial = match &check {
            Some((taken, attempt)) => {
                let arrived = *taken > core::mem::replace(&mut history.taken, *taken);
                remember(&old, arrived, attempt, writes_to_overlay)
            }
            None => old.clone(),
        };
        // `came` means that the resource arrived from the peer, and may go back. Clear it for good if a client keeps
        // using the volume: an operator is repairing the guest, and must not lose the volume between two steps.
        trial.came &= history.checks_in_use < IN_USE_CHECKS;
        if trial != old {
            self.placement_file.note_trial(&resource.name, &trial);
        }
        self.mover.moves.show_trial(id, trial);
        match check {
            Some((_, Attempt::GivenUp(why))) => Some(why),
            _ => {
                history.peer_answer = None;
                None
            }
        }
    }

    /// Why the resource cannot move back now. The peer is asked only if there is no obstacle on this node.
    fn obstacle(
        &self,
        resource: &ResourceConfig,
        placement: &Placement,
        history: &mut GuestHistory,
    ) -> Option<MoveBackBlocker> {
        let facts_here = self.move_back_facts(resource, placement, false);
        let is_due =
            |(at, _): &(Instant, MoveBackAnswer)| clock::now().since(*at) >= PEER_QUERY_INTERVAL;
        if facts_here.obstacle().is_none() && history.peer_answer.as_ref().is_none_or(is_due) {
            let view = self.peers.view(Some(&resource.name));
            let answer = answer_of_peer(&view, &resource.name, self.daemon.peer_name());
            history.peer_answer = Some((clock::now(), answer));
        }
        let peer =
            (history.peer_answer.clone()).map_or(MoveBackAnswer::Nothing, |(_, answer)| answer);
        MoveBackFacts { peer, ..facts_here }.obstacle()
    }

    /// The facts for deciding on a move back, assuming that the peer agrees. With `is_under_way`, the caller is that
    /// move itself, whose stop request is then no obstacle.
    fn move_back_facts(
        &self,
        resource: &ResourceConfig,
        placement: &Placement,
        is_under_way: bool,
    ) -> MoveBackFacts {
        let policy = placement_policy(self.daemon, resource);
        let (facts, is_used) = self.daemon.read(|board| {
            (
                // `false`: an operator's choice of this node does not count.
                facts(board, resource, false, is_under_way),
                is_used(board, resource),
            )
        });
        let now = clock::now();
        // A guest that is off blocks a failback, but is the very reason for this move.
        let moves = Facts {
            guest_idle: false,
            ..facts.clone()
        };
        // Whether only an operator may decide is a separate fact (`manual`).
        let always = PlacementPolicy {
            manual: false,
            ..policy
        };
        MoveBackFacts {
            came: (self.placement_file.trial(&resource.name))
                .may_leave(service_of(resource).is_some()),
            manual: policy.manual,
            still: facts.maintenance,
            lossy: facts.lossy,
            peer_ready: facts.peer_ready_since.is_some() && facts.blocker.is_none(),
            paused: is_used || !placement.may_return(resource.id(), &always, &moves, now),
            peer: MoveBackAnswer::Takes,
        }
    }

    /// Checks again right before the step that cannot be undone: somebody may be working on the guest.
    fn may_still_move_back(&self, resource: &ResourceConfig, placement: &Placement) -> bool {
        let check = |board: &BoardState| {
            attempt(board, resource, &mut GuestHistory::default(), clock::now())
        };
        let is_given_up = matches!(self.daemon.read(check), Some((_, Attempt::GivenUp(_))));
        is_given_up && (self.move_back_facts(resource, placement, true).obstacle()).is_none()
    }
}

/// The number of the newest activation here that followed one of the peer, and the outcome so far of the guest's start.
/// `None` if this node does not serve.
fn attempt(
    board: &BoardState,
    resource: &ResourceConfig,
    history: &mut GuestHistory,
    now: Instant,
) -> Option<(u64, Attempt)> {
    let guest = &board.resources.get(&resource.id())?.guest;
    let activation = guest.activation.filter(|_| serves(board, resource));
    let Some(activation) = activation else {
        (history.runs_since, history.off_since) = (None, None);
        return None;
    };
    // `shown` is the guest's last published status. One from an earlier activation does not count any more.
    let shown = guest.shown.as_ref();
    let shown = shown.filter(|shown| shown.activation == activation.number);
    let attempt = history.judge(shown.unwrap_or(&GuestShown::default()), now);
    Some((activation.taken, attempt))
}

/// The trial after one check on the Primary. `writes_to_overlay` says that the guest writes to a local file on top of
/// the volume, such as an external snapshot.
fn remember(old: &Trial, arrived: bool, attempt: &Attempt, writes_to_overlay: bool) -> Trial {
    let mut trial = old.after(arrived, attempt);
    // A guest that has run here with an overlay file has its newest data in that file. It keeps counting as having run
    // here, however long it is off.
    trial.ran |= old.ran && writes_to_overlay && !arrived;
    trial
}

impl GuestHistory {
    /// Classifies the guest's start by this check and the earlier ones: running, given up, off on purpose, or still
    /// open.
    fn judge(&mut self, shown: &GuestShown, now: Instant) -> Attempt {
        let since = |is_so: bool, old| is_so.then(|| earliest(old, Some(now))).flatten();
        self.runs_since = since(shown.runs, self.runs_since);
        self.off_since = since(shown.off_by_hand, self.off_since);
        let lasts =
            |since: Option<Instant>, long| since.is_some_and(|since| now.since(since) >= long);
        match &shown.given_up {
            _ if shown.runs => Attempt::Runs {
                settled: shown.writes_to_overlay() || lasts(self.runs_since, SETTLED),
            },
            Some(why) => Attempt::GivenUp(why.clone()),
            None if lasts(self.off_since, OFF_DELIBERATELY_AFTER) => Attempt::Off,
            None => Attempt::Open,
        }
    }
}

/// Whether a client other than the guest can write to the volume. The caller knows that the guest is off, so only a
/// QEMU that libvirt is creating (`is_being_created`) has to be excluded.
fn is_used(board: &BoardState, resource: &ResourceConfig) -> bool {
    let shard = board.shard_state(resource.id());
    let guest = board.guest(resource.id());
    let uses = |shard: &ShardSnapshot| shard.nbd_clients.iter().any(|client| !client.only_reads);
    shard.is_some_and(uses) && !guest.is_some_and(|guest| guest.is_being_created)
}

/// The answer of the other node, named `peer`, according to its status of this one resource.
fn answer_of_peer(view: &PeerView, resource: &str, peer: &str) -> MoveBackAnswer {
    let Ok(status) = view.status() else {
        return MoveBackAnswer::Nothing;
    };
    let Some(guest) = view.guest(resource) else {
        return MoveBackAnswer::Declines(format!(
            "{peer} has no [guest] or [service] for it in its files"
        ));
    };
    let cluster = &status.cluster;
    let why = match guest.takes_back {
        None => return MoveBackAnswer::Nothing,
        Some(true) => return MoveBackAnswer::Takes,
        Some(false) => match &guest.failed {
            Some(why) => return MoveBackAnswer::CouldNot(why.clone()),
            None if cluster.standby => format!("{peer} is in standby"),
            None if cluster.maintenance => format!("maintenance is on at {peer}"),
            None if cluster.frozen => format!("automation is frozen at {peer}"),
            None if guest.can_start != Some(true) => {
                let why = guest.why.clone();
                let silent = || "libvirt does not know it, or does not answer".to_owned();
                return MoveBackAnswer::CouldNot(why.unwrap_or_else(silent));
            }
            None => format!("its guest was off when {peer} last served it"),
        },
    };
    MoveBackAnswer::Declines(why)
}

/// Describes what happens to a guest that was given up here. `None` if its resource did not come from the other
/// node.
fn describe_way_back(
    obstacle: Option<&MoveBackBlocker>,
    names: &Names<'_>,
) -> Option<MoveBackStatus> {
    let Names { resource, peer, .. } = names;
    let by_hand = format!("to move it there: twinadm move {resource} {peer}");
    let stays =
        |why: &str| format!("it does not go back to {peer} automatically, since {why}; {by_hand}");
    let text = match obstacle {
        None => format!("it goes back to {peer}"),
        Some(MoveBackBlocker::Unasked) => {
            format!("it goes back to {peer} once {peer} reports that it accepts it")
        }
        Some(MoveBackBlocker::NotCausedByMove) => return None,
        Some(MoveBackBlocker::Manual) => stays("its failover is manual"),
        Some(MoveBackBlocker::Still) => stays("maintenance is on here, or automation is frozen"),
        Some(MoveBackBlocker::Lossy) => stays("acknowledged writes may be missing"),
        Some(MoveBackBlocker::CouldNot(why)) => {
            format!("it does not start on {peer} either: {why}")
        }
        Some(MoveBackBlocker::Declined(why)) => stays(why),
        Some(MoveBackBlocker::PeerNotReady) => {
            format!("it goes back to {peer} once {peer} is connected, in sync and ready")
        }
        Some(MoveBackBlocker::Paused) => format!("it goes back to {peer} after a pause; {by_hand}"),
    };
    Some(MoveBackStatus {
        goes: obstacle.is_none_or(MoveBackBlocker::passes),
        text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinblk_policy::guests::Fault;

    /// Story: `reboot` on kvm-a. libvirt shuts the guests down first, one after the other; then the volumes are
    /// handed to kvm-b, which cannot start one of the guests. That one goes back, as after a power cut. A guest
    /// that was off for the whole evening does not.
    #[test]
    fn a_guest_that_went_down_with_its_host_is_one_that_ran_there() {
        let check = |runs| GuestShown {
            runs,
            off_by_hand: !runs,
            ..GuestShown::default()
        };
        for (minutes, ran) in [(25, true), (31, false)] {
            let (mut history, mut trial) = (GuestHistory::default(), Trial::default());
            let begin = Instant(1);
            trial = trial.after(false, &history.judge(&check(true), begin));
            assert!(trial.ran);
            for second in 0..=minutes * 60 {
                let now = begin.plus(Duration::from_secs(second));
                trial = trial.after(false, &history.judge(&check(false), now));
            }
            assert_eq!(trial.ran, ran, "{minutes}");
        }
    }

    /// Story: a guest that wrote to a snapshot's file crashed, and is not started from that. `node drain` moved its
    /// volume without the data in the file. If the guest ran on the other host since, the file is old.
    #[test]
    fn a_guest_that_is_off_still_has_its_newest_data_in_a_snapshots_file() {
        let ran = Trial {
            ran: true,
            ..Trial::default()
        };
        let given_up = Attempt::GivenUp("vda is /images/web.b".to_owned());
        for attempt in [given_up, Attempt::Off] {
            for (arrived, writes_to_overlay, kept) in [
                (false, true, true),
                (false, false, false),
                (true, true, false),
            ] {
                let trial = remember(&ran, arrived, &attempt, writes_to_overlay);
                assert_eq!(trial.ran, kept, "{attempt:?}");
            }
        }
    }

    /// Story: right after a move a backup took a snapshot of the guest, which then crashed. The other node got it back,
    /// and booted it without what it had written since.
    #[test]
    fn a_guest_that_wrote_to_a_snapshots_file_here_is_not_given_back() {
        for writes_to_overlay in [false, true] {
            let overlay = Fault::BypassesReplication {
                target: "vda".to_owned(),
                file: "/images/web.b".to_owned(),
            };
            let check = GuestShown {
                runs: true,
                astray: writes_to_overlay.then_some(overlay),
                ..GuestShown::default()
            };
            let came = Trial::default().after(true, &Attempt::Open);
            let trial = came.after(false, &GuestHistory::default().judge(&check, Instant(1)));
            assert_eq!(trial.came, !writes_to_overlay);
        }
    }
}
