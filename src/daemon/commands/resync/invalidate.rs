//! `invalidate` and `invalidate-remote`: discard a Secondary's data, so that all of it is resynced from the peer.
//!
//! A command that cannot succeed, or would destroy the last good copy, is refused here, at once and with a reason. The
//! rest is up to the replication engine. It waits for a view (the voters' agreed record of the Primary and the in-sync
//! replicas) that no longer lists this replica as in sync, and then records in its metadata that the replica is
//! invalid. `Snapshot` is a copy of the engine's status, and the board is the daemon's shared state.

use std::collections::BTreeSet;
use std::time::Duration;

use replicator::engine::{AdminRequest, Snapshot};
use replicator::types::{BLOCK_LEN, ConnectionState, DiskState, InSync, ResourceId, Role, View};
use twinblk_api::{Code, ErrorCause, ErrorReport, Verb};
use twinblk_os::guarded::Guarded;

use crate::commands::checks::{check_peer, check_running, find_resource, is_attached};
use crate::commands::local::Local;
use crate::commands::volume::resize::engine_silent;
use crate::commands::{Outcome, done};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::guest_state::is_heard;
use crate::state::shards::Shards;
use twinblk_host::config::{ResourceConfig, size_text};
use twinblk_host::wait::Timeout;
use twinblk_net::request::Asker;
use twinblk_quorum::controller::PeerClaim;

/// Allows one `invalidate` at a time for a resource, so that a client that times out cancels only its own request.
struct InvalidateGuard<'a> {
    all: &'a Guarded<BTreeSet<ResourceId>>,
    resource: ResourceId,
}

impl<'a> InvalidateGuard<'a> {
    fn of(all: &'a Guarded<BTreeSet<ResourceId>>, resource: ResourceId) -> Option<Self> {
        let fresh = all.lock().insert(resource);
        // Made only for the first client: dropping it lets the next one in.
        fresh.then(|| Self { all, resource })
    }
}

impl Drop for InvalidateGuard<'_> {
    fn drop(&mut self) {
        self.all.lock().remove(&self.resource);
    }
}

/// The state of both replicas, which decides whether this one may be discarded.
struct ReplicaFacts {
    engine: Snapshot,
    view: Option<View>,
    /// The peer's daemon was heard lately, whether or not the replicas are connected.
    peer_seen: bool,
    /// What the peer says about the resource, if it has said anything lately.
    peer: Option<PeerClaim>,
}

/// Discards this node's replica in favour of that on the node `from`. `yes_discard` is the number of bytes of
/// local-only writes that the operator agrees to lose.
pub(crate) fn invalidate(
    local: Local<'_>,
    shards: &Shards,
    from: &str,
    yes_discard: Option<u64>,
    timeout: Option<Duration>,
) -> Outcome {
    check_peer(local.daemon, Some(from))?;
    check_running(local)?;
    let known = gather_facts(local).ok_or_else(|| engine_silent(local.resource))?;
    if is_copying_all(&known.engine) {
        let message = format!("all of {} is being copied from {from}", local.name());
        return done(false, format!("{message} already"));
    }
    check_may_invalidate(local.daemon, local.resource, from, &known)?;
    check_discard(local.daemon, local.resource, from, &known, yes_discard)?;
    if local.is_dry_run {
        let node = local.node_name();
        return local.would(&format!(
            "discard the data of {node}, and copy everything from {from}"
        ));
    }
    let Some(_guard) = InvalidateGuard::of(&local.daemon.resources().invalidating, local.id())
    else {
        let why = "another client is waiting for the same command".to_owned();
        let what = refusing(local.daemon, local.name(), from);
        return Err(Code::OrderUnderWay.error(what, why));
    };
    let before = known.engine.invalidations;
    let is_invalidated = |engine: &Snapshot| engine.invalidations > before;
    shards.admin(local.resource, AdminRequest::Invalidate);
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    if !local.wait_engine(timeout, is_invalidated) {
        shards.admin(local.resource, AdminRequest::KeepData);
        check_invalidated_despite_cancel(local, from, is_invalidated)?;
    }
    let message = format!(
        "{} on {} is invalid now: all of it is copied from {from}",
        local.name(),
        local.node_name()
    );
    done(true, message)
}

