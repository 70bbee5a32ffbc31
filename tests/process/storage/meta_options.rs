//! `integrity`, `bitmap-granularity`, `al-extents = 0` and `meta = "internal"` with real processes.

use std::fs;
use std::os::unix::fs::FileExt;

use serde_json::Value;
use test_common::files::open_for_writing;

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT, pair};
use crate::support::programs::{program, wait_until};

const MIB: u64 = 1 << 20;

/// Adds lines to the table of the resource's volume.
fn configure(cluster: &Cluster, lines: &str) {
    let text = fs::read_to_string(cluster.resource_file()).unwrap();
    fs::write(cluster.resource_file(), text + lines).unwrap();
}

/// Changes the text of the resource's file.
fn edit(cluster: &Cluster, change: impl FnOnce(String) -> String) {
    let text = fs::read_to_string(cluster.resource_file()).unwrap();
    fs::write(cluster.resource_file(), change(text)).unwrap();
}

/// A cluster that does not run yet, with a volume of 63 MiB and its metadata behind it.
fn with_internal() -> Cluster {
    let cluster = Setup::default().prepare();
    let internal = "size = \"63MiB\"\nmeta = \"internal\"\n";
    edit(&cluster, |text| {
        text[..text.find("meta =").unwrap()].to_owned() + internal
    });
    cluster
}

fn spoil(cluster: &Cluster, node: usize, at: u64, bytes: &[u8]) {
    let disk = open_for_writing(cluster.disk(node));
    disk.write_all_at(bytes, at).unwrap();
    disk.sync_all().unwrap();
}

fn dump(cluster: &Cluster, node: usize) -> Value {
    serde_json::from_str(&cluster.adm(node, &["dump-md", RES, "-o", "json"]).ok()).unwrap()
}

fn counted(cluster: &Cluster, node: usize, key: &str) -> u64 {
    let status = cluster.status(node).unwrap();
    status["volumes"][0]["statistics"][key].as_u64().unwrap()
}

fn volumes_are_equal(cluster: &Cluster, len: u64) -> bool {
    let len = usize::try_from(len).unwrap();
    let [a, b] = [A, B].map(|node| fs::read(cluster.disk(node)).unwrap());
    a[..len] == b[..len]
}

#[test]
fn checksums_are_switched_on_under_a_guest_and_keep_wrong_data_from_it() {
    let mut cluster = Setup::default().serving();
    cluster.attach(A).write(MIB, &[1; 8192]).unwrap();
    configure(
        &cluster,
        "integrity = \"crc32c\"\nbitmap-granularity = \"64KiB\"\nal-extents = 2000\n",
    );
    for node in [B, A] {
        cluster.adm(node, &["reexec"]).ok();
        cluster.wait_both_up_to_date(cluster.wait_any_primary());
        assert_eq!(
            cluster.status(node).unwrap()["volumes"][0]["integrity"],
            true
        );
        let found = dump(&cluster, node);
        assert_eq!(found["replica"]["integrity"], "crc32c");
        assert_eq!(found["bitmap"]["block_bytes"], 65_536);
        assert_eq!(found["activity_log"]["slots"], 2000);
    }
    let primary = cluster.wait_any_primary();
    let secondary = 1 - primary;
    // It makes the checksums of what was written before.
    cluster.adm(primary, &["verify", RES, "--wait"]).ok();
    spoil(&cluster, primary, MIB + 17, b"rot");
    spoil(&cluster, secondary, 9 * MIB, b"rot");
    let mut guest = cluster.attach(primary);
    assert_eq!(guest.read(MIB, 8192).unwrap(), [1; 8192]);
    wait_until("it is written again", TIMEOUT, || {
        counted(&cluster, primary, "mended_blocks") == 1
    });
    cluster.adm(primary, &["verify", RES, "--wait"]).ok();
    assert_eq!(
        [A, B].map(|node| counted(&cluster, node, "checksum_errors")),
        [1, 1]
    );
    assert!(
        cluster
            .logs()
            .contains("the disk returned other data than were written")
    );
    assert!(volumes_are_equal(&cluster, 64 * MIB));

    // With no good copy there is an error, not what a disk has.
    for node in [A, B] {
        spoil(&cluster, node, MIB, b"rot");
    }
    assert!(guest.read(MIB, 4096).is_err());
    let mut guest = cluster.attach(primary);
    guest.write(MIB, &[2; 4096]).unwrap();
    cluster.kill(primary);
    cluster.wait_primary(secondary);
    assert_eq!(
        cluster.attach(secondary).read(MIB, 4096).unwrap(),
        [2; 4096]
    );
    cluster.start(primary).unwrap();
    cluster.wait_both_up_to_date(secondary);
    cluster.kill_and_compare_disks();
}

