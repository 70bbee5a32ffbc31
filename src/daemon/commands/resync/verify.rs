//! `twinadm verify`: starts or stops an online comparison of both replicas, optionally with a repair that rewrites
//! differing blocks from the Primary's copy.
//!
//! The replication engine does the work in the background. This file checks that it may begin, sends the request to the
//! engine's event loop thread (shard), and waits until a copy of the engine's status (`Snapshot`) shows that it has
//! begun or stopped.

use std::time::Duration;

use replicator::engine::{AdminRequest, Snapshot, VerifyOrder};
use replicator::types::{DiskState, ReplicationState};
use twinblk_api::{Code, ErrorReport, LastVerify};

use crate::commands::checks::{check_mirrored, check_running, engine_timeout, find_node};
use crate::commands::local::Local;
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::state::replicas::is_lost;
use crate::state::shards::Shards;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;
use twinblk_policy::evidence::Fact;

/// What a `verify` order asks for.
pub(crate) enum Compare {
    /// Report differences, and change nothing.
    Only,
    /// Write differing blocks again, as they are on the Primary. The name is the node whose copy the operator wants
    /// to keep, if given.
    Repair(Option<String>),
    /// End the running verify.
    Stop,
}

pub(crate) fn verify(
    local: Local<'_>,
    shards: &Shards,
    peers: &PeerClient,
    work: Compare,
    timeout: Option<Duration>,
) -> Outcome {
    check_running(local)?;
    if let Compare::Repair(Some(keep)) = &work {
        find_node(local.daemon, keep)?;
    }
    match work {
        Compare::Stop => stop_verify(local, shards, timeout),
        Compare::Only | Compare::Repair(_) => start_verify(local, shards, peers, &work, timeout),
    }
}

/// Refuses a repair that may keep the wrong copy. It keeps the Primary's, but the operator may have found out
/// which copy is good while the other node was Primary.
fn check_good_copy(
    local: Local<'_>,
    peers: &PeerClient,
    keep: Option<&str>,
) -> Result<(), ErrorReport> {
    let (name, own) = (local.name(), local.node_name());
    let peer = local.peer_name();
    let refuse = |why: String| {
        let what = format!("{name} is not repaired");
        Code::WouldDiscard.error(what, why)
    };
    let other_way = format!(
        "if {peer}'s copy is the good one: twinadm move {name} {peer} --restart && twinadm verify {name} --repair --keep {peer}"
    );
    match keep {
        Some(kept) if kept != own => {
            let why =
                format!("{own} is Primary, so its blocks would be written over those of {kept}");
            Err(refuse(why).next(other_way))
        }
        None if peer_may_know_differences(peers, local.resource) => {
            let why = format!(
                "{peer} may know of differences from when it was Primary, and {own}'s blocks would now be \
                 written over {peer}'s"
            );
            let this_way = format!(
                "if {own}'s copy is the good one: twinadm verify {name} --repair --keep {own}"
            );
            Err(refuse(why).next(this_way).next(other_way))
        }
        _ => Ok(()),
    }
}

/// Whether the other node knows of differences that nobody has repaired. `true` if it does not answer, or has
/// lost its record.
pub(crate) fn peer_may_know_differences(peers: &PeerClient, resource: &ResourceConfig) -> bool {
    let differs = peers.view(Some(&resource.name)).fact(|status| {
        let has_unrepaired = |last: &LastVerify| last.unrepaired_bytes() > 0 || is_lost(last);
        let peers = status.resources.iter().flat_map(|resource| &resource.peers);
        let mut volumes = peers.flat_map(|peer| &peer.volumes);
        volumes.any(|volume| volume.last_verify.as_ref().is_some_and(has_unrepaired))
    });
    differs != Fact::No
}

fn stop_verify(local: Local<'_>, shards: &Shards, timeout: Option<Duration>) -> Outcome {
    let name = local.name();
    if !local.engine(is_verifying) {
        return done(false, format!("no verify of {name} is running"));
    }
    if local.is_dry_run {
        return local.would("stop the verify");
    }
    let order = AdminRequest::Verify(VerifyOrder::Stop);
    shards.admin(local.resource, order);
    await_verify(local, timeout, |it| !is_verifying(it))?;
    done(true, format!("the verify of {name} is stopped"))
}

