//! Decides which host has the data of a guest's unreplicated disks and directories, so that a failover does not start
//! the guest on the wrong data.
//!
//! A *store* is storage that the guest writes to, and its *place* is its path. twinblk copies a guest's libvirt
//! *definition* to the peer. For example, a guest on host A writes to `/srv/data.img`, and its definition reaches host
//! B, which has an unrelated file at that path. A path proves nothing, so each host records an [`Owner`] for each
//! place, by where it first saw the store: in its own guest, or in that of its peer. The guest starts only where all
//! its stores are the host's own, shared, or allowed by the administrator.
//!
//! The record is updated after each transfer of the definition, and after each *probe*, in which the daemon checks what
//! this host has at those places.
//!
//! A probe yields a [`Supply`] for each place: `Present` on a local disk, `Remote` on a file server, or `Lacking`,
//! where `Silent` means that the filesystem hangs. A *start hook* is an administrator's libvirt hook that runs before
//! the guest starts.

use std::collections::BTreeMap;

use super::guest::{Guest, Host, Lack, Supply};
use crate::guests::definition::needs::{Footprint, Store};

/// Who has the data of an unreplicated store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// This host.
    Here,
    /// Not this host, whatever it has at that path.
    Elsewhere,
    /// The peer, on storage of its own. So a server that this host has mounted at that path has other data.
    PeersDisk,
    /// A server that both hosts reach.
    Server,
}

impl Owner {
    /// Whether a guest would find other data than its own on this host.
    pub fn is_other(self) -> bool {
        matches!(self, Self::Elsewhere | Self::PeersDisk)
    }
}

/// The owners of a guest's unreplicated stores, by their places.
pub type Owners = BTreeMap<String, Owner>;

/// Where a guest is, from the point of view of one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Residence {
    /// This host is its Primary, where it is edited.
    Here,
    /// The peer is its Primary.
    OnPeer,
    /// It runs on the peer, with the same definition. So this host's data become stale.
    RunsOnPeer,
    /// This host does not know which node is Primary.
    Unknown,
}

impl Residence {
    /// The owner of a store that appears for the first time.
    fn first_owner(self) -> Option<Owner> {
        match self {
            Self::Here => Some(Owner::Here),
            Self::OnPeer | Self::RunsOnPeer => Some(Owner::Elsewhere),
            Self::Unknown => None,
        }
    }
}

/// The resource (a set of replicated volumes) to which the store belongs, if it is among `resources`. A volume's export
/// name begins with the name of its resource.
pub(super) fn resource_of<'a>(store: &'a Store, resources: &[String]) -> Option<&'a str> {
    let name = store.export.as_ref()?.split('/').next()?;
    resources.iter().any(|known| known == name).then_some(name)
}

/// Whether the store is no volume of one of `resources`, and its definition does not say that it is shared.
pub fn may_be_local(store: &Store, resources: &[String]) -> bool {
    !store.is_shared && resource_of(store, resources).is_none()
}

/// The owners after the hosts have exchanged a definition. `defined` lists the stores of that definition.
pub fn owners_after_transfer(
    before: &Owners,
    defined: &Footprint,
    resources: &[String],
    residence: Residence,
) -> Owners {
    let stores = defined
        .stores
        .iter()
        .filter(|store| may_be_local(store, resources));
    let owned = stores.filter_map(|store| {
        let owner = before
            .get(&store.place)
            .copied()
            .or(residence.first_owner())?;
        Some((store.place.clone(), owner))
    });
    // On the Primary the old entries stay, since the running guest may have stores that `defined` lacks.
    let kept = before
        .clone()
        .into_iter()
        .filter(|_| residence == Residence::Here);
    kept.chain(owned).collect()
}

/// The places of the stores that `host` has on storage of its own. Empty if it has a start hook, which might mount a
/// file server over any of them.
pub fn local_stores(guest: &Guest, host: &Host) -> Vec<String> {
    let is_local = |store: &&Store| {
        let facts = host.facts_behind(store.backing.as_slice());
        let is_present = facts
            .first()
            .is_some_and(|fact| fact.supply == Supply::Present);
        is_present && !host.has_start_hook && may_be_local(store, &host.resources)
    };
    Vec::from_iter(
        guest
            .stores()
            .filter(is_local)
            .map(|store| store.place.clone()),
    )
}

