//! Checks in advance whether a host could run a libvirt guest after a failover: now, after the host's next boot, and
//! with all the guest's data.
//!
//! For example, the guest uses a libvirt network that is running on the standby host, but is not set to autostart. A
//! failover would work today, and fail after a reboot. [`assess`] reports that as a [`GuestFinding`], and
//! [`GuestFinding::remedies`] proposes the fix.
//!
//! A guest's definition yields a [`Footprint`]: its *needs* (networks, files, CPUs, memory) and its *stores* (disks and
//! other places that it writes to). The daemon probes the host for each need, and passes the results in as [`Fact`]s. A
//! store fails over only if it is a volume of the guest's own replicated *resource*.

use std::collections::BTreeSet;

use twinblk_api::HostProfile;

use super::storage::{Owner, Owners, resource_of};
use crate::guests::definition::needs::{Footprint, Need, Store, StoreKind};

/// A guest, as its libvirt definitions describe it.
#[derive(Clone, Debug, Default)]
pub struct Guest {
    /// Name of the resource with which it fails over.
    pub resource: Option<String>,
    /// The footprint of its persistent definition, which applies at its next start.
    pub defined: Footprint,
    /// The footprint of the running guest, if it runs on the host that is checked.
    pub live: Option<Footprint>,
    /// Which host or file server has the current data of each unreplicated store, by the store's *place*: its path, or
    /// its name on a server.
    pub owners: Owners,
    /// The places of the stores that the administrator has declared shared or expendable.
    pub allowed: Vec<String>,
}

/// What a host offers for one need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Supply {
    /// The need is met.
    Present,
    /// Present, on a file server.
    Remote,
    /// An amount of memory or of huge pages.
    Bytes {
        /// The bytes that are available.
        available: u64,
        /// Whether the host provides them again after a reboot.
        survives_boot: bool,
    },
    /// The ids of the CPUs or NUMA nodes that are online.
    Ids(BTreeSet<u32>),
    /// The need is not met.
    Lacking(Lack),
}

/// How a need is not met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lack {
    /// It does not exist.
    Missing,
    /// Defined, but not started.
    Inactive,
    /// It exists now, but not after a reboot.
    LostAtBoot,
    /// Down, or without carrier.
    NoLink,
    /// The kernel does not say whether the need is met, such as whether an interface has a link.
    Unknown,
    /// It is already in use.
    InUse,
    /// The host that runs the guest has other content under this name.
    Differs,
    /// The hosts are in different time zones.
    OtherZone {
        /// This host's offsets from UTC, in January and in July.
        here: Vec<String>,
        /// Those of the host that has the guest.
        home: Vec<String>,
    },
    /// QEMU's user may not enter a directory on its path.
    Unreachable {
        /// That directory.
        directory: String,
        /// The id of QEMU's user.
        uid: u32,
    },
    /// Its filesystem hangs.
    Silent,
    /// libvirt or the kernel rejects it, with this message.
    Rejected(String),
    /// There is not enough for this guest.
    TooLittle {
        /// The bytes that are available.
        available: u64,
    },
    /// Enough for this guest, but not for all that would fail over.
    Contended {
        /// The bytes that are available.
        available: u64,
        /// The bytes that all those guests need together.
        wanted: u64,
    },
}

/// The result of probing a host for one need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fact {
    /// The need that was probed.
    pub need: Need,
    /// What the host offers for it.
    pub supply: Supply,
    /// Further needs on which it depends on that host: the bridge of a network, the backing file of an image.
    pub implies: Vec<Need>,
}

/// What is known of a host.
#[derive(Clone, Debug, Default)]
pub struct Host {
    /// The results of all probes.
    pub facts: Vec<Fact>,
    /// The names of the replicated resources.
    pub resources: Vec<String>,
    /// An administrator's hook of libvirt runs before each start, and may provide what is missing.
    pub has_start_hook: bool,
}

/// One reason why the guest would not start after a failover, or would lack something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuestFinding {
    /// The host does not meet a need.
    Unmet {
        /// The need.
        need: Need,
        /// How it is not met.
        lack: Lack,
        /// Whether a start would fail now.
        prevents_start: bool,
    },
    /// The guest writes to a store that is no replicated volume.
    NotReplicated {
        /// The store.
        store: Store,
        /// Whether its data stay behind when the guest changes hosts.
        is_local: bool,
        /// Whether those data are not on the checked host, so that the guest is not started there.
        is_foreign: bool,
        /// Whether a start would fail now, because the store is missing or foreign.
        prevents_start: bool,
    },
    /// A volume of another resource, which moves and fails over independently.
    OtherResource(Store),
    /// A volume that the running guest has, but its persistent definition lacks.
    NotPersistent(Store),
}

