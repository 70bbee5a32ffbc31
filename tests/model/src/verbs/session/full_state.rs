//! A round in which the state directory of one host is full.
//!
//! The verb may fail. If it succeeds, it must outlast the loss of the other host: a guest that was started, for example,
//! runs after the failover. What a host could not store is a problem on both, until there is space again.

use testkit::cluster::{A, HOSTS};
use testkit::error::Result;
use testkit::wait::eventually;

use super::judge::DIFFERENCE_TIMEOUT;
use super::{Session, guest};
use crate::verbs::lab::{hosts, peer};
use crate::verbs::model::{Action, Kind, difference};

pub(super) fn play(session: &mut Session<'_>, action: &Action) -> Result<()> {
    let kind = action.kind();
    guest::set_running(session, kind != Kind::Start)?;
    let primary = session.status().primary(&action.resource).unwrap_or(A);
    let full = match kind.needs_guest() && session.dice.one_in(2) {
        true => peer(primary),
        false => session.dice.below(2),
    };
    hosts::fill_state_dir(session.cluster, full)?;
    let succeeded = session.attempt(action)?;
    session.probe(&session.status())?;
    await_problem(session, "both or neither", |[a, b]| a == b)?;
    if succeeded && kind.needs_guest() {
        if session.dice.one_in(2) {
            // Only what it has stored counts then.
            session.reboot(&[peer(primary)])?;
        }
        session.crash(primary);
        session.settle_placement(peer(primary))?;
        session.cluster.boot(primary)?;
    }
    hosts::free_state_dir(session.cluster, full)?;
    session.settle()?;
    await_problem(session, "neither", |it| it == [false; 2])?;
    match succeeded {
        true => Ok(()),
        false => session.insist(action),
    }
}

/// Waits until `is_right` accepts which hosts report that state is only in memory.
fn await_problem(
    session: &Session<'_>,
    expected: &str,
    is_right: fn([bool; 2]) -> bool,
) -> Result<()> {
    eventually(DIFFERENCE_TIMEOUT, || {
        let status = session.status();
        let found = HOSTS.map(|host| status.has_unsaved_state(host));
        let error = difference("the hosts that report unsaved state", found, expected);
        is_right(found).then_some(()).ok_or(error)
    })
}
