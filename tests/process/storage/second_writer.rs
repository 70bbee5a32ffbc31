//! Programs that write beside a guest, or beside twinblk.

use std::process::{Command, Stdio};
use std::time::Duration;

use test_common::files::open_for_writing;

use super::volume_del::IdleGuest;
use crate::support::cluster::{A, B, RES, Setup};
use crate::support::programs::{have, program, wait_until};

#[test]
fn a_tool_reads_the_volume_of_a_guest_but_writes_only_after_the_guest_has_ended() {
    require!(have(&["qemu-io"]));
    let cluster = Setup::default().timing("default").serving();
    let mut earlier = cluster.attach(A);
    earlier.write(0, &[1; 4096]).unwrap();

    let guest = IdleGuest::attach(&cluster, RES).unwrap();
    earlier.write(0, &[2; 4096]).unwrap_err();
    let uri = cluster.nbd_uri(A);
    for request in [
        "write 0 4k",
        "write -z 0 4k",
        "write -z -n -u 0 4k",
        "discard 0 1M",
    ] {
        let ran = program("qemu-io", &["-f", "raw", &uri, "-c", request]);
        assert_contains!(ran.stdout, "not permitted");
    }
    assert_eq!(cluster.attach(A).read(0, 4096).unwrap(), [1; 4096]);

    drop(guest);
    cluster.attach(A).write(0, &[3; 4096]).unwrap();
}

#[test]
fn a_guest_on_the_backing_disk_of_an_attached_replica_is_reported() {
    let cluster = Setup::default().timing("default").serving();
    let qemu = cluster.dir.join("qemu-system-x86");
    std::os::unix::fs::symlink("/bin/sh", &qemu).unwrap();
    // It ends when its input is closed.
    let mut guest = Command::new(qemu)
        .stdin(Stdio::piped())
        .stdout(open_for_writing(cluster.disk(B)))
        .spawn()
        .unwrap();
    wait_until("status reports it", Duration::from_secs(120), || {
        cluster
            .adm(B, &["status", "-o", "json"])
            .stdout
            .contains("W0218")
    });
    cluster.wait_problem(B, "W0218", "open for writing");
    guest.wait().unwrap();
    cluster.adm(B, &["reexec"]).ok();
    cluster.wait_both_up_to_date(A);
    cluster.wait_problem(B, "W0218", "could write to its backing disk");
    // Dates have whole seconds, so a verify in the second of the last sighting does not count.
    wait_until("a verify ends it", Duration::from_secs(60), || {
        cluster.adm(B, &["verify", RES, "--wait"]).ok();
        !cluster
            .adm(B, &["status", "-o", "json"])
            .stdout
            .contains("W0218")
    });
}