/// A harmless change to a host that resolves a finding. Remedies are applied in the order of the variants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// Start this libvirt network.
    StartNetwork(String),
    /// Have this libvirt network started at boot.
    AutostartNetwork(String),
    /// Start this libvirt storage pool.
    StartPool(String),
    /// Have this storage pool started at boot.
    AutostartPool(String),
    /// Create this directory.
    CreateDirectory(String),
    /// Copy this file from the other host.
    CopyFile(String),
    /// Rescan this storage pool for volumes.
    RefreshPool(String),
}

impl Guest {
    /// Whether the administrator lets it change hosts with the store at `place`.
    pub fn is_allowed(&self, place: &str) -> bool {
        let is_same =
            |allowed: &String| allowed.trim_end_matches('/') == place.trim_end_matches('/');
        self.allowed.iter().any(is_same)
    }

    /// Whether the checked host has something other than the guest's data at `place`.
    pub fn is_foreign(&self, place: &str) -> bool {
        self.owners.get(place).is_some_and(|owner| owner.is_other()) && !self.is_allowed(place)
    }

    /// The places that keep it from being started on the checked host.
    pub fn foreign_places(&self) -> Vec<String> {
        let stores = self.defined.stores.iter().filter(|store| !store.is_shared);
        let places = stores.map(|store| &store.place);
        Vec::from_iter(places.filter(|place| self.is_foreign(place)).cloned())
    }

    pub(super) fn stores(&self) -> impl Iterator<Item = &Store> {
        self.live
            .iter()
            .chain([&self.defined])
            .flat_map(|footprint| &footprint.stores)
    }

    /// The needs for which a host must be probed before [`assess`] is called.
    pub fn questions(&self) -> impl Iterator<Item = Need> {
        let backings = self.stores().filter_map(|store| store.backing.as_ref());
        self.defined.needs.iter().chain(backings).cloned()
    }

    /// The bytes of huge pages of this `size` that the guest needs from the NUMA nodes `pool`, or from any node if that
    /// is `None`. A guest that already runs here needs no more.
    fn huge_pages(&self, size: Option<u64>, pool: Option<&BTreeSet<u32>>) -> u64 {
        let amounts = self.defined.needs.iter().filter_map(|need| match need {
            Need::HugePages {
                page_bytes,
                bytes,
                nodes,
            } if *page_bytes == size && self.live.is_none() => {
                let is_within = |pool| nodes.as_ref().is_some_and(|nodes| nodes.is_subset(pool));
                pool.is_none_or(is_within).then_some(*bytes)
            }
            _ => None,
        });
        amounts.fold(0, u64::saturating_add)
    }
}

impl Host {
    fn fact(&self, need: &Need) -> Option<&Fact> {
        self.facts.iter().find(|fact| fact.need == *need)
    }

    /// The facts about `needs` and, transitively, about the needs that they imply, each once.
    pub fn facts_behind(&self, needs: &[Need]) -> Vec<&Fact> {
        let (mut open, mut found): (Vec<_>, Vec<&Fact>) =
            (needs.iter().rev().collect(), Vec::new());
        while let Some(need) = open.pop() {
            if let Some(fact) = self.fact(need).filter(|fact| !found.contains(fact)) {
                open.extend(&fact.implies);
                found.push(fact);
            }
        }
        found
    }
}

/// All findings for running `guest` on `host`. `all` are the guests that the host must be able to run at once.
pub fn assess(guest: &Guest, all: &[Guest], host: &Host) -> Vec<GuestFinding> {
    let mut findings = Vec::new();
    for store in guest.stores() {
        let finding = assess_store(store, guest, host);
        findings.extend(finding.filter(|finding| !findings.contains(finding)));
    }
    for fact in host.facts_behind(&guest.defined.needs) {
        findings.extend(lack(fact, guest, all).map(|lack| GuestFinding::Unmet {
            prevents_start: prevents_start(&fact.need, &lack, host),
            need: fact.need.clone(),
            lack,
        }));
    }
    findings
}

/// Finds out whether the guest's clock would jump if it booted on the host `here` instead of on `home`.
pub fn assess_clock(
    defined: &Footprint,
    here: &HostProfile,
    home: &HostProfile,
) -> Option<GuestFinding> {
    let (here, home) = (here.utc_offsets.clone(), home.utc_offsets.clone());
    let differs = here != home && !here.is_empty() && !home.is_empty();
    (differs && defined.needs.contains(&Need::TimeZone)).then_some(GuestFinding::Unmet {
        need: Need::TimeZone,
        lack: Lack::OtherZone { here, home },
        prevents_start: false,
    })
}

