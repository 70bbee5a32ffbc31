//! Where resources are served and the guest runs, and how verbs and faults change that. Pure.
//!
//! Unlike the data of a [`super::World`], this can have several right results: after a crash, either host may serve.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use testkit::error::Result;

use super::compare::same;
use super::guest::{Activity, Guest, SeenGuest};
use super::{Action, Outcome, Power, Verb};

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Placement {
    /// A resource that is missing here may be anywhere.
    primaries: BTreeMap<String, usize>,
    pub(crate) holds: Holds,
    pub(crate) guest: Option<Guest>,
}

/// What `node drain` and `cluster stop` leave until the administrator ends it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holds {
    pub(crate) standby: [bool; 2],
    pub(crate) is_cluster_stopped: bool,
}

/// What has happened to a host, at an unknown moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Upset {
    /// Its daemon has restarted within the lease.
    Restart,
    /// It has crashed, or lost its lease.
    Failure,
    /// It has lost its root disk.
    Amnesia,
}

#[derive(Debug)]
pub(crate) struct SeenPlacement {
    pub(crate) primaries: BTreeMap<String, usize>,
    pub(crate) holds: Holds,
}

impl Placement {
    fn guest_of(&self, resource: &str) -> Option<&Guest> {
        self.guest.as_ref().filter(|it| it.resource == resource)
    }

    fn guest_on(&self, host: usize) -> Option<&Guest> {
        let may_be_there = |it: &&Guest| self.primaries.get(&it.resource) != Some(&(1 - host));
        self.guest.as_ref().filter(may_be_there)
    }

    fn served_by(&self, host: usize) -> impl Iterator<Item = &String> {
        let all = self.primaries.iter();
        all.filter(move |it| *it.1 == host).map(|it| it.0)
    }

    /// With this guest, if there is one. It boots if it is due, and nothing holds it back.
    fn with(&self, guest: Option<Guest>) -> Self {
        let guest = guest.or_else(|| self.guest.clone());
        let is_held = self.holds.is_cluster_stopped;
        Self {
            guest: guest.map(|it| if is_held { it } else { it.booted_if_due() }),
            ..self.clone()
        }
    }

    fn moved(&self, resource: &str, to: usize) -> Self {
        let mut next = self.clone();
        match next.primaries.insert(resource.to_owned(), to) {
            Some(from) if from == to => next,
            _ => next.with(self.guest_of(resource).map(Guest::moved)),
        }
    }

