//! `volume del`: a database gets its log back onto its first disk, and the second disk is needed elsewhere.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use test_common::files::sparse_file;
use testkit::nbd::Nbd;
use twinblk_api::{TaskKind, TaskRecord};

use crate::admin::tasks::interrupt;
use crate::storage::verify::while_guests_write;
use crate::storage::volume_add::{LOG_LEN, bytes, forget_log, log_disk, name_log};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{have, wait_for};

const LIMIT: Duration = Duration::from_secs(10);

fn make_disks(cluster: &Cluster) {
    for node in [A, B] {
        sparse_file(log_disk(cluster, node), LOG_LEN);
    }
}

/// A resource in use with two volumes, both with data; and the name of the second one.
fn with_log() -> (Cluster, String) {
    let log = format!("{RES}/1");
    let cluster = Setup::default().serving();
    make_disks(&cluster);
    name_log(&cluster, "64MiB");
    cluster.adm(A, &["volume", "add", &log]).ok();
    for (export, byte) in [(RES, 1), (&log, 7)] {
        let mut nbd = Nbd::attach(&cluster.nbd_socket(A), export, LIMIT).unwrap();
        nbd.write(4096, &[byte; 4096]).unwrap();
        nbd.flush().unwrap();
    }
    (cluster, log)
}

