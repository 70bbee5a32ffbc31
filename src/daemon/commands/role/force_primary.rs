//! `twinadm primary RES --force`: promotes a node although it may lack data or quorum.
//!
//! The command first tries an ordinary promotion if that can succeed, and otherwise says what would be lost. Force is
//! used only when the operator confirms with `--yes-lose=RES@VIEW`. A view is the voters' agreed, numbered record of
//! the Primary and the in-sync replicas. The controller, the quorum thread, decides what can be forced at all. Its
//! `Why` lists the blockers: the unmet preconditions of a promotion.

use std::time::Duration;

use replicator::types::{NodeId, ViewNumber};
use twinblk_api::{Code, ErrorReport, rfc3339_seconds};

use crate::commands::Outcome;
use crate::commands::checks::{ask_controller, check_running, steps_without_vote};
use crate::commands::local::Local;
use crate::commands::query::why::{self, controller_silent};
use crate::commands::role::change_role::promote;
use crate::quorum::handle::QuorumHandle;
use crate::state::board::ResourceBoard;
use crate::state::daemon::{Daemon, timing};
use crate::state::guest_state::is_heard;
use crate::state::history::History;
use twinblk_host::config::ResourceConfig;
use twinblk_net::request::Answers;
use twinblk_quorum::controller::{Blocker, Command, ForceLoss, Keeper, Why};

/// Waited in addition to the longest lease: by then a silent voter counts as absent, and a replica that may have more
/// data had time to appear.
const SILENCE_MARGIN: Duration = Duration::from_secs(6);

/// Whether the node serves, or should, and cannot go on without force: its lease is over, or too few voters are left
/// that could ever add a peer to its view.
fn is_stuck(why: &Why) -> bool {
    why.lease.lapsed || (why.active.is_some() && why.votes_lost)
}

/// Whether the order without force would fail, or wait for voters that may never come.
fn needs_force(why: &Why) -> bool {
    let is_lasting = |blocker: &Blocker| {
        let needs_operator =
            blocker.may_need_force() || matches!(blocker, Blocker::NoQuorum { .. });
        // With `--force` the hook is not asked, and no data need to be given up for that.
        needs_operator || (!blocker.may_clear_by_waiting() && *blocker != Blocker::HookRefused)
    };
    why.view.is_some() && (is_stuck(why) || why.order_blockers.iter().any(is_lasting))
}

/// Whether the controller refuses the order even if the loss is confirmed.
fn is_refused_despite_force(why: &Why) -> bool {
    let hopeless =
        |blocker: &Blocker| matches!(blocker, Blocker::PeerActive { .. } | Blocker::NotUp);
    why.order_blockers.iter().any(hopeless)
}

/// How long `primary --force` tries to do without force; `grant` is the longest lease. `None`: as long as any other
/// order, since force cannot replace a missing disk.
fn silence_timeout(blockers: &[Blocker], grant: Duration) -> Option<Duration> {
    let no_disk = blockers.contains(&Blocker::NoReplica);
    (!no_disk).then_some(grant + SILENCE_MARGIN)
}

/// What the operator must type: the resource, and the view that is given up.
fn confirmation_token(resource: &str, view: ViewNumber) -> String {
    format!("{resource}@{}", view.0)
}

/// Whether `yes_lose` names this resource and its current view. The view number keeps an old confirmation from
/// accepting a different loss.
fn is_confirmed(resource: &str, view: Option<ViewNumber>, yes_lose: Option<&str>) -> bool {
    view.is_some_and(|view| yes_lose == Some(&confirmation_token(resource, view)))
}

