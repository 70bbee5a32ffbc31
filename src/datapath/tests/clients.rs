//! One node alone: what guests see of it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use core::time::Duration;

use nbd_frontend::{ClientCommand, ClientError};
use replicator::engine::{AdminRequest, Event, HeldReason, Input};
use replicator::io::clock;
use replicator::types::NodeId;

use super::rig::{Guest, NBD_CONNECTIONS_MAX, Node, RESOURCE, Register, SIZE, backends};
use crate::Surroundings;
use crate::api::{AttachFailure, NbdAccess, ShardCommand, ShardEvent};
use crate::buffers::SUSPENDED_BYTES_MAX;
use test_common::TestDir;
use twinblk_host::config::NbdAllow;

/// Runs the test on a node that serves alone, on each backend.
fn each_primary(test: impl Fn(&mut Node, &mut Register)) {
    for backend in backends() {
        let dir = Arc::new(TestDir::new("shard"));
        let mut node = Node::start(&dir, NodeId::A, Vec::new(), Vec::new(), backend);
        node.create();
        node.up();
        let mut register = Register::new();
        register.activate(&mut node, |_| {});
        test(&mut node, &mut register);
    }
}

/// A pattern that differs in every block.
pub(super) fn pattern(len: usize, seed: u8) -> Vec<u8> {
    (0..len)
        .map(|at| seed.wrapping_add((at / 512 + at % 7).to_le_bytes()[0]))
        .collect()
}

#[test]
fn a_guest_reads_back_what_it_wrote_whatever_the_alignment_and_length() {
    each_primary(|node, _| {
        let mut guest = node.client();
        assert_eq!(guest.size(), SIZE);
        let mut model = vec![0; usize::try_from(SIZE).unwrap()];
        for (seed, (offset, len)) in (1..).zip([
            (0, 4096),
            (1, 1),
            (4095, 2),
            (100_000, 70_001),
            (8192, 1 << 20),
            (65_536, 5 << 20),
        ]) {
            let data = pattern(len, seed);
            guest.write(offset, &data);
            let at = usize::try_from(offset).unwrap();
            model[at..at + len].copy_from_slice(&data);
        }
        let zeroes = ClientCommand::WriteZeroes {
            offset: 10_000,
            len: 50_000,
            no_hole: false,
            fua: true,
        };
        assert!(guest.run(zeroes).result.is_ok());
        model[10_000..60_000].fill(0);
        guest.flush();
        assert!(guest.read(0, u32::try_from(SIZE).unwrap()) == model);
        for (offset, len) in [(3, 5), (99_999, 4097), (4 << 20, 1 << 20)] {
            let at = usize::try_from(offset).unwrap();
            let expected = &model[at..at + usize::try_from(len).unwrap()];
            assert!(
                guest.read(offset, len) == expected,
                "{len} bytes at {offset}"
            );
        }
        guest.disconnect();
        assert!(node.image() == model, "what is on the disk");
    });
}

#[test]
fn many_requests_at_once_are_all_answered() {
    each_primary(|node, _| {
        let mut guest = node.client();
        for round in 0..4_u8 {
            for nr in 0..500_u64 {
                let data = vec![round.wrapping_add(nr.to_le_bytes()[0]); 4096];
                guest.submit(ClientCommand::Write {
                    offset: nr * 4096,
                    data: &data,
                    fua: nr % 50 == 0,
                });
            }
            for _ in 0..500 {
                assert_eq!(guest.next_reply().unwrap().result, Ok(Vec::new()));
            }
        }
        let all = guest.read(0, 500 * 4096);
        for (nr, block) in all.chunks(4096).enumerate() {
            let expected = 3_u8.wrapping_add(nr.to_le_bytes()[0]);
            assert!(block.iter().all(|&byte| byte == expected), "block {nr}");
        }
    });
}

