//! Turns the facts of a status into findings: the one list behind `status`, metrics, notifications and `doctor`.
//!
//! A failed disk, a silent peer and a guest that does not start may all hold at once. `rules.rs` has the table that
//! finds each, and decides which are mere effects of another. `resource/` and `node/` have the rules themselves.

mod advice;
mod node;
mod resource;
mod rules;

pub(super) use self::advice::Part;
pub use self::advice::{Advice, Place, Step};
pub use self::node::trouble::Trouble;
pub(super) use self::rules::of_node;
use super::catalogue::Code;
use super::problem::{Problem, Severity};
use super::status::{ResourceStatus, Status};
use replicator::types::Role;

/// Something that is wrong. [`Problem`] is its form in messages and in JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The kind of fault.
    pub cause: Cause,
    /// How bad it is.
    pub severity: Severity,
    /// The node that reports it.
    pub node: String,
    /// `None`: it concerns the node, the cluster, or several resources.
    pub resource: Option<String>,
    /// The fault in a sentence, for people only.
    pub what: String,
    /// The consequence, unless `what` says it.
    pub why: Option<String>,
    /// Empty if it ends automatically.
    pub advice: Vec<Advice>,
}

/// The kind of a finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An entry of the catalogue.
    Known(Code),
    /// An id that only a newer daemon knows.
    Newer(String),
}

impl Finding {
    /// A finding with the usual severity and the general advice of its cause.
    fn new(node: &str, cause: impl Into<Code>, what: impl Into<String>) -> Self {
        Self::of_problem(Problem::new(cause, what), node, &[])
    }

    fn why(mut self, why: impl Into<String>) -> Self {
        self.why = Some(why.into());
        self
    }

    fn advise(mut self, advice: impl IntoIterator<Item = Advice>) -> Self {
        self.advice = Vec::from_iter(advice);
        self
    }

    fn about(mut self, resource: &str) -> Self {
        self.resource = Some(resource.to_owned());
        self
    }

    fn with_severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    /// Whether it has this cause.
    #[must_use]
    pub fn is(&self, cause: Code) -> bool {
        self.cause == Cause::Known(cause)
    }

    /// The commands of all its advice.
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.advice.iter().flat_map(Advice::steps)
    }

    /// Makes the advice say where its commands run, for a reader on another node.
    #[must_use]
    pub fn read_elsewhere(mut self) -> Self {
        let place = |advice: Advice| advice.read_elsewhere(&self.node);
        self.advice = self.advice.into_iter().map(place).collect();
        self
    }
}

impl Status {
    /// Fills `status`, `action` and `problem` of each resource with its gravest finding, and lists and counts the
    /// others. The daemon calls it last.
    #[must_use]
    pub fn concluded(mut self) -> Self {
        let is_stopped = self.is_cluster_stopped();
        for resource in &mut self.resources {
            let found = rules::of_resource(&self.node, &self.cluster, resource);
            let gravest = found.first().filter(|_| !is_stopped);
            resource.problem = gravest.and_then(|found| Some(found.cause?.code().to_owned()));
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

    /// The gravest finding of each resource that is listed, then all others.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let gravest = |resource| {
            let sent = Problem::of_resource(resource)?;
            let mut derived = self.findings_of(resource);
            // A daemon of another version may have other rules, and its word counts.
            let same = derived.find(|finding| Problem::from(finding.clone()) == sent);
            same.or_else(|| {
                Some(Finding::of_problem(
                    sent,
                    &self.node,
                    &self.cluster.other_nodes,
                ))
            })
        };
        let gravest = self.resources.iter().filter_map(gravest);
        gravest.chain(self.further_findings()).collect()
    }

    /// The findings that are not the `problem` of a resource.
    pub(super) fn further_findings(&self) -> Vec<Finding> {
        let mut all = of_node(&self.node, &self.cluster);
        if self.is_cluster_stopped() {
            all.retain(|finding| finding.is(Code::ClusterStopped));
            return all;
        }
        let serves = (self.resources.iter()).any(|resource| resource.role == Some(Role::Primary));
        for finding in &mut all {
            // Clients by TCP can still reach their volumes on the other host.
            if finding.is(Code::CertificateExpired) && !serves {
                finding.severity = Severity::Warning;
            }
        }
        all.extend(node::lossy::of(&self.node, &self.resources));
        for resource in &self.resources {
            if let Some(shown) = resource.problem.as_deref().map(Cause::of_id) {
                all.extend(
                    self.findings_of(resource)
                        .filter(|finding| finding.cause != shown),
                );
            }
            all.extend(node::guest_state::of(&self.node, resource));
        }
        for sent in &self.cluster.node_problems {
            if Code::from_code(&sent.id).is_none() && !self.cluster.self_check.contains(sent) {
                all.push(Finding::of_problem(
                    sent.clone(),
                    &self.node,
                    &self.cluster.other_nodes,
                ));
            }
        }
        all
    }

    fn findings_of(&self, resource: &ResourceStatus) -> impl Iterator<Item = Finding> {
        let found = rules::of_resource(&self.node, &self.cluster, resource);
        found.into_iter().filter_map(|found| {
            Some(Finding {
                cause: Cause::Known(found.cause?),
                severity: found.severity(),
                node: self.node.clone(),
                resource: Some(resource.name.clone()),
                what: format!("{}: {}", resource.name, found.text.what),
                why: None,
                advice: Vec::from_iter(found.text.advice),
            })
        })
    }

    /// Whether `cluster stop` is in effect. Its note is then the only problem, since hosts and links are expected to go.
    #[must_use]
    pub fn is_cluster_stopped(&self) -> bool {
        self.cluster.reports(Code::ClusterStopped)
    }
}

#[cfg(test)]
mod tests;
