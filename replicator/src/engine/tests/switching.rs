//! The protocol changes while guests write: both nodes learn of it one after the other, at any moment.

use super::pair::Shape;
use super::*;
use crate::protocol::Message;

const OK: Option<Result<GuestReply, GuestError>> = Some(Ok(GuestReply::Done));
const ALL: [ReplicationProtocol; 3] = [
    ReplicationProtocol::A,
    ReplicationProtocol::B,
    ReplicationProtocol::C,
];

fn under(protocol: ReplicationProtocol) -> Pair {
    Pair::in_sync_shaped(Shape::under(protocol))
}

fn switch(pair: &mut Pair, protocol: ReplicationProtocol) {
    for node in [B, A] {
        pair.configure(node, protocol);
        pair.run();
    }
}

/// Whether guests' writes wait for the peer's disk, and for its memory.
fn waits_for(pair: &mut Pair) -> [bool; 2] {
    pair.hold_disk(B, true);
    let disk = pair.write(A, 9, 0x99);
    pair.run();
    let waits_for_disk = pair.answer(disk).is_none();
    pair.release_disk(B);
    pair.hold_inbox(B, true);
    let memory = pair.write(A, 10, 0x99);
    pair.run();
    let waits_for_memory = pair.answer(memory).is_none();
    pair.release_inbox(B);
    [waits_for_disk, waits_for_memory]
}

fn wanted(protocol: ReplicationProtocol) -> [bool; 2] {
    match protocol {
        ReplicationProtocol::A => [false, false],
        ReplicationProtocol::B => [false, true],
        ReplicationProtocol::C => [true, true],
    }
}

#[test]
fn every_protocol_follows_every_other_one_in_the_same_session() {
    for from in ALL {
        for to in ALL {
            let mut pair = under(from);
            assert_eq!(waits_for(&mut pair), wanted(from), "{from:?}");
            switch(&mut pair, to);
            assert_eq!(waits_for(&mut pair), wanted(to), "{from:?} to {to:?}");
            for node in [A, B] {
                assert_eq!(pair.snapshot(node).protocol, to, "{from:?}, {node:?}");
                assert_eq!(pair.count(node, |event| *event == Event::Disconnected), 0);
            }
            let behind = pair.facts(B).unwrap().behind;
            let ahead = pair.facts(A).unwrap().ahead;
            assert_eq!([behind, ahead], [to == ReplicationProtocol::A; 2]);
            pair.assert_replicas_equal();
        }
    }
}

#[test]
fn one_node_alone_makes_nothing_weaker() {
    for first in [A, B] {
        let mut pair = under(ReplicationProtocol::C);
        pair.configure(first, ReplicationProtocol::A);
        pair.run();
        assert_eq!(waits_for(&mut pair), wanted(ReplicationProtocol::C));
        assert_eq!(pair.snapshot(A).protocol, ReplicationProtocol::C);
        assert!(!pair.facts(B).unwrap().behind);
        pair.configure(first.peer(), ReplicationProtocol::B);
        pair.run();
        assert_eq!(waits_for(&mut pair), wanted(ReplicationProtocol::B));
    }
}

#[test]
fn nothing_is_answered_ahead_before_both_have_recorded_it() {
    for slow in [A, B] {
        let mut pair = under(ReplicationProtocol::C);
        pair.state(slow).meta_held = true;
        switch(&mut pair, ReplicationProtocol::A);
        assert_eq!(
            waits_for(&mut pair),
            wanted(ReplicationProtocol::C),
            "{slow:?} has not"
        );
        pair.state(slow).meta_held = false;
        pair.run();
        assert_eq!(waits_for(&mut pair), wanted(ReplicationProtocol::A));
    }
}

