//! The drill by which `qualify` cuts off its scratch resource alone, beside a resource that must not notice.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::cluster::WORKLOAD_BLOCKS;
use testkit::nbd::Nbd;
use testkit::writer::{Plan, Recovery, Writer};
use twinblk_api::QUALIFY_RESOURCE as SCRATCH;

use crate::support::cluster::{A, B, Cluster, LIMIT, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::wait_for;

/// `kvm-a` serves both resources.
fn cluster_with_scratch(setup: &Setup) -> Cluster {
    let mut cluster = setup.prepare();
    cluster
        .add_resources(&[SCRATCH.to_owned()], 8 << 20)
        .unwrap();
    cluster.adm_on_both(&["create-md", SCRATCH]);
    cluster.bring_up().unwrap();
    cluster.adm_on_both(&["up", SCRATCH]);
    cluster.adm(A, &["primary", SCRATCH]).ok();
    wait_mirrored(&cluster, A);
    cluster
}

fn scratch(cluster: &Cluster, node: usize) -> Option<Value> {
    let mut status = cluster.ask_json(node, &json!({ "verb": "status", "resource": SCRATCH }))?;
    Some(status.get_mut("resources")?.get_mut(0)?.take())
}

fn wait_mirrored(cluster: &Cluster, primary: usize) {
    for node in [A, B] {
        wait_for("the scratch resource is in sync", TIMEOUT, || {
            let status = scratch(cluster, node)?;
            let is_mirrored = status["view_primary"] == NAMES[primary]
                && status["in_sync"].as_array()?.len() == 2
                && status["peers"][0]["serves"] == (node != primary);
            is_mirrored.then_some(())
        });
    }
}

fn cut(cluster: &Cluster, node: usize, time_ms: u64) -> Value {
    let request = json!({ "verb": "drill-scratch", "time_ms": time_ms });
    cluster.ask_json(node, &request).unwrap()
}

/// Cuts the scratch resource off on its Primary, and returns when a writer has gone on with the other host, and has
/// found all its writes there.
fn fail_over(cluster: &Cluster, from: usize, time_ms: u64) {
    let socket = |node| cluster.export_socket(node, SCRATCH);
    // Like a fenced guest, it gets no answer to its last write.
    let writer = Plan {
        recovery: Recovery::Stop,
        tolerates_errors: true,
        ..cluster.workload_of(SCRATCH, &[from])
    };
    let writer = Writer::start(writer).unwrap();
    writer.wait_for_writes(WORKLOAD_BLOCKS).unwrap();
    assert_eq!(cut(cluster, from, time_ms)["reply"], "done");
    wait_for("the other host takes over", TIMEOUT, || {
        (scratch(cluster, 1 - from)?["role"] == "Primary").then_some(())
    });
    drop(writer);
    let nbd = Nbd::attach(&socket(1 - from), SCRATCH, LIMIT).unwrap();
    cluster.assert_acknowledged(SCRATCH, nbd);
}

/// What changes if the other resource loses its peer or its connection, even for a moment.
fn disturbances(cluster: &Cluster) -> [Value; 2] {
    let status = cluster.query(A).unwrap();
    ["/view", "/peers/0/reconnects"].map(|it| status.pointer(it).unwrap().clone())
}

#[test]
fn the_scratch_resource_fails_over_alone_and_a_restart_ends_its_cut() {
    let mut cluster = cluster_with_scratch(&Setup::default());
    assert_eq!(cut(&cluster, A, 3_600_000)["id"], "E0434", "too long");
    let bystander = Writer::start(cluster.workload(&[A])).unwrap();
    fail_over(&cluster, A, 60_000);
    assert_eq!(cut(&cluster, A, 1_000)["id"], "E0434", "one at a time");
    bystander.wait_for_writes(50).unwrap();
    // The old Primary has heard nothing of the takeover.
    let cut_off = scratch(&cluster, A).unwrap();
    assert_eq!(cut_off["view_primary"], NAMES[A], "{cut_off}");
    assert_eq!(bystander.finish().unwrap().disconnects, 0);
    cluster.restart(A);
    wait_mirrored(&cluster, B);
}

#[test]
fn cuts_on_both_hosts_end_by_themselves_and_never_pause_another_writer() {
    let cluster = cluster_with_scratch(&Setup::default().timing("default"));
    let before = disturbances(&cluster);
    let mut bystander = cluster.workload(&[A]);
    // It fails if a write waits for a good part of a cut.
    bystander.timeout = Duration::from_secs(2);
    let bystander = Writer::start(bystander).unwrap();
    for from in [A, B] {
        fail_over(&cluster, from, 6_000);
        wait_mirrored(&cluster, 1 - from);
        bystander.wait_for_writes(50).unwrap();
    }
    assert_eq!(disturbances(&cluster), before);
    bystander.finish().unwrap();
    cluster.assert_acknowledged(RES, cluster.attach(A));
}
