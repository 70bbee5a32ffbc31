//! Collects what has happened to the hosts: the faults that the test causes, and the leases that a busy machine costs.

use std::collections::BTreeSet;

use testkit::cluster::{Cluster, HOSTS};

use super::peer;
use crate::verbs::model::Upset;

/// What a daemon logs if its own lease has expired, and if that of its peer has.
const OWN_LEASE: [&str; 2] = ["lease is over", "lease was not renewed"];
const PEERS_LEASE: &str = "was silent until its lease had expired";

#[derive(Default)]
pub(crate) struct Upsets {
    caused: BTreeSet<(usize, Upset)>,
    expired: BTreeSet<usize>,
    /// How far each log was read.
    offsets: [usize; 2],
}

impl Upsets {
    pub(crate) fn note(&mut self, host: usize, upset: Upset) {
        self.caused.insert((host, upset));
    }

    /// All since [`Self::clear`].
    pub(crate) fn all(&mut self, cluster: &Cluster) -> BTreeSet<(usize, Upset)> {
        for host in HOSTS {
            let log = cluster.log_text(host);
            let end = log.rfind('\n').unwrap_or(0);
            let text = &log[std::mem::replace(&mut self.offsets[host], end)..end];
            if OWN_LEASE.iter().any(|it| text.contains(it)) {
                self.expired.insert(host);
            }
            if text.contains(PEERS_LEASE) {
                self.expired.insert(peer(host));
            }
        }
        let expired = self.expired.iter().map(|&it| (it, Upset::Failure));
        expired.chain(self.caused.iter().copied()).collect()
    }

    /// Returns whether a lease has expired although the test had caused no fault.
    pub(crate) fn clear(&mut self) -> bool {
        let is_unprovoked = self.caused.is_empty() && !self.expired.is_empty();
        self.caused.clear();
        self.expired.clear();
        is_unprovoked
    }
}
