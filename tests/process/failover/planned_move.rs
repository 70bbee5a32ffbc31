//! `twinadm move`: the planned change of the Primary, with real processes and a client that writes.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use testkit::writer::Writer;

use crate::support::cluster::{A, ARBITRATOR, B, LIMIT, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{now, wait_for};

/// The lease of a dead Primary with timing `default`, for which a planned change must not wait.
const GRANT: Duration = Duration::from_secs(3);

/// The Primary moves there and back under load, by orders given on each of the three nodes. No move waits for a lease
/// or loses writes, and both replicas are in sync after each.
#[test]
fn a_primary_is_moved_under_load_without_waiting_for_a_lease() {
    for timing in ["default", "fast"] {
        let mut cluster = Setup::default().timing(timing).serving();
        let mut workload = cluster.workload(&[A, B]);
        workload.tolerates_errors = true;
        let writer = Writer::start(workload).unwrap();
        let served_by = |node: usize| {
            wait_for("a write is acknowledged", TIMEOUT, || {
                writer.progress().last.filter(|(_, by)| *by == node)
            });
        };
        served_by(A);
        let mut primary = A;
        let asked = [A, B, B, A, ARBITRATOR, ARBITRATOR];
        for asked in asked {
            let to = 1 - primary;
            let told = cluster.adm(asked, &["move", RES, NAMES[to]]);
            assert_eq!(told.code, Some(0), "{told:?}{}", cluster.logs());
            assert_contains!(told.stderr, "moved from");
            cluster.wait_both_up_to_date(to);
            served_by(to);
            primary = to;
        }
        let history = writer.finish().unwrap();
        let (count, downtimes) = (history.acknowledged, &history.downtimes);
        eprintln!("timing {timing}: {count} writes, volume down for {downtimes:?}");
        assert_eq!(downtimes.len(), asked.len(), "each change was noticed once");
        if timing == "default" {
            assert!(downtimes.iter().all(|it| *it < GRANT), "{downtimes:?}");
        }
        cluster.assert_acknowledged(RES, cluster.attach(primary));
        cluster.kill_and_compare_disks();
    }
}

#[test]
fn a_move_that_has_nothing_to_do_or_cannot_be_done_says_so_at_once() {
    let mut cluster = Setup::default().serving();
    for asked in [A, B, ARBITRATOR] {
        let told = cluster.adm(asked, &["move", RES, NAMES[A]]);
        assert_eq!(told.code, Some(0), "{told:?}");
        assert_contains!(told.stderr, "already");
    }
    let plan = cluster.adm(A, &["move", RES, NAMES[A], "--dry-run"]);
    assert_eq!(plan.code, Some(0), "{plan:?}");
    let plan = cluster.adm(B, &["move", RES, NAMES[B], "--dry-run"]);
    assert_eq!(plan.code, Some(14), "{plan:?}");
    // What is refused for its name has no plan either.
    for words in [
        &["move", RES, "nosuch"][..],
        &["confirm-fenced", "nosuch"],
        &["voter", "readmit", "nosuch"],
    ] {
        cluster.adm(A, words).exits(7);
        cluster.adm(A, &[words, &["-n"]].concat()).exits(7);
    }
    let json = cluster.adm(A, &["move", RES, NAMES[A], "-o", "json"]).ok();
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["changed"], false);
    for (words, code, id) in [
        (["move", RES, "kvm-z"], 7, "E0702"),
        (["move", "vm-none", NAMES[B]], 7, "E0701"),
        (["move", RES, NAMES[ARBITRATOR]], 4, "E0414"),
    ] {
        for asked in [A, B] {
            let said = cluster.adm(asked, &words).exits(code);
            assert_contains!(said, id);
        }
    }
    // A move to a node that the view leaves out is refused at once.
    cluster.kill(B);
    cluster.wait_in_sync(A, 1);
    let began = now();
    let said = cluster.adm(A, &["move", RES, NAMES[B]]).exits(4);
    assert_contains!(said, "E0419", "kvm-b is outdated");
    assert!(began.elapsed() < LIMIT, "at once");
    cluster.rejoin(B);
}

/// Story: a script runs the commands of docs/trying.md without a pause. After each change the view leaves the old
/// Primary out for a moment, and the next order waits for it.
#[test]
fn a_primary_goes_there_and_back_without_a_pause() {
    // A stall of a busy machine must not make a host seem away.
    let cluster = Setup::default().timing("default").serving();
    let mut took = Vec::new();
    for nr in 1..=20 {
        let began = now();
        let told = cluster.adm(A, &["move", RES, NAMES[nr % 2]]);
        assert_eq!(told.code, Some(0), "{nr}: {told:?}{}", cluster.logs());
        took.push(began.elapsed());
    }
    eprintln!("moves took {took:?}");
    // After `secondary` here, `primary` there and `secondary` there, both copies are up to date.
    for (node, verb) in [(A, "secondary"), (B, "primary"), (B, "secondary")] {
        cluster.adm(node, &[verb, RES]).ok();
    }
    for node in [A, B] {
        wait_for("both copies count", TIMEOUT, || {
            let said = cluster.adm(node, &["dstate", RES]).ok();
            (said == "UpToDate/UpToDate\n").then_some(())
        });
    }
}

/// Story: after `secondary` no node serves until an operator lifts that hold: by `up` on the same node, or by `move`
/// on any node.
#[test]
fn a_hold_by_hand_ends_with_up_and_with_move() {
    let cluster = Setup::default().serving();
    cluster.demote(A);
    let elsewhere = cluster.adm(B, &["up", RES]);
    assert_contains!(elsewhere.stderr, "--node kvm-a");
    assert_eq!(cluster.adm(B, &["up", RES, "-n"]).code, Some(0));
    assert_eq!(cluster.adm(A, &["up", RES, "-n"]).code, Some(14));
    let lifted = cluster.adm(A, &["up", RES]);
    assert_contains!(lifted.stderr, "lifted");
    cluster.wait_both_up_to_date(A);
    for (asked, to) in [(A, B), (A, A), (B, A)] {
        let primary = if cluster.adm(A, &["role", RES]).ok() == "Primary\n" {
            A
        } else {
            B
        };
        cluster.demote(primary);
        cluster.adm(asked, &["move", RES, NAMES[to]]).ok();
        assert_eq!(cluster.adm(to, &["role", RES]).ok(), "Primary\n");
    }
}

/// Story: the successor stops answering between the order and the change. The order must not leave the volume
/// unserved, or held until an operator lifts that.
#[test]
fn a_successor_that_stands_still_leaves_the_volume_served() {
    let mut cluster = Setup::default().serving();
    cluster.signal(B, Signal::SIGSTOP);
    let told = cluster.adm(A, &["move", RES, NAMES[B]]);
    assert!(
        [Some(4), Some(6), Some(9)].contains(&told.code),
        "{told:?}{}",
        cluster.logs()
    );
    let status = cluster.wait_status(A, "it serves", |status| {
        status["role"] == "Primary" && status["suspended"].is_null()
    });
    assert_eq!(status["held"], false, "{status}");
    let mut nbd = cluster.attach_once_served(A, LIMIT);
    nbd.write(0, &[1; 4096]).unwrap();
    drop(nbd);
    cluster.kill(B);
    cluster.rejoin(B);
    cluster.adm(B, &["move", RES, NAMES[B]]).ok();
    cluster.wait_both_up_to_date(B);
}
