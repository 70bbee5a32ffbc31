//! Programs that write beside a guest, or beside twinblk.

use std::fs::{self, FileTimes};
use std::io::Read;
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use test_common::files::open_for_writing;

use super::devices::Loops;
use super::volume_del::IdleGuest;
use crate::support::cluster::{A, B, Cluster, RES, Setup, TIMEOUT};
use crate::support::programs::{am_root, have, hold_for, program, wait_until};

/// Not at a place that is sampled.
const AT: u64 = (5 << 20) + 20_480;

fn is_locked(image: &Path) -> bool {
    let image = image.to_str().unwrap();
    let ran = program("qemu-io", &["-f", "raw", "-c", "length", image]);
    ran.code != Some(0) && ran.stderr.contains("lock")
}

fn byte_on(cluster: &Cluster, node: usize) -> u8 {
    let (disk, mut byte) = (fs::File::open(cluster.disk(node)).unwrap(), [0]);
    disk.read_exact_at(&mut byte, AT).unwrap();
    byte[0]
}

#[test]
fn qemus_tools_are_locked_out_of_replicas_also_during_a_reexec() {
    require!(am_root() && have(&["qemu-io", "qemu-img", "losetup"]));
    let mut loops = Loops::default();
    let mut cluster = Setup::default().timing("default").prepare();
    let backing = cluster.disk(A).with_extension("backing");
    fs::rename(cluster.disk(A), &backing).unwrap();
    symlink(loops.attach(&backing, "512"), cluster.disk(A)).unwrap();
    cluster.bring_up().unwrap();
    for path in [A, B]
        .map(|node| [cluster.disk(node), cluster.meta(node)])
        .concat()
    {
        assert!(is_locked(&path), "{}", path.display());
        program("qemu-img", &["info", "-U", path.to_str().unwrap()]).ok();
    }
    let disk = cluster.disk(B);
    thread::scope(|scope| {
        let reexec = scope.spawn(|| cluster.adm(B, &["reexec"]).ok());
        while !reexec.is_finished() {
            assert!(is_locked(&disk));
        }
    });
    cluster.wait_both_up_to_date(A);
    cluster.adm(B, &["down", RES]).ok();
    wait_until("it is unlocked", TIMEOUT, || !is_locked(&disk));

    // Under this name, only its lock gives it away. It ends when its input is closed.
    let tool = cluster.dir.join("tool");
    let qemu_io = program("sh", &["-c", "command -v qemu-io"]).ok();
    symlink(qemu_io.trim(), &tool).unwrap();
    let mut tool = Command::new(tool);
    let tool = tool.args(["-f", "raw"]).arg(&disk).stdin(Stdio::piped());
    let mut tool = tool.stdout(Stdio::piped()).spawn().unwrap();
    let prompt = tool.stdout.as_mut().unwrap();
    prompt.read_exact(&mut [0]).unwrap();
    let refused = cluster.adm(B, &["up", RES]);
    tool.wait().unwrap();
    assert_contains!(refused.stderr, "QEMU or one of its tools");
}

/// Takes the resource down on both nodes, changes the file of `kvm-a`, which was Primary, and brings that one up.
fn change_while_down(cluster: &Cluster, change: impl FnOnce(&fs::File)) {
    for node in [A, B] {
        cluster.adm(node, &["down", RES]).ok();
    }
    change(&open_for_writing(cluster.disk(A)));
    cluster.adm(A, &["up", RES]).ok();
}

