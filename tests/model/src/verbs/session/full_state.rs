//! A round in which the state directory of one host is full.
//!
//! The verb may fail. If it succeeds, it must outlast the loss of the other host: a guest that was started, for example,
//! runs after the failover. What a host could not store is a problem on both, until there is space again.

use testkit::cluster::{A, HOSTS};
use testkit::wait::holds_within;

use super::guest;
use super::judge::{DIFFERENCE_TIMEOUT, Judge};
use crate::verbs::error::Result;
use crate::verbs::lab::peer;
use crate::verbs::model::{Action, Difference, Kind};
use crate::verbs::schedule::Dice;

pub(super) fn play(judge: &mut Judge<'_>, dice: &mut Dice, action: &Action) -> Result<()> {
    let kind = action.kind();
    guest::set_running(judge, dice, kind != Kind::Start)?;
    let primary = judge.lab.status().primary(&action.resource).unwrap_or(A);
    let full = match kind.needs_guest() && dice.one_in(2) {
        true => peer(primary),
        false => dice.below(2),
    };
    judge.lab.fill_state_dir(full)?;
    let succeeded = judge.attempt(action)?;
    judge.probe(&judge.lab.status())?;
    await_problem(judge, "both or neither", |[a, b]| a == b)?;
    if succeeded && kind.needs_guest() {
        if dice.one_in(2) {
            // Only what it has stored counts then.
            judge.reboot(&[peer(primary)])?;
        }
        judge.lab.crash(primary);
        judge.settle_placement(peer(primary))?;
        judge.lab.cluster.boot(primary)?;
    }
    judge.lab.free_state_dir(full)?;
    judge.settle()?;
    await_problem(judge, "neither", |it| it == [false; 2])?;
    match succeeded {
        true => Ok(()),
        false => judge.insist(action),
    }
}

/// Waits until `is_right` accepts which hosts report that state is only in memory.
fn await_problem(judge: &Judge<'_>, expected: &str, is_right: fn([bool; 2]) -> bool) -> Result<()> {
    let mut found = [false; 2];
    let has_come = holds_within(DIFFERENCE_TIMEOUT, || {
        let status = judge.lab.status();
        found = HOSTS.map(|host| status.has_unsaved_state(host));
        is_right(found)
    });
    match has_come {
        true => Ok(()),
        false => {
            Err(Difference::new("the hosts that report unsaved state", found, expected).into())
        }
    }
}
