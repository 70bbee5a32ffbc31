//! Dispatches the subcommands of `twinadm snapshot`, and implements `create`, `list` and `remove`.
//!
//! Each host keeps its own *copy* of a snapshot. A host that is away misses a creation or a removal, so two different
//! snapshots may end up with the same name (*namesakes*). `create` and `remove` run as tasks: commands with a durable
//! record, which exclude conflicting ones.

use serde_json::{Value, json};
use twinblk_api::text::brief_list;
use twinblk_api::{
    Code, ErrorReport, NewSnapshot, SnapshotHosts, SnapshotKind, TaskKind, exit, rfc3339_seconds,
};

use super::clone::{check_no_unfinished_clone, clone};
use super::rollback::rollback;
use super::{Coverage, Listing, ReplicaPair, list, list_on, list_own, remove_on};
use crate::cli::{self, SnapshotName, SnapshotVerb};
use crate::client::orders;
use crate::context::{Context, Failure};
use crate::render::tasks::table;
use crate::tasks::task::{self, Intent, Task};

/// Carries out a verb of `snapshot`.
///
/// # Errors
/// What was refused or failed.
pub(crate) fn snapshot(context: &Context, verb: &SnapshotVerb) -> Result<u8, Failure> {
    match verb {
        SnapshotVerb::Create(arguments) => {
            let SnapshotName { resource, name } = &arguments.snapshot;
            let intent = Intent::new(TaskKind::Snapshot, resource).subject(name);
            task::run(context, intent, |task| create(context, task, arguments))
        }
        SnapshotVerb::List(arguments) if arguments.resource == "all" => list_all(context),
        SnapshotVerb::List(arguments) => put_listing(
            context,
            &arguments.resource,
            &list_own(context, &arguments.resource)?,
        ),
        SnapshotVerb::Remove(arguments) => {
            let intent =
                Intent::new(TaskKind::SnapshotRemove, &arguments.resource).subject(&arguments.name);
            task::run(context, intent, |task| remove(context, task, arguments))
        }
        SnapshotVerb::Rollback(arguments) => rollback(context, arguments),
        SnapshotVerb::Clone(arguments) => clone(context, arguments),
    }
}

/// Takes a snapshot on both hosts, or on the only one that is in sync. Refuses the name of an unusable or
/// partial snapshot.
fn create(context: &Context, task: &Task, arguments: &cli::SnapshotCreate) -> Result<u8, Failure> {
    let SnapshotName { resource, name } = &arguments.snapshot;
    let listing = list(context, resource)?;
    if let Some((node, found)) = listing.named(name).next() {
        let what = format!("{resource} has a snapshot {name} already");
        let is_usable = listing.named(name).all(|(_, copy)| copy.state.is_usable());
        // A failed attempt may have left one host's copy behind, and a host in sync is to have one, too.
        let is_partial = listing.named(name).count() == 1
            && listing.away.is_empty()
            && ReplicaPair::of(context, resource)?.sole_replica().is_none();
        if is_usable && !is_partial && listing.namesakes(name).is_none() {
            check_same_size(&listing, arguments)?;
            let taken = rfc3339_seconds(found.unix_millis);
            context.note(as_json(resource, &listing));
            return context.unchanged(&format!("{what}, of {taken}; no new one is taken"));
        }
        let next = format!("choose another name, or: twinadm snapshot remove {resource} {name}");
        let only = if is_partial { " only" } else { "" };
        let why = format!("it is on {node}{only}");
        return Err(Code::SnapshotExists.error(what, why).next(next).into());
    }
    if let Some(node) = listing.away.first() {
        check_not_left_on(context, node, &arguments.snapshot)?;
    }
    let nodes = ReplicaPair::of(context, resource)?;
    let (hosts, place) = match nodes.sole_replica() {
        Some(node) => (SnapshotHosts::UpToDate, format!("{node} only")),
        None => (SnapshotHosts::Both, "both hosts".to_owned()),
    };
    // It is one step, since the Primary's daemon completes or undoes it whatever happens to this process.
    let step = format!("{resource}: take the snapshot {name} on {place}");
    task.perform(&[(hosts, step)], |hosts| {
        take(context, arguments, hosts.clone()).map(drop)
    })?;
    Ok(exit::OK)
}

