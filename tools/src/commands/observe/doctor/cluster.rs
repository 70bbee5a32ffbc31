//! Checks of `twinadm doctor` that repeat the problems which the daemons themselves list in their status. [`Facts`] has
//! the status of each data node that answers. Each problem becomes a *finding*, an error report with advice, and one
//! that several nodes report is listed once.

use twinblk_api::{Code, ErrorReport, Problem, Status};

use super::judge::{Check, Facts};

/// The problems of resources, on all data nodes that answer.
pub(super) fn resources(facts: &Facts) -> Check {
    let count = facts.statuses().map(|it| it.resources.len()).max();
    let summary = format!("{} without a problem", count.unwrap_or(0));
    let found = findings(facts, |it| it.resource.is_some());
    Check::new("resources", summary, found)
}

/// The other problems, except those that have a check of their own.
pub(super) fn cluster(facts: &Facts) -> Check {
    let checked = [Code::CacheNotFlushed, Code::ConfigDrift, Code::NoWatchdog];
    let has_check = |problem: &Problem| checked.iter().any(|id| problem.is(*id));
    let found = findings(facts, |it| it.resource.is_none() && !has_check(it));
    Check::new("cluster", "works automatically", found)
}

/// The problems that are `wanted`. One that several nodes report in the same words is listed once.
pub(super) fn findings(facts: &Facts, wanted: impl Fn(&Problem) -> bool) -> Vec<ErrorReport> {
    let is_host = |status: &&Status| {
        (status.cluster.arbitrator.iter()).all(|voter| voter.node != status.node)
    };
    let has_both_hosts = facts.statuses().filter(is_host).count() > 1;
    let mut found: Vec<ErrorReport> = Vec::new();
    let all = facts.statuses().flat_map(|status| {
        let problems = status.problems().into_iter();
        problems.map(move |problem| (&status.node, problem))
    });
    for (node, problem) in all {
        let problem = match *node == facts.status.node {
            true => problem,
            false => problem.read_elsewhere(node),
        };
        let is_same = |known: &ErrorReport| known.id == problem.id && known.what == problem.what;
        // A `PeerProblem` relays a problem of the other host, whose own status is here, too.
        let is_repeated = has_both_hosts && problem.is(Code::PeerProblem);
        if wanted(&problem) && !is_repeated && !found.iter().any(is_same) {
            found.push(report(node, problem));
        }
    }
    found
}

fn report(node: &str, problem: Problem) -> ErrorReport {
    let mut next = Vec::from_iter(problem.next.into_iter().map(String::from));
    if next.is_empty() {
        next.push("none; it continues automatically".to_owned());
    }
    ErrorReport {
        id: problem.id,
        what: problem.what,
        why: problem.why.unwrap_or_else(|| format!("{node} reports it")),
        next,
        exit: problem.severity.exit(),
        cause: None,
    }
}
