//! Decides for each request of a resync whether its target compares digests first.
//!
//! The target requests the dirty blocks from the source, up to 512 KiB at a time. If it sends digests of its own blocks
//! along, the source leaves out the equal ones. That costs a read on the target and a digest on both sides, and it
//! saves the transfer and the write of each equal block. Two rules adapt to that gain:
//!
//! * While little is equal, ever fewer requests are compared, as *probes*. One that finds equal blocks ends that.
//! * While only a part is equal, the answer depends on link, disks and processors. So both ways are timed in *laps* of
//!   some requests, and the faster one is used. If nearly all is equal, copying is not tried: it would cost minutes on
//!   a slow link, and wear the disk.
//!
//! The target decides alone: the source only sees whether a request has digests.

use crate::types::Instant;

/// Requests in a lap. That is four times as many as may be in flight, so requests from before a switch between
/// comparing and copying hardly count.
const LAP_REQUESTS: u64 = 64;
/// Requests between two probes at most: 64 MiB. Probes then cost under 1 %, and a rotating disk two seeks a second.
const PROBE_GAP_MAX: u64 = 128;
/// The gap between probes is the number of requests since the last gain, divided by this. So when an equal region
/// begins, at most that fraction is copied needlessly before a probe notices it.
const PROBE_GAP_DIVISOR: u64 = 4;
/// Requests that are copied while that is faster, until comparing is timed again: 2 GiB.
const COPY_REQUESTS: u64 = 64 * LAP_REQUESTS;

/// What comparing has gained in one resync.
#[derive(Clone, Debug, Default)]
pub(super) struct Comparing {
    /// Requests that have ended since the last one that gained by comparing.
    misses: u64,
    /// Requests that were made since the last one that compared.
    gap: u64,
    /// Requests that are copied whatever probes would find.
    copies_left: u64,
    lap: Lap,
    /// Nanoseconds for a block in the last lap that copied.
    copy_ns: Option<u128>,
    /// Nanoseconds for a block in the last lap that compared, and found only a part equal.
    compare_ns: Option<u128>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lap {
    /// When its first request ended.
    began: Option<Instant>,
    requests: u64,
    compared_requests: u64,
    blocks: u64,
    same_blocks: u64,
}

impl Comparing {
    /// A `full` resync covers every block, and compares from the start. In any other, the blocks were written on one
    /// side only and probably differ, so its first lap only copies.
    pub(super) fn new(full: bool) -> Self {
        Self {
            copies_left: if full { 0 } else { LAP_REQUESTS },
            ..Self::default()
        }
    }

    /// Counts a new request, and returns whether it compares.
    pub(super) fn begin_request(&mut self) -> bool {
        let gap_min = (self.misses / PROBE_GAP_DIVISOR).min(PROBE_GAP_MAX);
        let compares = self.copies_left == 0 && self.gap >= gap_min;
        self.copies_left = self.copies_left.saturating_sub(1);
        self.gap = if compares { 0 } else { self.gap + 1 };
        compares
    }

    /// A request for `blocks` has ended. `same_blocks` is `None` if it was not compared.
    pub(super) fn end_request(&mut self, now: Instant, blocks: u64, same_blocks: Option<u64>) {
        let same = same_blocks.unwrap_or(0);
        self.misses = match is_little(same, blocks) {
            true => self.misses + 1,
            false => 0,
        };
        let began = *self.lap.began.get_or_insert(now);
        self.lap.requests += 1;
        self.lap.compared_requests += u64::from(same_blocks.is_some());
        self.lap.blocks += blocks;
        self.lap.same_blocks += same;
        if self.lap.requests == LAP_REQUESTS {
            let lap = core::mem::take(&mut self.lap);
            self.end_lap(lap, now.since(began).as_nanos() / u128::from(lap.blocks));
        }
    }

