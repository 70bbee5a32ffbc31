//! Decides when and how fast a resync runs: by operators' orders, the queue of resyncs on a host, and guests' latency.
//!
//! An *order* is an operator's or the daemon's instruction to pause, to wait or to keep a rate. Either side may pause a
//! resync; it goes on when neither does. An order about the rate counts on both sides. Unless it says "unlimited", the
//! *throttle* also slows the resync when guests suffer (`throttle.rs`). None of this applies to a resync that
//! *equalises*: both replicas are listed as in sync, as after a crash, and guests wait until they are equal. The target
//! requests what it lacks, so it is the target that stops or keeps the pace. Requests that were already sent are still
//! answered, and marks stay until their blocks are copied, so a pause hides no difference (promise 4 in
//! docs/dev/rules.md).
//!
//! A target may also wait for its *turn*, because resyncs of other resources go first. If its replica is still whole,
//! it says so in its hello, and the resync does not begin: the session is idle, and the Primary marks what guests
//! write. Otherwise every waiting replica would become a mixture of old and new blocks, of no use if the Primary died.
//! A replica that the view lists as in sync does not defer its resync, and one that is already such a mixture waits
//! like a paused one. A resync of at most 8 MiB never waits for its turn: otherwise a short cut of the link would leave
//! many resources with one copy for long.
//!
//! The *pace* is the rate limit in force. *Advice* is the limit that the Primary derives from its guests' write
//! latency, and sends to the target in `ResyncAdvice`. Each node sends its orders to the other in `ResyncControl`. A
//! replica is *whole* if it is consistent, though perhaps outdated. `authority.is_active()` means that this node is
//! Primary, and `pull` makes a target request more blocks.
//!
//! A *session* is one replication connection to the peer; it begins with a *hello* from each side. A *view* is the
//! numbered, majority-agreed record of which node is Primary and which replicas are in sync. A *mark* is a dirty bit in
//! the bitmap.

use core::num::NonZeroU64;
use core::time::Duration;

use super::holes::CommonHoles;
use super::throttle::Advice;
use crate::engine::replication::session::Phase;
use crate::engine::request::gate::Closed;
use crate::engine::{Action, CloseReason, Engine, Event, Outbox};
use crate::protocol::{Message, RateOrder};
use crate::types::{BLOCK_LEN, BlockCount, Instant, ResyncRate};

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
    /// Compare digests before every copy, even where that has gained nothing so far.
    pub checksum_first: bool,
}

impl Engine {
    /// Lowest number of requests a second, so that a slow resync is even: they become smaller instead, down to one
    /// block.
    const PACED_REQUESTS_PER_SECOND: u64 = 8;
    /// A resync that has at most this many blocks left, 8 MiB, waits for no other one: it is over in a moment, and the
    /// replica counts again.
    pub(crate) const BRIEF_BLOCKS: u64 = 2048;

