//! The claims of mapped devices. This project's NBD client is at the kernel's end of the socket.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use replicator::engine::Input;
use replicator::types::{NodeId, Role, VolumeId};

use super::rig::{Guest, Node, RESOURCE, Register, backends};
use crate::api::{DeviceAction, DeviceRefusal, ShardCommand};
use test_common::TestDir;

fn ask(node: &Node, action: DeviceAction) -> Result<u64, DeviceRefusal> {
    let (answer, answered) = sync_channel(1);
    node.send(ShardCommand::Device {
        resource: RESOURCE,
        volume: VolumeId(0),
        action,
        answer,
    });
    answered.recv().unwrap()
}

fn connect(node: &Node, action: fn(OwnedFd) -> DeviceAction) -> Result<Guest, DeviceRefusal> {
    let (socket, served) = UnixStream::pair().unwrap();
    ask(node, action(served.into()))?;
    Ok(Guest::greet(socket, "").unwrap())
}

fn start(dir: &Arc<TestDir>) -> Node {
    Node::start(dir, NodeId::A, Vec::new(), Vec::new(), backends().remove(0))
}

#[test]
fn a_device_is_the_only_writer_until_its_claim_ends() {
    let dir = Arc::new(TestDir::new("shard"));
    let (mut node, mut register) = (start(&dir), Register::new());
    node.create();
    node.up();
    let refusal = connect(&node, DeviceAction::Claim).err();
    assert_eq!(refusal, Some(DeviceRefusal::NotServed));
    register.activate(&mut node, |_| {});

    let tool = node.client();
    let refusal = connect(&node, DeviceAction::Claim).err();
    assert!(matches!(refusal, Some(DeviceRefusal::Taken(_))));
    tool.disconnect();
    node.wait_state(|it| it.nbd_clients.is_empty());
    let mut device = connect(&node, DeviceAction::Claim).unwrap();
    device.write(0, &[7; 4096]);

    // The claim outlasts the connection.
    drop(device);
    node.wait_state(|it| it.device_claims.iter().any(|it| !it.is_connected));
    let refusal = Guest::connect(&node.socket()).err().unwrap().to_string();
    assert!(refusal.contains("is mapped"), "{refusal}");
    let mut device = connect(&node, DeviceAction::Reconnect).unwrap();
    assert_eq!(device.read(0, 4096), [7; 4096]);

    ask(&node, DeviceAction::Release).unwrap();
    assert!(device.next_reply().is_none(), "it is cut off");
    let refusal = connect(&node, DeviceAction::Reconnect).err();
    assert_eq!(refusal, Some(DeviceRefusal::NotClaimed));
    node.client().disconnect();
}

#[test]
fn a_device_does_not_get_a_volume_back_that_the_other_node_has_served() {
    let dir = Arc::new(TestDir::new("shard"));
    let (mut node, mut register) = (start(&dir), Register::new());
    node.create();
    node.up();
    register.activate(&mut node, |_| {});
    let _device = connect(&node, DeviceAction::Claim).unwrap();

    node.input(Input::StepDown);
    node.wait_engine(|it| it.role != Role::Primary);
    let elsewhere = register.commit(NodeId::B, |view| view.primary = NodeId::B);
    node.input(Input::Learned(Box::new(*elsewhere.view())));
    register.activate(&mut node, |view| view.primary = NodeId::A);
    let refusal = connect(&node, DeviceAction::Reconnect).err();
    assert_eq!(refusal, Some(DeviceRefusal::NotClaimed));
}
