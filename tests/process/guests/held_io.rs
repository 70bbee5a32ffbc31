//! Guests whose requests get no answer, and a libvirt that gives none.

use std::time::Duration;
use std::{fs, thread};

use nix::sys::signal::Signal;
use test_common::files::write_with_mode;

use super::plain::run_plain;
use super::{BOOT, DOMAIN, LIMIT, add_guest, booted, configure, libvirts_of, write_boot_sector};
use crate::support::cgroups::Hierarchy;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{am_root, have, hold_for, wait_until};

/// A boot sector has no agent. This `virsh` answers for one whose clock is behind while the file `behind` exists.
const VIRSH: &str = r#"#!/bin/sh
behind=$(dirname "$0")/behind
PATH=${PATH#*:}
# From libvirt 11 on, the definition of a domain waits for its job, as this query does.
[ -e "$behind.newer" ] && case "$*" in *dumpxml*web*) virsh "$1" "$2" "$3" domblkerror web > /dev/null 2>&1 ;; esac
case "$4 $5" in
"domtime --now") rm "$behind" ;;
"domtime --") [ -e "$behind" ] && echo "Time: 1000" || date "+Time: %s" ;;
"dumpxml --")
    [ -e "$behind" ] || exec virsh "$@"
    virsh "$@" | sed "s|</devices>|<channel><target name='org.qemu.guest_agent.0' state='connected'/></channel>&|" ;;
*) exec virsh "$@" ;;
esac
"#;

fn running_with_agent() -> Option<Cluster> {
    if !have(&["libvirtd", "qemu-system-x86_64"]) || !am_root() {
        return None;
    }
    let mut cluster = Setup::default().timing("relaxed").prepare();
    let bin = cluster.dir.join("bin");
    fs::create_dir(&bin).unwrap();
    write_with_mode(&bin.join("virsh"), VIRSH, 0o755);
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    cluster.environment.push(("PATH", path));
    let libvirts = libvirts_of(&mut cluster);
    configure(&cluster, "on-demote = \"destroy\"\n");
    for node in [A, B] {
        write_boot_sector(&cluster.disk(node), BOOT);
        libvirts[node].define(DOMAIN, &cluster.adm(node, &["guest", "xml", RES]).ok());
    }
    cluster.bring_up().unwrap();
    Some(booted(cluster.with_libvirts(libvirts)))
}

fn with_lost_time(hosts: &mut Cluster, interruption: impl FnOnce(&mut Cluster)) {
    let behind = hosts.dir.join("bin/behind");
    fs::write(&behind, "").unwrap();
    interruption(hosts);
    wait_until("its clock is set", LIMIT, || !behind.exists());
}

fn hold(hosts: &Cluster) {
    hosts.adm(A, &["suspend-io", RES]).ok();
    wait_stopped(hosts);
}

fn wait_stopped(hosts: &Cluster) {
    let stat = format!("/proc/{}/stat", hosts.guest(A).unwrap()["pid"]);
    wait_until("its process is stopped", 2 * LIMIT, || {
        fs::read_to_string(&stat).unwrap().contains(") T ")
    });
    hosts.wait_guest(A, "paused");
    hosts.wait_problem(A, "W0343", "its I/O is held");
}

fn wait_resumed(hosts: &Cluster, boots: u32) {
    hosts.wait_boots(A, boots);
    hosts.wait_guest(A, "running");
    hosts.wait_no_problem(A, "W0343");
    let counted = hosts.counters(A).map(|(boots, _)| boots);
    assert!(
        counted.is_none_or(|counted| counted == boots),
        "it has rebooted"
    );
}

/// If QEMU runs before its write is answered, it confirms the pause to its next client for certain.
fn accept_next_client(pid: u32) {
    for _ in 0..20 {
        testkit::process::signal(pid, Signal::SIGCONT);
        testkit::clock::pause(Duration::from_millis(50));
    }
}

/// A hold that is ended by `resume-io`, and one that ends with the daemon.
fn hold_twice(hosts: &mut Cluster, boots: u32) {
    let pid = hosts.guest(A).unwrap()["pid"].take();
    hold(hosts);
    hosts.adm(A, &["resume-io", RES]).ok();
    wait_resumed(hosts, boots);
    hold(hosts);
    hosts.restart(A);
    wait_resumed(hosts, boots);
    assert_eq!(hosts.guest(A).unwrap()["pid"], pid);
    assert_contains!(
        hosts.adm(A, &["history", RES]).ok(),
        "web is paused",
        "ends its pause"
    );
}