/// Refuses a `--size` other than the initial size of the existing snapshot. Only thick snapshots have a size.
fn check_same_size(listing: &Listing, arguments: &cli::SnapshotCreate) -> Result<(), ErrorReport> {
    let SnapshotName { resource, name } = &arguments.snapshot;
    let mut volumes = listing.named(name).flat_map(|(_, copy)| &copy.volumes);
    if arguments.size.is_none()
        || volumes.all(|volume| {
            volume.kind != SnapshotKind::Thick || volume.initial_bytes == arguments.size
        })
    {
        return Ok(());
    }
    let what = format!("{resource} has a snapshot {name} already");
    Err(Code::SnapshotExists
        .error(what, "it was taken with another --size")
        .next("leave --size out, since a snapshot grows by itself; or choose another name"))
}

/// Refuses a name that the absent `node` may still have, because it has missed that snapshot's removal.
fn check_not_left_on(
    context: &Context,
    node: &str,
    snapshot: &SnapshotName,
) -> Result<(), ErrorReport> {
    let SnapshotName { resource, name } = snapshot;
    let missed = task::unfinished(context)?.into_iter().find(|task| {
        task.kind == TaskKind::SnapshotRemove && (&task.resource, &task.subject) == (resource, name)
    });
    missed.map_or(Ok(()), |removal| {
        let what = format!("{node} may still have a snapshot {name} of {resource}");
        let report = Code::SnapshotExists.error(what, "it was away when that was removed");
        let abandon = format!("or, if it has none: twinadm tasks --abandon {}", removal.id);
        Err(report.next("choose another name").next(abandon))
    })
}

/// Takes the snapshot, warns about whatever it lacks, and prints its copies.
fn take(
    context: &Context,
    arguments: &cli::SnapshotCreate,
    hosts: SnapshotHosts,
) -> Result<u8, Failure> {
    let SnapshotName { resource, name } = &arguments.snapshot;
    let may_be_single = hosts != SnapshotHosts::Both;
    let new = NewSnapshot {
        name: name.clone(),
        hosts,
        room: arguments.size,
        freeze: !arguments.no_freeze,
        will_be_checked: false,
    };
    // `orders::snapshot` fetches the daemon's status. `Coverage` says whether the guest has disks outside the resource,
    // which the snapshot will lack.
    let status = orders::snapshot(context, Some(resource))?;
    let coverage = Coverage::ask(context, &status);
    let listing = super::create(context, resource, new)?;
    if may_be_single && let [(node, _)] = &listing.copies[..] {
        let what = format!("the snapshot {name} is on {node} only");
        let why = "the other host is away or not in sync, and a resync copies no snapshots";
        let next = "for a snapshot on both hosts, take another one once they are in sync";
        context.tell_warning(&Code::SnapshotAtRisk.error(what, why).next(next));
    }
    coverage.warn(context, &status, &format!("the snapshot {name}"));
    let copies = listing.named(name);
    for (node, _) in copies.filter(|(_, copy)| listing.lacks_guest_state(copy)) {
        context.tell_result(&format!(
            "{resource}: the copy on {node} lacks the guest's UEFI variables and TPM state, since [net] tls is \"off\""
        ));
    }
    put_listing(context, resource, &listing)
}

/// Prints a line for each resource that has snapshots. A host that is away is asked only once.
fn list_all(context: &Context) -> Result<u8, Failure> {
    let (mut documents, mut rows, mut away) = (Vec::new(), Vec::new(), Vec::new());
    let mut nodes = Vec::new();
    for resource in orders::snapshot(&context.here(), None)?.resources {
        // All resources have the same hosts, and finding those reads every configuration file.
        if nodes.is_empty() {
            nodes = ReplicaPair::of(context, &resource.name)?.names;
        }
        // If the resource was removed while this host was away, the peer's snapshots under that name belong to another
        // one.
        let is_local = resource.removed || !away.is_empty();
        let asked = if is_local { &nodes[..1] } else { &nodes[..] };
        let mut listing = list_on(context, &resource.name, asked)?;
        away.append(&mut listing.away);
        listing.away.clone_from(&away);
        documents.push(as_json(&resource.name, &listing));
        let copies = || listing.copies.iter().rev().map(|(_, copy)| copy);
        let mut names = Vec::from_iter(copies().map(|copy| &*copy.name));
        names.dedup();
        if let Some(newest) = copies().next() {
            let unusable = copies().find(|copy| !copy.state.is_usable());
            let state = unusable.unwrap_or(newest).state.word().to_owned();
            let taken = rfc3339_seconds(newest.unix_millis);
            let row = [resource.name, taken, state, brief_list(&names)];
            rows.push((row, Vec::new()));
        }
    }
    let head = ["RESOURCE", "NEWEST", "STATE", "SNAPSHOTS"];
    context.put_as(&documents, &table(head, rows.into_iter()))?;
    tell_unlisted(context, &away);
    Ok(exit::OK)
}

