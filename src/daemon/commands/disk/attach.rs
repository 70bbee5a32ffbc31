//! `attach` and `detach`: open or release this node's replica. As in DRBD, a Primary without a disk serves its guests
//! from the peer's. So most of this file refuses commands that would take away the last good copy.
//!
//! The *view* is the majority-agreed record of which replicas are in sync. Before a Primary releases a working disk,
//! that disk must *leave* the view. A [`Claim`] is the lock that lets only one command at a time change a resource. The
//! replication *engine* runs on a *shard*, an I/O thread, and takes [`AdminRequest`]s. Its state and that of the quorum
//! are read from the *board*, the daemon's shared status.

use std::time::Duration;

use replicator::engine::{AdminRequest, Snapshot};
use replicator::types::{ConnectionState, DiskState, InSync, NodeId, Role};
use twinblk_api::{Code, ErrorReport};

use crate::commands::checks::{check_running, is_attached};
use crate::commands::local::Local;
use crate::commands::resource::connection::set_connected;
use crate::commands::resource::deleted_disk::check_copy_outlasts_close;
use crate::commands::resource::up_down::{Claim, attach_disk, check_attachable};
use crate::commands::role::assumed_clean::check_compared;
use crate::commands::role::catch_up::let_peer_catch_up;
use crate::commands::role::move_resource::peer_claim;
use crate::commands::volume::resize::all_volumes;
use crate::commands::{Outcome, done};
use crate::quorum::handle::QuorumHandle;
use crate::state::replicas;
use crate::state::shards::Shards;
use crate::tasks::claims::Claims;
use twinblk_host::wait::{Deadline, Timeout};
use twinblk_quorum::controller::Input;

/// The command `attach`. A failed disk is released first, and then opened anew.
pub(crate) fn attach(
    local: Local<'_>,
    claims: &Claims,
    shards: &Shards,
    timeout: Option<Duration>,
) -> Outcome {
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    let _claim = claim_running(local, claims, timeout)?;
    if local.engine(is_attached) {
        if !local.is_dry_run {
            // Clears the record that an operator wants the disk detached.
            shards.attachments.set_detached(local.name(), false);
        }
        return done(false, format!("{} is already attached", local.name()));
    }
    // An earlier `attach` or `detach` may have begun to release it, and still waits for the disk.
    let needs_release =
        local.engine(|engine| matches!(engine.disk, DiskState::Failed | DiskState::Detaching));
    if needs_release {
        check_reattach_is_safe(local)?;
    }
    if local.is_dry_run {
        check_attachable(local)?;
        return local.would("attach");
    }
    if needs_release {
        // If this attempt fails, the daemon retries, unless an operator has detached the disk on purpose.
        if !shards.attachments.is_detached(local.name()) {
            shards.attachments.begin_retries(local.id());
        }
        release_failed_disk(local, shards, timeout)?;
    }
    let name = local.name();
    attach_disk(local, shards, timeout)
        .map_err(|report| with_advice_for_other_disk(report, name))?;
    let volumes = all_volumes(local.resource);
    done(true, format!("{name}{volumes} is attached"))
}

/// Takes the claim of a resource that is up. The order that had the claim before may have been a `down`.
fn claim_running<'a>(
    local: Local<'_>,
    claims: &'a Claims,
    timeout: Duration,
) -> Result<Claim<'a>, ErrorReport> {
    let claim = Claim::take(local.daemon, claims, local.resource, timeout)?;
    check_running(local)?;
    Ok(claim)
}

/// `up` of a resource that is up: attaches and connects it again if that was undone by hand. Returns whether
/// anything was done. The caller must hold the resource's claim.
pub(crate) fn reattach_and_reconnect(
    local: Local<'_>,
    shards: &Shards,
    timeout: Duration,
) -> Result<bool, ErrorReport> {
    let detached = lacks_disk(local);
    if detached {
        attach_disk(local, shards, timeout)?;
    }
    let alone = lacks_connection(local);
    if alone {
        set_connected(local, shards, true, Some(timeout))?;
    }
    Ok(detached || alone)
}

/// Whether `up` attaches the disk of a resource that is up. A diskless Primary is left alone: it serves from its peer's
/// disk, and its own may be dead. Only `attach` tries it.
pub(crate) fn lacks_disk(local: Local<'_>) -> bool {
    local.engine(|engine| engine.disk == DiskState::Diskless && engine.role != Role::Primary)
}