fn assert_commands_answer(hosts: &Cluster) {
    for words in [
        &["stop", DOMAIN][..],
        &["start", DOMAIN],
        &["move", RES, NAMES[B]],
        &["snapshot", "create", RES, "first"],
    ] {
        assert_contains!(hosts.adm(A, words).exits(4), "E0625");
    }
    assert_contains!(hosts.adm(A, &["guest", "list"]).ok(), "paused");
}

#[test]
fn a_guest_without_libvirt_is_paused_while_its_io_is_held() {
    if let Some(hosts) = Setup::default().timing("relaxed").plain(Hierarchy::None) {
        hold_twice(&mut run_plain(hosts, ""), 1);
    }
}

#[test]
fn a_guest_is_paused_and_resumed_with_the_right_time_on_both_transports() {
    let Some(mut hosts) = running_with_agent() else {
        return;
    };
    with_lost_time(&mut hosts, |hosts| hold_twice(hosts, 1));
    hosts.wait_both_up_to_date(A);
    hosts.libvirt(B).virsh(&["undefine", DOMAIN]).ok();
    hosts
        .adm(A, &["set", "vm-web.guest.replicate-state", "true"])
        .ok();
    hosts
        .adm(
            A,
            &["guest", "transport", DOMAIN, "vhost-user", "--timeout=2m"],
        )
        .ok();
    hosts.adm(A, &["restart", DOMAIN]).ok();
    hosts.wait_boots(A, 2);
    assert_contains!(
        hosts.libvirt(A).virsh(&["dumpxml", DOMAIN]).ok(),
        "vhostuser"
    );
    with_lost_time(&mut hosts, |hosts| hold_twice(hosts, 2));
}

#[test]
fn a_pause_needs_no_libvirt_and_leaves_that_of_the_administrator() {
    let Some(mut hosts) = running_with_agent() else {
        return;
    };
    with_lost_time(&mut hosts, |hosts| {
        hosts.libvirt(A).signal(Signal::SIGSTOP);
        hold(hosts);
        hosts.adm(A, &["resume-io", RES]).ok();
        hosts.wait_boots(A, 1);
        hosts.libvirt(A).signal(Signal::SIGCONT);
    });

    // This pause waits for the same write, and libvirt reports the guest as running meanwhile.
    hosts.adm(A, &["suspend-io", RES]).ok();
    hosts.wait_field(A, "/volumes/0/inflight_requests", 1);
    let libvirt = hosts.libvirt(A);
    thread::scope(|scope| {
        scope.spawn(|| libvirt.virsh(&["suspend", DOMAIN]).ok());
        let stopped = scope.spawn(|| wait_stopped(&hosts)).join();
        hosts.adm(A, &["resume-io", RES]).ok();
        stopped.unwrap();
    });
    hosts.wait_no_problem(A, "W0343");
    assert_contains!(libvirt.virsh(&["domstate", DOMAIN]).ok(), "paused");
    hosts.adm(A, &["start", DOMAIN]).ok();
    wait_resumed(&hosts, 1);
}

#[test]
fn a_pause_of_the_administrator_outlives_its_libvirt() {
    let Some(mut hosts) = running_with_agent() else {
        return;
    };
    let pid = hosts.process(A).unwrap();
    hosts.adm(A, &["suspend-io", RES]).ok();
    hosts.wait_field(A, "/volumes/0/inflight_requests", 1);
    let libvirt = hosts.libvirt(A);
    thread::scope(|scope| {
        scope.spawn(|| libvirt.virsh(&["suspend", DOMAIN]));
        let stopped = scope.spawn(|| wait_stopped(&hosts)).join();
        libvirt.signal(Signal::SIGKILL);
        stopped.unwrap();
    });
    hosts.libvirts[A] = None;
    hosts.start_libvirt(A);
    accept_next_client(pid.cast_unsigned());
    hosts.adm(A, &["resume-io", RES]).ok();
    wait_until("the daemon has read the reply", LIMIT, || {
        hosts.log_text(A).contains("to a libvirt that had ended")
    });
    hosts.wait_no_problem(A, "W0343");
    hosts.adm(A, &["start", DOMAIN]).ok();
    wait_resumed(&hosts, 1);
    assert_eq!(hosts.process(A), Some(pid));
}

