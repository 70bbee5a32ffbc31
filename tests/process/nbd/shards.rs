//! Resources on several event loops: each connection to a common port reaches the event loop of its resource.

use std::time::Duration;

use testkit::nbd::{Endpoint, Nbd, NbdError};
use testkit::writer::Writer;

use crate::admin::adjust::write_resource;
use crate::costs::idle::sleeps;
use crate::nbd::tcp::Site;
use crate::support::cluster::{A, B, Cluster, RES, Setup, TIMEOUT, Tcp};
use crate::support::programs::{have, wait_for};

const LIMIT: Duration = Duration::from_secs(20);
/// On the second event loop: the first resource is on the first.
const SECOND: &str = "vm-mail";
/// A resource that comes and goes during the test.
const THIRD: &str = "vm-test";

/// A guest that reconnects by TCP and by the Unix socket in turns, to whichever node serves.
fn start_guest(cluster: &Cluster, export: &'static str) -> Writer {
    let endpoints = [A, B].map(|node| {
        let (address, socket) = (
            cluster.nbd_address(node),
            cluster.export_socket(node, export),
        );
        [Endpoint::Tcp(address), Endpoint::Unix(socket)]
    });
    let mut workload = cluster.workload_of(export, &[]);
    workload.endpoints = endpoints.concat();
    Writer::start(workload).unwrap()
}

/// Brings up another resource, which `kvm-a` serves.
pub(crate) fn bring_up(cluster: &Cluster, name: &str) {
    write_resource(cluster, name);
    for node in [A, B] {
        cluster.adm(node, &["adjust"]).ok();
        cluster.adm(node, &["create-md", name]).ok();
        cluster.adm(node, &["up", name]).ok();
    }
    cluster.adm(A, &["primary", name]).ok();
    cluster.adm(A, &["wait-sync", name]).ok();
}

/// How often the second event loop of a node was put to sleep.
fn turns_of_the_second(cluster: &Cluster, node: usize) -> u64 {
    sleeps(cluster.pid(node), "shard-1")
}

/// Story: two guests write, each to a resource on an event loop of its own. Another resource comes and goes, the
/// daemon restarts in its place, and then its host dies. Neither guest sees an error, by its Unix socket or by the
/// common TCP port, and all acknowledged writes are there.
#[test]
fn two_guests_on_two_event_loops_get_through_a_restart_and_a_takeover() {
    let mut cluster = Setup::default().shards(2).tcp(Tcp::Clear).serving();
    bring_up(&cluster, SECOND);
    let writers = [RES, SECOND].map(|export| start_guest(&cluster, export));
    let go_on = || {
        writers
            .iter()
            .for_each(|it| it.wait_for_writes(20).unwrap())
    };
    let before = [A, B].map(|node| turns_of_the_second(&cluster, node));
    go_on();
    for node in [A, B] {
        let turns = turns_of_the_second(&cluster, node) - before[node];
        assert!(
            turns > 0,
            "it has the second resource, its clients and its link"
        );
    }

    bring_up(&cluster, THIRD);
    let address = cluster.nbd_address(A);
    let mut third = Nbd::attach_tcp(address, THIRD, LIMIT).unwrap();
    third.write(0, &[3; 4096]).unwrap();
    drop(third);
    cluster.adm_on_both(&["down", THIRD, "--force"]);
    let gone = Nbd::attach_tcp(address, THIRD, LIMIT).err();
    assert!(matches!(gone, Some(NbdError::Closed(_))), "{gone:?}");
    go_on();

    cluster.adm(A, &["reexec"]).ok();
    go_on();
    cluster.adm(A, &["wait-sync", RES]).ok();
    cluster.adm(A, &["wait-sync", SECOND]).ok();

    cluster.kill(A);
    go_on();
    // The peer connects to the returned node, by one port for both resources.
    cluster.start(A).unwrap();
    for name in [RES, SECOND] {
        wait_for("both are equal again", TIMEOUT * 2, || {
            let waited = cluster.adm(B, &["wait-sync", name, "--timeout", "5s"]);
            (waited.code == Some(0)).then_some(())
        });
    }
    go_on();
    for (writer, export) in writers.into_iter().zip([RES, SECOND]) {
        writer.finish().unwrap();
        cluster.assert_acknowledged(
            export,
            Nbd::attach_tcp(cluster.nbd_address(B), export, LIMIT).unwrap(),
        );
    }
}

/// Within TLS, too, a client is accepted by one event loop and served by that of its resource.
#[test]
fn a_client_within_tls_is_served_by_the_event_loop_of_its_resource() {
    require!(have(&["qemu-io"]));
    let site = Site::with(&Setup::default().shards(2).tcp(Tcp::Tls));
    bring_up(&site.cluster, SECOND);
    let client = site.client("kvm-a");
    for (export, pattern) in [(RES, "5"), (SECOND, "7")] {
        let write = format!("write -P {pattern} 4096 4M");
        let read = format!("read -P {pattern} 4096 4M");
        let said = site.qemu_io(&client, export, &[&write, "flush"]).ok();
        assert!(!said.contains("failed"), "{said}");
        let said = site.qemu_io(&client, export, &[&read]).ok();
        assert!(!said.contains("failed"), "{said}");
    }
    let socket = site.cluster.run_dir(A).join(format!("nbd/{SECOND}.sock"));
    let mut local = Nbd::attach(&socket, SECOND, LIMIT).unwrap();
    assert_eq!(local.read(4096, 4096).unwrap(), [7; 4096]);
}
