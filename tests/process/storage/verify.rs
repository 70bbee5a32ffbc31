//! `verify` with real processes: bytes of a backing file change, and it finds and repairs them.

use std::os::unix::fs::FileExt;

use serde_json::Value;
use test_common::files::open_for_writing;
use testkit::writer::{Recovery, Writer};

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT, pair};
use crate::support::programs::wait_until;
use crate::support::records::reboot;

const MIB: u64 = 1 << 20;

/// Changes bytes of B's backing file as a disk would, which leaves the file's time as it is.
fn rot(cluster: &Cluster, offsets: &[u64]) {
    let file = open_for_writing(cluster.disk(B));
    let modified = file.metadata().unwrap().modified().unwrap();
    for &at in offsets {
        file.write_all_at(b"rot", at).unwrap();
    }
    file.set_modified(modified).unwrap();
}

/// Changes bytes in four blocks of B's backing file while its daemon is down, so that no node knows of it.
pub(crate) fn spoil(cluster: &mut Cluster) {
    cluster.kill(B);
    cluster.wait_in_sync(A, 1);
    rot(cluster, &[3 * MIB - 1, 9 * MIB, 64 * MIB - 4096]);
    cluster.rejoin(B);
}

/// Guests write while `during` runs: blocks 0 to 255, over and over.
pub(crate) fn while_guests_write(cluster: &Cluster, during: impl FnOnce()) {
    let mut workload = cluster.workload(&[A]);
    workload.recovery = Recovery::Stop;
    let guest = Writer::start(workload).unwrap();
    guest.wait_for_writes(0).unwrap();
    let before = guest.progress().acknowledged;
    during();
    let history = guest.finish().unwrap();
    assert_eq!(history.disconnects, 0);
    assert!(
        history.acknowledged > before + 10,
        "guests were served meanwhile"
    );
}

#[test]
fn silent_corruption_is_found_told_and_mended_while_guests_write() {
    let mut cluster = Setup::default().serving();
    while_guests_write(&cluster, || {
        cluster.adm(A, &["verify", RES, "--wait"]).ok();
    });
    let status = cluster.status(A).unwrap();
    assert_eq!(pair(&status)["last_verify"]["checked_bytes"], 64 * MIB);
    assert_eq!(pair(&status)["last_verify"]["why"], "done");
    assert_eq!(status["problem"], Value::Null);
    spoil(&mut cluster);
    while_guests_write(&cluster, || {
        let found = cluster.adm(A, &["verify", RES, "--wait"]);
        assert_eq!(found.code, Some(1), "{found:?}");
        assert_contains!(found.stderr, "E1010");
        assert_contains!(found.stderr, "16.0 KiB of 64.0 MiB");
    });
    let status = cluster.status(A).unwrap();
    let last = &pair(&status)["last_verify"];
    assert_eq!(last["differing_bytes"], 4 * 4096);
    assert_eq!(last["ranges"][0]["offset_bytes"], 3 * MIB - 4096);
    assert_eq!(last["ranges"][0]["len_bytes"], 2 * 4096);
    assert_eq!(status["problem"], "W0140");
    assert_eq!(pair(&status)["out_of_sync_bytes"], 0, "nothing is marked");
    assert_eq!(pair(&status)["disk"], "UpToDate");
    let backups = cluster.dir.join("backups").display().to_string();
    let backup = |node| cluster.adm(node, &["backup", RES, "--to", &backups, "-n"]);
    assert_contains!(backup(B).exits(1), "E1010", "--keep kvm-a");
    backup(A).exits(14);
    // The Secondary passes the order on to the Primary.
    while_guests_write(&cluster, || {
        let mended = cluster.adm(B, &["verify", RES, "--repair", "--wait"]);
        assert_eq!(mended.code, Some(0), "{mended:?}");
        assert_contains!(mended.stderr, "16.0 KiB differed");
    });
    let status = cluster.status(A).unwrap();
    assert_eq!(pair(&status)["last_verify"]["repaired_bytes"], 4 * 4096);
    backup(B).exits(14);
    assert_eq!(status["problem"], Value::Null);
    cluster.adm(A, &["verify", RES, "--wait"]).ok();
    cluster.kill_and_compare_disks();
}