#[test]
fn a_node_that_is_not_primary_refuses_the_handshake_at_once() {
    for backend in backends() {
        let dir = Arc::new(TestDir::new("shard"));
        let mut node = Node::start(&dir, NodeId::A, Vec::new(), Vec::new(), backend);
        node.create();
        node.up();
        let begin = clock::now();
        let refused = Guest::connect(&node.socket()).err().unwrap();
        assert!(matches!(refused, ClientError::Refused { .. }), "{refused}");
        assert!(clock::now().since(begin) < Duration::from_secs(1));
    }
}

#[test]
fn stepping_down_drops_the_clients_without_an_answer_and_coming_back_serves_new_ones() {
    each_primary(|node, register| {
        let mut guest = node.client();
        guest.write(0, &[1; 4096]);
        node.wait_state(|state| state.nbd_clients.len() == 1);
        node.input(Input::StepDown);
        assert!(guest.next_reply().is_none(), "closed, not answered");
        node.wait_state(|state| state.nbd_clients.is_empty());
        assert!(matches!(
            Guest::connect(&node.socket()),
            Err(ClientError::Refused { .. })
        ));
        register.activate(node, |_| {});
        let mut guest = node.client();
        assert_eq!(guest.read(0, 4096), vec![1; 4096]);
    });
}

#[test]
fn more_clients_than_allowed_are_refused_and_a_vanished_one_makes_room() {
    each_primary(|node, _| {
        let mut guests: Vec<Guest> = (0..NBD_CONNECTIONS_MAX).map(|_| node.client()).collect();
        assert!(matches!(
            Guest::connect(&node.socket()),
            Err(ClientError::Refused { .. })
        ));
        for (nr, guest) in (0..).zip(&mut guests) {
            guest.write(nr * 4096, &[9; 4096]);
        }
        node.wait_state(|state| state.nbd_clients.len() == NBD_CONNECTIONS_MAX);
        assert!(node_client_pid_is_ours(node));
        drop(guests.pop());
        node.wait_state(|state| state.nbd_clients.len() == NBD_CONNECTIONS_MAX - 1);
        node.client().write(0, &[8; 4096]);
    });
}

fn node_client_pid_is_ours(node: &mut Node) -> bool {
    let ours = i32::try_from(std::process::id()).unwrap();
    node.newest_clients()
        .iter()
        .all(|client| client.pid == Some(ours))
}

#[test]
fn garbage_and_silence_on_the_socket_harm_nobody() {
    each_primary(|node, _| {
        let mut guest = node.client();
        let idle: Vec<UnixStream> = (0..100)
            .map(|_| UnixStream::connect(node.socket()).unwrap())
            .collect();
        let mut rude = UnixStream::connect(node.socket()).unwrap();
        rude.write_all(&[0xff; 10_000]).unwrap();
        let mut greeting = Vec::new();
        drop(rude.read_to_end(&mut greeting));
        guest.write(0, &[5; 4096]);
        node.client().write(4096, &[6; 4096]);
        drop(idle);
        assert_eq!(guest.read(4095, 2), [5, 6]);
    });
}

#[test]
fn a_guest_that_leaves_in_the_middle_of_a_payload_leaves_nothing_behind() {
    each_primary(|node, _| {
        for sent in [10, 100, 70_000, 1 << 20] {
            let mut guest = node.client();
            guest.send_part_of_a_write(0, 2 << 20, sent);
        }
        let mut guest = node.client();
        assert_eq!(guest.read(0, 4096), vec![0; 4096], "half a write is none");
        node.wait_state(|state| state.nbd_clients.len() == 1);
    });
}

#[test]
fn a_removed_resource_lets_go_of_its_socket_and_devices() {
    each_primary(|node, _| {
        let mut guest = node.client();
        guest.write(0, &[1; 4096]);
        node.input(Input::StepDown);
        node.remove();
        assert!(matches!(
            node.wait_shard_event(),
            ShardEvent::Removed { .. }
        ));
        assert!(!node.socket().exists());
        assert!(guest.next_reply().is_none());
        node.add();
        node.attach();
        node.wait_event(|event| matches!(event, Event::Attached(Ok(_))));
    });
}

