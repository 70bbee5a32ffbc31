//! A replica that comes back with other data than it had: what it lost, and what only it has.

use super::pair::Shape;
use super::*;

/// R21, promise 4: the peer left before the last writes that it has were flushed here. This disk may lose them later,
/// and then the blocks differ although nobody has written them since.
#[test]
fn what_a_lonely_primary_lost_with_its_cache_is_made_equal_on_the_peer() {
    let mut pair = Pair::in_sync();
    pair.state(A).disk.held_below = 1;
    pair.written(A, 5, 5);
    pair.go_solo(A);
    // In another extent of the activity log.
    pair.written(A, 2000, 6);
    pair.lose_power(A);
    pair.state(A).disk.held_below = 0;
    assert_eq!((pair.disk(A, 5), pair.disk(B, 5)), (block(0), block(5)));
    pair.assert_dirty_superset();
    pair.restart(A);
    pair.recover(A);
    pair.assert_peer_rejoins(A);
}

/// An operator has promoted the peer, which began without the last writes that guests were told of.
#[test]
fn what_only_a_dead_primary_had_under_a_is_overwritten_when_it_returns() {
    let mut pair = Pair::in_sync_shaped(Shape::under(ReplicationProtocol::A));
    pair.written(A, 1, 1);
    pair.flushed(A);
    pair.hold_inbox(B, true);
    pair.written(A, 1, 2);
    pair.written(A, 2, 2);
    pair.crash(A);
    pair.hold_inbox(B, false);
    pair.take_over(B);
    assert_eq!((pair.disk(B, 1), pair.disk(B, 2)), (block(1), block(0)));
    pair.written(B, 3, 3);
    pair.restart(A);
    pair.assert_peer_rejoins(B);
    assert_eq!((pair.disk(A, 1), pair.disk(A, 2)), (block(1), block(0)));
}
