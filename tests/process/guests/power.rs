//! `start`, `stop`, `restart` and `cluster stop`, with guests that ignore a request to shut down.

use std::thread;

use twinblk_api::TaskKind;

use super::{BOOT, DOMAIN, LIMIT, serve_guest};
use crate::admin::adjust::write_resource;
use crate::admin::tasks::{begin, task};
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{poll, wait_until};
use crate::support::records::reboot;

const ON_DEMOTE: &str = "on-demote = \"shutdown:1s,destroy\"\n";
const SHOP: &str = "shop";

#[track_caller]
fn wait_shown(hosts: &Cluster, node: usize, word: &str) {
    let mut status = String::new();
    let shown = poll(3 * LIMIT, || {
        status = hosts.adm(node, &["status"]).stdout;
        status.split_whitespace().any(|it| it == word).then_some(())
    });
    assert!(shown.is_some(), "no {word} in:\n{status}");
}

/// Waits until `node` serves, and shows the guest as stopped: one that it meant to start would have another state.
#[track_caller]
fn assert_stays_off(hosts: &Cluster, node: usize) {
    hosts.wait_primary(node);
    wait_shown(hosts, node, &format!("guest:web@{}(stopped)", NAMES[node]));
    assert_eq!([hosts.process(A), hosts.process(B)], [None; 2]);
}

#[test]
fn a_stopped_guest_stays_off_through_a_move_a_failover_and_a_restart() {
    let Some(mut hosts) = Setup::default().timing("default").running(ON_DEMOTE) else {
        return;
    };
    wait_shown(&hosts, B, "guest:web@kvm-a");
    let first = hosts.process(A);
    hosts.adm(B, &["stop", RES, "nobody", "--force"]).exits(7);
    hosts.adm(B, &["stop", RES, "--force", "-n"]).exits(14);
    assert_contains!(
        hosts.adm(B, &["stop", DOMAIN]).exits(4),
        "still runs on kvm-a",
        "--force"
    );
    assert_eq!(hosts.process(A), first);
    assert_eq!(
        hosts.ask_status(A).unwrap()["workloads"][0]["stopped"],
        false
    );

    let resize = begin(&hosts, A, "beef", TaskKind::Resize).unwrap();
    let restart = || hosts.adm(B, &["restart", RES, "--force"]);
    assert_contains!(restart().exits(4), "web is not restarted", "task beef");
    drop(resize);
    wait_until("the task has ended", LIMIT, || {
        task(&hosts, A, "beef")["state"] != "running"
    });
    restart().ok();
    hosts.wait_boots(A, 2);
    hosts.adm(B, &["stop", "all", "--force"]).ok();
    wait_shown(&hosts, B, "guest:web@kvm-a(stopped)");
    hosts.adm(B, &["restart", "all"]).ok();
    assert_stays_off(&hosts, A);
    hosts.adm(A, &["move", RES, NAMES[B]]).ok();
    hosts.wait_both_up_to_date(B);
    assert_stays_off(&hosts, B);
    hosts.kill_all(&[A, B]);
    hosts.start(A).unwrap();
    assert_stays_off(&hosts, A);

    // The host that was away does not bring the stop back.
    hosts.adm(A, &["start", DOMAIN]).ok();
    hosts.wait_boots(A, 3);
    hosts.start(B).unwrap();
    let wait_not_stopped = || {
        wait_until("kvm-b would start it", LIMIT, || {
            let status = hosts.ask_status(B);
            status.is_some_and(|it| it["workloads"][0]["stopped"] == false)
        });
    };
    wait_not_stopped();

    hosts.adm(A, &["stop", RES, "--force"]).ok();
    wait_shown(&hosts, B, "guest:web@kvm-a(stopped)");
    hosts.libvirt(A).virsh(&["start", DOMAIN]).ok();
    wait_not_stopped();

    // A guest that is switched off without twinblk counts as stopped, too.
    hosts.wait_both_up_to_date(A);
    hosts.libvirt(A).virsh(&["destroy", DOMAIN]).ok();
    wait_shown(&hosts, B, "guest:web@kvm-a(stopped)");
    hosts.lose(A);
    assert_stays_off(&hosts, B);
}

