//! Metadata, voter stores, keys, snapshots and backups of the first two releases.

use std::fs;

use serde_json::json;

use super::archive::{PLACE, assert_volume, json, labelled, open, wait_in_sync};
use crate::support::cluster::{A, ARBITRATOR, B, TIMEOUT, pair};
use crate::support::programs::wait_until;

const BLOCK_LEN: usize = 4096;

/// The volumes of 0.1.0: resource, number, length in blocks, and the blocks that were written while `kvm-b` was off.
/// `sums` has checksums, and a corrupt block on `kvm-a`. `inner` has internal metadata.
const VOLUMES: [(&str, u16, usize, &[usize]); 5] = [
    ("plain", 0, 1024, &[0, 1, 300, 301, 1023]),
    ("sums", 0, 512, &[]),
    ("inner", 0, 512, &[]),
    ("two", 0, 512, &[]),
    ("two", 1, 256, &[9]),
];

#[test]
fn volumes_of_0_1_0_resync_only_their_dirty_blocks_and_move() {
    let Some(mut cluster) = open("0.1.0/volumes.tar.xz", "plain") else {
        return;
    };
    cluster.start_all(&[ARBITRATOR, A, B]);
    for (resource, number, len, dirty) in VOLUMES {
        let block = |index| match (dirty.contains(&index), index % 16) {
            (true, _) => labelled(&format!("{resource}/{number} {index} new"), BLOCK_LEN),
            (false, 15) => vec![0; BLOCK_LEN],
            (false, _) => labelled(&format!("{resource}/{number} {index} old"), BLOCK_LEN),
        };
        assert_eq!(wait_in_sync(&cluster, resource), A);
        let data = Vec::from_iter((0..len).flat_map(block));
        assert_volume(&cluster, A, (resource, number), &data);
    }
    let status = cluster.wait_both_up_to_date(A);
    let resync = &pair(&status)["last_resync"];
    assert_eq!(resync["copied_bytes"], 5 * BLOCK_LEN, "{resync}");

    cluster.adm(A, &["move", "plain", "kvm-b"]).ok();
    cluster.wait_both_up_to_date(B);
}

/// A volume of `shaped` in one of its five generations: three backups, the snapshot `kept`, and the present. Volume 1
/// has grown after the first.
fn shaped(number: u16, generation: usize) -> Vec<u8> {
    let len = if number == 1 { 513 } else { 256 };
    let block = |index: usize| {
        let cluster = index / 16;
        if cluster == 8 + generation || (generation == 1 && index >= 256) {
            return vec![0; BLOCK_LEN];
        }
        let changed = Some(cluster % 8).filter(|changed| (2..=generation).contains(changed));
        let label = format!("shaped/{number} {index} {}", changed.unwrap_or(1));
        labelled(&label, BLOCK_LEN)
    };
    (0..len).flat_map(block).collect()
}

/// `kvm-b` was stopped, and missed writes and an `apply`. Then `kvm-a` lost power.
#[test]
fn a_layout_a_snapshot_and_backups_of_0_2_0_are_read_and_continued() {
    let Some(mut cluster) = open("0.2.0/backups.tar.xz", "shaped") else {
        return;
    };
    let log = &json(&cluster, A, &["dump-md", "wide/0"])["activity_log"];
    assert_eq!(log["content"], "whole");
    assert_eq!(log["slots_used"], 1100);

    cluster.start_all(&[ARBITRATOR, A, B]);
    // Its resync would read 4 GiB.
    cluster.adm(B, &["down", "wide"]).ok();
    cluster.wait_both_up_to_date(A);
    let file = cluster.config_dir(B).join("resources.d/shaped.toml");
    wait_until("kvm-b has the applied edit", TIMEOUT, || {
        fs::read_to_string(&file).unwrap().contains("priority = 7")
    });
    let assert_generation = |generation| {
        for number in [0, 1, 3] {
            assert_volume(&cluster, A, ("shaped", number), &shaped(number, generation));
        }
    };
    assert_generation(5);

    let backups = format!("{PLACE}/backups");
    let made = json(&cluster, B, &["backup", "shaped", "--to", &backups]);
    assert_eq!(made["backup"]["volumes"][0]["incremental"], true);
    let verified = json(&cluster, A, &["backup", "verify", &backups]);
    assert_eq!(verified["good"], json!([1, 2, 3, 4]));

    let overwrite = |words: &[&str]| cluster.adm(A, &[words, &["--yes-lose=shaped"]].concat());
    overwrite(&["snapshot", "rollback", "shaped", "kept"]).ok();
    assert_generation(4);
    overwrite(&["restore", &backups, "--into", "shaped", "--at", "1"]).ok();
    assert_generation(1);
}