fn tell_unlisted(context: &Context, away: &[String]) {
    for node in away {
        context.tell(&format!(
            "{node} is away or too old, so its snapshots are not listed"
        ));
    }
}

fn as_json(resource: &str, listing: &Listing) -> Value {
    let copies = listing.copies.iter().map(|(node, info)| {
        let mut copy = json!(info);
        copy["node"] = json!(node);
        copy
    });
    json!({"resource": resource, "snapshots": Vec::from_iter(copies), "away": listing.away})
}

fn put_listing(context: &Context, resource: &str, listing: &Listing) -> Result<u8, Failure> {
    let all = as_json(resource, listing);
    let head = ["NAME", "NODE", "TAKEN", "CONSISTENCY", "STATE", "USED"];
    let rows = listing.copies.iter().map(|(node, info)| {
        let used = info.volumes.iter().filter_map(|own| own.used_percent).max();
        [
            info.name.clone(),
            node.clone(),
            rfc3339_seconds(info.unix_millis),
            info.consistency.word().to_owned(),
            info.state.word().to_owned(),
            used.map_or("-".to_owned(), |percent| format!("{percent}%")),
        ]
    });
    context.put_as(&all, &table(head, rows.map(|row| (row, Vec::new()))))?;
    tell_unlisted(context, &listing.away);
    Ok(exit::OK)
}

/// Removes the copies on both hosts, or on the one named with `--on`. Fails afterwards if a host was away, or a
/// namesake was spared.
fn remove(context: &Context, task: &Task, arguments: &cli::SnapshotRemove) -> Result<u8, Failure> {
    let cli::SnapshotRemove { resource, name, on } = arguments;
    let mut listing = list_own(context, resource)?;
    if let Some(only) = on {
        if !ReplicaPair::of(context, resource)?.names.contains(only) {
            let what = format!("{only} has no snapshots");
            let why = "it is no data node of this cluster";
            return Err(Code::NoSuchNode.error(what, why).into());
        }
        listing.copies.retain(|(node, _)| node == only);
        listing.away.retain(|node| node == only);
    }
    listing.check_unambiguous(resource, name, &format!("no snapshot {name} is removed"))?;
    // Spare a usable namesake: the user may be following the advice to remove an invalid snapshot of that name.
    let mut namesakes = listing.namesakes(name).into_iter().flatten();
    let spared_node = namesakes
        .find(|(_, copy)| copy.state.is_usable())
        .map(|(node, _)| node);
    crate::tasks::disk_guard::check_snapshots(context, listing.named(name))?;
    let describe = |node| format!("{node}: remove the snapshot {name} of {resource}");
    let copies = listing
        .named(name)
        .filter(|(node, _)| Some(node) != spared_node);
    let steps = Vec::from_iter(copies.map(|(node, _)| (node, describe(node))));
    if steps.is_empty() {
        if listing.away.is_empty() {
            let place = on.as_ref().map_or("either host", String::as_str);
            return context.unchanged(&format!("{resource} has no snapshot {name} on {place}"));
        }
        let mut report = listing.missing(resource, name);
        if let Some(only) = on {
            report.why = format!("{only} is away");
        }
        return Err(report.into());
    }
    let snapshot = SnapshotName {
        resource: resource.clone(),
        name: name.clone(),
    };
    check_no_unfinished_clone(task::unfinished(context), &snapshot)?;
    task.perform(&steps, |node| Ok(remove_on(context, resource, name, node)?))?;
    if let Some(node) = spared_node {
        let what = format!("only the unusable one of two snapshots called {name} is removed");
        let why = format!("{node} has another one, taken while the other host was away");
        let next = format!("to remove that too: twinadm snapshot remove {resource} {name}");
        return Err(Code::SnapshotExists.error(what, why).next(next).into());
    }
    if let Some(node) = listing.away.first() {
        let what = format!("the snapshot {name} is removed on {} only", listing.here);
        let report = Code::NodeUnreachable.error(what, format!("{node} is away"));
        let next = format!("run the command again when {node} is back");
        return Err(report.next(next).into());
    }
    let place = on.as_ref().map(|node| format!(" on {node}"));
    let place = place.unwrap_or_default();
    context.tell_result(&format!(
        "{resource}: the snapshot {name} is removed{place}"
    ));
    Ok(exit::OK)
}
