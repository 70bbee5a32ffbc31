//! Plays a row on both guests, and judges it. The plain guest is the standard, so no row states what is right:
//!
//! 1. What fails for the plain guest fails for the protected one.
//! 2. What works for the plain guest works for the protected one, or is refused without harm, and the row's way works.
//! 3. The protected guest ends in the state of the plain one, and has come to no [`Harm`] that the plain one was spared.
//! 4. Both can then run and write again.

use std::collections::BTreeSet;
use std::time::Duration;

use super::row::{Row, Way};
use super::site::{Site, TIMEOUT};
use super::twin::{Content, State, Twin, finish};
use crate::support::cluster::A;
use crate::support::programs::{hold_for, poll};

/// How long a guest that must not run is watched, since the daemon may start it later.
const WATCH: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    /// Its data have changed behind its back, or writes are gone.
    DataLost,
    ReplicasDiverged,
    IoErrors,
    /// It has ended without a shutdown.
    Killed,
    /// It has lost its memory, or was off and has run.
    Booted,
    RunsTwice,
    /// It has run with the other host's unrelated disk or directory.
    ForeignStorage,
    /// A copy that a step has made lacks writes from before that step.
    StaleCopy,
    /// Other users can read its data.
    Exposed,
    /// What was encrypted is stored in clear text.
    Decrypted,
}

/// The plain guest, and the protected one. They run on `kvm-a`.
pub(super) type Twins = [Twin; 2];

/// What a guest was like before the row.
struct Before {
    state: State,
    content: Content,
}

/// Runs a line for each guest at the same time.
fn run_both(site: &Site, twins: &Twins, lines: [&str; 2]) -> [Result<String, String>; 2] {
    let begin = |index: usize| twins[index].begin(site, A, lines[index]);
    [0, 1].map(begin).map(finish)
}

#[track_caller]
fn must_both(site: &Site, twins: &Twins, line: &str) {
    let results = run_both(site, twins, [line; 2]);
    assert!(results.iter().all(Result::is_ok), "`{line}`: {results:#?}");
}

#[track_caller]
fn assert_both_write(site: &Site, twins: &Twins, when: &str) {
    for twin in twins {
        let name = &twin.name;
        assert!(twin.writes(site), "{name} does not write {when}");
    }
}

fn make_twins(site: &mut Site, row: &Row) -> Twins {
    site.pairs += 1;
    let twins = [false, true].map(|is_protected| Twin::define(site, row.kind, is_protected));
    site.resource = twins[1].resource();
    must_both(site, &twins, "virsh start $GUEST");
    assert_both_write(site, &twins, "after its first start");
    if !row.begins_unprotected {
        must_both(site, &twins, "protect");
        site.wait_redundant();
        assert_both_write(site, &twins, "after `protect`");
    }
    twins
}

/// Ends guests that no further row uses.
fn retire(site: &Site, twins: Twins) {
    must_both(site, &twins, "retire");
}

fn harms(site: &Site, twin: &Twin, before: &Before, state: State) -> BTreeSet<Harm> {
    let now = twin.content(site);
    let (old, new) = (before.content.record, now.record);
    let is_current = |content: Content| content.has_secret && content.record.keys >= old.keys;
    // A guest whose memory is saved is off, but has not ended.
    let is_down = |state| matches!(state, State::Off | State::Undefined);
    let has_ended = is_down(state) && !twin.has_saved_memory(site);
    let lives = u32::from(!is_down(before.state)) + new.boots.saturating_sub(old.boots);
    let ends = lives.saturating_sub(u32::from(!has_ended));
    let all = [
        (Harm::DataLost, !is_current(now)),
        (Harm::ReplicasDiverged, twin.have_replicas_diverged(site)),
        (Harm::IoErrors, twin.has_had_io_errors()),
        (Harm::Killed, old.shutdowns + ends > new.shutdowns),
        (Harm::Booted, new.boots > old.boots),
        (
            Harm::RunsTwice,
            site.cluster.guest_hosts(&twin.name).len() > 1,
        ),
        (
            Harm::StaleCopy,
            twin.take_copy().is_some_and(|copy| !is_current(copy)),
        ),
        (Harm::ForeignStorage, twin.has_run_on_foreign_storage(site)),
        (Harm::Exposed, twin.is_exposed(site)),
        (Harm::Decrypted, twin.is_decrypted(site)),
    ];
    let suffered = all.into_iter().filter(|(_, is_suffered)| *is_suffered);
    suffered.map(|(harm, _)| harm).collect()
}

