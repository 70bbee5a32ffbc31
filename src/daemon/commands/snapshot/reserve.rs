//! Gives a resource to one `twinadm` process, and keeps its guest and all other clients away meanwhile.
//!
//! A rollback, a restore, or a backup without snapshots needs that. The reservation is noted in the daemon's shared
//! state (the board), and enforced by the shard, the event loop thread that accepts the resource's NBD clients. It
//! lasts as long as the process's control connection.

use replicator::types::Role;
use twinblk_api::{Code, ErrorReport, Reply};

use super::{Subject, step_done};
use crate::commands::Outcome;
use crate::commands::guest::stop::{has_guest, request_guest_stop, stop_guest};
use crate::commands::resource::idle_clients::check_none_idle;
use crate::commands::resource::reserve::reserve_on_shard;
use crate::report::progress::{Nobody, Progress};
use crate::state::board::BoardState;
use crate::tasks::{incomplete, store};
use twinblk_datapath::api::ShardCommand;
use twinblk_host::config::service_of;
use twinblk_host::wait::{Answer, FOREVER, Timeout, Wait};
use twinblk_net::request::{Answers, Asker};
use twinblk_os::process_activity::MainThread;
use twinblk_policy::guests::Stop;

/// Reserves the resource for the asking process, and blocks until that process closes its connection or is killed. A
/// progress message tells the process that it has the reservation.
pub(super) fn reserve(context: Subject<'_>, asker: Asker, answers: &mut dyn Answers) -> Outcome {
    let local = context.local();
    let (board, id, name) = (&context.daemon.board, local.id(), local.name());
    let is_primary = local.is_primary();
    // The process must run on the Primary itself, since the shard recognises its NBD connections by its process id.
    if is_primary && asker.relayed_by.is_some() {
        let why = "the command runs on another host than its Primary";
        let next = format!("run the command on {}", context.daemon.name());
        return Err(refusal(context, Code::NoPrimary, why).next(next));
    }
    let Some(pid) = asker.pid.filter(|_| is_primary) else {
        let next = match local.engine(|engine| engine.peer_role == Role::Primary) {
            true if asker.relayed_by == Some(context.daemon.peer()) => {
                "run the command without --node".to_owned()
            }
            true => format!("run the command on {}", context.daemon.peer_name()),
            false => {
                format!("run the command on the Primary; if there is none: twinadm primary {name}")
            }
        };
        let why = "this host is not its Primary";
        return Err(refusal(context, Code::NoPrimary, why).next(next));
    };
    // A snapshot may be in progress without a client, since it continues when its command is killed.
    if context.read(|known| known.is_taking) {
        let why = "a snapshot of it is being taken";
        return Err(refusal(context, Code::OrderUnderWay, why).next("run the command again"));
    }
    // For a rollback or restore, a service is stopped here and kept off until the end. A guest must be off already.
    let service = (service_of(context.resource).is_some() && is_replacing(context, asker))
        .then(|| stop_guest(local, Stop::Asked, &mut Progress::new(&mut Nobody)))
        .transpose()
        .map_err(|report| {
            let why = format!("its service has not stopped: {}", report.why);
            let next = "systemctl list-jobs; journalctl -u twinblkd";
            refusal(context, Code::NotReplaced, why).next(next)
        })?;
    check_unused(context)?;
    // A backup must not keep a guest from starting after a failover.
    // The exceptions are a rollback or restore, and a half-written resource, on which no guest can start anyway.
    let is_starting = board.read(|board| board.known(id).guest.is_wanted());
    if is_starting && !is_replacing(context, asker) && incomplete(board, name).is_none() {
        return Err(refusal(context, Code::NotReplaced, "its guest is starting")
            .next("run the command again"));
    }
    // Keep the guest from being started until `guest` is dropped. `KeptOff` does not stop a guest that runs.
    let guest = request_guest_stop(local, Stop::KeptOff);
    if !guest.is_off_within(Timeout::Commit.get()) {
        let why = "its guest is starting, or the hypervisor does not answer";
        return Err(refusal(context, Code::NotReplaced, why));
    }
    if !context.snapshots.reserve(id, pid, Timeout::Peer.get()) {
        let why = "another process has reserved it, for a rollback, a restore or a backup";
        return Err(refusal(context, Code::NotReplaced, why).next(format!("twinadm status {name}")));
    }
    let is_reserved = reserve_shard(context, pid);
    let message = format!("{name} is reserved for process {pid}");
    if is_reserved && answers.send(&Reply::Progress { message }).is_ok() {
        // A killed process keeps its connections for as long as it waits for a hung file server, so check for its
        // death, too.
        let is_killed = || MainThread::of(pid).is_some_and(|it| it.is_dying());
        Wait::new(FOREVER).until(|| answers.is_gone() || is_killed());
        if is_killed() {
            disconnect(context, pid);
        }
    }
    context
        .shards
        .send(ShardCommand::Free { resource: id, pid });
    drop((guest, service));
    context.snapshots.end_reservation(id);
    if is_reserved {
        return step_done();
    }
    let why = "clients are attached to it, or it is mapped";
    let next = format!("stop them: twinadm status {name} counts them");
    Err(refusal(context, Code::ClientsAttached, why).next(next))
}

/// Closes the NBD connections of the process `pid` to every volume of the resource.
fn disconnect(context: Subject<'_>, pid: i32) {
    let resource = context.resource.id();
    for place in context.resource.row().disk_places() {
        context.shards.send(ShardCommand::Reconnect {
            resource,
            place,
            pid,
        });
    }
}

/// Has the shard admit only the process `pid`. Retries briefly while other clients are attached, and returns whether it
/// succeeded.
fn reserve_shard(context: Subject<'_>, pid: i32) -> bool {
    let mut wait = Wait::new(Timeout::Peer);
    loop {
        match reserve_on_shard(context.shards, context.resource.id(), pid) {
            Answer::Known(false) if wait.pause().is_ok() => {}
            answer => return answer == Answer::Known(true),
        }
    }
}

/// Refuses if the guest runs here, or writes to an overlay file on top of the volume. Also refuses if there is an
/// *idle* client: one that has no connection now, but will reconnect with its next request.
pub(super) fn check_unused(context: Subject<'_>) -> Result<(), ErrorReport> {
    let local = context.local();
    let (id, name, node) = (local.id(), local.name(), local.node_name());
    let is_off = |board: &BoardState| (!has_guest(board, id)).then_some(());
    if let Some(guest) = &context.resource.guest
        && context.daemon.wait(Timeout::Peer, is_off).is_none()
    {
        let why = match guest.service {
            Some(_) => format!("its service runs on {node}"),
            None => format!("its guest {} runs on {node}", guest.domain),
        };
        let next = format!("twinadm stop {name}, then run the command again");
        return Err(refusal(context, Code::NotReplaced, why).next(next));
    }
    context.check_no_overlay(format!("{name} is not available on {node}"))?;
    check_none_idle(local, format!("{name} is not available for this command"))
}

/// Whether the asker runs a recorded rollback or restore of the resource.
pub(super) fn is_replacing(context: Subject<'_>, asker: Asker) -> bool {
    store::records(&context.daemon.board).iter().any(|record| {
        let is_own = record.node == context.daemon.name() && record.pid == asker.pid;
        is_own
            && record.is_running()
            && record.kind.replaces_content()
            && record.resource == context.resource.name
    })
}

pub(super) fn refusal(context: Subject<'_>, id: Code, why: impl Into<String>) -> ErrorReport {
    let name = &context.resource.name;
    id.error(format!("{name} is not available for this command"), why)
}
