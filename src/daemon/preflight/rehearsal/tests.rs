//! Rehearsals beside a real start, on loopback.

use std::fs::File;
use std::net::UdpSocket;
use std::path::PathBuf;

use nix::fcntl::Flock;
use test_common::TestDir;

use super::*;
use crate::preflight::start::{Acquired, Start};
use twinblk_host::config::{FileKind, SourceFile, WatchdogMode, parse};
use twinblk_host::voter_store::VoterStore;
use twinblk_os::listeners::InheritedSockets;

type Started = Acquired<(TcpListener, UdpSocket), Flock<File>, VoterStore>;

/// One node, whose own port is chosen by the kernel.
struct Node {
    id: NodeId,
    dir: TestDir,
    run_dir: PathBuf,
    state_dir: PathBuf,
}

impl Node {
    fn new(id: NodeId) -> Self {
        let dir = TestDir::new("start");
        let (run_dir, state_dir) = (dir.join("run"), dir.join("state"));
        Self {
            id,
            dir,
            run_dir,
            state_dir,
        }
    }

    fn site(&self) -> Site<'_> {
        Site {
            run_dir: &self.run_dir,
            state_dir: &self.state_dir,
            serves_metrics: true,
        }
    }

    /// A configuration with further `keys`.
    fn config(&self, keys: &str) -> Config {
        let metrics = if keys.contains("metrics") {
            ""
        } else {
            "metrics.listen = ''"
        };
        let text = format!(
            "cluster.name = 'lab'\nnet.tls = 'off'\n{metrics}\n{keys}\n\
             node.a.address = ['127.0.0.1:1']\nnode.b.address = ['127.0.0.1:2']\n\
             node.c = {{ role = 'arbitrator', address = ['127.0.0.1:3'] }}\n\
             resource.web.volume = [{{ id = 0, disk = '/d', meta = '/m' }}]\n"
        );
        let (kind, path) = (FileKind::Cluster, "lab.toml".to_owned());
        let config = parse(&[SourceFile { kind, path, text }]).unwrap().config;
        self.at(config, SocketAddr::from(([127, 0, 0, 1], 0)))
    }

    fn at(&self, mut config: Config, address: SocketAddr) -> Config {
        config.nodes[self.id.index()].written_addresses[0].socket = address;
        config
    }

    fn start(&self, mut config: Config) -> Result<Started, ErrorReport> {
        Local::read(&mut config, self.id, &self.state_dir)?;
        let mut start = Start {
            bind: prepare::bind,
            inherited: &mut InheritedSockets::default(),
        };
        acquire(&mut start, self.site(), &config, self.id)
    }

    fn consequences(&self, config: Config, predecessor: &Predecessor) -> Vec<&'static str> {
        let setbacks = rehearse(self.site(), config, self.id, predecessor);
        setbacks.iter().map(Setback::consequence).collect()
    }
}

fn holding(tcp: &[SocketAddr], udp: &[SocketAddr]) -> Predecessor {
    Predecessor {
        tcp: Some(tcp.to_vec()),
        udp: Some(udp.to_vec()),
        ..Predecessor::default()
    }
}

fn taken() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

#[test]
fn a_rehearsal_predicts_what_the_start_does_and_creates_nothing() {
    let (_other, taken) = taken();
    let long = "x".repeat(100);
    for (keys, expected) in [
        (String::new(), None),
        ("nbd.socket-dir = 'DIR/new/{node}'".to_owned(), None),
        (
            "nbd.socket-dir = 'DIR/file/{node}'".to_owned(),
            Some("not start"),
        ),
        (
            "nbd.socket-dir = 'DIR/dangling/{node}'".to_owned(),
            Some("not start"),
        ),
        (
            "nbd.socket-dir = '/proc/{node}'".to_owned(),
            Some("not start"),
        ),
        (
            format!("nbd.socket-dir = 'DIR/{long}/{{node}}'"),
            Some("not serve every volume"),
        ),
        (
            format!("metrics.listen = '{taken}'"),
            Some("not serve metrics"),
        ),
        // TEST-NET-1: no machine has it yet.
        ("metrics.listen = '192.0.2.1:0'".to_owned(), None),
        (
            format!("nbd.listen.a = '{taken}'"),
            Some("not serve NBD over TCP"),
        ),
    ] {
        let node = Node::new(NodeId::A);
        fs::write(node.dir.join("file"), "").unwrap();
        std::os::unix::fs::symlink("nowhere", node.dir.join("dangling")).unwrap();
        let config = node.config(&keys.replace("DIR", node.dir.to_str().unwrap()));
        let predicted = node.consequences(config.clone(), &holding(&[], &[]));
        assert_eq!(predicted, Vec::from_iter(expected), "{keys}");
        assert_eq!(fs::read_dir(&*node.dir).unwrap().count(), 2, "{keys}");
        let real = node.start(config).map_or(Some("not start"), |started| {
            let Optional {
                listeners,
                shortfalls,
            } = &started.optional;
            let mut all = listeners
                .iter()
                .flat_map(|it| it.shortfalls())
                .chain(shortfalls);
            all.next().map(|it| it.need.consequence())
        });
        assert_eq!(real, expected, "{keys}");
    }
}

