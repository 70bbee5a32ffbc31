//! Gives a round its guest, in the condition that was drawn.

use std::time::Duration;

use testkit::cluster::A;
use testkit::guest::Condition;
use testkit::wait::holds_within;

use super::judge::Judge;
use crate::verbs::error::Result;
use crate::verbs::lab::TIMEOUT;
use crate::verbs::model::{Action, Activity, GUEST, Guest, Upset, Verb};
use crate::verbs::schedule::Dice;

/// An I/O error or a slow exit lasts up to this long.
const DURATION_MS_MAX: usize = 4000;

/// Installs the guest in a resource, and starts it.
pub(super) fn install(judge: &mut Judge<'_>, name: &str) -> Result<()> {
    let blocks = vec![(0, GUEST)];
    judge.write(name, Verb::Write { volume: 0, blocks })?;
    judge.lab.protect_guest(name)?;
    judge.tracker.set_guest(Guest::new(name));
    judge.settle()
}

fn insist(judge: &mut Judge<'_>, guest: &Guest, verb: Verb) -> Result<()> {
    let (host, resource) = (
        judge.lab.status().primary(&guest.resource).unwrap_or(A),
        guest.resource.clone(),
    );
    judge.insist(&Action {
        host,
        resource,
        verb,
    })
}

/// Starts the guest, if there is one, whatever condition the last round has left. Then stops it, unless it `runs`.
pub(super) fn set_running(judge: &mut Judge<'_>, dice: &mut Dice, runs: bool) -> Result<()> {
    let Some(guest) = judge.tracker.guest().cloned() else {
        return Ok(());
    };
    match guest.activity {
        Activity::Running => {}
        Activity::Deaf => enter(judge, Condition::Running, dice)?,
        _ => insist(judge, &guest, Verb::Start)?,
    }
    match runs {
        true => Ok(()),
        false => insist(judge, &guest, Verb::Stop { force: false }),
    }
}

/// Decides whether the guest migrates or reboots when it moves.
pub(super) fn draw_transfer(judge: &mut Judge<'_>, dice: &mut Dice) -> Result<()> {
    let Some(mut guest) = judge.tracker.guest().cloned().filter(|_| dice.one_in(2)) else {
        return Ok(());
    };
    guest.migrates = !guest.migrates;
    judge.lab.set_migration(&guest.resource, guest.migrates)?;
    judge.tracker.set_guest(guest);
    Ok(())
}

/// Ends the condition that the last round has left, and draws the next one. This needs both hosts.
pub(super) fn draw_condition(judge: &mut Judge<'_>, dice: &mut Dice) -> Result<Option<Condition>> {
    let (Some(guest), Some(condition)) =
        (judge.tracker.guest().cloned(), dice.pick(Condition::ALL))
    else {
        return Ok(None);
    };
    judge
        .lab
        .cluster
        .note(format!("the guest is to be {}", condition.name()));
    let is_stopped = condition == Condition::Off && dice.one_in(2);
    match guest.activity {
        Activity::Running => {}
        Activity::Deaf => enter(judge, Condition::Running, dice)?,
        _ if is_stopped => {}
        _ => insist(judge, &guest, Verb::Start)?,
    }
    if is_stopped {
        insist(judge, &guest, Verb::Stop { force: false })?;
    }
    Ok(Some(condition))
}

/// Comes last before the verbs, since some conditions pass.
pub(super) fn enter(judge: &mut Judge<'_>, condition: Condition, dice: &mut Dice) -> Result<()> {
    let Some(mut guest) = judge
        .tracker
        .guest()
        .cloned()
        .filter(|it| it.activity != Activity::Off)
    else {
        return Ok(());
    };
    let (status, duration) = (
        judge.lab.status(),
        Duration::from_millis(dice.below(DURATION_MS_MAX) as u64),
    );
    let host = status.primary(&guest.resource).unwrap_or(A);
    let entered = judge
        .lab
        .guest
        .as_mut()
        .map(|it| it.enter(judge.lab.cluster.libvirt(host)?, condition, duration));
    if let Some(Err(error)) = entered {
        // A busy machine may have cost it its lease meanwhile.
        return match judge.lab.upsets.all(&judge.lab.cluster).is_empty() {
            true => Err(error),
            false => judge.settle(),
        };
    }
    guest.activity = match condition {
        Condition::Running | Condition::Disconnected | Condition::SlowExit => Activity::Running,
        Condition::Paused => Activity::Paused,
        Condition::IoError => Activity::IoError,
        Condition::Suspended => Activity::Suspended,
        Condition::Crashed => Activity::Crashed,
        Condition::Deaf => Activity::Deaf,
        Condition::ShuttingDown => Activity::ShuttingDown,
        Condition::Exiting | Condition::Off => Activity::Off,
    };
    judge.tracker.set_guest(guest);
    if condition == Condition::Disconnected {
        judge.lab.upsets.note(host, Upset::Restart);
        judge.lab.insist(host, "reexec")?;
        let is_as_before =
            || judge.lab.status().check_health().is_ok() == status.check_health().is_ok();
        holds_within(TIMEOUT, is_as_before);
    }
    Ok(())
}
