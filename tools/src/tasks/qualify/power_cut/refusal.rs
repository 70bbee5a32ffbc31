//! The preconditions of `twinadm qualify --power-cut`. It refuses a power cut that would stop a guest, or put the only
//! good copy of a resource at risk.
//!
//! The host must be drained (it serves nothing), and the remaining host and the arbitrator must form a majority of the
//! voters.

use replicator::types::DiskState;
use twinblk_api::{Code, ErrorReport, ResourceStatus, Status};

use super::super::hosts::ClusterUnderTest;
use crate::context::Failure;

#[derive(Debug, PartialEq, Eq)]
enum PowerCutBlocker {
    /// The named host runs this command, and so must survive to remember which writes were confirmed.
    ThisHost,
    Arbitrator,
    NotDrained,
    /// The arbitrator is missing or has no vote, so this host could not continue alone.
    NoArbitrator,
    /// This resource has its current data only on the host.
    OnlyCopy(String),
}

/// Refuses unless the power of `host` can be cut without harm to any guest. It only reads the status of both hosts.
pub(in super::super) fn check(hosts: &ClusterUnderTest, host: &str) -> Result<(), Failure> {
    let here = hosts.status(&hosts.node)?;
    let there = hosts.status(host)?;
    match obstacle(&here, &there) {
        Some(obstacle) => Err(report(&obstacle, &here.node, host).into()),
        None => Ok(()),
    }
}

/// The first reason against the power cut. `here` is this host's status, and `there` that of the node to lose power.
fn obstacle(here: &Status, there: &Status) -> Option<PowerCutBlocker> {
    if here.node == there.node {
        return Some(PowerCutBlocker::ThisHost);
    }
    let Some(arbitrator) = &here.cluster.arbitrator else {
        return Some(PowerCutBlocker::NoArbitrator);
    };
    if arbitrator.node == there.node {
        return Some(PowerCutBlocker::Arbitrator);
    }
    let serves = |resource: &ResourceStatus| resource.is_primary();
    if !there.cluster.standby || there.resources.iter().any(serves) {
        return Some(PowerCutBlocker::NotDrained);
    }
    // `without_vote` lists the nodes that have lost their stored votes. Only the node to lose power may be among them.
    let lacks_vote = |it: &ResourceStatus| it.without_vote.iter().any(|node| *node != there.node);
    if !arbitrator.seen || here.resources.iter().any(lacks_vote) {
        return Some(PowerCutBlocker::NoArbitrator);
    }
    // A resource depends on that node if its replica there is in sync, while this host's is not, or while the Primary
    // serves it without an up-to-date disk of its own.
    let needs_host = |resource: &&ResourceStatus| {
        let mut disks = resource.volumes.iter().map(|volume| volume.disk);
        let lacks_disk = serves(resource) && disks.any(|disk| disk != Some(DiskState::UpToDate));
        resource.in_sync.contains(&there.node)
            && (lacks_disk || !resource.in_sync.contains(&here.node))
    };
    let mut resources = here.resources.iter().chain(&there.resources);
    resources
        .find(needs_host)
        .map(|resource| PowerCutBlocker::OnlyCopy(resource.name.clone()))
}

fn report(obstacle: &PowerCutBlocker, node: &str, host: &str) -> ErrorReport {
    let (why, next) = match obstacle {
        PowerCutBlocker::ThisHost => (
            "the command would go down with it".to_owned(),
            format!("on the other host: twinadm qualify --power-cut {host}"),
        ),
        PowerCutBlocker::Arbitrator => (
            "it is the arbitrator, and only a host can be tested".to_owned(),
            "name the other host".to_owned(),
        ),
        PowerCutBlocker::NotDrained => (
            "it is not drained".to_owned(),
            format!("twinadm node drain {host}"),
        ),
        PowerCutBlocker::NoArbitrator => (
            format!("{node} and the arbitrator are no majority now, so guests would stop"),
            "twinadm status shows which voter is missing; a cluster needs an arbitrator for this test"
                .to_owned(),
        ),
        PowerCutBlocker::OnlyCopy(resource) => (
            format!("it has the only up-to-date replica of {resource}"),
            format!("twinadm status {resource} shows how {node} gets one"),
        ),
    };
    let what = format!("a power cut of {host} is not tested");
    Code::PowerCutRefused.error(what, why).next(next)
}

#[cfg(test)]
mod tests {
    use replicator::types::Role;
    use twinblk_api::{ArbitratorStatus, ClusterStatus, VolumeStatus};

    use super::*;

    fn status(node: &str, role: Role) -> Status {
        Status {
            schema: String::new(),
            generated: String::new(),
            node: node.to_owned(),
            cluster: ClusterStatus {
                standby: role == Role::Secondary,
                arbitrator: Some(ArbitratorStatus {
                    node: "arb".to_owned(),
                    seen: true,
                    hears_peer: None,
                    from_copy: false,
                    two_run: false,
                }),
                ..ClusterStatus::default()
            },
            resources: vec![ResourceStatus {
                name: "vm-web".to_owned(),
                role: Some(role),
                in_sync: vec!["kvm-a".to_owned(), "kvm-b".to_owned()],
                volumes: vec![VolumeStatus {
                    disk: Some(DiskState::UpToDate),
                    ..VolumeStatus::default()
                }],
                ..ResourceStatus::default()
            }],
            ..Status::default()
        }
    }

    fn after(change: impl FnOnce(&mut Status, &mut Status)) -> Option<PowerCutBlocker> {
        let mut here = status("kvm-a", Role::Primary);
        let mut there = status("kvm-b", Role::Secondary);
        change(&mut here, &mut there);
        obstacle(&here, &there)
    }

    #[test]
    fn only_the_other_host_is_tested_and_only_if_it_is_drained() {
        assert_eq!(after(|_, _| {}), None);
        for (name, expected) in [
            ("kvm-a", PowerCutBlocker::ThisHost),
            ("arb", PowerCutBlocker::Arbitrator),
        ] {
            assert_eq!(after(|_, it| it.node = name.to_owned()), Some(expected));
        }
        let not_drained = Some(PowerCutBlocker::NotDrained);
        assert_eq!(after(|_, it| it.cluster.standby = false), not_drained);
        let guest_stayed = after(|_, it| it.resources[0].role = Some(Role::Primary));
        assert_eq!(guest_stayed, not_drained);
    }

    #[test]
    fn a_cut_that_would_stop_a_guest_is_refused() {
        let no_majority = Some(PowerCutBlocker::NoArbitrator);
        assert_eq!(after(|it, _| it.cluster.arbitrator = None), no_majority);
        let away = after(|it, _| it.cluster.arbitrator.as_mut().unwrap().seen = false);
        assert_eq!(away, no_majority);
        let replaced = after(|it, _| it.resources[0].without_vote = vec!["arb".to_owned()]);
        assert_eq!(replaced, no_majority);
        let only_copy = Some(PowerCutBlocker::OnlyCopy("vm-web".to_owned()));
        let failed = after(|it, _| it.resources[0].volumes[0].disk = Some(DiskState::Failed));
        assert_eq!(failed, only_copy);
        let outdated = after(|_, it| it.resources[0].in_sync = vec!["kvm-b".to_owned()]);
        assert_eq!(outdated, only_copy);
    }
}
