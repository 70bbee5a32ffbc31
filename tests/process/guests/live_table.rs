//! A guest's table is added, changed and removed while the guest runs.

use std::fs;

use nix::sys::signal::Signal;

use super::plain::running_after;
use super::{DOMAIN, LIMIT, processes_with};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::wait_until;

fn guardians(hosts: &Cluster) -> Vec<i32> {
    let directory = hosts.run_dir(B).join("guardian");
    processes_with(&["--guardian", directory.to_str().unwrap()])
}

#[test]
fn the_same_process_runs_through_every_change_of_its_table() {
    let Some(mut hosts) = running_after(|_| ()) else {
        return;
    };
    // A process from before a takeover is killed, and this one must not be taken for that.
    hosts.adm(A, &["move", RES, NAMES[B]]).ok();
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 2);
    let guest = hosts.process(B);
    let file = format!("resources.d/{RES}.toml");
    let file = hosts.config_dir(B).join(file);
    let with = fs::read_to_string(&file).unwrap();
    let (without, _) = with.split_once(&format!("[resource.{RES}.guest]")).unwrap();
    let adjust = |hosts: &Cluster, text: &str| {
        fs::write(&file, text).unwrap();
        hosts.adm(B, &["adjust"]).ok()
    };

    let told = adjust(&hosts, without);
    assert!(told.contains("live") && !told.contains('!'), "{told}");
    assert!(hosts.guest(B).unwrap().is_null());
    wait_until("its guardian ends", LIMIT, || guardians(&hosts).is_empty());

    let told = adjust(&hosts, &with);
    assert!(told.contains("live") && !told.contains('!'), "{told}");
    hosts.wait_guest(B, "running");
    wait_until("it has a guardian", LIMIT, || guardians(&hosts).len() == 1);
    let guardian = guardians(&hosts);

    let changed = with.replace("shutdown:1s,destroy", "destroy");
    let told = adjust(&hosts, &changed.replace("\"web\"", "\"other\""));
    assert_contains!(told, "! vm-web.guest.domain", "~ vm-web.guest.on-demote");
    adjust(&hosts, &changed);
    assert_eq!(hosts.adm(B, &["adjust", "-n"]).ok(), "");
    hosts.wait_boots(B, 2);
    assert_eq!((hosts.process(B), guardians(&hosts)), (guest, guardian));

    // The daemon dies between the edit and `adjust`. Alone it needs no lease, so the guest outlives that.
    hosts.kill(A);
    hosts.wait_in_sync(B, 1);
    fs::write(&file, without).unwrap();
    hosts.restart(B);
    wait_until("its guardian ends", LIMIT, || guardians(&hosts).is_empty());
    hosts.wait_boots(B, 2);

    // A released guest outlives the end of its host's lease.
    let file = format!("resources.d/{RES}.toml");
    fs::write(hosts.config_dir(A).join(file), without).unwrap();
    hosts.rejoin(A);
    hosts.signal(B, Signal::SIGSTOP);
    hosts.wait_primary(A);
    assert_eq!(hosts.process(B), guest);
}

#[test]
fn a_running_guest_gets_vhost_user_at_its_next_start_and_goes_back() {
    // The same process has to run throughout, also on a busy machine.
    let setup = Setup::default().timing("relaxed");
    let Some(hosts) = setup.running("on-demote = \"destroy\"\n") else {
        return;
    };
    let (cluster, guest) = (&hosts, hosts.process(A));
    let switch = |node, to| cluster.adm(node, &["guest", "transport", DOMAIN, to, "--timeout=2m"]);
    let xml = |node| hosts.libvirt(node).virsh(&["dumpxml", DOMAIN]).ok();
    let disk = cluster.adm(A, &["guest", "xml", RES]).ok();
    hosts.libvirt(A).define(
        DOMAIN,
        &disk.replace("</disk>", "<serial>7</serial></disk>"),
    );
    assert_contains!(switch(A, "vhost-user").exits(4), "vda has <serial>");
    hosts.libvirt(A).define(DOMAIN, &disk);
    hosts.libvirt(B).virsh(&["undefine", DOMAIN]).ok();
    cluster
        .adm(A, &["set", "vm-web.guest.replicate-state", "true"])
        .ok();

    let done = cluster.adm(
        A,
        &["guest", "transport", DOMAIN, "vhost-user", "-o", "json"],
    );
    assert_contains!(done.ok(), "\"restarted\":[]");
    assert_eq!(cluster.adm(A, &["adjust", "-n"]).ok(), "");
    hosts.wait_boots(A, 1);
    assert_eq!(hosts.process(A), guest);
    let close = || {
        cluster
            .adm(A, &["set", "vm-web.vhost-user", "false"])
            .exits(4)
    };
    assert_contains!(close(), "twinadm guest transport web nbd");
    assert_contains!(switch(B, "nbd").exits(4), "on the Primary");
    cluster.adm(A, &["move", RES, NAMES[B], "--restart"]).ok();
    hosts.wait_boots(B, 2);
    assert_contains!(xml(B), "type='vhostuser'", "memfd");

    switch(B, "nbd").ok();
    assert_contains!(close(), "a guest runs on it");
    cluster.wait_both_up_to_date(B);
    cluster.adm(B, &["move", RES, NAMES[A], "--restart"]).ok();
    hosts.wait_boots(A, 3);
    assert_contains!(xml(A), "protocol='nbd'", "error_policy='stop'");
}
