//! `replace-disk --pool`: creates the new disks, and replaces the old ones with them. Those are not deleted.

use std::path::Path;

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport, OperationKind};
use replicator::types::{DiskState, Role};

use super::plan::plan;
use super::{Created, Old, check_given_up, check_is_meant, run, works};
use crate::cli::selector::VolumeName;
use crate::cli::{self, NodeDisk};
use crate::client::local;
use crate::client::orders::{put_plan, snapshot};
use crate::context::{Context, Failure};
use crate::operations::config::apply::check_resource;
use crate::operations::provision::new_replica::{ReplicaDisks, order_like};
use crate::operations::provision::relocation::{NodePool, file_with_paths, first_free};
use crate::operations::replica::create_md::Forget;
use crate::operations::replica::metadata::worth;
use crate::operations::task::{self, Intent, Task};

pub(crate) fn replace_disk_in_pool(
    context: &Context,
    arguments: &cli::ReplaceDiskArgs,
    target: &cli::Pool,
) -> Result<u8, Failure> {
    let named = VolumeName::parse(&arguments.resource)?;
    let here = local::node_name(context, "replace-disk")?;
    let intent = Intent::new(OperationKind::ReplaceDisk, named.resource).subject(&here);
    task::run(context, intent, |task| {
        replace(&context.at(&here), task, named, arguments, target)
    })
}

fn replace(
    context: &Context,
    task: &Task,
    named: VolumeName<'_>,
    arguments: &cli::ReplaceDiskArgs,
    target: &cli::Pool,
) -> Result<u8, Failure> {
    let (name, here, config) = (
        named.resource,
        context.local_node(),
        context.load_config()?.config,
    );
    let resource = config
        .resource(name)
        .ok_or_else(|| local::no_such_resource(name))?;
    named.index_in(resource.volumes.iter().map(|it| it.id.0))?;
    let node = local::data_node(&config, &here)?;
    let pool = NodePool::new(&config, node, target)?;
    let old = Old {
        replica: worth(&config, resource, node),
        yes_discard: arguments.yes_discard,
        again: format!(
            "twinadm replace-disk {} --pool {}",
            arguments.resource,
            quoted(&target.place)
        ),
    };
    if check_given_up(context, name, &here, &old)? == Forget::Blank {
        check_without_view(context, name, config.node_name(node.peer()), &old)?;
    }
    check_resource(context, name)?;
    let known = snapshot(context, Some(name))?.resources.remove(0);
    let mut order = order_like(&known);
    (order.thin_pool, order.overcommits) = (pool.thin_pool(), context.yes);
    let candidate = |attempt| {
        let new = pool.relocated(resource, named.number, attempt);
        let paths = pool.paths(&new, named.number);
        let disks =
            ReplicaDisks::of(&new, node, &order)?.only(|path| paths.iter().any(|it| it == path));
        Ok::<_, ErrorReport>((new, paths, disks))
    };
    // Once the disks exist, their names look taken.
    let attempt = match task.data(&old.again)? {
        Some(attempt) => attempt,
        None => first_free(name, |attempt| candidate(attempt)?.2.are_free())?,
    };
    let (new, paths, disks) = candidate(attempt)?;
    let file = file_with_paths(context, &config, resource, &new)?;
    let advice = |disk: &Path| {
        format!(
            "if nothing on {} is needed, remove it; then: {}",
            disk.display(),
            old.again
        )
    };
    // Disks that the files name may have got data already; `run` checks them.
    let missing = disks.missing(|_| new == *resource, advice)?;
    let on_node = |path: &Path| NodeDisk {
        node: here.clone(),
        path: path.to_owned(),
    };
    let (old_paths, disk) = (pool.paths(resource, named.number), on_node(&paths[0]));
    if context.dry_run {
        let [release, metadata, take] =
            plan(known.role == Some(Role::Primary)).map(|step| step.text(name, &disk));
        let write = format!(
            "{name}: write the new paths into {}, and apply it",
            file.path().display()
        );
        return put_plan(
            context,
            &[missing.commands(), vec![release, write, metadata, take]].concat(),
        );
    }
    if works(&known, &on_node(&old_paths[0])) {
        check_is_meant(context, &known, &on_node(&old_paths[0]))?;
    }
    task.set_data(&old.again, &attempt)?;
    task.execute(&[missing.commands().join("\n")], |text| {
        text.lines().for_each(|line| context.tell(line));
        Ok(missing.create()?)
    })?;
    let confirmed = Context {
        yes: true,
        ..context.clone()
    };
    let created = Created {
        resource: &new,
        disks: &disks,
        again: &old.again,
    };
    let code = run(&confirmed, task, named, arguments, &disk, Some(&created))?;
    for path in old_paths.iter().filter(|it| !paths.contains(it)) {
        context.tell(&format!(
            "{name}: {} is no longer used; remove it once the copy has ended",
            path.display()
        ));
    }
    Ok(code)
}

/// Lets only a blank replica go, or an unreadable one whose peer serves. `create-md` sees only the new paths.
fn check_without_view(
    context: &Context,
    name: &str,
    peer: &str,
    old: &Old,
) -> Result<(), ErrorReport> {
    let may_go = match &old.replica {
        Some(replica) => replica.data_generation.is_none(),
        None => snapshot(&context.at(peer), Some(name))?
            .resources
            .iter()
            .any(|it| it.role == Some(Role::Primary) && it.disk(0) == Some(DiskState::UpToDate)),
    };
    if may_go {
        return Ok(());
    }
    let what = format!("the disk of {name} is not given up");
    let why = format!("it may be the only copy: this node does not know whether {peer} is in sync");
    Err(ErrorReport::new(ErrorId::LastGoodCopy, what, why)
        .next(format!("on both hosts: twinadm up {name}"))
        .next(format!("once it is served: {}", old.again)))
}
