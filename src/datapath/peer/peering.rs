//! What the links keep for each resource: its connection, when to dial, and the traffic of each path.
//!
//! A *link* is the TCP connection that carries a resource's replication session, and a *path* one of the network routes
//! to the peer. Only one node dials; its [`Dialer`] chooses the path and the time. Links come and go, while a
//! [`Peering`] lasts as long as its resource is up.

use replicator::types::slab::Key;
use replicator::types::{
    CompressionState, ConnectionState, Instant, PathFault, ReplicationState, Savings,
};

use super::link::Link;
use crate::api::PathTraffic;
use crate::reactor::KeyMap;
use crate::resources::{Resource, Resources};
use twinblk_quorum::dialer::{Attempt, Dialer, is_on_bad_path};

/// A resource's connection to the peer, and the attempts to make one.
pub(super) struct Peering {
    /// The link that carries its session.
    pub(super) link: Option<Key>,
    /// The connection that is being set up, or that probes a path.
    pub(super) attempt: Option<Key>,
    pub(super) dialer: Dialer,
    /// The state of compression that was reported last.
    pub(super) compression: Option<CompressionState>,
    /// What links that have ended have saved since that report.
    pub(super) saved: Savings,
    /// Whether this node dials; the other one listens.
    dials: bool,
    /// Bytes sent and received, by path.
    by_path: Vec<PathTraffic>,
}

/// The fields of a [`ShardSnapshot`](crate::api::ShardSnapshot) that are about paths.
pub(crate) struct PathStatus {
    pub path: Option<usize>,
    pub path_faults: Vec<Option<PathFault>>,
    pub by_path: Vec<PathTraffic>,
}

impl Peering {
    pub(super) fn new(dialer: Dialer, dials: bool) -> Self {
        Self {
            link: None,
            attempt: None,
            dialer,
            compression: None,
            saved: Savings::default(),
            dials,
            by_path: Vec::new(),
        }
    }

    /// What to dial next and when: for lack of a connection, or to move to a better path.
    pub(super) fn next_dial(&self, resource: &Resource) -> Option<(Instant, Attempt)> {
        if !self.dials || !wants_link(resource) || self.attempt.is_some() {
            return None;
        }
        // Changing paths starts a new session, which aborts an online verify and forces a resync of a lagging peer. So
        // in those states the link leaves only a bad path, which stalls guests.
        let state = resource.published();
        let verifies = matches!(
            state.replication,
            ReplicationState::VerifyS | ReplicationState::VerifyT
        );
        let stays = self.link.is_some()
            && (verifies || state.lag_bytes > 0)
            && !is_on_bad_path(&self.dialer);
        self.dialer.next_attempt().filter(|_| !stays)
    }

    pub(super) fn status(&self, now: Instant) -> PathStatus {
        let path = self.dialer.path();
        PathStatus {
            path,
            path_faults: (0..path.unwrap_or(0))
                .map(|nr| self.dialer.fault(nr, now))
                .collect(),
            by_path: self.by_path.clone(),
        }
    }
}

/// Whether the engine wants a session with the peer.
pub(super) fn wants_link(resource: &Resource) -> bool {
    !resource.is_removing() && resource.published().connection != ConnectionState::StandAlone
}

/// The peerings of the resources that are not being removed.
#[derive(Default)]
pub(super) struct Peerings(KeyMap<Peering>);

impl Peerings {
    pub(super) fn add(&mut self, key: Key, peering: Peering) {
        self.0.insert(key, peering);
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Peering> {
        self.0.remove(key)
    }

    pub(super) fn get(&self, key: Key) -> Option<&Peering> {
        self.0.get(key)
    }

    /// Also has the resource's deadlines recomputed, since any change may move the time of its next dial.
    pub(super) fn get_mut(&mut self, resources: &mut Resources, key: Key) -> Option<&mut Peering> {
        resources.stir(key);
        self.0.get_mut(key)
    }

    /// Takes the news about compression for a resource, if there are any. `link`: the one that carries its session.
    pub(super) fn take_compression(
        &mut self,
        key: Key,
        link: Option<&mut Link>,
        now: Instant,
    ) -> Option<(CompressionState, Savings)> {
        let peering = self.0.get_mut(key)?;
        let (mut state, mut saved) = (CompressionState::On, std::mem::take(&mut peering.saved));
        if let Some(link) = link {
            state = link.packer.state(now);
            saved += link.packer.take_savings();
        }
        let is_known = peering.compression.replace(state) == Some(state);
        (!is_known || saved != Savings::default()).then_some((state, saved))
    }

    /// The counters for what goes over a link; `None` while its resource is not known.
    pub(super) fn traffic_of(&mut self, link: &Link) -> Option<&mut PathTraffic> {
        let by_path = &mut self.0.get_mut(link.resource?)?.by_path;
        if by_path.len() <= link.path {
            by_path.resize(link.path + 1, PathTraffic::default());
        }
        by_path.get_mut(link.path)
    }
}
