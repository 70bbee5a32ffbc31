//! Guests whose disks have no reconnect delay, across restarts of the daemon and the errors that these cause.

use serde_json::Value;
use testkit::guest::{Condition, Guest, Manner};

use super::{DOMAIN, LIMIT};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::wait_until;

/// `cli; hlt`, for ever.
const HALTS: &[u8] = &[0xfa, 0xf4, 0xeb, 0xfd];

/// The number of connections to each volume.
fn connections(status: &Value) -> Vec<u64> {
    let volumes = status["volumes"].as_array().into_iter().flatten();
    Vec::from_iter(volumes.filter_map(|volume| volume["nbd_clients"].as_u64()))
}

fn without_delay(disk: &str) -> String {
    let lines = disk.lines().filter(|line| !line.contains("<reconnect"));
    lines.collect()
}

#[test]
fn each_disk_is_reconnected_while_the_guest_is_idle_asleep_or_paused() {
    let setup = Setup::default().timing("relaxed").disk_len(2 << 20);
    let Some(mut hosts) = setup.booting("on-demote = \"destroy\"\n", HALTS, false) else {
        return;
    };
    hosts.wait_guest(A, "running");
    let cluster = &hosts;
    let [a, b] = [A, B].map(|node| format!("{}:{}", NAMES[node], cluster.run_dir(node).display()));
    for _ in 0..3 {
        let add = [
            "volume", "add", RES, "--size", "1MiB", "--pool", &a, "--pool", &b,
        ];
        cluster.adm(A, &add).ok();
    }
    cluster.adm(A, &["volume", "del", "vm-web/1", "--yes"]).ok();
    // The guest has the first volume and the last, whose place is no longer the index of its disk.
    let all = without_delay(&cluster.adm(A, &["guest", "xml", RES]).ok());
    let disks = Vec::from_iter(all.split_inclusive("</disk>"));
    hosts
        .libvirt(A)
        .define(DOMAIN, &[disks[0], disks[2]].concat());
    cluster.adm(A, &["restart", DOMAIN]).ok();
    let process = hosts.process(A);
    let state = |hosts: &Cluster| {
        hosts
            .libvirt(A)
            .virsh(&["domstate", "--reason", DOMAIN])
            .ok()
    };
    let monitor = |hosts: &Cluster, command| {
        let words = ["qemu-monitor-command", "--hmp", DOMAIN, command];
        hosts.libvirt(A).virsh(&words).ok()
    };
    wait_until("the guest is idle", LIMIT, || {
        let registers = monitor(&hosts, "info registers");
        registers.contains("EIP=00007c02") && registers.contains("HLT=1")
    });

    let restart_and_back_up = |hosts: &mut Cluster, is_killed, expected: &str| {
        wait_until(expected, LIMIT, || state(hosts).starts_with(expected));
        match is_killed {
            true => hosts.restart(A),
            false => drop(hosts.adm(A, &["reexec"]).ok()),
        }
        let cluster = &*hosts;
        cluster.wait_status(A, "the disks are connected", |status| {
            connections(status) == [1, 0, 1]
        });
        cluster.wait_both_up_to_date(A);
        // Without snapshots, QEMU reads both disks for this.
        let directory = cluster.dir.join("backups").display().to_string();
        cluster.adm(A, &["backup", RES, "--to", &directory]).ok();
        assert!(state(hosts).starts_with(expected), "{}", state(hosts));
        assert_eq!(hosts.process(A), process);
    };
    restart_and_back_up(&mut hosts, false, "running");
    // It suspends to RAM, by the control register of ACPI.
    monitor(&hosts, "o /h 0x604 0x2400");
    restart_and_back_up(&mut hosts, true, "pmsuspended");
    hosts.libvirt(A).virsh(&["dompmwakeup", DOMAIN]).ok();
    wait_until("it is awake", LIMIT, || {
        state(&hosts).starts_with("running")
    });
    hosts.libvirt(A).virsh(&["suspend", DOMAIN]).ok();
    restart_and_back_up(&mut hosts, true, "paused (user)");
    let errors = hosts.libvirt(A).virsh(&["domblkerror", DOMAIN]).ok();
    assert!(!errors.contains("vd"), "{errors}");
}

#[test]
fn a_guest_that_runs_again_before_its_last_error_is_reported_can_be_shut_down() {
    let setup = Setup::default().timing("relaxed").disk_len(2 << 20);
    let Some(hosts) = setup.booting("", &Manner::Idle.boot_sector()[..510], false) else {
        return;
    };
    let (cluster, libvirt) = (&hosts, hosts.libvirt(A));
    let guest = Guest::new(DOMAIN, &cluster.disk(A), &cluster.dir).unwrap();
    // This boot sector works only in its own machine.
    hosts.wait_guest(A, "running");
    cluster.adm(A, &["stop", DOMAIN, "--force"]).ok();
    libvirt.virsh(&["undefine", DOMAIN]).ok();
    guest
        .define(libvirt, &cluster.adm(A, &["guest", "xml", RES]).ok())
        .unwrap();
    cluster.adm(A, &["start", DOMAIN]).ok();
    guest.wait_record("boots", |it| it.boots == 1).unwrap();

    // QEMU reports one error a second, so that of a resume that fails again comes after the next resume.
    guest.enter(libvirt, Condition::IoError).unwrap();
    drop(libvirt.virsh(&["resume", DOMAIN]));
    guest.repair_disk().unwrap();
    drop(libvirt.virsh(&["resume web; event web --event io-error --timeout 2"]));
    wait_until("libvirt knows that it runs", LIMIT, || {
        guest.state(libvirt).unwrap().starts_with("running")
    });
    cluster.adm(A, &["stop", DOMAIN]).ok();
    assert_eq!(guest.record().unwrap().shutdowns, 1);
}
