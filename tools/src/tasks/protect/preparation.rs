//! Makes sure, before `guest protect` copies anything, that both hosts could run the guest.
//!
//! Each daemon reports obstacles and warnings for its host, and remedies: fixes that it can apply itself, such as
//! copying an image that the peer lacks. The remedies are shown to the operator, and applied only with consent. The
//! command is refused if an obstacle remains on the peer.

use twinblk_api::{Code, ErrorReport, Problem, ReadinessReport};

use crate::tasks::hosts::{Hosts, ask};
use twinblk_host::rpc;

/// The most rounds of remedies that are offered. One remedy can reveal the need for another: a copied image may have a
/// backing file, which the peer lacks too.
const ROUNDS_MAX: usize = 16;

/// The newest reports of both hosts about the guest `domain`.
pub(super) struct Preparation<'a> {
    hosts: &'a Hosts<'a>,
    domain: &'a str,
    here: ReadinessReport,
    peer: ReadinessReport,
}

impl<'a> Preparation<'a> {
    /// Asks both daemons for their reports. Changes nothing.
    pub(super) fn survey(hosts: &'a Hosts<'a>, domain: &'a str) -> Result<Self, ErrorReport> {
        Self::ask_both(hosts, domain, &[])
    }

    /// Has both daemons apply the `agreed` remedies, and report again.
    fn ask_both(
        hosts: &'a Hosts<'a>,
        domain: &'a str,
        agreed: &[String],
    ) -> Result<Self, ErrorReport> {
        let request = || rpc::prepare_host(domain, &hosts.here, agreed.to_vec());
        Ok(Self {
            hosts,
            domain,
            here: ask(hosts.context, &hosts.here, request())?,
            peer: ask(hosts.context, &hosts.peer, request())?,
        })
    }

    /// Why live migration should stay off; `None` if that is unknown.
    pub(super) fn migration_blockers(&self) -> Option<&[Problem]> {
        self.peer.migration_blockers.as_deref()
    }

    /// Drops the warnings about live migration, for a guest that is not going to use it.
    pub(super) fn ignore_migration(&mut self) {
        self.peer
            .warnings
            .retain(|problem| !problem.is(Code::MigrationBlocked));
    }

    /// Whether a move of the running guest would be refused for now, unless it restarts the guest.
    pub(super) fn move_needs_restart(&self) -> bool {
        self.peer
            .warnings
            .iter()
            .any(|problem| problem.is(Code::MigrationBlocked))
    }

    /// The directories and devices that keep the guest on this host, although its disks are replicated.
    pub(super) fn local_storage(&self) -> &[String] {
        &self.here.local_storage
    }

    /// The remedies, as the first steps of the plan.
    ///
    /// # Errors
    /// If the peer could not start the guest even after them.
    pub(super) fn steps(&self) -> Result<Vec<String>, ErrorReport> {
        match self.peer.needs_operator {
            true => Err(self.refusal(None)),
            false => Ok([&self.here.remedies[..], &self.peer.remedies].concat()),
        }
    }

    /// Shows the plan, whose other steps are `rest`, and carries out the remedies if the operator agrees.
    ///
    /// # Errors
    /// If one fails, or if the peer could not start the guest in the end.
    pub(super) fn offer(&mut self, mut rest: &[String]) -> Result<(), ErrorReport> {
        let context = self.hosts.context;
        let (mut offered, mut declined) = (Vec::new(), None);
        for _ in 0..ROUNDS_MAX {
            let steps = self.steps()?;
            // The same list as in the last round means that the remedies have had no effect.
            if steps.is_empty() || steps == offered {
                break;
            }
            let plan = [&steps[..], core::mem::take(&mut rest)].concat();
            context.tell(&format!(
                "{}: the plan:\n  {}",
                self.domain,
                plan.join("\n  ")
            ));
            if !context.agrees(&steps.join(", ")) {
                declined = Some(format!(
                    "to {}: run the same command with --yes",
                    steps.join(", ")
                ));
                break;
            }
            *self = Self::ask_both(self.hosts, self.domain, &steps)?;
            offered = steps;
        }
        match self.peer.obstacles.is_empty() {
            true => Ok(()),
            false => Err(self.refusal(declined)),
        }
    }

    /// Prints the warnings that `status` will show for the guest.
    pub(super) fn tell_problems(&self) {
        let mut told: Vec<&Problem> = Vec::new();
        let reports = [&self.here, &self.peer].into_iter();
        for problem in reports.flat_map(|report| report.obstacles.iter().chain(&report.warnings)) {
            if !told.contains(&problem) {
                let Problem { id, what, next, .. } = problem;
                self.hosts.context.tell_result(&format!(
                    "warning[{id}]: {what}\n  next   {}",
                    next.join("\n         ")
                ));
                told.push(problem);
            }
        }
    }

    /// The refusal for the peer's obstacles. `offer` is the advice to accept the remedies, if they were declined; it
    /// replaces the first step of each obstacle.
    fn refusal(&self, offer: Option<String>) -> ErrorReport {
        let obstacles = &self.peer.obstacles;
        let what = format!("{} could not run {}", self.hosts.peer, self.domain);
        let why = Vec::from_iter(obstacles.iter().map(|obstacle| obstacle.what.as_str()));
        let by_hand = obstacles
            .iter()
            .filter_map(|obstacle| obstacle.next.first());
        let mut steps =
            offer.map_or_else(|| by_hand.map(String::from).collect(), |offer| vec![offer]);
        let last_resort = obstacles.first().and_then(|first| first.next.last());
        steps.extend(last_resort.map(String::from));
        let mut seen = std::collections::BTreeSet::new();
        steps.retain(|step| seen.insert(step.clone()));
        Code::PeerCannotRunGuest
            .error(what, why.join("; "))
            .steps(steps)
    }
}