#[test]
fn only_the_addresses_of_the_running_daemon_may_be_in_use() {
    for id in [NodeId::A, NodeId::ARBITRATOR] {
        let node = Node::new(id);
        let (_tcp, tcp) = taken();
        let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();
        let udp = datagrams.local_addr().unwrap();
        let starts = |address: SocketAddr, predecessor: Predecessor| {
            let config = node.at(node.config(""), address);
            node.consequences(config, &predecessor).is_empty()
        };
        assert!(starts(tcp, holding(&[tcp], &[tcp])));
        assert!(starts(tcp, Predecessor::default()));
        assert!(!starts(tcp, holding(&[], &[])));
        let same_port = SocketAddr::from(([127, 0, 0, 2], tcp.port()));
        assert!(!starts(tcp, holding(&[same_port], &[same_port])));
        assert!(!starts(udp, holding(&[udp], &[])));
    }
}

#[test]
fn the_directories_of_the_running_daemon_stay_locked_and_usable() {
    let node = Node::new(NodeId::A);
    let _running = node.start(node.config("")).unwrap();
    assert_eq!(
        node.consequences(node.config(""), &holding(&[], &[])),
        [""; 0]
    );
    let second = node.start(node.config("")).err().unwrap();
    assert_eq!(second.id, Code::AlreadyRunning);
    fs::write(node.state_dir.join("voter-store"), [0xa5; 4096]).unwrap();
    assert_eq!(
        node.consequences(node.config(""), &holding(&[], &[])),
        ["not start"]
    );
}

#[test]
fn two_listeners_cannot_both_get_the_address_of_the_running_daemon() {
    let (node, (_own, own)) = (Node::new(NodeId::A), taken());
    let config = node.config(&format!("nbd.listen.a = '{own}'\nmetrics.listen = '{own}'"));
    assert_eq!(
        node.consequences(config, &holding(&[own], &[])),
        ["not serve metrics"]
    );
}

#[test]
fn what_the_running_daemon_lacks_too_is_no_setback() {
    let (node, (_other, taken)) = (Node::new(NodeId::A), taken());
    let mut config = node.config(&format!("metrics.listen = '{taken}'"));
    // No host has a watchdog for this timing.
    config.quorum.timing = twinblk_host::config::TimingProfile::Fast;
    config.quorum.watchdog = WatchdogMode::Required;
    let mut predecessor = holding(&[], &[]);
    assert_eq!(
        node.consequences(config.clone(), &predecessor),
        ["not run guests", "not serve metrics"]
    );
    predecessor.lacking = vec![Need::Watchdog, Need::MetricsAddress(taken)];
    assert_eq!(node.consequences(config, &predecessor), [""; 0]);
}

#[test]
fn another_libvirt_has_to_answer_if_a_guest_needs_it() {
    let node = Node::new(NodeId::A);
    let predecessor = Predecessor {
        libvirt: Some("qemu:///system".to_owned()),
        ..holding(&[], &[])
    };
    for (guest, expected) in [
        ("", None),
        ("resource.web.guest.domain = 'web'", Some("not run guests")),
    ] {
        let config = node.config(&format!("node.a.libvirt = 'misspelt:///system'\n{guest}"));
        assert_eq!(
            node.consequences(config, &predecessor),
            Vec::from_iter(expected)
        );
    }
}

#[test]
fn programs_of_this_and_of_earlier_versions_learn_the_held_ports() {
    let own = SocketAddr::from(([10, 0, 0, 1], 7790));
    let predecessor = Predecessor {
        lacking: vec![Need::Watchdog],
        ..holding(&[own], &[own])
    };
    let variables = [(PREDECESSOR, predecessor.to_json())];
    let read = |variables: &[(&str, String)]| {
        Predecessor::from_variables(|name| {
            variables
                .iter()
                .find(|it| it.0 == name)
                .map(|it| it.1.clone())
        })
    };
    assert_eq!(read(&variables), predecessor);
    assert!(read(&[(HELD_PORTS, "7790".to_owned())]).is_too_old());
    assert!(!read(&[]).is_too_old());
    assert_eq!(read(&[]), Predecessor::default());
}
