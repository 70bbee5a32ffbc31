//! Two disks that an operator declares to be equal: nothing is copied. A verify proves it, or a single block that
//! differs takes the Secondary out until every block was compared.

use super::handshake::Rule;
use super::pair::{Shape, area_of, new_superblock};
use super::*;
use crate::protocol::SessionRefusal;
use crate::types::ReplicaId;

const LOOK: AdminRequest = AdminRequest::Verify(VerifyOrder::Start { repair: false });

/// Two disks with the same data, made with `said` about each of them; 0: nothing was said.
pub(super) fn made(said: [u128; 2]) -> Pair {
    let mut pair = Pair::new();
    for node in [A, B] {
        pair.crash(node);
        let state = pair.state(node);
        for nr in 0..100 {
            state.disk.completed.insert(nr, block(0xda));
            state.disk.durable.insert(nr, block(0xda));
        }
        let shape = Shape {
            zero_proven: false,
            ..Shape::SMALL
        };
        let new = new_superblock(node, 500 + u128::from(node.raw()), &shape);
        state.meta = area_of(&match said[node.index()] {
            0 => new,
            content => new.assumed_to_hold(ReplicaId(content)),
        });
        pair.restart(node);
    }
    pair
}

fn in_sync() -> Pair {
    let mut pair = made([7, 7]);
    pair.found(A);
    pair.connect();
    pair.add_peer(A);
    pair
}

fn equality(pair: &Pair) -> [Equality; 2] {
    [A, B].map(|node| pair.snapshot(node).equality)
}

fn spoil(pair: &mut Pair, nr: u64) {
    pair.state(B).disk.completed.insert(nr, block(0xbd));
    pair.state(B).disk.durable.insert(nr, block(0xbd));
}

/// Does what the controller does when the Secondary gives its data up, then starts a new session.
fn begin_anew(pair: &mut Pair) {
    assert!(pair.saw(A, |event| *event == Event::PeerGivesUpData));
    pair.remove_peer(A);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.run();
    pair.connect();
    pair.add_peer(A);
}

/// `create-md --force`, which says nothing about the content of the disk.
fn make_anew(pair: &mut Pair, node: NodeId) {
    pair.crash(node);
    let shape = Shape {
        zero_proven: false,
        ..Shape::SMALL
    };
    pair.state(node).meta = area_of(&new_superblock(node, 600, &shape));
    pair.restart(node);
}

#[test]
fn only_what_the_first_primary_wrote_since_is_copied() {
    let mut pair = made([7, 7]);
    pair.found(A);
    pair.written(A, 3, 3);
    pair.connect();
    pair.add_peer(A);
    let copied = pair.snapshot(A).resync.unwrap();
    assert_eq!(copied.rule, Some(Rule::AssumedEqual));
    assert_eq!((copied.copied_blocks, copied.total_blocks), (1, 1));
    pair.assert_replicas_equal();
    assert_eq!(pair.snapshot(B).disk, DiskState::UpToDate);
    assert_eq!(equality(&pair), [Equality::Assumed; 2]);
}

#[test]
fn a_verify_proves_it_and_no_restart_forgets_either() {
    let mut pair = in_sync();
    for node in [A, B] {
        pair.crash(node);
        pair.restart(node);
    }
    pair.recover(A);
    pair.connect();
    assert_eq!(equality(&pair), [Equality::Assumed; 2]);
    pair.admin(A, LOOK);
    pair.run();
    assert_eq!(equality(&pair), [Equality::Known; 2]);
    for node in [A, B] {
        pair.crash(node);
        pair.restart(node);
    }
    assert_eq!(equality(&pair), [Equality::Known; 2]);
}

#[test]
fn a_verify_that_is_stopped_proves_nothing() {
    let mut pair = in_sync();
    pair.admin(A, LOOK);
    pair.step(4);
    pair.admin(A, AdminRequest::Verify(VerifyOrder::Stop));
    pair.run();
    assert_eq!(equality(&pair), [Equality::Assumed; 2]);
}