/// Called after a timeout has cancelled the request. `Ok` means that the metadata write had already begun, so the
/// replica is invalid after all. The error says that the data is kept, or that this is not known yet.
fn check_invalidated_despite_cancel(
    local: Local<'_>,
    from: &str,
    is_invalidated: impl Fn(&Snapshot) -> bool,
) -> Result<(), ErrorReport> {
    let (name, node) = (local.name(), local.node_name());
    let over = local.wait_engine(Timeout::Thread, |engine| !engine.invalidate_pending);
    if local.engine(is_invalidated) {
        return Ok(());
    }
    let (what, why) = if over {
        (
            format!("{name} on {node} keeps its data"),
            format!("{from} and the voters did not mark this copy outdated in time"),
        )
    } else {
        (
            format!("whether {name} on {node} keeps its data is not known yet"),
            "its invalidation is being recorded, but its disk does not answer".into(),
        )
    };
    let next = format!("twinadm status {name}");
    Err(Code::TimedOut.error(what, why).next(next))
}

/// Reads the facts from the board. Waits briefly if the peer's daemon is heard, but has not reported on the resource
/// yet, as just after its start.
fn gather_facts(local: Local<'_>) -> Option<ReplicaFacts> {
    let is_complete = |known: &ReplicaFacts| known.peer.is_some() || !known.peer_seen;
    let complete = local.daemon.wait(Timeout::Brief, |board| {
        facts_on_board(local, board).filter(is_complete)
    });
    complete.or_else(|| local.daemon.read(|board| facts_on_board(local, board)))
}

fn facts_on_board(local: Local<'_>, board: &BoardState) -> Option<ReplicaFacts> {
    let known = board.resources.get(&local.id())?;
    Some(ReplicaFacts {
        engine: known.shard.as_ref()?.engine.clone(),
        view: known.controller.as_ref().and_then(|it| it.view),
        peer: known.controller.as_ref().and_then(|it| it.peer),
        peer_seen: is_heard(board, local.daemon.peer()),
    })
}

/// Refuses unless the peer has a good copy on a working disk, and this replica can be removed from the in-sync set.
fn check_may_invalidate(
    daemon: &Daemon,
    resource: &ResourceConfig,
    from: &str,
    known: &ReplicaFacts,
) -> Result<(), ErrorReport> {
    let (name, node) = (&resource.name, daemon.name());
    let engine = &known.engine;
    let refuse = |id: Code, why: String| id.error(refusing(daemon, name, from), why);
    if engine.role == Role::Primary {
        let why = format!("{node} is Primary: its guests read and write this data");
        return Err(refuse(Code::LastGoodCopy, why)
            .next(format!("twinadm secondary {name}"))
            .next(format!("then, on {from}: twinadm primary {name}"))
            .next(format!("then: twinadm invalidate {name} --from {from}")));
    }
    if !is_attached(engine) {
        let why = format!("no disk is attached on {node}");
        return Err(refuse(Code::NotAttached, why));
    }
    let Some(view) = known.view else {
        let why = format!("no node was ever Primary for {name}: there is nothing to copy");
        return Err(refuse(Code::NoPrimary, why).next(format!("twinadm primary {name}")));
    };
    if view.in_sync == InSync::only(daemon.node()) {
        let why = format!(
            "{node} has the only up-to-date copy (view {})",
            view.number.0
        );
        return Err(refuse(Code::LastGoodCopy, why));
    }
    check_not_new(engine, refusing(daemon, name, from), name, [node, from])?;
    let connected = engine.connection == ConnectionState::Connected;
    let is_in_sync = view.in_sync.contains(daemon.node());
    if !connected && (is_in_sync || !known.peer_seen) {
        let why = format!("{from} is not connected, but its copy should replace this one");
        return Err(refuse(Code::NodeUnreachable, why).next(format!("twinadm wait-connect {name}")));
    }
    if is_in_sync && engine.peer_role != Role::Primary {
        let why = format!(
            "this copy is in sync (view {}), and only a Primary can mark it outdated",
            view.number.0
        );
        return Err(refuse(Code::NoPrimary, why)
            .next(format!("on {from}: twinadm primary {name}"))
            .next(format!("then: twinadm invalidate {name} --from {from}")));
    }
    let Some(peer) = known.peer else {
        let why = format!(
            "{from} does not report anything about {name}, so it is not known whether its disk works"
        );
        let report = refuse(Code::NodeUnreachable, why);
        return Err(report.next(format!("on {from}: twinadm status {name}")));
    };
    // `eligible` means that the peer's metadata allows it to be Primary, so its replica is complete.
    if !(peer.attached && peer.eligible) {
        // The view is not enough: it may still name a Primary whose disk has failed.
        let why = format!("{from} has no working disk, so there may be no other copy");
        let report = refuse(Code::LastGoodCopy, why);
        return Err(report.next(format!("on {from}: twinadm status {name}")));
    }
    Ok(())
}

