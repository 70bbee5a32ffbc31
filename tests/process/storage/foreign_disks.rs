//! Disks of others: nothing is copied over them because two names were exchanged or one was mistyped.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use test_common::files::{open_for_writing, sparse_file};

use crate::nbd::shards::bring_up;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::wait_for;

const MIB: u64 = 1 << 20;
/// Another resource than the first.
const OTHER: &str = "vm-mail";

/// A process with QEMU's name that has a disk open for writing, without a lock.
pub(crate) struct Qemu(Child);

impl Qemu {
    pub(crate) fn with(cluster: &Cluster, disk: &Path) -> Self {
        let program = cluster.dir.join("qemu-system-x86");
        symlink("/bin/sh", &program).unwrap();
        let mut child = Command::new(&program)
            .args(["-c", "exec 3<>\"$0\"; echo open; read end"])
            .arg(disk)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let out = child.stdout.take().unwrap();
        BufReader::new(out).read_line(&mut line).unwrap();
        assert_eq!(line, "open\n");
        Self(child)
    }
}

impl Drop for Qemu {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        self.0.wait().unwrap();
    }
}

fn exchange(one: &Path, other: &Path) {
    let aside = one.with_extension("aside");
    fs::rename(one, &aside).unwrap();
    fs::rename(other, one).unwrap();
    fs::rename(aside, other).unwrap();
}

fn error_of(status: &Value) -> &str {
    status["volumes"][0]["disk_error"].as_str().unwrap_or("")
}

/// Story: kvm-a boots, and what was /dev/sdb is /dev/sdc. Each resource opens the disk of the other one, and kvm-b
/// could overwrite both of them.
#[test]
fn two_names_that_a_restart_exchanged_cost_neither_resource_its_data() {
    let mut cluster = Setup::default().serving();
    bring_up(&cluster, OTHER);
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    drop(nbd);
    cluster.fail_over_to(B);
    let own = cluster.disk(A);
    let others = cluster.dir.join(format!("{}-{OTHER}.img", NAMES[A]));
    exchange(&own, &others);
    cluster.start(A).unwrap();
    cluster.wait_status(A, "it is told whose disk that is", |status| {
        error_of(status).contains("is the disk of vm-mail")
    });
    let shown = cluster.adm(A, &["up", OTHER]).exits(4);
    assert_contains!(shown, "E0466", RES);
    // Where the first resource's disk is now.
    let kept = fs::read(&others).unwrap();
    assert!(kept[5 << 20..6 << 20].iter().all(|byte| *byte == 7));

    cluster.adm(A, &["down", RES]).ok();
    exchange(&own, &others);
    for name in [RES, OTHER] {
        cluster.adm(A, &["up", name]).ok();
    }
    cluster.wait_both_up_to_date(B);
}

/// Replaces the disk by one with the partition table of some guest.
fn make_disk_of_others(path: &Path) {
    fs::remove_file(path).unwrap();
    sparse_file(path, 64 * MIB);
    write_table(path);
}

fn write_table(disk: &Path) {
    let disk = open_for_writing(disk);
    disk.write_all_at(b"\x55\xaa", 510).unwrap();
}

/// Makes metadata on both nodes, and starts the daemons of `nodes`.
fn make_and_start(cluster: &mut Cluster, nodes: &[usize]) {
    cluster.adm_on_both(&["create-md", RES]);
    nodes.iter().for_each(|node| cluster.start(*node).unwrap());
}

fn has_table(disk: &Path) -> bool {
    let mut mark = [0; 2];
    let file = File::open(disk).unwrap();
    file.read_exact_at(&mut mark, 510).unwrap();
    mark == *b"\x55\xaa"
}

