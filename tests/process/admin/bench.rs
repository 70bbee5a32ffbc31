//! `twinadm bench net` and `bench volume`: measured by the daemons, and on a volume in service.

use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use testkit::nbd::Nbd;

use crate::support::cluster::{A, B, RES, Setup, TIMEOUT};
use crate::support::programs::{twinadm, wait_for};

/// `bench net` measures the connection between the nodes, with its TLS setting. A node that is away and a
/// name that is no node are reported differently.
#[test]
fn the_way_to_another_node_is_measured_and_one_that_is_not_there_is_told() {
    let mut cluster = Setup::default().serving();
    let ran = cluster.adm(A, &["bench", "net", "kvm-b", "--time", "1s", "-o", "json"]);
    let result: Value = serde_json::from_str(&ran.ok()).expect("one JSON document");
    assert_eq!(result["kind"], "net");
    assert!(
        result["target"]
            .as_str()
            .unwrap()
            .contains("kvm-a 127.0.0.")
    );
    let cases = result["cases"].as_array().unwrap();
    let names: Vec<_> = cases
        .iter()
        .map(|case| case["name"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["4k-echo-1", "net-throughput"]);
    assert!(
        cases
            .iter()
            .all(|case| case["operations"].as_u64() > Some(0)),
        "{cases:?}"
    );

    let text = cluster
        .adm(B, &["bench", "net", "arb", "--time", "1s"])
        .ok();
    assert_contains!(text, "verdict      this connection carries votes");

    let own = cluster.adm(A, &["bench", "net", "kvm-a"]);
    assert_eq!((own.code, own.stdout.as_str()), (Some(7), ""), "{own:?}");
    let unknown = cluster.adm(A, &["bench", "net", "kvm-c"]);
    assert_eq!(unknown.code, Some(7), "{unknown:?}");
    cluster.kill(B);
    let gone = cluster.adm(A, &["bench", "net", "kvm-b"]);
    assert_eq!(gone.code, Some(6), "{gone:?}");
    assert_contains!(gone.stderr, "kvm-b cannot be reached");
}

#[test]
fn a_measured_volume_has_its_data_on_both_disks_and_a_chart() {
    let mut cluster = Setup::default().serving();
    let data: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
    cluster.attach(A).write(4096, &data).unwrap();
    cluster.wait_field(A, "/volumes/0/nbd_clients", 0);
    let order = ["bench", "volume", RES, "--yes", "--time", "20ms"];
    let text = cluster.adm(A, &order).ok();
    println!("{text}");
    let bars = text
        .lines()
        .filter(|line| line.contains(']') && line.ends_with(" %"));
    assert_eq!(bars.count(), 7, "{text}");
    assert_contains!(text, "  verdict  ");
    let attach = || Nbd::attach(&cluster.nbd_socket(A), RES, TIMEOUT).ok();
    let read = wait_for("guests may attach", TIMEOUT, attach).read(4096, 1 << 20);
    assert!(read.unwrap() == data);
    cluster.adm(A, &["down", RES]).ok();
    cluster.kill_and_compare_disks();
}

/// A measurement writes back what it read, and is the only client of the volume. If it is killed while the
/// peer is disconnected, the data are unchanged, the peer comes back by itself, and guests may attach again.
#[test]
fn a_killed_measurement_of_a_volume_leaves_its_data_its_peer_and_its_guests() {
    let cluster = Setup::default().serving();
    let attach = || Nbd::attach(&cluster.nbd_socket(A), RES, Duration::from_secs(2));
    let data: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
    let mut guest = attach().unwrap();
    guest.write(4096, &data).unwrap();
    guest.flush().unwrap();
    let used = cluster.adm(A, &["bench", "volume", RES, "--yes"]);
    assert_eq!(used.code, Some(4), "{used:?}");
    drop(guest);
    cluster.wait_field(A, "/volumes/0/nbd_clients", 0);
    let unasked = cluster.adm(A, &["bench", "volume", RES]);
    assert_eq!(unasked.code, Some(4), "{unasked:?}");

    let mut measuring = Command::new(twinadm())
        .arg("--run-dir")
        .arg(cluster.run_dir(A))
        .args(["bench", "volume", RES, "--yes", "--time", "60s"])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    cluster.wait_status(A, "it has the volume alone, and writes", |status| {
        status["peers"][0]["connection"] == "StandAlone" && status["volumes"][0]["nbd_clients"] == 1
    });
    assert!(attach().is_err(), "nobody else gets in");
    measuring.kill().unwrap();
    measuring.wait().unwrap();

    cluster.wait_both_up_to_date(A);
    let mut guest = wait_for("guests may attach", TIMEOUT, || attach().ok());
    assert!(guest.read(4096, 1 << 20).unwrap() == data);
}
