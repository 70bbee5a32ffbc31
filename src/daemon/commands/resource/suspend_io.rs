//! `suspend-io` and `resume-io`: guests' writes wait while an administrator takes snapshots.
//!
//! Two kinds of command exclude each other on a resource: those that suspend writes (`Way::Suspending`), and those that
//! end a suspension or give up the Primary role (`Way::Leaving`). Otherwise writes could continue, here or on the next
//! Primary, just after an administrator was told that they are suspended. `Claims` counts the running commands of each
//! kind in the resource's passage, and a `SuspensionGuard` is one command's entry in that count.
//!
//! The replication engine holds the writes; `Snapshot` here is a copy of its status. A suspension proves something only
//! while this node has a lease, the peer's time-limited promise not to take over.

use std::time::Duration;

use replicator::engine::{AdminRequest, Snapshot, Suspension};
use replicator::types::{DiskState, ResourceId, Role};
use twinblk_api::{Code, ErrorReport};

use crate::commands::checks::{check_running, describe_asker, engine_timeout};
use crate::commands::local::Local;
use crate::commands::role::change_role::{has_lease, without_lease};
use crate::commands::{Outcome, done};
use crate::report::progress::{Progress, SPEAKS_EVERY};
use crate::state::board::BoardState;
use crate::state::passage::{Resumer, Way};
use crate::state::shards::Shards;
use crate::tasks::claims::Claims;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{Deadline, Timeout};
use twinblk_net::request::Asker;
use twinblk_os::process_stat::ProcessStat;

/// While it exists, commands of the opposite `Way` cannot begin on the resource.
pub(crate) struct SuspensionGuard<'a> {
    claims: &'a Claims,
    resource: ResourceId,
    way: Way,
}

impl Drop for SuspensionGuard<'_> {
    fn drop(&mut self) {
        self.claims.passage(self.resource, |it| it.end(self.way));
    }
}

/// Suspends guests' writes. Succeeds once nothing is under way and everything is durable; otherwise writes go
/// on.
pub(crate) fn suspend_io(
    local: Local<'_>,
    claims: &Claims,
    shards: &Shards,
    timeout: Option<Duration>,
) -> Outcome {
    if !local.is_dry_run {
        // Even if this fails, the next `resume-io` is no repetition of the last one, and must vouch for nothing.
        claims.note_resumed_by(local.id(), None);
    }
    check_running(local)?;
    check_serves(local)?;
    let name = local.name();
    let mut guard =
        register_command(claims, local.resource, Way::Suspending, false).ok_or_else(|| {
            let what = format!("writes to {name} are not suspended");
            let why = "a command is running that ends an earlier suspension or the role as Primary";
            Code::OrderUnderWay.error(what, why)
        })?;
    // Settled: new writes are held, and all earlier ones are durable.
    let is_settled = |engine: &Snapshot| engine.suspension == Some(Suspension::Settled);
    if local.engine(is_settled) {
        return done(false, format!("writes to {name} are suspended already"));
    }
    if local.is_dry_run {
        check_lease(local)?;
        return local.would("suspend writes, make everything durable");
    }
    shards.admin(local.resource, AdminRequest::SuspendIo);
    local.wait_engine(timeout.unwrap_or(Timeout::Cluster.get()), is_settled);
    // Decide under the lock whether to give up, since a concurrent `suspend-io` may just have reported success.
    // `Some(true)` means that this command gives up and no other waits for the suspension.
    let given_up = claims.passage(local.id(), |passage| {
        if !local.engine(is_settled) {
            return Some(passage.give_up());
        }
        claims.note_resumed_by(local.id(), None);
        None
    });
    let Some(is_last) = given_up else {
        return done(true, suspended_message(local));
    };
    // `give_up` has moved this command to the other count, so the guard must decrement that one.
    guard.way = Way::Leaving;
    if is_last {
        withdraw_suspension(local, shards);
    }
    check_serves(local)?;
    check_lease(local)?;
    let then = match is_last {
        true => "they continue",
        false => "they wait, but only for another suspend-io",
    };
    let what = format!("writes to {name} are not suspended: {then}");
    let why = "earlier writes are still not durable on every replica in sync";
    Err(Code::TimedOut
        .error(what, why)
        .next(format!("twinadm status {name}")))
}

/// Refuses without a lease: earlier writes cannot become durable then.
fn check_lease(local: Local<'_>) -> Result<(), ErrorReport> {
    if has_lease(local, Duration::ZERO) {
        return Ok(());
    }
    let what = format!(
        "writes to {} are not suspended, but they wait already",
        local.name()
    );
    Err(without_lease(local.daemon, what))
}

