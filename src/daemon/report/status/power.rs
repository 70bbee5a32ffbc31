//! The parts of `status` about starting and stopping: the state of each workload, a *cluster stop* (the orderly
//! shutdown of both hosts), and the starts and stops that a host could not store or has not confirmed.
//!
//! A workload is a guest or a service. The hosts exchange reports with the states of their workloads, and with the
//! *intents*: each operator's `start` or `stop`, which a failover has to respect. `board.power` has this host's side
//! and the peer's last report.

use std::collections::BTreeMap;
use std::sync::Arc;

use replicator::types::ResourceId;
use twinblk_api::text::duration;
use twinblk_api::{Code, Problem, ResourceStatus, Status, StopPhase, WorkloadStatus};

use super::StatusContext;
use crate::report::freezes;
use crate::report::state_files::needs_intent;
use crate::state::board::BoardState;
use crate::state::guest_state::is_heard;
use crate::state::power::PowerBoard;
use twinblk_host::config::{ResourceConfig, Workloads};

/// The state of each workload. For one on the peer it comes from the peer's last report, as long as the peer is heard.
pub(crate) fn workloads(board: &BoardState, status: &Status) -> Vec<WorkloadStatus> {
    let power = &board.power;
    let of = |resource: &ResourceStatus| {
        let guest = resource.guest.as_ref()?;
        let mut workload = WorkloadStatus::default();
        workload.resource.clone_from(&resource.name);
        workload.node = guest.node.clone()?;
        workload.state.clone_from(&guest.state);
        let host = status.cluster.other_node(&workload.node);
        let mut reported = power.peer.workloads.iter();
        if workload.node == status.node {
            workload.why.clone_from(&guest.why);
            let exits = &board.known(ResourceId::of_name(&resource.name)).guest.exits;
            workload.freeze_limit_seconds = exits.freeze_limit.map(|limit| limit.as_secs());
            workload.freeze_obstacle = exits.freeze_obstacle.as_ref().map(freezes::obstacle);
        } else if host.is_some_and(|host| host.seen)
            && let Some(theirs) = reported.find(|theirs| theirs.resource == resource.name)
        {
            workload.clone_from(theirs);
        }
        workload.stopped = power.stays_off(&resource.name);
        Some(workload)
    };
    status.resources.iter().filter_map(of).collect()
}

pub(crate) fn sort_in_start_order(workloads: &mut [WorkloadStatus], all: &[Arc<ResourceConfig>]) {
    let rules = Workloads::of(all.iter().map(Arc::as_ref));
    workloads.sort_by_cached_key(|workload| {
        let resource = all
            .iter()
            .find(|resource| resource.name == workload.resource)?;
        Some(rules.rank(&resource.guest.as_ref()?.domain))
    });
}

/// The problem that shows a cluster stop, from its beginning until the cluster runs again.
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

/// What either host could not store or read, and the starts and stops that the peer has not confirmed.
pub(super) fn unagreed(context: StatusContext<'_>, board: &BoardState) -> Vec<Problem> {
    let (power, node) = (&board.power, context.node);
    let here = context.config.node_name(node);
    let mut all = Vec::from_iter(unsaved(here, &power.unsaved));
    for resource in context.resources {
        if resource.guest.is_some() && power.intents.is_unknown(&resource.name) {
            all.push(needs_intent(here, &resource.name));
        }
    }
    // The peer's absence is a problem of its own.
    if !node.is_data() || !is_heard(board, node.peer()) {
        return all;
    }
    let peer = context.config.node_name(node.peer());
    all.extend(unsaved(peer, &power.peer.unsaved_files));
    all.extend(context.resources.iter().filter_map(|resource| {
        let (name, domain) = (&resource.name, &resource.guest.as_ref()?.domain);
        let (done, outcome) = match power.stays_off(name) {
            true => ("stopped", "start it"),
            false => ("started", "leave it off"),
        };
        power.is_unconfirmed(name).then(|| {
            let what = format!("{peer} has not confirmed that {domain} was {done}");
            Problem::new(Code::IntentUnconfirmed, what)
                .why(format!("a failover would {outcome}"))
                .about(name)
        })
    }));
    all
}

fn unsaved(host: &str, files: &BTreeMap<String, String>) -> Option<Problem> {
    let error = files.values().next()?;
    let names = Vec::from_iter(files.keys().map(String::as_str)).join(", ");
    let what = format!("{host} cannot write {names} in its state directory: {error}");
    let why = "if its daemon restarts, it forgets recent commands and tasks, such as the start of a guest";
    Some(Problem::new(Code::StateUnsaved, what).why(why))
}
