//! The stage `speed` of `twinadm qualify`: measures the replication network and the disks with the loads of `twinadm
//! bench`, and suggests settings.
//!
//! [`check_nodes`] runs before the scratch resource (the temporary resource under test) exists, because the faults that
//! it finds keep a resource from being created or synced. [`run`] then measures the link and each disk alone, and the
//! replicated volume. Slow hardware fails nothing here, except a node whose disk stores consensus votes too slowly for
//! the configured timing.

mod bottleneck;
mod disk;
mod links;
mod loads;
mod paths;
mod suggest;
mod volume;
mod voters;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use twinblk_api::{Code, exit};
use twinblk_host::libvirt::Libvirt;

use self::bottleneck::Parts;
pub(super) use self::disk::measure_here;
use self::loads::Loads;
use self::suggest::{Change, Workload};
use self::volume::Volume;
use super::hosts::has_id;
use super::outcome::Check;
use super::run::{Run, describe};
use crate::client::bench::is_compression_on;
use crate::context::Failure;
use crate::tasks::guest::vhost_user;

/// What one step takes on a slow host.
const STEP_TIME: Duration = Duration::from_secs(10);

/// How many guests are tried for vhost-user. Each costs some calls of libvirt.
const GUESTS_MAX: usize = 3;

/// A request from the process that runs the test to a host, for a measurement that must be made locally.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Probe {
    /// Run these loads on the raw disk under the host's replica of the scratch resource.
    Disk(Loads),
}

/// Checks the network paths, and how fast each node stores a consensus vote, and suggests slower timing if needed.
/// Returns whether the hosts can replicate.
pub(super) fn check_nodes(run: &Run) -> Result<bool, Failure> {
    let can_replicate = paths::check(run)?;
    let votes = voters::check(run)?;
    // Each host's daemon also suggests a timing profile, from how late its peer has answered the heartbeats that renew
    // leases.
    let hosts = run.both().into_iter().filter(|_| can_replicate);
    let leases = hosts.filter_map(|host| run.status(host).ok()?.cluster.leases);
    let leases = Vec::from_iter(leases.filter_map(|leases| leases.suggested));
    if let Some(change) = suggest::timing(&votes, &leases) {
        run.suggest(change.suggestion());
    }
    Ok(can_replicate)
}

/// Measures the link, both disks and the volume, records the checks, and suggests settings.
pub(super) fn run(run: &Run) -> Result<(), Failure> {
    let link = links::check(run)?;
    if !has_time(run, volume::ID)? {
        return Ok(());
    }
    let volume = Volume::fill(run, link.map(|link| link.throughput))?;
    let disks = [
        disk::check(run, &run.node, &run.peer, volume.loads)?,
        disk::check(run, &run.peer, &run.node, volume.loads)?,
    ];
    let Some((replicated, commit_beside_stream)) = volume.check_replicated()? else {
        return Ok(());
    };
    let parts = Parts { link, disks };
    run.record(parts.check(replicated, run.both()));
    volume.check_alone()?;
    let workload = Workload {
        stream_limit: parts.stream_limit(replicated),
        throughput: replicated.throughput,
        commit_beside_stream,
        is_compression_on: is_compression_on(run.context),
        nbd_guests: nbd_guests(run)?,
    };
    for change in suggest::tuning(&workload) {
        run.check_in()?;
        if is_possible(run, &change) {
            run.suggest(change.suggestion());
        }
    }
    Ok(())
}

/// The libvirt guests that this host serves and that are defined with NBD disks: the candidates for vhost-user. The
/// peer's guests are left out, since `guest transport` must run on the guest's own host.
fn nbd_guests(run: &Run) -> Result<Vec<String>, Failure> {
    let resources = run.status(&run.node)?.resources.into_iter();
    let config = run.context.load_config()?.config;
    let libvirt = Libvirt::of(config.node_named(&run.node));
    let uses_nbd = |resource| matches!(vhost_user::is_defined(&libvirt, resource), Ok(false));
    let on_nbd = resources
        .filter(|resource| resource.is_primary())
        .filter(|resource| config.resource(&resource.name).is_some_and(uses_nbd));
    let guests = on_nbd.filter_map(|it| it.guest).filter(|it| !it.service);
    Ok(guests.map(|guest| guest.domain).take(GUESTS_MAX).collect())
}

/// Whether `change` can be made. Not every guest can use vhost-user; a dry run of the command tells.
fn is_possible(run: &Run, change: &Change) -> bool {
    let Change::VhostUser { .. } = change else {
        return true;
    };
    // A dry run exits with `PENDING` if the command is accepted and would change something.
    let words = [vec!["--dry-run"], change.words()].concat();
    let is_pending = || {
        let printed = run.twinadm_output(&words);
        printed.is_ok_and(|printed| printed.exit == exit::PENDING)
    };
    run.time_left() >= STEP_TIME && is_pending()
}

/// Whether another step fits into the stage. If not, the check `id` is recorded as skipped.
fn has_time(run: &Run, id: &str) -> Result<bool, Failure> {
    run.check_in()?;
    let fits = run.time_left() >= STEP_TIME;
    if !fits {
        run.record(run.out_of_time(id));
    }
    Ok(fits)
}

/// The check for a measurement of `node` that ended with `failure`. It is skipped, not failed, if the node is too old
/// or busy, which says nothing about its hardware, or unreachable, which the check of its paths reports already.
fn unmeasured(id: &str, node: &str, failure: &Failure) -> Check {
    if has_id(failure, &[Code::BadRequest]) {
        Check::skipped(
            id,
            format!("{node} runs a version that cannot measure this"),
        )
        .next(format!("install this version of twinblk on {node}"))
    } else if has_id(failure, &[Code::Busy, Code::NodeUnreachable]) {
        Check::skipped(id, describe(failure))
    } else {
        Check::failed(id, describe(failure))
    }
}