/// Story: half of the guests live on each host. On both hosts: files and `create-md all`; then `up all` and
/// `primary all`, on one.
#[test]
fn the_first_primary_does_not_copy_an_empty_disk_over_the_data() {
    let mut cluster = Setup::default().prepare();
    make_disk_of_others(&cluster.disk(B));
    make_and_start(&mut cluster, &[ARBITRATOR, A, B]);
    wait_until_they_know_each_other(&cluster);
    cluster.adm(A, &["up", RES]).ok();
    let refused = cluster.adm(A, &["primary", RES]).exits(4);
    for wanted in [
        "E0467",
        "on kvm-b: twinadm primary vm-web",
        "partition table",
    ] {
        assert!(refused.contains(wanted), "{wanted}: {refused}");
    }
    cluster.follow(A, &refused, "twinadm ");
    cluster.wait_both_up_to_date(B);
    cluster.kill(A);
    assert!(has_table(&cluster.disk(A)), "the data are on both");
}

fn wait_until_they_know_each_other(cluster: &Cluster) {
    wait_for("they know each other", TIMEOUT, || {
        let asked = cluster.passed_on(A, B, &["status"]);
        (asked.code == Some(0)).then_some(())
    });
}

/// Story: kvm-a is not needed for `primary all` on kvm-b, or so it seems: it reboots, and has the only copy.
#[test]
fn data_of_a_host_that_was_away_are_not_overwritten_when_it_returns() {
    let mut cluster = Setup::default().prepare();
    let disk = cluster.disk(B);
    make_disk_of_others(&disk);
    make_and_start(&mut cluster, &[ARBITRATOR, A, B]);
    wait_until_they_know_each_other(&cluster);
    cluster.adm_on_both(&["up", RES]);
    cluster.kill(B);
    cluster.adm(A, &["primary", RES]).ok();
    cluster.start(B).unwrap();
    cluster.wait_status(A, "it copies nothing over them", |status| {
        let why = status["peers"][0]["refused"].as_str();
        why.is_some_and(|why| why.contains("no operator has said that it may be lost"))
    });
    assert!(has_table(&disk));

    // It takes the path of the disk to have them overwritten.
    cluster.adm(B, &["down", RES]).ok();
    let create = ["create-md", RES, "--force"];
    let refused = cluster.adm(B, &create).exits(4);
    let word = format!("--yes-overwrite={}", disk.display());
    assert_contains!(refused, &word);
    cluster.adm(B, &[&create[..], &[&word]].concat()).ok();
    cluster.adm(B, &["up", RES]).ok();
    cluster.adm(A, &["connect", RES]).ok();
    cluster.wait_both_up_to_date(A);
    assert!(!has_table(&disk));
}

/// Somebody has looked: what is on the disk of kvm-b is not needed. Whether the resource is up there does not matter.
#[test]
fn one_force_is_enough_to_have_old_data_of_the_other_host_overwritten() {
    for is_up in [true, false] {
        let mut cluster = Setup::default().prepare();
        let disk = cluster.disk(B);
        make_disk_of_others(&disk);
        make_and_start(&mut cluster, &[ARBITRATOR, A, B]);
        wait_until_they_know_each_other(&cluster);
        cluster.adm(A, &["up", RES]).ok();
        if is_up {
            cluster.adm(B, &["up", RES]).ok();
        }
        cluster.adm(A, &["primary", RES]).exits(4);
        cluster.adm(A, &["primary", RES, "--force"]).ok();
        cluster.adm(B, &["up", RES]).ok();
        cluster.wait_both_up_to_date(A);
        assert!(!has_table(&disk));
    }
}