/// Refuses to throw away writes that only this replica may have, unless the operator accepts that. A replica that
/// the view left out and that was not overwritten since has them in its marked blocks.
fn check_discard(
    daemon: &Daemon,
    resource: &ResourceConfig,
    from: &str,
    known: &ReplicaFacts,
    yes_discard: Option<u64>,
) -> Result<(), ErrorReport> {
    let engine = &known.engine;
    let own = matches!(engine.disk, DiskState::Outdated | DiskState::Consistent);
    let blocks = if own { engine.out_of_sync_blocks } else { 0 };
    let bytes = blocks.saturating_mul(BLOCK_LEN);
    if bytes == 0 || yes_discard.is_some_and(|most| bytes <= most) {
        return Ok(());
    }
    let (name, size) = (&resource.name, size_text(bytes));
    let why = format!(
        "{} has {size} ({blocks} blocks of 4 KiB) that {from} may never have had",
        daemon.name()
    );
    let discard = format!("twinadm invalidate {name} --from {from} --yes-discard={size}");
    Err(Code::WouldDiscard
        .error(refusing(daemon, name, from), why)
        .caused_by(ErrorCause::WouldDiscard { bytes })
        .next(format!("look first: twinadm split-brain show {name}"))
        .next(format!("to discard this data: {discard}")))
}

fn refusing(daemon: &Daemon, name: &str, from: &str) -> String {
    format!(
        "refusing `invalidate {name} --from {from}` on {}",
        daemon.name()
    )
}

/// Turns `invalidate-remote` into the `invalidate` that is passed on to the peer.
pub(crate) fn invalidate_remote(
    daemon: &Daemon,
    resource: &str,
    peer: &str,
    yes_discard: Option<u64>,
    asker: Asker,
) -> Result<Verb, ErrorReport> {
    let resource = find_resource(daemon, resource)?;
    check_peer(daemon, Some(peer))?;
    if asker.relayed_by.is_some() {
        let what = format!("{} does not forward a request twice", daemon.name());
        let why = format!("{peer} has to run the command itself");
        let next = format!(
            "twinadm invalidate {} --from {} --node {peer}",
            resource.name,
            daemon.name()
        );
        return Err(Code::BadRequest.error(what, why).next(next));
    }
    Ok(Verb::Invalidate {
        resource: resource.name.clone(),
        from: daemon.name().to_owned(),
        yes_discard,
    })
}

/// Refuses to discard the data of a new replica, which has none. Once it was recorded as discarded, it would no longer
/// count as new: then `primary --force` would serve an empty disk, and data that `create-md` found on the disk would be
/// overwritten although no operator has given them up.
fn check_not_new(
    engine: &Snapshot,
    what: String,
    name: &str,
    [node, from]: [&str; 2],
) -> Result<(), ErrorReport> {
    if !engine.blank {
        return Ok(());
    }
    let why = format!(
        "the replica on {node} is new: nothing of {name} was copied to it yet, so there is nothing to discard"
    );
    Err(Code::NoDataHere.error(what, why)
        .next(format!(
            "it gets the data without this command; to see what it waits for: twinadm status {name} --node {node}"
        ))
        .next(format!(
            "if its disk holds other data, which may be lost, on {node}: twinadm down {name}; twinadm create-md {name} \
             --force; twinadm up {name}; then, on {from}: twinadm connect {name}"
        )))
}

