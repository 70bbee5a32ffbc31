//! Delays this node's automatic takeover after an outage of the network, which gives the Primary a *head start* to come
//! back.
//!
//! The silence of a peer suggests its death only if this node can reach somebody else. For example, the only switch
//! reboots, and the ports of the Secondary and the arbitrator (the third voter) return five seconds before the
//! Primary's. A takeover at that moment would be safe, but would reboot guests that are only waiting for the Primary to
//! renew its *lease*, its time-limited right to serve.
//!
//! An *outage* is a time in which no other node answers this node's heartbeats (*beacons*). The *takeover delay*,
//! `timing.grant`, is how long a node normally waits after the Primary's last beacon.
//!
//! The head start only delays a takeover, so no safety rule depends on it, and no other node needs to know of it.

use core::time::Duration;

use replicator::types::{Instant, NodeId};

use crate::controller::lease::Timing;

/// Length of the head start in takeover delays: 15 s with the default timing.
const HEAD_START_GRANTS: u32 = 5;

/// Under any timing, one lost beacon to the arbitrator is no outage.
const OUTAGE_MIN: Duration = Duration::from_millis(400);

/// A longer round trip was not the path's latency: its beacon waited in a queue.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// The times at which this node was without a majority, and the head start that follows from them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outages {
    /// When the first beacon went to the arbitrator after the last answer of any node.
    unanswered_since: Option<Instant>,
    head_start_until: Instant,
    /// A head start has begun since the peer's last answer.
    awaits_peer: bool,
}

impl Outages {
    /// Notes a beacon to the arbitrator. One leaves as soon as the peer is lost, and is repeated until it is answered.
    pub(crate) fn note_beacon(&mut self, now: Instant) {
        self.unanswered_since.get_or_insert(now);
    }

    /// Notes that `from` has answered a beacon or a Prepare (the first message of a vote), before anything is decided
    /// by that answer. `round_trip` is the last round-trip time to the arbitrator. Returns whether the end of the head
    /// start has moved.
    pub(crate) fn note_answer(
        &mut self,
        now: Instant,
        from: NodeId,
        round_trip: Duration,
        timing: &Timing,
    ) -> bool {
        let before = self.head_start_until;
        // Silence counts as an outage once it has lasted for most of `timing.suspicion`, the time after which a silent
        // peer is suspected dead.
        let timeout = (timing.suspicion * 3 / 4).max(OUTAGE_MIN) + round_trip.min(ROUND_TRIP_MAX);
        let unanswered = self.unanswered_since.take();
        if let Some(began) = unanswered.filter(|since| now.since(*since) >= timeout) {
            // A further outage pauses the head start, but does not restart it. Otherwise a flapping link would keep a
            // dead peer's guests down for ever.
            let left = match core::mem::replace(&mut self.awaits_peer, true) {
                true => before.since(began),
                false => timing.grant * HEAD_START_GRANTS,
            };
            self.head_start_until = now.plus(left);
        }
        if from.is_data() && core::mem::take(&mut self.awaits_peer) {
            // The peer is back. It asks for a lease only after it has heard this node, and may first need a new view.
            self.head_start_until = now.plus(timing.grant);
        }
        self.head_start_until != before
    }

    /// Until when this node takes nothing over automatically.
    pub(crate) fn head_start_until(&self) -> Instant {
        self.head_start_until
    }
}