/// The finding for one store: a volume that is not in the persistent definition or belongs to another resource, or
/// storage that is not replicated.
fn assess_store(store: &Store, guest: &Guest, host: &Host) -> Option<GuestFinding> {
    // `target` is the device name in the guest, such as `vdb`, and `export` the name of a twinblk volume.
    let is_defined = (guest.defined.stores.iter()).any(|defined| {
        defined.target == store.target || defined.export.is_some() && defined.export == store.export
    });
    if let Some(resource) = resource_of(store, &host.resources) {
        return match guest.resource.as_ref().is_none_or(|own| own == resource) {
            true => (!is_defined).then(|| GuestFinding::NotPersistent(store.clone())),
            false => Some(GuestFinding::OtherResource(store.clone())),
        };
    }
    let facts = host.facts_behind(store.backing.as_slice());
    let has_supply = |supply| facts.iter().any(|fact| fact.supply == supply);
    // A mounted file server has the guest's data, unless the peer is known to keep them on a disk of its own.
    let is_on_server =
        has_supply(Supply::Remote) && guest.owners.get(&store.place) != Some(&Owner::PeersDisk);
    let is_local = !store.is_shared && !is_on_server && !guest.is_allowed(&store.place);
    let is_foreign = is_local && guest.is_foreign(&store.place);
    let is_missing = has_supply(Supply::Lacking(Lack::Missing)) && !host.has_start_hook;
    // A directory that both hosts reach is fine. An unreplicated disk is reported in any case.
    (is_local || store.kind != StoreKind::Directory).then(|| GuestFinding::NotReplicated {
        store: store.clone(),
        is_local,
        is_foreign,
        prevents_start: is_defined && (is_foreign || is_missing),
    })
}

/// How `fact` falls short of its need; `None` if the need is met. Huge pages must suffice for `all` guests together.
fn lack(fact: &Fact, guest: &Guest, all: &[Guest]) -> Option<Lack> {
    match (&fact.need, &fact.supply) {
        // The guest runs on this host, so it is the one that uses the port or name.
        (_, Supply::Lacking(Lack::InUse)) if guest.live.is_some() => None,
        (_, Supply::Lacking(lack)) => Some(lack.clone()),
        (Need::Cpus(wanted) | Need::NumaNodes(wanted), Supply::Ids(online)) => {
            (!wanted.is_subset(online)).then_some(Lack::Missing)
        }
        (Need::Memory { bytes }, &Supply::Bytes { available, .. }) => {
            (*bytes > available && guest.live.is_none()).then_some(Lack::TooLittle { available })
        }
        (
            Need::HugePages {
                page_bytes, nodes, ..
            },
            &Supply::Bytes {
                available,
                survives_boot,
            },
        ) => {
            let own = guest.huge_pages(*page_bytes, nodes.as_ref());
            let wanted = all
                .iter()
                .map(|other| other.huge_pages(*page_bytes, nodes.as_ref()))
                .fold(0, u64::saturating_add);
            if own > available {
                Some(Lack::TooLittle { available })
            } else if own > 0 && wanted > available {
                Some(Lack::Contended { available, wanted })
            } else {
                (!survives_boot).then_some(Lack::LostAtBoot)
            }
        }
        _ => None,
    }
}

/// Whether `lack` makes a start fail now. It does not if the administrator's start hook may still provide the need.
fn prevents_start(need: &Need, lack: &Lack, host: &Host) -> bool {
    let hook_may_provide = matches!(
        need,
        Need::File { .. }
            | Need::Path(_)
            | Need::Directory(_)
            | Need::Interface(_)
            | Need::Address(_)
            | Need::HugePages { .. }
    );
    match lack {
        Lack::LostAtBoot
        | Lack::NoLink
        | Lack::Unknown
        | Lack::Differs
        | Lack::OtherZone { .. }
        | Lack::Unreachable { .. }
        | Lack::Contended { .. } => false,
        Lack::InUse => true,
        Lack::Missing
        | Lack::Inactive
        | Lack::Silent
        | Lack::Rejected(_)
        | Lack::TooLittle { .. } => !(hook_may_provide && host.has_start_hook),
    }
}

impl GuestFinding {
    /// Whether a start on this host would fail now.
    pub fn prevents_start(&self) -> bool {
        match self {
            Self::Unmet { prevents_start, .. } | Self::NotReplicated { prevents_start, .. } => {
                *prevents_start
            }
            Self::OtherResource(_) | Self::NotPersistent(_) => false,
        }
    }