/// Whether `up` connects a resource that is up. If the peer was refused, trying again does not help.
pub(crate) fn lacks_connection(local: Local<'_>) -> bool {
    local.engine(|it| it.connection == ConnectionState::StandAlone && it.refused.is_none())
}

/// Guards the re-attach of a Primary's failed disk, which ends its role for a moment. Refuses if the peer may be about
/// to serve from its own disk, if no majority could give the role back, or if only the peer may have some writes. If
/// this is the only replica, its guests are held anyway, so nothing is refused.
fn check_reattach_is_safe(local: Local<'_>) -> Result<(), ErrorReport> {
    let (name, peer) = (local.name(), local.peer_name());
    let is_peer_lost = local.daemon.read(|board| {
        let node = board.node.as_ref();
        node.is_some_and(|node| node.quorum && !node.voters[local.daemon.peer().index()].seen)
    });
    if !local.is_primary() || serves_from_peer(local) || is_only_replica(local) {
        return Ok(());
    }
    let what = format!("{name} cannot be attached on {} now", local.node_name());
    if !is_peer_lost {
        let why = format!("it is Primary here, and {peer} does not serve for its failed disk yet");
        return Err(Code::LastGoodCopy
            .error(what, why)
            .next(format!("once {peer} does: twinadm attach {name}"))
            .next(format!(
                "if {peer} is lost permanently, this says what helps: twinadm status {name}"
            )));
    }
    // `is_failed_disk_intact`: the disk's last failure is expected to have cost no acknowledged write.
    if !local.read(|known| known.is_failed_disk_intact) {
        let why = format!("its disk may have lost unflushed writes that {peer} still has");
        return Err(Code::LastGoodCopy.error(what, why)
            .next(format!("bring back {peer} or the link to it; no data is lost then"))
            .next("or wait: a disk that works for 150 s is attached without them, and the guest restarts")
            .next(format!(
                "or: twinadm secondary {name} && twinadm attach {name} && twinadm primary {name} --force"
            )));
    }
    Ok(())
}

/// Detaches a failed disk so that it can be attached from the beginning. Waits until no operation can land on it
/// any more.
pub(crate) fn release_failed_disk(
    local: Local<'_>,
    shards: &Shards,
    timeout: Duration,
) -> Result<(), ErrorReport> {
    let (name, serves_from_peer) = (local.name(), serves_from_peer(local));
    shards.admin(local.resource, AdminRequest::Detach);
    let gone = |engine: &Snapshot| {
        engine.disk == DiskState::Diskless && (serves_from_peer || engine.role != Role::Primary)
    };
    if local.wait_engine(timeout, gone) {
        return Ok(());
    }
    let what = format!("{name} is not attached on {}", local.node_name());
    let why = "operations on the failed disk have not ended and could still change the disk";
    Err(Code::TimedOut
        .error(what, why)
        .next("fix the disk that does not answer")
        .next(format!("then: twinadm attach {name}")))
}

/// Whether the newest view known here counts on this node's replica alone.
fn is_only_replica(local: Local<'_>) -> bool {
    is_only_one_in_sync(local, local.daemon.node())
}

/// Whether the newest view known here counts on the peer's replica alone. Then a Primary here serves from it, and
/// its own disk can be exchanged.
fn serves_from_peer(local: Local<'_>) -> bool {
    is_only_one_in_sync(local, local.daemon.peer())
}

/// Whether the newest view that is known here has only the replica of `node` in sync.
pub(crate) fn is_only_one_in_sync(local: Local<'_>, node: NodeId) -> bool {
    local.view().map(|view| view.in_sync) == Some(InSync::only(node))
}

/// Refuses an order that would take the only up-to-date copy away while the peer, without a disk, serves guests
/// from it. Nothing else on a Secondary shows this.
pub(crate) fn check_peer_does_not_need_disk(
    local: Local<'_>,
    state: &str,
    order: &str,
) -> Result<(), ErrorReport> {
    let peer_serves = peer_claim(&local.daemon.board, local.resource).is_some_and(|it| it.active);
    // If it is detached or has failed, no guest uses it.
    let is_whole = local.engine(|engine| engine.disk == DiskState::UpToDate);
    if !is_whole || !peer_serves || !is_only_replica(local) {
        return Ok(());
    }
    let (name, node) = (local.name(), local.node_name());
    let peer = local.peer_name();
    let what = format!("{name} stays {state} on {node}");
    let why = format!("{peer} has no up-to-date copy: its guests read and write this disk");
    Err(Code::LastGoodCopy.error(what, why)
        .next(format!(
            "on {peer}, once its disk works: twinadm attach {name}, then twinadm wait-sync {name}"
        ))
        .next(format!("then, on {node}: twinadm {order} {name}"))
        .next(format!(
            "or, if the guests on {peer} may be left without their disk: twinadm down {name} --force"
        )))
}

