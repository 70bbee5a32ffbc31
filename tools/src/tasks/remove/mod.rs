//! `twinadm remove`: ends a resource on both data nodes, and for all voters.
//!
//! ```text
//! checks → Verb::End: the voters commit a last view → each node: down, metadata erased → each node: out of the files
//! ```
//!
//! A view is the state of a resource that the voters have agreed on: its Primary and its in-sync replicas. The last
//! view is the point of no return. After it no node serves the resource again, not even one that was away, and every
//! other step can be repeated. What such a node still has is a "left-over", which `--left-over` removes.
//!
//! This file has the command, and the part that each node runs in a worker ([`run_part`]). The disks and their
//! data are kept; `guest delete` ([`guest`]) deletes them, too.

mod belongings;
mod guest;
mod plan;

use std::collections::BTreeSet;
use std::path::Path;

use replicator::types::NodeId;
use twinblk_api::text::quoted;
use twinblk_api::{
    Code, ErrorReport, PartReport, RemoveStep, ResourceStatus, TaskKind, Verb, exit,
};
use twinblk_host::config::{Config, ResourceConfig};
use twinblk_host::libvirt::Libvirt;
use twinblk_host::{disk_guard, lvm};

pub(crate) use self::belongings::delete_part;
pub(crate) use self::guest::delete_guest;
pub(super) use self::guest::delete_partial;
use self::plan::{Step, plan};
use crate::cli;
use crate::client::local::{self, no_such_resource};
use crate::client::orders::send_order;
use crate::context::{Context, Failure};
use crate::tasks::advice::shell_path;
use crate::tasks::config::adjust::apply_files;
use crate::tasks::config::edit::take_out;
use crate::tasks::config::guest_rules;
use crate::tasks::guest::defined::defined_with_export;
use crate::tasks::provision::{answering, known, part_report, request_part};
use crate::tasks::replica::create_md::is_device;
use crate::tasks::replica::metadata::erase_replica;
use crate::tasks::resource::own_superblock;
use crate::tasks::snapshot::check_no_snapshots;
use crate::tasks::task::{self, Intent, Task, with_texts};

/// A key in the task's record, set once the voters have recorded the end and a node has erased its metadata. After the
/// last step nothing else shows that the resource existed.
const HAS_ENDED: &str = "ended";

/// What a node reports about the resource.
#[derive(Clone, Debug)]
enum NodeAnswer {
    /// The node does not answer.
    Away,
    /// The node does not know the resource.
    Nothing,
    Known(Box<ResourceStatus>),
}

/// What each data node reports.
type Survey<'a> = [(&'a str, NodeAnswer)];

fn statuses<'a>(found: &'a Survey<'a>) -> impl Iterator<Item = (&'a str, &'a ResourceStatus)> {
    found.iter().filter_map(|(node, there)| match there {
        NodeAnswer::Known(status) => Some((*node, &**status)),
        NodeAnswer::Away | NodeAnswer::Nothing => None,
    })
}

fn absent<'a>(found: &'a Survey<'a>) -> impl Iterator<Item = &'a str> {
    found
        .iter()
        .filter_map(|(node, answer)| matches!(answer, NodeAnswer::Away).then_some(*node))
}

/// The newest view that a node knows, and that node's status.
fn newest<'a>(found: &'a Survey<'a>) -> Option<(u64, &'a ResourceStatus)> {
    let views = statuses(found).filter_map(|(_, status)| Some((status.view?, status)));
    views.max_by_key(|(view, _)| *view)
}

/// Removes the resource.
///
/// # Errors
/// What was refused or failed. What is done stays done, and the command can be repeated.
pub(crate) fn remove(context: &Context, arguments: &cli::Remove) -> Result<u8, Failure> {
    let intent = Intent::new(TaskKind::Remove, &arguments.resource);
    task::run(context, intent, |task| run(context, task, arguments))
}

