//! Exchanges task records with the peer, so that each host knows which long changes run or were interrupted on the
//! other.
//!
//! This matters most for *incomplete* volumes, which a restore or rollback has only half overwritten: after a failover,
//! the peer must not serve them. Records travel only in answers, since a request is too short for them. To send its
//! records, a node asks the peer to fetch them.
//!
//! Invariant: a node that may be promoted without force knows the incomplete volumes of its replica. So the Primary
//! waits for the peer to record them before it writes to them, before the peer joins `in_sync` (the replicas that the
//! voters allow to take over), and before a replaced peer gets its vote.

use replicator::types::{ConnectionState, DiskState, ResourceId, Role};
use twinblk_api::{Code, ErrorReport, TaskKind, TaskList, TaskRequest};

use super::{TaskContext, lock, store};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use twinblk_host::rpc::{self, RpcError};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_policy::tasks::lifecycle;
use twinblk_policy::tasks::merge::{Authority, Standing, covers, merge};
use twinblk_quorum::controller::EngineReport;

/// Why an exchange with the peer has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("it is unreachable")]
    Away,
    /// The peer's heartbeats arrive, so its tasks may still run.
    #[error("{0}")]
    NoAnswer(String),
}

/// Whether the peer's heartbeats (beacons) arrive.
pub(crate) fn is_peer_seen(daemon: &Daemon, board: &BoardState) -> bool {
    crate::state::guest_state::is_heard(board, daemon.peer())
}

/// This node's answer to a request for its tasks: the records, the announced tasks, and the resources that it serves or
/// is moving.
pub(super) fn list(daemon: &Daemon) -> TaskList {
    store::reap(daemon);
    let mut list = TaskList::default();
    daemon.name().clone_into(&mut list.node);
    list.deliveries = daemon.deliveries();
    // Read the announcements before the records. A task is recorded before its announcement ends, so none is missed.
    list.starting
        .clone_from(&daemon.operations().starting.lock());
    let resources = daemon.resources().all();
    daemon.read(|board| {
        list.version = (daemon.started().to_bits(), board.generation);
        list.operations = board.operations.records.to_vec();
        list.store_error.clone_from(&board.operations.store_error);
        let served = resources.iter().filter_map(|resource| {
            let engine = &board.shard_state(resource.id())?.engine;
            let is_in_sync = engine.peer_disk == DiskState::UpToDate
                && is_peer_in_sync(daemon, board, resource.id());
            (engine.role == Role::Primary).then(|| (resource.name.clone(), is_in_sync))
        });
        list.served = served.collect();
        // The resources on which a command is ending this node's role as Primary.
        let leaving = resources
            .iter()
            .filter(|resource| board.known(resource.id()).passage.is_leaving());
        list.moving = leaving.map(|resource| resource.name.clone()).collect();
    });
    let moves = list
        .starting
        .iter()
        .filter(|task| task.kind == TaskKind::Move);
    list.moving.extend(moves.map(|task| task.resource.clone()));
    list
}

/// Merges the peer's records into this node's.
pub(super) fn pull(context: TaskContext<'_>) -> Result<TaskList, PeerError> {
    ask(context, TaskRequest::List)
}

/// Has both nodes merge each other's records.
pub(crate) fn exchange(context: TaskContext<'_>) -> Result<TaskList, PeerError> {
    let mut theirs = ask(context, TaskRequest::Refresh)?;
    match theirs.peer_error.take().or(theirs.store_error.take()) {
        Some(why) => Err(PeerError::NoAnswer(why)),
        None => Ok(theirs),
    }
}

/// Sends `request`, merges the records in the peer's answer, and updates the locks of incomplete volumes.
fn ask(context: TaskContext<'_>, request: TaskRequest) -> Result<TaskList, PeerError> {
    let TaskContext { daemon, .. } = context;
    let theirs = match context.peers.ask(rpc::operations(request)) {
        Ok(theirs) => theirs,
        Err(RpcError::Refused(report) | RpcError::Unknown(_, report)) => {
            if daemon.read(|board| is_peer_seen(daemon, board)) {
                return Err(PeerError::NoAnswer(report.what));
            }
            note_peer_away(daemon);
            return Err(PeerError::Away);
        }
    };
    store::merge_from_peer(daemon, theirs.version, |own| {
        merge(daemon.name(), own, &theirs.operations, |name| {
            authority(daemon, &theirs, name)
        })
    });
    lock::enforce_all(daemon, context.shards);
    Ok(theirs)
}

/// Marks the running tasks of a silent peer as interrupted. Its next answer corrects that if they still run.
fn note_peer_away(daemon: &Daemon) {
    store::note(daemon, |all| {
        lifecycle::interrupt(all, |task| task.node != daemon.name())
    });
}