#[test]
fn a_new_session_answers_nothing_ahead_before_the_peer_has_recorded_it() {
    // The configuration changed while the two were not connected.
    let mut pair = under(ReplicationProtocol::C);
    pair.cut_link();
    switch(&mut pair, ReplicationProtocol::A);
    pair.state(B).meta_held = true;
    pair.connect();
    let write = pair.write(A, 1, 0x11);
    pair.run();
    assert_eq!(
        pair.answer(write),
        None,
        "B would come back as a whole replica"
    );
    pair.state(B).meta_held = false;
    pair.run();
    assert_eq!(pair.answer(write), OK);
    assert_eq!(waits_for(&mut pair), wanted(ReplicationProtocol::A));
}

#[test]
fn a_stricter_one_counts_at_once_and_is_claimed_once_older_writes_are_on_both_disks() {
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_disk(B, true);
    pair.written(A, 1, 0x11);
    switch(&mut pair, ReplicationProtocol::C);
    let new = pair.write(A, 2, 0x22);
    pair.run();
    assert_eq!(pair.answer(new), None, "it is sent under C");
    assert_eq!(pair.snapshot(A).protocol, ReplicationProtocol::A);
    assert!(pair.facts(B).unwrap().behind, "it lacks what a guest knows");
    assert!(pair.facts(A).unwrap().ahead);
    // This is recorded, so a restart with the new configuration would not hide it.
    pair.release_disk(B);
    assert_eq!(pair.answer(new), OK);
    assert_eq!(pair.durable(B, 1), block(0x11));
    assert_eq!(pair.snapshot(A).protocol, ReplicationProtocol::C);
    assert!(!pair.facts(B).unwrap().behind);
    assert!(!pair.facts(A).unwrap().ahead);
}

#[test]
fn a_change_taken_back_waits_for_what_was_written_meanwhile() {
    // A changes to C, back to A, and to C again while the first flush round still runs. That round does not cover
    // what was acknowledged ahead in between.
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_disk(B, true);
    pair.written(A, 1, 0x11);
    pair.configure(A, ReplicationProtocol::C);
    pair.run();
    pair.configure(A, ReplicationProtocol::A);
    pair.run();
    pair.written(A, 2, 0x22);
    pair.configure(A, ReplicationProtocol::C);
    pair.run();
    // Ends the first write, and then the flush of the first barrier.
    pair.end_disk_op(B, 0);
    pair.run();
    let ops = pair.disk_ops(B);
    let flush = ops.iter().position(|it| **it == DiskCommand::Flush);
    pair.end_disk_op(B, flush.unwrap());
    pair.run();
    assert!(pair.disk(B, 2) != block(0x22));
    assert!(pair.facts(B).unwrap().behind);
    assert_eq!(pair.snapshot(A).protocol, ReplicationProtocol::A);
    pair.release_disk(B);
    assert_eq!(pair.disk(B, 2), block(0x22));
    assert!(!pair.facts(B).unwrap().behind);
}

#[test]
fn a_session_that_ends_in_between_leaves_the_weaker_promise_on_record() {
    // The link is cut before the peer has a write that was acknowledged under A. By now both are configured with C.
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_inbox(B, true);
    pair.written(A, 1, 0x11);
    switch(&mut pair, ReplicationProtocol::C);
    pair.cut_link();
    pair.release_inbox(B);
    assert!(pair.facts(B).unwrap().behind);
    assert_eq!(pair.snapshot(A).protocol, ReplicationProtocol::A);
    // The peer leaves the view before it is made equal, as under A. After that C is in force.
    pair.connect();
    assert!(pair.saw(A, |event| *event == Event::PeerBehind));
    assert!(pair.disk(B, 1) != block(0x11));
    pair.remove_peer(A);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.connect();
    pair.add_peer(A);
    assert_eq!(pair.disk(B, 1), block(0x11));
    assert_eq!(pair.snapshot(A).protocol, ReplicationProtocol::C);
    assert!(!pair.facts(B).unwrap().behind && !pair.facts(A).unwrap().ahead);
    assert_eq!(waits_for(&mut pair), wanted(ReplicationProtocol::C));
}

