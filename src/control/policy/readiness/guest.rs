//! Could a host run a guest, now and after its next boot, with all its data?

use std::collections::BTreeSet;

use crate::guests::definition::needs::{Footprint, Need, Store, StoreKind};

/// A guest, by its definitions.
#[derive(Clone, Debug, Default)]
pub struct Guest {
    /// Name of the resource with which it fails over.
    pub(crate) resource: Option<String>,
    /// For its next start.
    pub defined: Footprint,
    /// As it runs on the host in question.
    pub(crate) live: Option<Footprint>,
}

/// What a host has of one need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Supply {
    Present,
    /// Present, on a file server.
    Remote,
    Bytes {
        available: u64,
        survives_boot: bool,
    },
    Ids(BTreeSet<u32>),
    Lacking(Lack),
}

/// How a need is not met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lack {
    Missing,
    /// Defined, but not started.
    Inactive,
    LostAtBoot,
    /// Down, or without carrier.
    NoLink,
    InUse,
    /// The host that runs the guest has other content under this name.
    Differs,
    /// QEMU's user, with this id, may not enter a directory above it.
    Unreachable {
        directory: String,
        uid: u32,
    },
    /// Its filesystem hangs.
    Silent,
    /// libvirt's or the kernel's own words.
    Rejected(String),
    TooLittle {
        available: u64,
    },
    /// Enough for this guest, but not for all that would fail over.
    Contended {
        available: u64,
        wanted: u64,
    },
}

/// The answer of a host about one need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fact {
    pub need: Need,
    pub supply: Supply,
    /// What it builds on there: the bridge of a network, the backing file of an image.
    pub implies: Vec<Need>,
}

/// What is known of a host.
#[derive(Clone, Debug, Default)]
pub struct Host {
    pub facts: Vec<Fact>,
    /// The names of the replicated resources.
    pub(crate) resources: Vec<String>,
    /// An administrator's hook of libvirt runs before each start, and may provide what is missing.
    pub has_start_hook: bool,
}

/// One reason why a failover would not give the guest back whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    Unmet {
        need: Need,
        lack: Lack,
        prevents_start: bool,
    },
    /// `is_local`: the data stay behind when the guest changes hosts.
    NotReplicated {
        store: Store,
        is_local: bool,
        prevents_start: bool,
    },
    /// A volume of a resource that moves and fails over on its own.
    OtherResource(Store),
    /// The guest has this volume only until it ends.
    NotPersistent(Store),
}

/// A harmless change of a host that ends a finding. They are made in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    StartNetwork(String),
    AutostartNetwork(String),
    StartPool(String),
    AutostartPool(String),
    CreateDirectory(String),
    CopyFile(String),
    RefreshPool(String),
}

impl Guest {
    fn stores(&self) -> impl Iterator<Item = &Store> {
        self.live
            .iter()
            .chain([&self.defined])
            .flat_map(|it| &it.stores)
    }

    /// What [`assess`] has to know about a host.
    pub fn questions(&self) -> impl Iterator<Item = Need> {
        let backings = self.stores().filter_map(|it| it.backing.as_ref());
        self.defined.needs.iter().chain(backings).cloned()
    }

    /// Bytes that its start would take from the pool of huge pages of this size.
    fn huge_pages(&self, size: Option<u64>) -> u64 {
        let amounts = self.defined.needs.iter().filter_map(|need| match need {
            Need::HugePages { page_bytes, bytes } if *page_bytes == size && self.live.is_none() => {
                Some(*bytes)
            }
            _ => None,
        });
        amounts.fold(0, u64::saturating_add)
    }
}

impl Host {
    fn fact(&self, need: &Need) -> Option<&Fact> {
        self.facts.iter().find(|it| it.need == *need)
    }

    /// The facts about `needs` and about all that they build on, each once.
    pub fn facts_behind(&self, needs: &[Need]) -> Vec<&Fact> {
        let (mut open, mut found): (Vec<_>, Vec<&Fact>) =
            (needs.iter().rev().collect(), Vec::new());
        while let Some(need) = open.pop() {
            if let Some(fact) = self.fact(need).filter(|it| !found.contains(it)) {
                open.extend(&fact.implies);
                found.push(fact);
            }
        }
        found
    }
}

