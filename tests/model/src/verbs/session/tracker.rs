//! Keeps the model of the placement in step with a cluster.
//!
//! A lost lease shows in the logs only after the verbs that it has disturbed. So the steps since the last comparison are
//! kept, and replayed with all upsets that are known by now.

use std::collections::BTreeSet;

use testkit::cluster::{A, Cluster, HOSTS, NAMES};
use testkit::error::{Result, TestError, unexpected};
use testkit::wait::eventually;

use super::judge::{DIFFERENCE_TIMEOUT, IMPOSSIBLE};
use crate::verbs::lab::guest::RealGuest;
use crate::verbs::lab::{Status, Upsets, commands, domains};
use crate::verbs::model::{
    Action, Definition, Guest, Outcome, Placement, SeenGuest, difference, placements_after,
};
use crate::verbs::tally::{Event, Tally};

type Confirmed = (Placement, Option<SeenGuest>);

enum Step {
    Concurrent(Vec<Outcome>),
    Release,
}

#[derive(Default)]
pub(super) struct Tracker {
    /// `None` until a guest is installed.
    pub(super) real_guest: Option<RealGuest>,
    /// What both hosts must have of it.
    pub(super) definition: Option<Definition>,
    pub(super) upsets: Upsets,
    confirmed: Placement,
    /// `None` for a new guest.
    seen_guest: Option<SeenGuest>,
    steps: Vec<Step>,
}

impl Tracker {
    /// As of the last comparison.
    pub(super) fn guest(&self) -> Option<&Guest> {
        self.confirmed.guest.as_ref()
    }

    /// For what the test itself does to the guest, right after a comparison.
    pub(super) fn set_guest(&mut self, guest: Guest) {
        self.confirmed.guest = Some(guest);
    }

    pub(super) fn admits(&self, action: &Action) -> bool {
        self.confirmed.admits(action)
    }

    pub(super) fn note(&mut self, outcomes: &[Outcome]) {
        self.steps.push(Step::Concurrent(outcomes.to_vec()));
    }

    fn possible(&mut self, cluster: &Cluster) -> BTreeSet<Placement> {
        let upsets = self.upsets.all(cluster);
        let first = placements_after(&[self.confirmed.clone()].into(), &[], &upsets);
        self.steps.iter().fold(first, |all, step| match step {
            Step::Concurrent(outcomes) => placements_after(&all, outcomes, &upsets),
            Step::Release => {
                placements_after(&all.iter().map(Placement::released).collect(), &[], &upsets)
            }
        })
    }

    /// Checks what `node drain` and `cluster stop` have left, before [`Self::release`] ends it.
    pub(super) fn check_holds(&mut self, cluster: &Cluster) -> Result<()> {
        let possible = self.possible(cluster);
        let hosts = domains::process_hosts(cluster);
        // No waiting helps here, since the power goes off when the command returns.
        if !hosts.is_empty() && possible.iter().all(|it| it.holds.is_cluster_stopped) {
            return Err(difference(
                "the guest's hosts after the stop",
                hosts,
                "none",
            ));
        }
        eventually(DIFFERENCE_TIMEOUT, || {
            let seen = Status::of(cluster).placement();
            any(self.possible(cluster).iter().map(|it| it.check(&seen)))
        })
    }

    /// Ends every standby, and a cluster stop.
    pub(super) fn release(&mut self, cluster: &Cluster, status: &Status) -> Result<()> {
        let holds = status.placement().holds;
        self.steps.push(Step::Release);
        for host in HOSTS.into_iter().filter(|&it| holds.standby[it]) {
            commands::attempt(cluster, host, &format!("node resume {}", NAMES[host]))?;
        }
        if holds.is_cluster_stopped {
            commands::attempt(cluster, status.stopped_host().unwrap_or(A), "cluster start")?;
        }
        Ok(())
    }

    /// Compares with a cluster that serves everything. The result is for [`Self::accept`].
    pub(super) fn compare(&mut self, cluster: &Cluster, status: &Status) -> Result<Confirmed> {
        let seen = status.placement();
        let name = self.confirmed.guest.as_ref().map(|guest| &guest.resource);
        let name = name.filter(|it| seen.primaries.contains_key(*it));
        let real = self.real_guest.as_mut().zip(name);
        let seen_guest = real.map(|(real, name)| real.observe(cluster, status, name));
        let seen_guest = seen_guest.transpose()?;
        let hosts = domains::process_hosts(cluster);
        if seen_guest.is_none() && !hosts.is_empty() {
            return Err(difference("the hosts of a removed guest", hosts, "none"));
        }
        let guests = seen_guest.map(|now| [self.seen_guest.unwrap_or(now), now]);
        let possible = self.possible(cluster);
        let compared = possible
            .iter()
            .map(|it| it.confirmed(&seen, guests.as_ref()));
        let confirmed = any(compared).map_err(|error| match error {
            TestError::Violation(_) if possible.len() > 1 => {
                difference("the placement", (&seen, guests), &possible)
            }
            other => other,
        })?;
        Ok((confirmed, seen_guest))
    }

    /// Goes on from a comparison.
    pub(super) fn accept(&mut self, confirmed: Confirmed, tally: &mut Tally) {
        (self.confirmed, self.seen_guest) = confirmed;
        self.steps.clear();
        if self.upsets.clear() {
            tally.note(Event::LeaseLost);
        }
    }
}

/// The first success, or else a difference.
pub(super) fn any<T>(compared: impl Iterator<Item = Result<T>>) -> Result<T> {
    compared.reduce(Result::or).ok_or(unexpected(IMPOSSIBLE))?
}
