//! Creates the scratch resource, the temporary resource on which `twinadm qualify` tests, and removes it again,
//! wherever a run has stopped.
//!
//! A claim is a file on each host that names the scratch disks; only claimed disks are ever deleted. The undo is an
//! entry in the task's durable record, which makes the daemon run [`recover`] if this process dies.
//!
//! ```text
//! create:  undo in the record ─▶ a claim on each host ─▶ pools in the record ─▶ the resource
//! remove:  guest and Primary ─▶ snapshots ─▶ the voters' last view ─▶ down ─▶ files ─▶ domain, disks, claims ─▶ undo
//! ```
//!
//! Each step of the removal can be repeated. It needs both hosts, so the daemon repeats it until they are back.

use std::collections::BTreeMap;
use std::time::Duration;

use twinblk_api::{
    ErrorReport, RemoveStep, ResourceStatus, TaskRecord, TaskRequest, Undo, UndoAction, Verb, exit,
};
use twinblk_host::wait::Wait;

use super::hosts::ClusterUnderTest;
use super::probe::Probe;
use super::scratch::{self, BYTES, NAME, Presence};
use crate::cli::Pool;
use crate::client::orders::send_order;
use crate::context::{Context, Failure, liveness};
use crate::tasks::provision::{NewResource, ensure_thin_resource, known, request_part};
use crate::tasks::snapshot;
use crate::tasks::task::{self, Intent, Task};

/// The key in the task's record for the pool of each host. It is set once both hosts have claimed their paths.
const POOLS: &str = "pools";

/// The scratch resource in these pools of this host and of the other one.
pub(super) fn scratch_resource(hosts: &ClusterUnderTest, pools: &[String; 2]) -> NewResource {
    let pool = |(node, place): (&str, &String)| Pool {
        node: Some(node.to_owned()),
        place: place.clone(),
    };
    NewResource {
        name: NAME.to_owned(),
        sizes: vec![BYTES],
        data_bytes: vec![BYTES],
        pools: hosts.both().into_iter().zip(pools).map(pool).collect(),
    }
}

/// Records the undo, so that the daemon cleans up if this process dies. The undo also suppresses hooks and
/// notifications for the scratch resource.
pub(super) fn record_undo(task: &Task) -> Result<(), ErrorReport> {
    task.set_undo(&[Undo::new(UndoAction::Recover, NAME)])
}

/// Claims the disks on both hosts, and creates the scratch resource. The caller has called [`record_undo`] before.
pub(super) fn create(
    hosts: &ClusterUnderTest,
    task: &Task,
    pools: &[String; 2],
) -> Result<(), Failure> {
    // Have the peer fetch the task's record now. The undo in it keeps the peer from calling the administrator's hooks
    // for the scratch resource.
    task::request(
        &hosts.on(&hosts.node),
        Some(&hosts.peer),
        TaskRequest::Refresh,
    )?;
    for (node, pool) in hosts.both().into_iter().zip(pools.clone()) {
        hosts.ask::<()>(node, Probe::Scratch(scratch::Probe::Claim { pool }))?;
    }
    let claimed = BTreeMap::from_iter(hosts.both().into_iter().zip(pools));
    task.set_data(POOLS, &claimed)?;
    ensure_thin_resource(&hosts.on(&hosts.node), &scratch_resource(hosts, pools))
}

/// Removes everything, and retries for `timeout`, since a host may still be cut off or the guest may be migrating.
pub(super) fn remove(
    hosts: &ClusterUnderTest,
    task: &Task,
    timeout: Duration,
) -> Result<(), Failure> {
    let wait = Wait::new(timeout).slow().reporting(liveness::heartbeat);
    wait.retry(|_| true, || try_to_remove(hosts, task))?;
    task.clear_data(POOLS)?;
    Ok(task.set_undo(&[])?)
}

/// One attempt at the cleanup of an `interrupted` run. The daemon calls this in a worker process.
pub(crate) fn recover(context: &Context, interrupted: &TaskRecord) -> Result<u8, Failure> {
    let hosts = ClusterUnderTest::of(context)?;
    task::run(context, Intent::recovery(interrupted), |task| {
        remove(&hosts, task, Duration::ZERO).map(|()| exit::OK)
    })
}