/// Lets writes go on, and waits for that: until then the engine may still report that they are suspended.
pub(crate) fn withdraw_suspension(local: Local<'_>, shards: &Shards) {
    shards.admin(local.resource, AdminRequest::ResumeIo);
    local.daemon.wait(Timeout::Commit, |board| {
        let shard = board.shard_state(local.id());
        shard
            .is_none_or(|shard| shard.engine.suspension.is_none())
            .then_some(())
    });
}

fn suspended_message(local: Local<'_>) -> String {
    let name = local.name();
    let (node, peer) = (local.node_name(), local.peer_name());
    let here = local.engine(|engine| engine.disk == DiskState::UpToDate);
    let there = local.engine(|engine| engine.peer_disk == DiskState::UpToDate);
    let disks = match (here, there) {
        (true, true) => "both disks durably hold the same data".to_owned(),
        (false, true) => format!("only the disk of {peer} durably holds all data"),
        (true | false, false) => format!("only the disk of {node} durably holds all data"),
    };
    format!("writes to {name} are suspended, and {disks}")
}

/// Lets writes continue. Succeeds only if they were suspended all the time, so that the operator can trust the
/// snapshots. Only the caller that has got this success may repeat the command: anybody else may still have been taking
/// snapshots.
pub(crate) fn resume_io(
    local: Local<'_>,
    claims: &Claims,
    shards: &Shards,
    timeout: Option<Duration>,
    asker: Asker,
) -> Outcome {
    check_running(local)?;
    let name = local.name();
    let before = local.snapshot().map_or(0, |it| it.resumes);
    let is_resumed = |engine: &Snapshot| engine.suspension.is_none();
    if local.engine(is_resumed) {
        check_serves(local)?;
        return match local.read(|known| known.resumed_by.clone()) {
            Some(by) if by.caller.is_some() && by.caller == caller_of(asker) => {
                done(false, format!("writes to {name} continue already"))
            }
            by => Err(not_suspended(local.resource, by.map(|by| by.user))),
        };
    }
    if local.is_dry_run {
        return local.would("resume writes");
    }
    // Register by force (`true`), so that no concurrent `suspend-io` reports the ending suspension as its own.
    let _guard = register_command(claims, local.resource, Way::Leaving, true);
    let note = |caller| {
        let user = describe_asker(local.daemon, asker);
        claims.note_resumed_by(local.id(), Some(Resumer { user, caller }));
    };
    note(None);
    shards.admin(local.resource, AdminRequest::ResumeIo);
    // The engine counts a resume only once it has a lease. Without one, the peer may have taken over and accepted
    // writes while the snapshots were taken.
    let is_proven = |engine: &Snapshot| engine.resumes > before;
    let ends = |engine: &Snapshot| is_proven(engine) || engine.role != Role::Primary;
    let has_ended = local.wait_engine(timeout.unwrap_or(Timeout::Cluster.get()), ends);
    if local.engine(is_proven) {
        note(caller_of(asker));
        return done(true, format!("writes to {name} continue"));
    }
    if has_ended {
        return Err(not_suspended(local.resource, None));
    }
    if local.engine(is_resumed) {
        let (node, peer) = (local.node_name(), local.peer_name());
        let what = format!("writes to {name} may have continued before this command");
        let why = format!("{node} has lost its lease, and {peer} may have taken over");
        let report = Code::NoQuorum.error(what, why);
        return Err(report
            .next("discard the snapshots taken since suspend-io")
            .next(format!("twinadm status {name}")));
    }
    Err(engine_timeout(&format!("the writes to {name}")))
}

/// The shell or script that runs the client: its parent process and its session. `None` on another node.
fn caller_of(asker: Asker) -> Option<(u64, u64)> {
    let pid = asker.pid.filter(|_| asker.relayed_by.is_none())?;
    let client = ProcessStat::of(pid).ok()?;
    Some((client.parent, client.session))
}

/// Refuses unless this node is Primary: guests write only there, so only there can writes be held.
fn check_serves(local: Local<'_>) -> Result<(), ErrorReport> {
    if local.is_primary() {
        return Ok(());
    }
    let (node, peer) = (local.node_name(), local.peer_name());
    let what = format!("no writes to {} are held on {node}", local.name());
    if local.engine(|engine| engine.peer_role == Role::Primary) {
        return Err(Code::PeerIsPrimary
            .error(what, format!("{peer} is Primary, so guests write there"))
            .next(format!("run the command with --node {peer}")));
    }
    let why = format!("{node} is not Primary, so no guest writes here");
    Err(Code::NoPrimary.error(what, why))
}

