//! Backup and restore of a volume on plain files. Unlike `backup.rs`, this needs neither root nor QEMU.

use std::fs;

use serde_json::{Value, json};
use test_common::files::edit;
use testkit::nbd::Nbd;

use crate::support::cluster::{A, B, Cluster, RES, Setup, TIMEOUT};
use crate::support::programs::run;

const LEN: usize = 256 << 10;

/// Writes through `node`, and waits until the volume is unused again: without snapshots, a backup needs that.
fn fill(cluster: &Cluster, node: usize, offset: usize, byte: u8) {
    let mut nbd = cluster.attach(node);
    nbd.write(offset as u64, &vec![byte; LEN]).unwrap();
    nbd.leave().unwrap();
    cluster.wait_field(node, "/volumes/0/nbd_clients", 0);
}

fn json_of(cluster: &Cluster, node: usize, words: &[&str]) -> Value {
    let words = [words, &["-o", "json"]].concat();
    serde_json::from_str(&cluster.adm(node, &words).ok()).unwrap()
}

#[test]
fn backups_from_before_and_after_a_failover_each_restore_both_replicas() {
    // A stall of a busy machine must not change the roles.
    let mut cluster = Setup::default().timing("default").serving();
    let dir = cluster.dir.join("backups");
    let dir = dir.to_str().unwrap();
    fill(&cluster, A, 0, 1);
    json_of(&cluster, A, &["backup", RES, "--to", dir]);

    cluster.fail_over_to(B);
    cluster.rejoin(A);
    fill(&cluster, B, LEN, 2);
    let second = json_of(&cluster, B, &["backup", RES, "--to", dir]);
    assert_eq!(second["backup"]["volumes"][0]["incremental"], true);
    let verified = json_of(&cluster, A, &["backup", "verify", dir]);
    assert_eq!(verified["good"], json!([1, 2]));

    for (number, second_part) in [("1", 0), ("2", 2)] {
        fill(&cluster, B, LEN / 2, 3);
        let restore = ["restore", dir, "--into", RES, "--yes-lose", RES];
        cluster
            .adm(B, &[&restore[..], &["--at", number]].concat())
            .ok();
        cluster.wait_both_up_to_date(B);
        let expected = [vec![1; LEN], vec![second_part; LEN]].concat();
        assert!(cluster.compare_disks().starts_with(&expected), "{number}");
    }

    // The second Primary's clock was years behind.
    for (number, time) in [(1, "2026-05-04T01:00:00Z"), (2, "2019-02-14T10:12:00Z")] {
        edit(
            &cluster.dir.join(format!("backups/backup-{number:06}.json")),
            |text| {
                let mut manifest: Value = serde_json::from_str(&text).unwrap();
                manifest["time"] = json!(time);
                manifest.to_string()
            },
        );
    }
    let by_time = cluster.adm(B, &["restore", dir, "--into", RES, "--at", "2026-05-04"]);
    assert_contains!(by_time.exits(4), "E0636", "backup 2 is dated 2019");
    assert_contains!(
        cluster.adm(B, &["backup", "list", dir]).exits(0),
        "backup 2 was made after backup 1"
    );
}

#[test]
fn a_second_cluster_with_the_same_names_gets_the_backups_only_by_adopting_them() {
    let setup = Setup::default().timing("default");
    let first = setup.serving();
    let mut second = setup.prepare_without_turn();
    second.bring_up().unwrap();
    let dir = first.dir.join("backups");
    let dir = dir.to_str().unwrap();
    let back_up = |cluster: &Cluster, more: &[&str]| {
        cluster.adm(A, &[&["backup", RES, "--to", dir], more].concat())
    };
    fill(&first, A, 0, 1);
    back_up(&first, &[]).ok();

    fill(&second, A, 0, 2);
    for more in [&["--keep", "1"][..], &["--full"], &["--scheduled", "12h"]] {
        assert_contains!(back_up(&second, more).exits(4), "E0586", "another cluster");
    }
    second.wait_problem(A, "W0315", "--adopt");
    let restored = second.adm(A, &["restore", dir, "--into", RES, "--yes-lose", RES]);
    assert_contains!(restored.exits(0), "(of another cluster", "W0375", "--adopt");
    back_up(&second, &[]).exits(4);
    assert_eq!(
        json_of(&first, A, &["backup", "verify", dir])["good"],
        json!([1])
    );

    assert_contains!(
        back_up(&second, &["--adopt"]).exits(0),
        "backup 2 of",
        "incremental"
    );
    second.wait_no_problem(A, "W0315");
    back_up(&second, &[]).ok();
    assert_contains!(back_up(&first, &[]).exits(4), "E0586");
}

