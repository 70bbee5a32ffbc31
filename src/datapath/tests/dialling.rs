//! Many connections that reach the data port at the same time.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use replicator::protocol::{PREAMBLE_REPLY_LEN, Preamble, VersionRange};
use replicator::types::{NodeId, ResourceId, SessionId};
use test_common::TestDir;
use twinblk_net::binding::{self, How};

use super::rig::{Node, TIMEOUT};

fn is_answered(mut stream: &TcpStream) -> bool {
    let preamble = Preamble {
        versions: VersionRange::OURS,
        cluster: 0xc1,
        resource: ResourceId(u64::MAX),
        from: NodeId::B,
        session: SessionId(5),
    };
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let sent = stream.write_all(&preamble.encode());
    sent.and_then(|()| stream.read_exact(&mut [0; PREAMBLE_REPLY_LEN]))
        .is_ok()
}

/// Whether the oldest of 200 connections is still open when the newest has been accepted.
fn keeps_200_connections(resource_count: u64) -> bool {
    let listener = binding::tcp("127.0.0.1:0".parse().unwrap(), How::Here).unwrap();
    let address = listener.local_addr().unwrap();
    // Nothing accepts them yet, so they all wait in the kernel's backlog.
    let dial = |_| TcpStream::connect_timeout(&address, TIMEOUT).unwrap();
    let streams = Vec::from_iter((0..200).map(dial));
    let dir = Arc::new(TestDir::new("dialling"));
    let _node = Node::among(&dir, listener, resource_count);
    assert!(is_answered(&streams[199]));
    is_answered(&streams[0])
}

#[test]
fn the_peer_may_dial_for_all_resources_at_once_but_not_for_many_more() {
    assert!(keeps_200_connections(200));
    assert!(!keeps_200_connections(100));
}