/// The owners after the peer has reported the `places` that it keeps on its own disks ([`local_stores`]). `None` means
/// that the peer could not tell, and changes nothing.
pub fn with_peers_disks(mut owners: Owners, places: Option<&[String]>) -> Owners {
    for (place, owner) in &mut owners {
        *owner = match (*owner, places.map(|places| places.contains(place))) {
            (Owner::Elsewhere | Owner::Server, Some(true)) => Owner::PeersDisk,
            (Owner::PeersDisk, Some(false)) => Owner::Elsewhere,
            (owner, _) => owner,
        };
    }
    owners
}

/// The owners after `host` was probed for the stores of `guest`.
pub fn owners_after_probe(
    before: &Owners,
    guest: &Guest,
    host: &Host,
    residence: Residence,
) -> Owners {
    // The probe may be older than a definition that has just arrived, so it never forgets a store of the peer.
    let mut owners = before.clone();
    owners.retain(|_, owner| residence != Residence::Here || owner.is_other());
    for store in guest
        .stores()
        .filter(|store| may_be_local(store, &host.resources))
    {
        let facts = host.facts_behind(store.backing.as_slice());
        let is = |supply| facts.iter().any(|fact| fact.supply == supply);
        let is_open =
            (guest.live.iter().flat_map(|live| &live.stores)).any(|open| open.place == store.place);
        let may_run_on_peer = residence == Residence::RunsOnPeer
            || residence == Residence::OnPeer && guest.is_allowed(&store.place);
        // The first rule that applies wins. `is_open`: the guest runs on this host, and has the store open.
        let owner = match before.get(&store.place) {
            Some(Owner::PeersDisk) if !is_open => Some(Owner::PeersDisk),
            _ if is(Supply::Remote) => Some(Owner::Server),
            Some(&known) if is(Supply::Lacking(Lack::Silent)) => Some(known),
            _ if is_open => Some(Owner::Here),
            // The administrator's hook may mount the server only while the guest runs.
            Some(Owner::Server) if host.has_start_hook => Some(Owner::Server),
            // This host's data become stale once the guest may write to the peer's copy.
            Some(Owner::Here) if !may_run_on_peer => Some(Owner::Here),
            // This includes the empty mount point of a server that is not mounted.
            Some(_) => Some(Owner::Elsewhere),
            None => residence.first_owner(),
        };
        owners.extend(owner.map(|owner| (store.place.clone(), owner)));
    }
    owners
}

#[cfg(test)]
mod tests {
    use super::Residence::{Here, OnPeer, RunsOnPeer};
    use super::*;
    use crate::readiness::guest::{Fact, assess};

    const SHARE: &str = "<filesystem><source dir='/srv/data'/><target dir='data'/></filesystem>";
    const DISK: &str = "<disk type='file'><source file='/srv/data'/><target dev='vdb'/></disk>";
    const VIRTIOFSD: &str =
        "<filesystem><source socket='/srv/data'/><target dir='data'/></filesystem>";
    const LUN: &str =
        "<disk type='block'><source dev='/dev/san'/><target dev='vdb'/><shareable/></disk>";
    const RBD: &str = "<disk type='network'><source protocol='rbd' name='p/i'><host name='ceph'/></source></disk>";
    const READ_ONLY: &str = "<filesystem><source dir='/srv/data'/><readonly/></filesystem>";

    /// One host's view of a guest with this device.
    struct View(Guest);

    impl View {
        fn of(device: &str) -> Self {
            let defined = Footprint::of(&format!("<domain><devices>{device}</devices></domain>"));
            Self(Guest {
                defined: defined.unwrap(),
                ..Guest::default()
            })
        }

        fn transfer(mut self, residence: Residence) -> Self {
            self.0.owners = owners_after_transfer(&self.0.owners, &self.0.defined, &[], residence);
            self
        }

        /// Whether the guest may start here, and whether it may leave.
        fn probe(&mut self, supply: &Supply, residence: Residence) -> (bool, bool) {
            let fact = |need| Fact {
                need,
                supply: supply.clone(),
                implies: Vec::new(),
            };
            let host = Host {
                facts: self.0.questions().map(fact).collect(),
                ..Host::default()
            };
            self.0.owners = owners_after_probe(&self.0.owners, &self.0, &host, residence);
            let findings = assess(&self.0, &[], &host);
            let may_start = self.0.foreign_places().is_empty();
            assert_eq!(
                may_start,
                !findings.iter().any(|found| found.prevents_start())
            );
            (
                may_start,
                !findings.iter().any(|found| found.prevents_departure()),
            )
        }
    }