#[test]
fn a_stopped_cluster_returns_by_itself_also_with_only_the_host_that_went_first() {
    let setup = Setup::default().timing("default");
    let Some(mut hosts) = setup.running("on-demote = \"destroy\"\n") else {
        return;
    };
    write_resource(&hosts, SHOP);
    serve_guest(
        &hosts,
        B,
        SHOP,
        &format!("{ON_DEMOTE}after = [\"web\"]\n"),
        Some(BOOT),
    );
    let wait_running = |hosts: &Cluster| {
        wait_shown(hosts, B, "guest:web@kvm-a");
        wait_shown(hosts, A, "guest:shop@kvm-b");
        hosts.adm_on_both(&["wait-sync", "all"]);
    };
    wait_running(&hosts);

    for (verb, order) in [("stop", ["shop", "web"]), ("restart", ["web", "shop"])] {
        for names in [&["all"][..], &["shop", "web"], &["web", "shop"]] {
            let words = [&[verb, "-n"], names].concat();
            let plan = hosts.adm(A, &words).stdout;
            let [first, second] = order.map(|it| plan.find(it).unwrap());
            assert!(first < second, "{words:?}: {plan}");
        }
    }

    // The power returns, and the hosts stay on.
    let stop = ["cluster", "stop", "--within", "5m", "--resume-after", "1s"];
    let (web, old) = (hosts.process(A), hosts.processes(B, SHOP));
    thread::scope(|scope| {
        scope.spawn(|| hosts.adm(A, &stop));
        wait_until("web has ended", 3 * LIMIT, || hosts.process(A) != web);
        assert_ne!(hosts.processes(B, SHOP), old, "shop goes first");
    });
    hosts.wait_boots(A, 2);
    wait_running(&hosts);

    // The arbitrator has no UPS, and both hosts notice the power cut.
    hosts.kill(ARBITRATOR);
    let cluster = &hosts;
    thread::scope(|scope| {
        for node in [A, B] {
            scope.spawn(move || {
                assert_contains!(
                    cluster.adm(node, &stop[..4]).exits(0),
                    "the cluster is stopped",
                    "in time: shop"
                )
            });
        }
    });
    assert_eq!(
        [hosts.processes(A, ""), hosts.processes(B, "")].concat(),
        [0; 0]
    );
    assert_contains!(cluster.adm(A, &["status", "--check"]).ok(), "W0328");
    assert_contains!(
        cluster.adm(B, &["start", RES]).exits(4),
        "twinadm cluster start"
    );
    for node in [B, A] {
        hosts.adm(node, &["node", "evacuate"]).ok();
        hosts.terminate(node, LIMIT);
        assert!(reboot(&hosts, node), "its replica is closed");
    }
    hosts.compare_disks();

    hosts.start_all(&[ARBITRATOR, B]);
    wait_shown(&hosts, B, "guest:shop@kvm-b");
    hosts.wait_boots(B, 3);
    assert_eq!(
        hosts.ask_status(B).unwrap()["cluster"]["maintenance"],
        false
    );
}

/// Story: QEMU waits for a file of the guest, as on a file server that does not answer.
#[test]
fn a_forced_stop_ends_a_start_that_hangs() {
    let Some(hosts) = Setup::default().timing("relaxed").running(ON_DEMOTE) else {
        return;
    };
    hosts.adm(A, &["stop", RES, "--force"]).ok();
    let pipe = hosts.dir.join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let disk = hosts.adm(A, &["guest", "xml", RES]).ok();
    let card = format!(
        "<interface type='user'><rom file='{}'/></interface>",
        pipe.display()
    );
    hosts.libvirt(A).define(DOMAIN, &(disk.clone() + &card));
    thread::scope(|scope| {
        let start = scope.spawn(|| hosts.adm(A, &["start", RES]));
        wait_until("QEMU exists", LIMIT, || hosts.process(A).is_some());
        assert_contains!(
            hosts.adm(B, &["stop", RES, "--force"]).exits(0),
            "was killed"
        );
        assert_contains!(start.join().unwrap().stderr, "stopped it by force");
    });
    assert_stays_off(&hosts, A);
    hosts.libvirt(A).define(DOMAIN, &disk);
    hosts.adm(A, &["start", RES]).ok();
    hosts.wait_boots(A, 2);
}