/// Carries out `primary --force`.
pub(crate) fn force_primary(
    local: Local<'_>,
    quorum: &QuorumHandle,
    history: &History,
    yes_lose: Option<&str>,
    timeout: Option<Duration>,
    answers: &mut dyn Answers,
) -> Outcome {
    let order = forced_order(local, quorum, history, yes_lose)?;
    // Both calls of `promote` pass `true` to skip the hook `pre-promote`.
    if order == Command::Force {
        return promote(local, quorum, order, true, timeout, answers);
    }
    // A node that has just died still seems alive, and then there may be no majority. The order would wait in
    // vain, so it waits only until that is clear, and then says what force would lose.
    let grant = timing(local.daemon.config().quorum.timing).grant;
    let ask = || {
        ask_controller(local.daemon, quorum, local.id())
            .ok()
            .flatten()
    };
    let time_limit = match ask() {
        Some(why) if why.view.is_some() => silence_timeout(
            &why.order_blockers,
            grant.max(why.grant.remaining.unwrap_or_default()),
        ),
        _ => None,
    };
    let timeout = timeout.into_iter().chain(time_limit).min();
    promote(local, quorum, order, true, timeout, answers).map_err(|refusal| match ask() {
        Some(why) if needs_force(&why) && !is_refused_despite_force(&why) => {
            would_lose(local, history, &why)
        }
        _ => without_own_command(refusal, local.name()),
    })
}

/// The operator has just run `primary --force`, so the refusal must not suggest it. Other verbs may still need `--force`.
fn without_own_command(refusal: ErrorReport, resource: &str) -> ErrorReport {
    refusal.without_step(&format!("primary {resource} --force"))
}

/// The controller's order for `primary --force`. It is [`Command::Force`] only if the loss was confirmed.
pub(crate) fn forced_order(
    local: Local<'_>,
    quorum: &QuorumHandle,
    history: &History,
    yes_lose: Option<&str>,
) -> Result<Command, ErrorReport> {
    check_running(local)?;
    if local.read(ResourceBoard::is_left_over) {
        let (name, node) = (local.name(), local.node_name());
        let what = format!("{name} cannot be served from {node}, not even by force");
        let why = format!("{node} only has data of a removed resource that had the same name");
        return Err(Code::Unrelated.error(what, why).next(format!(
            "to see what to do with it: twinadm status {name} --node {node}"
        )));
    }
    let Some(why) = ask_controller(local.daemon, quorum, local.id())? else {
        return Err(controller_silent(local.daemon));
    };
    // Whether the order can do without force is decided by the controller.
    if is_confirmed(local.name(), why.view.map(|view| view.number), yes_lose) {
        return Ok(Command::Force);
    }
    if !needs_force(&why) || is_refused_despite_force(&why) {
        // A peer that serves makes the order fail without force, too. Force is never used without the
        // confirmation.
        return Ok(Command::Primary);
    }
    Err(would_lose(local, history, &why))
}

/// The refusal of an unconfirmed force: what would be lost, how to avoid the loss, and how to confirm it.
fn would_lose(local: Local<'_>, history: &History, why: &Why) -> ErrorReport {
    let daemon = local.daemon;
    let (name, node) = (local.name(), local.node_name());
    let peer = local.peer_name();
    let engine = local.snapshot();
    let resync_snapshot = local.read(|known| known.snapshot.clone());
    let explanation = why::Explanation::of(local, why, engine.as_ref());
    let mut reasons = vec![format!(
        "this would lose {}",
        explanation.force_loses().text
    )];
    reasons.push(describe_peer(daemon, why));
    if let Some(view) = &why.view {
        let is_in_sync = view.in_sync.contains(daemon.node());
        let state = if is_in_sync { "in sync" } else { "outdated" };
        reasons.push(format!(
            "{node} is {state} in view {}{}",
            view.number,
            view_time_text(history, local.resource, view.number.0)
        ));
    }
    if why
        .order_blockers
        .iter()
        .any(|blocker| matches!(blocker, Blocker::NoQuorum { .. }))
        || is_stuck(why)
    {
        reasons.push(format!(
            "there is no quorum: {node} would promote itself alone, even if {peer} has taken over meanwhile"
        ));
    }
    if why.force_loss(daemon.node()) == ForceLoss::Nothing {
        reasons.push(format!(
            "but it may cause a split brain, which ends only when you discard the data of {peer}"
        ));
    }
    if why.active.is_some() && !why.lease.lapsed {
        reasons.push("its guests lose their disk for a moment, and must be restarted".to_owned());
    }
    let what = format!("refusing `primary {name} --force` on {node}");
    let mut report = Code::WouldLose.error(what, reasons.join("; "));
    let see_peer =
        format!("to lose nothing, see what {peer} has: twinadm status {name} --node {peer}");
    let peer_answers = local.daemon.read(|board| is_heard(board, daemon.peer()));
    // The alternative to force. If the peer is known to have newer data, that is to promote the peer.
    let instead = match why.force_loss(daemon.node()) {
        ForceLoss::Replica(
            Blocker::PeerKeptMore { ahead: true, .. }
            | Blocker::PeerKeptMore {
                keeper: Keeper::Newer,
                ..
            }
            | Blocker::OutsideWrites,
        ) => {
            format!("to continue with the data of {peer}, on {peer}: twinadm primary {name}")
        }
        // A peer that answers and does not serve has a reason of its own.
        ForceLoss::LeftOut | ForceLoss::Replica(_) if peer_answers => see_peer,
        ForceLoss::LeftOut | ForceLoss::Replica(_) => {
            format!("to lose nothing: bring {peer} back; it then serves automatically")
        }
        ForceLoss::MayBeOverruled => see_peer,
        _ => "to lose nothing: bring another voter back".to_owned(),
    };
    report = match steps_without_vote(local) {
        Some(steps) => report.steps(steps),
        None => report.next(instead),
    };
    // An interrupted resync has left this replica inconsistent, and the snapshot from before that resync can still
    // restore a consistent copy.
    if explanation.is_outdated_and_inconsistent()
        && resync_snapshot.is_some_and(|it| it.is_way_back())
    {
        report = report.next(format!(
            "if {peer} is lost permanently, first go back to the complete copy from before the resync, on {node}: \
             twinadm undo-resync {name}"
        ));
    }
    report
        .next(format!("to see all details: twinadm why {name} {node}"))
        .next(format!(
            "to accept this loss: twinadm primary {name} --force --yes-lose={}",
            confirmation_token(name, why.view.map_or(ViewNumber::NONE, |view| view.number))
        ))
}

