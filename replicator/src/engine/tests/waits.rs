//! The latency counts show where a write waits.

use super::*;
use crate::types::LatencyCounts;

fn longest(counts: &LatencyCounts) -> Duration {
    counts.buckets().last().map_or(Duration::ZERO, |it| it.0)
}

fn total(counts: &LatencyCounts) -> u64 {
    counts.buckets().map(|it| it.1).sum()
}

#[test]
fn a_slow_disk_of_the_peer_is_told_from_the_wire_and_from_this_disk() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    let before = pair.snapshot(A).waits;
    pair.hold_disk(B, true);
    pair.write(A, 5, 0xaa);
    pair.run();
    pair.pass(Duration::from_millis(40));
    pair.release_disk(B);
    let waits = pair.snapshot(A).waits;
    assert_eq!(total(&waits.write), total(&before.write) + 1);
    for (what, counts) in [("all", &waits.write), ("peer", &waits.peer_disk)] {
        assert!(longest(counts) > Duration::from_millis(40), "{what}");
    }
    for (what, counts) in [("local", &waits.local), ("wire", &waits.wire)] {
        assert!(total(counts) > 0, "{what}");
        assert!(longest(counts) < Duration::from_millis(20), "{what}");
    }
}

#[test]
fn a_flush_is_counted_as_a_flush() {
    let mut pair = Pair::in_sync();
    let before = pair.snapshot(A).waits;
    pair.flush(A);
    pair.run();
    let waits = pair.snapshot(A).waits;
    assert_eq!(total(&waits.flush), total(&before.flush) + 1);
    assert_eq!(waits.write, before.write);
}