/// Whether the running resync copies everything.
fn is_copying_all(engine: &Snapshot) -> bool {
    let running = engine.resync.filter(|resync| resync.ended.is_none());
    engine.role != Role::Primary && running.is_some_and(|resync| resync.full)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::{serving, view};

    #[test]
    fn a_client_that_is_refused_lets_no_other_one_in() {
        let (all, resource) = (Guarded::default(), ResourceId(1));
        let first = InvalidateGuard::of(&all, resource);
        assert!(first.is_some());
        for _ in 0..2 {
            assert!(InvalidateGuard::of(&all, resource).is_none());
        }
        drop(first);
        assert!(InvalidateGuard::of(&all, resource).is_some());
    }

    /// Story: the first resync to kvm-b waits for its turn, and somebody wants to hurry it with `invalidate`. Then
    /// kvm-a dies, and kvm-b is promoted by force.
    #[test]
    fn a_new_replica_stays_new() {
        let mut engine = serving().engine;
        let check = |engine: &Snapshot| {
            check_not_new(engine, "refusing".to_owned(), "vm-web", ["kvm-b", "kvm-a"])
        };
        assert_eq!(check(&engine), Ok(()));
        engine.blank = true;
        let report = check(&engine).unwrap_err();
        assert_eq!((report.id.code(), report.exit), ("E0425", 4));
        assert!(report.why.contains("kvm-b is new"), "{report:?}");
        let steps = ["twinadm status vm-web", "create-md vm-web --force"];
        for (step, wanted) in report.next.iter().zip(steps) {
            assert!(step.contains(wanted), "{step}");
        }
        assert_eq!(report.next.len(), steps.len());
    }

    #[test]
    fn an_order_belongs_to_one_client_until_it_is_over() {
        let all = Guarded::default();
        let first = InvalidateGuard::of(&all, ResourceId(1)).expect("nobody else waits");
        assert!(InvalidateGuard::of(&all, ResourceId(1)).is_none());
        assert!(InvalidateGuard::of(&all, ResourceId(2)).is_some());
        drop(first);
        assert!(InvalidateGuard::of(&all, ResourceId(1)).is_some());
    }

    #[test]
    fn unknown_never_permits_invalidating_a_replica() {
        let (_, host) = crate::tests::pair();
        let daemon = host.daemon();
        let resource = find_resource(&daemon, "data").unwrap();
        test_common::assert_unknown_never_permits(
            |[
                is_peer_in_sync,
                is_peer_disk_good,
                is_peer_primary,
                is_loss_accepted,
            ]| {
                let mut engine = serving().engine;
                (engine.role, engine.connection) = (Role::Secondary, ConnectionState::Connected);
                (engine.disk, engine.out_of_sync_blocks) = (DiskState::Consistent, 1);
                engine.peer_role = is_peer_primary.map_or(Role::Unknown, |serves| {
                    if serves {
                        Role::Primary
                    } else {
                        Role::Secondary
                    }
                });
                let in_sync = is_peer_in_sync.map(|both| {
                    if both {
                        InSync::BOTH
                    } else {
                        InSync::only(daemon.node())
                    }
                });
                let known = ReplicaFacts {
                    engine,
                    view: in_sync.map(|in_sync| View { in_sync, ..view() }),
                    peer_seen: true,
                    peer: is_peer_disk_good.map(|eligible| PeerClaim {
                        up: true,
                        active: true,
                        attached: true,
                        eligible,
                        handed_over: false,
                        view: view().number,
                    }),
                };
                let accepted = is_loss_accepted.map(|all| u64::from(all) * BLOCK_LEN);
                check_may_invalidate(&daemon, &resource, "kvm-a", &known).is_ok()
                    && check_discard(&daemon, &resource, "kvm-a", &known, accepted).is_ok()
            },
        );
    }
}
