//! A disk serves only if it is shown to be the replica's, and data without a signature are data, too.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};

use replicator::meta::SAMPLES_OFFSETS;
use test_common::files::{open_for_writing, sparse_file};

use super::devices::Loops;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, RES, Setup, TIMEOUT};
use crate::support::programs::{am_root, have, wait_for};
use crate::support::records::reboot;

/// Not at a place that a short look at a disk reads.
const AT: u64 = (5 << 20) + 20_480;

fn write(cluster: &Cluster, node: usize, byte: u8) {
    let mut nbd = cluster.attach(node);
    nbd.write(AT, &[byte; 4096]).unwrap();
    nbd.flush().unwrap();
}

fn byte_on(disk: &Path) -> u8 {
    let mut byte = [0];
    File::open(disk)
        .unwrap()
        .read_exact_at(&mut byte, AT)
        .unwrap();
    byte[0]
}

fn wait_for_sample(cluster: &Cluster, node: usize, byte: u8) {
    let checksum = crc32c::crc32c(&[byte; 512]).to_le_bytes();
    wait_for("the sample is recorded", TIMEOUT, || {
        let (meta, mut slot) = (File::open(cluster.meta(node)).unwrap(), [0; 256]);
        meta.read_exact_at(&mut slot, SAMPLES_OFFSETS[0].0).unwrap();
        slot.chunks(4).any(|word| word == checksum).then_some(())
    });
}

/// Empties an image, which keeps its identity, as a logical volume does after `vgcfgrestore` onto a new disk.
fn erase(image: &Path) {
    let image = open_for_writing(image);
    let len = image.metadata().unwrap().len();
    image.set_len(0).unwrap();
    image.set_len(len).unwrap();
}

/// A blank block device without an identity: a loop device whose file is deleted.
fn anonymous(cluster: &Cluster, loops: &mut Loops) -> PathBuf {
    let file = cluster.dir.join("deleted");
    sparse_file(&file, 64 << 20);
    let device = loops.attach(&file, "512");
    fs::remove_file(file).unwrap();
    assert!(!twinblk_host::disk_identity::at(&device).is_known());
    device
}

fn plug(cluster: &Cluster, node: usize, device: &Path) {
    fs::remove_file(cluster.disk(node)).unwrap();
    symlink(device, cluster.disk(node)).unwrap();
}

fn wait_for_refusal(cluster: &Cluster, node: usize) {
    cluster.wait_status(node, "the disk is refused", |status| {
        let error = status["volumes"][0]["disk_error"].as_str();
        error.is_some_and(|error| error.contains("not recognised by its content"))
    });
}

#[test]
fn a_blank_disk_with_the_old_identity_is_resynced_or_refused() {
    let mut cluster = Setup::default().serving();
    write(&cluster, A, 7);
    cluster.adm(B, &["down", RES]).ok();
    erase(&cluster.disk(B));
    cluster.adm(B, &["up", RES]).ok();
    cluster.wait_both_up_to_date(A);
    assert_eq!(byte_on(&cluster.disk(B)), 7);

    cluster.fail_over_to(B);
    write(&cluster, B, 8);
    cluster.adm(B, &["down", RES]).ok();
    erase(&cluster.disk(B));
    assert_contains!(cluster.adm(B, &["up", RES]).exits(4), "E0449", "repair-md");
    let asked = cluster.with_state(B, &["repair-md", RES]);
    assert_contains!(asked.exits(4), "--yes", "its content");
    cluster.with_state(B, &["repair-md", RES, "--yes"]).ok();
    cluster.adm(B, &["up", RES]).ok();
}

#[test]
fn the_only_copy_does_not_serve_after_it_was_zeroed_while_down() {
    require!(am_root() && have(&["losetup"]));
    let mut loops = Loops::default();
    let mut cluster = Setup::default().prepare();
    let disk = anonymous(&cluster, &mut loops);
    plug(&cluster, B, &disk);
    cluster.bring_up().unwrap();
    write(&cluster, A, 7);
    cluster.fail_over_to(B);
    cluster.adm(B, &["down", RES]).ok();
    let device = open_for_writing(&disk);
    device.write_all_at(&[0; 4096], AT).unwrap();
    device.sync_all().unwrap();
    drop(device);
    assert_contains!(cluster.adm(B, &["up", RES]).exits(4), "E0449", "repair-md");
    cluster.with_state(B, &["repair-md", RES, "--yes"]).ok();
    cluster.adm(B, &["up", RES]).ok();
}

#[test]
fn without_identity_only_the_unchanged_disk_serves_after_a_crash() {
    require!(am_root() && have(&["losetup"]));
    let mut loops = Loops::default();
    let mut cluster = Setup::default().prepare();
    let [own, blank, stale] = [(); 3].map(|()| anonymous(&cluster, &mut loops));
    open_for_writing(&stale)
        .write_all_at(&[7; 4096], AT)
        .unwrap();
    plug(&cluster, B, &own);
    cluster.bring_up().unwrap();
    write(&cluster, A, 7);
    cluster.fail_over_to(B);
    write(&cluster, B, 8);
    wait_for_sample(&cluster, B, 8);
    cluster.kill(B);
    cluster.start(A).unwrap();
    for other in [&blank, &stale] {
        plug(&cluster, B, other);
        cluster.start(B).unwrap();
        wait_for_refusal(&cluster, B);
        let asked = cluster.with_state(B, &["repair-md", RES]);
        assert_contains!(asked.exits(4), "its content");
        cluster.kill(B);
    }
    assert_eq!(byte_on(&cluster.disk(A)), 7);
    cluster.kill(A);
    plug(&cluster, B, &own);
    reboot(&cluster, B);
    cluster.start(B).unwrap();
    cluster.wait_primary(B);
    assert_eq!(cluster.attach(B).read(AT, 1).unwrap(), [8]);
}

