//! Nodes of two versions beside each other, as they are while a cluster is upgraded.

use std::fs;

use serde_json::Value;
use testkit::nbd::Nbd;

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, LIMIT, RES, Setup, TIMEOUT};
use crate::support::newer_version::{Network, Program};
use crate::support::programs::{wait_for, wait_until};

fn pair() -> (Cluster, Network) {
    let setup = Setup {
        // The network changes messages, which TLS would prevent.
        tls: "off",
        ..Setup::default()
    };
    let mut cluster = setup.prepare();
    let network = Network::between(&cluster);
    cluster.bring_up().unwrap();
    (cluster, network)
}

/// The cluster as `node` sees it.
fn seen_by(cluster: &Cluster, node: usize) -> Value {
    let text = cluster.adm(node, &["status", "--json"]).ok();
    let mut status: Value = serde_json::from_str(&text).unwrap();
    status["cluster"].take()
}

/// Waits until both replicas are up to date and all nodes see each other, so that one may die.
fn wait_for_all(cluster: &Cluster, primary: usize) {
    cluster.wait_both_up_to_date(primary);
    for node in [A, B] {
        wait_until("all voters are seen", TIMEOUT, || {
            seen_by(cluster, node)["voters_seen"] == 3
        });
    }
    cluster.wait_status(1 - primary, "it could take over", |status| {
        status["volumes"][0]["disk"] == "UpToDate"
    });
}

/// The host that serves dies. The other one takes over, with everything that was written.
fn fail_over(cluster: &mut Cluster, from: usize, written: &mut u8) {
    cluster.kill(from);
    let mut nbd = wait_for("the other host serves", TIMEOUT, || {
        Nbd::attach(&cluster.nbd_socket(1 - from), RES, LIMIT).ok()
    });
    assert_eq!(nbd.read(0, 4096).unwrap(), [*written; 4096]);
    *written += 1;
    nbd.write(0, &[*written; 4096]).unwrap();
    cluster.start(from).unwrap();
    wait_for_all(cluster, 1 - from);
}

/// Story: a cluster is upgraded as docs/operations.md says, one node after the other. In the middle of it, with
/// two versions side by side, first the host with the old one dies, then the one with the new one.
#[test]
fn while_one_host_has_a_newer_version_each_takes_over_from_the_other() {
    let (mut cluster, network) = pair();
    let mut nbd = cluster.attach(A);
    let mut written = 1;
    nbd.write(0, &[written; 4096]).unwrap();
    for node in [ARBITRATOR, B] {
        network.install(node, Program::Next);
        cluster.adm(node, &["reexec"]).ok();
        wait_for_all(&cluster, A);
        written += 1;
        nbd.write(0, &[written; 4096]).unwrap();
    }
    drop(nbd);
    fail_over(&mut cluster, A, &mut written);
    fail_over(&mut cluster, B, &mut written);
    network.install(A, Program::Next);
    cluster.adm(A, &["reexec"]).ok();
    wait_for_all(&cluster, A);
    fail_over(&mut cluster, A, &mut written);
    assert_eq!(seen_by(&cluster, B)["version_mismatch"], Value::Null);
}

/// Story: upgrades were skipped, and the arbitrator has no version in common with the hosts.
#[test]
fn an_arbitrator_with_no_version_in_common_is_named_as_that() {
    let (cluster, network) = pair();
    network.install(ARBITRATOR, Program::Foreign);
    wait_for("the status names it", TIMEOUT, || {
        let why = seen_by(&cluster, A)["version_mismatch"].take();
        why.as_str()?.starts_with("arb runs a newer").then_some(())
    });
}

/// Story: upgrades were skipped, and the two hosts have no version in common. This prevents a failover, so `status`
/// must name the reason.
#[test]
fn a_host_with_no_version_in_common_is_named_as_that() {
    let (cluster, network) = pair();
    network.install(B, Program::Foreign);
    let said = "kvm-b runs a newer version of twinblk";
    let why = wait_for("the status names it", TIMEOUT, || {
        let why = seen_by(&cluster, A)["version_mismatch"].take();
        why.as_str().map(str::to_owned)
    });
    assert!(why.starts_with(said), "{why}");
    let shown = cluster.adm(A, &["status"]).ok();
    assert_contains!(shown, "install the same version");
    let why = cluster.adm(A, &["why", RES]).ok();
    assert_contains!(why, said);
    let log = fs::read_to_string(cluster.dir.join("kvm-a.log")).unwrap();
    assert_contains!(log, said);
    let mut nbd = Nbd::attach(&cluster.nbd_socket(A), RES, TIMEOUT).unwrap();
    nbd.write(0, &[1; 4096]).unwrap();
}
