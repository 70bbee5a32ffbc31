//! Compares this host with the one that has the guests: could they migrate here, and would their clocks be right?

use replicator::admin::{HostProfile, MigrationSource};

use super::HostCheck;
use crate::daemon::peer::relay::PeerClient;
use twinblk_control::guests::definition::needs::Footprint;
use twinblk_control::policy::readiness::guest::{Finding, assess_clock};
use twinblk_control::policy::readiness::migration::{Migration, Route};
use twinblk_host::config::MigrationConfig;
use twinblk_host::rpc;

/// Most domains in one request, which has 16 KiB.
const DOMAINS_MAX: usize = 32;

/// This host, the peer, and guests of the peer.
pub(super) struct Comparison {
    own: HostProfile,
    peer: MigrationSource,
}

impl Comparison {
    /// `None` without `domains`, or if a libvirt or the peer does not answer. Version 0.3.0 does not.
    pub(super) fn fetch(peers: &PeerClient, check: &HostCheck, domains: &[&str]) -> Option<Self> {
        let mut parts = domains.chunks(DOMAINS_MAX).map(|chunk| {
            let domains = chunk.iter().map(|&it| it.to_owned()).collect();
            peers.ask(rpc::migration_source(domains)).ok()
        });
        let mut peer = parts.next()??;
        for part in parts {
            peer.guests.extend(part?.guests);
        }
        let own = check.describe(&[]).ok()?.host;
        Some(Self { own, peer })
    }

    /// The migration of the peer's guest `domain` to this host.
    pub(super) fn migration(&self, domain: &str, route: Route) -> Option<Migration<'_>> {
        let guest = self.peer.guests.get(domain)?;
        Migration::new(guest, &self.peer.host, &self.own, route).ok()
    }

    pub(super) fn clock(&self, defined: &Footprint) -> Option<Finding> {
        assess_clock(defined, &self.own, &self.peer.host)
    }
}

pub(super) fn route(how: &MigrationConfig) -> Route {
    let has = |option| {
        how.options
            .iter()
            .any(|it| it.split('=').next() == Some(option))
    };
    Route {
        // virsh takes a word that is no option for the URI of the memory.
        uses_hostname: !how.is_tunnelled()
            && !has("--tunnelled")
            && !how
                .options
                .iter()
                .any(|it| it.contains("://") || it.contains("unix:")),
        replaces_definition: has("--xml"),
    }
}
