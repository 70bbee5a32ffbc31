//! `twinadm replace-disk --pool`: creates new disks for this node's replica in a pool (a directory or an LVM volume
//! group), and then replaces the old disks with them, as the plain command does. The old disks are not deleted.
//!
//! The usual names may be taken, so numbered *attempts* give other names. The chosen attempt is saved in the task's
//! record before a disk is created, so that a repeated command continues with the same disks.

use std::path::Path;

use replicator::types::DiskState;
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, TaskKind};

use super::plan::plan;
use super::{OldReplica, Replacement, confirm_working_disk};
use crate::cli::selector::VolumeName;
use crate::cli::{self, NodeDisk};
use crate::client::local;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};
use crate::tasks::config::apply::check_resource;
use crate::tasks::hosts::Hosts;
use crate::tasks::provision::is_in_pool;
use crate::tasks::provision::new_replica::{NewReplicaDisks, replica_order_for};
use crate::tasks::provision::relocation::{NodePool, file_with_paths, first_free};
use crate::tasks::replica::create_md::Forget;
use crate::tasks::resource::status_of;
use crate::tasks::task::{self, Intent, Task};

pub(crate) fn replace_disk_in_pool(
    context: &Context,
    arguments: &cli::ReplaceDiskArgs,
    target: &cli::Pool,
) -> Result<u8, Failure> {
    let named = VolumeName::parse(&arguments.resource)?;
    let here = local::node_name(context, "replace-disk")?;
    let intent = Intent::new(TaskKind::ReplaceDisk, named.resource).subject(&here);
    task::run(context, intent, |task| {
        replace(&context.at(&here), task, arguments, target)
    })
}

/// Makes every check before it creates the disks, and then hands over to [`Replacement::run`].
fn replace(
    context: &Context,
    task: &Task,
    arguments: &cli::ReplaceDiskArgs,
    target: &cli::Pool,
) -> Result<u8, Failure> {
    let place = quoted(&target.place);
    let again = format!("twinadm replace-disk {} --pool {place}", arguments.resource);
    let survey = || Replacement::survey(context, arguments, &again);
    let replacement = survey()?;
    let (hosts, resource, number) = (&replacement.hosts, &replacement.listed, replacement.number);
    let (name, node) = (&resource.name, hosts.node);
    let pool = NodePool::new(&hosts.config, node, target)?;
    if replacement.is_done(task)? && has_moved(&replacement, &target.place)? {
        return replacement.tell_unchanged();
    }
    // This refuses if the peer lacks data. `Forget::Blank` means that it could not tell, since this node does not know
    // which replicas are in sync.
    if replacement.check_may_give_up()? == Forget::Blank {
        check_without_view(hosts, name, &replacement.old)?;
    }
    check_resource(context, name)?;
    let known = status_of(context, name)?;
    let mut order = replica_order_for(&known);
    (order.thin_pool, order.overcommits) = (pool.thin_pool(), context.yes);
    // For one attempt: the resource with its new paths, the list of those paths, and the disks to create there.
    let candidate = |attempt| {
        let new = pool.relocated(resource, number, attempt);
        let paths = pool.paths(&new, number);
        let disks = NewReplicaDisks::of(&new, node, &order)?
            .only(|path| paths.iter().any(|own| own == path));
        Ok::<_, ErrorReport>((new, paths, disks))
    };
    // Prefer the saved attempt: once its disks exist, their names look taken. It is stored under the command line
    // `again`, so a run with another pool does not use it.
    let attempt = match task.data(&again)? {
        Some(attempt) => attempt,
        None => first_free(name, |attempt| candidate(attempt)?.2.are_free())?,
    };
    let (new, paths, disks) = candidate(attempt)?;
    replacement.check_encryption(&known, &new)?;
    let file = file_with_paths(context, &hosts.config, resource, &new)?;
    let advice = |disk: &Path| {
        let disk = disk.display();
        format!("if nothing on {disk} is needed, remove it; then: {again}")
    };
    // Disks that the files name may have got data already; `run` checks them.
    let missing = disks.missing(context, |_| new == *resource, advice)?;
    let creation = missing.steps(&hosts.config, node);
    let on_node = |path: &Path| NodeDisk {
        node: hosts.here.clone(),
        path: path.to_owned(),
    };
    let (old_paths, disk) = (pool.paths(resource, number), on_node(&paths[0]));
    if context.dry_run {
        let [release, metadata, take] = plan(known.is_primary()).map(|step| step.text(name, &disk));
        let write = format!(
            "{name}: write the new paths into {}, and apply it",
            file.path().display()
        );
        let steps = [creation, vec![release, write, metadata, take]].concat();
        return put_plan(context, &steps);
    }
    confirm_working_disk(hosts, &known, &on_node(&old_paths[0]))?;
    task.set_data(&again, &attempt)?;
    task.execute(&[((), creation.join("\n"))], |(_, text)| {
        text.lines().for_each(|line| context.tell(line));
        Ok(missing.make()?)
    })?;
    // Survey again, since the confirmation may have taken long.
    let code = survey()?.run(task, &disk, &new, Some(&disks))?;
    for path in old_paths.iter().filter(|path| !paths.contains(path)) {
        context.tell(&format!(
            "{name}: {} is no longer used; remove it once the copy has ended",
            path.display()
        ));
    }
    Ok(code)
}

/// Whether this host has each selected volume in the pool `place`.
fn has_moved(replacement: &Replacement<'_>, place: &str) -> Result<bool, ErrorReport> {
    let (hosts, resource) = (&replacement.hosts, &replacement.listed);
    let (pool, name) = ((hosts.here.as_str(), place), &resource.name);
    for number in resource.volumes.iter().map(|volume| volume.id.0) {
        let is_selected = replacement.number.is_none_or(|named| named == number);
        if is_selected && !is_in_pool(hosts.context, &hosts.config, pool, name, Some(number))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// For a node that does not know which replicas are in sync: refuses unless the old replica never held data, or is
/// unreadable while the peer serves. `create-md` cannot check that, since it sees only the new paths.
fn check_without_view(hosts: &Hosts<'_>, name: &str, old: &OldReplica) -> Result<(), ErrorReport> {
    let peer = &hosts.peer;
    let may_go = match &old.replica {
        Some(replica) => replica.data_generation.is_none(),
        None => {
            let theirs = hosts.status_on(peer, name)?;
            theirs.is_primary() && theirs.disk(0) == Some(DiskState::UpToDate)
        }
    };
    if may_go {
        return Ok(());
    }
    let what = format!("the disk of {name} is not given up");
    let why = format!("it may be the only copy: this node does not know whether {peer} is in sync");
    Err(Code::LastGoodCopy
        .error(what, why)
        .next(format!("on both hosts: twinadm up {name}"))
        .next(format!("once it is served: {}", old.command)))
}
