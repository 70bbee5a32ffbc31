//! Keeps a guest from starting on the wrong copy of storage that twinblk does not replicate.
//!
//! A guest may also write to disks or directories outside its volumes. Each of these is a store, identified by its
//! place (such as its path). After a failover the same path may exist here, with stale or unrelated data. So each host
//! records the `Owner` of each store: whether its data is here, on the other host, or on a file server. A start is
//! refused if a store's data is on another host (foreign), unless `allow-unreplicated` lists it.
//! [`twinblk_policy::readiness::storage`] decides; `Residence` tells it which host is the guest's Primary.
//!
//! Invariant: a store is recorded before a definition with it leaves the Primary, and before that definition is
//! installed on the peer. So a failover at any moment finds both records.

use std::collections::BTreeMap;
use std::io;

use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::ResourceConfig;
use twinblk_policy::guests::definition::needs::Footprint;
use twinblk_policy::guests::{Fault, PrimaryChange};
use twinblk_policy::readiness::guest::{Guest, Host};
use twinblk_policy::readiness::storage::{
    Owner, Owners, Residence, local_stores, may_be_local, owners_after_probe,
    owners_after_transfer, with_peers_disks,
};

use super::HostCheck;
use crate::peer::relay::PeerClient;
use crate::report::readiness::{foreign_storage, foreign_storage_advice};
use crate::state::daemon::Daemon;
use crate::state::guest_state::primary_of;
use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile, is_damage};

/// The name of each owner in the record file.
const WORDS: [(Owner, &str); 4] = [
    (Owner::PeersDisk, "peers-disk"),
    (Owner::Here, "here"),
    (Owner::Elsewhere, "elsewhere"),
    (Owner::Server, "server"),
];

/// Held while a record is changed or deleted.
static CHANGING: Guarded<()> = Guarded::new(());

/// The unreplicated storage of one resource's guest.
#[derive(Clone, Copy)]
pub(crate) struct OwnStorage<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) resource: &'a ResourceConfig,
}