/// Asks both nodes, makes the checks, gets the confirmation, and performs the steps.
fn run(context: &Context, task: &Task, arguments: &cli::Remove) -> Result<u8, Failure> {
    let name = &arguments.resource;
    let config = context.load_config()?.config;
    let here = answering(context)?;
    check_no_node(context, &here)?;
    let mut found = Vec::new();
    for node in [NodeId::A, NodeId::B].map(|node| config.node_name(node)) {
        found.push((node, look(context, name, node)?));
    }
    if statuses(&found).next().is_none() {
        return match config.resource(name) {
            Some(_) => Err(not_loaded_error(name, &here).into()),
            None if task.data(HAS_ENDED)? == Some(true) => {
                context.tell_result(&format!("{name}: removed; its name can be used again"));
                Ok(exit::OK)
            }
            None if arguments.left_over => Err(no_such_resource(name).into()),
            None => match end_forgotten(context, task, name, &found) {
                Err(Failure::Report(report)) if report.id == Code::NoSuchResource => {
                    context.unchanged(&format!("there is no resource {name}; nothing is removed"))
                }
                result => result,
            },
        };
    }
    match arguments.left_over {
        true => check_left_over(name, &found)?,
        false => check(name, &found, arguments.yes_lose.as_deref())?,
    }
    let mut nodes = Vec::from_iter(found.iter().map(|(node, _)| *node));
    nodes.retain(|node| absent(&found).all(|away| away != *node));
    for node in &nodes {
        check_no_snapshots(context, node, name)?;
    }
    if !context.dry_run && !arguments.left_over {
        ask_for_yes(context, name, &found, arguments.yes_lose.as_deref())?;
    }
    if context.dry_run && !arguments.left_over {
        end(context, name, &found)?;
    }
    let steps = with_texts(plan(&nodes, arguments.left_over), |step| step.text(name));
    let mut may_be_newest = false;
    task.perform(&steps, |step| match *step {
        Step::End => end(context, name, &found),
        Step::OnNode(node, step) => {
            let resource = name.clone();
            let report = request_part(context, node, Verb::RemovePart { resource, step })?;
            may_be_newest |= report.may_be_newest;
            for did in report.steps {
                context.tell_result(&format!("{node}: {did}"));
            }
            if step == RemoveStep::Erase {
                task.set_data(HAS_ENDED, &true)?;
            }
            Ok(())
        }
    })?;
    tell_removed(context, &config, name, &found, may_be_newest);
    Ok(exit::OK)
}

/// Prints the result, with what is left to the administrator: the disks, other guests' rules, and an absent node.
fn tell_removed(
    context: &Context,
    config: &Config,
    name: &str,
    found: &Survey<'_>,
    may_be_newest: bool,
) {
    context.tell_result(&format!("{name}: removed; its name can be used again"));
    if let Some([volume]) = config.resource(name).map(|own| own.volumes.as_slice()) {
        let disk = |node: &str| {
            let replica = volume.replica(config.node_id(node)?);
            Some(replica.disk.display().to_string())
        };
        let disks = found
            .iter()
            .filter_map(|(node, _)| Some((*node, disk(node)?)));
        for line in kept_disk_messages(name, &disks.collect::<Vec<_>>(), found, may_be_newest) {
            context.tell_result(&line);
        }
    }
    if let Some(guest) = config.resource(name).and_then(|own| own.guest.as_ref()) {
        for other in guest_rules::naming(config, &[&guest.domain]) {
            context.tell_result(&format!(
                "{}: take {} out of its `after` and `apart-from`",
                other.name, guest.domain
            ));
        }
    }
    for node in absent(found) {
        let copy = format!("its copy of {name} will never be served again");
        context.tell_result(&format!(
    "{node} is away: {copy}; to remove that once {node} is back: twinadm remove {name} --left-over"
));
    }
}

/// Refuses `--node`: there is no removal on one node alone.
fn check_no_node(context: &Context, here: &str) -> Result<(), ErrorReport> {
    let Some(node) = context.node.as_ref().filter(|node| *node != here) else {
        return Ok(());
    };
    let what = format!("a resource is removed on both nodes, not on {node} alone");
    let why = "afterwards no node serves it, wherever you run this command";
    Err(Code::BadCommandLine
        .error(what, why)
        .next("if that is what you want, leave --node out"))
}

fn look(context: &Context, name: &str, node: &str) -> Result<NodeAnswer, ErrorReport> {
    match known(context, name, node) {
        Ok(Some(status)) => Ok(NodeAnswer::Known(Box::new(status))),
        Ok(None) => Ok(NodeAnswer::Nothing),
        Err(report) if report.id == Code::NodeUnreachable => Ok(NodeAnswer::Away),
        Err(report) => Err(report),
    }
}