/// Runs `volume del`, which must succeed, and returns its message.
fn del(cluster: &Cluster, node: usize, volume: &str) -> String {
    let ran = cluster.adm(node, &["volume", "del", volume, "--yes"]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    ran.stderr
}

fn refused(cluster: &Cluster, node: usize, volume: &str, code: i32) -> String {
    let words = ["volume", "del", volume, "--yes"];
    cluster.adm(node, &words).exits(code)
}

fn log_is_kept(cluster: &Cluster) {
    for node in [A, B] {
        let log = bytes(log_disk(cluster, node), LOG_LEN);
        assert_eq!(log[4096..8192], [7; 4096], "on {}", NAMES[node]);
    }
}

#[test]
fn a_host_that_missed_the_removal_of_the_whole_resource_is_told_to_remove_its_copy() {
    let (mut cluster, log) = with_log();
    cluster.demote(A);
    del(&cluster, A, &log);
    forget_log(&cluster);
    del(&cluster, A, &log);
    let text = fs::read_to_string(cluster.resource_file()).unwrap();
    cluster.kill(B);
    cluster.adm(A, &["remove", RES, "--yes"]).ok();
    fs::write(cluster.resource_file(), text).unwrap();
    cluster.start(B).unwrap();
    cluster.wait_field(B, "/problem", "W0185");
    // Now it knows of the removal before it attaches.
    cluster.kill(B);
    cluster.start(B).unwrap();
    cluster.wait_status(B, "the attach has failed", |it| {
        it["volumes"][0]["disk_error"].is_string()
    });
    let attach = cluster.adm(B, &["attach", RES]);
    assert_contains!(attach.stderr, "twinadm remove vm-web --left-over");
    let force = cluster.adm(B, &["primary", RES, "--force"]);
    assert_contains!(force.stderr, "data of a removed resource");
    // Whatever else keeps it from attaching.
    cluster.kill(B);
    fs::remove_file(cluster.disk(B)).unwrap();
    cluster.start(B).unwrap();
    cluster.wait_field(B, "/problem", "W0185");
    cluster.follow_problem(B, "W0185", "twinadm remove vm-web --left-over");
    cluster.adm(B, &["status", RES]).exits(7);
}

#[test]
fn a_new_resource_with_wrong_metadata_is_not_taken_for_the_removed_one() {
    let mut cluster = Setup::default()
        .timing("default")
        .disk_len(8 << 20)
        .serving();
    let text = fs::read_to_string(cluster.resource_file()).unwrap();
    cluster.demote(A);
    cluster.adm(A, &["remove", RES, "--yes"]).ok();
    fs::write(cluster.resource_file(), text).unwrap();
    cluster.adm_on_both(&["adjust"]);
    let early = cluster.adm(B, &["up", RES]).stderr + &cluster.adm(B, &["status", RES]).stdout;
    assert!(
        early.contains("create-md") && !early.contains("--left-over"),
        "{early}"
    );
    cluster.adm_on_both(&["create-md", RES, "--force"]);
    cluster.adm_on_both(&["up", RES]);
    cluster.kill(B);
    fs::copy(cluster.meta(A), cluster.meta(B)).unwrap();
    cluster.start(B).unwrap();
    cluster.wait_status(B, "the attach has failed", |it| {
        it["volumes"][0]["disk_error"].is_string()
    });
    let said = cluster.adm(B, &["status", RES]).stdout + &cluster.adm(B, &["attach", RES]).stderr;
    assert!(
        said.contains("E0407") && !said.contains("--left-over"),
        "{said}"
    );
}

#[test]
fn the_removal_of_the_last_volume_ends_an_interrupted_one() {
    let (cluster, log) = with_log();
    let mut earlier = TaskRecord::new(TaskKind::VolumeDel, RES);
    earlier.subject = "1".to_owned();
    interrupt(&cluster, A, "beef", &earlier);
    cluster.demote(A);
    del(&cluster, A, &log);
    cluster.wait_no_problem(A, "W0324");
}

#[test]
fn a_volume_leaves_and_nothing_misses_it() {
    let (mut cluster, log) = with_log();
    cluster.demote(A);
    let said = cluster.adm(B, &["volume", "del", &log]).exits(4);
    assert_contains!(said, "E0422");
    let plan = cluster.adm(B, &["volume", "del", &log, "--dry-run"]);
    assert_eq!(plan.code, Some(14), "{plan:?}");

    // Either node can carry it out. The files still define the volume.
    let said = del(&cluster, B, &log);
    assert_contains!(said, "was removed", "kvm-b");
    assert!(del(&cluster, A, &log).contains("was removed"));
    log_is_kept(&cluster);
    forget_log(&cluster);
    assert!(del(&cluster, A, &log).contains("both nodes have released"));
    for node in [A, B] {
        let said = refused(&cluster, node, &log, 7);
        assert_contains!(said, "E0703");
        assert_eq!(cluster.adm(node, &["adjust", "--dry-run"]).ok(), "");
    }
    log_is_kept(&cluster);
    for node in [A, B] {
        fs::remove_file(log_disk(&cluster, node)).unwrap();
    }

    cluster.adm(A, &["primary", RES]).ok();
    cluster.wait_both_up_to_date(A);
    assert!(Nbd::attach(&cluster.nbd_socket(A), &log, LIMIT).is_err());
    // The metadata still names the volume, which keeps no node away.
    cluster.kill(B);
    cluster.rejoin(B);
    cluster.fail_over_to(B);
    cluster.adm(A, &["dump-md", RES]).ok();
    cluster.rejoin(A);
    let mut nbd = Nbd::attach(&cluster.nbd_socket(B), RES, LIMIT).unwrap();
    assert_eq!(nbd.read(4096, 4096).unwrap(), [1; 4096]);

    // A new volume in the same place has none of its data.
    make_disks(&cluster);
    name_log(&cluster, "64MiB");
    cluster.adm(A, &["volume", "add", &log]).ok();
    let mut second = Nbd::attach(&cluster.nbd_socket(B), &log, LIMIT).unwrap();
    assert_eq!(second.read(4096, 4096).unwrap(), [0; 4096]);
}

#[test]
fn a_volume_leaves_while_a_guest_writes_to_the_other() {
    let (mut cluster, log) = with_log();
    let client = Nbd::attach(&cluster.nbd_socket(A), &log, LIMIT).unwrap();
    let said = refused(&cluster, B, &log, 4);
    assert_contains!(said, "E0486", "clients");
    client.leave().unwrap();
    cluster.wait_field(A, "/volumes/1/nbd_clients", 0);
    while_guests_write(&cluster, || {
        assert!(del(&cluster, B, &log).contains("was removed"));
        assert!(Nbd::attach(&cluster.nbd_socket(A), &log, LIMIT).is_err());
        forget_log(&cluster);
        assert!(del(&cluster, B, &log).contains("both nodes have released"));
        log_is_kept(&cluster);
        // Another one takes its place.
        make_disks(&cluster);
        name_log(&cluster, "64MiB");
        cluster.adm(A, &["volume", "add", &log]).ok();
    });
    cluster.fail_over_to(B);
    let mut second = Nbd::attach(&cluster.nbd_socket(B), &log, LIMIT).unwrap();
    assert_eq!(second.read(4096, 4096).unwrap(), [0; 4096]);
    cluster.rejoin(A);
    cluster.kill_and_compare_disks();
}

/// Story: the log's volume was removed but is still in the files when a third volume is added with `--force`.
#[test]
fn what_cannot_leave_stays_and_so_does_what_it_held() {
    let (mut cluster, log) = with_log();
    cluster.demote(A);
    let said = refused(&cluster, A, &format!("{RES}/0"), 4);
    assert_contains!(said, "E0455");
    let view = |cluster: &Cluster| cluster.status(A).unwrap()["view"].clone();
    let before = view(&cluster);
    cluster.kill(B);
    let said = refused(&cluster, A, &log, 6);
    assert_contains!(said, "E0602");
    assert_eq!(view(&cluster), before);
    cluster.start(B).unwrap();
    cluster.wait_connected(B);
    del(&cluster, A, &log);

    cluster.adm(A, &["primary", RES]).ok();
    cluster.wait_both_up_to_date(A);
    let disks = [A, B].map(|node| cluster.dir.join(format!("{}.third.img", NAMES[node])));
    for disk in &disks {
        sparse_file(disk, LOG_LEN);
    }
    let name_third = || {
        let path = cluster.resource_file();
        let mut file = OpenOptions::new().append(true).open(path).unwrap();
        write!(
            file,
            "[[resource.{RES}.volume]]\nid = 2\nsize = \"8MiB\"\n\
             disk = {{ kvm-a = \"{}\", kvm-b = \"{}\" }}\n",
            disks[A].display(),
            disks[B].display()
        )
        .unwrap();
    };
    name_third();
    let third = format!("{RES}/2");
    let said = cluster
        .adm(A, &["volume", "add", &third, "--force"])
        .exits(4);
    let disk = log_disk(&cluster, A).display().to_string();
    assert_contains!(said, "E0457", &disk);
    let first = format!("add it first: twinadm volume add {log} --force");
    assert_contains!(said, &first);
    log_is_kept(&cluster);

    // The way to leave the log out, as the refusal describes it.
    let adjust = format!("on each node: twinadm adjust {RES}");
    assert_contains!(said, &adjust);
    forget_log(&cluster);
    cluster.follow(A, &said, "twinadm adjust");
    name_third();
    let added = cluster.adm(A, &["volume", "add", &third, "--force"]);
    assert_eq!(added.code, Some(0), "{added:?}");
    log_is_kept(&cluster);
}

/// Story: a larger size was written for the first volume, and a node has started with it. By that file, the log would
/// begin behind the end of the resource.
#[test]
fn a_node_without_its_replica_removes_no_volume() {
    let (mut cluster, log) = with_log();
    name_log(&cluster, "128MiB");
    cluster.restart(B);
    // With a session it would pass the order on.
    cluster.adm(A, &["disconnect", RES]).ok();
    cluster.wait_status(B, "it has a view, and no session", |it| {
        !it["view"].is_null() && it["peers"][0]["connection"] != "Connected"
    });
    let said = refused(&cluster, B, &log, 4);
    assert_contains!(said, "E0417");
    let mut guest = Nbd::attach(&cluster.nbd_socket(A), &log, LIMIT).unwrap();
    assert_eq!(guest.read(4096, 4096).unwrap(), [7; 4096]);
}

/// Story: the volume was deleted from the files first, and then both hosts lose power. If it had begun to leave, a node
/// might not attach its replica.
#[test]
fn a_volume_leaves_the_files_last() {
    let (mut cluster, log) = with_log();
    cluster.demote(A);
    forget_log(&cluster);
    for node in [A, B] {
        let said = refused(&cluster, node, &log, 4);
        assert_contains!(said, "E0458");
    }
    name_log(&cluster, "64MiB");
    for node in [A, B] {
        cluster.kill(node);
    }
    cluster.start_all(&[A, B]);
    cluster.wait_connected(B);
    cluster.adm(A, &["primary", RES]).ok();
    cluster.wait_both_up_to_date(A);
    log_is_kept(&cluster);
}

/// A process with QEMU's name that has a volume and does not use it.
pub(crate) struct IdleGuest(Child);

impl IdleGuest {
    /// Attaches to an export of `kvm-a`. `None` without `qemu-io`.
    pub(crate) fn attach(cluster: &Cluster, export: &str) -> Option<Self> {
        if !have(&["qemu-io"]) {
            return None;
        }
        let program = cluster.dir.join("qemu-system-x86");
        let found = std::env::split_paths(&std::env::var_os("PATH").unwrap())
            .map(|dir| dir.join("qemu-io"))
            .find(|it| it.exists());
        symlink(found.unwrap(), &program).unwrap();
        let socket = cluster.nbd_socket(A);
        let uri = format!("nbd+unix:///{export}?socket={}", socket.display());
        let child = Command::new(&program)
            .args(["-f", "raw", &uri])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut guest = Self(child.unwrap());
        // Its prompt. The record is there before the end of the handshake, in which it would not survive its daemon.
        let output = guest.0.stdout.as_mut().unwrap();
        std::io::Read::read_exact(output, &mut [0]).unwrap();
        let record = socket.with_file_name(format!(".{RES}.guests"));
        let line = format!(" {} ", guest.0.id());
        wait_for("it has the volume", LIMIT, || {
            let text = fs::read_to_string(&record).unwrap_or_default();
            text.contains(&line).then_some(())
        });
        Some(guest)
    }

    /// As messages name it.
    pub(crate) fn name(&self) -> String {
        format!("process {}", self.0.id())
    }
}

impl Drop for IdleGuest {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Story: the guest is idle, and the daemon has restarted, so no connection shows that the guest has the volume.
#[test]
fn a_guest_without_a_connection_keeps_its_volume() {
    let (mut cluster, log) = with_log();
    let Some(guest) = IdleGuest::attach(&cluster, &log) else {
        return;
    };
    cluster.fail_over_to(B);
    cluster.rejoin(A);
    cluster.demote(B);
    for node in [A, B] {
        let said = refused(&cluster, node, &log, 4);
        let named = format!("kvm-a: {}", guest.name());
        assert_contains!(said, "E0486", &named);
    }
    drop(guest);
    del(&cluster, B, &log);
    log_is_kept(&cluster);
}