impl OwnStorage<'_> {
    /// Records the stores of a definition that this host sends as the Primary.
    pub(crate) fn note_sent(self, definition: &str) -> io::Result<()> {
        self.note_transfer(definition, None, None)
    }

    /// The stores of a definition that this host has on storage of its own; `None` if that is unknown.
    pub(crate) fn local_stores(self, definition: &str) -> Option<Vec<String>> {
        let probed = self.probe(definition).ok()?;
        Some(probed.map_or_else(Vec::new, |(guest, host)| local_stores(&guest, &host)))
    }

    /// Records the stores of a definition that the peer has sent. `on_peers_disks` lists the places that the peer keeps
    /// on its own disks, if it could tell.
    pub(crate) fn note_received(
        self,
        definition: &str,
        on_peers_disks: Option<&[String]>,
    ) -> io::Result<()> {
        self.note_transfer(definition, Some(Residence::OnPeer), on_peers_disks)
    }

    /// Records the owners of the stores in a definition that is sent or received. `known` overrides this host's own
    /// idea of where the guest resides. A definition that cannot be parsed has no stores to record.
    fn note_transfer(
        self,
        definition: &str,
        known: Option<Residence>,
        on_peers_disks: Option<&[String]>,
    ) -> io::Result<()> {
        let Ok(defined) = Footprint::of(definition) else {
            return Ok(());
        };
        let resources = self.resource_names();
        let after = |before: &Owners, residence| {
            let residence = known.unwrap_or(residence);
            let owners = owners_after_transfer(before, &defined, &resources, residence);
            with_peers_disks(owners, on_peers_disks)
        };
        self.update(after)?.1
    }

    /// Records what a probe of `host` has shown, and gives `guest` the owners and the allowed places.
    ///
    /// # Errors
    /// If the record cannot be read now.
    pub(super) fn note_probe(
        self,
        guest: &mut Guest,
        host: &Host,
        peers: Option<&PeerClient>,
    ) -> Result<(), Fault> {
        guest.allowed = allowed(self.daemon, &self.resource.name);
        // A domain that is undefined for a moment says nothing about its stores.
        if guest.defined.uuid.is_empty() {
            return Ok(());
        }
        let runs_on_peer = peers.is_some_and(|peers| self.runs_on_peer_without_own_data(peers));
        let updated = self.update(|before, residence| {
            let residence = match residence {
                Residence::OnPeer if runs_on_peer => Residence::RunsOnPeer,
                other => other,
            };
            owners_after_probe(before, guest, host, residence)
        });
        let (owners, stored) = updated.map_err(|error| {
            Fault::Said(format!("the record of its storage cannot be read: {error}"))
        })?;
        if let Err(error) = stored {
            tracing::warn!(%error, resource = self.resource.name, "who has the unreplicated data of its guest is not recorded");
        }
        guest.owners = owners;
        Ok(())
    }

    /// Whether the guest runs on the peer although this host has the data of one of its stores, which then become
    /// stale. The peer is asked last, since that takes a network call.
    fn runs_on_peer_without_own_data(self, peers: &PeerClient) -> bool {
        let name = &self.resource.name;
        let has_data = |owners: Owners| owners.values().any(|owner| *owner == Owner::Here);
        self.resource
            .guest
            .iter()
            .any(|table| table.replicate_state)
            && self.residence() == Residence::OnPeer
            && matches!(
                file(self.daemon, name)
                    .read()
                    .map(|owners| owners.map(has_data)),
                Ok(Some(true))
            )
            && (peers.view(Some(name)).guest(name)).is_some_and(|guest| guest.pid.is_some())
    }

    /// Looks at the stores of a definition. A guest that has only volumes costs no probe, and gives `None`.
    fn probe(self, definition: &str) -> Result<Option<(Guest, Host)>, Fault> {
        let mut guest = Guest {
            defined: Footprint::of(definition).unwrap_or_default(),
            ..Guest::default()
        };
        let resources = self.resource_names();
        if !(guest.defined.stores.iter()).any(|store| may_be_local(store, &resources)) {
            return Ok(None);
        }
        guest.defined.needs.clear();
        let host = HostCheck::new(self.daemon).survey(self.daemon, std::slice::from_ref(&guest));
        // Do not pass on `Fault::TimedOut`: the caller would take it for a start that timed out, and wait for a QEMU
        // process.
        let host =
            host.map_err(|_| Fault::Said("libvirt does not report its storage".to_owned()))?;
        Ok(Some((guest, host)))
    }

    /// Probes the stores of a guest that the daemon is about to start, and refuses if the data of one are on another
    /// host.
    pub(crate) fn check_start(self, definition: &str) -> Result<(), Fault> {
        let Some((mut guest, host)) = self.probe(definition)? else {
            return Ok(());
        };
        self.note_probe(&mut guest, &host, None)?;
        match guest.foreign_places() {
            places if places.is_empty() => Ok(()),
            places => Err(Fault::ForeignStorage {
                resource: self.resource.name.clone(),
                places,
                allowed: guest.allowed,
            }),
        }
    }

    /// Like [`Self::check_start`], for a start that libvirt reports through its hook script. A call into libvirt from
    /// there would deadlock, so the record of the last probe decides. `stores` has the places of the guest's stores.
    pub(crate) fn check_hook(self, domain: &str, stores: &[String]) -> Result<(), ErrorReport> {
        let name = &self.resource.name;
        if stores.is_empty() {
            return Ok(());
        }
        // If the record is unreadable, every store counts as foreign.
        let unknown = |_| {
            Some(Owners::from_iter(
                stores.iter().map(|place| (place.clone(), Owner::Elsewhere)),
            ))
        };
        let guest = Guest {
            owners: file(self.daemon, name)
                .read()
                .unwrap_or_else(unknown)
                .unwrap_or_default(),
            allowed: allowed(self.daemon, name),
            ..Guest::default()
        };
        let places = Vec::from_iter(
            stores
                .iter()
                .filter(|place| guest.is_foreign(place))
                .cloned(),
        );
        if places.is_empty() {
            return Ok(());
        }
        let what = format!("twinblk refuses to start {domain}");
        let report = Code::LibvirtActionRefused.error(what, foreign_storage(&places));
        Err(report.steps(foreign_storage_advice(name, &places, &guest.allowed)))
    }

    /// Replaces the recorded owners by the result of `after`. Returns the new owners and the result of writing them;
    /// fails if the old record cannot be read.
    fn update(
        self,
        after: impl FnOnce(&Owners, Residence) -> Owners,
    ) -> io::Result<(Owners, io::Result<()>)> {
        let _alone = CHANGING.lock();
        let file = file(self.daemon, &self.resource.name);
        // Without a record, the stores of a guest that has just failed over may all be the peer's.
        let (before, is_doubtful) = match file.read() {
            Ok(Some(owners)) => (owners, false),
            Ok(None) => (Owners::new(), self.has_failed_over()),
            Err(error) if is_damage(&error) => (Owners::new(), true),
            Err(error) => return Err(error),
        };
        let residence = match is_doubtful {
            true => Residence::OnPeer,
            false => self.residence(),
        };
        let owners = after(&before, residence);
        // A probe may outlast the removal of its resource, and must not bring the record back.
        let exists = self.daemon.resources().named(&self.resource.name).is_some();
        let stored = match exists && (is_doubtful || owners != before) {
            true => file.write(&owners),
            false => Ok(()),
        };
        // An empty record only shows that no record was lost, so a failure to write it is not an error.
        let is_needed = !owners.is_empty();
        Ok((owners, if is_needed { stored } else { Ok(()) }))
    }

    fn residence(self) -> Residence {
        match self
            .daemon
            .read(|board| primary_of(board, self.resource.id()))
        {
            Some((_, primary)) if primary == self.daemon.node() => Residence::Here,
            Some(_) => Residence::OnPeer,
            None => Residence::Unknown,
        }
    }

    /// Whether this host last became Primary by an unplanned takeover.
    fn has_failed_over(self) -> bool {
        let activation = self
            .daemon
            .board
            .read(|board| board.known(self.resource.id()).guest.activation);
        activation.is_some_and(|activation| activation.change == PrimaryChange::Unplanned)
    }

    fn resource_names(self) -> Vec<String> {
        let all = self.daemon.resources().all();
        Vec::from_iter(all.iter().map(|resource| resource.name.clone()))
    }
}

