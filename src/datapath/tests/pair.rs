//! Two nodes: replication over TCP between two shards.

use core::time::Duration;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use nbd_frontend::ClientCommand;
use replicator::engine::{AdminRequest, Event, Input};
use replicator::io::clock;
use replicator::protocol::{PREAMBLE_REPLY_LEN, PreambleReply, PreambleStatus};
use replicator::types::{AddId, ConnectionState, DiskState, InSync, NodeId, Places};

use super::clients::pattern;
use super::rig::{
    Guest, MakeBackend, NBD_CONNECTIONS_MAX, Node, RESOURCE, Register, SIZE, TIMEOUT, backends,
};
use super::tap::Tap;
use crate::api::ShardCommand;
use crate::buffers::GUEST_BYTES_MAX;
use crate::handover::{Moved, MovedTo};
use test_common::TestDir;
use twinblk_net::forward::ClientKind;
use twinblk_net::security::Security;
use twinblk_net::wire::Wire;

pub(super) struct Pair {
    pub(super) a: Node,
    pub(super) b: Node,
    pub(super) register: Register,
    pub(super) address: SocketAddr,
}

impl Pair {
    /// Both up, A Primary, B connected.
    fn start(backend: MakeBackend) -> Self {
        Self::start_with(backend, [None, None])
    }

    /// Like [`Self::start`], with keys for TLS.
    pub(super) fn start_with(backend: MakeBackend, security: [Option<Arc<Security>>; 2]) -> Self {
        Self::prepared(backend, security, |_| {})
    }

    /// Like [`Self::start_with`]; `prepare` is called for each node before its files are made.
    pub(super) fn prepared(
        backend: MakeBackend,
        security: [Option<Arc<Security>>; 2],
        prepare: impl Fn(&mut Node),
    ) -> Self {
        Self::routed(backend, security, prepare, |addresses| addresses)
    }

    /// Like [`Self::prepared`]; `route` gets A's addresses, and returns those that B dials.
    pub(super) fn routed(
        backend: MakeBackend,
        security: [Option<Arc<Security>>; 2],
        prepare: impl Fn(&mut Node),
        route: impl FnOnce([SocketAddr; 2]) -> [SocketAddr; 2],
    ) -> Self {
        Self::routed_in(TestDir::new("shard"), backend, security, prepare, route)
    }

    /// Like [`Self::routed`], with the files of both nodes in `dir`.
    pub(super) fn routed_in(
        dir: TestDir,
        backend: MakeBackend,
        [security_a, security_b]: [Option<Arc<Security>>; 2],
        prepare: impl Fn(&mut Node),
        route: impl FnOnce([SocketAddr; 2]) -> [SocketAddr; 2],
    ) -> Self {
        let dir = Arc::new(dir);
        let listeners = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        let [address, second] = [0, 1].map(|nr: usize| listeners[nr].local_addr().unwrap());
        // A path where nobody answers: the next one is tried.
        let closed = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let network = (listeners.into(), Vec::new(), security_a);
        let mut a = Node::start_secured(&dir, NodeId::A, network, backend);
        let [first, second] = route([address, second]);
        let network = (Vec::new(), vec![closed, first, second], security_b);
        let mut b = Node::start_secured(&dir, NodeId::B, network, backend);
        for node in [&mut a, &mut b] {
            prepare(node);
            node.create();
            node.up();
        }
        let mut register = Register::new();
        register.activate(&mut a, |_| {});
        Self {
            a,
            b,
            register,
            address,
        }
    }