/// Registers a command of the kind `way`. `None` if a command of the opposite kind is running, unless `force` overrides
/// that.
pub(crate) fn register_command<'a>(
    claims: &'a Claims,
    resource: &ResourceConfig,
    way: Way,
    force: bool,
) -> Option<SuspensionGuard<'a>> {
    let id = resource.id();
    let is_begun = claims.passage(id, |it| it.begin(way, force));
    // Create the guard only after a successful registration, since dropping it decrements the count.
    is_begun.then(|| SuspensionGuard {
        claims,
        resource: id,
        way,
    })
}

/// Refuses if writes are suspended: the operator who did that relies on it. While the result is kept nobody can
/// suspend them, since a guest may take its time to stop before the role is given up.
pub(crate) fn check_not_suspended<'a>(
    local: Local<'_>,
    claims: &'a Claims,
    force: bool,
) -> Result<SuspensionGuard<'a>, ErrorReport> {
    let guard = register_command(claims, local.resource, Way::Leaving, force);
    if let Some(guard) = guard
        // Without an engine there is no suspension: the resource may be halfway up or down.
        && (force || !local.engine(|engine| engine.suspension.is_some()))
    {
        return Ok(guard);
    }
    let what = format!("{} stays Primary on {}", local.name(), local.node_name());
    let why = "writes are suspended (suspend-io), but the next Primary would let them continue";
    let next = format!("twinadm resume-io {}, then try again", local.name());
    Err(Code::IoSuspended.error(what, why).next(next))
}

/// Like [`check_not_suspended`] without force, but waits for a snapshot, which suspends writes only for a moment.
pub(crate) fn check_not_suspended_after_snapshot<'a>(
    local: Local<'_>,
    claims: &'a Claims,
    progress: &mut Progress<'_>,
) -> Result<SuspensionGuard<'a>, ErrorReport> {
    let is_taking = |board: &BoardState| board.known(local.id()).snapshots.is_taking;
    let check = || check_not_suspended(local, claims, false);
    // A snapshot freezes the guest, takes its copies, and thaws the guest.
    let deadline = Deadline::after(3 * Timeout::Storage.get());
    loop {
        match check() {
            Err(_) if local.daemon.read(is_taking) && !deadline.is_over() => {}
            // The snapshot may have ended just now.
            result => return result.or_else(|_| check()),
        }
        progress.tell(format!("waiting for a snapshot of {}", local.name()));
        local
            .daemon
            .wait(SPEAKS_EVERY, |board| (!is_taking(board)).then_some(()));
    }
}

/// `resumed_by`: who has ended the newest suspension by an order.
fn not_suspended(resource: &ResourceConfig, resumed_by: Option<String>) -> ErrorReport {
    let what = format!("writes to {} were no longer suspended", resource.name);
    let ended = match resumed_by {
        Some(by) => format!("{by} has ended that with resume-io"),
        None => "they were not suspended, or a new role or a restart ended that".to_owned(),
    };
    let why = format!("{ended}, and guests have written since");
    Code::NotSuspended.error(what, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::passage::Passage;

    #[test]
    fn who_suspends_and_who_gives_the_role_up_keep_out_of_each_others_way() {
        for (one, other) in [
            (Way::Suspending, Way::Leaving),
            (Way::Leaving, Way::Suspending),
        ] {
            let mut passage = Passage::default();
            assert!(passage.begin(one, false) && passage.begin(one, false));
            assert!(!passage.begin(other, false));
            passage.end(one);
            assert!(!passage.begin(other, false), "one of them is still at it");
            assert!(passage.begin(other, true), "by force");
            passage.end(other);
            passage.end(one);
            assert_eq!(passage, Passage::default());
            assert!(passage.begin(other, false));
        }
    }

    #[test]
    fn writes_go_on_when_the_last_order_to_suspend_them_gives_up() {
        let mut passage = Passage::default();
        assert!(passage.begin(Way::Suspending, false) && passage.begin(Way::Suspending, false));
        assert!(!passage.give_up(), "the other one still waits");
        passage.end(Way::Leaving);
        assert!(passage.give_up());
        assert!(!passage.begin(Way::Suspending, false), "not until they do");
        passage.end(Way::Leaving);
        assert_eq!(passage, Passage::default());
    }
}
