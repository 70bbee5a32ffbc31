//! Converts between a [`Finding`] and its released form.

use crate::finding::of_node;
use crate::{
    Advice, Cause, ClusterStatus, Code, ErrorId, Finding, NodeStatus, Problem, ResourceStatus,
    Severity, Status,
};

impl Cause {
    pub(crate) fn of_id(id: &str) -> Self {
        Code::from_code(id).map_or_else(|| Self::Newer(id.to_owned()), Self::Known)
    }

    /// The stable id, such as `W0108`.
    #[must_use]
    pub fn id(&self) -> &str {
        match self {
            Self::Known(code) => code.code(),
            Self::Newer(id) => id,
        }
    }
}

impl From<Finding> for Problem {
    fn from(finding: Finding) -> Self {
        Self {
            id: finding.cause.id().to_owned(),
            severity: finding.severity,
            resource: finding.resource,
            what: finding.what,
            why: finding.why,
            next: finding.advice.iter().map(Advice::to_string).collect(),
        }
    }
}

impl Finding {
    pub(crate) fn of_problem(problem: Problem, node: &str, others: &[NodeStatus]) -> Self {
        let nodes = Vec::from_iter(others.iter().map(|other| &*other.node).chain([node]));
        Self {
            cause: Cause::of_id(&problem.id),
            severity: problem.severity,
            node: node.to_owned(),
            resource: problem.resource,
            what: problem.what,
            why: problem.why,
            advice: Vec::from_iter(problem.next.iter().map(|text| Advice::parse(text, &nodes))),
        }
    }
}

impl Status {
    /// All problems: those of the resources that are listed, then [`Self::node_problems`].
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let of_resources = self.resources.iter().filter_map(Problem::of_resource);
        of_resources.chain(self.node_problems()).collect()
    }

    /// The problems that are not the `problem` of a resource.
    #[must_use]
    pub fn node_problems(&self) -> Vec<Problem> {
        Vec::from_iter(self.further_findings().into_iter().map(Problem::from))
    }
}

impl ClusterStatus {
    /// The ids of the problems of this node or of the cluster. [`Status::problems`] describes them.
    #[must_use]
    pub fn troubles(&self) -> Vec<ErrorId> {
        // The name only matters in the sentences, which are not used here.
        let all = of_node("", self).into_iter();
        Vec::from_iter(all.filter_map(|finding| ErrorId::from_code(finding.cause.id())))
    }
}

impl Problem {
    pub(crate) fn of_resource(resource: &ResourceStatus) -> Option<Self> {
        let id = resource.problem.as_deref()?;
        let severity = match Code::from_code(id) {
            _ if resource.suspended.is_some() => Severity::Critical,
            Some(id) => Severity::of(id).max(Severity::Warning),
            // The id comes from a newer daemon.
            None if id.starts_with('E') => Severity::Critical,
            None => Severity::Warning,
        };
        let status = resource.status.as_deref().unwrap_or(id);
        Some(Self {
            id: id.to_owned(),
            severity,
            resource: Some(resource.name.clone()),
            what: format!("{}: {status}", resource.name),
            why: None,
            next: resource.action.iter().cloned().collect(),
        })
    }
}
