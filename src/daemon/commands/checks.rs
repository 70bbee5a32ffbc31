//! Lookups and refusals that many of the daemon's command handlers share: find a resource, volume or node by name,
//! check that a resource is up or mirrored, and word the refusal if not. The file also asks the controller about a
//! resource, turns its answers into errors for the client, and records commands in a resource's history.
//!
//! [`Local`] is one resource on this node. A [`Snapshot`] is the latest published state of its replication engine, not
//! a disk snapshot. The *controller* is the quorum state machine that decides promotions, and an *order* is a command
//! to it.

use std::sync::Arc;
use std::time::Duration;

use replicator::engine::Snapshot;
use replicator::types::{ConnectionState, DiskState, NodeId, ReplicationState, ResourceId, Role};
use twinblk_api::{Code, ErrorCause, ErrorReport};

use crate::commands::local::Local;
use crate::commands::query::why::controller_silent;
use crate::commands::resync::verify::with_steps_to_sync;
use crate::quorum::handle::{Answer, Question, QuorumHandle};
use crate::report::current::brief_status;
use crate::report::decisions::note_history;
use crate::report::errors;
use crate::report::no_good_copy::steps_without_copy;
use crate::state::board::Presence;
use crate::state::daemon::Daemon;
use crate::state::history::History;
use twinblk_host::config::{ResourceConfig, VolumeConfig};
use twinblk_net::request::Asker;
use twinblk_quorum::controller::{Command, Done, OrderRefusal, Why};

pub(crate) fn no_such_resource(name: &str) -> ErrorReport {
    let what = format!("there is no resource {name}");
    let next = "if it was added to the files after the daemon started: twinadm adjust";
    Code::NoSuchResource
        .error(what, "it is not configured")
        .caused_by(ErrorCause::NotConfigured)
        .next(next)
}

/// Names the user who has given a command, for the log and the history.
pub(crate) fn describe_asker(daemon: &Daemon, asker: Asker) -> String {
    match asker.relayed_by {
        Some(node) => format!("user {} on {}", asker.uid, daemon.node_name(node)),
        None => format!("user {}", asker.uid),
    }
}

/// Refuses a query about a named resource that is not configured here, or that is sent to the arbitrator.
pub(crate) fn check_known(daemon: &Daemon, resource: Option<&str>) -> Result<(), ErrorReport> {
    match resource {
        Some(name) if !daemon.node().is_data() => {
            let what = format!("{} does not know the state of {name}", daemon.name());
            let why = "it is the arbitrator: it votes and holds no data";
            let node = daemon.node_name(NodeId::A);
            Err(Code::NoSuchResource
                .error(what, why)
                .next(format!("ask a data node: --node {node}")))
        }
        Some(name) if daemon.resources().named(name).is_none() => Err(no_such_resource(name)),
        _ => Ok(()),
    }
}

/// Finds a configured resource. Refuses on the arbitrator, which holds no data.
pub(crate) fn find_resource(
    daemon: &Daemon,
    name: &str,
) -> Result<Arc<ResourceConfig>, ErrorReport> {
    if !daemon.node().is_data() {
        return Err(arbitrator_refusal(daemon));
    }
    daemon
        .resources()
        .named(name)
        .ok_or_else(|| no_such_resource(name))
}

/// An arbitrator's answer to a command for a resource.
pub(crate) fn arbitrator_refusal(daemon: &Daemon) -> ErrorReport {
    let what = format!("{} accepts no commands for resources", daemon.name());
    let why = "it is the arbitrator: it votes and holds no data";
    Code::ArbitratorHoldsNoData.error(what, why)
}

/// Refuses if the command names a node that is not this node's peer.
pub(crate) fn check_peer(daemon: &Daemon, named: Option<&str>) -> Result<(), ErrorReport> {
    let (node, peer) = (daemon.name(), daemon.peer_name());
    named
        .filter(|named| *named != peer)
        .map_or(Ok(()), |named| {
            let what = format!("{named} is not the peer of {node}");
            Err(Code::NoSuchPart.error(what, format!("its peer is {peer}")))
        })
}

/// Refuses with `what` unless this node is Primary, and its peer mirrors it.
pub(crate) fn check_mirrored(
    local: Local<'_>,
    engine: &Snapshot,
    what: &str,
) -> Result<(), ErrorReport> {
    let (name, peer) = (local.name(), local.peer_name());
    if engine.role != Role::Primary {
        let why = "only the Primary can do this, and as far as is known here no node is Primary";
        return Err(Code::NoPrimary.error(what, why));
    }
    if engine.connection != ConnectionState::Connected {
        return Err(Code::NodeUnreachable
            .error(what, format!("{peer} is not connected"))
            .next(format!("twinadm connect {name}"))
            .next(format!("then: twinadm wait-connect {name}")));
    }
    let mirrors = matches!(
        engine.replication,
        ReplicationState::Established | ReplicationState::VerifyS
    );
    let (own, theirs) = (engine.disk, engine.peer_disk);
    if mirrors && [own, theirs] == [DiskState::UpToDate; 2] {
        return Ok(());
    }
    let why = format!("both replicas must be up to date: here {own}, on {peer} {theirs}");
    let report = Code::NotUpToDate.error(what, why);
    Err(with_steps_to_sync(local, report, engine))
}

