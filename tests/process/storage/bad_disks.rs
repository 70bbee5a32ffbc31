//! Disks that are slow or freeze, and disks that acknowledge writes and lose them.

use std::ops::Range;
use std::time::Duration;

use testkit::nbd::Nbd;

use crate::support::cluster::{A, B, LIMIT, RES, Setup};
use crate::support::fault_disks::{Fault, can_run};
use crate::support::programs::now;

const MIB: usize = 1 << 20;
const ALL: Range<usize> = 0..usize::MAX;
/// The view goes on without a peer that is silent for 3 s. With the usual 200 ms of these tests, a busy machine could
/// remove it; the resync after that would also mend what a test has spoilt.
const TIMING: &str = "relaxed";

#[test]
fn a_slow_secondary_is_waited_for_and_a_frozen_one_is_left_behind() {
    // Far below `disk-timeout` (5 s), also if a flush is under way before the write.
    const SLOW: Duration = Duration::from_millis(300);
    require!(can_run());
    let mut cluster = Setup::default().fault_disks().timing(TIMING).serving();
    let view = cluster.wait_both_up_to_date(A)["view"].take();
    let [disk, _] = cluster.fault_disks(B);
    let mut nbd = Nbd::attach(&cluster.nbd_socket(A), RES, 4 * LIMIT).unwrap();

    disk.break_bytes(Fault::Slow(SLOW), ALL);
    let begun = now();
    nbd.write(0, &[1; 4096]).unwrap();
    assert!(now() - begun >= SLOW, "the write is on both disks");
    assert_eq!(cluster.wait_both_up_to_date(A)["view"], view);

    disk.break_bytes(Fault::Freeze, ALL);
    nbd.write(4096, &[2; 4096]).unwrap();
    nbd.flush().unwrap();
    cluster.wait_in_sync(A, 1);
    disk.heal();
    cluster.wait_both_up_to_date(A);
    drop(nbd);
    let both = cluster.kill_and_compare_disks();
    assert_eq!(both[4096..8192], [2; 4096]);
}

#[test]
fn verify_finds_writes_that_were_lost_or_went_astray() {
    require!(can_run());
    let mut cluster = Setup::default().fault_disks().timing(TIMING).serving();
    let [disk, _] = cluster.fault_disks(B);
    let mut nbd = cluster.attach(A);
    for (fault, at) in [(Fault::Swallow, MIB), (Fault::Misdirect(MIB), 2 * MIB)] {
        disk.break_bytes(fault, ALL);
        nbd.write(at as u64, &[1; 4096]).unwrap();
        disk.heal();
    }
    let words = cluster.adm(A, &["verify", RES, "--wait"]).exits(1);
    // The block that was lost, the one that went astray, and the one that it hit.
    assert_contains!(words, "12.0 KiB of 16.0 MiB");
    let mend = ["verify", RES, "--repair", "--wait"];
    cluster.adm(A, &mend).ok();
    drop(nbd);
    cluster.kill_and_compare_disks();
}
