//! The first stage of notifications: groups the problems in a node's status by [`Topic`], and gives each topic an
//! [`Urgency`].
//!
//! Many problems share a cause, or need no operator. For example, "peer disconnected" and "resyncing" both belong to
//! the topic that the resource is degraded. A resync that proceeds by itself is `Transient`, and never reported. A
//! warning during an operator's task is `Planned`, and reported only after the allowed downtime. A `Symptom` is
//! reported unless the outage of a host explains it, and a `Fault` always. `incidents` decides when a message is sent.
//!
//! The cluster has two hosts, A and B, and an arbitrator that only votes. A node is *silent* if this node does not hear
//! it.
//!
//! The *allowed downtime* is the setting `[notify] downtime`, 15 minutes by default. The hosts exchange their findings,
//! and only one of them reports a topic that both have found.
//!
//! The less obvious problem codes mean:
//!
//! - `PeerAway`: the peer is not connected. `LocalDiskAway`, `PeerDiskAway`: that replica is not up to date.
//! - `Flapping`: the connection breaks repeatedly. `LinkStalled`: it connects, but data do not get through.
//! - `PathAway`: one of several network paths to the peer is down.
//! - `LeftBehind`: the peer could not keep up with the writes. `StandsStill`: a resync makes no progress.
//! - `FileMissing`: no configuration file defines a resource that was up.
//! - `EqualityAssumed`: the replicas were declared equal by `--assume-clean`, and have not been compared yet.
//! - `BeingReplaced`: a rollback or restore has not ended.
//! - `OldKeysAccepted`: a rotation of the cluster's keys has not ended.
//! - `GuestStateStale`: the Secondary lacks a guest's present definition, UEFI variables or TPM state.

use std::collections::BTreeMap;

use replicator::types::NodeId;
use twinblk_api::{Code, Problem, Severity, Status, TaskKind, TaskRecord, Topic, Urgency};

/// The most urgent evidence for a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicEvidence {
    /// Whether and how soon it is reported.
    pub urgency: Urgency,
    /// The problem behind it; `None` if the topic needs no details.
    pub(crate) problem: Option<Problem>,
}

/// A node's current findings, one for each topic.
pub(crate) type Findings = BTreeMap<Topic, TopicEvidence>;

impl From<Urgency> for TopicEvidence {
    fn from(urgency: Urgency) -> Self {
        Self {
            urgency,
            problem: None,
        }
    }
}

/// The arbitrator's findings. It reports only what no host can: that both hosts are `silent`.
pub fn of_arbitrator(silent: &[NodeId]) -> Findings {
    let is_alone = [NodeId::A, NodeId::B]
        .iter()
        .all(|host| silent.contains(host));
    Findings::from_iter(is_alone.then(|| (Topic::Hosts, Urgency::Fault.into())))
}

/// The findings of the host `node`, from its `status`, the `silent` nodes and the administrative `operations`.
pub fn of_host(
    node: NodeId,
    silent: &[NodeId],
    status: &Status,
    operations: &[TaskRecord],
) -> Findings {
    let mut findings = Findings::new();
    let is_peer_running = (status.cluster.arbitrator.iter())
        .any(|arbitrator| arbitrator.seen && arbitrator.hears_peer == Some(true));
    for other in silent {
        // If only the link between the hosts is broken, both notice. Only A reports it.
        let urgency = match *other == NodeId::A && is_peer_running {
            true => Urgency::Transient,
            false => Urgency::Fault,
        };
        findings.insert(Topic::Node(*other), urgency.into());
    }
    // A resource shows only its worst problem, which may hide that it is degraded. So check the in-sync replicas of
    // each resource that is up, has had a Primary (`view`), and was not stopped by an operator (`held`).
    for resource in status
        .resources
        .iter()
        .filter(|resource| resource.up && resource.view.is_some() && !resource.held)
    {
        if resource.problem.is_some() && resource.in_sync.len() < 2 {
            findings.insert(
                Topic::Degraded(resource.name.clone()),
                Urgency::Transient.into(),
            );
        }
    }
    let is_alone = silent.contains(&node.peer());
    for problem in status.problems().into_iter().filter(Problem::is_alarm) {
        let modifies_resource = |operation: &&TaskRecord| {
            operation.is_running()
                && !operation.is_stalled()
                && !matches!(operation.kind, TaskKind::Backup | TaskKind::Clone)
                && problem
                    .resource
                    .as_deref()
                    .is_some_and(|name| operation.concerns(name))
        };
        let task = operations.iter().find(modifies_resource);
        let task = task.filter(|_| !is_alone).map(|task| &task.kind);
        let Some(urgency) = urgency_of(&problem, is_alone, task) else {
            continue;
        };
        // Each pool has a topic of its own, so that one that is nearly full for weeks hides no other.
        let pool = (status.pools.iter()).find(|pool| pool.warning().as_ref() == Some(&problem));
        let topic = match pool {
            Some(pool) => Topic::Problem(
                problem.id.into(),
                Some(format!("{}:{}", pool.node, pool.name)),
            ),
            None => topic_of(&problem),
        };
        if findings
            .get(&topic)
            .is_none_or(|finding| finding.urgency < urgency)
        {
            findings.insert(
                topic,
                TopicEvidence {
                    urgency,
                    problem: Some(problem),
                },
            );
        }
    }
    findings
}