#[test]
fn without_an_activity_log_everything_is_compared_after_a_crash() {
    let mut cluster = Setup::default().prepare();
    configure(&cluster, "al-extents = 0\n");
    assert!(
        cluster
            .adm(A, &["check"])
            .stderr
            .contains("no activity log")
    );
    cluster.bring_up().unwrap();
    cluster.attach(A).write(5 * MIB, &[1; 4096]).unwrap();
    assert_eq!(counted(&cluster, A, "activity_log_writes"), 0);
    cluster.kill(A);
    assert_eq!(dump(&cluster, A)["bitmap"]["marked_bytes"], 64 * MIB);
    // As if a write had been under way.
    spoil(&cluster, A, 60 * MIB, b"never acknowledged");
    cluster.wait_primary(B);
    cluster.rejoin(A);
    cluster.kill_and_compare_disks();
}

#[test]
fn internal_metadata_are_out_of_a_guests_reach_and_can_be_moved_out() {
    let mut cluster = with_internal();
    cluster.bring_up().unwrap();
    let status = cluster.status(A).unwrap();
    assert_eq!(
        pair(&status)["last_resync"]["copied_bytes"],
        0,
        "both were empty"
    );
    let mut guest = cluster.attach(A);
    assert_eq!(guest.size(), 63 * MIB);
    guest.trim(0, 63 << 20).unwrap();
    guest.write(62 * MIB, &vec![7; 1 << 20]).unwrap();
    assert!(guest.write(63 * MIB, &[7; 4096]).is_err());
    cluster.kill(A);
    assert_eq!(dump(&cluster, A)["offset"], 63 * MIB);
    for wrong in ["31MiB", "65024KiB"] {
        edit(&cluster, |text| text.replace("63MiB", wrong));
        let said = cluster.with_state(A, &["create-md", RES, "--force"]).stderr;
        assert_contains!(said, "at the wrong place");
        edit(&cluster, |text| text.replace(wrong, "63MiB"));
    }
    cluster.wait_primary(B);
    cluster.attach(B).write(0, &[8; 4096]).unwrap();
    cluster.rejoin(A);
    assert!(volumes_are_equal(&cluster, 63 * MIB));
    let said = cluster.adm(A, &["resize", RES, "--size", "64MiB"]).exits(4);
    assert_contains!(said, "internal");

    // The way that docs/metadata.md describes, one node after the other.
    let mut places = ["\"internal\"".to_owned(), "\"internal\"".to_owned()];
    for node in [A, B] {
        cluster.adm(node, &["move", RES, NAMES[1 - node]]).ok();
        cluster.adm(node, &["down", RES]).ok();
        let external = cluster.meta(node);
        let (from, to) = (cluster.disk(node), external.display());
        let (from, to) = (format!("if={}", from.display()), format!("of={to}"));
        program("dd", &[&from, &to, "bs=1M", "skip=63", "conv=fsync"]).ok();
        places[node] = format!("{external:?}");
        let [a, b] = &places;
        let meta = format!("meta = {{ kvm-a = {a}, kvm-b = {b} }}\n");
        edit(&cluster, |text| {
            text[..text.find("meta =").unwrap()].to_owned() + &meta
        });
        cluster.adm(node, &["adjust", RES]).ok();
        cluster.adm(node, &["up", RES]).ok();
        cluster.wait_both_up_to_date(1 - node);
    }
    cluster.adm(A, &["adjust", RES]).ok();
    cluster.adm(A, &["resize", RES, "--size", "64MiB"]).ok();
    assert_eq!(cluster.attach(A).read(63 * MIB - 1, 2).unwrap(), [7, 0]);
    cluster.kill_and_compare_disks();
}

#[test]
fn internal_metadata_never_take_the_end_of_data_and_are_erased_alone() {
    let cluster = with_internal();
    spoil(&cluster, A, 510, b"\x55\xaa");
    let said = cluster.adm(A, &["create-md", RES]).exits(4);
    assert_contains!(said, "cannot have internal metadata");
    spoil(&cluster, B, 64 * MIB - 3, b"end");
    let said = cluster.adm(B, &["create-md", RES, "--force"]).exits(4);
    assert_contains!(said, "holds something else");
    spoil(&cluster, B, 64 * MIB - 3, &[0; 3]);
    cluster.adm(B, &["create-md", RES]).ok();
    spoil(&cluster, B, 63 * MIB - 4, b"data");
    let with_metadata = fs::read(cluster.disk(B)).unwrap();
    spoil(&cluster, B, 63 * MIB + 100, b"rot");
    cluster.adm(B, &["dump-md", RES]).exits(1);
    cluster.adm(B, &["repair-md", RES]).ok();
    cluster.adm(B, &["dump-md", RES]).ok();
    cluster.adm(B, &["wipe-md", RES, "--yes"]).ok();
    let erased = fs::read(cluster.disk(B)).unwrap();
    let (data, end) = erased.split_at(63 << 20);
    assert!(data == &with_metadata[..63 << 20] && end.iter().all(|byte| *byte == 0));
}
