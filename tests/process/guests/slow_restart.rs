//! A `reexec` that takes longer than the lease and the peer's takeover delay.

use std::fs;
use std::path::{Path, PathBuf};

use test_common::files::write_with_mode;

use super::LIMIT;
use super::plain::run_plain;
use crate::support::cgroups::Hierarchy;
use crate::support::cluster::{A, B, Cluster, RES, Setup};
use crate::support::programs::wait_until;

/// Installs a daemon on `kvm-a` that runs the shell commands `first` when it is started, and then becomes `real`.
fn install_late(hosts: &mut Cluster, real: &Path, first: &str) {
    let dir = hosts.dir.join("late");
    fs::create_dir_all(&dir).unwrap();
    // Under the link's name, so that the next `reexec` finds this script again.
    let script = format!(
        "#!/bin/bash\n[ \"$1\" = --rehearse ] || {{ {first}; }}\nexec -a {:?} {real:?} \"$@\"\n",
        hosts.program(A)
    );
    write_with_mode(&dir.join("twinblkd"), script, 0o755);
    hosts.install(A, &dir).unwrap();
}

#[test]
fn a_guest_outlives_a_slow_restart_and_a_crash_of_the_waiting_peer_and_its_loss_is_an_error() {
    let Some(mut hosts) = Setup::default().plain(Hierarchy::None) else {
        return;
    };
    let real = PathBuf::from(hosts.program(A));
    hosts.install(A, real.parent().unwrap()).unwrap();
    let mut hosts = run_plain(hosts, "");
    hosts.wait_both_up_to_date(A);
    let guest = hosts.process(A).unwrap();

    let [away, go] = ["away", "go"].map(|name| hosts.dir.join(name));
    let wait = format!("for _ in $(seq 300); do [ -e {go:?} ] && break; sleep 0.1; done");
    install_late(
        &mut hosts,
        &real,
        &format!("touch {away:?}; {wait}; sleep 2"),
    );
    let mut reexec = hosts.adm_command(A, &["reexec"]).spawn().unwrap();
    wait_until("the old daemon has ended", LIMIT, || away.exists());
    hosts.restart(B);
    fs::write(&go, "").unwrap();
    assert!(reexec.wait().unwrap().success());
    assert_eq!(hosts.process(A), Some(guest));
    hosts.wait_boots(A, 1);
    let record = hosts.state_dir(B).join("peer-restarts");
    wait_until("the peer waits no more", LIMIT, || !record.exists());

    // A peer that cannot record its wait confirms nothing, so the guest must not run meanwhile.
    fs::create_dir(&record).unwrap();
    let (status, seen) = (format!("/proc/{guest}/status"), hosts.dir.join("seen"));
    install_late(
        &mut hosts,
        &real,
        &format!("sleep 2; cat {status} > {seen:?}"),
    );
    hosts.adm(A, &["reexec"]).ok();
    assert_contains!(fs::read_to_string(seen).unwrap(), "T (stopped)");
    wait_until("the guest is thawed", LIMIT, || {
        !fs::read_to_string(&status).unwrap().contains("T (stopped)")
    });
    fs::remove_dir(&record).unwrap();

    install_late(&mut hosts, &real, &format!("kill -9 {guest}"));
    let failed = hosts.adm(A, &["reexec"]).exits(1);
    assert_contains!(failed, "E0620", &format!("{RES} did not survive"));
}