/// Whether the peer may be serving, as far as this node can tell.
fn describe_peer(daemon: &Daemon, why: &Why) -> String {
    let peer = daemon.peer();
    let name = daemon.node_name(peer);
    let voter = daemon.read(|board| Some(board.node.as_ref()?.voters[peer.index()]));
    let alone = why.view.is_some_and(|view| {
        view.primary == peer && !view.in_sync.contains(daemon.node()) && peer != NodeId::ARBITRATOR
    });
    let serves = if alone {
        "it can serve alone, and may be doing so"
    } else {
        "it may be serving"
    };
    match voter.map(|voter| (voter.seen, voter.last_seen)) {
        Some((true, _)) => format!("{name} answers, and reports that it does not serve"),
        Some((false, Some(ago))) => {
            format!(
                "{name} was last seen {:.1} s ago: {serves}",
                ago.as_secs_f64()
            )
        }
        _ => format!("{name} has not been seen since the daemon here started: {serves}"),
    }
}

/// When this node noted the view, if it still knows.
fn view_time_text(history: &History, resource: &ResourceConfig, view: u64) -> String {
    let (noted, _) = history.newest(resource.id(), usize::MAX);
    let entry = noted
        .into_iter()
        .rev()
        .find(|entry| entry.view == Some(view));
    entry.map_or_else(String::new, |entry| {
        format!(", recorded at {}", rfc3339_seconds(entry.unix_millis))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_force_keeps_the_advice_to_force_another_verb() {
        let create = "then: twinadm create-md web --force";
        let refusal = Code::Unrelated
            .error("what", "why")
            .next("to keep this data: twinadm primary web --force")
            .next(create);
        assert_eq!(without_own_command(refusal, "web").next, [create]);
    }

    /// If voters are missing, the loss is reported soon. If the disk is missing, force would not help.
    #[test]
    fn a_price_is_told_once_silence_counts() {
        let grant = Duration::from_secs(14);
        let silent = Blocker::NoQuorum { seen: 1 };
        assert_eq!(
            silence_timeout(&[silent], grant),
            Some(grant + SILENCE_MARGIN)
        );
        assert_eq!(silence_timeout(&[Blocker::NoReplica, silent], grant), None);
    }

    #[test]
    fn unknown_never_permits_a_forced_promotion() {
        test_common::assert_unknown_never_permits(|[is_reported_view, is_named]| {
            let view = is_reported_view.map(|is_same| ViewNumber(if is_same { 7 } else { 8 }));
            let typed = is_named.map(|is_named| if is_named { "web@7" } else { "web@0" });
            is_confirmed("web", view, typed)
        });
    }
}