/// The error for a resource that is in the local files, but that no daemon has loaded.
fn not_loaded_error(name: &str, here: &str) -> ErrorReport {
    let what = format!("the daemons do not know {name} yet");
    let why = format!("it is in the files of {here}, but these were not applied yet");
    Code::NoSuchResource
        .error(what, why)
        .next(format!("twinadm adjust {name}, then run the command again"))
}

/// Ends a resource that is in no file any more, but that the voters may still remember. The voters need proof that no
/// node serves it. Only its last Primary can give that, unless the view records that an operator has stopped the
/// resource (a "hold"). The last Primary is unknown here, so each node is tried.
fn end_forgotten(
    context: &Context,
    task: &Task,
    name: &str,
    found: &Survey<'_>,
) -> Result<u8, Failure> {
    if let Some(node) = absent(found).next() {
        return Err(absent_node_error(name, node).into());
    }
    let steps = [(Step::End, Step::End.text(name))];
    if context.dry_run {
        end_through_any_node(context, name, found)?;
    }
    task.perform(&steps, |_| end_through_any_node(context, name, found))?;
    context.tell_result(&format!(
        "{name}: it was in no file any more; now its name can be used again"
    ));
    Ok(exit::OK)
}

fn end_through_any_node(context: &Context, name: &str, found: &Survey<'_>) -> Result<(), Failure> {
    let mut refused = None;
    for (node, _) in found {
        match end_on(context, node, name) {
            Ok(()) => return Ok(()),
            // The vote's outcome is open. Report that, since a refusal by the next node would hide it.
            Err(Failure::Report(report)) if report.is_undecided() => {
                return Err(Failure::Report(report));
            }
            Err(failure) => refused = Some(failure),
        }
    }
    Err(refused.unwrap_or_else(|| no_such_resource(name).into()))
}

/// The error if a node is away: none of the others can say whether it has the last good copy.
fn absent_node_error(name: &str, away: &str) -> ErrorReport {
    let what = format!("{name} is not removed");
    let why =
        format!("it is in no file here, and {away}, which is away, may have the latest writes");
    Code::NodeUnreachable.error(what, why)
        .next(format!("bring {away} back, then: twinadm remove {name}"))
        .next(format!(
            "or put {name} back into the files and run twinadm adjust; this then says what would be lost: twinadm \
             remove {name}"
        ))
}

/// Refuses `--left-over` if any node knows a view for this name, which then belongs to a live resource. Each node
/// checks its own stored votes again before it erases anything.
fn check_left_over(name: &str, found: &Survey<'_>) -> Result<(), ErrorReport> {
    let mut known = statuses(found);
    let Some((node, view)) = known.find_map(|(node, status)| Some((node, status.view?))) else {
        return Ok(());
    };
    let what = format!("{name} is not a left-over");
    let why = format!("{node} knows a resource with that name: its view is {view}");
    Err(Code::ResourceExists.error(what, why).next(format!(
        "to see what a node still has of an older one, and what to do: twinadm status {name}"
    )))
}

