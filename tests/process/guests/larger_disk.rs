//! `resize --extend` under a running guest.

use std::fs;
use std::process::Stdio;

use test_common::files::write_with_mode;

use super::{DOMAIN, LIMIT};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::wait_until;

/// Runs the real `virsh`, but fails to resize, so that the daemon keeps trying while the guest is paused.
const VIRSH: &str = r#"#!/bin/sh
case "$*" in *block_resize*) touch "$0.resizing"; exit 1; esac
PATH=${PATH#*:} exec virsh "$@"
"#;

#[test]
fn an_idle_guest_sees_its_first_disk_grow() {
    let Some(mut hosts) = Setup::default().timing("relaxed").running("") else {
        return;
    };
    let (cluster, guest) = (&hosts, hosts.process(A));
    let [a, b] = [A, B].map(|node| format!("{}:{}", NAMES[node], cluster.run_dir(node).display()));
    cluster
        .adm(
            A,
            &[
                "volume", "add", RES, "--size", "1MiB", "--pool", &a, "--pool", &b,
            ],
        )
        .ok();
    for said in ["now, and web sees that", "already"] {
        let ran = cluster.adm(B, &["resize", "vm-web/0", "--size", "80MiB", "--extend"]);
        assert!(ran.code == Some(0) && ran.stderr.contains(said), "{ran:?}");
    }
    let info = hosts.libvirt(A).virsh(&["domblkinfo", DOMAIN, "vda"]).ok();
    assert_contains!(info, "83886080");
    assert_eq!(hosts.process(A), guest);
    let state = || hosts.libvirt(A).virsh(&["domstate", DOMAIN]).ok();
    assert_contains!(state(), "running");

    // A pause that an operator has made stays.
    hosts.libvirt(A).virsh(&["suspend", DOMAIN]).ok();
    let grow = ["resize", "vm-web/0", "--size", "81MiB", "--extend"];
    cluster.adm(A, &grow).ok();
    assert_contains!(state(), "paused");
    a_killed_daemon_resumes_the_guest(&mut hosts);
    assert_eq!(hosts.process(A), guest);
}

fn a_killed_daemon_resumes_the_guest(hosts: &mut Cluster) {
    let is_running = |hosts: &Cluster| {
        hosts
            .libvirt(A)
            .virsh(&["domstate", DOMAIN])
            .ok()
            .contains("running")
    };
    // Version 0.2.0 noted its pause in this file.
    let pause_file = hosts.run_dir(A).join(format!("{RES}.paused"));
    fs::write(&pause_file, hosts.guest(A).unwrap()["pid"].to_string()).unwrap();
    let bin = hosts.dir.join("failing");
    fs::create_dir(&bin).unwrap();
    write_with_mode(&bin.join("virsh"), VIRSH, 0o755);
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    hosts.kill(A);
    hosts.start_with(A, |it| it.env("PATH", path));
    wait_until("the old pause has ended", LIMIT, || is_running(hosts));
    assert!(!pause_file.exists());
    hosts.wait_both_up_to_date(A);

    let grow = ["resize", "vm-web/0", "--size", "82MiB", "--extend"];
    let mut command = hosts
        .adm_command(A, &grow)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_until("the guest is paused", LIMIT, || {
        bin.join("virsh.resizing").exists()
    });
    hosts.restart(A);
    assert!(!command.wait().unwrap().success());
    wait_until("the guest is resumed", LIMIT, || is_running(hosts));
    hosts.wait_both_up_to_date(A);
    // Another volume's growth does not finish this one.
    let other = ["resize", "vm-web/1", "--size", "2MiB", "--extend"];
    hosts.adm(A, &other).ok();
    hosts.wait_problem(A, "W0324", "resize");
    assert_contains!(hosts.adm(A, &grow).exits(0), "web sees that");
    hosts.wait_no_problem(A, "W0324");
}
