//! What the first page promises: kill the Primary, the other serves, the dead one comes back.

use std::time::Duration;

use testkit::nbd::Nbd;

use crate::nbd::clients::qemu_io;
use crate::support::cluster::{A, ARBITRATOR, B, LIMIT, RES, Setup, TIMEOUT};
use crate::support::programs::{have, wait_for};
use crate::support::records::reboot;

/// As on the first page: qemu-io writes, the Primary is killed, its peer serves the same data, the killed
/// node returns by itself, and only what changed is copied.
#[test]
fn a_killed_primary_is_replaced_and_returns_with_only_the_changes_copied() {
    require!(have(&["qemu-io"]));
    let mut cluster = Setup::default().disk_len(256 << 20).serving();
    qemu_io(&cluster.nbd_uri(A), &["write -P 0x5a 1M 3M", "flush"]);

    cluster.kill(A);
    let mut nbd = cluster.attach_once_served(B, Duration::from_secs(1));
    assert!(
        nbd.read(1 << 20, 4096)
            .unwrap()
            .iter()
            .all(|byte| *byte == 0x5a)
    );
    drop(nbd);
    qemu_io(
        &cluster.nbd_uri(B),
        &["read -P 0x5a 1M 3M", "write -P 0xa5 8M 64k", "flush"],
    );

    cluster.start(A).unwrap();
    let status = cluster.wait_both_up_to_date(B);
    let copied = status["peers"][0]["volumes"][0]["last_resync"]["copied_bytes"]
        .as_u64()
        .unwrap();
    assert!(
        copied >= 64 << 10,
        "what was written meanwhile is copied: {copied}"
    );
    assert!(copied < 32 << 20, "and not the whole volume: {copied}");
    let returned = cluster.wait_field(A, "/role", "Secondary");
    assert_eq!(returned["volumes"][0]["disk"], "UpToDate");
    cluster.kill_and_compare_disks();
}

/// A planned change of places needs no failure and loses nothing either.
#[test]
fn roles_change_places_by_hand() {
    let cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[7; 4096]).unwrap();
    drop(nbd);
    cluster.adm(A, &["secondary", RES]).ok();
    cluster.adm(B, &["primary", RES]).ok();
    cluster.wait_both_up_to_date(B);
    let mut nbd = cluster.attach(B);
    assert_eq!(nbd.read(0, 4096).unwrap(), [7; 4096]);
    assert!(
        Nbd::attach(&cluster.nbd_socket(A), RES, LIMIT).is_err(),
        "a Secondary serves nobody"
    );
}

/// An order has done what it promises when it returns, even if the state changed a moment before.
#[test]
fn orders_by_hand_are_done_when_they_return() {
    let mut cluster = Setup::default().timing("default").serving();
    // `up` also gives a resource that is already up its disk and its peer back.
    cluster.adm(B, &["detach", RES]).ok();
    let said = cluster.adm(B, &["up", RES]).exits(0);
    assert_contains!(said, "vm-web is up");
    assert_ne!(cluster.status(B).unwrap()["volumes"][0]["disk"], "Diskless");
    cluster.adm(A, &["disconnect", RES]).ok();
    cluster.adm(A, &["up", RES]).ok();
    assert_ne!(cluster.adm(A, &["cstate", RES]).ok(), "StandAlone\n");
    cluster.wait_both_up_to_date(A);
    let said = cluster.adm(A, &["up", RES]).exits(0);
    assert_contains!(said, "already up");

    // The new Primary answers requests at once.
    cluster.adm(A, &["secondary", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    let status = cluster.status(A).unwrap();
    assert!(status["suspended"].is_null(), "{status:#}");

    // `primary` is not refused because the peer was alive a moment ago.
    cluster.wait_both_up_to_date(A);
    cluster.kill(A);
    cluster.adm(B, &["primary", RES]).ok();
    let mut nbd = cluster.attach(B);
    nbd.write(0, &[4; 4096]).unwrap();
}

/// Both nodes die at once: acknowledged writes are there, whichever node starts first.
#[test]
fn both_killed_at_once_come_back_in_either_order() {
    for first in [A, B] {
        let mut cluster = Setup::default().serving();
        let mut nbd = cluster.attach(A);
        nbd.write(0, &[9; 4096]).unwrap();
        cluster.kill(A);
        cluster.kill(B);
        cluster.start(first).unwrap();
        cluster.start(1 - first).unwrap();
        let serving = cluster.wait_any_primary();
        cluster.wait_both_up_to_date(serving);
        let mut nbd = cluster.attach(serving);
        assert_eq!(nbd.read(0, 4096).unwrap(), [9; 4096]);
    }
}

/// An orderly stop of an idle Primary needs no failover: the peer serves before the daemon is gone.
#[test]
fn a_stopped_primary_without_a_client_hands_over_first() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[3; 4096]).unwrap();
    drop(nbd);
    wait_for("the client is gone", TIMEOUT, || {
        let clients = cluster.query(A)?["volumes"][0]["nbd_clients"].as_u64();
        (clients == Some(0)).then_some(())
    });
    cluster.terminate(A, TIMEOUT);
    let log = cluster.logs();
    assert_contains!(log, "handed over");
    cluster.wait_primary(B);
    let mut nbd = cluster.attach(B);
    assert_eq!(nbd.read(0, 4096).unwrap(), [3; 4096]);
    cluster.rejoin(A);
}

/// With a client attached the daemon is expected back within the client's reconnect delay.
#[test]
fn a_stopped_primary_with_a_client_serves_again_when_it_returns() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[3; 4096]).unwrap();
    cluster.terminate(A, TIMEOUT);
    drop(nbd);
    cluster.start(A).unwrap();
    let serving = cluster.wait_any_primary();
    let mut nbd = cluster.attach(serving);
    assert_eq!(nbd.read(0, 4096).unwrap(), [3; 4096]);
    cluster.wait_both_up_to_date(serving);
}

/// Story: both hosts are shut down for a night, the Primary with its guest still attached. Nothing is lost,
/// and nothing may be reported as lost: no replica waits for data of the other one, and no view is lossy.
#[test]
fn a_planned_stop_and_reboot_of_both_loses_nothing() {
    for order in [[A, B], [B, A]] {
        let mut cluster = Setup::default().serving();
        let mut nbd = cluster.attach(A);
        nbd.write(0, &[7; 4096]).unwrap();
        for node in order {
            cluster.terminate(node, TIMEOUT);
        }
        drop(nbd);
        cluster.terminate(ARBITRATOR, TIMEOUT);
        for node in [A, B] {
            assert!(reboot(&cluster, node), "left open");
        }
        // If its replica had lost writes, it would have to wait for the peer.
        cluster.start(ARBITRATOR).unwrap();
        cluster.start(A).unwrap();
        let status = cluster.wait_primary(A);
        assert_eq!(status["lossy"], false);
        let mut nbd = cluster.attach(A);
        assert_eq!(nbd.read(0, 4096).unwrap(), [7; 4096]);
        cluster.start(B).unwrap();
        let status = cluster.wait_both_up_to_date(A);
        assert_eq!(status["lossy"], false);
    }
}

/// A new resource whose peer never came is promoted alone, by its node and the arbitrator, and the
/// peer joins when it comes.
#[test]
fn a_first_primary_needs_only_the_arbitrator() {
    let mut cluster = Setup::default().prepare();
    cluster.bring_up_alone();
    let mut nbd = cluster.attach(A);
    nbd.write(4096, &[1; 8192]).unwrap();
    drop(nbd);
    cluster.bring_up_peer();
    cluster.kill_and_compare_disks();
}