#[test]
fn said_of_one_or_of_disks_that_differ_it_counts_for_nothing() {
    let cases = [
        ([7, 0], Equality::SaidOfOne(A)),
        ([0, 7], Equality::SaidOfOne(B)),
        ([7, 8], Equality::Different),
    ];
    for (said, why) in cases {
        let mut pair = made(said);
        pair.connect();
        assert_eq!(equality(&pair), [why; 2], "{said:?}");
        // A node that serves nevertheless overwrites no disk for which it was declared that nothing is copied.
        spoil(&mut pair, 50);
        pair.found(A);
        pair.connect();
        if said[B.index()] != 0 {
            assert_eq!(
                pair.snapshot(B).refused,
                Some(SessionRefusal::NotAsSaid),
                "{said:?}"
            );
            assert_eq!(pair.durable(B, 50), block(0xbd), "{said:?}");
            make_anew(&mut pair, B);
            pair.connect();
        }
        pair.add_peer(A);
        pair.assert_replicas_equal();
        assert_eq!(pair.snapshot(A).resync.unwrap().total_blocks, 4096);
        assert_eq!(equality(&pair), [Equality::Known; 2], "{said:?}");
    }
}

#[test]
fn one_block_that_differs_takes_the_secondary_out_until_all_were_compared() {
    let mut pair = in_sync();
    for nr in [7, 90, 4000] {
        spoil(&mut pair, nr);
    }
    pair.admin(A, LOOK);
    pair.run();
    let report = pair.snapshot(A).verify.unwrap();
    assert_eq!(report.end.map(|(_, why)| why), Some(VerifyEnd::Refuted));
    begin_anew(&mut pair);
    pair.assert_replicas_equal();
    let resync = pair.snapshot(A).resync.unwrap();
    assert_eq!((resync.copied_blocks, resync.same_blocks), (3, 4093));
    assert_eq!(equality(&pair), [Equality::Known; 2]);
}

#[test]
fn who_orders_a_repair_gets_one() {
    let mut pair = in_sync();
    spoil(&mut pair, 7);
    pair.admin(A, AdminRequest::Verify(VerifyOrder::Start { repair: true }));
    pair.run();
    pair.assert_replicas_equal();
    assert!(!pair.saw(A, |event| *event == Event::PeerGivesUpData));
    assert_eq!(equality(&pair), [Equality::Known; 2]);
}

#[test]
fn a_crash_in_the_middle_hides_no_difference() {
    for victim in [A, B] {
        for steps in 0..60 {
            let mut pair = in_sync();
            spoil(&mut pair, 90);
            pair.admin(A, LOOK);
            pair.step(steps);
            pair.crash(victim);
            pair.restart(victim);
            if victim == A {
                pair.recover(A);
            }
            pair.connect();
            if pair.snapshot(A).equality == Equality::Assumed {
                pair.nodes[A.index()].events.clear();
                pair.admin(A, LOOK);
                pair.run();
            }
            begin_anew(&mut pair);
            pair.assert_replicas_equal();
            assert_eq!(equality(&pair), [Equality::Known; 2], "{victim:?} {steps}");
        }
    }
}

#[test]
fn who_takes_over_before_the_proof_still_owes_it() {
    let mut pair = in_sync();
    pair.crash(A);
    pair.take_over(B);
    pair.written(B, 5, 5);
    pair.restart(A);
    pair.connect();
    pair.add_peer(B);
    assert_eq!(equality(&pair), [Equality::Assumed; 2]);
    pair.admin(B, LOOK);
    pair.run();
    assert_eq!(equality(&pair), [Equality::Known; 2]);
}

/// Story: `create-md` found data on both disks, and A becomes the first Primary while B is away.
#[test]
fn protected_data_are_overwritten_only_once_somebody_has_agreed() {
    for agreed in [false, true] {
        let mut pair = made([0, 0]);
        for node in [A, B] {
            pair.crash(node);
            let shape = Shape {
                zero_proven: false,
                ..Shape::SMALL
            };
            let new = new_superblock(node, 500 + u128::from(node.raw()), &shape);
            pair.state(node).meta = area_of(&new.protected());
            pair.restart(node);
        }
        spoil(&mut pair, 50);
        pair.connect();
        assert_eq!(equality(&pair), [Equality::Known; 2]);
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

#[test]
fn protected_data_keep_their_size_beside_a_smaller_peer() {
    for (protects, blocks) in [(false, 2048), (true, 4096)] {
        let shape = Shape {
            blocks: [4096, 2048],
            zero_proven: false,
            ..Shape::SMALL
        };
        let mut pair = Pair::shaped(shape);
        pair.crash(A);
        let new = new_superblock(A, 500, &shape);
        let new = if protects { new.protected() } else { new };
        pair.state(A).meta = area_of(&new);
        pair.restart(A);
        pair.connect();
        assert_eq!(pair.facts(A).unwrap().size_blocks, blocks);
    }
}