/// Refuses to remove a resource that is in use, or the only record of where the newest data are. Pure.
fn check(name: &str, found: &Survey<'_>, yes_lose: Option<&str>) -> Result<(), ErrorReport> {
    let again = format!("then: twinadm remove {name}");
    for (node, status) in statuses(found) {
        let clients = status.nbd_clients();
        let serves = status.is_primary();
        let idle = &status.idle_clients;
        if !serves && clients == 0 && idle.is_empty() {
            continue;
        }
        let why = match (clients, serves) {
            (0, _) if !idle.is_empty() => {
                let names = idle.join(", ");
                format!("{names} has it on {node}, and will connect again")
            }
            (0, _) => format!("{node} is Primary of it"),
            (1, _) => format!("something uses it on {node}"),
            (clients, _) => format!("{clients} clients use it on {node}"),
        };
        let what = format!("{name} is not removed");
        let mut report = Code::StillServed.error(what, why);
        let is_used = clients > 0 || !idle.is_empty();
        if let Some(guest) = status.guest.as_ref().filter(|_| is_used) {
            report = report.next(format!("stop its {}: twinadm stop {name}", guest.noun()));
        } else if is_used {
            report = report.next("shut down the guest that uses it");
        }
        if clients == 0 && !serves {
            report = report.next(format!(
                "or, if that process no longer uses it, remove .{name}.guests beside its NBD socket on {node}"
            ));
        }
        if serves {
            report = report.next(format!("twinadm secondary {name} --node {node}"));
        }
        return Err(report.next(again));
    }
    // No reachable node knows a view, so the absent node may have the only good copy.
    let newest = newest(found);
    if newest.is_none()
        && !statuses(found).any(|(_, status)| status.removed)
        && yes_lose != Some(&format!("{name}@0"))
        && let Some(away) = absent(found).next()
    {
        let why = format!(
            "no view of it is known here, and {away}, which is away, may have the only good copy"
        );
        return Err(Code::LastGoodCopy
            .error(format!("{name} is not removed"), why)
            .next(format!("bring {away} back, {again}"))
            .next(format!(
                "if nothing on it is needed: twinadm remove {name} --yes-lose={name}@0"
            )));
    }
    // With only one replica in sync, the view is the only record of which disk is the good one.
    let Some((view, [only])) = newest.map(|(view, status)| (view, &status.in_sync[..])) else {
        return Ok(());
    };
    let word = format!("{name}@{view}");
    if yes_lose == Some(&word) {
        return Ok(());
    }
    let what = format!("{name} is not removed");
    let why = format!(
        "in view {view} only the disk of {only} is in sync, and afterwards nothing records which of the two is the \
         good one"
    );
    Err(Code::LastGoodCopy.error(what, why)
        .next(format!(
            "to make both disks equal first: twinadm up {name} on both nodes, twinadm primary {name} --node {only}, \
             twinadm wait-sync {name}, twinadm secondary {name} --node {only}"
        ))
        .next(format!("if nothing on it is needed: twinadm remove {name} --yes-lose={word}")))
}

/// Requires a confirmation, since a mistyped name could otherwise remove the resource of a guest that is merely off.
fn ask_for_yes(
    context: &Context,
    name: &str,
    found: &Survey<'_>,
    yes_lose: Option<&str>,
) -> Result<(), ErrorReport> {
    let Some((view, _)) = newest(found) else {
        return Ok(());
    };
    // A confirmation of an earlier view, or of an earlier resource with that name, does not count.
    let typed = yes_lose == Some(format!("{name}@{view}").as_str());
    let step = format!("{name}: erase its metadata on both nodes and remove it permanently");
    if typed || context.agrees(&step) {
        return Ok(());
    }
    let what = format!("{name} is not removed until you confirm it");
    let why =
        "its metadata is erased on both nodes, and no node serves it again; its disks are kept";
    Err(Code::NeedsYes
        .error(what, why)
        .next(format!("twinadm remove {name} --yes")))
}

/// Messages that say which of the kept disks is current, and how to adopt it again, since nothing records that
/// afterwards. No disk is recommended if `may_be_newest`, which means that an out-of-sync disk may have newer data, or
/// if a node is away.
fn kept_disk_messages(
    name: &str,
    disks: &[(&str, String)],
    found: &Survey<'_>,
    may_be_newest: bool,
) -> Vec<String> {
    let Some((view, newest)) = newest(found) else {
        return Vec::new();
    };
    if may_be_newest || absent(found).next().is_some() {
        return vec![format!(
            "{name}: each disk may have data that the other one lacks; if you need it after all, delete only the disk \
             that you do not need, then, with the other one: twinadm adopt {name} --source NODE:DISK"
        )];
    }
    let counts = |node: &str| newest.in_sync.iter().any(|other| other == node);
    let served = |node: &str| newest.view_primary.as_deref() == Some(node);
    let (good, old): (Vec<_>, Vec<_>) = disks.iter().partition(|(node, _)| counts(node));
    let best = good.iter().find(|(node, _)| served(node)).or(good.first());
    let old = old.into_iter().map(|(node, disk)| {
        format!("{node}: {disk} is old: it lacks everything written since view {view}")
    });
    let best = best.map(|(node, disk)| {
        format!(
            "{name}: if you need it after all, keep the disk on {node}, and delete only the one on the other node; \
             then: twinadm adopt {name} --source {}", quoted(&format!("{node}:{disk}"))
        )
    });
    old.chain(best).collect()
}

