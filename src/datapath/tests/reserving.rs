//! A resource for one process alone.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use nbd_frontend::proto::reply::ReplyStyle;
use nbd_frontend::{Client, ClientError};
use replicator::engine::{Event, Input};
use replicator::types::{InSync, NodeId, ResourceId};

use super::pair::Pair;
use super::rig::{Guest, Node, RESOURCE, Register, backends};
use crate::api::ShardCommand;
use test_common::TestDir;
use twinblk_host::snapshot::marker::marker;

/// Tries to reserve a resource for a process; returns whether that succeeded.
fn reserve(node: &Node, resource: ResourceId, pid: i32) -> bool {
    let (answer, answered) = sync_channel(1);
    node.send(ShardCommand::Reserve {
        resource,
        pid,
        answer,
    });
    answered.recv().unwrap()
}

/// Reads until the handshake is over or the server closes; returns why the client is not attached, if it is not.
fn refusal_of(stream: &mut UnixStream, client: &mut Client) -> Option<ClientError> {
    let mut buffer = [0; 4096];
    while client.export().is_none() {
        let sent = stream.write_all(&client.take_output());
        match stream.read(&mut buffer) {
            Ok(count) if count > 0 && sent.is_ok() => {
                if let Err(error) = client.handle_bytes(&buffer[..count]) {
                    return Some(error);
                }
            }
            _ => return Some(ClientError::Protocol("closed during the handshake")),
        }
    }
    None
}

/// No other client gets in, not even one that was in its handshake when the resource was reserved. And a resource
/// cannot be reserved while a client is attached.
#[test]
fn who_reserved_a_resource_has_it_alone() {
    let own = i32::try_from(std::process::id()).unwrap();
    let dir = Arc::new(TestDir::new("shard"));
    let backend = backends().remove(0);
    let mut node = Node::start(&dir, NodeId::A, Vec::new(), Vec::new(), backend);
    node.create();
    node.up();
    Register::new().activate(&mut node, |_| {});
    let resource = RESOURCE;

    let guest = node.client();
    assert!(!reserve(&node, resource, own), "a client is attached");
    guest.disconnect();
    node.wait_state(|it| it.nbd_clients.is_empty());

    let mut half = UnixStream::connect(node.socket()).unwrap();
    let mut greeting = [0; 18];
    half.read_exact(&mut greeting).unwrap();
    assert!(reserve(&node, resource, own + 1), "nobody is");
    assert!(!reserve(&node, resource, own), "somebody has it");
    let mut client = Client::new("", ReplyStyle::Simple);
    client.handle_bytes(&greeting).unwrap();
    let refusal = refusal_of(&mut half, &mut client);
    let is_refused = matches!(refusal, Some(ClientError::Refused { .. }));
    assert!(is_refused, "it was offered before: {refusal:?}");
    assert!(Guest::connect(&node.socket()).is_err());

    let pid = own;
    node.send(ShardCommand::Free { resource, pid });
    assert!(Guest::connect(&node.socket()).is_err(), "not its to free");
    let pid = own + 1;
    node.send(ShardCommand::Free { resource, pid });
    assert!(reserve(&node, resource, own));
    node.client().disconnect();
    node.send(ShardCommand::Free { resource, pid: own });
    node.client().disconnect();
}

/// The marker reaches the peer, and nobody tells its shard of a restore.
#[test]
fn a_replica_that_is_promoted_with_a_marker_admits_only_its_repairer() {
    let own = i32::try_from(std::process::id()).unwrap();
    for (writes, is_locked) in [([marker(), [7; 512]], false), ([[7; 512], marker()], true)] {
        let mut pair = Pair::start_with(backends().remove(0), [None, None]);
        let mut guest = pair.a.client();
        guest.write(0, &writes[0]);
        pair.add_b();
        guest.write(0, &writes[1]);
        guest.disconnect();

        pair.a.input(Input::StepDown);
        let seal = pair.register.view().number;
        pair.b.input(Input::Drain { seal });
        pair.b
            .wait_event(|event| *event == Event::Drained { seal, ok: true });
        pair.register.activate(&mut pair.b, |view| {
            view.primary = NodeId::B;
            view.in_sync = InSync::only(NodeId::B);
        });
        if is_locked {
            assert!(Guest::connect(&pair.b.socket()).is_err());
            assert!(reserve(&pair.b, RESOURCE, own));
        }
        assert_eq!(pair.b.client().read(0, 512), writes[1]);
    }
}
