//! Disks that work again are used again without a command, unless a command has detached them.

use crate::support::cluster::{A, B, RES, Setup, TIMEOUT};
use crate::support::fault_disks::{Fault, can_run};
use crate::support::programs::{wait_for, wait_until};

#[test]
fn both_disks_refuse_a_write_and_return_without_a_loss() {
    require!(can_run());
    let mut cluster = Setup::default().fault_disks().serving();
    let view = cluster.wait_both_up_to_date(A)["view"].clone();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[7; 4096]).unwrap();
    nbd.flush().unwrap();
    for node in [A, B] {
        cluster.set_disk(node, Some(Fault::Fail));
    }
    // The write ends with an error or is completed later, depending on which disk fails first.
    std::thread::scope(|scope| {
        scope.spawn(move || nbd.write(4096, &[8; 4096]).is_ok());
        cluster.wait_field(B, "/volumes/0/disk", "Failed");
        for node in [A, B] {
            cluster.set_disk(node, None);
        }
    });
    cluster.wait_status(A, "a later view has both copies", |status| {
        status["view"] != view && status["in_sync"].as_array().map(Vec::len) == Some(2)
    });
    let status = cluster.wait_both_up_to_date(A);
    assert_eq!([&status["forced"], &status["lossy"]], [false; 2]);
    assert_eq!(cluster.kill_and_compare_disks()[..4096], [7; 4096]);
}

#[test]
fn disks_that_fail_in_turn_with_all_writes_flushed_cause_no_lossy_view() {
    require!(can_run());
    let mut cluster = Setup::default().fault_disks().serving();
    let mut nbd = cluster.attach(A);
    cluster.set_disk(B, Some(Fault::Fail));
    nbd.write(0, &[7; 4096]).unwrap();
    cluster.wait_in_sync(A, 1);
    nbd.flush().unwrap();
    cluster.set_disk(A, Some(Fault::Fail));
    std::thread::scope(|scope| {
        // A refused write alone does not fail the last replica. The record of a new extent does, or the flush.
        scope.spawn(move || [nbd.write(9 << 20, &[8; 4096]).is_ok(), nbd.flush().is_ok()]);
        cluster.wait_field(A, "/volumes/0/disk", "Failed");
        for node in [A, B] {
            cluster.set_disk(node, None);
        }
    });
    let status = cluster.wait_both_up_to_date(A);
    assert_eq!([&status["forced"], &status["lossy"]], [false; 2]);
    assert_eq!(cluster.kill_and_compare_disks()[..4096], [7; 4096]);
}

#[test]
fn a_disk_that_returns_keeps_the_block_that_the_other_one_cannot_read() {
    require!(can_run());
    let mut cluster = Setup::default().fault_disks().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(1 << 20, &[7; 4096]).unwrap();
    nbd.flush().unwrap();
    cluster.fault_disks(A)[0].break_bytes(Fault::Fail, (1 << 20)..(1 << 20) + 512);
    cluster.set_disk(B, Some(Fault::Fail));
    nbd.write(0, &[8; 4096]).unwrap();
    cluster.wait_in_sync(A, 1);
    cluster.set_disk(B, None);
    cluster.wait_both_up_to_date(A);
    cluster.set_disk(A, None);
    assert_eq!(
        cluster.kill_and_compare_disks()[1 << 20..][..4096],
        [7; 4096]
    );
}

#[test]
fn the_secondarys_disk_serves_if_only_it_returns() {
    require!(can_run());
    let cluster = Setup::default().fault_disks().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[7; 4096]).unwrap();
    nbd.flush().unwrap();
    nbd.write(4096, &[8; 4096]).unwrap();
    for node in [A, B] {
        cluster.set_disk(node, Some(Fault::Fail));
    }
    std::thread::spawn(move || nbd.write(8192, &[9; 4096]).is_ok());
    cluster.wait_field(B, "/volumes/0/disk", "Failed");
    cluster.set_disk(B, None);
    cluster.wait_field(B, "/volumes/0/disk", "UpToDate");
    let primary = wait_for("a host serves from that disk alone", TIMEOUT, || {
        [A, B].into_iter().find(|node| {
            let status = cluster.resource_status(*node, RES).unwrap_or_default();
            status["role"] == "Primary" && status["in_sync"] == serde_json::json!(["kvm-b"])
        })
    });
    assert_eq!(cluster.attach(primary).read(0, 4096).unwrap(), [7; 4096]);
}

#[test]
fn attach_gives_up_no_unflushed_write_that_an_absent_peer_has() {
    require!(can_run());
    let mut cluster = Setup::default().fault_disks().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[7; 4096]).unwrap();
    // The peer can neither prepare a Leave, nor be removed once this disk has failed.
    cluster.set_disk(B, Some(Fault::Freeze));
    cluster.set_disk(A, Some(Fault::Fail));
    std::thread::spawn(move || nbd.write(4096, &[8; 4096]).is_ok());
    cluster.wait_field(A, "/volumes/0/disk", "Failed");
    cluster.pause(B, true);
    cluster.set_disk(A, None);
    wait_until("the peer is lost", TIMEOUT, || {
        cluster
            .typed_status(A, None)
            .is_some_and(|status| status.cluster.voters_seen == 2)
    });
    assert_contains!(
        cluster.adm(A, &["attach", RES]).exits(4),
        "unflushed writes that kvm-b still has"
    );
    cluster.set_disk(B, None);
    cluster.pause(B, false);
    assert_eq!(cluster.wait_both_up_to_date(A)["lossy"], false);
    assert_eq!(cluster.kill_and_compare_disks()[..4096], [7; 4096]);
}

#[test]
fn a_detach_outlasts_a_restart_and_ends_with_attach() {
    let mut cluster = Setup::default().serving();
    cluster.adm(B, &["detach", RES]).ok();
    cluster.kill(B);
    cluster.start(B).unwrap();
    // The command waits until the resource is up.
    assert_contains!(
        cluster.adm(B, &["detach", RES]).exits(0),
        "already detached"
    );
    cluster.adm(B, &["attach", RES]).ok();
    cluster.kill(B);
    cluster.start(B).unwrap();
    cluster.wait_both_up_to_date(A);
}
