//! Links that pass beacons and handshakes, but no data (promise 10).

mod paths;

use std::time::Duration;

use nbd_frontend::client::ClientCommand;
use serde_json::Value;
use testkit::nbd::Nbd;

use crate::support::cluster::{A, B, Cluster, RES, Setup, TIMEOUT, Topology};
use crate::support::programs::{am_root, have};

/// A switch without jumbo frames, between hosts that send them.
const LARGE: &str = "meta length > 1500";

/// The pause before a probe doubles with each session that fails on the path, and their number varies.
const PROBED_WITHIN: Duration = Duration::from_secs(90);

fn serving(second_path: bool) -> Option<(Cluster, Nbd)> {
    if !(am_root() && have(&["ip", "nft"])) {
        return None;
    }
    let cluster = Setup::default()
        .topology(if second_path {
            Topology::TwoPaths
        } else {
            Topology::PrivateLoopback
        })
        .timing("default")
        .serving();
    cluster.wait_status(A, "it uses the first path", uses(0));
    let nbd = Nbd::attach(&cluster.nbd_socket(A), RES, TIMEOUT * 2).unwrap();
    Some((cluster, nbd))
}

fn uses(path: usize) -> impl Fn(&Value) -> bool {
    move |status| status["peers"][0]["paths"][path]["used"] == true
}

/// Applies a rule of nft(8) to the data connection, in both directions.
fn impair(cluster: &Cluster, network: &str, rule: &str) {
    cluster
        .nft("add table inet bad; add chain inet bad link { type filter hook input priority 0; }");
    let port = cluster.ports[A];
    for end in ["s", "d"] {
        let packets = format!("ip {end}addr {network} tcp {end}port {port}");
        cluster.nft(&format!("add rule inet bad link {packets} {rule}"));
    }
}

fn says(status: &Value, id: &str, words: &str) -> bool {
    status["problem"] == id
        && status["status"]
            .as_str()
            .is_some_and(|it| it.contains(words))
}

/// Writes are answered, the Primary names the cause, and after the repair both disks are equal.
fn goes_on_alone(rule: &str, writes: u64) {
    let Some((mut cluster, mut nbd)) = serving(false) else {
        return;
    };
    impair(&cluster, "127.0.0.0/8", rule);
    for nr in 0..writes {
        let (offset, data, fua) = (nr * 8192, &[7; 4096], false);
        nbd.submit(ClientCommand::Write { offset, data, fua })
            .unwrap();
    }
    nbd.send().unwrap();
    for _ in 0..writes {
        assert!(nbd.answer().unwrap().result.is_ok());
    }
    cluster.wait_status(A, "it serves alone, and says why", |status| {
        let copies = status["in_sync"].as_array().map(Vec::len);
        copies == Some(1) && says(status, "W0270", "data do not get through")
    });
    for _ in 0..200 {
        nbd.write(4096, &[8; 4096]).unwrap();
    }
    cluster.nft("flush ruleset");
    cluster.adm(A, &["connect", RES]).ok();
    cluster.wait_both_up_to_date(A);
    let image = cluster.kill_and_compare_disks();
    assert_eq!(image[..8192], [[7; 4096], [8; 4096]].concat());
}

#[test]
fn a_peer_behind_a_switch_that_drops_large_frames_is_left_behind() {
    goes_on_alone(&format!("{LARGE} drop"), 1);
}

#[test]
fn a_peer_behind_a_firewall_that_resets_each_write_is_left_behind() {
    goes_on_alone(&format!("{LARGE} reject with tcp reset"), 1);
}

#[test]
fn a_peer_behind_a_trickle_is_left_behind() {
    goes_on_alone("limit rate over 8 kbytes/second drop", 128);
}

#[test]
fn data_avoid_a_backplane_that_drops_large_frames_until_it_is_repaired() {
    let Some((cluster, mut nbd)) = serving(true) else {
        return;
    };
    impair(&cluster, "127.1.0.0/16", &format!("{LARGE} drop"));
    nbd.write(0, &[7; 4096]).unwrap();
    cluster.wait_status_within(
        PROBED_WITHIN,
        B,
        "its probe has found the cause",
        |status| uses(1)(status) && says(status, "W0152", "large packets are lost"),
    );
    cluster.wait_both_up_to_date(A);
    nbd.write(4096, &[8; 4096]).unwrap();

    cluster.nft("flush ruleset");
    cluster.wait_status_within(PROBED_WITHIN, B, "the data have returned", |status| {
        uses(0)(status) && status["problem"].is_null()
    });
    assert_eq!(nbd.read(0, 8192).unwrap(), [[7; 4096], [8; 4096]].concat());
}
