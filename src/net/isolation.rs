//! Records for which time a *drill*, a failover test that an operator starts, cuts this node off from the others.
//!
//! The threads that use the network consult the shared [`Isolation`]. While it holds, the node neither sends nor reads
//! heartbeats and votes, has no replication connection with its peer, and passes no request on. An isolation is only a
//! span of time on this process's clock, so it ends by itself, even if the command, its client or the thread that began
//! it is gone.
//!
//! `twinadm qualify` tests failover on a temporary *scratch resource*, beside guests that must not notice the test. So
//! a second span cuts off that resource alone: it has no connection, and datagrams lose the parts that concern it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use replicator::types::{Instant, ResourceId};
use twinblk_api::QUALIFY_RESOURCE;

use twinblk_os::guarded::Guarded;

/// From when until when this node is cut off from the others.
#[derive(Debug, Default)]
pub struct Isolation {
    /// When the whole node is cut off. Several threads read both spans in each iteration of their loops, so they are
    /// atomic. They are written only while `other` is locked.
    node: Span,
    /// When only the scratch resource is cut off.
    scratch: Span,
    /// Until when another node is cut off, as it announced. Two at once would leave no majority.
    other: Guarded<Instant>,
}

#[derive(Debug, Default)]
struct Span {
    from: AtomicU64,
    until: AtomicU64,
}

impl Span {
    fn times(&self) -> [Instant; 2] {
        [&self.from, &self.until].map(|time| Instant(time.load(Ordering::Acquire)))
    }

    fn end(&self) -> Instant {
        Instant(self.until.load(Ordering::Acquire))
    }

    fn holds(&self, now: Instant) -> bool {
        let [from, until] = self.times();
        (from..until).contains(&now)
    }

    fn set(&self, from: Instant, time: Duration) {
        // In this order: until the new end is stored, the old one is in the past and nothing holds.
        self.from.store(from.0, Ordering::Release);
        self.until.store(from.plus(time).0, Ordering::Release);
    }
}

impl Isolation {
    /// Whether the whole node is cut off at `now`.
    pub fn holds(&self, now: Instant) -> bool {
        self.node.holds(now)
    }

    /// The resource that is cut off alone at `now`.
    pub fn resource(&self, now: Instant) -> Option<ResourceId> {
        self.scratch.holds(now).then(scratch_id)
    }

    /// Whether `resource` is cut off at `now`, alone or with the node.
    pub fn cuts(&self, now: Instant, resource: ResourceId) -> bool {
        self.holds(now) || self.resource(now) == Some(resource)
    }

    /// The resource for whose guest the watchdog must not reset this host: the one that the last drill has cut off
    /// alone. That outlasts the drill, since a killed guest may be slow to end.
    pub fn unwatched(&self) -> Option<ResourceId> {
        (self.scratch.end() > self.node.end()).then(scratch_id)
    }

    /// When a drill begins or ends next.
    pub fn next_change(&self, now: Instant) -> Option<Instant> {
        let times = self.node.times().into_iter().chain(self.scratch.times());
        times.filter(|at| *at > now).min()
    }

    /// When the cut of the whole node ends, if it holds or is about to.
    pub fn until(&self, now: Instant) -> Option<Instant> {
        Some(self.node.end()).filter(|until| *until > now)
    }

    /// Cuts the whole node off for `time`, beginning at `from`. Returns `false` if a drill is already in progress, here
    /// or on another node.
    pub fn begin(&self, now: Instant, from: Instant, time: Duration) -> bool {
        self.if_free(now, |_| self.node.set(from, time))
    }

    /// Like [`Self::begin`], for the scratch resource alone.
    pub fn begin_scratch(&self, now: Instant, from: Instant, time: Duration) -> bool {
        self.if_free(now, |_| self.scratch.set(from, time))
    }

    /// Notes that another node is cut off until `until`. `false`: a drill goes on already, here or on another node.
    pub fn note_other(&self, now: Instant, until: Instant) -> bool {
        self.if_free(now, |other| *other = until)
    }

    /// Runs `begin` with `other` locked, unless a drill is in progress or scheduled. Returns whether `begin` ran.
    fn if_free(&self, now: Instant, begin: impl FnOnce(&mut Instant)) -> bool {
        let mut other = self.other.lock();
        let is_free = self.node.end().max(self.scratch.end()).max(*other) <= now;
        if is_free {
            begin(&mut other);
        }
        is_free
    }
}

fn scratch_id() -> ResourceId {
    ResourceId::of_name(QUALIFY_RESOURCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(1000 + millis))
    }

    #[test]
    fn an_isolation_holds_for_its_time_and_ends_by_itself() {
        let isolation = Isolation::default();
        assert!(!isolation.holds(at(0)) && isolation.next_change(at(0)).is_none());
        let time = Duration::from_millis(500);
        assert!(isolation.begin(at(0), at(100), time));
        assert!(!isolation.begin(at(50), at(60), time), "one at a time");
        assert_eq!(isolation.next_change(at(0)), Some(at(100)));
        let held: Vec<u64> = (0..10)
            .filter(|tenth| isolation.holds(at(tenth * 100)))
            .collect();
        assert_eq!(held, [1, 2, 3, 4, 5]);
        assert_eq!(isolation.until(at(300)), Some(at(600)));
        assert!(isolation.begin(at(700), at(700), time) && isolation.holds(at(700)));
    }

    #[test]
    fn no_two_nodes_are_cut_off_at_once() {
        let time = Duration::from_millis(500);
        let told = Isolation::default();
        assert!(told.note_other(at(0), at(500)));
        assert!(!told.note_other(at(100), at(900)), "a third node's");
        assert!(!told.begin(at(100), at(200), time), "its own");
        assert!(told.begin(at(500), at(600), time));
        assert!(!told.note_other(at(550), at(900)), "its own is to come");
    }

    #[test]
    fn a_cut_of_the_scratch_resource_spares_the_node_and_every_other_resource() {
        let (scratch, other) = (scratch_id(), ResourceId::of_name("vm-web"));
        let (isolation, time) = (Isolation::default(), Duration::from_millis(500));
        assert!(isolation.begin_scratch(at(0), at(100), time));
        assert_eq!(isolation.next_change(at(100)), Some(at(600)));
        let cut = [99, 100, 599, 600].map(|millis| isolation.cuts(at(millis), scratch));
        assert_eq!(cut, [false, true, true, false]);
        assert!(!isolation.holds(at(300)) && !isolation.cuts(at(300), other));
        assert!(!isolation.begin(at(300), at(400), time), "one at a time");
    }

    #[test]
    fn the_watchdog_answers_for_the_scratch_guest_unless_that_was_last_cut_off_alone() {
        let (isolation, time) = (Isolation::default(), Duration::from_millis(500));
        assert_eq!(isolation.unwatched(), None);
        assert!(isolation.begin_scratch(at(0), at(100), time));
        assert_eq!(isolation.unwatched(), Some(scratch_id()));
        assert!(isolation.begin(at(600), at(700), time));
        assert_eq!(isolation.unwatched(), None);
    }
}
