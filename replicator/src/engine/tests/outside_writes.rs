//! A guest is started with the disk of a replica while no engine has it, and writes to it.

use super::missed::given_up;
use super::own_resync::{get_back, replaced};
use super::pair::{Shape, area_of, new_superblock};
use super::*;
use crate::meta::SuperblockWriter;
use crate::meta::layout::SUPERBLOCK_OFFSETS;
use crate::meta::superblock::choose;
use crate::protocol::SessionRefusal;
use crate::types::ReplicaId;

/// Writes block 7 past the engine, which has ended, and records that as the daemon does.
fn write_past(pair: &mut Pair, node: NodeId, is_only_copy: bool) {
    let state = pair.state(node);
    let [first, second] = SUPERBLOCK_OFFSETS.map(|at| state.meta.page(at));
    let (found, place) = choose(first, second).unwrap();
    let page =
        SuperblockWriter::new(found, place).next_write(|it| it.note_outside_writes(is_only_copy));
    state.meta.write(page);
    state.disk.completed.insert(7, block(0x99));
    state.disk.durable.insert(7, block(0x99));
}

/// The peer serves on: each disk may have what the other one lacks.
#[test]
fn neither_copy_is_overwritten_before_somebody_decides() {
    let mut pair = Pair::in_sync();
    pair.crash(B);
    pair.remove_peer(A);
    write_past(&mut pair, B, false);
    pair.restart(B);
    pair.written(A, 8, 8);
    pair.connect();
    for node in [A, B] {
        assert_eq!(pair.snapshot(node).refused, Some(SessionRefusal::Diverged));
    }
    let facts = pair.facts(B).unwrap();
    assert!(facts.outside_writes && !facts.eligible && !facts.stranger);
    assert_eq!(pair.durable(B, 7), block(0x99));

    pair.admin(B, AdminRequest::Invalidate);
    pair.run();
    pair.admin(A, AdminRequest::Connect);
    pair.assert_peer_rejoins(A);
    assert!(!pair.facts(B).unwrap().outside_writes);
}

/// Story: A's disk fails, and before the view is without it B dies, too. Then a guest is started with B's disk. The
/// view still counts on B, but A's guests must not go on with what that guest has written.
#[test]
fn a_disk_that_a_guest_wrote_to_does_not_serve_for_a_primary_without_a_disk() {
    let mut pair = Pair::in_sync();
    pair.written(A, 7, 1);
    pair.fail_disk(A);
    let write = pair.write(A, 8, 8);
    pair.run();
    pair.crash(B);
    write_past(&mut pair, B, false);
    pair.restart(B);
    let read = pair.read(A, 7);
    pair.connect();
    for node in [A, B] {
        assert_eq!(pair.snapshot(node).refused, Some(SessionRefusal::Diverged));
    }
    for request in [write, read] {
        assert_eq!(pair.answer(request), None);
    }
    let facts = pair.facts(B).unwrap();
    assert!(facts.outside_writes && !facts.eligible);
    assert_eq!(pair.durable(B, 7), block(0x99));
}

/// No other node has newer data than the only copy. It serves again, and the peer gets everything, also blocks that
/// are not marked.
#[test]
fn what_was_written_to_the_only_copy_reaches_the_peer() {
    let mut pair = Pair::in_sync();
    pair.crash(B);
    pair.remove_peer(A);
    pair.run();
    pair.crash(A);
    write_past(&mut pair, A, true);
    pair.restart(A);
    assert!(pair.facts(A).unwrap().eligible);
    pair.recover(A);
    pair.restart(B);
    pair.connect();
    pair.add_peer(A);
    assert_eq!(pair.disk(B, 7), block(0x99));
    pair.assert_replicas_equal();
}

/// Story: A's guests use B's disk, because A's was detached or has failed. B's daemon ends, and a guest is started with
/// that disk. The view counts on it alone, so it serves A again. Then A's disk comes back, or is being copied to.
#[test]
fn what_was_written_to_the_only_copy_reaches_the_disk_of_its_primary() {
    for is_copied_to in [false, true] {
        let mut pair = match is_copied_to {
            true => replaced(),
            false => given_up(),
        };
        if is_copied_to {
            pair.attach(A);
            pair.start_link();
            for _ in 0..400 {
                if pair.disk(A, 0) != block(1) {
                    pair.step(1);
                }
            }
            assert_eq!(pair.disk(A, 0), block(1), "block 7 was copied with it");
            assert!(!pair.saw(A, |event| *event == Event::ResyncDone));
        }
        pair.crash(B);
        write_past(&mut pair, B, true);
        pair.restart(B);
        pair.connect();
        assert_eq!(pair.read_back(A, 7), block(0x99));
        if !is_copied_to {
            pair.begin_attach(A);
        }
        get_back(&mut pair);
        assert_eq!(pair.disk(A, 7), block(0x99));
    }
}

/// Story: `create-md --assume-clean` on both nodes; then B boots, and libvirt starts the guest on its old disk.
#[test]
fn a_disk_that_a_guest_wrote_to_is_not_equal_because_it_was_declared_so() {
    let mut pair = Pair::new();
    for node in [A, B] {
        pair.crash(node);
        let new = new_superblock(node, 500 + u128::from(node.raw()), &Shape::SMALL);
        pair.state(node).meta = area_of(&new.assumed_to_hold(ReplicaId(7)));
    }
    write_past(&mut pair, B, false);
    pair.restart(A);
    pair.restart(B);
    pair.connect();
    for node in [A, B] {
        assert_eq!(pair.snapshot(node).equality, Equality::SaidOfOne(A));
    }
    pair.found(A);
    pair.connect();
    assert_eq!(pair.snapshot(B).refused, Some(SessionRefusal::NotAsSaid));
    assert_eq!(pair.durable(B, 7), block(0x99));
}
