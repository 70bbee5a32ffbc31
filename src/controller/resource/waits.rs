//! When a resource must be driven although nothing happens.

use replicator::types::Instant;

use super::orders::Stage;
use super::{Me, Resource, SESSION_GRACE};

/// What a resource waits for. It changes only if an input concerns the resource, or if `deadline` passes.
///
/// Deadlines that every datagram of another node would put off are not times here but conditions: see
/// [`crate::controller::schedule`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in super::super) struct Waits {
    /// The next deadline that does not depend on other nodes' datagrams.
    pub(in super::super) deadline: Option<Instant>,
    /// The resource acts when the other data node becomes suspect.
    pub(in super::super) suspicion: bool,
    /// It acts when no other voter was heard for as long as a grant lasts, which counts from this time at the
    /// earliest.
    pub(in super::super) quiet_since: Option<Instant>,
}

impl Resource {
    pub(in super::super) fn waits(&self, now: Instant, me: &Me) -> Waits {
        let mut next = self.store.next_deadline();
        let mut at = |deadline: Instant| {
            if deadline > now {
                next = Some(next.map_or(deadline, |next: Instant| next.min(deadline)));
            }
        };
        if !self.takes_part() || !me.node.is_data() {
            return Waits {
                deadline: next,
                ..Waits::default()
            };
        }
        at(self.pause_until);
        self.held_off_until(me).into_iter().for_each(&mut at);
        if let Some(attempt) = &self.attempt {
            at(attempt.again_at());
        }
        if let Some(order) = &self.order {
            order.deadlines(me).into_iter().for_each(&mut at);
            at(self.returns_until());
        }
        match &self.active {
            Some(active) => {
                at(self
                    .lease
                    .until()
                    .unwrap_or(active.since.plus(me.timing.suspicion)));
                if let Some(lost) = self.peer_lost_at {
                    at(lost.plus(SESSION_GRACE.max(me.timing.suspicion)));
                }
            }
            None => {
                at(self.grant.until());
                at(self.kept_wait_end(me));
                at(self.takes_part_since.plus(me.timing.suspicion));
                at(self.head_start_until(me));
                self.asking.deadline().into_iter().for_each(&mut at);
            }
        }
        let active = self.active.is_some();
        Waits {
            deadline: next,
            suspicion: active || self.order_stage() == Some(Stage::Leaving),
            quiet_since: (!active).then_some(self.takes_part_since),
        }
    }
}