#[test]
fn replicas_are_compared_after_an_unclean_boot_and_an_overdue_verify_is_a_problem() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    cluster.wait_in_sync(A, 1);
    assert!(!reboot(&cluster, B));
    rot(&cluster, &[9 * MIB]);
    let five_weeks_ago = replicator::io::clock::unix_millis() / 1000 - 36 * 24 * 3600;
    let records = serde_json::json!({RES: {"since": five_weeks_ago, "requested": 0, "served": 0}});
    std::fs::write(cluster.state_dir(B).join("verifies"), records.to_string()).unwrap();
    cluster.rejoin(B);
    cluster.wait_problem(B, "W0173", "overdue");
    wait_until("the difference is found", 3 * TIMEOUT, || {
        cluster
            .status(A)
            .is_some_and(|status| status["problem"] == "W0140")
    });
    cluster.wait_no_problem(B, "W0173");
}

/// Story: a verify finds rot on B's disk on Sunday. By Monday the guest has moved there, and both daemons were
/// started again: the repair command that was printed on Sunday would now copy the rot.
#[test]
fn what_was_found_is_remembered_and_no_repair_keeps_the_other_copy_unasked() {
    let mut cluster = Setup::default().serving();
    spoil(&mut cluster);
    assert_eq!(cluster.adm(A, &["verify", RES, "--wait"]).code, Some(1));
    // A crash may follow as soon as the command has ended.
    let file = cluster.state_dir(A).join("differences");
    let is_stored = || std::fs::read_to_string(&file).unwrap().contains(RES);
    assert!(is_stored());
    let differs = |status: &Value| status["problem"] == "W0140";
    cluster.wait_status(A, "it is said", differs);
    // The next verify is stopped early, before it finds anything.
    let rate = |rate| cluster.adm(A, &["resync", RES, "--max-rate", rate]).ok();
    cluster.fill_holes(B);
    rate("1MiB/s");
    cluster.adm(A, &["verify", RES]).ok();
    cluster.adm(A, &["verify", RES, "--stop"]).ok();
    rate("unlimited");
    cluster.wait_status(A, "it is not hidden", differs);
    let drained = cluster.adm(A, &["node", "drain", NAMES[A]]);
    assert_contains!(drained.stderr, "the copy of kvm-b differs");
    cluster.adm(A, &["node", "resume", NAMES[A]]).ok();
    let refused = cluster.adm(B, &["move", RES, NAMES[B]]).exits(4);
    assert_contains!(refused, "--repair --keep kvm-a", "kvm-b --restart");
    let moved = cluster.adm(A, &["move", RES, NAMES[B], "--restart"]);
    assert_contains!(moved.stderr, "the two copies differ");
    cluster.wait_both_up_to_date(B);
    cluster.wait_status(B, "who serves now was told", differs);
    cluster.kill(A);
    cluster.rejoin(A);
    cluster.wait_status(A, "it is said still", differs);
    let refused = cluster.adm(A, &["verify", RES, "--repair"]);
    assert_eq!(refused.code, Some(4), "{refused:?}");
    assert_contains!(refused.stderr, "--keep kvm-b");
    let other = ["verify", RES, "--repair", "--keep", NAMES[A]];
    assert_eq!(cluster.adm(A, &other).code, Some(4));
    cluster.adm(B, &["move", RES, NAMES[A], "--restart"]).ok();
    cluster.wait_both_up_to_date(A);
    let keep = ["verify", RES, "--repair", "--keep", NAMES[A], "--wait"];
    cluster.adm(A, &keep).ok();
    assert!(!is_stored());
    for node in [A, B] {
        cluster.wait_status(node, "nothing differs", |status| {
            status["problem"].is_null()
        });
    }
    cluster.kill_and_compare_disks();
}

#[test]
fn the_only_copy_is_not_closed_after_its_file_was_deleted() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    std::fs::remove_file(cluster.disk(A)).unwrap();
    cluster.wait_problem(A, "W0248", "was deleted");
    for words in [&["down", RES][..], &["detach", RES], &["reexec"]] {
        assert_contains!(cluster.adm(A, words).exits(4), "the only up-to-date copy");
    }
    cluster.rejoin(B);
    cluster.wait_both_up_to_date(A);
    cluster.adm(A, &["down", RES]).ok();
}