#[test]
fn a_primary_alone_takes_the_next_peer_under_the_new_one() {
    for to in ALL {
        let mut pair = under(ReplicationProtocol::C);
        pair.cut_link();
        pair.remove_peer(A);
        pair.run();
        switch(&mut pair, to);
        pair.written(A, 1, 0x11);
        let view = pair.view.unwrap();
        pair.input(B, Input::Learned(Box::new(view)));
        pair.connect();
        pair.add_peer(A);
        assert_eq!(waits_for(&mut pair), wanted(to), "{to:?}");
        let [ahead, behind] = [pair.facts(A).unwrap().ahead, pair.facts(B).unwrap().behind];
        assert_eq!([ahead, behind], [to == ReplicationProtocol::A; 2], "{to:?}");
    }
}

/// Story: A's disk fails under protocol A, and B serves for it. B has everything from then on. If its older
/// record about itself remained, neither `adjust` nor a takeover could get past it.
#[test]
fn a_peer_that_serves_for_a_lost_disk_answers_for_everything() {
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = under(protocol);
        pair.hold_disk(B, true);
        pair.written(A, 1, 0x11);
        pair.fail_disk(A);
        let write = pair.write(A, 2, 0x22);
        pair.run();
        assert!(pair.link.is_some(), "what was answered ahead is on its way");
        pair.release_disk(B);
        // This is recorded before the view counts on B alone, since A may die with its Leave.
        assert!(!pair.facts(B).unwrap().behind, "{protocol:?}");
        pair.leave(A);
        pair.run();
        assert_eq!(pair.answer(write), OK);
        assert!(!pair.facts(B).unwrap().behind, "{protocol:?}");
        switch(&mut pair, ReplicationProtocol::C);
        for node in [A, B] {
            assert_eq!(pair.snapshot(node).protocol, ReplicationProtocol::C);
        }
        pair.written(A, 3, 0x33);
        assert_eq!(pair.count(A, |event| *event == Event::Disconnected), 0);
        pair.crash(B);
        pair.restart(B);
        assert!(!pair.facts(B).unwrap().lost_volatile, "{protocol:?}");
    }
}

/// Story: the disk fails one operation and hangs on another, as dying disks do.
#[test]
fn guests_do_not_wait_for_the_rest_of_a_lost_disk() {
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_disk(A, true);
    let failed = pair.write(A, 1, 0x11);
    let hangs = pair.write(A, 2, 0x22);
    pair.run();
    pair.fail_disk(A);
    pair.end_disk_op(A, 0);
    pair.run();
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(failed), OK);
    pair.written(A, 3, 0x33);
    assert_eq!(
        pair.answer(hangs),
        None,
        "it is not known yet what becomes of it here"
    );
    pair.live(super::pair::DISK_TIMEOUT * 5);
    assert_eq!(pair.answer(hangs), OK);
    assert!(!pair.facts(B).unwrap().behind);
}

#[test]
fn a_switch_during_a_resync_counts_once_the_peer_does() {
    let mut pair = Pair::shaped(Shape::under(ReplicationProtocol::C));
    pair.found(A);
    pair.written(A, 1, 0x11);
    pair.hold_disk(B, true);
    pair.connect();
    pair.run();
    switch(&mut pair, ReplicationProtocol::A);
    pair.hold_disk(B, false);
    pair.add_peer(A);
    assert_eq!(waits_for(&mut pair), wanted(ReplicationProtocol::A));
    assert!(pair.facts(B).unwrap().behind && pair.facts(A).unwrap().ahead);
}

#[test]
fn what_nobody_asked_for_ends_the_session() {
    for (to, message) in [
        (
            A,
            Message::ProtocolReady {
                protocol: ReplicationProtocol::A,
            },
        ),
        (
            A,
            Message::PrepareProtocol {
                protocol: ReplicationProtocol::A,
            },
        ),
        (
            B,
            Message::Configured {
                protocol: ReplicationProtocol::A,
                unmaps: crate::types::Places::ALL,
            },
        ),
    ] {
        let mut pair = under(ReplicationProtocol::C);
        pair.inject(to, message.clone());
        pair.run();
        assert_eq!(
            pair.snapshot(to).replication,
            ReplicationState::Off,
            "{message:?}"
        );
    }
}
