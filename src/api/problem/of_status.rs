//! Derives the list of problems from a [`Status`], by running the rules for the node and for each resource.
//!
//! A status carries each resource's gravest problem in the fields `problem`, `status` and `action`. All other problems,
//! including further ones of a resource, are *node problems*. The daemon fills these in before it sends a status.
//!
//! Readers such as `twinadm` run the rules again, to recover which parts of the advice are commands and where they run.
//! The daemon may be of another version, so if the results differ, the problem that it has sent counts.
//!
//! A problem is a *note*, a warning or critical, and an *alarm* is any problem above a note. Problems with a common
//! *cause*, such as one lost host, are merged for display. The methods here also count the alarms, and give the
//! severity of the whole status.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::collections::BTreeMap;

use super::{GuestNames, Problem, Severity, by_cause, cause, node, rules};
use crate::{Code, ResourceStatus, Status};

impl Status {
    /// Fills `status`, `action` and `problem` of each resource with its gravest problem, and lists and counts the
    /// others. The daemon calls it last.
    #[must_use]
    pub fn concluded(mut self) -> Self {
        let is_stopped = self.is_cluster_stopped();
        for index in 0..self.resources.len() {
            let found = rules::of_resource(&self, &self.resources[index]);
            let resource = &mut self.resources[index];
            let gravest = found.first().filter(|_| !is_stopped);
            resource.problem = gravest.and_then(|found| found.cause);
            resource.status = gravest.map(|found| found.text.what.clone());
            resource.action =
                gravest.and_then(|found| Some(found.text.advice.as_ref()?.to_string()));
        }
        self.cluster.node_problems = self.node_problems();
        let alarms = self
            .problems()
            .into_iter()
            .filter(Problem::is_alarm)
            .count();
        self.cluster.problems = u32::try_from(alarms).unwrap_or(u32::MAX);
        self
    }

    /// The gravest problem of each resource that is listed, then [`Self::node_problems`].
    pub fn problems(&self) -> Vec<Problem> {
        let gravest = |resource| {
            let sent = sent_problem(resource)?;
            // A daemon of another version may have other rules. The problem that it has sent then counts.
            let derived = self.problems_of(resource).find(|derived| *derived == sent);
            Some(derived.unwrap_or_else(|| sent.with_places(&self.node, &self.cluster.other_nodes)))
        };
        let gravest = self.resources.iter().filter_map(gravest);
        let mut all = Vec::from_iter(gravest.chain(self.node_problems()));
        let by_name = BTreeMap::from_iter(self.resources.iter().map(|one| (&one.name, one)));
        for problem in all.iter_mut().filter(|problem| problem.cause.is_none()) {
            let resource = problem
                .resource
                .as_ref()
                .and_then(|name| by_name.get(name).copied());
            problem.cause = cause::of(self, problem, resource);
        }
        all
    }

    /// [`Self::problems`] for display: the problems that have the same cause are merged into one.
    pub fn problems_by_cause(&self) -> Vec<Problem> {
        by_cause(self.problems(), &self.guest_names())
    }

    /// Maps the name of each resource to the libvirt domain of its guest, if it has one.
    pub fn guest_names(&self) -> GuestNames<'_> {
        let resources = self.resources.iter();
        resources
            .map(|one| (&*one.name, one.guest.as_ref().map(|guest| &*guest.domain)))
            .collect()
    }

    /// The number of alarms in `cluster.problems`, with alarms of the same cause counted once. `causes` is the result
    /// of [`Self::problems_by_cause`].
    pub fn cause_count(&self, causes: &[Problem]) -> usize {
        let alarms = |all: &[Problem]| all.iter().filter(|problem| problem.is_alarm()).count();
        (self.cluster.problems as usize).saturating_sub(alarms(&self.problems()) - alarms(causes))
    }

    /// The problems that are not the `problem` of a resource.
    pub fn node_problems(&self) -> Vec<Problem> {
        let mut all = rules::of_node(&self.node, &self.cluster);
        if self.is_cluster_stopped() {
            all.retain(|problem| problem.is(Code::ClusterStopped));
            return all;
        }
        let serves = (self.resources.iter()).any(|resource| resource.is_primary());
        for problem in &mut all {
            // The expired certificate is that for NBD over TCP. On a node that is Primary of nothing it is only a
            // warning, since clients can still reach their volumes on the other host.
            if problem.is(Code::CertificateExpired) && !serves {
                problem.severity = Severity::Warning;
            }
        }
        // Add the warnings about takeovers that may have lost acknowledged writes.
        all.extend(node::lossy::of(&self.resources));
        for resource in &self.resources {
            // The gravest problem is in the resource's own status, so only its further problems are listed here.
            if let Some(shown) = resource.problem {
                all.extend(
                    self.problems_of(resource)
                        .filter(|problem| !problem.is(shown)),
                );
            }
            all.extend(node::guest_state::of(&self.node, resource));
        }
        // The rules of this version cannot derive a problem whose id only a later daemon knows, so take it as it was
        // sent. The rules have already copied those of `self_check`.
        for sent in &self.cluster.node_problems {
            if matches!(sent.id, Code::Unknown(_)) && !self.cluster.self_check.contains(sent) {
                all.push(
                    sent.clone()
                        .with_places(&self.node, &self.cluster.other_nodes),
                );
            }
        }
        all
    }

    /// The problems that the rules find for `resource`, the gravest first. Remarks, which have no error id, are left
    /// out.
    fn problems_of(&self, resource: &ResourceStatus) -> impl Iterator<Item = Problem> {
        let found = rules::of_resource(self, resource);
        found.into_iter().filter_map(|found| {
            let what = format!("{}: {}", resource.name, found.text.what);
            let problem = Problem::new(found.cause?, what).with_severity(found.severity());
            Some(problem.about(&resource.name).steps(found.text.advice))
        })
    }

    /// Severity of the worst problem; [`Severity::Note`] if there is none.
    pub fn severity(&self) -> Severity {
        let all = self.problems().into_iter();
        all.map(|problem| problem.severity)
            .fold(Severity::Note, Ord::max)
    }

    /// Whether `twinadm cluster stop` is in effect. The note about it is then the only problem, since hosts and links
    /// are expected to go down.
    pub fn is_cluster_stopped(&self) -> bool {
        self.cluster.reports(Code::ClusterStopped)
    }
}

/// The gravest problem of `resource`, as its daemon has reported it.
fn sent_problem(resource: &ResourceStatus) -> Option<Problem> {
    let id = resource.problem?;
    // The status does not carry the severity. Suspended I/O is always critical, and any other problem of a resource is
    // at least a warning.
    let severity = match resource.suspended {
        Some(_) => Severity::Critical,
        None => Severity::of(id).max(Severity::Warning),
    };
    let status = resource.status.as_deref().unwrap_or(id.code());
    let problem = Problem::new(id, format!("{}: {status}", resource.name)).with_severity(severity);
    Some(
        problem
            .about(&resource.name)
            .steps(resource.action.as_deref()),
    )
}