/// Whether this node is Primary and its guests use the peer's disk, also while everything is still being copied to
/// its own one.
pub(crate) fn needs_peers_disk(local: Local<'_>) -> bool {
    let serves_from_peer = serves_from_peer(local);
    let needs_peer = |engine: &Snapshot| {
        let is_away = matches!(engine.disk, DiskState::Diskless | DiskState::Failed);
        engine.role == Role::Primary && (is_away || serves_from_peer)
    };
    local.engine(needs_peer) && !is_only_replica(local)
}

/// Refuses to disconnect a Primary from its peer while its guests use the peer's disk.
pub(crate) fn check_not_serving_from_peer(local: Local<'_>) -> Result<(), ErrorReport> {
    if !needs_peers_disk(local) {
        return Ok(());
    }
    let (name, node) = (local.name(), local.node_name());
    let peer = local.peer_name();
    let what = format!("{name} stays connected on {node}");
    let why = format!("no disk here is up to date: its guests read and write that of {peer}");
    Err(Code::LastGoodCopy
        .error(what, why)
        .next(format!("twinadm move {name} {peer}"))
        .next(format!("then: twinadm disconnect {name}")))
}

/// The command `detach`. It also ends automatic attach retries, and records that the disk is to stay detached.
pub(crate) fn detach(
    local: Local<'_>,
    claims: &Claims,
    quorum: &QuorumHandle,
    shards: &Shards,
    timeout: Option<Duration>,
) -> Outcome {
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    let _claim = claim_running(local, claims, timeout)?;
    let name = local.name();
    let retried = match local.is_dry_run {
        true => local.read(|known| known.retried),
        false => shards.attachments.end_retries(local.id()),
    };
    if local.engine(|engine| engine.disk == DiskState::Diskless) {
        if local.is_dry_run {
            return local.would_if(&[(retried, "stop attaching it automatically")]);
        }
        shards.attachments.set_detached(name, true);
        return match retried {
            true => done(true, format!("{name} is no longer attached automatically")),
            false => done(false, format!("{name} is already detached")),
        };
    }
    // Closing a disk file that was deleted would destroy its data, which may be the only copy.
    check_copy_outlasts_close(local, &format!("{name} stays attached"))?;
    let failed = local.engine(|engine| engine.disk == DiskState::Failed);
    let serves = local.is_primary();
    let serves_from_peer = serves_from_peer(local);
    let leaves_working_disk = serves && !failed && !serves_from_peer;
    let deadline = Deadline::after(timeout);
    // A Primary may release a disk without a change of the view if its guests use the peer's and no resync to this one
    // is finishing, or if it is the only replica and has failed anyway.
    let may_release = || {
        serves_from_peer && (local.is_dry_run || end_own_resync(local, shards))
            || failed && is_only_replica(local)
    };
    if leaves_working_disk {
        switch_guests_to_peer_disk(local, quorum, shards, timeout)?;
    } else if serves && !may_release() {
        let what = format!("{name} stays attached on {}", local.node_name());
        let why = match failed {
            true => "it is Primary here, and the view still counts on its failed disk",
            false => "it is Primary here, and the resync to this disk is just ending",
        };
        let peer = local.peer_name();
        return Err(Code::LastGoodCopy
            .error(what, why)
            .next(format!("twinadm move {name} {peer}"))
            .next(format!("then: twinadm detach {name}")));
    }
    check_peer_does_not_need_disk(local, "attached", "detach")?;
    if local.is_dry_run {
        return local.would("detach");
    }
    shards.attachments.set_detached(name, true);
    shards.admin(local.resource, AdminRequest::Detach);
    // The steps above may have used up the time, and the engine still needs some to flush and close the disk.
    let left = deadline.left().max(timeout / 4);
    if local.wait_engine(left, |engine| engine.disk == DiskState::Diskless) {
        let guests = match leaves_working_disk {
            true => format!(
                "; its guests use the disk of {}, the only up-to-date copy until you attach one on {}",
                local.peer_name(),
                local.node_name()
            ),
            false => String::new(),
        };
        let message = format!("{name}{} is detached{guests}", all_volumes(local.resource));
        return done(true, message);
    }
    let what = format!("{name} is still attached on {}", local.node_name());
    Err(Code::TimedOut.error(what, "the engine did not release the disk"))
}

