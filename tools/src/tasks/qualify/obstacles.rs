//! The states of a cluster in which `twinadm qualify` skips a stage: a host is drained, in maintenance or has its
//! automation frozen, or the test load would endanger real guests. No I/O.
//!
//! They are checked when the run is planned, so that it announces no stage that will not run, and again before each
//! stage.

use twinblk_api::{ClusterStatus, Status};

use super::hosts::ClusterUnderTest;
use super::outcome::{Check, StageName};
use super::scratch::NAME;

/// The id of a check that stands for a whole stage.
pub(super) const STAGE: &str = "stage";

/// Returns a skipped check for each obstacle to `stage`, so that one round of advice removes them all. `statuses` has
/// this host's status, and then the peer's. `may_disturb` (`--disturb`) accepts the risk to real guests.
pub(super) fn of(
    stage: StageName,
    hosts: &ClusterUnderTest,
    statuses: &[Status],
    may_disturb: bool,
) -> Vec<Check> {
    let mut found = Vec::new();
    // This stage only runs `twinadm doctor`, which works in any state.
    if stage == StageName::Readiness {
        return found;
    }
    for (node, status) in hosts.both().into_iter().zip(statuses) {
        found.extend(operator_states(
            stage,
            node,
            node == hosts.node,
            &status.cluster,
        ));
    }
    let risk = statuses
        .iter()
        .find_map(|status| risk_of_load(stage, status));
    found.extend(risk.filter(|_| !may_disturb));
    found
}

/// The states that an operator has ordered for `node`, and in which `stage` cannot run.
fn operator_states(
    stage: StageName,
    node: &str,
    is_this_host: bool,
    cluster: &ClusterStatus,
) -> Vec<Check> {
    // These stages move the test guest between the hosts. The others serve the test resource only from this host, so a
    // drained peer (`standby`) does not hinder them.
    let uses_both = matches!(stage, StageName::Guest | StageName::Failures);
    let mut found = Vec::new();
    let mut skip = |state: &str, command: &str| {
        let check = Check::skipped(STAGE, format!("{node} {state}"));
        found.push(check.next(format!("twinadm {command} {node}")));
    };
    if cluster.standby && (uses_both || is_this_host) {
        skip("is drained", "node resume");
    }
    if cluster.maintenance && uses_both {
        skip("is in maintenance", "maintenance off --node");
    }
    if cluster.frozen && stage == StageName::Failures {
        skip("has its automation frozen", "freeze-automation off --node");
    }
    found
}

/// Returns a skipped check if the load of `stage` would endanger a resource other than the test resource [`NAME`]. The
/// load can break the connection between the hosts. If the arbitrator (the third voter) is then unreachable, or has no
/// vote on a resource, neither host has a majority, and that resource's guest would be killed.
fn risk_of_load(stage: StageName, status: &Status) -> Option<Check> {
    let arbitrator = status.cluster.arbitrator.as_ref()?;
    let mut others = status
        .resources
        .iter()
        .filter(|resource| resource.up && resource.name != NAME);
    let at_risk = others
        .find(|resource| !arbitrator.seen || resource.without_vote.contains(&arbitrator.node))?;
    let why = format!(
        "{} does not vote, so {} would stop if the load separated the hosts",
        arbitrator.node, at_risk.name
    );
    let check =
        Check::skipped(STAGE, why).next("bring the arbitrator back, as twinadm status advises");
    matches!(stage, StageName::Speed | StageName::Failures).then_some(check)
}

#[cfg(test)]
mod tests {
    use super::StageName::{Failures, Guest, PowerCut, Speed};
    use super::*;
    use crate::render::samples::healthy;

    #[test]
    fn a_stage_is_skipped_only_if_it_needs_what_an_operator_has_switched_off() {
        let skipped = |is_this_host, change: fn(&mut ClusterStatus)| {
            let mut cluster = healthy().cluster;
            change(&mut cluster);
            let mut all = vec![Speed, Guest, Failures, PowerCut];
            all.retain(|it| !operator_states(*it, "kvm-b", is_this_host, &cluster).is_empty());
            all
        };
        assert!(skipped(true, |_| {}).is_empty());
        assert_eq!(skipped(false, |it| it.standby = true), [Guest, Failures]);
        assert_eq!(skipped(true, |it| it.standby = true).len(), 4);
        assert_eq!(skipped(true, |it| it.maintenance = true), [Guest, Failures]);
        assert_eq!(skipped(false, |it| it.frozen = true), [Failures]);
    }

    #[test]
    fn the_link_is_not_saturated_while_other_resources_lack_the_vote_of_the_arbitrator() {
        let skipped = |status: &Status| {
            let mut all = vec![Speed, Guest, Failures];
            all.retain(|it| risk_of_load(*it, status).is_some());
            all
        };
        let mut status = healthy();
        assert!(skipped(&status).is_empty());
        status.resources[1].without_vote = vec!["arb".to_owned()];
        assert_eq!(skipped(&status), [Speed, Failures]);
        status.resources.truncate(1);
        status.cluster.arbitrator.as_mut().unwrap().seen = false;
        assert_eq!(skipped(&status), [Speed, Failures]);
        NAME.clone_into(&mut status.resources[0].name);
        assert!(skipped(&status).is_empty());
    }
}