/// The topic under which `problem` is reported. All problems of a resource's replication share one.
fn topic_of(problem: &Problem) -> Topic {
    let is_of_replica = matches!(
        problem.id,
        Code::Resyncing
            | Code::PeerAway
            | Code::LocalDiskAway
            | Code::PeerDiskAway
            | Code::Flapping
            | Code::LeftBehind
            | Code::LinkStalled
            | Code::StandsStill
            | Code::SyncPaused
            | Code::FileMissing
    );
    // The first matching arm wins: a critical problem of replication makes the resource unavailable, not degraded.
    match problem.resource.clone() {
        // The volume may be available again, while its clients still need a repair.
        name if problem.is(Code::ClientErrors) => Topic::Problem(problem.id.into(), name),
        Some(name) if problem.severity == Severity::Critical => Topic::Unavailable(name),
        Some(name) if is_of_replica => Topic::Degraded(name),
        // The node that cannot notify finds `NotificationFailed` itself. The same topic is used here, so that the hosts
        // recognise it as one incident, and only one of them reports it.
        _ if problem.is(Code::OtherNodeCannotNotify) => {
            Topic::Problem(Code::NotificationFailed.code().to_owned(), None)
        }
        resource => Topic::Problem(problem.id.into(), resource),
    }
}

/// How soon `problem` is reported; `None` for never. `is_alone` says that the peer is silent, and `task` is a running
/// administrative command that modifies the problem's resource.
fn urgency_of(problem: &Problem, is_alone: bool, task: Option<&TaskKind>) -> Option<Urgency> {
    let has_task = task.is_some();
    let has_clients = !matches!(task, Some(TaskKind::Create | TaskKind::Remove));
    let code = problem.id;
    if matches!(code, Code::Unknown(_)) {
        return Some(Urgency::Fault);
    }
    // The order of the arms matters. Those above the test for `Critical` apply whatever the severity. Below it, a
    // running task makes every remaining problem `Planned`, even one that would otherwise be a symptom or a fault.
    Some(match code {
        // An operator has chosen these.
        Code::Standby | Code::Maintenance | Code::AutomationFrozen | Code::EqualityAssumed => {
            return None;
        }
        // A lost arbitrator is reported as `Topic::Node`. The other two codes repeat a fault of the peer, which reports
        // that itself.
        Code::ArbitratorLost | Code::NoFailover | Code::PeerProblem => return None,
        // These are reported only after the allowed downtime, so that a short outage of a mail server or webhook causes
        // no message, nor does setting one up on one node after the other.
        Code::NotificationFailed | Code::OtherNodeCannotNotify => Urgency::Planned,
        // `next` lists the steps for an operator. Without any, the problem heals by itself.
        Code::Resyncing | Code::LocalDiskAway | Code::PeerDiskAway if problem.next.is_empty() => {
            Urgency::Transient
        }
        Code::PeerAway | Code::PeerDiskAway if is_alone => Urgency::Transient,
        Code::BeingReplaced | Code::DiskNotReplicated if has_task => Urgency::Transient,
        Code::WritesSuspended => Urgency::Planned,
        Code::TaskStalled => Urgency::Fault,
        // A critical problem stalls clients. No task excuses that, unless it creates or removes the resource.
        _ if problem.severity == Severity::Critical && has_clients => Urgency::Fault,
        Code::SyncPaused | Code::OldKeysAccepted => Urgency::Planned,
        _ if has_task => Urgency::Planned,
        Code::Flapping | Code::PathAway | Code::LeftBehind | Code::GuestStateStale => {
            Urgency::Symptom
        }
        _ => Urgency::Fault,
    })
}