/// Asks the resource's last Primary to have the voters record its end, since only that node can prove that the resource
/// is not served. If it does not answer, another node is asked, which succeeds if the view records that an operator has
/// stopped the resource.
fn end(context: &Context, name: &str, found: &Survey<'_>) -> Result<(), Failure> {
    let served =
        statuses(found).find(|(node, status)| status.view_primary.as_deref() == Some(node));
    let node = served.or_else(|| statuses(found).next());
    node.map_or(Ok(()), |(node, _)| end_on(context, node, name))
}

/// Sends the request to end the resource to `node`. A dry run only asks whether `node` would accept it.
fn end_on(context: &Context, node: &str, name: &str) -> Result<(), Failure> {
    let resource = name.to_owned();
    let (there, verb) = (context.at(node), Verb::End { resource });
    match context.dry_run {
        true => Ok(crate::client::dry_run::steps(&there, &verb).map(drop)?),
        false => send_order(&there, name, verb).map(drop),
    }
}

/// The shell commands with which the administrator can delete the disks: `remove` never runs `lvremove` or `rm` itself.
fn disks_left(resource: &ResourceConfig, node: NodeId) -> String {
    let paths: BTreeSet<&Path> = resource.replica_paths(node).map(AsRef::as_ref).collect();
    let mut commands = ["lvremove", "wipefs -a", "rm"].map(|verb| vec![verb.to_owned()]);
    let [volumes, devices, files] = &mut commands;
    for path in paths {
        match lvm::Volume::of(path) {
            Some(_) => volumes.push(shell_path(path)),
            // Of a disk or partition, only the contents can be deleted.
            None if is_device(path) => devices.push(shell_path(path)),
            None => files.push(shell_path(path)),
        }
    }
    let needed = commands.iter().filter(|words| words.len() > 1);
    Vec::from_iter(needed.map(|words| words.join(" "))).join("; ")
}

/// One node's part of `remove`, which its daemon runs in a worker.
pub(crate) fn run_part(
    context: &Context,
    name: &str,
    step: RemoveStep,
) -> Result<PartReport, ErrorReport> {
    let step = match step {
        RemoveStep::Erase => erase,
        RemoveStep::Forget => forget,
    };
    let explain = |failure| match failure {
        Failure::Report(report) => *report,
        _ => {
            let what = format!("{name} is not removed on {}", context.local_node());
            let why = "a step failed; the log of its daemon says why";
            Code::PartFailed.error(what, why)
        }
    };
    step(context, name).map_err(explain)
}

/// Whether the disks of this node may hold data that no other disk has, according to their metadata: a guest wrote to
/// them directly, or they had data when the resource was new, and nobody has said that these may be lost.
fn may_be_newest(resource: &ResourceConfig, node: NodeId) -> bool {
    let own = own_superblock(resource, node);
    own.is_some_and(|own| own.has_outside_writes() || own.is_protected())
}

/// Takes this node's replica down and erases its metadata. The report says what remains: the disks, and any domain that
/// is defined with the resource.
fn erase(context: &Context, name: &str) -> Result<PartReport, Failure> {
    let here = context.local_node();
    let mut report = part_report(0, Vec::new());
    let steps = &mut report.steps;
    if known(context, name, &here)?.is_some_and(|status| status.up) {
        let down = Verb::Down {
            resource: name.to_owned(),
            force: false,
        };
        send_order(context, name, down)?;
        steps.push(format!("{name} is down"));
    }
    let config = context.load_config()?.config;
    if let Some(resource) = config.resource(name) {
        let node = local::data_node(&config, &here)?;
        report.may_be_newest = may_be_newest(resource, node);
        steps.extend(erase_replica(&config, resource, node)?);
        if report.may_be_newest {
            steps.push("its disks may have data that no other disk has".to_owned());
        }
        let disks = Vec::from_iter(resource.data_disks(node).cloned());
        let (libvirt, what) = (Libvirt::of(config.node(node)), "the disks are kept");
        steps.push(
            match disk_guard::check_unused(&libvirt, &disks, None, what) {
                Ok(()) => format!(
                    "{what}; if nothing on them is needed any more: {}",
                    disks_left(resource, node)
                ),
                Err(refusal) => format!("{what}; do not delete them: {}", refusal.why),
            },
        );
        steps.extend(domain_left(&config, resource, node));
    }
    Ok(report)
}

