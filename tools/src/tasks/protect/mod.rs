//! `guest protect` moves the disks of an ordinary libvirt guest to a replicated resource, while it runs, and makes it
//! fail over. `guest release` moves them back to local image files.
//!
//! ```text
//! survey ── facts ──▶ plan (pure) ── steps ──▶ steps ──▶ provision, apply, the daemons
//!                       └─▶ refusal              └─▶ mover ◀── actions ── switchover (pure)
//! ```
//!
//! This file has the two commands and what they print. A command that is run again after an interruption finds its
//! position in the state of the guest and the resource, and in its checkpoint, which the daemons store. The disks that
//! a guest leaves are only read, and then renamed.

mod added_disks;
mod attach;
mod checkpoint;
mod domain;
mod handoff;
mod image;
mod mover;
mod plan;
mod preparation;
mod reconnect_delay;
mod refusal;
mod rename;
mod runner;
mod steps;
mod survey;
mod switchover;
#[cfg(test)]
mod tests;

use replicator::types::Failover;
use serde_json::json;
use twinblk_api::text::quoted;
use twinblk_api::{ErrorReport, TaskKind, exit};
use twinblk_host::config::Config;
use twinblk_host::libvirt::Xml;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::VhostUse;

pub(crate) use self::attach::attach_volume;
use self::domain::Domain;
pub(crate) use self::handoff::run_handoff;
use self::plan::{Facts, Plan, Step, is_on};
use self::preparation::Preparation;
pub(crate) use self::rename::check_new_name;
pub(crate) use self::runner::{copied_disks, end_copies, may_copy, recover, take_back_command};
use self::steps::Executor;
use self::survey::NoMigration;
use crate::cli::{Protect, Release};
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};
use crate::tasks::advice::amend;
use crate::tasks::guest::fit::{DiskPolicy, removal_notes};
use crate::tasks::guest::replication::Replication;
use crate::tasks::hosts::Hosts;
use crate::tasks::provision::check_in_pools;
use crate::tasks::task::{Task, lines_of};
use crate::tasks::transport::with_transport_of_other_disks;

/// `guest protect`.
///
/// # Errors
/// A refusal, before anything is changed; or what has failed, and then the command can be repeated.
pub(crate) fn protect(context: &Context, arguments: &Protect) -> Result<u8, Failure> {
    let (name, named) = (&arguments.domain, arguments.resource.as_deref());
    let work = |hosts: &Hosts<'_>, task: &Task, facts| run_protect(hosts, task, facts, arguments);
    runner::run(context, TaskKind::Protect, name, named, None, work)
}

/// Surveys the guest and both hosts, plans, offers to prepare the hosts, executes the plan, and reports the result.
/// Nothing is changed before the plan is accepted.
fn run_protect(
    hosts: &Hosts<'_>,
    task: &Task,
    mut facts: Facts,
    arguments: &Protect,
) -> Result<u8, Failure> {
    let (context, name) = (hosts.context, &arguments.domain);
    survey::for_added_disks(hosts, &mut facts)?;
    let mut preparation = Preparation::survey(hosts, name)?;
    let blockers = preparation.migration_blockers();
    let (protect_facts, no_migration) =
        survey::for_protect(hosts, &mut facts, arguments, blockers)?;
    let plan = plan::protect(&facts, &protect_facts).map_err(|refusal| refusal.report(name))?;
    let resource = &plan.checkpoint.resource;
    let uses_pools = |step: &Step| matches!(step, Step::CreateResource(_) | Step::AddVolumes(_));
    // No disk is created, so `--pool` can only be checked against the place of the existing disks.
    if !plan.steps.iter().any(uses_pools) {
        check_in_pools(context, &hosts.config, &arguments.pools, resource, None)?;
    }
    let mut executor = Executor::new(hosts, task, &facts, &plan);
    let preview = executor.preview()?;
    if !arguments.decrypt.yes_decrypt {
        executor.check_encryption()?;
    }
    if let Some(why) = why_no_failover(&hosts.config, resource) {
        context.tell_result(&format!(
            "{name}: it will not fail over automatically: {why}"
        ));
    }
    let policy = || {
        let replication = Replication::survey(context, &hosts.config, Some(resource));
        DiskPolicy::for_new_volumes(&replication, resource)
    };
    let disks = facts.domain.all_disks().filter(|_| !plan.steps.is_empty());
    let targets = Vec::from_iter(disks.map(|disk| disk.target.clone()));
    // Only at the first run, before twinblk manages the guest.
    if !facts.is_managed_by(resource) {
        warn_of_unsupported_tools(hosts, name, resource);
    }
    if context.dry_run {
        let policy = policy();
        let queues = policy.lines(&policy.fit("", &facts.domain.definition, &targets));
        let lines = [preparation.steps()?, lines_of(&preview), queues];
        return put_plan(context, &lines.concat());
    }
    // Remedies are fixes that the daemons apply to their hosts with the operator's consent, such as copying an image
    // that the peer lacks. If the list is different afterwards, a host was changed.
    let remedies = preparation.steps()?;
    preparation.offer(&lines_of(&preview))?;
    let has_prepared = preparation.steps().ok() != Some(remedies);
    // The guest's configuration table may set `migration` itself.
    let table = facts.guest_of(resource);
    let no_migration = no_migration.filter(|_| table.is_none_or(|table| table.migration.is_none()));
    if no_migration.is_some() {
        preparation.ignore_migration();
    }
    if plan.steps.is_empty() {
        let message = format!("{name} is protected already: twinadm status {resource}");
        context.tell_as(json!({ "changed": has_prepared }), &message)?;
    } else {
        let typed = quoted(name);
        let mut continue_hint = "run the command again to continue".to_owned();
        if !facts.is_managed_by(resource) {
            continue_hint += &format!(", or take it back: twinadm guest release {typed}");
        }
        context.tell(&format!(
            "{name}: protecting it as {resource}; after Ctrl-C, {continue_hint}"
        ));
        executor
            .run(&preview)
            .map_err(|failure| amend(failure, |report| report.next(continue_hint)))?;
        tell_protected(hosts, &facts, &plan, &preparation);
        if let Err(report) = fit_disks(hosts, &policy(), &facts.domain, resource, &targets) {
            let is_vhost_user = VhostUse::of(&facts.domain.definition)
                .on(resource)
                .is_used();
            let transport = if is_vhost_user { " vhost-user" } else { "" };
            let command = format!("twinadm guest transport {typed}{transport} --queue auto");
            let next = format!("{name} is protected; to fit its disks to the link: {command}");
            context.tell_warning(&report.next(next));
        }
    }
    if let Some(why) = no_migration {
        context.tell_result(&without_migration(hosts, name, &why));
    }
    preparation.tell_problems();
    Ok(exit::OK)
}

