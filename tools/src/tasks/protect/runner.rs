//! Runs `guest protect` and `guest release` as a task, and recovers a task that has died while its guest was paused.
//!
//! A task is a command with a durable record in the daemons, which also excludes other commands on the same resource.
//! The user names only a domain, so this file first finds the resource: from the checkpoint of an interrupted run, from
//! the guest's configuration and disks, or as a new name. The record's subject, `UUID@HOST`, identifies the guest.
//!
//! The *checkpoint* is the command's saved state in that record. Its `hold` says that the command has paused the guest,
//! or started a paused QEMU only to copy. The last functions of this file serve `twinadm tasks --abandon`: they end the
//! block copies of an interrupted task, or name the command that takes it back.

use std::path::Path;

use serde_json::json;
use twinblk_api::{Code, ErrorReport, TaskKind, TaskRecord, exit};
use twinblk_host::rpc;
use twinblk_policy::guests::condition::Action;

use super::checkpoint::{Checkpoint, KEY, LegacyFile};
use super::mover::Mover;
use super::plan::{Facts, transfers_of};
use super::refusal::ProtectRefusal;
use super::steps::retire_old_disks;
use super::{rename, survey};
use crate::client;
use crate::context::{Context, Failure};
use crate::tasks::guest::defined::source_name;
use crate::tasks::guest::disk::check_name;
use crate::tasks::guest::settle;
use crate::tasks::hosts::Hosts;
use crate::tasks::task::{self, Intent, Task};

/// Separates the guest's UUID from the host in a task's subject. The recorded paths and the paused QEMU belong to one
/// host, so only that host may resume the task.
const SUBJECT_SEPARATOR: char = '@';