    /// Applies an order, passes it on to the peer, and requests more blocks if that is allowed now.
    pub(crate) fn handle_resync_order(&mut self, order: ResyncOrder, out: &mut Outbox) {
        match order {
            ResyncOrder::Pause => self.resync.orders.set_paused(true),
            ResyncOrder::Resume => self.resync.orders.set_paused(false),
            ResyncOrder::Wait(waits) => self.resync.orders.set_waits(waits),
            ResyncOrder::Rate(rate) => {
                self.resync.orders.order_rate(rate);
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
        self.begin_resync_if_released(out);
        self.pull(out);
    }

    /// Whether this replica's next resync lets others go first, and leaves it whole until then.
    pub(crate) fn lets_others_first(&self) -> bool {
        self.sync_waits_here() && self.is_whole()
    }

    /// Target: begins the resync that has waited for its turn, unless it still has to.
    pub(crate) fn begin_resync_if_released(&mut self, out: &mut Outbox) {
        if !self.authority.is_active() && !self.resync.orders.waits() {
            self.begin_deferred_resync(out);
        }
    }

    /// Repeats the handshake's decision on the resync, on either side, now that the target need not wait any more.
    fn begin_deferred_resync(&mut self, out: &mut Outbox) {
        if !self.peer.awaits_turn() {
            return;
        }
        self.peer.stop_deferring_resync();
        self.end_greeting(out);
    }

    /// Applies a new limit at once, without waiting for what was requested under the old one.
    fn begin_pace(&mut self) {
        self.resync.orders.restart_pace(self.now);
        self.verify.restart_pace(self.now);
    }

    /// Sends the orders known here when a session begins, if there are any.
    pub(crate) fn begin_resync_control(&mut self, out: &mut Outbox) {
        self.resync.orders.restart_pace(self.now);
        if self.resync.orders.is_paused()
            || self.sync_waits_here()
            || self.resync.orders.has_rate()
            || self.peer.awaits_turn()
        {
            self.send_resync_control(out);
        }
    }

    fn send_resync_control(&mut self, out: &mut Outbox) {
        let message = self.resync.orders.message(self.sync_waits_here());
        self.peer.send(message, out);
    }

    /// Handles the peer's orders: whether it has `paused` resyncs, whether it `waits` for those of other resources, and
    /// its latest order about the rate.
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
        if rate.is_some_and(|theirs| self.resync.orders.take_rate(theirs)) {
            self.begin_pace();
        }
        out.push(Action::Event(Event::Changed));
        if self.authority.is_active() && !waits {
            self.begin_deferred_resync(out);
        }
        self.pull(out);
    }

    /// Whether resyncs into this node wait for their turn.
    fn sync_waits_here(&self) -> bool {
        self.resync.orders.waits() && !self.authority.is_active()
    }

    /// Whether a resync that no guest waits for is held, by an order or for its turn.
    pub(crate) fn sync_is_paused(&self) -> bool {
        let waits = self.sync_waits_here() || self.peer.lets_others_first();
        let waits = waits && self.disk.dirty_blocks() > Self::BRIEF_BLOCKS;
        let paused = self.resync.orders.is_paused() || self.peer.has_paused_resync() || waits;
        paused && self.is_background_resync()
    }

    /// Whether a resync runs that guests do not wait for.
    fn is_background_resync(&self) -> bool {
        self.own_resync.is_running() || self.peer.resync().is_some_and(|sync| !sync.equalise)
    }

    /// The lower of what orders and what guests allow for resyncs and verifies, in bytes a second; `None`: no limit.
    pub(crate) fn limit(&self) -> Option<u64> {
        let (ordered, guests_limit) = (
            self.resync.orders.rate(&self.config).limit(),
            self.advice().pace,
        );
        let limits = [ordered, guests_limit].into_iter().flatten();
        limits.map(NonZeroU64::get).min()
    }

    /// Limit of the running resync in bytes a second; `None` without one, or if guests wait for the resync.
    fn pace(&self) -> Option<u64> {
        self.limit().filter(|_| self.is_background_resync())
    }

    /// [`Self::pace`] as users see it. Copying also rests for moments, to measure guests without it: that is not
    /// shown as a limit.
    pub(crate) fn reported_pace(&self) -> Option<u64> {
        let pace = self.pace()?;
        match self.throttled() {
            Some(_) => Some(pace),
            None => self
                .resync
                .orders
                .rate(&self.config)
                .limit()
                .map(NonZeroU64::get),
        }
    }

    /// When the pace allows the next request; `None`: now.
    pub(super) fn pace_due(&self) -> Option<Instant> {
        self.pace()?;
        Some(self.resync.orders.due()).filter(|due| *due > self.now)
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
            self.resync.orders.note_request(self.now, blocks, pace);
        }
    }

    // --- For the sake of guests --------------------------------------------------------------

    /// The limit that guests' writes set for what this side requests.
    pub(super) fn advice(&self) -> Advice {
        if self.resync.orders.rate(&self.config) == ResyncRate::Unlimited {
            Advice::NONE
        } else if self.authority.is_active() {
            self.throttle.advice()
        } else {
            let session = self.peer.session().filter(|_| self.resync_copies());
            session.map_or(Advice::NONE, |session| session.advice)
        }
    }