/// Story: the logical volume on kvm-b was made a little smaller, and the files have no `size`.
#[test]
fn data_are_not_cut_to_the_smaller_disk_of_the_other_host() {
    let mut cluster = Setup::default().prepare();
    write_table(&cluster.disk(A));
    let end = open_for_writing(cluster.disk(A));
    end.write_all_at(b"the end", 60 * MIB).unwrap();
    drop(end);
    let small = cluster.disk(B);
    let set_len = |len| {
        let disk = File::options().write(true).open(&small);
        disk.and_then(|disk| disk.set_len(len)).unwrap();
    };
    set_len(48 * MIB);
    make_and_start(&mut cluster, &[ARBITRATOR, A, B]);
    wait_until_they_know_each_other(&cluster);
    cluster.adm_on_both(&["up", RES]);
    let longer = format!("truncate -s {} {}", 64 * MIB, small.display());
    for order in [&["primary", RES][..], &["primary", RES, "--force"]] {
        let refused = cluster.adm(A, order).exits(4);
        assert_contains!(refused, "E0467", &longer);
    }
    cluster.adm(B, &["down", RES]).ok();
    set_len(64 * MIB);
    cluster.adm(B, &["create-md", RES, "--force"]).ok();
    cluster.adm(B, &["up", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    let status = cluster.wait_both_up_to_date(A);
    assert_eq!(status["volumes"][0]["size_bytes"], 64 * MIB);
    let mut end = [0; 7];
    let copy = File::open(&small).unwrap();
    copy.read_exact_at(&mut end, 60 * MIB).unwrap();
    assert_eq!(&end, b"the end");
}

/// Story: an image was copied onto the disk after `create-md`, which had found zeroes; the other host is off so far.
#[test]
fn a_disk_that_was_filled_since_its_metadata_were_made_is_copied_all_the_same() {
    let mut cluster = Setup::default().prepare();
    make_and_start(&mut cluster, &[ARBITRATOR, A]);
    cluster.adm(A, &["up", RES]).ok();
    write_table(&cluster.disk(A));
    for force in [&["primary", RES][..], &["primary", RES, "--force"]] {
        let refused = cluster.adm(A, force).exits(4);
        assert_contains!(refused, "written to since");
    }
    // Attaching examines the disk again, so no force is needed.
    cluster.adm(A, &["down", RES]).ok();
    cluster.adm(A, &["up", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    cluster.bring_up_peer();
    cluster.kill(B);
    assert!(has_table(&cluster.disk(B)), "the data are on both");
}

/// Story: the image of kvm-b was restored from a backup, and its administrator wrongly says that it is the same.
#[test]
fn a_wrong_yes_about_a_disk_costs_a_comparison_and_no_data() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    let disk = cluster.disk(B);
    make_disk_of_others(&disk);
    cluster.start(B).unwrap();
    cluster.wait_status(B, "it is not attached", |status| {
        error_of(status).contains("partition table")
    });
    cluster.adm(B, &["down", RES]).ok();
    cluster.adm(B, &["repair-md", RES, "--yes"]).ok();
    cluster.adm(B, &["up", RES]).ok();
    cluster.wait_both_up_to_date(A);
    cluster.kill(B);
    assert!(!has_table(&disk), "both hold what kvm-a serves");
}

/// Story: the disk of kvm-b died, and somebody wrote the path of a switched-off guest's disk into the file.
#[test]
fn a_disk_with_a_partition_table_is_copied_over_only_once_it_is_named() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    let disk = cluster.disk(B);
    make_disk_of_others(&disk);
    cluster.start(B).unwrap();
    cluster.wait_status(B, "it is not attached", |status| {
        status["volumes"][0]["disk"] == "Diskless" && error_of(status).contains("partition table")
    });
    let refused = cluster.adm(B, &["attach", RES]).exits(4);
    for wanted in ["E0449", "repair-md vm-web --yes", "--yes-overwrite="] {
        assert!(refused.contains(wanted), "{wanted}: {refused}");
    }
    cluster.wait_connected(B);
    let target = format!("{}:{}", NAMES[B], disk.display());
    let refused = cluster.adm(B, &["replace-disk", RES, &target]).exits(4);
    let word = format!("--yes-overwrite={}", disk.display());
    assert_contains!(refused, "E0457", &word);
    // `create-md --force` is refused in the same way.
    cluster.adm(B, &["down", RES]).ok();
    let by_hand = ["create-md", RES, "--force"];
    let refused = cluster.adm(B, &by_hand).exits(4);
    assert_contains!(refused, &word);
    let mut begin = [0; 512];
    let file = File::open(&disk).unwrap();
    file.read_exact_at(&mut begin, 0).unwrap();
    assert_eq!(begin[510..], *b"\x55\xaa", "nothing was written to it");

    cluster.adm(B, &["replace-disk", RES, &target, &word]).ok();
    cluster.wait_both_up_to_date(A);
    file.read_exact_at(&mut begin, 0).unwrap();
    assert_eq!(begin[510..], [0; 2]);
}
