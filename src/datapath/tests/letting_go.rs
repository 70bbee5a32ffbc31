//! Devices that are released while operations on them are under way, and leases that do not count.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use core::time::Duration;

use nbd_frontend::ClientCommand;
use replicator::engine::{
    Action, AdminRequest, DiskCommand, Engine, Event, HeldReason, Input, Outbox,
};
use replicator::io::{Disk, Portable};
use replicator::types::{
    Activation, BlockCount, BlockIndex, BlockRange, DiskState, InSync, Instant, NodeId, OpId,
    QuiesceId,
};

use super::faulty::Faults;
use super::rig::{Node, Register};
use crate::api::ShardEvent;
use crate::{EngineFactory, Surroundings, engines};
use test_common::TestDir;

fn assert_removed(node: &mut Node) {
    let event = node.wait_shard_event();
    assert!(matches!(event, ShardEvent::Removed { .. }), "{event:?}");
}

#[test]
fn a_failed_disk_that_is_taken_down_is_held_until_its_last_operation_ended() {
    // A read hangs, a flush fails, the operator takes the resource down and up again: the
    // late completion must not be taken for one of the new disk's (R14).
    let faults = Arc::new(Faults::default());
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::alone_in(&dir, faults.surroundings(), engines());
    node.create();
    node.up();
    Register::new().activate(&mut node, |_| {});
    let mut guest = node.client();
    guest.write(8192, &[1; 4096]);
    faults.hold(true);
    guest.submit(ClientCommand::Read {
        offset: 0,
        len: 4096,
    });
    faults.fail_flushes();
    guest.submit(ClientCommand::Flush);
    guest.send();
    node.wait_engine(|state| state.disk == DiskState::Failed);
    node.input(Input::StepDown);
    node.input(Input::Admin(AdminRequest::Detach));
    node.remove();
    // Neither command may be taken for one to another instance: the id is still in use, and its removal is reported
    // once.
    node.remove();
    node.add();
    node.attach();
    // If it had been removed already, or twice, that would be reported first.
    node.settle();
    faults.hold(false);
    node.wake();
    assert_removed(&mut node);
    node.settle();
    node.add();
    node.attach();
    node.wait_event(|event| matches!(event, Event::Attached(Ok(_))));
}

const LATE: OpId = OpId(u64::MAX);

/// Makes an engine report its disk as detached while a read is in flight, and then report the end of that read.
fn hasty(engine: &mut Engine, now: Instant, input: Input, out: &mut Outbox) {
    match input {
        Input::Admin(AdminRequest::Detach) => {
            let range = BlockRange::new(BlockIndex(0), BlockCount(1));
            let command = DiskCommand::Read(range);
            out.push(Action::Disk { op: LATE, command });
            out.push(Action::Event(Event::Detached));
        }
        Input::DiskDone { op: LATE, result } => {
            assert!(result.is_ok());
            out.push(Action::Event(Event::Quiesced(QuiesceId::LAST)));
        }
        other => engine.handle(now, other, out),
    }
}

#[test]
fn an_operation_of_a_disk_that_was_let_go_still_ends_at_its_engine() {
    // An engine counts its operations; one whose end never comes would block it for ever.
    let faults = Arc::new(Faults::default());
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::alone_in(
        &dir,
        faults.surroundings(),
        EngineFactory { handler: hasty },
    );
    node.create();
    node.up();
    faults.hold(true);
    node.input(Input::Admin(AdminRequest::Detach));
    node.wait_event(|event| *event == Event::Detached);
    node.wait_state(|state| state.io_backend.is_none());
    faults.hold(false);
    node.wake();
    node.wait_event(|event| *event == Event::Quiesced(QuiesceId::LAST));
}

#[test]
fn a_detach_ends_an_attach_that_waits_for_its_device() {
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::alone_in(&dir, Surroundings::real(), engines());
    node.create();
    node.add();
    let in_use = Disk::open(&dir.join("0.img")).unwrap();
    node.attach();
    node.wait_engine(|state| state.disk == DiskState::Attaching);
    node.input(Input::Admin(AdminRequest::Detach));
    node.wait_event(|event| *event == Event::Detached);
    node.wait_engine(|state| state.disk == DiskState::Diskless);
    // The attach neither fails nor succeeds meanwhile: it is not tried any more.
    node.settle();
    drop(in_use);
    node.attach();
    node.wait_event(|event| matches!(event, Event::Attached(Ok(_))));
}

#[test]
fn a_lease_that_comes_before_its_activation_counts() {
    // Story: the peer's answer brings a lease before a busy shard has handled the activation. The next renewal would
    // not wake the shard, since a lease is running.
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::alone_in(&dir, Surroundings::real(), engines());
    node.create();
    node.up();
    let mut register = Register::new();
    register.activate(&mut node, |_| {});
    node.store_lease(Instant::ZERO);
    node.input(Input::StepDown);
    node.wait_event(|event| *event == Event::NotServing);
    node.renew_lease();
    node.settle();
    let committed = register.commit(NodeId::A, |view| view.in_sync = InSync::BOTH);
    let activation = Activation::of(committed, NodeId::A).unwrap();
    node.input(Input::Activate(Box::new(activation)));
    // Guests are held because the peer is absent, not for lack of a lease.
    node.wait_engine(|state| state.held == Some(HeldReason::Peer));
}

/// A machine that slept as long as the test says.
fn sleeper(slept: &Arc<AtomicU64>) -> Surroundings {
    let slept = Arc::clone(slept);
    Surroundings {
        backend: Box::new(|| Ok(Box::new(Portable::new()?))),
        suspended: Box::new(move || Duration::from_secs(slept.load(Ordering::Acquire))),
        ..Surroundings::real()
    }
}

#[test]
fn after_a_suspend_no_guest_is_answered_before_the_lease_is_granted_anew() {
    // The clock of the leases stood still while the peer took over: reads would be stale (R2).
    let slept = Arc::new(AtomicU64::new(7));
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::alone_in(&dir, sleeper(&slept), engines());
    node.create();
    node.up();
    let mut register = Register::new();
    register.activate(&mut node, |_| {});
    // From here on the view names the peer: without a lease nothing may be answered.
    let mut guest = node.client();
    guest.write(0, &[1; 4096]);
    let committed = register.commit(NodeId::A, |view| view.in_sync = InSync::BOTH);
    node.input(Input::Committed(Box::new(committed)));
    node.wait_engine(|state| state.held == Some(HeldReason::Peer));
    slept.store(8, Ordering::Release);
    guest.submit(ClientCommand::Read {
        offset: 0,
        len: 4096,
    });
    assert!(guest.next_reply().is_none(), "closed, not answered");
    node.wait_engine(|state| state.held == Some(HeldReason::Lease));
    // A lease that was granted before the suspension comes late.
    node.renew_lease();
    node.settle();
    let _pending = node.client();
    node.wait_state(|state| !state.nbd_clients.is_empty());
    node.wait_engine(|state| state.held == Some(HeldReason::Lease));
    // The controller thread has noticed the suspension, too: leases that it stores from here on were granted since.
    node.store_lease(Instant::ZERO);
    // Twice: the turn that answers the first may have read the lease before it was stored.
    node.settle();
    node.settle();
    node.renew_lease();
    node.wait_engine(|state| state.held == Some(HeldReason::Peer));
}