#[test]
fn a_lost_record_of_differences_permits_no_repair_and_ends_with_a_verify() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    std::fs::write(cluster.state_dir(B).join("differences"), [0; 200]).unwrap();
    cluster.rejoin(B);
    cluster.wait_both_up_to_date(A);
    let says = |words: &str| cluster.adm(B, &["status", "--json"]).stdout.contains(words);
    wait_until("it is reported", TIMEOUT, || {
        says("lost its record") && says("unreadable.differences")
    });
    let refused = cluster.adm(A, &["verify", RES, "--repair"]).exits(4);
    assert_contains!(refused, "may know of differences");

    std::fs::remove_file(cluster.state_dir(B).join("unreadable.differences")).unwrap();
    cluster.adm(A, &["verify", RES, "--wait"]).ok();
    wait_until("the advice has helped", TIMEOUT, || !says("W0372"));
}

#[test]
fn one_that_runs_is_shown_stopped_and_ended_by_a_lost_peer() {
    let mut cluster = Setup::default().serving();
    // All of it takes 64 s.
    cluster.fill_holes(B);
    cluster
        .adm(A, &["resync", RES, "--max-rate", "1MiB/s"])
        .ok();
    let plan = cluster.adm(A, &["verify", RES, "--dry-run"]);
    assert_eq!(plan.code, Some(14), "{plan:?}");
    cluster.adm(A, &["verify", RES]).ok();
    for (node, state) in [(A, "VerifyS"), (B, "VerifyT")] {
        cluster.wait_status(node, "it is compared", |status| {
            pair(status)["replication"] == state
        });
    }
    let status = cluster.wait_status(A, "it goes on", |status| {
        pair(status)["verify"]["done_bytes"].as_u64() > Some(0)
    });
    let verify = &pair(&status)["verify"];
    assert_eq!(verify["total_bytes"], 64 * MIB);
    assert_eq!(verify["limit_bytes_per_second"], MIB);
    assert_eq!(status["problem"], Value::Null, "both are up to date");
    let text = cluster.adm(A, &["status", RES]).ok();
    assert_contains!(text, "64.0 MiB", "verify");
    let again = cluster.adm(A, &["verify", RES]);
    assert_eq!(again.code, Some(0), "{again:?}");
    assert_contains!(again.stderr, "already");
    let other = cluster.adm(A, &["verify", RES, "--repair"]);
    assert_eq!(other.code, Some(4), "{other:?}");
    cluster.adm(B, &["verify", RES, "--stop"]).ok();
    let status = cluster.wait_status(A, "it is stopped", |status| {
        pair(status)["replication"] == "Established"
    });
    assert_eq!(pair(&status)["last_verify"]["why"], "stopped by order");
    let again = cluster.adm(A, &["verify", RES, "--stop"]);
    assert_contains!(again.stderr, "no verify");
    // The repair that runs keeps A's copy: whoever wants to keep B's must not be told that all is well.
    cluster.adm(A, &["verify", RES, "--repair"]).ok();
    for (good, code) in [(NAMES[A], 0), (NAMES[B], 4), ("nosuch", 7)] {
        let told = cluster.adm(A, &["verify", RES, "--repair", "--keep", good]);
        assert_eq!(told.code, Some(code), "{told:?}");
    }
    cluster.adm(A, &["verify", RES, "--stop"]).ok();
    cluster.adm(A, &["verify", RES]).ok();
    cluster.kill(B);
    cluster.wait_status(A, "it ended", |status| {
        pair(status)["last_verify"]["why"] == "the connection ended"
    });
    cluster.wait_in_sync(A, 1);
    let refused = cluster.adm(A, &["verify", RES]);
    assert_eq!(refused.code, Some(6), "{refused:?}");
    cluster.rejoin(B);
    cluster
        .adm(A, &["resync", RES, "--max-rate", "unlimited"])
        .ok();
    cluster.demote(A);
    let nobody = cluster.adm(B, &["verify", RES]);
    assert_eq!(nobody.code, Some(4), "{nobody:?}");
    assert_contains!(nobody.stderr, "E0423");
    let up = ["primary", RES, "--node", NAMES[A]];
    cluster.adm(B, &up).ok();
    cluster.wait_both_up_to_date(A);
    cluster.wait_field(B, "/peers/0/role", "Primary");
    cluster.adm(B, &["verify", RES, "--wait"]).ok();
    cluster.kill_and_compare_disks();
}
