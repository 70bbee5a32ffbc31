//! `volume add --size`, which creates the disks of a new volume.

use std::fs;
use std::path::PathBuf;

use test_common::files::{edit, sparse_file};
use testkit::nbd::Nbd;

use crate::storage::volume_add::bytes;
use crate::support::cluster::{A, B, Cluster, NAMES, PATIENCE, RES, Setup};
use crate::support::programs::wait_for;

const MIB: u64 = 1 << 20;

/// A resource with checksums and volumes of 4, 2 and 1 MiB.
fn with_three_volumes() -> Cluster {
    let mut cluster = Cluster::new(&Setup::default().disk_len(4 * MIB));
    edit(&cluster.resource_file(), |text| {
        text.replace("id = 0", "id = 0 # the system\nintegrity = \"crc32c\"")
    });
    cluster.bring_up();
    for node in [A, B] {
        fs::create_dir(pool(&cluster, node)).unwrap();
    }
    // Not even a blank file is taken, and then nothing is made on the other node either.
    sparse_file(disk(&cluster, B, 1), 2 * MIB);
    assert_contains!(add(&cluster, RES, "2MiB").exits(4), "E0471");
    assert!(!disk(&cluster, A, 1).exists());
    fs::remove_file(disk(&cluster, B, 1)).unwrap();
    for size in ["2MiB", "1MiB"] {
        add(&cluster, RES, size).ok();
    }
    cluster
}

fn pool(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.dir.join(format!("images-{}", NAMES[node]))
}

fn disk(cluster: &Cluster, node: usize, volume: u16) -> PathBuf {
    match volume {
        0 => cluster.disk(node),
        _ => pool(cluster, node).join(format!("{RES}.{volume}.img")),
    }
}

fn add(cluster: &Cluster, volume: &str, size: &str) -> crate::support::programs::Ran {
    let [a, b] = [A, B].map(|node| format!("{}:{}", NAMES[node], pool(cluster, node).display()));
    cluster.adm(
        B,
        &[
            "volume", "add", volume, "--size", size, "--pool", &a, "--pool", &b,
        ],
    )
}

fn attach(cluster: &Cluster, node: usize, volume: u16) -> Nbd {
    let export = format!("{RES}/{volume}");
    wait_for("the volume is served", PATIENCE, || {
        Nbd::attach(&cluster.nbd_socket(node), &export, PATIENCE).ok()
    })
}

fn pattern(volume: u16, len: u64) -> Vec<u8> {
    let byte = |at: u64| (at / 509 + u64::from(volume) * 85).to_le_bytes()[0];
    (0..len).map(byte).collect()
}

/// Overwrites a volume of `len` bytes. The requests have unaligned edges.
fn fill(cluster: &Cluster, node: usize, volume: u16, len: u64) {
    let (mut nbd, data) = (attach(cluster, node, volume), pattern(volume, len));
    assert_eq!(nbd.size(), len);
    nbd.write(0, &data[..100]).unwrap();
    nbd.write(100, &data[100..]).unwrap();
    nbd.flush().unwrap();
}

/// The volume and both its disks have what [`fill`] wrote.
fn assert_filled(cluster: &Cluster, node: usize, volume: u16, len: u64) {
    let data = pattern(volume, len);
    let read = attach(cluster, node, volume).read(0, u32::try_from(len).unwrap());
    assert!(read.unwrap() == data, "volume {volume} reads wrong");
    for node in [A, B] {
        let there = bytes(disk(cluster, node, volume), len);
        assert!(there == data, "volume {volume} differs on {}", NAMES[node]);
    }
}

#[test]
fn volumes_get_their_disks_on_both_nodes_and_survive_a_failover() {
    let mut cluster = with_three_volumes();
    let volumes = [(0, 4 * MIB), (1, 2 * MIB), (2, MIB)];
    for (volume, len) in volumes {
        fill(&cluster, A, volume, len);
    }
    let file = fs::read_to_string(cluster.resource_file()).unwrap();
    assert_contains!(file, "id = 0 # the system");
    cluster.fail_over_to(B);
    for (volume, len) in volumes {
        assert_filled(&cluster, B, volume, len);
    }
}
