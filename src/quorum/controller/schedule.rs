//! The controller's timer queue: when the next tick is due, and which resources the last input may have changed. A node
//! may have hundreds of resources and gets several heartbeats (*beacons*) a second, so neither answer may need a scan
//! of all resources.
//!
//! To *drive* a resource is to let its failover state machine act. After an input has concerned a resource, the
//! resource says what it waits for ([`Waits`]). An expired deadline stays due until then: otherwise, on a busy node, an
//! input about another resource just before the tick would postpone it.
//!
//! Two timeouts move with every datagram from another node, so they are computed once for all resources. One is the
//! *suspicion* of a peer that has stopped answering. The other is *quiet*: all other voters have been silent for the
//! takeover delay (`timing.grant`).

use core::ops::Bound::{Excluded, Unbounded};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use replicator::types::{Instant, ResourceId};

use super::Controller;
use super::context::seen_window;
use super::resource::Waits;

/// The deadlines of all resources.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// Resources that the newest input may have changed.
    concerned: Vec<ResourceId>,
    waits: BTreeMap<ResourceId, Waits>,
    /// [`Waits::deadline`] of each resource that has one.
    deadlines: BTreeSet<(Instant, ResourceId)>,
    /// Number of resources with [`Waits::suspicion`].
    suspicions: usize,
    /// [`Waits::quiet_since`] of each resource that has one.
    quiet_since: BTreeSet<(Instant, ResourceId)>,
    /// When all resources were last driven. A timeout on another node's silence that has expired since then is still
    /// due.
    all_driven: Instant,
    /// How often a resource was asked what it waits for.
    #[cfg(test)]
    asked: usize,
}

impl Schedule {
    /// Begins a new input.
    pub(super) fn begin(&mut self) {
        self.concerned.clear();
    }

    /// Notes that the input concerns these resources.
    pub(super) fn concern(&mut self, resources: impl IntoIterator<Item = ResourceId>) {
        self.concerned.extend(resources);
    }

    /// Notes that all resources are driven now.
    pub(super) fn note_all_driven(&mut self, now: Instant) {
        self.all_driven = now;
    }

    /// Replaces what resource `id` waits for, and updates the indexes over all resources.
    fn note(&mut self, id: ResourceId, waits: Waits) {
        #[cfg(test)]
        {
            self.asked += 1;
        }
        let old = self.waits.insert(id, waits).unwrap_or_default();
        if old.deadline != waits.deadline {
            if let Some(at) = old.deadline {
                self.deadlines.remove(&(at, id));
            }
            self.deadlines.extend(waits.deadline.map(|at| (at, id)));
        }
        if old.quiet_since != waits.quiet_since {
            if let Some(since) = old.quiet_since {
                self.quiet_since.remove(&(since, id));
            }
            let since = waits.quiet_since.map(|since| (since, id));
            self.quiet_since.extend(since);
        }
        self.suspicions += usize::from(waits.suspicion);
        self.suspicions -= usize::from(old.suspicion);
    }

    /// The next time at which a waiting resource sees all other voters silent for `grant`. `heard`: when one was last
    /// heard.
    fn quiet_at(&self, heard: Instant, grant: Duration) -> Option<Instant> {
        let (first, _) = self.quiet_since.first()?;
        // All resources that have waited since before `heard` share one timeout, which counts from `heard`.
        let of_all = (*first <= heard).then_some(heard);
        // Resources that were added after `heard` count from their own start.
        let newer = (Excluded((heard, ResourceId(u64::MAX))), Unbounded);
        let newer = self.quiet_since.range(newer).map(|(since, _)| *since);
        let mut all = of_all.into_iter().chain(newer);
        all.find_map(|since| Some(since.plus(grant)).filter(|at| *at > self.all_driven))
    }
}

impl Controller {
    /// When [`Input::Tick`](super::Input::Tick) is due if nothing else happens before.
    pub fn next_deadline(&self) -> Option<Instant> {
        let resources = self.schedule.deadlines.first().map(|(at, _)| *at);
        let all = [self.deadline_of_nodes(), resources];
        let silences = self.silence_at().into_iter().flatten();
        all.into_iter().flatten().chain(silences).min()
    }

    /// When the next beacon is due, or a node that is seen will count as lost.
    fn deadline_of_nodes(&self) -> Option<Instant> {
        let beacons = self
            .others()
            .filter(|_| self.me.node.is_data())
            .map(|node| self.peers[node.index()].beacon_at);
        let losses = self
            .others()
            .filter(|node| self.peers[node.index()].was_seen)
            .filter_map(|node| Some(self.last_seen(node)?.plus(seen_window(node, &self.me))));
        beacons.chain(losses).min()
    }

    /// The times at which resources must be driven because other nodes are silent: the suspicion and the quiet timeout.
    fn silence_at(&self) -> [Option<Instant>; 2] {
        if !self.me.node.is_data() {
            return [None; 2];
        }
        let timing = &self.me.timing;
        let peer = &self.peers[self.me.node.peer().index()];
        let suspect_at = Some(peer.suspect_at(timing.suspicion))
            .filter(|at| self.schedule.suspicions > 0 && *at > self.schedule.all_driven);
        let heard = self
            .others()
            .filter_map(|node| self.peers[node.index()].heard());
        let heard = heard.max().unwrap_or(Instant::ZERO);
        let quiet_at = self.schedule.quiet_at(heard, timing.grant);
        [suspect_at, quiet_at]
    }

    /// The resources that the newest input may have changed, each once. For all others, [`Self::snapshot`] and
    /// [`Self::serves_until`] can only have changed with time, or because other nodes were heard or fell silent.
    pub fn concerned(&self) -> &[ResourceId] {
        &self.schedule.concerned
    }

    /// Notes that an input concerns all resources.
    pub(super) fn concern_all(&mut self) {
        self.schedule.concern(self.resources.keys().copied());
    }

    /// Ends an input: checks the resources that it concerned, and asks what they wait for now.
    pub(super) fn settle(&mut self) {
        self.schedule.concerned.sort_unstable();
        self.schedule.concerned.dedup();
        let concerned = core::mem::take(&mut self.schedule.concerned);
        for id in &concerned {
            if let Some(resource) = self.resources.get(id) {
                resource.check_invariants(&self.me);
                self.schedule.note(*id, resource.waits(self.now, &self.me));
            }
        }
        self.schedule.concerned = concerned;
    }
}

#[cfg(test)]
pub(super) mod tests;