/// Everything that keeps `host` from running `guest` whole. `all`: the guests that it must be able to run at once.
pub fn assess(guest: &Guest, all: &[Guest], host: &Host) -> Vec<Finding> {
    let mut findings = Vec::new();
    for store in guest.stores() {
        let finding = assess_store(store, guest, host);
        findings.extend(finding.filter(|it| !findings.contains(it)));
    }
    for fact in host.facts_behind(&guest.defined.needs) {
        findings.extend(lack(fact, guest, all).map(|lack| Finding::Unmet {
            prevents_start: prevents_start(&fact.need, &lack, host),
            need: fact.need.clone(),
            lack,
        }));
    }
    findings
}

fn assess_store(store: &Store, guest: &Guest, host: &Host) -> Option<Finding> {
    let is_defined = (guest.defined.stores.iter())
        .any(|it| it.target == store.target || it.export.is_some() && it.export == store.export);
    let resource = store.export.as_ref().and_then(|it| it.split('/').next());
    if let Some(resource) = resource.filter(|name| host.resources.iter().any(|it| it == name)) {
        return match guest.resource.as_ref().is_none_or(|it| it == resource) {
            true => (!is_defined).then(|| Finding::NotPersistent(store.clone())),
            false => Some(Finding::OtherResource(store.clone())),
        };
    }
    let facts = host.facts_behind(store.backing.as_slice());
    let is = |supply| facts.iter().any(|it| it.supply == supply);
    let is_local = !store.is_shared && !is(Supply::Remote);
    (is_local || store.kind != StoreKind::Directory).then(|| Finding::NotReplicated {
        store: store.clone(),
        is_local,
        prevents_start: is_defined && is(Supply::Lacking(Lack::Missing)) && !host.has_start_hook,
    })
}

fn lack(fact: &Fact, guest: &Guest, all: &[Guest]) -> Option<Lack> {
    match (&fact.need, &fact.supply) {
        // By the guest itself.
        (_, Supply::Lacking(Lack::InUse)) if guest.live.is_some() => None,
        (_, Supply::Lacking(lack)) => Some(lack.clone()),
        (Need::Cpus(wanted) | Need::NumaNodes(wanted), Supply::Ids(online)) => {
            (!wanted.is_subset(online)).then_some(Lack::Missing)
        }
        (Need::Memory { bytes }, &Supply::Bytes { available, .. }) => {
            (*bytes > available && guest.live.is_none()).then_some(Lack::TooLittle { available })
        }
        (
            Need::HugePages { page_bytes, .. },
            &Supply::Bytes {
                available,
                survives_boot,
            },
        ) => {
            let own = guest.huge_pages(*page_bytes);
            let wanted = all
                .iter()
                .map(|it| it.huge_pages(*page_bytes))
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
        | Lack::Differs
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

impl Finding {
    /// Whether a start on this host would fail now.
    pub fn prevents_start(&self) -> bool {
        match self {
            Self::Unmet { prevents_start, .. } | Self::NotReplicated { prevents_start, .. } => {
                *prevents_start
            }
            Self::OtherResource(_) | Self::NotPersistent(_) => false,
        }
    }

    /// Whether a move from this host would leave the data of a disk behind.
    pub fn prevents_departure(&self) -> bool {
        matches!(self, Self::NotReplicated { store, is_local: true, .. } if store.kind != StoreKind::Directory)
    }

    /// What would end it; empty if that is up to the administrator. `can_copy`: whether the other host has a file.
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
            is_active: false,
        };
        Guest {
            resource: Some("vm-web".into()),
            defined,
            live: None,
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

    fn lacks(findings: Vec<Finding>) -> Vec<(Lack, bool)> {
        let lack = |it| match it {
            Finding::Unmet {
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
                [Finding::NotReplicated {
                    store: disk("/data", None),
                    is_local,
                    prevents_start
                }]
            );
            assert_eq!(found[0].prevents_departure(), is_local);
            assert_eq!(found[0].remedies(|_| true), []);
        }
        let apart = disk("data", Some("data"));
        let found = assess(&guest(&[], core::slice::from_ref(&apart)), &[], &host(&[]));
        assert_eq!(found, [Finding::OtherResource(apart)]);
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
            [Finding::NotPersistent(volume)]
        );
    }

    #[test]
    fn huge_pages_must_suffice_for_all_guests_that_do_not_run_yet() {
        let need = Need::HugePages {
            page_bytes: None,
            bytes: 6,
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
                let finding = Finding::Unmet { need: need(at), lack: Lack::Missing, prevents_start: !has_start_hook };
                prop_assert!(found.contains(&finding));
            }
        }
    }
}
