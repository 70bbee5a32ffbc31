//! The storage steps of `twinadm node replace`: has the new host create a replica of each resource, and waits for the
//! resync from the remaining host.
//!
//! The new disks get the paths that the configuration names. With `--pool` they get new paths in that directory or
//! volume group, which are first written into the files.

use std::path::Path;

use replicator::types::DiskState;
use twinblk_api::{Code, ErrorReport, ReplaceStep, ReplicaOrder, ResourceStatus, ResyncStatus};
use twinblk_host::lvm::Volume;
use twinblk_host::rpc;
use twinblk_host::wait::{Deadline, FOREVER, Timeout, Wait};

use super::nodes::NodeRoles;
use super::plan::is_mirrored;
use crate::cli;
use crate::client::local;
use crate::context::Failure;
use crate::context::liveness::Waiting;
use crate::context::progress::CopyProgress;
use crate::tasks::clear_text::cipher_of_replica;
use crate::tasks::config::apply::is_immediate;
use crate::tasks::exposure::{Location, check_stays_encrypted};
use crate::tasks::provision::new_replica::replica_order_for;
use crate::tasks::provision::relocation::{NodePool, apply_paths, first_free};
use crate::tasks::provision::steps_of;

/// Refuses if the remaining host's files have unapplied edits, which sending them to the new host would put in force.
pub(super) fn check_files(nodes: &NodeRoles<'_>) -> Result<(), ErrorReport> {
    let remaining = nodes.remaining;
    // A dry run of `adjust` lists how the files differ from the running configuration.
    let changes = nodes.ask(remaining, rpc::adjust(None, true))?;
    let Some(change) = changes.into_iter().find(is_immediate) else {
        return Ok(());
    };
    let what = format!("the files of {remaining} have edits that are not applied");
    Err(Code::FilesConflict
        .error(what, change.to_string())
        .next(format!("undo them, or, on {remaining}: twinadm apply"))
        .next("then run the command again"))
}

/// Has the new host create disks and metadata like those of `source`. Returns its steps.
pub(super) fn provide(
    nodes: &NodeRoles<'_>,
    source: &ResourceStatus,
    pool: Option<&NodePool>,
    arguments: &cli::NodeReplace,
) -> Result<Vec<String>, Failure> {
    let context = nodes.context;
    // In a dry run, the new host may not have joined yet.
    if !arguments.decrypt.yes_decrypt && !context.dry_run {
        check_encryption(nodes, &source.name, pool)?;
    }
    let mut order = ReplicaOrder {
        overcommits: context.yes,
        dry_run: context.dry_run,
        command: arguments.command_line(),
        yes_overwrite: arguments.yes_overwrite.clone(),
        ..replica_order_for(source)
    };
    match pool {
        Some(_) if context.dry_run => Ok(Vec::new()),
        Some(pool) => {
            order.thin_pool = pool.thin_pool();
            create_in_pool(nodes, pool, &order)
        }
        None => {
            // Prefer thin volumes, unless the source is visibly a thick one, which only its own host can see.
            order.prefers_thin = nodes.here != nodes.remaining || !is_thick(source);
            create(nodes, order)
        }
    }
}

/// Refuses to copy an encrypted replica to disks in clear text. A reinstalled host may lack its LUKS device, or not
/// have mounted it.
fn check_encryption(
    nodes: &NodeRoles<'_>,
    name: &str,
    pool: Option<&NodePool>,
) -> Result<(), Failure> {
    let context = nodes.context;
    let Some(cipher) = cipher_of_replica(context, nodes.remaining, name)? else {
        return Ok(());
    };
    let config = context.load_config()?.config;
    let listed = local::resource(&config, name)?;
    let wanted = pool.map_or_else(|| listed.clone(), |pool| pool.gathered(listed, 1));
    let disks = wanted
        .data_disks(nodes.new_id)
        .map(|disk| Location::on(nodes.new, disk));
    Ok(check_stays_encrypted(context, name, Some(cipher), disks)?)
}

/// Writes new paths in `pool` into the files, and creates the disks there. Skips names that are taken on the new host,
/// for example by a disk that `replace-disk` has retired.
fn create_in_pool(
    nodes: &NodeRoles<'_>,
    pool: &NodePool,
    order: &ReplicaOrder,
) -> Result<Vec<String>, Failure> {
    let (context, name) = (nodes.context, &order.resource);
    let config = context.load_config()?.config;
    let old = local::resource(&config, name)?;
    let listed = pool.paths(old, None);
    // Each `attempt`, counted from 1, gives other disk names. Paths that the files name already, or that the user
    // allows to be overwritten, need not be free.
    let is_free = |attempt| {
        let mut paths = pool.paths(&pool.gathered(old, attempt), None);
        paths.retain(|path| !listed.contains(path) && !order.yes_overwrite.contains(path));
        match nodes.perform(nodes.new, ReplaceStep::CheckFree { paths }) {
            Err(report) if report.id == Code::DiskExists => Ok(false),
            checked => checked.map(|()| true),
        }
    };
    let attempt = first_free(name, is_free)?;
    let new = pool.gathered(old, attempt);
    apply_paths(context, &config, old, &new)?;
    let created = create(nodes, order.clone());
    // Once a disk exists, the files keep its path, so that the next run continues with it.
    if created.is_err()
        && new != *old
        && matches!(is_free(attempt), Ok(true))
        && let Err(report) = apply_paths(context, &config, &new, old)
    {
        context.tell_error(&report);
    }
    created
}

