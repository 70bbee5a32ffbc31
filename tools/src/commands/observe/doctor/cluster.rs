//! Checks of `twinadm doctor` that repeat the problems which the daemons themselves list in their status. [`Facts`] has
//! the status of each data node that answers. Each problem becomes a *finding*, an error report with advice, and one
//! cause is listed once, however many nodes and resources report it.

use twinblk_api::{Cause, Code, ErrorReport, Problem, Status, by_cause};

use super::judge::{Check, Facts};

/// The problems of resources, on all data nodes that answer.
pub(super) fn resources(facts: &Facts) -> Check {
    let count = facts.statuses().map(|status| status.resources.len()).max();
    let summary = format!("{} without a problem", count.unwrap_or(0));
    let found = findings(facts, |problem| !problem.resources.is_empty());
    Check::new("resources", summary, found)
}

/// The problems that concern no resource, except those that have a check of their own.
pub(super) fn cluster(facts: &Facts) -> Check {
    let checked = [Code::CacheNotFlushed, Code::ConfigDrift, Code::NoWatchdog];
    let has_check = |problem: &Problem| checked.iter().any(|id| problem.is(*id));
    let found = findings(facts, |problem| {
        problem.resources.is_empty() && !has_check(problem)
    });
    Check::new("cluster", "works automatically", found)
}

/// Whether the status already lists, as a silent node, every node that has not answered `doctor`'s request for a host
/// report.
pub(super) fn explains_missing_reports(facts: &Facts) -> bool {
    let problems = facts.status.problems();
    let mut missing = facts.nodes.iter().filter(|node| node.host_answer.is_err());
    missing.all(|node| {
        let silent = Some(Cause::SilentNode {
            node: node.name.clone(),
        });
        problems.iter().any(|problem| problem.cause == silent)
    })
}

/// The problems that are `wanted`, one for each cause.
pub(super) fn findings(facts: &Facts, wanted: impl Fn(&Problem) -> bool) -> Vec<ErrorReport> {
    let is_host = |status: &&Status| !status.cluster.is_arbitrator(&status.node);
    let has_both_hosts = facts.statuses().filter(is_host).count() > 1;
    let mut all = Vec::new();
    for status in facts.statuses() {
        let node = &status.node;
        for mut problem in status.problems() {
            problem
                .why
                .get_or_insert_with(|| format!("{node} reports it"));
            all.push(match *node == facts.status.node {
                true => problem,
                false => problem.read_elsewhere(node),
            });
        }
    }
    // A `PeerProblem` relays a problem of the other host, whose own status is here, too.
    all.retain(|problem| !(has_both_hosts && problem.is(Code::PeerProblem)));
    let causes = by_cause(all, &facts.status.guest_names()).into_iter();
    causes.filter(wanted).map(report).collect()
}

fn report(problem: Problem) -> ErrorReport {
    let mut next = Vec::from_iter(problem.next.into_iter().map(String::from));
    if next.is_empty() {
        next.push("none; it continues automatically".to_owned());
    }
    ErrorReport {
        id: problem.id,
        what: problem.what,
        why: problem.why.unwrap_or_default(),
        next,
        exit: problem.severity.exit(),
        cause: None,
    }
}