#[test]
fn devices_that_cannot_be_used_are_named() {
    for backend in backends() {
        let dir = Arc::new(TestDir::new("shard"));
        let mut node = Node::start(&dir, NodeId::A, Vec::new(), Vec::new(), backend);
        node.add();
        node.attach();
        let ShardEvent::OpenFailed { error, .. } = node.wait_shard_event() else {
            panic!()
        };
        assert!(
            error.to_string().contains("0.img does not exist"),
            "{error}"
        );
        node.wait_state(|state| matches!(state.attach_error, Some(AttachFailure::Open(_))));
        node.create();
        std::fs::write(dir.join("0.md"), vec![7; 1 << 20]).unwrap();
        node.attach();
        let attached = node.wait_event(|event| matches!(event, Event::Attached(_)));
        assert!(matches!(attached, Event::Attached(Err(_))), "{attached:?}");
        node.create();
        node.attach();
        node.wait_event(|event| matches!(event, Event::Attached(Ok(_))));
        node.wait_state(|state| state.attach_error.is_none() && state.io_backend.is_some());
    }
}

#[test]
fn a_socket_that_cannot_be_made_is_reported_with_its_path() {
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::start(&dir, NodeId::A, Vec::new(), Vec::new(), backends()[0]);
    std::fs::create_dir(node.socket()).unwrap();
    node.add();
    let ShardEvent::AddFailed { error, .. } = node.wait_shard_event() else {
        panic!()
    };
    assert!(error.contains("0.sock"), "{error}");
    node.send(ShardCommand::Remove {
        resource: replicator::types::ResourceId(1),
    });
    assert!(matches!(
        node.wait_shard_event(),
        ShardEvent::Removed { .. }
    ));
}

/// When the first client dies, nothing more is received from it: its writes take all the memory for held ones.
#[test]
fn nothing_of_a_client_that_died_while_writes_were_held_lands_after_its_successor_read() {
    each_primary(|node, _| {
        let mut first = node.client();
        node.input(Input::Admin(AdminRequest::SuspendIo));
        node.wait_engine(|engine| engine.held == Some(HeldReason::User));
        let piece = vec![7; 1 << 20];
        for _ in 0..SUSPENDED_BYTES_MAX / piece.len() {
            first.submit(ClientCommand::Write {
                offset: 0,
                data: &piece,
                fua: false,
            });
        }
        let offset = 4 << 20;
        first.submit(ClientCommand::Write {
            offset,
            data: &[8; 4096],
            fua: false,
        });
        first.send();
        node.wait_engine(|engine| engine.inflight >= SUSPENDED_BYTES_MAX / piece.len());
        drop(first);
        let mut second = node.client();
        let before = second.read(offset, 4096);
        node.input(Input::Admin(AdminRequest::ResumeIo));
        node.wait_engine(|engine| engine.held.is_none());
        second.write(8 << 20, &[1; 4096]);
        second.flush();
        assert!(second.read(offset, 4096) == before);
        assert!(
            second.read(0, 4096) == [0; 4096],
            "what was held is dropped, too"
        );
    });
}

/// A client that said goodbye and waits for its answers gets all of them, though another client comes meanwhile.
#[test]
fn a_client_that_only_sends_nothing_more_is_no_dead_one() {
    each_primary(|node, _| {
        let mut first = node.client();
        node.input(Input::Admin(AdminRequest::SuspendIo));
        node.wait_engine(|engine| engine.held == Some(HeldReason::User));
        for nr in 0..300 {
            first.submit(ClientCommand::Write {
                offset: nr * 512,
                data: &[7; 512],
                fua: false,
            });
        }
        first.end_sending();
        node.wait_engine(|engine| engine.inflight >= 128);
        let mut second = node.client();
        node.input(Input::Admin(AdminRequest::ResumeIo));
        // Each answer is a chunk of 20 bytes without payload.
        assert_eq!(first.rest(), 300 * 20);
        assert!(second.read(299 * 512, 512) == [7; 512]);
    });
}