#[test]
fn a_paused_guest_blocks_no_other_and_outlives_its_libvirt() {
    let Some(mut hosts) = running_with_agent() else {
        return;
    };
    hosts.libvirts[A] = None;
    hosts.wait_problem(A, "W0345", "libvirt on kvm-a");
    hosts.start_libvirt(A);
    hosts.wait_no_problem(A, "W0345");

    add_guest(&hosts, "mail", "on-demote = \"destroy\"\n");
    hold(&hosts);
    let newer_libvirt = hosts.dir.join("bin/behind.newer");
    fs::write(&newer_libvirt, "").unwrap();
    assert_commands_answer(&hosts);
    hosts.adm(A, &["restart", "mail"]).ok();
    let listed = hosts.adm(A, &["guest", "list"]);
    assert_eq!(listed.stderr, "");
    assert_contains!(listed.ok(), DOMAIN, "mail");
    fs::remove_file(newer_libvirt).unwrap();
    // On a busy machine, the guest may only have got the signal.
    let pid = hosts.process(A).unwrap().cast_unsigned();
    let control = hosts.libvirt(A).virsh(&["domcontrol", DOMAIN]).ok();
    let is_asked =
        control.starts_with("occupied") && hosts.run_dir(A).join(format!("paused/{pid}")).exists();
    hosts.libvirts[A] = None;
    hosts.start_libvirt(A);
    hosts.adm(A, &["stop", "mail"]).ok();
    accept_next_client(pid);
    hosts.adm(A, &["resume-io", RES]).ok();
    wait_resumed(&hosts, 1);
    if is_asked {
        assert_contains!(hosts.log_text(A), "to a libvirt that had ended");
    }

    hold(&hosts);
    hosts.adm(A, &["stop", DOMAIN, "--force"]).ok();
    assert_eq!(hosts.process(A), None);
    hosts.wait_no_problem(A, "W0343");
}

/// Feeds an ib700, and then does what [`BOOT`] does. The timeout is 8 s: the guest waits for its disk for half a lease
/// before the watchdog is disarmed.
fn feeding_boot() -> Vec<u8> {
    let feed = [0xba, 0x43, 0x04, 0xb0, 0x0b, 0xee, 0xb2, 0x80]; // out 0x443, 11; mov dl, 0x80
    let mut code = BOOT.to_vec();
    let (jump, again) = (code.len() - 16 - 2, code.len());
    code.extend(feed);
    let back = i8::try_from(jump + 2 - 16).unwrap() - i8::try_from(code.len() + 2).unwrap();
    code.extend([0xeb, back.cast_unsigned()]);
    code[jump + 1] = u8::try_from(again - (jump + 2)).unwrap();
    code
}

#[test]
fn a_long_freeze_is_a_pause_to_the_guest_and_its_watchdog() {
    require!(have(&["libvirtd", "qemu-system-x86_64"]) && am_root());
    let mut cluster = Setup::default().timing("relaxed").prepare();
    let libvirts = libvirts_of(&mut cluster);
    configure(&cluster, "on-demote = \"destroy\"\n");
    for node in [A, B] {
        write_boot_sector(&cluster.disk(node), &feeding_boot());
        let disk = cluster.adm(node, &["guest", "xml", RES]).ok();
        libvirts[node].define(DOMAIN, &(disk + "<watchdog model='ib700' action='reset'/>"));
    }
    cluster.bring_up().unwrap();
    let mut hosts = booted(cluster.with_libvirts(libvirts));
    hosts.wait_both_up_to_date(A);
    hosts.kill(ARBITRATOR);
    hosts.kill(B);
    hosts.wait_guest(A, "frozen");
    hold_for(Duration::from_secs(6), || {
        assert_eq!(hosts.guest(A).unwrap()["state"], "frozen");
    });
    hosts.start_all(&[ARBITRATOR]);
    wait_until("its pause has ended", 2 * LIMIT, || {
        hosts.log_text(A).contains("web has its disks again")
    });
    wait_resumed(&hosts, 1);

    // The watchdog is armed again: it resets the guest if that waits for its disk.
    hosts.adm(A, &["suspend-io", RES]).ok();
    hold_for(Duration::from_secs(11), || {
        assert!(hosts.process(A).is_some());
    });
    hosts.adm(A, &["resume-io", RES]).ok();
    hosts.wait_boots(A, 2);
}

#[test]
fn a_frozen_guest_blocks_no_command_and_gets_the_time_afterwards() {
    let Some(mut hosts) = running_with_agent() else {
        return;
    };
    let freeze = |hosts: &mut Cluster| {
        hosts.wait_both_up_to_date(A);
        hosts.kill(ARBITRATOR);
        hosts.kill(B);
        hosts.wait_guest(A, "frozen");
    };
    with_lost_time(&mut hosts, |hosts| {
        freeze(hosts);
        assert_commands_answer(hosts);
        // Each libvirt leaves a connection in the queue of the frozen QEMU's monitor.
        for _ in 0..4 {
            hosts.libvirts[A] = None;
            hosts.start_libvirt(A);
        }
        hosts.start_all(&[ARBITRATOR, B]);
        wait_resumed(hosts, 1);
    });
    freeze(&mut hosts);
    hosts.adm(A, &["stop", DOMAIN, "--force"]).ok();
    assert_eq!(hosts.process(A), None);
}
