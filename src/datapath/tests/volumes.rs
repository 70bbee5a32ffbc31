//! A resource with two volumes: one replica on two disks.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::sync_channel;

use nbd_frontend::{ClientCommand, ClientError};
use replicator::engine::{AdminRequest, Event, HeldReason, Input};
use replicator::io::Disk;
use replicator::protocol::SessionRefusal;
use replicator::types::{
    BLOCK_LEN, BlockCount, BlockIndex, DiskState, NodeId, Role, VolumeId, VolumeRow,
};

use super::clients::{POLICY, asked, greeted, pattern};
use super::faulty::Faults;
use super::pair::Pair;
use super::rig::{Guest, Node, RESOURCE, Register, SIZE, TIMEOUT, backends};
use crate::api::ShardCommand;
use crate::{Surroundings, engines};
use test_common::TestDir;

/// Where the second volume begins: at the boundary neither of an extent nor of a bitmap page.
const START: u64 = 5 << 20;

fn alone_in(surroundings: Surroundings) -> Node {
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::alone_in(&dir, surroundings, engines());
    node.split_at(START);
    node.create();
    node.up();
    node
}

fn serving(surroundings: Surroundings) -> Node {
    let mut node = alone_in(surroundings);
    Register::new().activate(&mut node, |_| {});
    node
}

#[test]
fn each_client_has_its_own_volume_and_no_byte_of_the_others() {
    let mut node = serving(Surroundings::real());
    let attach = |name| Guest::connect_to(&node.socket(), name);
    let (mut data, mut log) = (attach("r0").unwrap(), attach("r0/5").unwrap());
    assert_eq!(attach("r0/0").unwrap().size(), START, "the other name");
    let unknown = attach("r0/1").map(|_| ());
    assert!(
        matches!(unknown, Err(ClientError::Refused { .. })),
        "{unknown:?}"
    );
    assert_eq!((data.size(), log.size()), (START, SIZE - START));
    let (of_data, of_log) = (pattern(1 << 20, 1), pattern(1 << 20, 2));
    // The last bytes of one volume and the first of the other, not aligned.
    data.write(START - (1 << 20), &of_data);
    log.write(0, &of_log[..(1 << 20) - 7]);
    log.write(SIZE - START - 512, &of_log[..512]);
    assert_eq!(log.read(0, 512), of_log[..512]);
    let beyond = data.run(ClientCommand::Read {
        offset: START - 512,
        len: 1024,
    });
    assert!(beyond.result.is_err(), "its volume ends there");
    log.flush();
    let mut expected = vec![0; usize::try_from(SIZE).unwrap()];
    let start = usize::try_from(START).unwrap();
    expected[start - (1 << 20)..start].copy_from_slice(&of_data);
    expected[start..start + (1 << 20) - 7].copy_from_slice(&of_log[..(1 << 20) - 7]);
    let end = expected.len();
    expected[end - 512..].copy_from_slice(&of_log[..512]);
    assert!(node.image() == expected);
    node.wait_state(|state| {
        let traffic = |nr: usize| state.volumes[nr].traffic;
        traffic(0).writes == 1 && traffic(1).writes == 2 && traffic(1).flushes == 1
    });
    node.wait_state(|state| {
        let mut places: Vec<_> = state
            .nbd_clients
            .iter()
            .map(|client| client.place)
            .collect();
        places.sort_unstable();
        places == [0, 1]
    });
}

#[test]
fn a_volume_behind_the_end_of_the_view_is_served_to_nobody() {
    let mut node = alone_in(Surroundings::real());
    Register::new().activate(&mut node, |view| view.size_blocks = START / 4096);
    assert!(Guest::connect_to(&node.socket(), "r0").is_ok());
    assert!(Guest::connect_to(&node.socket(), "r0/5").is_err());
}

