//! A resource for one process alone.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use nbd_frontend::proto::reply::ReplyStyle;
use nbd_frontend::{Client, ClientError};
use replicator::types::{NodeId, ResourceId};

use super::rig::{Guest, Node, RESOURCE, Register, backends};
use crate::daemon::shard::api::ShardCommand;
use test_common::TestDir;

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
