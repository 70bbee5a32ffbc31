//! Live migration of a guest that is paused or slow to exit, and with a libvirt that is slow.

use std::fs;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sys::signal::Signal;

use super::large::{a_slow_exit_delays_only_the_way_back, reboot_with};
use super::{BY_URI, DIRECT, begin_move, migrate_by, wait_only_on};
use crate::guests::{DOMAIN, LIMIT};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{Ran, hold_for, now, run, wait_until};

/// Begins to move the guest from `kvm-b`, and returns when its memory has been on its way for a while.
fn begin_slow_move(hosts: &Cluster) -> JoinHandle<Ran> {
    let mut command = hosts.adm_command(B, &["move", RES, NAMES[A]]);
    let order = thread::spawn(move || run(&mut command));
    wait_until("a part is sent", 3 * LIMIT, || {
        let job = hosts
            .libvirt(B)
            .virsh(&["domjobinfo", DOMAIN, "--rawstats"])
            .stdout;
        let sent = job
            .lines()
            .find_map(|it| it.strip_prefix("memory_processed:"));
        sent.is_some_and(|it| it.trim().parse::<u64>().unwrap() > 8 << 20)
    });
    order
}

fn stays_paused_until_resumed(hosts: &Cluster, said: &str, node: usize, boots: u32) {
    assert_contains!(said, "was migrated live, and stays paused there");
    hosts.wait_guest(node, "paused");
    let before = hosts.counters(node);
    hold_for(Duration::from_millis(500), || {
        assert_eq!(hosts.counters(node), before)
    });
    hosts.adm(node, &["start", DOMAIN]).ok();
    wait_only_on(hosts, node, boots);
}

#[test]
fn a_guest_that_is_slow_to_exit_or_paused_keeps_its_memory() {
    let Some(hosts) = Setup::default().timing("default").live(DIRECT) else {
        return;
    };
    a_slow_exit_delays_only_the_way_back(&hosts);
    hosts.libvirt(A).virsh(&["suspend", DOMAIN]).ok();
    let said = begin_move(&hosts).join().unwrap().exits(0);
    stays_paused_until_resumed(&hosts, &said, B, 1);
}

#[test]
#[ignore = "takes half a minute"]
fn a_migration_that_is_cancelled_is_no_problem_and_a_pause_during_one_lasts() {
    let Some(hosts) = Setup::default().timing("default").live(DIRECT) else {
        return;
    };
    reboot_with(&hosts, A, 64, 2);
    migrate_by(&hosts, BY_URI, &format!("{DIRECT} --bandwidth 3"));
    let order = begin_slow_move(&hosts);
    hosts.libvirt(B).virsh(&["domjobabort", DOMAIN]).ok();
    assert_contains!(order.join().unwrap().exits(1), "E1016");
    let record = hosts.state_dir(B).join(format!("failed-migration.{RES}"));
    assert!(!record.exists());
    wait_only_on(&hosts, B, 2);

    let order = begin_slow_move(&hosts);
    hosts.libvirt(B).virsh(&["suspend", DOMAIN]).ok();
    stays_paused_until_resumed(&hosts, &order.join().unwrap().exits(0), A, 2);
}

#[test]
#[ignore = "waits out several timeouts"]
fn a_move_waits_for_a_libvirt_that_is_slow_to_resume_the_guest() {
    let Some(hosts) = Setup::default().timing("default").live(DIRECT) else {
        return;
    };
    let status = hosts
        .dir
        .join(format!("libvirt-{A}/run/libvirt/qemu/{DOMAIN}.xml"));
    let (order, deadline) = (begin_move(&hosts), now() + 3 * LIMIT);
    // No sleep: the guest is resumed some hundredths of a second later.
    while !fs::read_to_string(&status).unwrap().contains("'confirm3'") {
        assert!(now() < deadline && !order.is_finished());
    }
    hosts.libvirt(B).signal(Signal::SIGSTOP);
    hold_for(Duration::from_secs(45), || assert!(!order.is_finished()));
    hosts.libvirt(B).signal(Signal::SIGCONT);
    let said = order.join().unwrap().exits(0);
    assert_contains!(
        said,
        "waiting until web continues on kvm-b",
        "and runs there"
    );
    wait_only_on(&hosts, B, 1);
}
