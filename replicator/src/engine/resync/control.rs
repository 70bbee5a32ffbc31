//! Orders of operators about resyncs: to pause them, or to limit their speed.
//!
//! Either side may pause a resync; it goes on when neither does. An order about the speed counts on both sides.
//! Unless it says "unlimited", guests come first (`throttle.rs`). None of this concerns a resync that guests wait for
//! (both replicas are in `in_sync` and are made equal): it goes on at full speed. The target requests what it lacks,
//! so it is the target that stops or keeps the pace. Requests that were already sent are still answered, and marks
//! stay until their blocks are copied, so that a paused resync makes no replica equal (promise 4).
//!
//! A target may also wait because resyncs of other resources go first. If its replica is still whole, it says so in its
//! hello, and the resync does not begin: the session is idle, and the Primary marks what guests write. Otherwise every
//! waiting replica would become a mixture of old and new blocks, of no use if the Primary died. It greets as usual if
//! the view counts on it. A replica that is already such a mixture waits like a paused one. What takes only a moment
//! waits for nobody: otherwise a short cut of the link would leave many resources with one copy for long.

use core::num::NonZeroU64;
use core::time::Duration;

use crate::engine::{Action, CloseReason, Engine, Event, Outbox};
use crate::protocol::{Message, RateOrder};
use crate::types::{BLOCK_LEN, BlockCount, Instant, ResyncRate};

/// Orders about this resource's resyncs, and what the pace allows.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResyncOrders {
    /// An operator paused resyncs on this node.
    paused: bool,
    /// Resyncs into this node wait until those of other resources are done. Does not count while it is Primary.
    pub(crate) waits: bool,
    /// The newest order about the speed, given on either node.
    rate: Option<RateOrder>,
    /// When the pace allows the next request.
    pub(crate) due: Instant,
}

/// An order about this resource's resyncs, given on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResyncOrder {
    /// Pause resyncs, also later ones.
    Pause,
    /// End a pause ordered on this node.
    Resume,
    /// `true`: hold resyncs until it is this resource's turn; `false`: let them go on.
    Wait(bool),
    /// How fast resyncs may go.
    Rate(ResyncRate),
    /// The configuration has changed since the engine began. An order about the speed given meanwhile still counts.
    Configured(ResyncPolicy),
}

/// What the configuration says about resyncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResyncPolicy {
    /// How fast resyncs may go.
    pub rate: ResyncRate,
    /// The 99th percentile of guests' write latency that a resync should not exceed.
    pub guest_latency_target: Duration,
    /// Compare digests before copying in every resync, not only after a crash.
    pub checksum_first: bool,
}

impl Engine {
    /// How much lost time a paced resync may make up for. After a delay by timers or full windows, requests follow
    /// each other at once until the average pace is reached again.
    const PACE_BURST: Duration = Duration::from_millis(100);
    /// Lowest number of requests a second, so that a slow resync is even: they become smaller instead, down to one
    /// block.
    const PACED_REQUESTS_PER_SECOND: u64 = 8;
    /// A resync that has at most this many blocks left, 8 MiB, waits for no other one: it is over in a moment, and the
    /// replica counts again.
    pub(crate) const BRIEF_BLOCKS: u64 = 2048;

    pub(crate) fn handle_resync_order(&mut self, order: ResyncOrder, out: &mut Outbox) {
        match order {
            ResyncOrder::Pause => self.resync_orders.paused = true,
            ResyncOrder::Resume => self.resync_orders.paused = false,
            ResyncOrder::Wait(waits) => self.resync_orders.waits = waits,
            ResyncOrder::Rate(rate) => {
                let number = self.resync_orders.rate.map_or(0, |known| known.number);
                let number = number.saturating_add(1);
                self.resync_orders.rate = Some(RateOrder { number, rate });
                self.begin_pace();
            }
            ResyncOrder::Configured(policy) => {
                self.config.resync_rate = policy.rate;
                self.config.guest_latency_target = policy.guest_latency_target;
                self.config.checksum_first = policy.checksum_first;
                self.begin_pace();
            }
        }
        if self.peer.is_greeted() {
            self.send_resync_control(out);
        }
        out.push(Action::Event(Event::Changed));
        self.begin_in_turn(out);
        self.pull(out);
    }

    /// Whether this replica's next resync lets others go first, and leaves it whole until then.
    pub(crate) fn lets_others_first(&self) -> bool {
        self.sync_waits_here() && self.is_whole()
    }

    /// Target: begins the resync that has waited for its turn, unless it still has to.
    pub(crate) fn begin_in_turn(&mut self, out: &mut Outbox) {
        if !self.authority.is_active() && !self.resync_orders.waits {
            self.begin_awaited(out);
        }
    }

    /// Decides again, on either side, now that the target need not wait any more.
    fn begin_awaited(&mut self, out: &mut Outbox) {
        if !self.peer.awaits_turn() {
            return;
        }
        self.peer.stop_deferring_resync();
        self.end_greeting(out);
    }

    /// Applies a new limit at once, without waiting for what was requested under the old one.
    fn begin_pace(&mut self) {
        self.resync_orders.due = self.now;
        self.begin_verify_pace();
    }