/// The key `allow-unreplicated`.
pub(super) fn allowed(daemon: &Daemon, resource: &str) -> Vec<String> {
    daemon.guest_of(resource).allow_unreplicated
}

/// The places of the stores in a definition that are no exports, for [`OwnStorage::check_hook`].
pub(crate) fn unreplicated_places(definition: &str) -> Vec<String> {
    let mut stores = Footprint::of(definition).unwrap_or_default().stores;
    stores.retain(|store| store.export.is_none() && may_be_local(store, &[]));
    Vec::from_iter(stores.into_iter().map(|store| store.place))
}

/// Deletes the record of a removed resource, so that it does not apply to a new resource of the same name.
pub(crate) fn forget(daemon: &Daemon, resource: &str) {
    let _alone = CHANGING.lock();
    file(daemon, resource).remove().ok();
}

/// One file for each resource, which older versions ignore.
fn file(daemon: &Daemon, resource: &str) -> StateFile<Owners> {
    Kind::new(Format::new(text, parse), OnDamage::Replace, OnFull::Fail)
        .at(daemon.state_dir(), &format!("own-storage/{resource}.json"))
}

fn text(owners: &Owners) -> String {
    let word = |owner| {
        WORDS
            .iter()
            .find(|(known, _)| *known == owner)
            .map(|(_, word)| word)
    };
    let words = BTreeMap::from_iter(owners.iter().map(|(place, owner)| (place, word(*owner))));
    serde_json::json!(words).to_string()
}

fn parse(text: &str) -> Option<Owners> {
    let words: BTreeMap<String, String> = serde_json::from_str(text).ok()?;
    let entry = |(place, word): (String, String)| {
        let (owner, _) = WORDS.iter().find(|(_, known)| *known == word)?;
        Some((place, *owner))
    };
    words.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::pair;

    const DEFINITION: &str = "<domain><name>web</name><uuid>6ba7b810-9dad-41d1-80b4-00c04fd43000</uuid><devices>\
        <filesystem><source dir='/srv/share'/></filesystem></devices></domain>";

    #[test]
    fn the_hook_refuses_a_store_that_came_from_the_peer_also_if_the_record_is_damaged() {
        let (host, _peer) = pair();
        let daemon = host.daemon();
        let resource = daemon.resources().all()[0].clone();
        let storage = OwnStorage {
            daemon: &daemon,
            resource: &resource,
        };
        let start = || storage.check_hook("web", &unreplicated_places(DEFINITION));
        start().unwrap();
        storage.note_received(DEFINITION, None).unwrap();
        let refusal = start().unwrap_err();
        assert!(
            refusal
                .next
                .iter()
                .any(|step| step.ends_with("allow-unreplicated /srv/share")),
            "{refusal:?}"
        );
        std::fs::write(file(&daemon, &resource.name).path(), "{").unwrap();
        start().unwrap_err();
        storage.check_hook("web", &[]).unwrap();
    }

    #[test]
    fn a_probe_that_outlasts_its_resource_leaves_no_record() {
        let (host, _peer) = pair();
        let daemon = host.daemon();
        let resource = daemon.resources().all()[0].clone();
        let storage = OwnStorage {
            daemon: &daemon,
            resource: &resource,
        };
        let probe_leaves_record = || {
            let mut guest = Guest {
                defined: Footprint::of(DEFINITION).unwrap(),
                ..Guest::default()
            };
            let host = Host::default();
            storage.note_probe(&mut guest, &host, None).unwrap();
            file(&daemon, &resource.name).path().exists()
        };
        storage.note_received(DEFINITION, None).unwrap();
        assert!(probe_leaves_record());
        daemon.resources().put(Vec::new());
        forget(&daemon, &resource.name);
        assert!(!probe_leaves_record());
        storage.note_received(DEFINITION, None).unwrap();
        assert!(!probe_leaves_record());
    }
}
