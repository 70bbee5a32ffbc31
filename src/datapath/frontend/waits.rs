//! Reports the local processes that have been waiting for a reply for a second or more.
//!
//! The daemon gets the process, the resource and the arrival time of the oldest request, and is told again when the
//! wait ends. The replication engine's state does not show such waits: one write may hang while a thousand reads pass
//! it. The open requests are searched from time to time, so a request itself costs only its timestamp.

use std::collections::BTreeMap;

use core::time::Duration;

use replicator::types::{Instant, ResourceId};

use super::{Clients, Requests};
use crate::reactor::Reactor;
use crate::resources::Resources;

const REPORT_AFTER: Duration = Duration::from_secs(1);

/// The interval of searches while a wait is reported. It is short, since a guest that was paused because of the wait is
/// resumed only after a search has found it over.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct LongWaits {
    search_at: Option<Instant>,
    /// When the oldest request arrived, by process and resource.
    reported: BTreeMap<(i32, ResourceId), Instant>,
}

impl LongWaits {
    /// When the next search is due; `None` while no request is open.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.search_at
    }

    #[inline]
    pub(crate) fn poll(
        &mut self,
        io: &Reactor,
        requests: &Requests,
        clients: &Clients,
        resources: &Resources,
    ) {
        match self.search_at {
            Some(at) if at.0 > io.now().0 => {}
            None if requests.count() == 0 => {}
            _ => self.search(io, requests, clients, resources),
        }
    }

    #[cold]
    fn search(
        &mut self,
        io: &Reactor,
        requests: &Requests,
        clients: &Clients,
        resources: &Resources,
    ) {
        let (now, mut found) = (io.now(), BTreeMap::new());
        for requester in requests.requesters() {
            if now.since(requester.since) >= REPORT_AFTER
                && let Some(client) = clients.get(requester.client)
                && let Some(pid) = client.identity.pid
                && let Some(resource) = client.resource.and_then(|key| resources.get(key))
            {
                let since = found.entry((pid, resource.setup().resource)).or_insert(now);
                *since = requester.since.min(*since);
            }
        }
        for key in self.reported.keys().chain(found.keys()) {
            if self.reported.get(key) != found.get(key) {
                io.tell_long_wait(key.0, key.1, found.get(key).copied());
            }
        }
        self.search_at = match found.is_empty() {
            true => (requests.count() > 0).then(|| now.plus(REPORT_AFTER)),
            false => Some(now.plus(RECHECK_INTERVAL)),
        };
        self.reported = found;
    }
}
