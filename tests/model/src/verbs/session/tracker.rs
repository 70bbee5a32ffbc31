//! Keeps the model of the placement in step with a cluster.
//!
//! A lost lease shows in the logs only after the verbs that it has disturbed. So the steps since the last comparison are
//! kept, and replayed with all upsets that are known by now.

use std::collections::BTreeSet;

use testkit::cluster::{A, HOSTS, NAMES};
use testkit::wait::holds_within;

use super::judge::DIFFERENCE_TIMEOUT;
use crate::verbs::error::{Error, Result};
use crate::verbs::lab::{DOMAIN, Lab, Status};
use crate::verbs::model::{
    Action, Difference, Guest, Holds, Outcome, Placement, SeenGuest, placements_after,
};

enum Step {
    Concurrent(Vec<Outcome>),
    Release,
}

#[derive(Default)]
pub(super) struct Tracker {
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

    fn possible(&self, lab: &mut Lab) -> BTreeSet<Placement> {
        let upsets = lab.upsets.all(&lab.cluster);
        let first = placements_after(&[self.confirmed.clone()].into(), &[], &upsets);
        self.steps.iter().fold(first, |all, step| match step {
            Step::Concurrent(outcomes) => placements_after(&all, outcomes, &upsets),
            Step::Release => {
                placements_after(&all.iter().map(Placement::released).collect(), &[], &upsets)
            }
        })
    }

    /// Checks what `node drain` and `cluster stop` have left, before [`Self::release`] ends it.
    pub(super) fn check_holds(&self, lab: &mut Lab) -> Result<()> {
        let possible = self.possible(lab);
        let hosts = lab.cluster.guest_hosts(DOMAIN);
        // No waiting helps here, since the power goes off when the command returns.
        if !hosts.is_empty() && possible.iter().all(|it| it.holds.is_cluster_stopped) {
            return Err(Difference::new("the guest's hosts after the stop", hosts, "none").into());
        }
        let mut result = Ok(());
        holds_within(DIFFERENCE_TIMEOUT, || {
            let seen = lab.status().placement();
            result = any(self.possible(lab).iter().map(|it| it.check(&seen)));
            result.is_ok()
        });
        result
    }

    /// Ends every standby, and a cluster stop.
    pub(super) fn release(&mut self, lab: &Lab, status: &Status) -> Result<()> {
        let Holds {
            standby,
            is_cluster_stopped,
        } = status.placement().holds;
        self.steps.push(Step::Release);
        for host in HOSTS.into_iter().filter(|&it| standby[it]) {
            lab.attempt(host, &format!("node resume {}", NAMES[host]))?;
        }
        if is_cluster_stopped {
            lab.attempt(status.stopped_host().unwrap_or(A), "cluster start")?;
        }
        Ok(())
    }

    /// Compares with a cluster that serves everything. Returns the tracker that goes on from there.
    pub(super) fn compare(&self, lab: &mut Lab, status: &Status) -> Result<Self> {
        let seen = status.placement();
        let name = self.guest().map(|it| it.resource.as_str());
        let name = name.filter(|it| seen.primaries.contains_key(*it));
        let seen_guest = name.map(|it| lab.observe_guest(status, it)).transpose()?;
        let hosts = lab.cluster.guest_hosts(DOMAIN);
        if seen_guest.is_none() && !hosts.is_empty() {
            return Err(Difference::new("the hosts of a removed guest", hosts, "none").into());
        }
        let guests = seen_guest.map(|now| [self.seen_guest.unwrap_or(now), now]);
        let possible = self.possible(lab);
        let compared = possible
            .iter()
            .map(|it| it.confirmed(&seen, guests.as_ref()));
        let confirmed = any(compared).map_err(|error| match error {
            Error::Differs(_) if possible.len() > 1 => {
                Difference::new("the placement", (&seen, guests), &possible).into()
            }
            other => other,
        })?;
        Ok(Self {
            confirmed,
            seen_guest,
            steps: Vec::new(),
        })
    }
}

/// The first success, or else a difference.
pub(super) fn any<T>(
    compared: impl Iterator<Item = std::result::Result<T, Difference>>,
) -> Result<T> {
    Ok(compared
        .reduce(std::result::Result::or)
        .ok_or(Error::Impossible)??)
}