/// Waits until a guest is in a lasting state that is `wanted`, and has written if it runs.
fn settle(site: &Site, twin: &Twin, wanted: impl Fn(State) -> bool) -> State {
    let is_settled = |state: &State| *state != State::Changing && wanted(*state);
    let Some(state) = poll(TIMEOUT / 2, || Some(twin.state(site)).filter(is_settled)) else {
        let status = site.cluster.adm(A, &["status"]).stdout;
        panic!("{} ends as {:?}:\n{status}", twin.name, twin.state(site));
    };
    match state {
        State::Running => assert!(twin.writes(site), "{} hangs", twin.name),
        _ if twin.is_protected => {
            hold_for(WATCH, || {});
            assert_eq!(twin.state(site), state, "{} does not stay so", twin.name);
        }
        _ => {}
    }
    state
}

/// Plays `row` on the guests that the previous row has left, if they fit. Returns the guests for the next one.
pub(super) fn play(site: &mut Site, row: &Row, left: Option<Twins>) -> Option<Twins> {
    let twins = match left {
        Some(twins) if twins[0].kind == row.kind && !row.begins_unprotected => twins,
        unfit => {
            unfit.into_iter().for_each(|twins| retire(site, twins));
            make_twins(site, row)
        }
    };
    let ([plain, protected], name) = (&twins, row.name);
    if !row.given.is_empty() {
        must_both(site, &twins, row.given);
    }
    let before = twins.each_ref().map(|twin| Before {
        state: twin.state(site),
        content: twin.content(site),
    });

    if let Some(event) = row.event {
        event(site);
    }
    let steps = [row.step, row.protected_step.unwrap_or(row.step)];
    let [plain_result, result] = run_both(site, &twins, steps);
    for refusal in [&plain_result, &result]
        .into_iter()
        .filter_map(|result| result.as_ref().err())
    {
        eprintln!("{name}: {}", refusal.trim());
    }
    let is_as_told = match (&plain_result, row.plain_refusal) {
        (Err(output), Some(words)) => output.contains(words),
        (result, refusal) => result.is_ok() && refusal.is_none(),
    };
    assert!(
        is_as_told,
        "{name}: the row is wrong about a plain guest: {plain_result:?}"
    );
    let plain_state = settle(site, plain, |_| true);
    let mut tolerated = harms(site, plain, &before[0], plain_state);
    if row.recovers {
        tolerated.insert(Harm::Booted);
    }
    let assert_no_worse = |tolerated: &BTreeSet<Harm>, state, when: &str| {
        let worse = &harms(site, protected, &before[1], state) - tolerated;
        assert!(worse.is_empty(), "{name}: {worse:?} {when}: {result:?}");
    };

    match (&result, plain_result.is_err()) {
        (Ok(output), true) => panic!("{name}: it is not refused:\n{output}"),
        (Ok(_), false) | (Err(_), true) => {}
        (Err(refusal), false) => {
            let (state, mut meanwhile) = (protected.state(site), tolerated.clone());
            // A guest that waits on `kvm-b` may have its newest data on `kvm-a`. They are judged after the way back.
            if state == State::Off && protected.host(site) != A {
                meanwhile.insert(Harm::DataLost);
            }
            assert_no_worse(&meanwhile, state, "by the refusal");
            match row.way {
                Some(Way::Manual(line)) => drop(protected.must(site, A, line)),
                Some(Way::Printed(start)) => site.cluster.follow(A, refusal, start),
                None => panic!("{name}: it is refused without a way:\n{refusal}"),
            }
            tolerated.extend(row.price);
        }
    }
    let wanted = if row.recovers {
        State::Running
    } else {
        plain_state
    };
    settle(site, protected, |state| state == wanted);
    assert_no_worse(&tolerated, wanted, "in the end");

    for (twin, state) in twins.iter().zip([plain_state, wanted]) {
        if !row.effect.is_empty() {
            twin.must(site, twin.host(site), row.effect);
        }
        if state != State::Running {
            twin.must(site, twin.host(site), "revive");
            settle(site, twin, |state| state == State::Running);
        }
    }
    if row.spends_guests || row.begins_unprotected || protected.host(site) != A {
        retire(site, twins);
        return None;
    }
    Some(twins)
}
