//! Resources on several event loops: each connection to a common port reaches the event loop of its resource.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::admin::adjust::write_resource;
use crate::costs::idle::sleeps;
use crate::nbd::tcp::Site;
use crate::support::cluster::{A, B, Cluster, PATIENCE, RES, Setup, Tcp};
use crate::support::nbd::{Nbd, NbdFailure};
use crate::support::programs::{have, wait_for};

const LIMIT: Duration = Duration::from_secs(20);
const BLOCK: u64 = 4096;
const BLOCKS: u64 = 64;
/// On the second event loop: the first resource is on the first.
const SECOND: &str = "vm-mail";
/// A resource that comes and goes during the test.
const THIRD: &str = "vm-test";

/// A guest that writes one block after the other, and reconnects when it is cut off, by TCP and by the Unix socket in
/// turns.
struct Writer {
    export: &'static str,
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    /// Where the guest connects: the Unix socket and the TCP address of a node.
    server: Arc<Mutex<(PathBuf, SocketAddr)>>,
    /// Returns the number of the last acknowledged write for each block.
    thread: JoinHandle<BTreeMap<u64, u64>>,
}

impl Writer {
    fn start(cluster: &Cluster, export: &'static str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let written = Arc::new(AtomicU64::new(0));
        let server = Arc::new(Mutex::new(server(cluster, A, export)));
        let shared = (Arc::clone(&stop), Arc::clone(&written), Arc::clone(&server));
        let thread = thread::spawn(move || write(export, &shared.0, &shared.1, &shared.2));
        Self {
            export,
            stop,
            written,
            server,
            thread,
        }
    }

    fn goes_on(&self, cluster: &Cluster) {
        let before = self.written.load(Ordering::Relaxed);
        for _ in 0..40 {
            if self.written.load(Ordering::Relaxed) > before + 20 {
                return;
            }
            thread::park_timeout(Duration::from_millis(500));
        }
        panic!(
            "{} is not written any more\n{}",
            self.export,
            cluster.logs()
        );
    }

    /// Ends the guest, and compares what `node` serves with the acknowledged writes.
    fn end(self, cluster: &Cluster, node: usize) {
        self.stop.store(true, Ordering::Relaxed);
        let model = self.thread.join().unwrap();
        assert!(!model.is_empty());
        let address = cluster.nbd_address(node);
        let mut nbd = Nbd::attach_tcp(address, self.export, LIMIT).unwrap();
        for (block, number) in model {
            let found = nbd.read(block * BLOCK, 4096).unwrap();
            assert!(found == content(self.export, number), "block {block}");
        }
    }
}

fn server(cluster: &Cluster, node: usize, export: &str) -> (PathBuf, SocketAddr) {
    let socket = cluster.run_dir(node).join(format!("nbd/{export}.sock"));
    (socket, cluster.nbd_address(node))
}

fn write(
    export: &str,
    stop: &AtomicBool,
    written: &AtomicU64,
    server: &Mutex<(PathBuf, SocketAddr)>,
) -> BTreeMap<u64, u64> {
    let mut model = BTreeMap::new();
    let (mut number, mut by_tcp) = (0, false);
    while !stop.load(Ordering::Relaxed) {
        let (socket, address) = server.lock().unwrap().clone();
        by_tcp = !by_tcp;
        let attached = match by_tcp {
            true => Nbd::attach_tcp(address, export, LIMIT),
            false => Nbd::attach(&socket, export, LIMIT),
        };
        let Ok(mut nbd) = attached else {
            thread::park_timeout(Duration::from_millis(10));
            continue;
        };
        while !stop.load(Ordering::Relaxed) {
            match nbd.write(number % BLOCKS * BLOCK, &content(export, number)) {
                Ok(()) => model.insert(number % BLOCKS, number),
                Err(NbdFailure::Closed(why)) if !why.contains("answered") => break,
                Err(failure) => panic!("{export}, write {number}: {failure:?}"),
            };
            number += 1;
            written.store(number, Ordering::Relaxed);
        }
    }
    model
}

/// The content of a write; it differs between resources.
fn content(export: &str, number: u64) -> [u8; 4096] {
    let mut block = [export.as_bytes()[3]; 4096];
    block[..8].copy_from_slice(&number.to_le_bytes());
    block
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
    let mut cluster = Cluster::serving(&Setup {
        shards: 2,
        tcp: Tcp::Clear,
        ..Setup::default()
    });
    bring_up(&cluster, SECOND);
    let writers = [RES, SECOND].map(|export| Writer::start(&cluster, export));
    let go_on = |cluster: &Cluster| writers.iter().for_each(|it| it.goes_on(cluster));
    let before = [A, B].map(|node| turns_of_the_second(&cluster, node));
    go_on(&cluster);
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
    for node in [A, B] {
        cluster.adm(node, &["down", THIRD, "--force"]).ok();
    }
    let gone = Nbd::attach_tcp(address, THIRD, LIMIT).err();
    assert!(matches!(gone, Some(NbdFailure::Closed(_))), "{gone:?}");
    go_on(&cluster);

    cluster.adm(A, &["reexec"]).ok();
    go_on(&cluster);
    cluster.adm(A, &["wait-sync", RES]).ok();
    cluster.adm(A, &["wait-sync", SECOND]).ok();

    for writer in &writers {
        *writer.server.lock().unwrap() = server(&cluster, B, writer.export);
    }
    cluster.kill(A);
    go_on(&cluster);
    // The peer connects to the returned node, by one port for both resources.
    cluster.start(A);
    for name in [RES, SECOND] {
        wait_for("both are equal again", PATIENCE * 2, || {
            let waited = cluster.adm(B, &["wait-sync", name, "--timeout", "5s"]);
            (waited.code == Some(0)).then_some(())
        });
    }
    go_on(&cluster);
    for writer in writers {
        writer.end(&cluster, B);
    }
}

/// Within TLS, too, a client is accepted by one event loop and served by that of its resource.
#[test]
fn a_client_within_tls_is_served_by_the_event_loop_of_its_resource() {
    if !have(&["qemu-io"]) {
        return;
    }
    let site = Site::with(&Setup {
        shards: 2,
        tcp: Tcp::Tls,
        ..Setup::default()
    });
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