#[test]
fn without_identity_a_secondary_refuses_a_strangers_disk_and_fills_a_blank_one() {
    require!(am_root() && have(&["losetup"]));
    let mut loops = Loops::default();
    let mut cluster = Setup::default().prepare();
    let [own, blank, foreign] = [(); 3].map(|()| anonymous(&cluster, &mut loops));
    open_for_writing(&foreign)
        .write_all_at(&vec![9; 6 << 20], 0)
        .unwrap();
    plug(&cluster, B, &own);
    cluster.bring_up().unwrap();
    write(&cluster, A, 7);
    cluster.terminate(B, TIMEOUT);
    plug(&cluster, B, &foreign);
    cluster.start(B).unwrap();
    wait_for_refusal(&cluster, B);
    cluster.adm(B, &["down", RES]).ok();
    let asked = cluster.with_state(B, &["create-md", RES, "--force"]);
    assert_contains!(asked.exits(4), "--yes-overwrite");
    cluster.terminate(B, TIMEOUT);
    plug(&cluster, B, &blank);
    cluster.bring_up_peer();
    assert_eq!([byte_on(&foreign), byte_on(&blank)], [9, 7]);
}

#[test]
fn a_clone_that_matches_every_sample_is_refused_or_compared() {
    require!(am_root() && have(&["losetup"]));
    let (mut loops, mut own_loop) = (Loops::default(), Loops::default());
    let mut cluster = Setup::default().prepare();
    let own = anonymous(&cluster, &mut own_loop);
    let clone = anonymous(&cluster, &mut loops);
    plug(&cluster, B, &own);
    cluster.bring_up().unwrap();
    cluster.attach(A).write(0, &[7; 4096]).unwrap();
    cluster.terminate(B, TIMEOUT);
    let device = open_for_writing(&clone);
    device.write_all_at(&[7; 4096], 0).unwrap();
    device.write_all_at(&[9; 4096], AT).unwrap();
    device.sync_all().unwrap();
    drop(device);

    plug(&cluster, B, &clone);
    cluster.start(B).unwrap();
    wait_for_refusal(&cluster, B);
    cluster.terminate(B, TIMEOUT);
    assert_eq!(byte_on(&clone), 9);
    // Without the original, it may be the same disk in another slot.
    drop(own_loop);
    cluster.bring_up_peer();
    assert_eq!(byte_on(&clone), 0);
}

/// The data get to kvm-b's disk before or after `create-md`.
fn with_unsigned_data(is_copied_later: bool) -> Cluster {
    let cluster = Setup::default().prepare();
    if is_copied_later {
        cluster.adm_on_both(&["create-md", RES]);
    }
    open_for_writing(cluster.disk(B))
        .write_all_at(&[7; 4096], AT)
        .unwrap();
    if !is_copied_later {
        cluster.adm_on_both(&["create-md", RES]);
    }
    cluster
}

#[test]
fn the_empty_host_does_not_become_the_first_primary_beside_data_without_a_signature() {
    for is_copied_later in [false, true] {
        let mut cluster = with_unsigned_data(is_copied_later);
        cluster.start_all(&[ARBITRATOR, A, B]);
        cluster.adm_on_both(&["up", RES]);
        cluster.wait_connected(B);
        assert_contains!(
            cluster.adm(A, &["primary", RES]).exits(4),
            "data is on",
            "--force"
        );
        cluster.adm(B, &["primary", RES]).ok();
        cluster.wait_both_up_to_date(B);
        assert_eq!(byte_on(&cluster.disk(A)), 7);
    }
}

#[test]
fn data_without_a_signature_outlast_a_first_primary_that_could_not_ask_for_them() {
    for is_copied_later in [false, true] {
        let mut cluster = with_unsigned_data(is_copied_later);
        cluster.start_all(&[ARBITRATOR, A]);
        cluster.adm(A, &["up", RES]).ok();
        cluster.adm(A, &["primary", RES]).ok();
        cluster.start(B).unwrap();
        cluster.adm(B, &["up", RES]).ok();
        wait_for("the operator is asked", TIMEOUT, || {
            cluster
                .status(B)?
                .to_string()
                .contains("--yes-overwrite")
                .then_some(())
        });
        assert_eq!(byte_on(&cluster.disk(B)), 7);
    }
}

#[test]
fn data_without_a_signature_are_not_cut_off_by_the_configured_size() {
    let cluster = Setup::default().prepare();
    let text = fs::read_to_string(cluster.resource_file()).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with("size"));
    let text = Vec::from_iter(lines)
        .join("\n")
        .replace("\nid = 0", "\nid = 0\nsize = \"4MiB\"");
    fs::write(cluster.resource_file(), text).unwrap();
    open_for_writing(cluster.disk(A))
        .write_all_at(&[7; 4096], AT)
        .unwrap();
    assert_contains!(
        cluster.adm(A, &["create-md", RES]).exits(4),
        "behind the configured `size`"
    );
}
