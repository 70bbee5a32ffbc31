//! `volume add --size`, `resize --extend` and `volume del` on a resource with several volumes.

use std::fs;
use std::path::PathBuf;

use test_common::files::{edit, sparse_file};
use testkit::nbd::Nbd;

use crate::storage::volume_add::bytes;
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::wait_for;
use crate::support::stepped::Stepped;

const MIB: u64 = 1 << 20;

/// A resource with checksums and volumes of 4, 2 and 1 MiB.
fn with_three_volumes() -> Cluster {
    let mut cluster = Setup::default().disk_len(4 * MIB).prepare();
    edit(&cluster.resource_file(), |text| {
        text.replace("id = 0", "id = 0 # the system\nintegrity = \"crc32c\"")
    });
    cluster.bring_up().unwrap();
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

fn extend(cluster: &Cluster, volume: u16, size: &str) -> crate::support::programs::Ran {
    cluster.adm(
        A,
        &[
            "resize",
            &format!("{RES}/{volume}"),
            "--size",
            size,
            "--extend",
        ],
    )
}

fn attach(cluster: &Cluster, node: usize, volume: u16) -> Nbd {
    let export = format!("{RES}/{volume}");
    wait_for("the volume is served", TIMEOUT, || {
        Nbd::attach(&cluster.nbd_socket(node), &export, TIMEOUT).ok()
    })
}

fn pattern(volume: u16, len: u64) -> Vec<u8> {
    let byte = |at: u64| (at / 509 + u64::from(volume) * 85).to_le_bytes()[0];
    (0..len).map(byte).collect()
}

/// Overwrites a volume of `len` bytes. One request crosses all its segments, and has unaligned edges.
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
fn inner_volumes_grow_and_leave_and_all_data_stay() {
    let mut cluster = with_three_volumes();
    for (volume, len) in [(0, 4 * MIB), (1, 2 * MIB), (2, MIB)] {
        fill(&cluster, A, volume, len);
    }
    let file = fs::read_to_string(cluster.resource_file()).unwrap();
    assert_contains!(extend(&cluster, 0, "3MiB").exits(4), "E0451");
    assert_contains!(extend(&cluster, 0, "60TiB").exits(4), "E0452", "free space");
    let plan = ["resize", "vm-web/0", "--size", "5MiB", "--extend", "-n"];
    assert_eq!(cluster.adm(A, &plan).code, Some(14));
    assert_eq!(fs::read_to_string(cluster.resource_file()).unwrap(), file);
    assert_eq!(fs::metadata(cluster.disk(A)).unwrap().len(), 4 * MIB);

    let mut guest = attach(&cluster, A, 2);
    extend(&cluster, 0, "5MiB").ok();
    let grown = attach(&cluster, A, 0).read(0, 5 << 20).unwrap();
    assert!(grown == [pattern(0, 4 * MIB), vec![0; 1 << 20]].concat());

    let del = ["volume", "del", "vm-web/1", "--yes"];
    let client = attach(&cluster, A, 1);
    assert_contains!(cluster.adm(B, &del).exits(4), "connections");
    drop(client);
    wait_for("the client is gone", TIMEOUT, || {
        (cluster.status(A)?["volumes"][1]["nbd_clients"] == 0).then_some(())
    });
    cluster.adm(B, &del).ok();
    cluster.adm(B, &del).ok();
    assert!(Nbd::attach(&cluster.nbd_socket(A), "vm-web/1", TIMEOUT).is_err());
    assert!(guest.read(0, 1 << 20).unwrap() == pattern(2, MIB));
    cluster.wait_field(A, "/volumes/1/nbd_clients", 1);
    drop(guest);
    assert_contains!(add(&cluster, "vm-web/1", "1MiB").stderr, "from 3 on");

    a_resize_excludes_other_changes(&cluster);
    extend(&cluster, 2, "2MiB").ok();
    // A command that is killed once its volume has joined does not add a second one when it is repeated.
    let [a, b] = [A, B].map(|it| format!("--pool={}:{}", NAMES[it], pool(&cluster, it).display()));
    let words = ["volume", "add", RES, "--size=1MiB", &a, &b];
    assert!(kill_at_request(&cluster, &words, |it| it.contains("\"finish\"")));
    assert_contains!(add(&cluster, RES, "1MiB").exits(0), "vm-web/3 already");
    extend(&cluster, 0, "6MiB").ok();
    let file = fs::read_to_string(cluster.resource_file()).unwrap();
    let layout = "0@0B 1@4MiB 2@6MiB 0@7MiB -1@8MiB 2@12MiB 3@13MiB 0@14MiB";
    assert_contains!(file, layout, "id = 0 # the system");
    let disks = cluster.adm(A, &["guest", "xml", RES]).ok();
    assert!(
        disks.contains("'vdd'") && !disks.contains("'vdb'"),
        "{disks}"
    );

    // The peer takes over, and is alone while every block changes.
    let volumes = [(0, 6 * MIB), (2, 2 * MIB), (3, MIB)];
    cluster.fail_over_to(B);
    assert!(attach(&cluster, B, 0).read(0, 4 << 20).unwrap() == pattern(0, 4 * MIB));
    assert_ne!(
        cluster
            .adm(B, &["resize", "vm-web/2", "--size", "3MiB", "--extend"])
            .code,
        Some(0)
    );
    assert_eq!(fs::read_to_string(cluster.resource_file()).unwrap(), file);
    for (volume, len) in volumes {
        fill(&cluster, B, volume, len);
    }
    cluster.rejoin(A);
    cluster.adm(B, &["verify", RES, "--wait"]).ok();

    // New metadata, and a full copy across the holes.
    cluster.adm(A, &["down", RES]).ok();
    cluster.with_state(A, &["create-md", RES, "--force"]).ok();
    cluster.adm(A, &["up", RES]).ok();
    cluster.wait_both_up_to_date(B);
    for (volume, len) in volumes {
        assert_filled(&cluster, B, volume, len);
    }
    for node in [A, B] {
        assert!(bytes(disk(&cluster, node, 1), 2 * MIB) == pattern(1, 2 * MIB));
    }
}

/// Story: `volume del` is killed when only kvm-a has released its disk, and reads zeroes there.
#[test]
fn no_resync_or_repair_writes_to_a_removed_disk_that_one_host_still_has() {
    let mut cluster = with_three_volumes();
    // Further segments, whose edges are within one request of a resync.
    let volumes = [(0, 4 * MIB + 8192), (1, 2 * MIB + 8192), (2, MIB + 8192)];
    for (volume, len) in volumes {
        extend(&cluster, volume, &len.to_string()).ok();
        fill(&cluster, A, volume, len);
    }
    cluster.wait_field(A, "/volumes/1/nbd_clients", 0);
    let del = ["volume", "del", "vm-web/1", "--yes"];
    let (file, mut with_disk) = (cluster.resource_file(), String::new());
    assert!(kill_at_request(&cluster, &del, |_| {
        let text = fs::read_to_string(&file).unwrap();
        let is_deleted = !text.contains("vm-web.1.img");
        if !is_deleted {
            with_disk = text;
        }
        is_deleted
    }));
    cluster.adm(A, &["adjust", RES]).ok();
    let without_disk = fs::read_to_string(&file).unwrap();
    fs::write(&file, with_disk).unwrap();
    let check = |cluster: &Cluster, primary, after| {
        cluster.wait_both_up_to_date(primary);
        let disks = [A, B].map(|node| cluster.status(node).unwrap()["volumes"].to_string());
        assert_eq!(disks.map(|all| all.contains("vm-web.1.img")), [false, true]);
        for (volume, len) in volumes {
            let is_kept = bytes(disk(cluster, B, volume), len) == pattern(volume, len);
            assert!(is_kept, "volume {volume} after {after}");
        }
        cluster.adm(primary, &["verify", RES, "--wait"]).ok();
    };
    let renew = |cluster: &Cluster| {
        for (volume, len) in [volumes[0], volumes[2]] {
            let zeroes = vec![0; usize::try_from(len).unwrap()];
            fs::write(disk(cluster, B, volume), zeroes).unwrap();
        }
        cluster.with_state(B, &["create-md", RES, "--force"]).ok();
    };
    cluster
        .adm(A, &["verify", RES, "--repair", "--keep=kvm-a", "--wait"])
        .ok();
    check(&cluster, A, "a repair");

    cluster.adm(B, &["down", RES]).ok();
    cluster.wait_in_sync(A, 1);
    renew(&cluster);
    cluster.restart(B);
    cluster.adm(B, &["up", RES]).ok();
    check(&cluster, A, "a full resync");

    cluster.adm(A, &["move", RES, NAMES[B]]).ok();
    cluster.wait_both_up_to_date(B);
    cluster.adm(B, &["detach", RES]).ok();
    cluster.wait_in_sync(B, 1);
    renew(&cluster);
    cluster.adm(B, &["attach", RES]).ok();
    check(&cluster, B, "a resync of the Primary's own disks");

    fs::write(&file, without_disk).unwrap();
    assert_contains!(cluster.adm(A, &del).exits(0), "both nodes have released");
}

fn a_resize_excludes_other_changes(cluster: &Cluster) {
    let others: [(usize, &[&str]); 3] = [
        (A, &["volume", "del", "vm-web/2"]),
        (B, &["resize", "vm-web/0", "--size=9MiB", "--extend"]),
        (B, &["remove", RES]),
    ];
    let words = ["resize", "vm-web/2", "--size=2MiB", "--extend"];
    assert!(kill_at_request(cluster, &words, |request| {
        let is_time = request.contains("\"make\"");
        for (node, words) in others.iter().filter(|_| is_time) {
            let ran = cluster.adm(*node, &[*words, &["--yes", "--timeout=300ms"]].concat());
            assert_contains!(ran.stderr, "E0546", "resize");
        }
        is_time
    }));
}

/// Runs `twinadm` on `kvm-a`, and kills it at the first request for which `is_time` holds, which the daemon does not get.
/// Returns `false` if there is none.
fn kill_at_request(cluster: &Cluster, words: &[&str], is_time: impl FnMut(&str) -> bool) -> bool {
    let mut command = Stepped::start(cluster, A, words);
    let is_killed = command.run_until(is_time);
    match is_killed {
        true => command.kill(),
        false => drop(command.finish().ok()),
    }
    is_killed
}

#[test]
fn a_resize_that_was_killed_at_any_step_is_finished_by_the_same_command() {
    let mut cluster = with_three_volumes();
    let mut sizes = [4 * MIB, 2 * MIB];
    let mut steps = 0;
    for (nr, volume) in (1..32).zip([0_u16, 1].into_iter().cycle()) {
        let size = &mut sizes[usize::from(volume)];
        *size += 8192;
        let (name, size) = (format!("{RES}/{volume}"), size.to_string());
        let words = ["resize", &name, "--size", &size, "--extend"];
        let mut count = 0;
        let is_time = |request: &str| {
            // These change no volume, so a kill before one of them is like a kill before the next step.
            let harmless = [":\"status\"", ":\"volume-use\"", ":\"operation\""];
            count += usize::from(!harmless.iter().any(|it| request.contains(it)));
            count == nr
        };
        if !kill_at_request(&cluster, &words, is_time) {
            break;
        }
        steps = nr;
        // The files have a segment that the view lacks, and a daemon starts with them.
        if fs::read_to_string(cluster.resource_file())
            .unwrap()
            .contains(&format!("{}KiB\"\n", sizes[usize::from(volume)] >> 10))
        {
            cluster.kill(B);
            cluster.rejoin(B);
            cluster.adm(A, &["wait-sync", "vm-web/0"]).ok();
        }
        cluster.adm(A, &words).ok();
    }
    assert!((7..31).contains(&steps), "{steps}");
    for (volume, len) in (0..).zip(sizes) {
        fill(&cluster, A, volume, len);
        assert_filled(&cluster, A, volume, len);
    }
    for node in [A, B] {
        assert_eq!(cluster.adm(node, &["adjust", "-n"]).ok(), "");
    }
}