/// Whose records decide which volumes of the resource `name` are incomplete, by the roles of the two nodes.
fn authority(daemon: &Daemon, theirs: &TaskList, name: &str) -> Authority {
    let Some(resource) = daemon.resources().named(name) else {
        return Authority::Own;
    };
    let (id, peer) = (resource.id(), daemon.peer());
    let standing = daemon.read(|board| {
        let view = board.view(id);
        Standing {
            is_primary: board.engine(id).is_some_and(|it| it.role == Role::Primary),
            is_peer_outdated: view
                .is_some_and(|view| view.primary != peer && !view.in_sync.contains(peer)),
            follows_peer: theirs.served.get(name) == Some(&true),
        }
    });
    standing.authority()
}

/// Whether the newest view, the voters' agreed record of the Primary and the in-sync replicas, lists the peer.
fn is_peer_in_sync(daemon: &Daemon, board: &BoardState, id: ResourceId) -> bool {
    board
        .view(id)
        .is_some_and(|view| view.in_sync.contains(daemon.peer()))
}

/// Whether the peer is in `in_sync`, or may be once the view that is being decided is known.
pub(crate) fn may_peer_take_over(daemon: &Daemon, board: &BoardState, id: ResourceId) -> bool {
    let is_deciding =
        (board.controller_state(id)).is_none_or(|controller| controller.proposal.is_some());
    is_deciding || is_peer_in_sync(daemon, board, id)
}

/// Has the peer fetch this node's records, and checks in its answer that it now lists every incomplete volume of the
/// resource `name`.
pub(crate) fn send_incomplete_volumes(
    context: TaskContext<'_>,
    name: &str,
) -> Result<(), PeerError> {
    let theirs = exchange(context)?;
    let own = store::records(&context.daemon.board);
    if covers(&theirs.operations, &own, name) {
        return Ok(());
    }
    let why = "it does not follow this node";
    Err(PeerError::NoAnswer(why.to_owned()))
}

/// Waits until the peer has recorded the incomplete volumes of a resource, or is disconnected and outdated. In that
/// case [`defer_peer_rejoin`] tells it before it rejoins.
pub(super) fn await_peer_knows_incomplete(
    context: TaskContext<'_>,
    name: &str,
) -> Result<(), ErrorReport> {
    let id = ResourceId::of_name(name);
    let mut wait = Wait::new(Timeout::Peer + Timeout::Disk).slow();
    let is_peer_outdated = |board: &BoardState| {
        let is_connected = board.shard_state(id)?.engine.connection == ConnectionState::Connected;
        (!is_connected && !may_peer_take_over(context.daemon, board, id)).then_some(())
    };
    while let Err(error) = send_incomplete_volumes(context, name) {
        if context.daemon.read(is_peer_outdated).is_some() {
            break;
        }
        if wait.pause().is_err() {
            let peer = context.daemon.peer_name();
            let what = format!("{peer} has not recorded that {name} is being overwritten");
            return Err(Code::NodeUnreachable
                .error(what, error.to_string())
                .next(format!(
                    "check {peer}, or go on without it: twinadm disconnect {name}"
                )));
        }
    }
    Ok(())
}

/// Holds back the data path's report that the peer has caught up (`AddPrepared`), on which the consensus controller
/// would add the peer to `in_sync`. That is done if volumes are incomplete, or if the peer may have missed a `start` of
/// their workload. Returns `None` then, and any other report unchanged. A monitor delivers the held report after
/// telling the peer; the controller ignores it if that attempt to rejoin is over by then.
pub(crate) fn defer_peer_rejoin(
    daemon: &Daemon,
    id: ResourceId,
    report: EngineReport,
) -> Option<EngineReport> {
    let has_news = |name: &str| {
        lock::incomplete(&daemon.board, name).is_some()
            || daemon.read(|board| board.power.has_start_unknown_to_peer(name))
    };
    let is_add = matches!(report, EngineReport::AddPrepared { .. });
    if !is_add || !has_news(&daemon.resource_name(id)) {
        return Some(report);
    }
    daemon.operations().deferred_adds.lock().insert(id, report);
    daemon.operations().add_news();
    None
}

/// Sends the peer all incomplete volumes before it gets its vote back. A host that has lost its state directory, and
/// with it the records, may still be in sync, and lacks only its vote to be promoted.
pub(super) fn before_readmission(context: TaskContext<'_>) -> Result<(), ErrorReport> {
    exchange(context).ok();
    let records = store::records(&context.daemon.board);
    let served = list(context.daemon).served;
    let mut locks = records
        .iter()
        .filter(|task| !task.incomplete.is_empty() && served.contains_key(&task.resource));
    locks.try_for_each(|lock| await_peer_knows_incomplete(context, &lock.resource))
}