    /// The write latency of guests for which copying is slowed down now; `None` if it is not, or only rests for a
    /// moment.
    pub(crate) fn throttled(&self) -> Option<Duration> {
        let advice = self.advice();
        let held = advice.pace.is_some() && advice.latency > Duration::ZERO;
        held.then_some(advice.latency)
    }

    /// Starts the throttle when there is something to copy, ends its windows, and stops it when nothing is copied
    /// any more.
    pub(crate) fn pump_throttle(&mut self, out: &mut Outbox) {
        if !self.is_throttle_needed() {
            if self.throttle.stop() {
                // A target with a limit would otherwise keep to it after a pause.
                self.send_advice(out);
            }
            return;
        }
        let (now, moved) = (self.now, self.moved_blocks());
        if !self.throttle.ends_window(now, moved) {
            return;
        }
        // A measuring window has ended. While guests are held for another reason, their latency says nothing about the
        // resync, and is ignored.
        let changed = match self.may_admit() {
            Err(Closed::NotPrimary | Closed::Held(_)) => {
                self.throttle.end_window_without_guests(now, moved)
            }
            _ if self.guests.is_suspended() => self.throttle.end_window_without_guests(now, moved),
            Ok(()) | Err(Closed::Busy) => {
                let target = self.config.guest_latency_target;
                self.throttle.turn(now, target, moved, self.longest_wait())
            }
        };
        if changed {
            self.send_advice(out);
        }
    }

    /// Whether guests are served here while something is copied or compared that they do not wait for.
    fn is_throttle_needed(&self) -> bool {
        let served = self.authority.is_serving();
        let wanted = self.resync.orders.rate(&self.config) != ResyncRate::Unlimited;
        served && wanted && (self.resync_copies() || self.verify.is_running())
    }

    /// Whether a resync copies blocks now that guests do not wait for, and that no operator holds.
    fn resync_copies(&self) -> bool {
        let copies = match self.peer.phase() {
            Some(Phase::SyncSource(source)) => !source.is_exchanging() && !source.sync.equalise,
            Some(Phase::SyncTarget(target)) => target.pulling && !target.sync.equalise,
            // This Primary serves from the peer's disk, and may be copying from there to its own new disk.
            Some(Phase::ForwardSource) => self.own_resync_left() > 0,
            _ => false,
        };
        copies && !self.sync_is_paused()
    }

    /// How long the oldest guest write has been waiting, either in flight or for its admission.
    fn longest_wait(&self) -> Duration {
        let waits = [self.guests.oldest_write(), self.throttle.busy_since()];
        let since = waits.into_iter().flatten().min();
        since.map_or(Duration::ZERO, |since| self.now.since(since))
    }

    /// Blocks that the resync has finished and the verify has compared so far. Holes cost nothing, and do not count.
    fn moved_blocks(&self) -> u64 {
        let resynced = self
            .resync
            .progress
            .map_or(0, |progress| progress.done_blocks);
        let verified = self
            .verify
            .report()
            .map_or(0, |report| report.checked_blocks);
        let skipped = self.peer.holes().map_or(0, CommonHoles::skipped_blocks);
        (resynced + verified).saturating_sub(skipped)
    }

    fn send_advice(&mut self, out: &mut Outbox) {
        if self.peer.is_source() {
            let Advice { pace, latency } = self.throttle.advice();
            self.peer.send(Message::ResyncAdvice { pace, latency }, out);
        }
    }

    /// The Primary has sent the limit that its guests' writes set for this side's resync.
    pub(crate) fn on_resync_advice(
        &mut self,
        pace: Option<NonZeroU64>,
        latency: Duration,
        out: &mut Outbox,
    ) {
        self.peer.note_advice(Advice::received(pace, latency));
        self.resync.orders.shorten_wait(self.now);
        self.pull(out);
    }
}