    /// Each way in which these resources can stay or move.
    fn scattered<'a>(&self, resources: impl Iterator<Item = &'a String>) -> Vec<Self> {
        resources.fold(vec![self.clone()], |all, name| {
            let both = |it: &Self| [0, 1].map(|host| it.moved(name, host));
            all.iter().flat_map(both).collect()
        })
    }

    /// After `node resume` on both hosts, and `cluster start`.
    pub(crate) fn released(&self) -> Self {
        let holds = Holds::default();
        Self {
            holds,
            ..self.clone()
        }
        .with(None)
    }

    /// The results of an action that has succeeded; none if it cannot.
    fn after(&self, action: &Action) -> Vec<Self> {
        let (mut next, guest) = (self.clone(), self.guest_of(&action.resource));
        let only = |guest: Option<Guest>| Vec::from_iter(guest.map(|it| self.with(Some(it))));
        match action.verb {
            Verb::Start if self.holds.is_cluster_stopped => vec![],
            Verb::Start => only(guest.map(Guest::started)),
            Verb::Stop { force } => only(guest.and_then(|it| it.stopped(force))),
            Verb::Virsh(power) => match (power, self.guest_on(action.host)) {
                (Power::Start, None) => vec![],
                (Power::Start, Some(guest)) if guest.activity == Activity::Off => {
                    only(Some(guest.started()))
                }
                (Power::Destroy, Some(guest)) => only(Some(guest.killed().switched_off())),
                // It has forestalled a start by twinblk, or killed the target of a migration.
                _ => vec![next],
            },
            Verb::Rollback { .. } | Verb::Restore { .. } if guest.is_some() => {
                only(guest.and_then(Guest::restored))
            }
            Verb::Move { to } => vec![self.moved(&action.resource, to)],
            Verb::Drain { node } => {
                next.holds.standby[node] = true;
                let served = || self.served_by(node);
                if self.holds.is_cluster_stopped {
                    // Nothing is served now, so nothing has to move.
                    next.scattered(served())
                } else if self.holds.standby[1 - node] && served().next().is_some() {
                    vec![]
                } else {
                    vec![served().fold(next, |it, name| it.moved(name, 1 - node))]
                }
            }
            Verb::ClusterStop => {
                next.holds.is_cluster_stopped = true;
                let off = self.guest.as_ref().map(Guest::shut_down);
                let mut all = vec![next.with(off.clone().map(Guest::due))];
                // A guest that had ended by itself may start with the cluster, or not.
                let has_ended =
                    |it: &Guest| matches!(it.activity, Activity::Off | Activity::Crashed);
                all.extend(
                    self.guest
                        .as_ref()
                        .is_some_and(has_ended)
                        .then(|| next.with(off)),
                );
                all
            }
            Verb::Remove => {
                next.primaries.remove(&action.resource);
                next.guest.take_if(|_| guest.is_some());
                vec![next]
            }
            _ => vec![next],
        }
    }

    /// The result of a rollback or restore that came while the guest waited for its boot, as after a failover.
    fn before_boot(&self, action: &Action) -> Option<Self> {
        let overwrites = matches!(action.verb, Verb::Rollback { .. } | Verb::Restore { .. });
        let guest = self.guest_of(&action.resource)?.restored_before_boot()?;
        overwrites.then(|| self.with(Some(guest)))
    }

    /// The results of an action that has failed midway. None of them loses a guest, or kills one that can shut down.
    fn amid(&self, action: &Action) -> Vec<Self> {
        let subject = self.guest_of(&action.resource);
        // It was about to move, and stays.
        let stays = |it: &Self, guest: Option<&Guest>| {
            let resumed = guest.filter(|it| !it.migrates).map(Guest::resumed);
            [it.with(resumed), it.with(guest.map(Guest::moved))]
        };
        match action.verb {
            Verb::Stop { .. } => {
                let obeys = subject.filter(|it| it.activity != Activity::Deaf);
                let off = obeys.map(Guest::shut_down);
                let all = [
                    subject.map(Guest::resumed),
                    off.clone(),
                    off.map(Guest::due),
                ];
                all.map(|it| self.with(it)).into()
            }
            Verb::Move { to } => {
                let leaves = self.guest_on(1 - to).and(subject);
                stays(self, leaves).into()
            }
            Verb::Drain { node } => {
                let mut standby = self.clone();
                standby.holds.standby[node] = true;
                let all = standby.scattered(self.served_by(node));
                let stayed = all.iter().flat_map(|it| stays(it, it.guest_on(node)));
                // A drain that has moved nothing ends its standby.
                let undone = stays(self, self.guest_on(node));
                stayed.chain(all.clone()).chain(undone).collect()
            }
            Verb::ClusterStop => {
                let guest = self.guest.as_ref();
                let all = [
                    guest.map(Guest::resumed),
                    guest.map(|it| it.shut_down().due()),
                ];
                all.map(|it| self.with(it)).into()
            }
            // `secondary` comes first, and the administrator undoes that on either host.
            Verb::Remove => {
                let rebooted = self.with(subject.map(|it| it.shut_down().due()));
                rebooted.scattered([&action.resource].into_iter())
            }
            _ => vec![],
        }
    }

    fn upset(&self, host: usize, upset: Upset) -> Vec<Self> {
        let mut next = self.clone();
        next.holds.is_cluster_stopped = false;
        next.holds.standby[host] &= upset != Upset::Amnesia;
        let guest = self.guest_on(host);
        let mut all = Vec::new();
        // A guest keeps its resource here while its daemon restarts. It also outlasts a lost lease, if the peer takes
        // over other resources only.
        if upset != Upset::Amnesia {
            let is_kept =
                |name: &str| guest.is_some_and(|it| it.resource == name && it.has_stayed_on());
            let free = self.served_by(host).filter(|it| !is_kept(it));
            all.extend(next.with(None).scattered(free));
        }
        if upset != Upset::Restart {
            let killed = guest.map(|it| it.killed().due());
            all.extend(next.with(killed).scattered(self.served_by(host)));
        }
        all
    }

    /// Whether `action` has no reason to be refused.
    pub(crate) fn admits(&self, action: &Action) -> bool {
        match action.verb {
            Verb::Virsh(power) => self
                .guest_on(action.host)
                .is_some_and(|guest| (guest.activity == Activity::Off) == (power == Power::Start)),
            _ => !self.after(action).is_empty(),
        }
    }

    /// Checks everything but the guest. Resources that nobody serves are left out.
    pub(crate) fn check(&self, seen: &SeenPlacement) -> Result<()> {
        same("standby and cluster stop", seen.holds, self.holds)?;
        seen.primaries.iter().try_for_each(|(name, host)| {
            let expected = self.primaries.get(name).unwrap_or(host);
            same(&format!("the Primary of {name}"), host, expected)
        })
    }

    /// Checks that this explains a cluster that serves everything, with the guest as it was last seen and as it is now.
    /// The result has what was left open decided as it was seen.
    pub(crate) fn confirmed(
        &self,
        seen: &SeenPlacement,
        guests: Option<&[SeenGuest; 2]>,
    ) -> Result<Self> {
        self.check(seen)?;
        same("there is a guest", guests.is_some(), self.guest.is_some())?;
        let guest = self
            .guest
            .as_ref()
            .zip(guests)
            .map(|(guest, [before, now])| {
                let primary = seen.primaries.get(&guest.resource).copied();
                same("the guest's host", now.host, now.host.and(primary))?;
                guest.confirmed(before, now)
            });
        Ok(Self {
            primaries: seen.primaries.clone(),
            holds: seen.holds,
            guest: guest.transpose()?,
        })
    }
}