/// The message about a libvirt domain of this node that is still defined with the removed resource.
fn domain_left(config: &Config, resource: &ResourceConfig, node: NodeId) -> Option<String> {
    let (name, here) = (&resource.name, config.node_name(node));
    let own = resource.guest.iter().find(|guest| guest.service.is_none());
    // The empty name exempts no domain from the search.
    let domain = match defined_with_export(config.node(node), name, "") {
        Ok(domain) => domain?,
        Err(report) => {
            return Some(format!(
                "{} may still be defined: {}",
                own?.domain, report.why
            ));
        }
    };
    Some(match own.is_some_and(|guest| guest.domain == domain) {
        true => format!(
            "{domain} stays defined; to delete it with its UEFI variables and TPM state, on {here}: virsh undefine --nvram {}",
            quoted(&domain)
        ),
        false => format!("{domain} is still defined with {name}, and cannot start any more"),
    })
}

/// Takes the resource out of this node's files, and has the daemon drop it.
fn forget(context: &Context, name: &str) -> Result<PartReport, Failure> {
    let steps = take_out(&context.config_dir, name)?;
    match apply_files(context, Some(name.to_owned()), false) {
        // An earlier run may have removed it already.
        Err(report) if report.id != Code::NoSuchResource => Err(report.into()),
        _ => Ok(part_report(0, steps)),
    }
}

#[cfg(test)]
mod tests {
    use replicator::meta::MetaOptions;
    use replicator::types::Role;
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use replicator::meta::layout::SUPERBLOCK_OFFSETS;
    use replicator::meta::{NewReplica, Superblock};
    use replicator::types::{BlockCount, ReplicaId, VolumeId, VolumeRow};
    use twinblk_host::config::{FileKind, SourceFile, parse};

    use super::*;
    use crate::render::samples;
    use test_common::TestDir;

    fn status(in_sync: &[&str], role: Role, clients: u32) -> NodeAnswer {
        let mut status = samples::healthy().resources.remove(1);
        status.view = Some(7);
        status.role = Some(role);
        status.in_sync = in_sync.iter().map(ToString::to_string).collect();
        status.volumes[0].nbd_clients = clients;
        NodeAnswer::Known(Box::new(status))
    }

    fn refused(there: [NodeAnswer; 2], yes: Option<&str>) -> Option<(Code, Vec<String>)> {
        let [a, b] = there;
        let found = [("kvm-a", a), ("kvm-b", b)];
        let report = check("vm-web", &found, yes).err()?;
        Some((report.id, report.next))
    }

    #[test]
    fn what_is_used_anywhere_stays_and_the_way_out_is_told() {
        let both = ["kvm-a", "kvm-b"];
        let idle = || status(&both, Role::Secondary, 0);
        assert_eq!(refused([idle(), idle()], None), None);
        assert_eq!(refused([idle(), NodeAnswer::Away], None), None);
        let (id, next) = refused([idle(), status(&both, Role::Primary, 0)], None).unwrap();
        assert_eq!(id, Code::StillServed);
        assert_eq!(next[0], "twinadm secondary vm-web --node kvm-b");
        let (_, next) = refused([status(&both, Role::Primary, 1), NodeAnswer::Away], None).unwrap();
        assert!(next[0].ends_with("twinadm stop vm-web"), "{next:?}");
        assert!(refused([idle(), status(&both, Role::Secondary, 1)], None).is_some());
        // A guest that has not used its disk since the daemon restarted.
        let NodeAnswer::Known(mut quiet) = idle() else {
            panic!("its status is known");
        };
        quiet.idle_clients = vec!["process 7".to_owned()];
        let (_, next) = refused([idle(), NodeAnswer::Known(quiet)], None).unwrap();
        assert!(next[1].contains(".vm-web.guests"), "{next:?}");
    }

    #[test]
    fn the_only_good_copy_is_forgotten_only_once_its_view_is_typed() {
        let only = || [status(&["kvm-a"], Role::Secondary, 0), NodeAnswer::Away];
        let (id, next) = refused(only(), None).unwrap();
        assert_eq!(id, Code::LastGoodCopy);
        assert!(next[1].ends_with("--yes-lose=vm-web@7"), "{next:?}");
        assert!(refused(only(), Some("vm-web@6")).is_some());
        assert!(refused(only(), Some("vm-web@7")).is_none());
    }

