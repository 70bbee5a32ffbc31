//! New replicas whose disks fail before anything was copied to them.

use super::pair::{Shape, area_of, new_superblock};
use super::*;
use crate::protocol::SessionRefusal;

/// B's disk fails and is attached again. Its metadata may be unable to record that, so that only the voter store knows.
fn fail_and_attach(pair: &mut Pair, is_recorded: bool) {
    pair.state(B).disk.fail_next_flush = true;
    pair.state(B).meta_failing = !is_recorded;
    pair.detach(B);
    assert!(pair.saw(B, |event| *event == Event::Detached));
    assert!(pair.nodes[1].marked_failed);
    pair.state(B).meta_failing = false;
    pair.attach(B);
}

/// Story: A dies before anything was copied to B. The controller must know that B has nothing to be forced out of it.
#[test]
fn a_new_replica_whose_disk_failed_is_new_until_something_is_copied_to_it() {
    for is_recorded in [true, false] {
        let mut pair = Pair::new();
        pair.found(A);
        pair.written(A, 5, 5);
        // It stays so however often the disk fails.
        for _ in 0..2 {
            fail_and_attach(&mut pair, is_recorded);
            let facts = pair.facts(B).unwrap();
            assert!(facts.failed_new && !facts.blank && !facts.eligible);
            assert!(pair.snapshot(B).blank);
        }
        pair.connect();
        pair.add_peer(A);
        assert!(!pair.facts(B).unwrap().failed_new && !pair.snapshot(B).blank);
        pair.assert_replicas_equal();
        pair.go_solo(A);
        fail_and_attach(&mut pair, is_recorded);
        let facts = pair.facts(B).unwrap();
        assert!(!facts.failed_new && !facts.eligible, "it can be forced");
    }
}

/// The record that begins the first resync fails, so nothing was copied.
#[test]
fn a_replica_is_new_until_its_first_resync_is_recorded() {
    let mut pair = Pair::new();
    pair.found(A);
    pair.written(A, 5, 5);
    pair.state(B).meta_failing = true;
    pair.connect();
    assert!(pair.saw(B, |event| matches!(event, Event::DiskFailed(_))));
    assert_ne!(pair.disk(B, 5), block(5));
    pair.crash(B);
    pair.state(B).meta_failing = false;
    pair.restart(B);
    assert!(pair.facts(B).unwrap().failed_new);
}

/// Story: B's disk fails before the first `primary`, which then chooses B. Nothing of the resource was lost, but the
/// zeroes that `create-md` had proven may be, so everything is copied from there.
#[test]
fn a_resource_can_begin_with_a_replica_whose_disk_failed_while_it_was_new() {
    for is_recorded in [true, false] {
        let mut pair = Pair::new();
        fail_and_attach(&mut pair, is_recorded);
        assert!(pair.facts(B).unwrap().is_new());
        pair.state(B).disk.completed.insert(50, block(0xbd));
        pair.state(B).disk.durable.insert(50, block(0xbd));
        pair.found(B);
        pair.written(B, 5, 5);
        // The failure does not come back: this is the only copy.
        pair.crash(B);
        pair.restart(B);
        let facts = pair.facts(B).unwrap();
        assert!(facts.eligible && !facts.is_new(), "{facts:?}");
        pair.recover(B);
        pair.assert_peer_rejoins(B);
    }
}

/// Story: `create-md` found data on B's disk, which then fails before anybody has said whose data count.
#[test]
fn what_was_found_on_a_disk_stays_protected_when_it_fails() {
    for (is_recorded, agreed) in [(true, false), (false, false), (true, true)] {
        let mut pair = Pair::new();
        pair.crash(B);
        let shape = Shape {
            zero_proven: false,
            ..Shape::SMALL
        };
        let new = new_superblock(B, 500, &shape);
        pair.state(B).meta = area_of(&new.protected());
        pair.state(B).disk.completed.insert(50, block(0xbd));
        pair.state(B).disk.durable.insert(50, block(0xbd));
        pair.restart(B);
        fail_and_attach(&mut pair, is_recorded);
        if agreed {
            pair.admin(B, AdminRequest::GiveWay);
            pair.run();
        }
        pair.found(A);
        pair.connect();
        if agreed {
            pair.add_peer(A);
            pair.assert_replicas_equal();
        } else {
            assert_eq!(pair.snapshot(B).refused, Some(SessionRefusal::NotAsSaid));
            assert_eq!(pair.durable(B, 50), block(0xbd));
        }
    }
}

/// Story: an operator declared B's disk equal to A's (`create-md --assume-clean`), and it fails before the first
/// `primary`. If they are not equal, it may hold the newer data.
#[test]
fn what_was_said_of_a_disk_still_counts_when_it_fails() {
    let cases = [
        ([7, 7], Equality::Assumed),
        ([7, 8], Equality::Different),
        ([0, 7], Equality::SaidOfOne(B)),
    ];
    for (said, equality) in cases {
        for is_recorded in [true, false] {
            let mut pair = super::assumed::made(said);
            fail_and_attach(&mut pair, is_recorded);
            pair.connect();
            assert_eq!(pair.snapshot(A).equality, equality, "{said:?}");
            pair.state(B).disk.completed.insert(50, block(0xbd));
            pair.state(B).disk.durable.insert(50, block(0xbd));
            pair.found(A);
            pair.connect();
            if equality == Equality::Assumed {
                // The failure may have cost something, so everything is copied.
                pair.add_peer(A);
                pair.assert_replicas_equal();
            } else {
                assert_eq!(pair.snapshot(B).refused, Some(SessionRefusal::NotAsSaid));
                assert_eq!(pair.durable(B, 50), block(0xbd), "{said:?}");
            }
        }
    }
}