    /// Waits until both disks have the same data.
    #[allow(
        clippy::disallowed_methods,
        reason = "the pause between two looks at the disks, which report no change"
    )]
    fn wait_equal(&self) {
        let deadline = clock::now().plus(TIMEOUT);
        while self.a.image() != self.b.image() {
            assert!(clock::now() < deadline, "the replicas stay different");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until B caught up, then commits it into `in_sync`.
    pub(super) fn add_b(&mut self) {
        self.a.wait_event(|event| *event == Event::ResyncDone);
        let view = self.register.view().number.next();
        let attempt = AddId(1);
        self.a.input(Input::BeginAdd { view, attempt });
        self.a
            .wait_event(|event| matches!(event, Event::AddPrepared { .. }));
        let committed = self
            .register
            .commit(NodeId::A, |view| view.in_sync = InSync::BOTH);
        self.a.input(Input::Committed(Box::new(committed)));
        self.b.input(Input::Learned(Box::new(*committed.view())));
        self.b
            .wait_engine(|state| state.disk == DiskState::UpToDate);
        self.a
            .wait_engine(|state| state.peer_disk == DiskState::UpToDate);
    }
}

#[test]
fn what_is_no_frame_is_counted_and_costs_only_the_connection() {
    let mut tap = None;
    let route = |[a, _]: [_; 2]| [tap.insert(Tap::before(a)).address; 2];
    let mut pair = Pair::routed(backends()[0], [None, None], |_| {}, route);
    pair.add_b();
    let calls = tap.as_ref().unwrap().calls();
    calls.last().unwrap().to_caller.send(&[0x55; 256]);
    pair.b.wait_state(|state| {
        let counted = state.by_path.iter().map(|it| it.invalid_frames);
        counted.sum::<u64>() == 1
    });
    pair.a.client().write(0, &pattern(4096, 1));
    pair.wait_equal();
}

#[test]
fn a_peer_is_resynced_mirrored_and_takes_over_with_every_acknowledged_write() {
    for backend in backends() {
        let mut pair = Pair::start(backend);
        let mut guest = pair.a.client();
        let before = pattern(3 << 20, 1);
        guest.write(4096, &before);
        pair.add_b();
        let during = pattern(2 << 20, 2);
        guest.write(1 << 20, &during);
        for nr in 0..300_u64 {
            let data = vec![nr.to_le_bytes()[0]; 4096];
            guest.submit(ClientCommand::Write {
                offset: (8 << 20) + nr * 4096,
                data: &data,
                fua: false,
            });
        }
        for _ in 0..300 {
            assert!(guest.next_reply().unwrap().result.is_ok());
        }
        guest.flush();
        assert!(pair.a.image() == pair.b.image(), "both replicas are equal");

        // A is gone: B drains, takes over, and serves the same.
        pair.a.input(Input::StepDown);
        assert!(guest.next_reply().is_none());
        let seal = pair.register.view().number;
        pair.b.input(Input::Drain { seal });
        pair.b
            .wait_event(|event| *event == Event::Drained { seal, ok: true });
        pair.register.activate(&mut pair.b, |view| {
            view.primary = NodeId::B;
            view.in_sync = InSync::only(NodeId::B);
        });
        let mut guest = pair.b.client();
        assert!(guest.read(1 << 20, 2 << 20) == during);
        assert!(guest.read(4096, 65_536) == before[..65_536]);
        guest.write(0, &[0xbb; 4096]);

        // A comes back as Secondary and gets what it missed.
        pair.a.input(Input::Learned(Box::new(pair.register.view())));
        pair.b.wait_event(|event| *event == Event::ResyncDone);
        guest.flush();
        // The guest needs only B, so its last write may still be on its way to A.
        pair.wait_equal();
    }
}

#[test]
fn a_cut_link_is_dialled_again_and_the_peer_catches_up() {
    for backend in backends() {
        let mut pair = Pair::start(backend);
        pair.add_b();
        let mut guest = pair.a.client();
        pair.b
            .input(Input::Admin(replicator::engine::AdminRequest::Disconnect));
        pair.b
            .wait_engine(|state| state.connection == ConnectionState::StandAlone);
        pair.a.wait_event(|event| *event == Event::PeerLost);
        // While the peer is in in_sync and away, the write is held, not answered.
        guest.submit(ClientCommand::Write {
            offset: 0,
            data: &[7; 4096],
            fua: false,
        });
        let committed = pair
            .register
            .commit(NodeId::A, |view| view.in_sync = InSync::only(NodeId::A));
        pair.a.input(Input::Committed(Box::new(committed)));
        assert!(guest.next_reply().unwrap().result.is_ok());
        pair.b.input(Input::Learned(Box::new(*committed.view())));
        pair.b
            .input(Input::Admin(replicator::engine::AdminRequest::Connect));
        pair.add_b();
        guest.write(4096, &[8; 4096]);
        guest.flush();
        assert!(pair.a.image() == pair.b.image());
    }
}

/// Story: the switch of the backplane dies, and beacons arrive by the LAN only. Writes under way continue by the other
/// path, and the view does not change.
#[test]
fn data_leave_a_path_that_fell_silent_and_nothing_is_lost() {
    for backend in backends() {
        let mut pair = Pair::start(backend);
        pair.add_b();
        pair.b.wait_state(|state| state.path == Some(1));
        pair.a.wait_state(|state| state.path == Some(0));
        let mut guest = pair.a.client();
        guest.write(0, &[6; 4096]);
        for nr in 0..64 {
            guest.submit(ClientCommand::Write {
                offset: nr * 4096,
                data: &[7; 4096],
                fua: false,
            });
        }
        guest.send();
        pair.b.hear_paths(0b010);
        for _ in 0..64 {
            assert!(guest.next_reply().unwrap().result.is_ok());
        }
        pair.b.wait_state(|state| state.path == Some(2));
        pair.a.wait_state(|state| state.path == Some(1));
        guest.flush();
        assert!(pair.a.image() == pair.b.image());
        // The listening side notices silent paths, too, and may be the only one that does.
        pair.a.hear_paths(0b10);
        guest.write(4096, &[8; 4096]);
        guest.flush();
        assert!(pair.a.image() == pair.b.image());
    }
}

/// Story: the link was cut under a guest that had just been migrated. Both nodes ended their session, and neither ended
/// the guest's own connection to the Primary: the guest hung for minutes after the repair, and its old writes could
/// still arrive then.
#[test]
fn a_client_that_the_peer_passes_on_is_cut_off_with_the_session() {
    for backend in backends() {
        let mut pair = Pair::prepared(backend, [None, None], |node| node.forwards = true);
        pair.add_b();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        pair.a.send(ShardCommand::Moved(Moved(MovedTo::Forwarded(
            RESOURCE,
            Wire::Clear(stream),
            ClientKind::Unknown,
        ))));
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.read_exact(&mut [0; PREAMBLE_REPLY_LEN]).unwrap();
        let mut guest = Guest::greet(UnixStream::from(OwnedFd::from(client)), "r0").unwrap();
        guest.write(0, &[1; 4096]);
        // Not the peer, which may notice nothing.
        pair.a.input(Input::Admin(AdminRequest::Interrupt));
        assert_eq!(guest.rest(), 0);
    }
}

#[test]
fn strangers_on_the_data_port_are_shown_out() {
    for backend in backends() {
        let mut pair = Pair::start(backend);
        let dial = || {
            let stream = TcpStream::connect(pair.address).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            stream
        };
        let mut rude = dial();
        rude.write_all(b"GET / HTTP/1.1\r\nHost: localhost and quite a lot more of it\r\n\r\n")
            .unwrap();
        assert_eq!(rude.read(&mut [0; 64]).unwrap_or(0), 0);
        let _silent: Vec<TcpStream> = (0..80).map(|_| dial()).collect();
        let mut foreign = dial();
        let preamble = replicator::protocol::Preamble {
            versions: replicator::protocol::VersionRange::OURS,
            cluster: 0xbad,
            resource: replicator::types::ResourceId(1),
            from: NodeId::B,
            session: replicator::types::SessionId(5),
        };
        foreign.write_all(&preamble.encode()).unwrap();
        let mut reply = [0; PREAMBLE_REPLY_LEN];
        foreign.read_exact(&mut reply).unwrap();
        assert_eq!(
            PreambleReply::parse(&reply).unwrap().status,
            PreambleStatus::Cluster
        );
        assert_eq!(foreign.read(&mut [0; 8]).unwrap_or(0), 0);
        pair.add_b();
    }
}

#[test]
fn guests_that_never_read_their_answers_do_not_hold_up_the_peer() {
    // A past bug: each guest may have 96 MiB of answers. Together they took all memory, and the peer's
    // acknowledgements were not received any more.
    for backend in backends() {
        let mut pair = Pair::start(backend);
        pair.add_b();
        let mut honest = pair.a.client();
        let all = u32::try_from(SIZE).unwrap();
        // Zeroes would be reported as a hole instead of being sent, and would take no memory.
        honest.write(0, &vec![1; all as usize]);
        let mut deaf: Vec<Guest> = (1..NBD_CONNECTIONS_MAX).map(|_| pair.a.client()).collect();
        for guest in &mut deaf {
            for _ in 0..6 {
                guest.submit(ClientCommand::Read {
                    offset: 0,
                    len: all,
                });
            }
            guest.send();
        }
        pair.a.wait_engine(|state| {
            state.inflight == 0 && state.counters.read_bytes >= GUEST_BYTES_MAX as u64 * 3 / 4
        });
        for nr in 0..100 {
            honest.write(nr * 4096, &[7; 4096]);
        }
        assert_eq!(honest.read(8192, 4096), vec![7; 4096]);
        pair.a.wait_engine(|state| {
            state.inflight == 0 && state.counters.read_bytes < GUEST_BYTES_MAX as u64 * 5 / 4
        });
        // Guests that read after all get every answer, including those that waited for memory.
        for guest in &mut deaf {
            for _ in 0..6 {
                let answer = guest.next_reply().unwrap().result.unwrap();
                assert_eq!(answer.len(), all as usize);
            }
        }
    }
}

/// Asks for zeroes on the condition that they take less time than a write; returns the error of the answer.
fn ask_for_fast_zeroes(node: &Node) -> u32 {
    let mut stream = UnixStream::connect(node.socket()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let handshake = b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x02r0";
    stream.write_all(handshake).unwrap();
    // The greeting, then size and flags of the export.
    stream.read_exact(&mut [0; 18 + 10]).unwrap();
    let fast_zeroes = b"\x25\x60\x95\x13\0\x10\0\x06";
    let (cookie_and_offset, len) = ([0_u8; 16], 4096_u32.to_be_bytes());
    let request = [&fast_zeroes[..], &cookie_and_offset[..], &len[..]].concat();
    stream.write_all(&request).unwrap();
    let mut answer = [0; 16];
    stream.read_exact(&mut answer).unwrap();
    u32::from_be_bytes([answer[4], answer[5], answer[6], answer[7]])
}

/// Story: `qemu-img convert` zeroes the whole volume first if that is fast. Here it would be, but the peer has a thin
/// LV, and would write everything twice.
#[test]
fn zeroes_are_only_fast_if_they_are_on_both_nodes() {
    const ENOTSUP: u32 = 95;
    let mut pair = Pair::start(backends()[0]);
    pair.add_b();
    assert_eq!(ask_for_fast_zeroes(&pair.a), 0);
    let unmaps = AdminRequest::Unmaps(Places::from_bits(0));
    pair.b.input(Input::Admin(unmaps));
    // The peer's acknowledgement arrives after its report.
    pair.a.client().write(0, &[1; 4096]);
    assert_eq!(ask_for_fast_zeroes(&pair.a), ENOTSUP);
}