/// Gives the copied disks the transport (NBD or vhost-user) of the guest's other volumes, and the queue length and
/// cache mode that suit the replication link and the replicas. This comes last, since the guest is safe with any of
/// these settings. If it is interrupted, `twinadm doctor` notes what is left.
fn fit_disks(
    hosts: &Hosts<'_>,
    policy: &DiskPolicy,
    domain: &Domain,
    resource: &str,
    targets: &[String],
) -> Result<(), ErrorReport> {
    if !policy.may_change_disks() && !VhostUse::of(&domain.definition).is_used() {
        return Ok(());
    }
    let defined = hosts.domain(domain.uuid()).xml(Xml::Editable)?;
    let copied = domain.all_disks().filter(|disk| !is_on(disk, resource));
    let copied = Vec::from_iter(copied.map(|disk| disk.target.clone()));
    let switched = with_transport_of_other_disks(hosts, resource, &defined, &copied)?;
    let fitted = policy.fit(&defined, &switched, targets);
    policy.tell(hosts.context, &fitted);
    if fitted.xml != defined {
        hosts.libvirt.define(&fitted.xml)?;
        hosts.send_state(resource, domain.name())?;
    }
    Ok(())
}

/// `guest release`.
///
/// # Errors
/// As [`protect`].
pub(crate) fn release(context: &Context, arguments: &Release) -> Result<u8, Failure> {
    let name = &arguments.domain;
    let work = |hosts: &Hosts<'_>, task: &Task, facts| run_release(hosts, task, facts, arguments);
    let directory = arguments.directory.as_deref();
    runner::run(context, TaskKind::Release, name, None, directory, work)
}