/// One attempt at the removal in the module's diagram, on each host that has a claim.
fn try_to_remove(hosts: &ClusterUnderTest, task: &Task) -> Result<(), Failure> {
    let pools: BTreeMap<String, String> = task.data(POOLS)?.unwrap_or_default();
    let mut claimed = Vec::new();
    // This host first: its guest stops even while the other one is away.
    for node in hosts.both() {
        if is_claimed(hosts, node, pools.get(node).map(String::as_str))? {
            demote(hosts, node)?;
            claimed.push(node);
        }
    }
    end_resource(hosts, &claimed)?;
    for node in &claimed {
        // `Forget` removes the resource from the node's configuration files, and deletes the daemon's records of it.
        let (resource, step) = (NAME.to_owned(), RemoveStep::Forget);
        request_part(&hosts.on(node), node, Verb::RemovePart { resource, step })?;
    }
    // The sweep deletes a host's domain, disks and claim. It runs on both hosts before any error is returned.
    let sweep = |node: &&str| hosts.ask::<()>(node, Probe::Scratch(scratch::Probe::Sweep));
    let swept = Vec::from_iter(claimed.iter().map(sweep));
    swept.into_iter().collect()
}

/// Whether `node` has scratch disks to remove. If the record says that the node has made a claim in `pool`, a lost
/// claim file is restored first. Fails if the name belongs to somebody else's resource, or is busy.
fn is_claimed(hosts: &ClusterUnderTest, node: &str, pool: Option<&str>) -> Result<bool, Failure> {
    let survey = || hosts.ask(node, Probe::Scratch(scratch::Probe::Survey));
    let mut presence: Presence = survey()?;
    if let (Presence::Nothing | Presence::Foreign, Some(pool)) = (presence, pool) {
        let pool = pool.to_owned();
        hosts.ask::<()>(node, Probe::Scratch(scratch::Probe::RestoreClaim { pool }))?;
        presence = survey()?;
    }
    match presence {
        Presence::Nothing => Ok(false),
        Presence::Claimed => Ok(true),
        Presence::Busy => Err(scratch::busy(node).into()),
        Presence::Foreign => Err(scratch::name_taken(node).into()),
    }
}

fn status(hosts: &ClusterUnderTest, node: &str) -> Result<Option<ResourceStatus>, ErrorReport> {
    known(&hosts.on(node), NAME, node)
}

fn send_verb(
    hosts: &ClusterUnderTest,
    node: &str,
    verb: impl FnOnce(String) -> Verb,
) -> Result<(), Failure> {
    send_order(&hosts.on(node), NAME, verb(NAME.to_owned())).map(drop)
}

/// Makes `node` Secondary if it is Primary, which kills the test guest.
fn demote(hosts: &ClusterUnderTest, node: &str) -> Result<(), Failure> {
    if status(hosts, node)?.is_some_and(|status| status.is_primary()) {
        let force = true;
        send_verb(hosts, node, |resource| Verb::Secondary { resource, force })?;
    }
    Ok(())
}

/// Deletes the snapshots, has the voters commit the resource's final view, and takes it down. Unlike `twinadm remove`,
/// this has no checks that protect data.
fn end_resource(hosts: &ClusterUnderTest, claimed: &[&str]) -> Result<(), Failure> {
    let mut found = Vec::new();
    for node in claimed {
        found.extend(status(hosts, node)?.map(|status| (*node, status)));
    }
    // A backup that was killed leaves its snapshot.
    if found.iter().any(|(node, _)| *node == hosts.node) {
        let here = hosts.on(&hosts.node);
        for (node, copy) in snapshot::list(&here, NAME)?.copies {
            snapshot::remove_on(&here, NAME, &copy.name, &node)?;
        }
    }
    // `End` has the voters commit that the resource no longer exists. It goes to the last Primary, since only that node
    // can prove that no node serves the resource.
    let last = (found.iter()).find(|(node, status)| status.view_primary.as_deref() == Some(*node));
    if let Some((node, _)) = last.or(found.first()) {
        send_verb(hosts, node, |resource| Verb::End { resource })?;
    }
    for (node, _) in &found {
        if status(hosts, node)?.is_some_and(|status| status.up) {
            let force = true;
            send_verb(hosts, node, |resource| Verb::Down { resource, force })?;
        }
    }
    Ok(())
}
