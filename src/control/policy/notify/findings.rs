//! Sorts the problems of a status by topic and urgency.

use std::collections::BTreeMap;

use replicator::admin::{
    Code, Operation, OperationKind, Problem, Severity, Status, Topic, Urgency,
};
use replicator::types::NodeId;

/// The most urgent evidence for a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub urgency: Urgency,
    /// `None` if the topic says it all.
    pub(crate) problem: Option<Problem>,
}

pub(crate) type Findings = BTreeMap<Topic, Finding>;

impl From<Urgency> for Finding {
    fn from(urgency: Urgency) -> Self {
        Self {
            urgency,
            problem: None,
        }
    }
}

/// The arbitrator reports only what no host can. `silent` are the nodes that it does not hear.
pub fn of_arbitrator(silent: &[NodeId]) -> Findings {
    let is_alone = [NodeId::A, NodeId::B].iter().all(|it| silent.contains(it));
    Findings::from_iter(is_alone.then(|| (Topic::Hosts, Urgency::Fault.into())))
}

pub fn of_host(
    node: NodeId,
    silent: &[NodeId],
    status: &Status,
    operations: &[Operation],
) -> Findings {
    let mut findings = Findings::new();
    let is_peer_running =
        (status.cluster.arbitrator.iter()).any(|it| it.seen && it.hears_peer == Some(true));
    for other in silent {
        // Both hosts see a cut link, and the first one reports it.
        let urgency = match *other == NodeId::A && is_peer_running {
            true => Urgency::Transient,
            false => Urgency::Fault,
        };
        findings.insert(Topic::Node(*other), urgency.into());
    }
    // A resource shows only its worst problem, which may hide this one.
    for resource in status
        .resources
        .iter()
        .filter(|it| it.up && it.view.is_some() && !it.held)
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
        let changes_it = |it: &Operation| {
            it.is_running()
                && it.kind != OperationKind::Backup
                && problem
                    .resource
                    .as_deref()
                    .is_some_and(|name| it.concerns(name))
        };
        let has_task = !is_alone && operations.iter().any(changes_it);
        let Some(urgency) = urgency_of(&problem, is_alone, has_task) else {
            continue;
        };
        let topic = topic_of(&problem);
        if findings.get(&topic).is_none_or(|it| it.urgency < urgency) {
            findings.insert(
                topic,
                Finding {
                    urgency,
                    problem: Some(problem),
                },
            );
        }
    }
    findings
}

fn topic_of(problem: &Problem) -> Topic {
    let is_of_replica = matches!(
        Code::from_code(&problem.id),
        Some(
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
        )
    );
    match problem.resource.clone() {
        Some(name) if problem.severity == Severity::Critical => Topic::Unavailable(name),
        Some(name) if is_of_replica => Topic::Degraded(name),
        resource => Topic::Problem(problem.id.clone(), resource),
    }
}

fn urgency_of(problem: &Problem, is_alone: bool, has_task: bool) -> Option<Urgency> {
    let Some(code) = Code::from_code(&problem.id) else {
        return Some(Urgency::Fault);
    };
    Some(match code {
        // An operator has chosen these.
        Code::Standby | Code::Maintenance | Code::AutomationFrozen | Code::EqualityAssumed => {
            return None;
        }
        // The first has its own topic, the peer reports the cause of the second, and the third would feed itself.
        Code::ArbitratorLost | Code::NoFailover | Code::NotificationFailed => return None,
        Code::Resyncing | Code::LocalDiskAway | Code::PeerDiskAway if problem.next.is_empty() => {
            Urgency::Transient
        }
        Code::PeerAway | Code::PeerDiskAway if is_alone => Urgency::Transient,
        Code::BeingReplaced | Code::DiskNotReplicated if has_task => Urgency::Transient,
        Code::SyncPaused | Code::WritesSuspended | Code::OldKeysAccepted => Urgency::Planned,
        _ if has_task => Urgency::Planned,
        Code::Flapping | Code::PathAway | Code::LeftBehind | Code::GuestStateStale => {
            Urgency::Symptom
        }
        _ => Urgency::Fault,
    })
}