/// A client that ends without a goodbye and still reads gets no I/O error for a write that was never begun.
#[test]
fn a_client_that_ends_while_its_writes_are_held_is_told_no_error() {
    each_primary(|node, _| {
        let mut guest = node.client();
        node.input(Input::Admin(AdminRequest::SuspendIo));
        node.wait_engine(|engine| engine.held == Some(HeldReason::User));
        guest.submit(ClientCommand::Write {
            offset: 0,
            data: &[7; 4096],
            fua: false,
        });
        guest.send();
        node.wait_engine(|engine| engine.inflight >= 1);
        guest.end_silently();
        assert_eq!(guest.rest(), 0, "closed without a word");
        node.input(Input::Admin(AdminRequest::ResumeIo));
        assert!(node.client().read(0, 4096) == [0; 4096]);
    });
}

/// The first client has as many requests in flight as a client may have. Without `suspend-io`, that happens while the
/// peer is away.
#[test]
fn nothing_of_a_client_that_died_with_all_it_may_have_in_flight_lands_after_its_successors() {
    each_primary(|node, _| {
        let mut first = node.client();
        node.input(Input::Admin(AdminRequest::SuspendIo));
        node.wait_engine(|engine| engine.held == Some(HeldReason::User));
        let offset = 4 << 20;
        // More than a session passes on: the last ones stay in it.
        for nr in 0..400 {
            let (offset, data) = match nr {
                399 => (offset, [8; 512]),
                _ => (0, [7; 512]),
            };
            first.submit(ClientCommand::Write {
                offset,
                data: &data,
                fua: false,
            });
        }
        first.send();
        node.wait_engine(|engine| engine.inflight >= 128);
        drop(first);
        // Its write waits, too, and is the newer one.
        let mut second = node.client();
        second.submit(ClientCommand::Write {
            offset,
            data: &[9; 512],
            fua: false,
        });
        second.send();
        node.input(Input::Admin(AdminRequest::ResumeIo));
        assert_eq!(second.next_reply().unwrap().result, Ok(Vec::new()));
        second.flush();
        assert!(second.read(offset, 512) == [9; 512]);
    });
}

/// More requests than a session takes at once, so that most are still unread when the first answer cannot be
/// delivered.
const QUEUED: u64 = 400;

fn queue_writes(guest: &mut Guest, byte: u8) {
    for nr in 0..QUEUED {
        guest.submit(ClientCommand::Write {
            offset: nr * 512,
            data: &[byte; 512],
            fua: false,
        });
    }
}

/// Story: a script sends its writes and closes without reading an answer, and another client reads the blocks at once.
#[test]
fn what_was_sent_before_a_goodbye_is_done_though_nobody_listens() {
    each_primary(|node, _| {
        for byte in 1..20 {
            let mut guest = node.client();
            queue_writes(&mut guest, byte);
            guest.leave();
            let len = u32::try_from(QUEUED * 512).unwrap();
            let found = node.client().read(0, len);
            let missing = found.iter().position(|it| *it != byte);
            assert_eq!(missing, None, "round {byte}");
        }
        node.wait_state(|state| state.nbd_clients.is_empty());
    });
}

/// A client leaves without a goodbye while another one stays attached, and its successor writes the same blocks.
#[test]
fn nothing_of_a_client_that_has_left_lands_on_what_its_successor_wrote() {
    each_primary(|node, _| {
        let mut beside = node.client();
        for round in 1..20 {
            let mut first = node.client();
            queue_writes(&mut first, round);
            first.send();
            drop(first);
            let mut second = node.client();
            queue_writes(&mut second, 100 + round);
            for _ in 0..QUEUED {
                assert_eq!(second.next_reply().unwrap().result, Ok(Vec::new()));
            }
            // Anything left of the first client would have landed by then.
            node.wait_state(|state| state.nbd_clients.len() == 2);
            beside.flush();
            let found = beside.read(0, u32::try_from(QUEUED * 512).unwrap());
            assert!(found.iter().all(|it| *it == 100 + round), "round {round}");
        }
    });
}

