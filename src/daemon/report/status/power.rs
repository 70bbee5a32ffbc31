//! The workloads of both hosts, and the cluster stop, in `status`.

use std::sync::Arc;

use replicator::admin::text::duration;
use replicator::admin::{Code, Problem, ResourceStatus, Status, StopPhase, WorkloadStatus};

use crate::daemon::state::power::PowerBoard;
use twinblk_host::config::{ResourceConfig, Workloads};

pub(crate) fn workloads(power: &PowerBoard, status: &Status) -> Vec<WorkloadStatus> {
    let of = |resource: &ResourceStatus| {
        let guest = resource.guest.as_ref()?;
        let mut workload = WorkloadStatus::default();
        workload.resource.clone_from(&resource.name);
        workload.node = guest.node.clone()?;
        workload.state.clone_from(&guest.state);
        let mut others = status.cluster.other_nodes.iter();
        if workload.node == status.node {
            workload.why.clone_from(&guest.why);
        } else if others.any(|it| it.node == workload.node && it.seen)
            && let Some(theirs) = power
                .peer
                .workloads
                .iter()
                .find(|it| it.resource == resource.name)
        {
            workload.clone_from(theirs);
        }
        workload.stopped = power.stays_off(&resource.name);
        Some(workload)
    };
    status.resources.iter().filter_map(of).collect()
}

pub(crate) fn sort_in_start_order(workloads: &mut [WorkloadStatus], all: &[Arc<ResourceConfig>]) {
    let rules = Workloads::of(all.iter().map(|it| &**it));
    workloads.sort_by_cached_key(|workload| {
        let resource = all.iter().find(|it| it.name == workload.resource)?;
        Some(rules.rank(&resource.guest.as_ref()?.domain))
    });
}

pub(super) fn cluster_stop(power: &PowerBoard) -> Option<Problem> {
    let problem = |what: &str| Problem::new(Code::ClusterStopped, format!("the cluster is {what}"));
    power.is_stopped().then(|| match power.stop.phase() {
        StopPhase::Running => problem("starting again").steps(["none; it continues automatically"]),
        StopPhase::Stopped => problem("stopped").why(format!(
            "it starts again when a host boots, or {} after the stop",
            duration(power.stop.resume_after().as_secs())
        )),
        _ => problem("being stopped").why("guests and services shut down, and nothing fails over"),
    })
}