/// Stops a resync to the disk of this Primary, which the daemon may have begun by itself. Returns whether the disk is
/// out of use and out of the view.
fn end_own_resync(local: Local<'_>, shards: &Shards) -> bool {
    shards.admin(local.resource, AdminRequest::Leave);
    local.wait_engine(Timeout::Thread.get(), |engine| !is_attached(engine))
        && serves_from_peer(local)
}

/// Has the guests of this Primary use the peer's disk, although the one here works. Refuses if they might have to
/// wait for that.
fn switch_guests_to_peer_disk(
    local: Local<'_>,
    quorum: &QuorumHandle,
    shards: &Shards,
    timeout: Duration,
) -> Result<(), ErrorReport> {
    let board = &local.daemon.board;
    let deadline = Deadline::after(timeout);
    let (name, id, node) = (local.name(), local.id(), local.node_name());
    let what = format!("{name} stays attached on {node}");
    let again = format!("twinadm detach {name}");
    if local.engine(|engine| engine.suspension.is_some()) {
        let why = "writes are suspended (suspend-io): snapshots of this disk may be under way";
        let report = Code::IoSuspended.error(what, why);
        return Err(report.next(format!("twinadm resume-io {name}, then: {again}")));
    }
    // The peer's copy must be known to be equal: not just declared so, and not found to differ by a verify.
    check_compared(local)?;
    if local.read(replicas::differs) {
        // A `move` may choose the other copy, since guests are started again for it.
        let peer = local.peer_name();
        if replicas::is_result_lost(board, id) {
            let why = format!("the record of verifies is lost, so the copy of {peer} may differ");
            let next = format!("twinadm verify {name} --wait, then: {again}");
            return Err(Code::LastGoodCopy.error(what, why).next(next));
        }
        let why = format!("the copy of {peer} differs, and guests would continue with it");
        return Err(Code::LastGoodCopy.error(what, why)
            .next(format!(
                "if the copy of {node} is good: twinadm verify {name} --repair --keep {node}, then: {again}"
            ))
            .next(format!("if that of {peer} is: twinadm move {name} {peer} --restart")));
    }
    // The peer must be as ready as for a `move`. Wait briefly while the obstacle is one that may clear by itself.
    if !local.is_dry_run {
        quorum.tell(Input::PeerNeeded(id));
    }
    let mut blocker = None;
    board.wait(Timeout::Peer.get().min(timeout / 2), |board| {
        blocker = board.controller_state(id).and_then(|it| it.move_blocker);
        blocker
            .is_none_or(|it| !it.may_clear_by_waiting())
            .then_some(())
    });
    if let Some(blocker) = blocker.filter(|blocker| !(local.is_dry_run && blocker.ends_by_itself()))
    {
        let why = format!(
            "it is Primary here, and no other disk can serve its guests: {}",
            local.names().why(blocker)
        );
        return Err(Code::LastGoodCopy
            .error(what, why)
            .next(format!("twinadm wait-sync {name}"))
            .next(format!("then: {again}")));
    }
    local.check_peer_disk(&what)?;
    if local.is_dry_run {
        return Ok(());
    }
    // Throttles the guests' writes until the end of this function, if the peer lags far behind.
    let _throttle = let_peer_catch_up(local, shards, &again, deadline.left())?;
    shards.admin(local.resource, AdminRequest::Leave);
    let peer = local.daemon.peer();
    // Wait until a view has only the peer in sync, and the engine acts on that view.
    let decided = board.wait(deadline.left(), |board| {
        let view = board.controller_state(id)?.view?;
        let engine = &board.shard_state(id)?.engine;
        let is_left = view.in_sync == InSync::only(peer) && engine.view >= view.number;
        is_left.then_some(())
    });
    decided.ok_or_else(|| {
        let peer = local.daemon.node_name(peer);
        let why = format!("its guests do not use the disk of {peer} yet");
        Code::TimedOut
            .error(what, why)
            .next(format!("twinadm status {name}"))
            .next(format!("then: {again}"))
    })
}

/// Adds advice on how to attach a different disk.
fn with_advice_for_other_disk(mut report: ErrorReport, name: &str) -> ErrorReport {
    let of_the_disk = [
        Code::DeviceUnusable,
        Code::DeviceTooSmall,
        Code::OtherDisk,
        Code::DiskOfOthers,
    ];
    if of_the_disk.contains(&report.id) {
        report.next.push(format!(
            "if another disk is meant: write its path into the file of {name}, then: twinadm adjust {name}, and \
             twinadm attach {name}"
        ));
    }
    report
}