/// Runs `work` as a task on the guest's resource. `named` is `--resource`, the name for a resource that `protect`
/// creates. `directory` is `--to` of `release`.
pub(super) fn run(
    context: &Context,
    kind: TaskKind,
    domain: &str,
    named: Option<&str>,
    directory: Option<&Path>,
    work: impl FnOnce(&Hosts<'_>, &Task, Facts) -> Result<u8, Failure>,
) -> Result<u8, Failure> {
    let hosts = Hosts::find(context, "guest")?;
    check_name(domain)?;
    let host = client::query(context, rpc::host())?;
    let action = match kind {
        TaskKind::Release => Action::Release,
        _ => Action::Protect,
    };
    // libvirt does not answer about a guest whose QEMU is slow to exit.
    settle(context, &hosts.libvirt, domain, action)?;
    // A first survey, before the task begins, only finds the resource. The checkpoint of an interrupted run is in its
    // task's record, or in a file if an older version wrote it.
    let mut initial = survey::facts(&hosts, domain)?;
    let legacy = LegacyFile::of(Path::new(&host.state_dir), initial.domain.uuid());
    let subject = format!("{}{SUBJECT_SEPARATOR}{}", initial.domain.uuid(), hosts.here);
    initial.checkpoint = legacy.read()?;
    for record in active_tasks(context, &subject)? {
        initial.checkpoint = task::data_of(&record, KEY)?.or(initial.checkpoint);
    }
    // The default name of a new resource must avoid those that unfinished commands for other guests have chosen.
    let others = task::unfinished(context)?.into_iter();
    let others = others.filter(|other| other.kind == TaskKind::Protect && other.subject != subject);
    initial.claimed = others.map(|other| other.resource).collect();
    let resource_of = |facts: &Facts| match (action, facts.own_name()) {
        (Action::Release, None) => Err(ProtectRefusal::NotProtected.report(domain)),
        _ => Ok(facts.resource_name(named)),
    };
    // A `release` of a guest without a resource is a harmless repetition, unless `--to` names a directory that holds
    // none of its disks.
    let is_released = directory.is_none_or(|directory| {
        let directory = std::path::absolute(directory).unwrap_or_default();
        let mut paths = initial.domain.all_disks().filter_map(survey::path_of);
        paths.any(|path| path.parent() == Some(directory.as_path()))
    });
    context.note(json!({ "domain": domain }));
    if kind == TaskKind::Release && initial.own_name().is_none() && is_released {
        return context.unchanged(&format!(
            "{domain} is a plain guest of {} already",
            hosts.here
        ));
    }
    let resource = resource_of(&initial)?;
    context.note(json!({ "resource": resource }));
    let intent = Intent::new(kind, &resource).subject(&subject);
    task::run(context, intent, |task| {
        if let Some(checkpoint) = legacy.read()? {
            checkpoint.save(task)?;
            if !context.dry_run {
                legacy.remove()?;
            }
        }
        // If the domain was renamed in libvirt, update its name in the resource's configuration.
        rename::follow(&hosts, task, &initial, &resource, action)?;
        // Survey again: this task may have waited for another one that has changed the files or the guest.
        let hosts = Hosts::find(context, "guest")?;
        settle(context, &hosts.libvirt, domain, action)?;
        let facts = Facts {
            checkpoint: task.data(KEY)?,
            claimed: initial.claimed.clone(),
            ..survey::facts(&hosts, domain)?
        };
        // The exclusion covers one resource, and another command may have chosen a different one for this guest.
        let has_rival = active_tasks(context, &subject)?
            .iter()
            .any(|record| record.resource != resource);
        if has_rival || resource_of(&facts)? != resource {
            let what = format!("{domain} is left to another command");
            let report = Code::Busy.error(what, "that one has chosen another resource for it");
            let steps = ["twinadm tasks", "then run the command again"];
            return Err(report.steps(steps).into());
        }
        work(&hosts, task, facts)
    })
}

/// The tasks on this subject that still run, or were interrupted and have a checkpoint.
fn active_tasks(context: &Context, subject: &str) -> Result<Vec<TaskRecord>, ErrorReport> {
    let mut all = task::unfinished(context)?;
    all.retain(|record| {
        record.subject == subject && (!record.is_interrupted() || record.data.contains_key(KEY))
    });
    Ok(all)
}

/// Resumes the guest that an interrupted task has paused, or stops the QEMU that it has started only to copy.
///
/// # Errors
/// If the guest has to stay paused for now.
pub(crate) fn recover(context: &Context, record: &TaskRecord) -> Result<u8, Failure> {
    task::run(context, Intent::recovery(record), |task| {
        let Some(mut checkpoint) = task.data::<Checkpoint>(KEY)? else {
            // Without a checkpoint the guest was not paused. Clear the undo entry that makes the daemon call this.
            task.set_undo(&[])?;
            return Ok(exit::OK);
        };
        let hosts = Hosts::find(context, "guest")?;
        let uuid = uuid_of(record);
        match survey::facts(&hosts, uuid) {
            Ok(facts) => {
                let mut pivoted = transfers_of(&facts, &checkpoint);
                pivoted.retain(|transfer| transfer.is_done(&facts.domain));
                Mover::new(&hosts, task, &facts, &mut checkpoint).recover(&pivoted)?;
                // The guest runs again, so a failed rename is ignored here. The repeated command reports it.
                retire_old_disks(&hosts, task, uuid, &checkpoint.resource).ok();
            }
            Err(report) if report.id == Code::NoSuchGuest => checkpoint.hold = None,
            Err(report) => return Err(report.into()),
        }
        checkpoint.save(task)?;
        Ok(exit::OK)
    })
}

/// The names, in the guest, of the disks that an interrupted task was copying.
pub(crate) fn copied_disks(record: &TaskRecord) -> Result<Vec<String>, ErrorReport> {
    Ok(task::data_of::<Checkpoint>(record, KEY)?.map_or_else(Vec::new, |begun| begun.disks))
}

fn uuid_of(record: &TaskRecord) -> &str {
    let mut parts = record.subject.split(SUBJECT_SEPARATOR);
    parts.next().unwrap_or_default()
}

/// Whether `record` is an interrupted `protect` or `release` whose copies may go on in libvirt, and whose host can end
/// them. A host of version 0.5.0 cannot; its checkpoints lack `is_partial`.
pub(crate) fn may_copy(record: &TaskRecord) -> bool {
    let begun = task::data_of::<Checkpoint>(record, KEY).ok().flatten();
    record.is_interrupted() && begun.is_some_and(|begun| begun.is_partial.is_some())
}

/// The facts about the guest of an interrupted task of this host; `None` if libvirt no longer has it.
fn facts_of(hosts: &Hosts<'_>, record: &TaskRecord) -> Result<Option<Facts>, ErrorReport> {
    let checkpoint = task::data_of(record, KEY)?;
    match survey::facts(hosts, uuid_of(record)) {
        Err(report) if report.id == Code::NoSuchGuest => Ok(None),
        facts => Ok(Some(Facts {
            checkpoint,
            ..facts?
        })),
    }
}

/// The arguments of twinadm that take back an interrupted `protect` of this host, if its guest still has its old disks.
pub(crate) fn take_back_command(
    context: &Context,
    record: &TaskRecord,
) -> Result<Option<Vec<String>>, Failure> {
    let facts = facts_of(&Hosts::find(context, "tasks --abandon")?, record)?;
    let command = |facts: Facts| {
        let name = facts.domain.name();
        let end_of_options = name.starts_with('-').then_some("--");
        let words = ["guest", "release"].into_iter().chain(end_of_options);
        words.chain([name]).map(str::to_owned).collect()
    };
    Ok(facts.filter(Facts::has_partial_resource).map(command))
}

/// Ends the copies that an interrupted task of this host has left running in libvirt.
pub(crate) fn end_copies(context: &Context, record: &TaskRecord) -> Result<(), Failure> {
    let hosts = Hosts::find(context, "tasks --abandon")?;
    let Some(facts) = facts_of(&hosts, record)? else {
        return Ok(());
    };
    let checkpoint = facts.checkpoint.iter();
    for transfer in checkpoint.flat_map(|begun| transfers_of(&facts, begun)) {
        let (target, domain) = (&transfer.target, &facts.domain);
        let mirror = domain.disk(target).and_then(|disk| disk.mirror.as_ref());
        if mirror.is_some_and(|mirror| mirror.destination.as_ref() == Some(&transfer.to)) {
            hosts.domain(domain.uuid()).cancel_block_job(target)?;
            let copy = source_name(&transfer.to);
            context.tell_result(&format!(
                "the copy of {target} is ended; {copy} is incomplete and unused"
            ));
        }
    }
    Ok(())
}