pub(crate) fn find_volume(
    resource: &ResourceConfig,
    number: u16,
) -> Result<&VolumeConfig, ErrorReport> {
    let found = resource.volumes.iter().find(|volume| volume.id.0 == number);
    found.ok_or_else(|| {
        let what = format!("{} has no volume {number}", resource.name);
        Code::NoSuchPart.error(what, "it is not configured")
    })
}

/// Refuses unless the resource runs here.
pub(crate) fn check_running(local: Local<'_>) -> Result<(), ErrorReport> {
    let (why, first) = match local.presence() {
        Presence::Running => return Ok(()),
        Presence::Away => ("it has no disk and no connection here", ""),
        // The resource was taken down, but operations on its disk still hang.
        Presence::Leaving => (errors::STILL_LEAVING, "fix the disk, then: "),
    };
    let name = local.name();
    let what = format!("{name} is not up on {}", local.node_name());
    Err(Code::NotUp
        .error(what, why)
        .next(format!("{first}twinadm up {name}")))
}

/// Turns the controller's answer to an order into what the client sees. `outcome` is `None` after a timeout.
///
/// The controller's own advice is replaced where the daemon knows better: if neither node has a copy that could serve,
/// or if the node with all data has lost its vote.
pub(crate) fn order_result(
    local: Local<'_>,
    order: Command,
    timeout: Duration,
    outcome: Option<Result<Done, OrderRefusal>>,
) -> Result<Done, ErrorReport> {
    let without_copy = match (order, &outcome) {
        (Command::Primary, Some(Err(OrderRefusal::Blocked { blockers, .. }))) => {
            steps_without_copy(local.daemon, local.resource, blockers)
        }
        _ => None,
    };
    let hook_output = local.read(|known| known.pre_promote_output.clone());
    let mut names = local.names();
    names.hook_output = Some(&hook_output);
    errors::order_outcome(outcome, order, timeout, names).map_err(|mut report| {
        if let Some(steps) = without_copy {
            report.next = steps;
        }
        let serves = matches!(order, Command::Primary | Command::ReadmitVoter(_));
        if serves && let Some(steps) = steps_without_vote(local) {
            report.next = steps.to_vec();
        }
        report
    })
}

/// What the controller knows of a resource: its view, its lease, and what blocks a promotion or a move. `None` if the
/// controller does not know the resource.
pub(crate) fn ask_controller(
    daemon: &Daemon,
    quorum: &QuorumHandle,
    id: ResourceId,
) -> Result<Option<Box<Why>>, ErrorReport> {
    match quorum.ask(Question::Why(id)) {
        Some(Answer::Why(why)) => Ok(why),
        _ => Err(controller_silent(daemon)),
    }
}

/// Whether `order` would change something. Refuses as the order would, without giving it.
pub(crate) fn foresee(
    local: Local<'_>,
    quorum: &QuorumHandle,
    order: Command,
    timeout: Duration,
) -> Result<bool, ErrorReport> {
    let outcome = quorum.foresee(local.id(), order, timeout);
    let outcome = outcome.ok_or_else(|| controller_silent(local.daemon))?;
    Ok(!order_result(local, order, timeout, Some(outcome))?.already)
}

/// The next steps if nobody serves because the node with all data has lost its vote. Each node's controller knows only
/// why that node does not serve, so its own advice would just point at the other node.
pub(crate) fn steps_without_vote(local: Local<'_>) -> Option<[String; 2]> {
    let shown = brief_status(local.daemon, local.name()).resources;
    shown.first()?.steps_without_vote()
}

pub(crate) fn find_node(daemon: &Daemon, name: &str) -> Result<NodeId, ErrorReport> {
    let config = daemon.config();
    config.node_id(name).ok_or_else(|| {
        let what = format!("there is no node {name}");
        let names = Vec::from_iter(config.nodes.iter().map(|node| node.name.as_str()));
        let why = format!("the nodes are {}", names.join(", "));
        Code::NoSuchNode.error(what, why).next("name one of them")
    })
}

/// Records in the history of a resource who has given a command.
pub(crate) fn note_command(
    daemon: &Daemon,
    history: &History,
    resource: ResourceId,
    asker: Asker,
    text: String,
) {
    let by = Some(describe_asker(daemon, asker));
    note_history(daemon, history, resource, "order", None, by, text);
}

/// The error if the engine has not carried out a request in time. `subject` follows the words "no answer about".
pub(crate) fn engine_timeout(subject: &str) -> ErrorReport {
    let why = "the engine did not accept the command in time";
    Code::TimedOut.error(format!("no answer about {subject}"), why)
}

/// Whether the engine has a disk that it can use.
pub(crate) fn is_attached(engine: &Snapshot) -> bool {
    use DiskState::{Attaching, Detaching, Diskless, Failed};
    !matches!(engine.disk, Diskless | Attaching | Detaching | Failed)
}