    #[test]
    fn the_way_back_is_said_once_and_never_of_an_old_disk() {
        let disks = ["kvm-a", "kvm-b"].map(|node| (node, format!("/dev/{node}")));
        let said = |in_sync: &[&str], may_be_newest| {
            let there = || status(in_sync, Role::Secondary, 0);
            let found = [("kvm-a", there()), ("kvm-b", there())];
            kept_disk_messages("vm-web", &disks, &found, may_be_newest)
        };
        let both = said(&["kvm-a", "kvm-b"], false);
        assert!(
            both.len() == 1 && both[0].contains("--source kvm-"),
            "{both:?}"
        );
        // A guest wrote to the disk that the view does not count on.
        let unclear = said(&["kvm-a"], true).concat();
        assert!(
            !unclear.contains("is old") && !unclear.contains("kvm-a"),
            "{unclear}"
        );
        let one = said(&["kvm-a"], false);
        assert!(one[0].starts_with("kvm-b: /dev/kvm-b is old"), "{one:?}");
        assert!(one[1].ends_with("--source kvm-a:/dev/kvm-a"), "{one:?}");
        // Story: kvm-b has the only copy and is off, and the first `primary` was given on kvm-a by mistake.
        let known = status(&["kvm-a"], Role::Secondary, 0);
        let found = [("kvm-a", known), ("kvm-b", NodeAnswer::Away)];
        let unread = kept_disk_messages("vm-web", &disks, &found, false).concat();
        assert!(
            !unread.contains("is old") && unread.contains("adopt vm-web"),
            "{unread}"
        );
    }

    /// Story: the second volume left the resource, and later a guest wrote to the first one's disk directly.
    #[test]
    fn metadata_that_name_a_volume_that_left_still_tell_what_a_guest_wrote() {
        let file = |kind, text: &str| SourceFile {
            kind,
            path: String::new(),
            text: text.to_owned(),
        };
        let files = [
            file(
                FileKind::Cluster,
                include_str!("../../../../docs/examples/twinblk.toml"),
            ),
            file(
                FileKind::Resources,
                include_str!("../../../../docs/examples/resources.d/vm-web.toml"),
            ),
        ];
        let mut resource = parse(&files).unwrap().config.resources.remove(0);
        resource.volumes.truncate(1);
        let dir = TestDir::new("left");
        let path = dir.join("meta");
        let first = &mut resource.volumes[0];
        first.replicas[NodeId::A.index()].meta = Some(path.clone());
        let sizes = [(first.id, BlockCount(64)), (VolumeId(9), BlockCount(64))];
        let row = VolumeRow::new(&sizes).unwrap();
        let mut superblock = Superblock::blank(NewReplica {
            resource: row.identity(resource.id()),
            volume: sizes[0].0,
            node: NodeId::A,
            replica: ReplicaId(1),
            size: BlockCount(128),
            options: MetaOptions::with_slots(0),
            zero_proven: false,
        });
        superblock.row = Some(row);
        let meta = File::create(&path).unwrap();
        let mut is_newest = || {
            for offset in SUPERBLOCK_OFFSETS {
                meta.write_all_at(&superblock.encode(), offset.0).unwrap();
            }
            superblock.note_outside_writes(false);
            may_be_newest(&resource, NodeId::A)
        };
        assert_eq!([is_newest(), is_newest()], [false, true]);
    }

    #[test]
    fn unknown_never_permits_removing_a_resource() {
        test_common::assert_unknown_never_permits(|[are_both_in_sync, is_typed]| {
            let (in_sync, view): (&[&str], _) = match are_both_in_sync {
                Some(true) => (&["kvm-a", "kvm-b"], Some(7)),
                Some(false) => (&["kvm-b"], Some(7)),
                None => (&[], None),
            };
            let mut here = status(in_sync, Role::Secondary, 0);
            if let NodeAnswer::Known(status) = &mut here {
                status.view = view;
            }
            let typed = is_typed
                .map(|is_right| format!("vm-web@{}", view.unwrap_or(0) + u64::from(!is_right)));
            refused([here, NodeAnswer::Away], typed.as_deref()).is_none()
        });
    }
}
