//! Lookups and refusals that many commands share.

use std::sync::Arc;
use std::time::Duration;

use replicator::engine::Snapshot;
use replicator::types::{DiskState, NodeId, ResourceId};
use twinblk_api::{Code, ErrorCause, ErrorReport, PairWork, Unmet};

use super::role::pre_promote::quote_hook;
use crate::commands::local::Local;
use crate::report::current::board_status;
use crate::report::decisions::note_history;
use crate::report::errors;
use crate::report::no_good_copy::steps_without_copy;
use crate::state::board::Presence;
use crate::state::history::History;
use crate::state::settings::Settings;
use twinblk_host::config::ResourceConfig;
use twinblk_net::request::Asker;
use twinblk_policy::preconditions;
use twinblk_quorum::controller::{Done, Order, OrderRefusal};

pub(crate) fn no_such_resource(name: &str) -> ErrorReport {
    let what = format!("there is no resource {name}");
    let next = "if it was added to the files after the daemon started: twinadm adjust";
    ErrorReport::new(Code::NoSuchResource, what, "it is not configured")
        .caused_by(ErrorCause::NotConfigured)
        .next(next)
}

/// Names the user who asks, for people.
pub(crate) fn asker_words(settings: &Settings, asker: Asker) -> String {
    match asker.relayed_by {
        Some(node) => format!("user {} on {}", asker.uid, settings.node_name(node)),
        None => format!("user {}", asker.uid),
    }
}

pub(crate) fn check_known(settings: &Settings, resource: Option<&str>) -> Result<(), ErrorReport> {
    match resource {
        Some(name) if !settings.node().is_data() => {
            let what = format!("{} does not know the state of {name}", settings.name());
            let why = "it is the arbitrator: it votes and holds no data";
            let node = settings.node_name(NodeId::A);
            Err(ErrorReport::new(Code::NoSuchResource, what, why)
                .next(format!("ask a data node: --node {node}")))
        }
        Some(name) if settings.resources().named(name).is_none() => Err(no_such_resource(name)),
        _ => Ok(()),
    }
}

/// Finds a configured resource. Refuses on the arbitrator, which holds no data.
pub(crate) fn find_resource(
    settings: &Settings,
    name: &str,
) -> Result<Arc<ResourceConfig>, ErrorReport> {
    if !settings.node().is_data() {
        return Err(holds_no_data(settings));
    }
    settings
        .resources()
        .named(name)
        .ok_or_else(|| no_such_resource(name))
}

/// An arbitrator's answer to a command for a resource.
pub(crate) fn holds_no_data(settings: &Settings) -> ErrorReport {
    let what = format!("{} accepts no commands for resources", settings.name());
    let why = "it is the arbitrator: it votes and holds no data";
    ErrorReport::new(Code::ArbitratorHoldsNoData, what, why)
}

pub(crate) fn check_peer(settings: &Settings, peer: Option<&str>) -> Result<(), ErrorReport> {
    require(
        settings,
        "",
        preconditions::known_peer(peer, settings.peer_name()),
    )
}

/// Refuses a command for the resource `name` if a precondition is not met.
pub(crate) fn require(
    settings: &Settings,
    name: &str,
    unmet: Option<Unmet<'_>>,
) -> Result<(), ErrorReport> {
    unmet.map_or(Ok(()), |it| {
        Err(it.report(name, settings.name(), settings.peer_name()))
    })
}

/// Refuses unless this node is Primary, and its peer mirrors it.
pub(crate) fn check_mirrored(
    local: Local<'_>,
    engine: &Snapshot,
    work: PairWork,
) -> Result<(), ErrorReport> {
    let disks = [engine.disk, engine.peer_disk];
    let unmet = preconditions::mirrored(
        work,
        engine.role,
        engine.connection,
        engine.replication,
        disks,
    );
    require(local.settings, local.name(), unmet)
}

pub(crate) fn check_volume(
    resource: &ResourceConfig,
    volume: Option<u16>,
) -> Result<(), ErrorReport> {
    let unmet = preconditions::known_volume(volume, resource.volumes.iter().map(|it| it.id.0));
    unmet.map_or(Ok(()), |it| Err(it.report(&resource.name, "", "")))
}

/// Refuses unless the resource runs here.
pub(crate) fn check_running(local: Local<'_>) -> Result<(), ErrorReport> {
    let name = local.name();
    let not_up = || require(local.settings, name, Some(Unmet::NotUp));
    match local.presence() {
        Presence::Running => Ok(()),
        Presence::Away => not_up(),
        Presence::Leaving => not_up().map_err(|report| ErrorReport {
            why: errors::STILL_LEAVING.to_owned(),
            next: vec![format!("fix the disk, then: twinadm up {name}")],
            ..report
        }),
    }
}

/// Turns the controller's answer to an order into what the client sees.
pub(crate) fn order_result(
    local: Local<'_>,
    order: Order,
    timeout: Duration,
    outcome: Option<Result<Done, OrderRefusal>>,
) -> Result<Done, ErrorReport> {
    let without_copy = match (order, &outcome) {
        (Order::Primary, Some(Err(OrderRefusal::Blocked { blockers, .. }))) => {
            steps_without_copy(local.settings, local.board, local.resource, blockers)
        }
        _ => None,
    };
    let names = local.names();
    errors::order_outcome(outcome, order, timeout, names).map_err(|mut report| {
        report.why = quote_hook(local, &report.why);
        if let Some(steps) = without_copy {
            report.next = steps;
        }
        let serves = matches!(order, Order::Primary | Order::ReadmitVoter(_));
        if serves && let Some(steps) = steps_without_vote(local) {
            report.next = steps.to_vec();
        }
        report
    })
}

/// What helps if the node that has all data has no vote. The controller of each node only knows why that node does
/// not serve, and the explanation would refer to the other one.
pub(crate) fn steps_without_vote(local: Local<'_>) -> Option<[String; 2]> {
    let shown = board_status(local.settings, local.board, Some(local.name())).resources;
    shown.first()?.steps_without_vote()
}

pub(crate) fn find_node(settings: &Settings, name: &str) -> Result<NodeId, ErrorReport> {
    let config = settings.config();
    config.node_id(name).ok_or_else(|| {
        let what = format!("there is no node {name}");
        let names = Vec::from_iter(config.nodes.iter().map(|node| node.name.as_str()));
        let why = format!("the nodes are {}", names.join(", "));
        ErrorReport::new(Code::NoSuchNode, what, why).next("name one of them")
    })
}

/// Records in the history of a resource who has given a command.
pub(crate) fn note_command(
    settings: &Settings,
    history: &History,
    resource: ResourceId,
    asker: Asker,
    text: String,
) {
    let by = Some(asker_words(settings, asker));
    note_history(settings, history, resource, "order", None, by, text);
}

/// Whether the engine has a disk that it can use.
pub(crate) fn is_attached(engine: &Snapshot) -> bool {
    use DiskState::{Attaching, Detaching, Diskless, Failed};
    !matches!(engine.disk, Diskless | Attaching | Detaching | Failed)
}