    /// Records the time per block of a lap that nearly always copied, or that nearly always compared and found at least
    /// an eighth of the blocks different. Then chooses the way for the next requests. Any other lap is ignored.
    fn end_lap(&mut self, lap: Lap, block_ns: u128) {
        let has_compared = is_little(lap.requests - lap.compared_requests, lap.requests);
        if is_little(lap.compared_requests, lap.requests) {
            self.copy_ns = Some(block_ns);
            if !self.may_copy_faster() {
                self.copies_left = 0;
            }
        } else if has_compared && !is_little(lap.blocks - lap.same_blocks, lap.blocks) {
            self.compare_ns = Some(block_ns);
            if self.may_copy_faster() {
                self.copies_left = COPY_REQUESTS;
            }
        }
    }

    /// Whether copying is faster by a sixteenth, or one way has not been timed. A rate limit makes both equally fast.
    fn may_copy_faster(&self) -> bool {
        let times = self.copy_ns.zip(self.compare_ns);
        times.is_none_or(|(copy, compare)| copy * 16 < compare * 15)
    }
}

/// Whether `part` is less than an eighth of `all`.
fn is_little(part: u64, all: u64) -> bool {
    part * 8 < all
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::engine::Engine;

    const BLOCKS: u64 = Engine::RESYNC_REQUEST_BLOCKS;
    /// Requests in 8 GiB.
    const REQUESTS: u64 = 1 << 14;
    /// Nanoseconds to compare a block.
    const COMPARE_NS: u64 = 3000;

    /// Time of a resync whose request `nr` has `same(nr)` equal blocks, divided by that of the best choice for each
    /// request, in percent. Comparing and copying add up, as if they shared one processor.
    fn percent_of_best(copy_ns: u64, same: impl Fn(u64) -> u64) -> u64 {
        let cost = |nr, compares| match compares {
            true => BLOCKS * COMPARE_NS + (BLOCKS - same(nr)) * copy_ns,
            false => BLOCKS * copy_ns,
        };
        let (mut comparing, mut window) = (Comparing::new(true), VecDeque::new());
        let (mut now, mut best) = (Instant::ZERO, 0);
        for nr in 0..REQUESTS {
            while window.len() < Engine::RESYNC_WINDOW {
                window.push_back(comparing.begin_request());
            }
            let compares = window.pop_front().unwrap();
            now.0 += cost(nr, compares);
            best += cost(nr, true).min(cost(nr, false));
            comparing.end_request(now, BLOCKS, compares.then(|| same(nr)));
        }
        now.0 * 100 / best
    }

    /// A block takes 330 µs at 100 Mbit/s, 34 µs at 1 Gbit/s, and 3.4 µs at 10 Gbit/s.
    #[test]
    fn whatever_part_is_equal_the_resync_is_nearly_as_fast_as_the_better_way() {
        for copy_ns in [330_000, 34_000, 3400] {
            assert_eq!(percent_of_best(copy_ns, |_| BLOCKS), 100, "{copy_ns}");
            assert!(percent_of_best(copy_ns, |_| 0) <= 101, "{copy_ns}");
            for same in [BLOCKS / 4, BLOCKS / 2, BLOCKS * 3 / 4] {
                let percent = percent_of_best(copy_ns, |_| same);
                assert!(percent <= 105, "{copy_ns} ns, {same} equal: {percent} %");
            }
        }
    }

    #[test]
    fn equal_regions_behind_different_ones_are_noticed() {
        for region in [256, 2048, REQUESTS / 2] {
            let percent = percent_of_best(34_000, |nr| nr / region % 2 * BLOCKS);
            assert!(percent <= 130, "regions of {region}: {percent} %");
        }
    }

    #[test]
    fn a_short_resync_of_written_blocks_never_compares_and_a_long_one_probes() {
        let mut comparing = Comparing::new(false);
        assert!((0..LAP_REQUESTS).all(|_| !comparing.begin_request()));
        assert!(comparing.begin_request());
    }
}