/// Asks for the default export.
const GO: &[u8] = b"IHAVEOPT\0\0\0\x07\0\0\0\x06\0\0\0\0\0\0";
/// Types of the first reply to it.
const INFO: [u8; 4] = [0, 0, 0, 3];
pub(super) const POLICY: [u8; 4] = [0x80, 0, 0, 2];

/// Reads the greeting and sends the client's flags.
pub(super) fn greeted<S: Read + Write>(mut stream: S) -> S {
    stream.read_exact(&mut [0; 18]).unwrap();
    stream.write_all(&3_u32.to_be_bytes()).unwrap();
    stream
}

/// Sends an option; returns its number and the type of the first reply.
pub(super) fn asked(client: &mut (impl Read + Write), option: &[u8]) -> (u8, [u8; 4]) {
    client.write_all(option).unwrap();
    let mut head = [0; 20];
    client.read_exact(&mut head).unwrap();
    let mut data = vec![0; usize::from(head[19])];
    client.read_exact(&mut data).unwrap();
    (head[11], [head[12], head[13], head[14], head[15]])
}

/// These clients were offered a volume when they connected.
#[test]
fn a_client_in_its_handshake_is_told_why_there_is_nothing_to_be_had_any_more() {
    each_primary(|node, _| {
        let connect = || greeted(UnixStream::connect(node.socket()).unwrap());
        let (mut late, mut later) = (connect(), connect());
        let all: Vec<Guest> = (0..NBD_CONNECTIONS_MAX).map(|_| node.client()).collect();
        assert_eq!(asked(&mut late, GO), (7, POLICY), "all places are taken");
        drop(all);
        node.input(Input::StepDown);
        node.remove();
        node.wait_shard_event();
        let list = b"IHAVEOPT\0\0\0\x03\0\0\0\0";
        let shutdown = [0x80, 0, 0, 7];
        assert_eq!(asked(&mut later, list), (3, shutdown));
    });
}

#[test]
fn clients_by_tcp_are_told_that_the_daemon_stops() {
    let dir = Arc::new(TestDir::new("shard"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut node = Node::reached_by_tcp(&dir, Surroundings::real(), listener);
    node.create();
    node.up();
    let connect = || greeted(TcpStream::connect(address).unwrap());
    let early = connect();
    node.send(ShardCommand::Closing);
    for mut client in [early, connect()] {
        assert_eq!(asked(&mut client, GO), (7, [0x80, 0, 0, 7]));
    }
}

/// The configuration is applied, and then the resource is taken down, while clients are in their handshake.
#[test]
fn a_client_by_tcp_in_its_handshake_gets_an_answer_whatever_has_changed() {
    let dir = Arc::new(TestDir::new("shard"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut node = Node::reached_by_tcp(&dir, Surroundings::real(), listener);
    node.create();
    node.up();
    Register::new().activate(&mut node, |_| {});
    let connect = || greeted(TcpStream::connect(address).unwrap());
    let allow = |node: &Node, allowed| {
        let access = NbdAccess {
            has_default: true,
            allowed: BTreeMap::from([(RESOURCE, allowed)]),
        };
        node.send(ShardCommand::NbdAccess(Box::new(access)));
    };
    let (mut same, mut forbidden) = (connect(), connect());
    allow(&node, None);
    assert_eq!(asked(&mut same, GO), (7, INFO), "nothing changed for it");
    allow(&node, Some(NbdAllow::default()));
    assert_eq!(asked(&mut forbidden, GO), (7, POLICY));
    allow(&node, None);
    let mut late = connect();
    node.input(Input::StepDown);
    node.remove();
    node.wait_shard_event();
    assert_eq!(asked(&mut late, GO), (7, POLICY));
}