/// Commands to add a third volume, of which only the last one is valid. As long as that volume has not joined, it can
/// be removed again.
#[test]
fn further_volumes_come_with_a_disk_each_for_whoever_still_waits() {
    let mut node = serving(Surroundings::real());
    let dir = TestDir::new("shard");
    let third = (VolumeId(7), BlockIndex(SIZE / BLOCK_LEN));
    let starts = [
        (VolumeId(0), BlockIndex(0)),
        (VolumeId(5), BlockIndex(START / BLOCK_LEN)),
        third,
    ];
    let row = VolumeRow::from_starts(starts.to_vec()).unwrap();
    let orders = [(0, false), (2, false), (1, true), (1, false)];
    for (round, (disks, given_up)) in orders.into_iter().enumerate() {
        let disks = (0..disks).map(|nr| {
            // Refused disks are closed only after the answer, so each command gets new ones.
            let path = dir.join(format!("further-{round}-{nr}"));
            File::create(&path).unwrap().set_len(1 << 20).unwrap();
            Disk::open(&path).unwrap()
        });
        let (answer, answered) = sync_channel(1);
        let disks: Vec<_> = disks.collect();
        let expected = disks.len() == 1 && !given_up;
        node.send(ShardCommand::Volumes {
            resource: RESOURCE,
            row: row.clone(),
            disks,
            begun: Arc::new(AtomicBool::new(given_up)),
            answer,
        });
        assert_eq!(answered.recv_timeout(TIMEOUT), Ok(expected));
        let count = if expected { 3 } else { 2 };
        node.wait_state(|state| state.volumes.len() == count);
    }
    let mut data = Guest::connect_to(&node.socket(), "r0").unwrap();
    data.write(0, &[7; 4096]);
    data.flush();
    let third = dir.join("further-3-0");
    assert!(Disk::open(&third).is_err(), "it is in use");
    // The second volume has joined, and cannot be removed.
    for (count, expected) in [(1, false), (2, true)] {
        let (answer, answered) = sync_channel(1);
        node.send(ShardCommand::Volumes {
            resource: RESOURCE,
            row: VolumeRow::from_starts(starts[..count].to_vec()).unwrap(),
            disks: Vec::new(),
            begun: Arc::new(AtomicBool::new(false)),
            answer,
        });
        assert_eq!(answered.recv_timeout(TIMEOUT), Ok(expected), "{count}");
    }
    node.wait_state(|state| state.volumes.len() == 2);
    assert!(Disk::open(&third).is_ok(), "it is free");
    data.write(0, &[8; 4096]);
    data.flush();
}

