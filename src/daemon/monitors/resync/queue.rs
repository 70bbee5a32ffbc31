//! Chooses which resyncs into this node go on, and which wait for their turn (`[resync] parallel`, `priority`).
//!
//! Each node orders only the resyncs of which it is the target. Those compete for its disks, and no node ever waits for
//! a turn that another node gives. A resync that makes no progress takes no turn from others. Among equally important
//! ones, a short one does not wait for one that takes hours, so that most guests soon have two copies. Among those of
//! similar length, the ones that have begun go first: their replicas are inconsistent, and useless until the end.
//!
//! This file does no I/O: the monitor in `mod.rs` collects the facts, and pauses or resumes the resyncs.

use core::time::Duration;
use std::collections::BTreeMap;

use replicator::types::{Instant, ResourceId};

/// Other resyncs no longer wait for one that has made no progress for this long, because its source cannot read or
/// guests use all the bandwidth.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// A resync into this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Resync {
    pub(super) id: ResourceId,
    /// An operator wants it to go before others.
    pub(super) first: bool,
    /// The lowest value goes first.
    pub(super) priority: u32,
    /// Its replica is inconsistent already, or will be in a moment.
    pub(super) has_begun: bool,
    /// Blocks done so far.
    pub(super) done: u64,
    /// Blocks left to do.
    pub(super) left: u64,
    /// An operator has paused it, so it takes no turn.
    pub(super) held: bool,
}

impl Resync {
    /// Its remaining length on a logarithmic scale: each step is 16 times as long.
    fn magnitude(&self) -> u32 {
        self.left.checked_ilog2().unwrap_or(0) / 4
    }
}

/// Chooses which resyncs wait.
#[derive(Clone, Debug, Default)]
pub(super) struct ResyncQueue {
    /// For each resync: its blocks done, and when it last made progress or had to wait.
    progress: BTreeMap<ResourceId, (u64, Instant)>,
    waiting: Vec<ResourceId>,
}

impl ResyncQueue {
    /// The resyncs of `all` that must wait. The others are as many as may run at once, and any that are stuck.
    pub(super) fn waiting(
        &mut self,
        all: &[Resync],
        parallel: usize,
        now: Instant,
    ) -> &[ResourceId] {
        self.progress
            .retain(|id, _| all.iter().any(|resync| resync.id == *id));
        for one in all {
            let (done, at) = self.progress.entry(one.id).or_insert((one.done, now));
            // A resync that waits cannot make progress.
            if *done != one.done || self.waiting.contains(&one.id) {
                (*done, *at) = (one.done, now);
            }
        }
        let mut order: Vec<_> = all.iter().filter(|resync| !resync.held).collect();
        order.sort_by_key(|resync| {
            (
                !resync.first,
                resync.priority,
                resync.magnitude(),
                !resync.has_begun,
            )
        });
        let mut free_slots = parallel;
        let mut waiting = Vec::new();
        for one in order {
            let stuck = self.progress[&one.id].1.plus(STUCK_AFTER) <= now;
            match free_slots {
                _ if stuck => {}
                0 => waiting.push(one.id),
                _ => free_slots -= 1,
            }
        }
        self.waiting = waiting;
        &self.waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_secs(seconds))
    }

    fn resync(id: u64, priority: u32, done: u64) -> Resync {
        Resync {
            id: ResourceId(id),
            first: false,
            priority,
            has_begun: false,
            done,
            left: 1 << 20,
            held: false,
        }
    }

    fn ids(waiting: &[ResourceId]) -> Vec<u64> {
        waiting.iter().map(|id| id.0).collect()
    }

    #[test]
    fn the_most_important_goes_first_and_the_others_follow() {
        let mut queue = ResyncQueue::default();
        let mut all = vec![resync(1, 10, 0), resync(2, 1, 0), resync(3, 10, 0)];
        assert_eq!(ids(queue.waiting(&all, 1, at(0))), [1, 3]);
        assert_eq!(ids(queue.waiting(&all, 2, at(0))), [3]);
        all[2].first = true;
        assert_eq!(ids(queue.waiting(&all, 1, at(0))), [2, 1]);
        all[2].first = false;
        all.remove(1);
        assert_eq!(ids(queue.waiting(&all, 1, at(1))), [3]);
        all[0].held = true;
        assert_eq!(ids(queue.waiting(&all, 1, at(1))), [0_u64; 0]);
    }

    /// Many resources connect one after the other, in any order. The first one has begun before the others are there.
    #[test]
    fn half_a_copy_is_finished_before_the_next_one_begins() {
        let mut queue = ResyncQueue::default();
        let mut all = vec![resync(1, 10, 0), resync(2, 10, 0), resync(3, 1, 0)];
        all[1].has_begun = true;
        assert_eq!(ids(queue.waiting(&all[..2], 1, at(0))), [1]);
        assert_eq!(
            ids(queue.waiting(&all, 1, at(0))),
            [2, 1],
            "priority counts"
        );
    }

    /// Story: a new disk takes a day to fill when the host is restarted for an update. The other guests lack some
    /// minutes of writes, and must not be without a second copy for that day.
    #[test]
    fn a_short_one_does_not_wait_for_one_that_takes_a_day() {
        let mut queue = ResyncQueue::default();
        let mut all = vec![resync(1, 10, 0), resync(2, 10, 0), resync(3, 10, 0)];
        (all[0].has_begun, all[0].left) = (true, 1 << 31);
        assert_eq!(ids(queue.waiting(&all, 1, at(0))), [3, 1]);
        all.drain(1..);
        assert_eq!(ids(queue.waiting(&all, 1, at(1))), [0_u64; 0]);
    }

    /// The source of one resync cannot read a block and asks again each second: the others must not wait for ever.
    #[test]
    fn nobody_waits_for_one_that_is_stuck() {
        let mut queue = ResyncQueue::default();
        let mut all = vec![resync(1, 1, 5), resync(2, 2, 0), resync(3, 3, 0)];
        for second in 0..30 {
            assert_eq!(ids(queue.waiting(&all, 1, at(second))), [2, 3]);
        }
        assert_eq!(ids(queue.waiting(&all, 1, at(30))), [3], "2 has its turn");
        all[0].done = 6;
        assert_eq!(
            ids(queue.waiting(&all, 1, at(31))),
            [2, 3],
            "it moves again"
        );
    }

    #[test]
    fn having_waited_is_not_being_stuck() {
        let mut queue = ResyncQueue::default();
        let mut all = vec![resync(1, 1, 0), resync(2, 2, 0)];
        for second in 0..100 {
            all[0].done = second;
            assert_eq!(ids(queue.waiting(&all, 1, at(second))), [2]);
        }
        all.remove(0);
        all.push(resync(3, 3, 0));
        assert_eq!(ids(queue.waiting(&all, 1, at(100))), [3]);
        assert_eq!(ids(queue.waiting(&all, 1, at(110))), [3]);
    }
}
