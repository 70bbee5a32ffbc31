//! A whole replica is kept in a snapshot before a resync makes it part old, part new.

use super::*;

/// A has overwritten `blocks` blocks of 1 with 2 while B was away; B wants a snapshot before a resync.
fn behind_by(blocks: u64) -> Pair {
    let mut pair = Pair::in_sync();
    for nr in 0..blocks {
        pair.written(A, nr, 1);
    }
    leave_out(&mut pair);
    for nr in 0..blocks {
        pair.written(A, nr, 2);
    }
    pair.admin(B, AdminRequest::SnapshotFirst(true));
    pair.start_link();
    pair.run();
    pair
}

fn leave_out(pair: &mut Pair) {
    pair.go_solo(A);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.run();
}

/// The newest snapshot request of B: its id, and how many blocks will be copied.
fn asked(pair: &mut Pair) -> Option<(u64, u64)> {
    let events = pair.state(B).events.iter().rev();
    let mut questions = events.filter_map(|event| match event {
        Event::SnapshotWanted { asked, blocks, .. } => Some((*asked, *blocks)),
        _ => None,
    });
    questions.next()
}

fn holds(pair: &Pair, blocks: u64, byte: u8) -> bool {
    (0..blocks).all(|nr| pair.disk(B, nr) == block(byte))
}

#[test]
fn nothing_of_a_resync_lands_before_the_snapshot_is_done() {
    let mut pair = behind_by(30);
    let (nr, blocks) = asked(&mut pair).expect("a whole replica asks");
    assert_eq!(blocks, 30);
    // The two may meet again, and guests may write.
    for _ in 0..3 {
        pair.start_link();
        pair.written(A, 3, 2);
        pair.run();
        assert!(holds(&pair, 30, 1), "B is as it was");
    }
    assert_eq!(asked(&mut pair), Some((nr, blocks)), "it asks once");
    assert_eq!(pair.snapshot(B).disk, DiskState::Outdated);
    // An answer to another request does not count.
    pair.admin(B, AdminRequest::SnapshotDone { asked: nr + 1 });
    pair.run();
    assert!(holds(&pair, 30, 1));
    pair.admin(B, AdminRequest::SnapshotDone { asked: nr });
    pair.run();
    assert!(holds(&pair, 30, 2));
    pair.add_peer(A);
    pair.assert_replicas_equal();
    assert_eq!(asked(&mut pair), Some((nr, blocks)), "it asked once");
}

#[test]
fn a_resync_that_was_cut_goes_on_without_another_snapshot() {
    for steps in (0..200).step_by(7) {
        let mut pair = behind_by(60);
        let (nr, _) = asked(&mut pair).unwrap();
        pair.admin(B, AdminRequest::SnapshotDone { asked: nr });
        pair.start_link();
        pair.step(steps);
        pair.crash(B);
        pair.restart(B);
        pair.admin(B, AdminRequest::SnapshotFirst(true));
        let touched = !holds(&pair, 60, 1);
        pair.start_link();
        pair.run();
        let again =
            asked(&mut pair).is_some_and(|_| pair.state(B).engine.target_snapshot.is_awaited());
        // The replica is part old, part new: a snapshot of it would be useless.
        assert!(!(touched && again), "after {steps} steps");
        if again {
            let (nr, _) = asked(&mut pair).unwrap();
            pair.admin(B, AdminRequest::SnapshotDone { asked: nr });
            pair.connect();
        }
        pair.add_peer(A);
        pair.assert_replicas_equal();
    }
}

#[test]
fn what_is_of_no_use_alone_is_not_kept() {
    // A new disk, and one whose data were discarded.
    let mut pair = Pair::new();
    pair.admin(B, AdminRequest::SnapshotFirst(true));
    pair.found(A);
    pair.connect();
    pair.add_peer(A);
    assert_eq!(asked(&mut pair), None);
    leave_out(&mut pair);
    pair.written(A, 1, 2);
    pair.admin(B, AdminRequest::Invalidate);
    pair.run();
    pair.connect();
    pair.add_peer(A);
    assert_eq!(asked(&mut pair), None);
}

#[test]
fn a_replica_in_sync_is_made_equal_without_a_snapshot() {
    // Guests wait for this resync, and the replica may be promoted at any moment.
    let mut pair = Pair::in_sync();
    pair.admin(B, AdminRequest::SnapshotFirst(true));
    pair.write_here_only(A, 4, 7);
    pair.disconnect();
    pair.connect();
    assert_eq!(asked(&mut pair), None);
    pair.assert_replicas_equal();
}

/// With many resources, only as many snapshots exist as resyncs run.
#[test]
fn the_snapshot_waits_for_the_turn_of_the_resync() {
    let mut pair = Pair::in_sync();
    leave_out(&mut pair);
    for nr in 0..3000 {
        pair.write(A, nr, 2);
    }
    pair.run();
    pair.admin(B, AdminRequest::SnapshotFirst(true));
    pair.admin(B, AdminRequest::Resync(ResyncOrder::Wait(true)));
    pair.connect();
    assert_eq!(asked(&mut pair), None);
    pair.admin(B, AdminRequest::Resync(ResyncOrder::Wait(false)));
    pair.run();
    let (nr, blocks) = asked(&mut pair).expect("a whole replica asks");
    assert_eq!(blocks, 3000);
    // Otherwise another resource would get the turn meanwhile.
    let state = pair.snapshot(B).replication;
    assert_eq!(state, ReplicationState::WFBitMapT);
    pair.admin(B, AdminRequest::SnapshotDone { asked: nr });
    pair.assert_peer_rejoins(A);
}

#[test]
fn an_answer_that_nobody_waited_for_is_not_accepted() {
    let mut pair = behind_by(10);
    let (nr, _) = asked(&mut pair).unwrap();
    // B restarts and asks again: the snapshot for the first request may be of any moment.
    pair.crash(B);
    pair.restart(B);
    pair.admin(B, AdminRequest::SnapshotFirst(true));
    pair.now = pair.now.plus(Duration::from_millis(1));
    pair.connect();
    pair.admin(B, AdminRequest::SnapshotDone { asked: nr });
    pair.run();
    let (again, _) = asked(&mut pair).unwrap();
    assert!(again != nr && holds(&pair, 10, 1));
    assert_ne!(pair.snapshot(B).snapshot_accepted, nr);
    // A resync that waits for a snapshot still waits if snapshots are switched off meanwhile.
    pair.admin(B, AdminRequest::SnapshotFirst(false));
    pair.connect();
    assert!(holds(&pair, 10, 1));
    pair.admin(B, AdminRequest::SnapshotDone { asked: again });
    pair.run();
    assert!(holds(&pair, 10, 2));
    assert_eq!(pair.snapshot(B).snapshot_accepted, again);
}