    /// Applies a new pace soon: what was requested at the old one delays the next request by `PACE_BURST` at most.
    pub(super) fn shorten_pace_wait(&mut self) {
        self.resync_orders.due = self.resync_orders.due.min(self.now.plus(Self::PACE_BURST));
    }

    /// Sends the orders known here when a session begins, if there are any.
    pub(crate) fn begin_resync_control(&mut self, out: &mut Outbox) {
        self.resync_orders.due = self.now;
        let ResyncOrders { paused, rate, .. } = self.resync_orders;
        if paused || self.sync_waits_here() || rate.is_some() || self.peer.awaits_turn() {
            self.send_resync_control(out);
        }
    }

    fn send_resync_control(&mut self, out: &mut Outbox) {
        let ResyncOrders { paused, rate, .. } = self.resync_orders;
        let message = Message::ResyncControl {
            paused,
            waits: self.sync_waits_here(),
            rate,
        };
        self.peer.send(message, out);
    }

    pub(crate) fn on_resync_control(
        &mut self,
        (paused, waits): (bool, bool),
        rate: Option<RateOrder>,
        out: &mut Outbox,
    ) {
        if !self.peer.is_greeted() {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        self.peer.note_resync_control(paused, waits);
        if rate.is_some_and(|theirs| self.is_newer(theirs)) {
            self.resync_orders.rate = rate;
            self.begin_pace();
        }
        out.push(Action::Event(Event::Changed));
        if self.authority.is_active() && !waits {
            self.begin_awaited(out);
        }
        self.pull(out);
    }

    fn is_newer(&self, theirs: RateOrder) -> bool {
        self.resync_orders.rate.is_none_or(|own| {
            let slower = theirs.rate < own.rate;
            theirs.number > own.number || (theirs.number == own.number && slower)
        })
    }

    /// Whether an operator paused resyncs on this node.
    pub(crate) fn sync_is_paused_here(&self) -> bool {
        self.resync_orders.paused
    }

    /// Whether resyncs into this node wait for their turn.
    fn sync_waits_here(&self) -> bool {
        self.resync_orders.waits && !self.authority.is_active()
    }

    /// Whether a resync that no guest waits for is held, by an order or for its turn.
    pub(crate) fn sync_is_paused(&self) -> bool {
        let waits = self.sync_waits_here() || self.peer.lets_others_first();
        let waits = waits && self.disk.dirty_blocks() > Self::BRIEF_BLOCKS;
        let paused = self.sync_is_paused_here() || self.peer.has_paused_resync() || waits;
        paused && self.resyncs_at_leisure()
    }

    /// Whether a resync runs that guests do not wait for.
    fn resyncs_at_leisure(&self) -> bool {
        self.resyncs_own() || self.peer.resync().is_some_and(|sync| !sync.equalise)
    }

    /// How fast resyncs may go: by the newest order, else by the configuration.
    pub(crate) fn resync_rate(&self) -> ResyncRate {
        self.resync_orders
            .rate
            .map_or(self.config.resync_rate, |order| order.rate)
    }

    /// The lower of what orders and what guests allow for resyncs and verifies, in bytes a second; `None`: no limit.
    pub(crate) fn limit(&self) -> Option<u64> {
        let (ordered, left) = (self.resync_rate().limit(), self.advice().pace);
        let limits = [ordered, left].into_iter().flatten();
        limits.map(NonZeroU64::get).min()
    }

    /// Limit of the running resync in bytes a second; `None` without one, or if guests wait for the resync.
    fn pace(&self) -> Option<u64> {
        self.limit().filter(|_| self.resyncs_at_leisure())
    }

    /// [`Self::pace`] as users see it. Copying also rests for moments, to measure guests without it: that is not
    /// shown as a limit.
    pub(crate) fn told_pace(&self) -> Option<u64> {
        let pace = self.pace()?;
        match self.throttled() {
            Some(_) => Some(pace),
            None => self.resync_rate().limit().map(NonZeroU64::get),
        }
    }

    /// When the pace allows the next request; `None`: now.
    pub(super) fn pace_due(&self) -> Option<Instant> {
        self.pace()?;
        Some(self.resync_orders.due).filter(|due| *due > self.now)
    }

    /// Largest request at the present pace, in blocks.
    pub(super) fn paced_blocks_max(&self) -> u64 {
        self.pace().map_or(Self::RESYNC_REQUEST_BLOCKS, |pace| {
            let blocks = pace / Self::PACED_REQUESTS_PER_SECOND / BLOCK_LEN;
            blocks.clamp(1, Self::RESYNC_REQUEST_BLOCKS)
        })
    }

    /// Notes that a request for `blocks` is sent, and when the pace allows the next one.
    pub(super) fn note_paced(&mut self, blocks: BlockCount) {
        if let Some(pace) = self.pace() {
            let age = self.now.since(Instant::ZERO.plus(Self::PACE_BURST));
            let from = self.resync_orders.due.max(Instant::ZERO.plus(age));
            self.resync_orders.due = from.plus(time_of(blocks, pace));
        }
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
