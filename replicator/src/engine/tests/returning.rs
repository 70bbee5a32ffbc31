//! A Secondary's disk fails for a moment, and returns with what it had flushed (D2).

use super::*;

/// B's disk has failed for a write of block 3, and has lost an unflushed write of block 2. Block 1 is flushed.
fn after_glitch(metadata_fail: bool) -> Pair {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.flushed(A);
    pair.written(A, 2, 2);
    pair.fail_disk(B);
    pair.state(B).meta_failing = metadata_fail;
    pair.write(A, 3, 3);
    pair.run();
    assert_eq!(pair.snapshot(B).disk, DiskState::Failed);
    let disk = &mut pair.state(B).disk;
    disk.completed = disk.durable.clone();
    pair
}

fn bring_back(pair: &mut Pair, restarts: bool) {
    pair.heal_disk(B);
    pair.state(B).meta_failing = false;
    if restarts {
        pair.crash(B);
        pair.restart(B);
    } else {
        pair.detach(B);
        pair.attach(B);
    }
}

#[test]
fn it_gets_only_what_it_may_lack_and_keeps_a_block_that_the_primary_cannot_read() {
    for (metadata_fail, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut pair = after_glitch(metadata_fail);
        pair.remove_peer(A);
        pair.written(A, 900, 9);
        pair.state(A).disk.bad.insert(1);
        bring_back(&mut pair, restarts);
        pair.assert_peer_rejoins(A);
        let resync = pair.snapshot(A).resync.unwrap();
        let case = (metadata_fail, restarts);
        assert_eq!((resync.total_blocks, resync.full), (3, false), "{case:?}");
        assert_eq!(pair.read_back(A, 1), block(1));
    }
}

#[test]
fn it_may_serve_but_only_in_a_lossy_view() {
    for (metadata_fail, restarts) in [(false, false), (true, false), (true, true)] {
        let mut pair = after_glitch(metadata_fail);
        bring_back(&mut pair, restarts);
        let facts = pair.facts(B).unwrap();
        assert!(facts.eligible && facts.lost_volatile, "{facts:?}");
    }
}

#[test]
fn the_primary_doubts_its_own_disk_until_that_has_done_what_the_peers_could_not() {
    let mut pair = Pair::in_sync();
    pair.written(A, 3, 1);
    pair.fail_disk(B);
    pair.hold_disk(A, true);
    pair.write(A, 3, 3);
    pair.run();
    assert_eq!(pair.snapshot(B).disk, DiskState::Failed);
    assert!(pair.facts(A).unwrap().doubtful);
    pair.live(Duration::from_millis(1));
    pair.release_disk(A);
    pair.run();
    assert!(pair.saw(
        A,
        |it| matches!(it, Event::Replica(facts) if facts.doubtful)
    ));
    assert!(!pair.facts(A).unwrap().doubtful);
}

#[test]
fn it_has_lost_nothing_if_all_was_flushed() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.flushed(A);
    pair.fail_disk(B);
    pair.write(A, 3, 3);
    pair.run();
    bring_back(&mut pair, false);
    let facts = pair.facts(B).unwrap();
    assert!(facts.eligible && !facts.lost_volatile, "{facts:?}");
}