    /// Whether a move from this host would leave the data of a disk or directory behind.
    pub fn prevents_departure(&self) -> bool {
        matches!(
            self,
            Self::NotReplicated {
                is_local: true,
                is_foreign: false,
                ..
            }
        )
    }

    /// The changes that would resolve the finding; empty if it needs an administrator. `can_copy` says whether the
    /// other host has a file.
    pub fn remedies(&self, can_copy: impl Fn(&str) -> bool) -> Vec<Remedy> {
        let Self::Unmet { need, lack, .. } = self else {
            return Vec::new();
        };
        match (need.clone(), lack) {
            (Need::Network(name), Lack::Inactive) => vec![
                Remedy::StartNetwork(name.clone()),
                Remedy::AutostartNetwork(name),
            ],
            (Need::Network(name), Lack::LostAtBoot) => vec![Remedy::AutostartNetwork(name)],
            (Need::Pool(name), Lack::Inactive) => {
                vec![Remedy::StartPool(name.clone()), Remedy::AutostartPool(name)]
            }
            (Need::Pool(name), Lack::LostAtBoot) => vec![Remedy::AutostartPool(name)],
            (Need::PoolVolume { pool, .. }, Lack::Missing) => vec![Remedy::RefreshPool(pool)],
            (Need::Directory(path), Lack::Missing) => vec![Remedy::CreateDirectory(path)],
            (Need::File { path, .. }, Lack::Missing) if can_copy(&path) => {
                vec![Remedy::CopyFile(path)]
            }
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn guest(needs: &[Need], stores: &[Store]) -> Guest {
        let defined = Footprint {
            needs: needs.to_vec(),
            stores: stores.to_vec(),
            ..Footprint::default()
        };
        Guest {
            resource: Some("vm-web".into()),
            defined,
            ..Guest::default()
        }
    }

    fn host(facts: &[(&Need, Supply)]) -> Host {
        let fact = |(need, supply): &(&Need, Supply)| Fact {
            need: (*need).clone(),
            supply: supply.clone(),
            implies: Vec::new(),
        };
        Host {
            facts: facts.iter().map(fact).collect(),
            resources: vec!["vm-web".into(), "data".into()],
            has_start_hook: false,
        }
    }

    fn disk(place: &str, export: Option<&str>) -> Store {
        Store {
            kind: StoreKind::Disk,
            target: "vdb".into(),
            place: place.into(),
            export: export.map(Into::into),
            is_shared: false,
            backing: Some(Need::Path(place.into())),
        }
    }

    fn lacks(findings: Vec<GuestFinding>) -> Vec<(Lack, bool)> {
        let lack = |finding| match finding {
            GuestFinding::Unmet {
                lack,
                prevents_start,
                ..
            } => (lack, prevents_start),
            other => panic!("{other:?}"),
        };
        findings.into_iter().map(lack).collect()
    }

    #[test]
    fn no_copy_of_a_writable_disk_makes_it_replicated() {
        let (web, path) = (
            guest(&[], &[disk("/data", None)]),
            Need::Path("/data".into()),
        );
        for (supply, is_local) in [
            (Supply::Lacking(Lack::Missing), true),
            (Supply::Present, true),
            (Supply::Remote, false),
        ] {
            let prevents_start = supply == Supply::Lacking(Lack::Missing);
            let found = assess(&web, &[], &host(&[(&path, supply)]));
            assert_eq!(
                found,
                [GuestFinding::NotReplicated {
                    store: disk("/data", None),
                    is_local,
                    is_foreign: false,
                    prevents_start
                }]
            );
            assert_eq!(found[0].prevents_departure(), is_local);
            assert_eq!(found[0].remedies(|_| true), []);
        }
        let apart = disk("data", Some("data"));
        let found = assess(&guest(&[], core::slice::from_ref(&apart)), &[], &host(&[]));
        assert_eq!(found, [GuestFinding::OtherResource(apart)]);
        let foreign = guest(&[], &[disk("x", Some("vm-webshop"))]);
        assert!(assess(&foreign, &[], &host(&[]))[0].prevents_departure());
    }

    #[test]
    fn a_volume_that_only_the_running_guest_has_is_found() {
        let volume = disk("vm-web/1", Some("vm-web/1"));
        let whole = guest(&[], core::slice::from_ref(&volume));
        assert_eq!(assess(&whole, &[], &host(&[])), []);
        let plugged = Guest {
            live: Some(whole.defined),
            ..Guest::default()
        };
        assert_eq!(
            assess(&plugged, &[], &host(&[])),
            [GuestFinding::NotPersistent(volume)]
        );
    }

    #[test]
    fn huge_pages_must_suffice_for_all_guests_that_do_not_run_yet() {
        let need = Need::HugePages {
            page_bytes: None,
            bytes: 6,
            nodes: None,
        };
        let off = guest(core::slice::from_ref(&need), &[]);
        let running = Guest {
            live: Some(Footprint::default()),
            ..off.clone()
        };
        let all = [off.clone(), off.clone(), running.clone()];
        let with = |guest, available, survives_boot| {
            lacks(assess(
                guest,
                &all,
                &host(&[(
                    &need,
                    Supply::Bytes {
                        available,
                        survives_boot,
                    },
                )]),
            ))
        };
        assert_eq!(
            with(&off, 5, true),
            [(Lack::TooLittle { available: 5 }, true)]
        );
        assert_eq!(
            with(&off, 11, true),
            [(
                Lack::Contended {
                    available: 11,
                    wanted: 12
                },
                false
            )]
        );
        assert_eq!(with(&off, 12, false), [(Lack::LostAtBoot, false)]);
        assert_eq!(with(&off, 12, true), []);
        assert_eq!(with(&running, 0, true), []);
    }

    #[test]
    fn guests_contend_only_for_the_huge_pages_of_their_own_nodes() {
        let on = |node| Need::HugePages {
            page_bytes: None,
            bytes: 6,
            nodes: Some([node].into()),
        };
        let free = |available| Supply::Bytes {
            available,
            survives_boot: true,
        };
        let all = [0, 1, 1, 2].map(|node| guest(&[on(node)], &[]));
        let host = host(&[(&on(0), free(8)), (&on(1), free(8)), (&on(2), free(4))]);
        let of = |index: usize| lacks(assess(&all[index], &all, &host));
        assert_eq!(of(0), []);
        assert_eq!(
            of(1),
            [(
                Lack::Contended {
                    available: 8,
                    wanted: 12
                },
                false
            )]
        );
        assert_eq!(of(3), [(Lack::TooLittle { available: 4 }, true)]);
    }

    #[test]
    fn a_local_clock_needs_the_same_offsets_all_year() {
        let zone = |offsets: &[&str]| HostProfile {
            utc_offsets: offsets.iter().map(|&it| it.into()).collect(),
            ..HostProfile::default()
        };
        let (utc, london) = (zone(&["+00:00", "+00:00"]), zone(&["+00:00", "+01:00"]));
        let local = guest(&[Need::TimeZone], &[]).defined;
        assert!(assess_clock(&local, &utc, &london).is_some_and(|it| !it.prevents_start()));
        assert_eq!(assess_clock(&local, &london, &london), None);
        assert_eq!(assess_clock(&local, &zone(&[]), &london), None);
        assert_eq!(assess_clock(&Footprint::default(), &utc, &london), None);
    }

    proptest! {
        /// Needs build on each other in any way, cycles included.
        #[test]
        fn exactly_what_is_needed_and_missing_is_found(
            table in prop::collection::vec((any::<bool>(), 0..8_usize), 8),
            has_start_hook: bool,
        ) {
            let need = |at: usize| Need::Path(format!("/{at}"));
            let facts = table.iter().enumerate().map(|(at, &(is_there, next))| Fact {
                need: need(at),
                supply: if is_there { Supply::Present } else { Supply::Lacking(Lack::Missing) },
                implies: vec![need(next)],
            });
            let host = Host { facts: facts.collect(), has_start_hook, ..Host::default() };
            let reached = core::iter::successors(Some(0), |at: &usize| Some(table[*at].1)).take(8);
            let missing: BTreeSet<_> = reached.filter(|at| !table[*at].0).collect();
            let found = assess(&guest(&[need(0)], &[]), &[], &host);
            prop_assert_eq!(found.len(), missing.len());
            for at in missing {
                let finding = GuestFinding::Unmet { need: need(at), lack: Lack::Missing, prevents_start: !has_start_hook };
                prop_assert!(found.contains(&finding));
            }
        }
    }

    #[test]
    fn an_unknown_supply_is_reported_but_prevents_no_start() {
        for need in [Need::Port(5900), Need::Memory { bytes: 1 }] {
            let host = host(&[(&need, Supply::Lacking(Lack::Unknown))]);
            let found = assess(&guest(&[need], &[]), &[], &host);
            assert_eq!(lacks(found), [(Lack::Unknown, false)]);
        }
    }
}
