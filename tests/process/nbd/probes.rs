//! Connections that never say who they are cause no work for a disk or the peer (promise 11). nbdkit once opened its
//! disk for each of them (CVE-2019-14850).

use std::fs;
use std::io::Read;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, LIMIT, Setup, TIMEOUT, Tcp};
use crate::support::programs::{hold_for, wait_for};

/// Connections to each socket.
const EACH: usize = 20;

/// What both nodes have done to their disks and their session, and when the disks were last written. The bytes between
/// the nodes are left out, since they ping each other.
fn counters(cluster: &Cluster) -> [Value; 2] {
    [A, B].map(|node| {
        let status = cluster.query(node).unwrap();
        let disk = &status["volumes"][0]["statistics"];
        let reconnects = &status["peers"][0]["reconnects"];
        assert!(disk["reads"].is_u64() && reconnects.is_u64(), "{status}");
        let files = ["img", "md"].map(|kind| cluster.disk(node).with_extension(kind));
        let written = files.map(|it| fs::metadata(it).unwrap().modified().unwrap());
        json!([disk, reconnects, status["view"], format!("{written:?}")])
    })
}

/// Reads until the daemon has closed the connection, which it may also reset.
fn wait_closed(mut stream: impl Read) {
    if let Err(error) = stream.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
}

#[test]
fn bare_connects_cause_no_work_for_a_disk_or_the_peer() {
    let setup = Setup {
        tcp: Tcp::Clear,
        tls: "required",
        // No view may change because the machine is busy.
        timing: "relaxed",
        ..Setup::default()
    };
    let cluster = setup.serving();
    let before = wait_for("the pair is at rest", TIMEOUT, || {
        let first = counters(&cluster);
        hold_for(Duration::from_millis(300), || ());
        (counters(&cluster) == first).then_some(first)
    });
    let of_peers = [A, B, ARBITRATOR].map(|node| (Ipv4Addr::LOCALHOST, cluster.ports[node]));
    let of_nbd = [A, B].map(|node| cluster.nbd_address(node));
    for _ in 0..EACH {
        for address in of_peers.map(SocketAddr::from).iter().chain(&of_nbd) {
            let stream = TcpStream::connect(address).unwrap();
            stream.set_read_timeout(Some(LIMIT)).unwrap();
            // It may be closed already.
            stream.shutdown(Shutdown::Write).ok();
            wait_closed(stream);
        }
        for node in [A, B] {
            let stream = UnixStream::connect(cluster.nbd_socket(node)).unwrap();
            stream.set_read_timeout(Some(LIMIT)).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            wait_closed(stream);
        }
    }
    hold_for(Duration::from_millis(300), || {
        assert_eq!(counters(&cluster), before);
    });

    // One request of a guest does show, on both nodes.
    cluster.attach(A).write(0, &[1; 4096]).unwrap();
    wait_for("a write is counted", TIMEOUT, || {
        let after = counters(&cluster);
        (after[A] != before[A] && after[B] != before[B]).then_some(())
    });
}