/// The placements that may follow from any of `placements` by up to two concurrent actions. Before, between and after
/// them, the upsets may strike, and the guest may end what it is doing.
pub(crate) fn placements_after(
    placements: &BTreeSet<Placement>,
    outcomes: &[Outcome],
    upsets: &BTreeSet<(usize, Upset)>,
) -> BTreeSet<Placement> {
    let meanwhile = |mut all: BTreeSet<Placement>| {
        let alone = |it: &Placement| it.with(it.guest.as_ref().map(Guest::left_alone));
        all.extend(Vec::from_iter(all.iter().map(alone)));
        for &(host, upset) in upsets {
            all.extend(Vec::from_iter(
                all.iter().flat_map(|it| it.upset(host, upset)),
            ));
        }
        all
    };
    let step = |before: BTreeSet<Placement>, outcome: &Outcome| {
        let mut all = BTreeSet::from_iter(before.iter().flat_map(|it| it.after(&outcome.action)));
        if outcomes.len() > 1 || !upsets.is_empty() {
            all.extend(
                before
                    .iter()
                    .filter_map(|it| it.before_boot(&outcome.action)),
            );
        }
        if !outcome.succeeded {
            all.extend(before.iter().flat_map(|it| it.amid(&outcome.action)));
            all.extend(before);
        }
        meanwhile(all)
    };
    let first = meanwhile(placements.clone());
    let mut all = outcomes.iter().fold(first.clone(), step);
    all.extend(outcomes.iter().rfold(first, step));
    all
}