fn create(nodes: &NodeRoles<'_>, order: ReplicaOrder) -> Result<Vec<String>, Failure> {
    let new = nodes.new;
    let advice = format!("or use another place: twinadm node replace {new} --pool PLACE");
    let created = nodes.ask(new, rpc::create_replica(order));
    let report = created.map_err(|report| report.next(advice))?;
    Ok(steps_of(new, &report))
}

/// Whether this host's first disk is a thick logical volume.
fn is_thick(own: &ResourceStatus) -> bool {
    let first = own.volumes.first();
    let volume = first.and_then(|first| Volume::of(Path::new(first.disk_path.as_ref()?)));
    volume.is_some_and(|volume| matches!(volume.thin_pool(), Ok(None)))
}

fn resyncs(status: &ResourceStatus) -> impl Iterator<Item = &ResyncStatus> {
    status.peer_volumes().filter_map(|own| own.resync.as_ref())
}

/// Whether the resync cannot finish without an operator: the first disk is missing or has failed, the replicas have
/// diverged, or a block is unreadable.
fn is_stuck(status: &ResourceStatus) -> bool {
    let is_lost = |disk| matches!(disk, DiskState::Failed | DiskState::Diskless);
    status.disk(0).is_none_or(is_lost)
        || status.peers.iter().any(|peer| peer.diverged)
        || resyncs(status).any(|status| status.unreadable_byte().is_some())
}

/// The bytes of a resource that are in sync, and its total bytes.
fn progress_of(source: &ResourceStatus) -> (u64, u64) {
    let size: u64 = source
        .volumes
        .iter()
        .filter_map(|volume| volume.size_bytes)
        .sum();
    if is_mirrored(source) {
        return (size, size);
    }
    let left = resyncs(source).map(|run| run.total_bytes.saturating_sub(run.done_bytes));
    (size.saturating_sub(left.max().unwrap_or(size)), size)
}

/// Waits until each replica is in sync, or needs an operator.
pub(super) fn wait_for_resync(nodes: &NodeRoles<'_>) -> Result<(), ErrorReport> {
    let mut wait = Wait::new(nodes.context.timeout.unwrap_or(FOREVER)).slow();
    // Stop waiting once no resync has run, and no peer was about to count as in sync, for this long.
    let mut stall = Deadline::after(Timeout::Change);
    // Mark this command as waiting, not hung: the resync may be paused or queued, and a hung one is reported elsewhere.
    let _waiting = Waiting::begin("the resync");
    let (mut progress, mut shown, mut was_paused) = (CopyProgress::new(nodes.context), None, false);
    loop {
        let (remaining, new) = (nodes.status(nodes.remaining)?, nodes.status(nodes.new)?);
        let sources = remaining.resources.iter();
        let pairs = sources.filter_map(|source| Some([source, new.resource(&source.name)?]));
        let pairs = Vec::from_iter(pairs.filter(|pair| !pair.iter().copied().any(is_stuck)));
        let all = || pairs.iter().flatten().copied();
        let bytes = pairs.iter().map(|[source, _]| progress_of(source));
        let (done, total) = bytes.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        // Progress never goes back, although the status lacks a finished resync until the voters record it.
        let done = done.max(shown.unwrap_or(0)).min(total);
        if total > 0 && shown.replace(done) != Some(total) {
            progress.show(done, total);
        }
        let mut peers = all().flat_map(|status| &status.peers);
        // `hold_off_seconds` is set while a peer that was lost repeatedly must stay connected for some time before it
        // counts as in sync again.
        let will_retry = peers.any(|peer| peer.hold_off_seconds.is_some());
        if will_retry || all().flat_map(resyncs).next().is_some() {
            stall = Deadline::after(Timeout::Change);
        }
        if all().all(is_mirrored) || stall.is_over() {
            return Ok(());
        }
        if !was_paused && all().any(|status| status.sync_paused) {
            was_paused = true;
            nodes.context.tell(
                "a resync is paused; on the node that has paused it: twinadm resume-sync all",
            );
        }
        if wait.pause().is_err() {
            let what = format!("{} is not in sync yet", nodes.new);
            return Err(Code::TimedOut
                .error(what, "the resync continues")
                .next("to wait for it, run the command again"));
        }
    }
}
