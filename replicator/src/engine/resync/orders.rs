//! The operators' orders about a resource's resyncs (pause, wait for other resources, rate limit), and the timer that
//! spaces requests to keep a given rate, the *pace*.
//!
//! A rate can be ordered on either node, and applies to both. The nodes exchange their orders, which are numbered: the
//! higher number wins, and of equal numbers the slower rate.

use core::time::Duration;

use crate::engine::EngineConfig;
use crate::protocol::{Message, RateOrder};
use crate::types::{BLOCK_LEN, BlockCount, Instant, ResyncRate};

/// How much lost time a paced resync may make up for. After a delay by timers or full windows, requests follow
/// each other at once until the average pace is reached again.
const PACE_BURST: Duration = Duration::from_millis(100);

/// Orders about this resource's resyncs, and what the pace allows.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResyncOrders {
    /// An operator paused resyncs on this node.
    paused: bool,
    /// Resyncs into this node wait until those of other resources are done. Does not count while it is Primary.
    waits: bool,
    /// The newest order about the speed, given on either node.
    rate: Option<RateOrder>,
    /// When the pace allows the next request.
    due: Instant,
}

impl ResyncOrders {
    fn is_newer(&self, theirs: RateOrder) -> bool {
        self.rate.is_none_or(|own| {
            let slower = theirs.rate < own.rate;
            theirs.number > own.number || (theirs.number == own.number && slower)
        })
    }

    /// Whether an operator paused resyncs on this node.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused
    }

    /// How fast resyncs may go: by the newest order, else by the configuration.
    pub(crate) fn rate(&self, config: &EngineConfig) -> ResyncRate {
        self.rate.map_or(config.resync_rate, |order| order.rate)
    }

    /// Applies a new pace soon: what was requested at the old one delays the next request by `PACE_BURST` at most.
    pub(super) fn shorten_wait(&mut self, now: Instant) {
        self.due = self.due.min(now.plus(PACE_BURST));
    }

    pub(super) fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
    }

    pub(crate) fn waits(&self) -> bool {
        self.waits
    }

    pub(super) fn set_waits(&mut self, waits: bool) {
        self.waits = waits;
    }

    pub(super) fn has_rate(&self) -> bool {
        self.rate.is_some()
    }

    /// An order about the speed, given here: it is newer than all that are known.
    pub(super) fn order_rate(&mut self, rate: ResyncRate) {
        let number = self.rate.map_or(0, |known| known.number).saturating_add(1);
        self.rate = Some(RateOrder { number, rate });
    }

    /// Takes the peer's order over if it is newer, and returns whether it is.
    pub(super) fn take_rate(&mut self, theirs: RateOrder) -> bool {
        let is_newer = self.is_newer(theirs);
        if is_newer {
            self.rate = Some(theirs);
        }
        is_newer
    }

    /// Tells the peer of these orders. `waits`: this side is a target that lets others go first.
    pub(super) fn message(&self, waits: bool) -> Message {
        Message::ResyncControl {
            paused: self.paused,
            waits,
            rate: self.rate,
        }
    }

    /// When the pace allows the next request.
    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// The next request does not wait for what was requested before.
    pub(super) fn restart_pace(&mut self, now: Instant) {
        self.due = now;
    }

    /// A request for `blocks` is sent, at `pace` bytes a second.
    pub(super) fn note_request(&mut self, now: Instant, blocks: BlockCount, pace: u64) {
        // Computes `now - PACE_BURST` without underflow. The schedule may lag behind the clock by at most that much.
        let age = now.since(Instant::ZERO.plus(PACE_BURST));
        let from = self.due.max(Instant::ZERO.plus(age));
        self.due = from.plus(time_of(blocks, pace));
    }
}

/// How long `blocks` take at `pace` bytes a second.
pub(crate) fn time_of(blocks: BlockCount, pace: u64) -> Duration {
    let nanos = u128::from(blocks.0) * u128::from(BLOCK_LEN) * 1_000_000_000 / u128::from(pace);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_blocks_never_overflows() {
        assert_eq!(time_of(BlockCount(256), 1 << 20), Duration::from_secs(1));
        assert_eq!(time_of(BlockCount(1), u64::MAX), Duration::ZERO);
        let longest = time_of(BlockCount(u64::MAX), 1);
        assert_eq!(longest, Duration::from_nanos(u64::MAX));
    }
}