/// Starts a comparison or repair, and returns once it has begun. A running one of the same kind counts as success.
fn start_verify(
    local: Local<'_>,
    shards: &Shards,
    peers: &PeerClient,
    work: &Compare,
    timeout: Option<Duration>,
) -> Outcome {
    let repair = matches!(work, Compare::Repair(_));
    let name = local.name();
    let refused = format!("{name} is not compared");
    let engine = local.snapshot().ok_or_else(|| no_answer(local.resource))?;
    // A `background` verify, a slow one that yields to all other work, is no obstacle: the engine replaces it.
    let running_verify =
        (engine.verify.as_ref()).filter(|report| is_verifying(&engine) && !report.background);
    let word = if repair { " and repaired" } else { "" };
    if let Some(report) = running_verify {
        let own = local.node_name();
        let keeps_other =
            matches!(work, Compare::Repair(Some(keep)) if report.repair && keep != own);
        if report.repair == repair && !keeps_other {
            return done(false, format!("{name} is already being compared{word}"));
        }
        let why = match keeps_other {
            true => format!("a repair that keeps the copy of {own} is running"),
            false => "a verify with another purpose is running".to_owned(),
        };
        let report = Code::OrderUnderWay.error(refused, why);
        return Err(report
            .next(format!("twinadm verify {name} --stop"))
            .next("then run the command again"));
    }
    check_mirrored(local, &engine, &refused)?;
    if let Compare::Repair(keep) = work {
        check_good_copy(local, peers, keep.as_deref())?;
    }
    if local.is_dry_run {
        return local.would(match repair {
            true => "compare both replicas, overwrite differences with the Primary's data",
            false => "compare both replicas",
        });
    }
    let before = engine.verifies_begun;
    shards.admin(
        local.resource,
        AdminRequest::Verify(VerifyOrder::Start { repair }),
    );
    // The engine drops the order if the replicas have stopped mirroring since the check.
    let has_begun = |engine: &Snapshot| engine.verifies_begun > before;
    await_verify(local, timeout, |it| {
        has_begun(it) || it.replication != ReplicationState::Established
    })?;
    let engine = local.snapshot().ok_or_else(|| no_answer(local.resource))?;
    if !has_begun(&engine) {
        check_mirrored(local, &engine, &refused)?;
        return Err(no_answer(local.resource));
    }
    done(true, format!("{name} is being compared{word}"))
}

/// Adds to `report` the steps that bring both replicas up to date. A diskless replica never gets there without an
/// operator.
pub(crate) fn with_steps_to_sync(
    local: Local<'_>,
    report: ErrorReport,
    engine: &Snapshot,
) -> ErrorReport {
    let (name, peer) = (local.name(), local.peer_name());
    let is_gone = |disk| matches!(disk, DiskState::Diskless | DiskState::Failed);
    let attach = match [engine.disk, engine.peer_disk].map(is_gone) {
        [true, _] => Some(format!("twinadm attach {name}")),
        [false, true] => Some(format!("on {peer}: twinadm attach {name}")),
        [false, false] => None,
    };
    let wait = format!("twinadm wait-sync {name}");
    report.steps(attach.into_iter().chain([wait]))
}

fn await_verify(
    local: Local<'_>,
    timeout: Option<Duration>,
    is_applied: impl Fn(&Snapshot) -> bool,
) -> Result<(), ErrorReport> {
    if local.wait_engine(timeout.unwrap_or(Timeout::Cluster.get()), is_applied) {
        return Ok(());
    }
    Err(no_answer(local.resource))
}

fn is_verifying(engine: &Snapshot) -> bool {
    engine.replication == ReplicationState::VerifyS
}

fn no_answer(resource: &ResourceConfig) -> ErrorReport {
    engine_timeout(&format!("a verify of {}", resource.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn unknown_never_permits_repairing_the_peer() {
        let (a, _b) = crate::tests::pair();
        let daemon = a.daemon();
        let web = daemon.resources().named("web").unwrap();
        let local = Local::new(&daemon, &web);
        test_common::assert_unknown_never_permits(|are_up_to_date: [_; 2]| {
            let mut engine = local.snapshot().unwrap();
            [engine.disk, engine.peer_disk] =
                are_up_to_date.map(|is_up_to_date| match is_up_to_date {
                    Some(true) => DiskState::UpToDate,
                    Some(false) => DiskState::Outdated,
                    None => DiskState::DUnknown,
                });
            check_mirrored(local, &engine, "").is_ok()
        });
    }
}