#[test]
fn a_half_written_volume_is_neither_backed_up_nor_served_although_no_task_says_so() {
    let mut cluster = Setup::default().timing("default").serving();
    let dir = cluster.dir.join("backups");
    let dir = dir.to_str().unwrap();
    let back_up = ["backup", RES, "--to", dir, "--keep", "1"];
    fill(&cluster, A, 0, 1);
    cluster.adm(A, &back_up).ok();

    let mut nbd = cluster.attach(A);
    let marker = b"twinblk: this volume is half written by a rollback or a restore\n".repeat(8);
    nbd.write(0, &marker).unwrap();
    nbd.leave().unwrap();
    cluster.wait_field(A, "/volumes/0/nbd_clients", 0);
    assert_contains!(cluster.adm(A, &back_up).exits(4), "E0635");

    // Only the disks can tell the new daemons.
    cluster.kill_all(&[A, B]);
    for node in [A, B] {
        fs::remove_file(cluster.state_dir(node).join("operations.json")).ok();
    }
    cluster.start_all(&[A, B]);
    let primary = cluster.wait_any_primary();
    assert!(Nbd::attach(&cluster.nbd_socket(primary), RES, TIMEOUT).is_err());
    cluster.wait_both_up_to_date(primary);
    for node in [A, B] {
        cluster.wait_problem(node, "W0311", "repeat the restore");
    }
    let restore = [
        "restore",
        dir,
        "--into",
        RES,
        "--yes-lose",
        RES,
        "--timeout=60s",
    ];
    cluster.adm(primary, &restore).ok();
    fill(&cluster, primary, LEN, 1);
    cluster.wait_no_problem(1 - primary, "W0311");
    assert!(cluster.compare_disks().starts_with(&vec![1; 2 * LEN]));
}

#[test]
fn no_way_of_starting_a_backup_writes_into_a_bare_mount_point() {
    let cluster = Setup::default().timing("default").serving();
    let nas = cluster.dir.join("nas");
    fs::create_dir_all(nas.join("nightly")).unwrap();
    std::os::unix::fs::symlink(&nas, cluster.dir.join("link")).unwrap();
    edit(&cluster.config_file(), |text| {
        format!(
            "{text}[backup]\ndirectory = '{0}/nightly'\nmount-point = '{0}'\nschedule = ''\n",
            nas.display()
        )
    });
    let refusal = |to: &str, more: &[&str]| {
        let mut command = cluster.adm_command(A, &["backup", RES, "--to", to]);
        let printed = run(command.args(more).current_dir(cluster.dir.join("."))).exits(1);
        assert!(!cluster.dir.join(to).exists(), "{to}");
        printed
    };
    let absolute = nas.join("nightly/web");
    for to in [
        absolute.to_str().unwrap(),
        "nas/nightly/web",
        "link/nightly/web",
        "nas/weekly",
    ] {
        for more in [&[][..], &["--scheduled", "1h"]] {
            assert_contains!(refusal(to, more), "nothing is mounted there");
        }
    }
    cluster.wait_problem(A, "W0315", "nothing is mounted there");

    edit(&cluster.config_file(), |text| text + "[typo");
    assert_contains!(refusal("nas/nightly/web", &[]), "what must be mounted");
    let local = cluster.dir.join("local");
    cluster
        .adm(
            A,
            &["backup", RES, "--to", local.to_str().unwrap(), "--yes"],
        )
        .ok();
}