/// Story: a client by TCP is slow in its handshake. Meanwhile nobody is served, the volume that it was offered leaves,
/// and the first one is served again. The client must not reach blocks that the first volume may grow into.
#[test]
fn a_volume_that_left_is_served_to_nobody_who_was_offered_it() {
    const GO: &[u8] = b"IHAVEOPT\0\0\0\x07\0\0\0\x0a\0\0\0\x04r0/5\0\0";
    let dir = Arc::new(TestDir::new("shard"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut node = Node::reached_by_tcp(&dir, Surroundings::real(), listener);
    node.split_at(START);
    node.create();
    node.up();
    let mut register = Register::new();
    register.activate(&mut node, |_| {});
    let connect = || greeted(TcpStream::connect(address).unwrap());
    let (mut early, mut late) = (connect(), connect());
    node.input(Input::StepDown);
    node.wait_event(|event| *event == Event::NotServing);
    let shorter = register.commit(NodeId::A, |view| {
        view.held = true;
        view.size_blocks = START / BLOCK_LEN;
    });
    node.input(Input::Committed(Box::new(shorter)));
    register.activate(&mut node, |view| view.held = false);
    assert_eq!(asked(&mut early, GO), (7, POLICY));
    // The node's files do not name the volume any more.
    let (answer, answered) = sync_channel(1);
    node.send(ShardCommand::Volumes {
        resource: RESOURCE,
        row: VolumeRow::only(VolumeId(0)),
        disks: Vec::new(),
        begun: Arc::new(AtomicBool::new(false)),
        answer,
    });
    assert_eq!(answered.recv_timeout(TIMEOUT), Ok(true));
    assert_eq!(asked(&mut late, GO), (7, POLICY));
}

/// Only one node's configuration has the second volume yet: the nodes exchange no data, since they would mean
/// different blocks.
#[test]
fn replicas_with_other_volumes_refuse_each_other() {
    for split in [NodeId::A, NodeId::B] {
        let mut pair = Pair::prepared(backends()[0], [None, None], |node| {
            if node.id == split {
                node.split_at(START);
            }
        });
        for node in [&mut pair.a, &mut pair.b] {
            node.wait_engine(|state| state.refused == Some(SessionRefusal::Foreign));
        }
    }
}

/// Story: a disk was plugged into a guest after `volume del` had looked for clients.
#[test]
fn a_volume_that_has_a_client_is_not_closed() {
    let prepare = |node: &mut Node| node.split_at(START);
    let mut pair = Pair::prepared(backends()[0], [None, None], prepare);
    pair.add_b();
    let (to, view) = (BlockCount(START / BLOCK_LEN), pair.register.view().number);
    let shorten = || Input::Admin(AdminRequest::Shorten { to, view });
    let mut log = Guest::connect_to(&pair.a.socket(), "r0/5").unwrap();
    pair.a.input(shorten());
    pair.a.wait_engine(|state| state.shortenings == 1);
    log.write(0, &pattern(4096, 1));
    log.disconnect();
    pair.a.input(shorten());
    pair.a.wait_event(|event| *event == Event::VolumeClosed);
}

#[test]
fn two_volumes_are_mirrored_in_one_stream() {
    let prepare = |node: &mut Node| node.split_at(START);
    let mut pair = Pair::prepared(backends()[0], [None, None], prepare);
    let socket = pair.a.socket();
    let attach = |name| Guest::connect_to(&socket, name).unwrap();
    let (mut data, mut log) = (attach("r0"), attach("r0/5"));
    // The blocks to be resynced run from one volume into the other.
    data.write(START - (1 << 20), &pattern(1 << 20, 3));
    log.write(0, &pattern(1 << 20, 4));
    pair.add_b();
    for nr in 0..64_u64 {
        let bytes = [u8::try_from(nr).unwrap(); 4096];
        data.write(nr * 4096, &bytes);
        log.write(nr * 4096, &bytes);
    }
    data.flush();
    assert!(pair.a.image() == pair.b.image(), "both replicas are equal");
    pair.a.wait_state(|state| {
        let marked = state.volumes.iter().map(|volume| volume.marked_blocks);
        marked.sum::<u64>() == 0
    });
}

/// The data on the other disk is of no use alone (interleavings F20).
#[test]
fn one_disk_that_fails_takes_the_whole_replica_out() {
    let faults = Arc::new(Faults::default());
    let mut node = serving(faults.surroundings());
    let mut data = Guest::connect_to(&node.socket(), "r0").unwrap();
    data.write(0, &[7; 4096]);
    data.flush();
    faults.fail_flushes_of(SIZE - START);
    data.submit(ClientCommand::Flush);
    data.send();
    node.wait_event(|event| matches!(event, Event::DiskFailed(_)));
    node.wait_state(|state| {
        let failed = (state.failed_place, state.engine.disk);
        failed == (Some(1), DiskState::Failed) && state.engine.held == Some(HeldReason::NoData)
    });
    assert_eq!(node.id, NodeId::A);
    node.wait_engine(|state| state.role == Role::Primary);
}

/// A client chooses the second volume, sends a request and breaks the protocol, all at once.
#[test]
fn what_a_broken_client_asks_of_one_volume_is_not_done_to_another() {
    const WRITE: u16 = 1;
    const TRIM: u16 = 4;
    let mut node = serving(Surroundings::real());
    let mut data = Guest::connect_to(&node.socket(), "r0").unwrap();
    data.write(0, &pattern(64 << 10, 9));
    data.flush();
    let before = node.image();
    for (command, len, payload) in [(WRITE, 512_u32, 512), (TRIM, 4096, 0)] {
        let mut bytes = 3_u32.to_be_bytes().to_vec();
        bytes.extend(b"IHAVEOPT");
        bytes.extend(1_u32.to_be_bytes());
        bytes.extend(4_u32.to_be_bytes());
        bytes.extend(b"r0/5");
        bytes.extend(0x2560_9513_u32.to_be_bytes());
        bytes.extend(0_u16.to_be_bytes());
        bytes.extend(command.to_be_bytes());
        bytes.extend(7_u64.to_be_bytes());
        bytes.extend(4096_u64.to_be_bytes());
        bytes.extend(len.to_be_bytes());
        bytes.extend(vec![0xaa; payload]);
        bytes.extend([0xff; 28]);
        let mut broken = UnixStream::connect(node.socket()).unwrap();
        broken.write_all(&bytes).unwrap();
        let mut answer = Vec::new();
        // The connection ends, cleanly or not.
        drop(broken.read_to_end(&mut answer));
        node.settle();
        data.flush();
        let start = usize::try_from(START).unwrap();
        assert!(node.image()[..start] == before[..start], "{command}");
    }
}