#[test]
fn a_file_that_was_written_while_down_never_overwrites_its_peer_and_is_mended() {
    let mut cluster = Setup::default().serving();
    cluster.attach(A).write(0, &[7; 4096]).unwrap();
    cluster.terminate(B, TIMEOUT);
    cluster.rejoin(B);
    assert!(!cluster.log_text(B).contains("while it was down"));

    cluster.terminate(B, TIMEOUT);
    let disk = open_for_writing(cluster.disk(B));
    disk.write_all_at(&[9], AT).unwrap();
    cluster.rejoin(B);
    assert_contains!(cluster.log_text(B), "somebody wrote");
    assert_eq!(byte_on(&cluster, B), 0);

    let doubts = |cluster: &Cluster| cluster.log_text(B).matches("while it was down").count();
    for is_written in [false, true] {
        let before = doubts(&cluster);
        cluster.attach(A).write(0, &[8; 4096]).unwrap();
        cluster.kill(B);
        hold_for(Duration::from_millis(500), || {});
        if is_written {
            disk.write_all_at(&[9], AT).unwrap();
        }
        cluster.rejoin(B);
        assert_eq!(doubts(&cluster) > before, is_written);
        assert_eq!(byte_on(&cluster, B), 0);
    }

    for hides_it in [false, true] {
        cluster.adm(A, &["secondary", RES]).ok();
        change_while_down(&cluster, |disk| {
            let modified = disk.metadata().unwrap().modified().unwrap();
            disk.write_all_at(&[9], AT).unwrap();
            if hides_it {
                disk.set_times(FileTimes::new().set_modified(modified))
                    .unwrap();
            }
        });
        cluster.adm(B, &["up", RES]).ok();
        if hides_it {
            cluster.wait_connected(A);
        }
        assert_ne!(cluster.adm(A, &["primary", RES]).code, Some(0));
        cluster.adm(B, &["primary", RES]).ok();
        if !hides_it {
            // The guest may have run on that disk, so its writes stay until they are given up.
            wait_until("it asks", TIMEOUT, || {
                (cluster.adm(A, &["status"]).stdout).contains("split-brain")
            });
            assert_eq!(byte_on(&cluster, A), 9);
            let give_up = ["invalidate", RES, "--from", "kvm-b", "--yes-discard=1TiB"];
            cluster.adm(A, &give_up).ok();
            cluster.adm(B, &["connect", RES]).ok();
        }
        wait_until("it is mended", TIMEOUT, || byte_on(&cluster, A) == 0);
        cluster.wait_both_up_to_date(B);
        assert_eq!(byte_on(&cluster, B), 0);
        cluster.adm(B, &["move", RES, "kvm-a"]).ok();
        cluster.wait_both_up_to_date(A);
    }
}

#[test]
fn a_touch_costs_neither_the_only_copy_nor_two_replicas_their_service() {
    require!(have(&["touch"]));
    let mut cluster = Setup::default().serving();
    let touch = |cluster: &Cluster, node| {
        program("touch", &[cluster.disk(node).to_str().unwrap()]).ok();
    };
    cluster.terminate(B, TIMEOUT);
    cluster.attach(A).write(AT, &[7; 4096]).unwrap();
    cluster.terminate(A, TIMEOUT);
    touch(&cluster, A);
    cluster.start(A).unwrap();
    cluster.wait_primary(A);
    assert_eq!(cluster.attach(A).read(AT, 1).unwrap(), [7]);
    cluster.rejoin(B);

    cluster.adm(A, &["secondary", RES]).ok();
    change_while_down(&cluster, |_| {
        [A, B].into_iter().for_each(|node| touch(&cluster, node))
    });
    cluster.adm(B, &["up", RES]).ok();
    cluster.wait_connected(B);
    // The doubted Secondary must not overwrite the copy that served last.
    assert_ne!(cluster.adm(B, &["primary", RES]).code, Some(0));
    cluster.adm(A, &["primary", RES]).ok();
    cluster.wait_both_up_to_date(A);
    assert_eq!([A, B].map(|node| byte_on(&cluster, node)), [7; 2]);
}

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
fn a_guest_on_the_backing_disk_of_an_attached_replica_is_reported_and_takes_it_out_of_use() {
    let cluster = Setup::default().timing("default").serving();
    let qemu = cluster.dir.join("qemu-system-x86");
    symlink("/bin/sh", &qemu).unwrap();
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
    wait_until("it cannot take over", Duration::from_secs(60), || {
        cluster
            .adm(B, &["dstate", RES])
            .stdout
            .starts_with("Diskless")
    });
    guest.wait().unwrap();
    cluster.adm(B, &["reexec"]).ok();
    let advice = cluster.wait_problem(B, "W0218", "could write").next;
    cluster.follow(B, &advice[0], "twinadm attach");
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
