//! The records of tasks, of stopped services and of pruned backups, which exist since 0.3.0.
//!
//! In each archive, `stop` has stopped the service `off`, and all nodes lost power while backup 2 was restored to `half`.

use serde_json::json;
use testkit::nbd::Nbd;

use super::archive::{PLACE, assert_volume, json, labelled, open, wait_in_sync};
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, LIMIT, TIMEOUT};
use crate::support::programs::{program, wait_until};

fn start(release: &str) -> Option<Cluster> {
    let mut cluster = open(&format!("{release}/tasks.tar.xz"), "half")?;
    for words in [
        "link add office type veth peer name switch",
        "link set office up",
        "link set switch up",
    ] {
        program("ip", &Vec::from_iter(words.split(' '))).ok();
    }
    cluster.start_all(&[ARBITRATOR, A, B]);
    Some(cluster)
}

fn records_are_obeyed(release: &str) {
    let Some(cluster) = start(release) else {
        return;
    };
    assert_contains!(cluster.adm(B, &["dump"]).ok(), "keep-daily = 3");
    for host in [A, B] {
        wait_until("the restore is listed as interrupted", TIMEOUT, || {
            let tasks = json(&cluster, host, &["tasks"]);
            let mut all = tasks["operations"].as_array().unwrap().iter();
            all.any(|task| task["kind"] == "restore" && task["state"] == "interrupted")
        });
    }
    let socket = cluster.nbd_socket(cluster.wait_any_primary());
    let client = Nbd::attach(&socket, "half", LIMIT);
    assert!(client.is_err(), "the half-written volume is served");

    let has_address = || program("ip", &["address"]).ok().contains("192.0.2.50");
    wait_in_sync(&cluster, "off");
    assert!(!has_address(), "the stopped service runs");
    cluster.adm(B, &["start", "off"]).ok();
    assert!(has_address(), "the service does not start");
}

#[test]
fn the_records_of_0_3_0_are_obeyed() {
    records_are_obeyed("0.3.0");
}

#[test]
fn the_records_of_0_4_0_are_obeyed() {
    records_are_obeyed("0.4.0");
}

#[test]
fn the_records_of_0_5_0_are_obeyed() {
    records_are_obeyed("0.5.0");
}

#[test]
fn an_interrupted_restore_of_each_release_is_finished_from_its_pruned_backups() {
    let blocks = (0..1536).map(|index| labelled(&format!("half {index} 2"), 64 << 10));
    let (data, backups) = (
        Vec::from_iter(blocks).concat(),
        format!("{PLACE}/target/half"),
    );
    for cluster in ["0.3.0", "0.4.0", "0.5.0"].into_iter().map_while(start) {
        let verified = json(&cluster, A, &["backup", "verify", &backups]);
        assert_eq!(verified["good"], json!([2, 3]));
        let primary = wait_in_sync(&cluster, "half");
        let restore = [
            "restore",
            &backups,
            "--into=half",
            "--at=2",
            "--yes-lose=half",
        ];
        cluster.adm(primary, &restore).ok();
        assert_volume(&cluster, primary, ("half", 0), &data);
    }
}