/// Plans and executes the copy back to local files, and says what is left to the administrator. The resource is kept.
fn run_release(
    hosts: &Hosts<'_>,
    task: &Task,
    mut facts: Facts,
    arguments: &Release,
) -> Result<u8, Failure> {
    let (context, name) = (hosts.context, &arguments.domain);
    let release_facts = survey::for_release(hosts, &mut facts, arguments)?;
    let plan = plan::release(&facts, &release_facts).map_err(|refusal| refusal.report(name))?;
    let mut executor = Executor::new(hosts, task, &facts, &plan);
    let preview = executor.preview()?;
    if !arguments.decrypt.yes_decrypt {
        executor.check_encryption()?;
    }
    let targets = plan.checkpoint.disks.iter();
    for note in targets.flat_map(|target| removal_notes(&facts.domain.definition, target)) {
        context.tell_result(&note);
    }
    let repeat = |report: ErrorReport| report.next("run the command again to continue");
    executor
        .run(&preview)
        .map_err(|failure| amend(failure, repeat))?;
    context.tell_result(&format!(
        "{name} is a plain guest of {} now; to start it at boot: virsh autostart {}",
        hosts.here,
        quoted(name)
    ));
    if matches!(hosts.domain(name).condition(), Ok(Condition::IoError)) {
        context.tell_result(&format!(
            "{name} is paused on an I/O error, and twinblk no longer resumes it: virsh resume {}",
            quoted(name)
        ));
    }
    let resource = &plan.checkpoint.resource;
    if facts.has_partial_resource() {
        context.tell_result(&format!(
            "{resource} had only a partial copy, and is removed"
        ));
    } else if hosts.config.resource(resource).is_some() {
        context.tell_result(&format!(
            "{resource} is kept, and is no longer used; to remove it: twinadm secondary {resource}; then: twinadm remove {resource} --yes"
        ));
    }
    Ok(exit::OK)
}

/// The reason, as a phrase for the user, why this configuration does not fail the guest over automatically.
fn why_no_failover(config: &Config, resource: &str) -> Option<&'static str> {
    let resource = config.resource(resource);
    let guest = resource.and_then(|resource| resource.guest.as_ref());
    if config.arbitrator().is_none() {
        Some(
            "the cluster has no arbitrator, so its disks also wait for you if the other host fails",
        )
    } else if resource.is_some_and(|resource| resource.failover == Failover::Manual) {
        Some("its resource has failover = \"manual\"")
    } else if guest.is_some_and(|guest| !guest.start_on_failover) {
        Some("its table has on-failover = \"leave\"")
    } else {
        None
    }
}

/// Lists the tools that stop working on a protected guest. This is printed before the first change, since a nightly
/// backup job may go on reporting success without the disks.
fn warn_of_unsupported_tools(hosts: &Hosts<'_>, name: &str, resource: &str) {
    let peer = &hosts.peer;
    hosts.context.tell_result(&format!(
        "{name}: these tools do not work on a protected guest; use these verbs instead:\n  \
         virtnbdbackup, and any other backup of its image files: `backup {resource} --to DIR`\n  \
         libvirt's snapshots, and virt-clone: `snapshot create {resource} NAME`, `snapshot clone`\n  \
         resizing with libvirt or qemu-img: `resize {resource} --size SIZE --extend`\n  \
         libvirt's migration and autostart: `move {resource} {peer}`, `stop`, `start`\n  \
         deleting it in libvirt: `guest delete {}`",
        quoted(name)
    ));
}

/// Prints the success message, and a move that works now if there is one.
fn tell_protected(hosts: &Hosts<'_>, before: &Facts, plan: &Plan, preparation: &Preparation<'_>) {
    let (context, here, peer) = (hosts.context, &hosts.here, &hosts.peer);
    let (name, resource) = (before.domain.name(), &plan.checkpoint.resource);
    let promise = match why_no_failover(&hosts.config, resource) {
        None => format!("if {here} fails, it starts on {peer}"),
        Some(_) => format!("it can be started on {peer}, but not automatically"),
    };
    context.tell_result(&match preparation.local_storage() {
        [] if preparation.move_needs_restart() => format!(
            "{name} is protected: {promise}; to try it, with a reboot: twinadm move {resource} {peer} --restart"
        ),
        [] => format!("{name} is protected: {promise}; to try it: twinadm move {resource} {peer}"),
        places => format!(
            "the disks of {name} are replicated, but it runs only on {here}, which has the data in {}; for the ways to \
             change that: twinadm status {resource}",
            places.join(", ")
        ),
    });
}

/// The message that says why live migration is off, and how to turn it on.
fn without_migration(hosts: &Hosts<'_>, name: &str, why: &NoMigration) -> String {
    let Hosts { here, peer, .. } = hosts;
    let remedy = match why {
        NoMigration::Blocked(blockers) => {
            let lines = blockers.iter().map(|blocker| {
                format!(
                    "\n  why    {}\n  next   {}",
                    blocker.what,
                    blocker.next.join("; ")
                )
            });
            return format!(
                "{name}: live migration is off, so a move restarts it. To turn it on, fix this; then run this command again{}",
                String::from_iter(lines)
            );
        }
        NoMigration::NoTunnel => format!(
            "run this version of twinblkd on both {here} and {peer}, as separate machines with TLS and libvirt's \
             qemu:///system"
        ),
        NoMigration::OtherCpu => format!(
            "give it a processor model that both hosts have, since theirs differ: virsh edit {}",
            quoted(name)
        ),
    };
    format!(
        "{name}: live migration is off, so a move restarts it. To turn it on, {remedy}; then run this command again"
    )
}
