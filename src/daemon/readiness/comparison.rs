//! Compares this host with the one that has the guests: could they migrate here, and would their clocks be right?
//!
//! The readiness check, which asks whether this host could run a guest, fetches a `Comparison`: the profiles of both
//! hosts, and the descriptions of the peer's guests. Pure policy code judges them. A `Route` holds what the options of
//! `virsh migrate` change about those requirements.

use std::time::Duration;

use twinblk_api::{ErrorReport, HostProfile, MigrationSource};

use super::{HostCheck, libvirt_failed};
use crate::peer::relay::PeerClient;
use crate::state::daemon::Daemon;
use twinblk_host::config::MigrationConfig;
use twinblk_host::rpc::{self};
use twinblk_policy::guests::definition::needs::Footprint;
use twinblk_policy::readiness::guest::{GuestFinding, assess_clock};
use twinblk_policy::readiness::migration::{Migration, Route};

/// Most domains in one request, which has 16 KiB.
const DOMAINS_MAX: usize = 32;

/// This host, the peer, and guests of the peer.
pub(super) struct Comparison {
    own: HostProfile,
    peer: MigrationSource,
}

impl Comparison {
    /// Fetches the peer's profile and its descriptions of `domains`, and describes this host. Returns `None` if
    /// `domains` is empty. `time` overrides the default timeout, which is meant for periodic checks.
    pub(super) fn fetch(
        daemon: &Daemon,
        peers: &PeerClient,
        check: &HostCheck,
        domains: &[&str],
        time: Option<Duration>,
    ) -> Result<Option<Self>, ErrorReport> {
        let parts = domains.chunks(DOMAINS_MAX).map(|chunk| {
            let domains = chunk.iter().map(|&it| it.to_owned()).collect();
            peers.ask(rpc::migration_source(domains).with_time(time))
        });
        let mut parts = Result::<Vec<_>, _>::from_iter(parts)?.into_iter();
        let Some(mut peer) = parts.next() else {
            return Ok(None);
        };
        peer.guests.extend(parts.flat_map(|part| part.guests));
        let own = check.describe(&[]);
        let own = own.map_err(|fault| libvirt_failed(daemon, &fault))?.host;
        Ok(Some(Self { own, peer }))
    }

    /// The migration of the peer's guest `domain` to this host.
    pub(super) fn migration(&self, domain: &str, route: Route) -> Option<Migration<'_>> {
        let guest = self.peer.guests.get(domain)?;
        Migration::new(guest, &self.peer.host, &self.own, route).ok()
    }

    pub(super) fn clock(&self, defined: &Footprint) -> Option<GuestFinding> {
        assess_clock(defined, &self.own, &self.peer.host)
    }
}

/// Derives the [`Route`] from a guest's migration settings, whose `options` are arguments of `virsh migrate`.
pub(super) fn route(how: &MigrationConfig) -> Route {
    let has = |option| {
        how.options
            .iter()
            .any(|it| it.split('=').next() == Some(option))
    };
    Route {
        // Without a tunnel or an explicit migration URI among the options, libvirt sends the memory to the host name
        // that the target reports for itself.
        uses_hostname: !how.is_tunnelled()
            && !has("--tunnelled")
            && !how
                .options
                .iter()
                .any(|option| option.contains("://") || option.contains("unix:")),
        replaces_definition: has("--xml"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Peer, pair};

    #[test]
    fn a_silent_peer_is_an_error() {
        let (host, peer) = pair();
        let (daemon, peers) = (host.daemon(), host.peers());
        let check = HostCheck::new(&daemon);
        let fetch = || Comparison::fetch(&daemon, &peers, &check, &["web"], None);
        peer.set(Peer::Silent);
        assert!(fetch().is_err());
    }
}