    #[test]
    fn a_guest_with_local_storage_starts_only_on_the_host_that_has_its_data() {
        for device in [SHARE, DISK, VIRTIOFSD] {
            // The failover comes before either host has probed, and the guest returns later.
            let (mut home, mut peer) = (
                View::of(device).transfer(Here),
                View::of(device).transfer(OnPeer),
            );
            assert_eq!(
                peer.probe(&Supply::Present, Here),
                (false, true),
                "{device}"
            );
            home.probe(&Supply::Present, OnPeer);
            assert_eq!(
                home.transfer(OnPeer).probe(&Supply::Present, Here),
                (true, false)
            );
            // A definition that is kept by hand is not transferred.
            let mut by_hand = View::of(device);
            by_hand.probe(&Supply::Present, OnPeer);
            assert_eq!(by_hand.probe(&Supply::Present, Here), (false, true));
        }
    }

    #[test]
    fn shared_storage_needs_no_key() {
        for (device, supply) in [
            (SHARE, Supply::Remote),
            (DISK, Supply::Remote),
            (LUN, Supply::Present),
            (RBD, Supply::Present),
            (READ_ONLY, Supply::Present),
        ] {
            let mut peer = View::of(device).transfer(OnPeer);
            assert_eq!(peer.probe(&supply, Here), (true, true), "{device}");
        }
    }

    #[test]
    fn a_server_does_not_stand_in_for_a_disk_of_the_peer() {
        let mut view = View::of(DISK).transfer(OnPeer);
        let local = ["/srv/data".to_owned()];
        let told = [Some(&local[..]), None, Some(&[])];
        let starts = told.map(|places| {
            view.0.owners = with_peers_disks(view.0.owners.clone(), places);
            view.probe(&Supply::Remote, Here).0
        });
        assert_eq!(starts, [false, false, true]);
    }

    #[test]
    fn the_mount_point_of_a_server_is_not_its_data() {
        let mut view = View::of(SHARE).transfer(Here);
        let starts = [Supply::Remote, Supply::Present, Supply::Remote]
            .map(|supply| view.probe(&supply, Here).0);
        assert_eq!(starts, [true, false, true]);
    }

    #[test]
    fn a_server_that_a_hook_mounts_for_each_start_stays_shared() {
        let mut view = View::of(SHARE).transfer(Here);
        view.probe(&Supply::Remote, Here);
        let host = Host {
            has_start_hook: true,
            ..Host::default()
        };
        view.0.owners = owners_after_probe(&view.0.owners, &view.0, &host, Here);
        assert!(view.0.foreign_places().is_empty());
    }

    #[test]
    fn the_key_lets_a_guest_move_and_its_storage_then_belongs_to_the_new_host() {
        let (mut home, mut peer) = (
            View::of(DISK).transfer(Here),
            View::of(DISK).transfer(OnPeer),
        );
        peer.0.allowed = vec!["/srv/other".to_owned()];
        assert!(!peer.probe(&Supply::Present, Here).0);
        for view in [&mut home, &mut peer] {
            view.0.allowed = vec!["/srv/data/".to_owned()];
            assert_eq!(view.probe(&Supply::Present, Here), (true, true));
        }
        peer.0.live = Some(peer.0.defined.clone());
        peer.probe(&Supply::Present, Here);
        home.probe(&Supply::Present, OnPeer);
        (home.0.allowed, peer.0.allowed, peer.0.live) = (Vec::new(), Vec::new(), None);
        assert_eq!(peer.probe(&Supply::Present, Here), (true, false));
        assert_eq!(home.probe(&Supply::Present, Here), (false, true));
    }

    #[test]
    fn storage_is_stale_once_the_guest_has_run_on_the_peer() {
        let mut home = View::of(DISK).transfer(Here);
        home.probe(&Supply::Present, RunsOnPeer);
        assert!(!home.probe(&Supply::Present, Here).0);
    }
}
