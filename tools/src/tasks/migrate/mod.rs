//! `guest migrate-in` and `guest migrate-out`: QEMU copies one disk while the guest writes, and goes on with the copy.
//!
//! The previous disk is never written to, so the administrator can go back to it. `migrate-in` renames ("retires") it,
//! so that a backup job which still copies it fails instead of saving stale data.
//!
//! QEMU's switch to the copy is the *pivot*. `migrate-in` copies into a replicated volume, and `migrate-out` to a
//! device or file. Each runs as a task, a command with a durable record, so that repeating it finishes an interrupted
//! run.

pub(crate) mod fitness;
mod plan;

use std::path::Path;

use serde_json::json;
use twinblk_api::text::quoted;
use twinblk_api::{ErrorReport, ResourceStatus, TaskKind, TaskRecord, TaskState, exit};
use twinblk_host::config::Config;
use twinblk_host::files::{create_private, make_private, sync_parent};
use twinblk_policy::guests::definition::Backing;

use self::fitness::{
    check_export_unused, check_may_leave_resource, check_no_other_guest, check_path_unused,
    check_resource, inspect_destination, resource_with_guest,
};
use self::plan::{Destination, Step, plan};
use crate::cli::selector::VolumeName;
use crate::cli::{CopyInto, CopyTo, GuestDisk};
use crate::client::orders::{only_resource, snapshot};
use crate::context::{Context, Failure};
use crate::tasks::clear_text::{cipher_of_disk, replicas_of};
use crate::tasks::exposure::{Location, check_stays_encrypted};
use crate::tasks::guest::defined::{defined_with_export, is_export_of, local_export};
use crate::tasks::guest::disk::{LibvirtDisk, RelatedCommands, unfit};
use crate::tasks::guest::{
    EXPORT_TUNING, Endpoint, TUNING, backing_of_path, driver, socket_of, vhost_user,
};
use crate::tasks::hosts::Hosts;
use crate::tasks::old_disks;
use crate::tasks::replica::create_md::failed as path_failed;
use crate::tasks::task::{self, Intent, Task, with_texts};

/// `guest migrate-in`.
///
/// # Errors
/// If the resource or the guest's disk is not fit for it, or libvirt gives up. The guest then runs on from its
/// old disk.
pub(crate) fn migrate_in(context: &Context, order: &CopyInto) -> Result<u8, Failure> {
    let name = VolumeName::parse(&order.into.resource)?.resource;
    let intent = Intent::new(TaskKind::Protect, name).subject(subject(&order.into.disk));
    task::run(context, intent, |task| copy_in(context, task, order))
}

/// The name of the disk in the task's record.
fn subject(disk: &GuestDisk) -> String {
    format!("{} of {}", disk.target, disk.domain)
}

/// For `guest bind` and `unbind`, which switch a disk without copying it: refuses if the last copy of this disk has
/// begun but not succeeded, since its destination may be incomplete. `kind` is `Protect` for the copies of
/// `migrate-in`, and `Release` for those of `migrate-out`.
pub(crate) fn check_no_partial_copy(
    context: &Context,
    kind: &TaskKind,
    disk: &GuestDisk,
) -> Result<(), ErrorReport> {
    // `bind` and `unbind` change no disk, and must work without a daemon.
    let tasks = task::of_both_hosts(context).unwrap_or_default().operations;
    let subject = subject(disk);
    let Some(copy) = partial_copy(&tasks, kind, &subject).filter(|_| !context.yes) else {
        return Ok(());
    };
    let why = format!(
        "its last copy (task {}) has not succeeded, so the destination may be incomplete",
        copy.id
    );
    Err(unfit(&format!("{subject} stays as it is"), &why)
        .next("start the guest, and repeat the copy")
        .next("or, if the new disk has all its data: run the same command with --yes"))
}

/// The latest copy task of this disk, if it has begun and not succeeded.
fn partial_copy<'a>(
    tasks: &'a [TaskRecord],
    kind: &TaskKind,
    subject: &str,
) -> Option<&'a TaskRecord> {
    let is_done = |task: &TaskRecord| task.state == TaskState::Done;
    let copies = tasks
        .iter()
        .filter(|task| task.kind == *kind && task.subject == subject);
    // A copy that was refused has no step, and has changed nothing.
    let last = copies
        .filter(|task| task.step.is_some() || is_done(task))
        .max_by_key(|task| task.started_unix_millis)?;
    (!is_done(last)).then_some(last)
}

/// Checks the disk and the volume, copies and pivots, rewrites the guest's definition, and renames the old disk.
fn copy_in(context: &Context, task: &Task, order: &CopyInto) -> Result<u8, Failure> {
    let (arguments, yes_lose) = (&order.into, &order.yes_lose);
    let config = context.load_config()?.config;
    let named = VolumeName::parse(&arguments.resource)?;
    let (name, export) = (named.resource, &named.export());
    let status = snapshot(context, Some(name))?;
    let resource = only_resource(&status)?;
    let found = LibvirtDisk::look(context, &config, &status.node, &arguments.disk)?;
    vhost_user::check_copy(&found)?;
    let path = socket_of(context, &config, name)?;
    let backing = |format: &str| Endpoint::nbd(&path, export).backing(format, EXPORT_TUNING);
    let hosts = &Hosts::of(context, config.clone(), found.node);
    let retire = || old_disks::retire(hosts, task, &arguments.disk.domain, |_| true);

    context.note(json!({ "domain": arguments.disk.domain, "target": arguments.disk.target, "resource": name }));
    // If the disk is on the volume already, only the steps after the pivot are left.
    if found.is_export(export, &path) {
        let code = finish_after_pivot(context, task, &found, backing, export)?;
        if !context.dry_run {
            retire()?;
        }
        return Ok(code);
    }
    let RelatedCommands { bind, .. } = RelatedCommands::of(&found, &arguments.resource);
    found.check_guest_running(&format!(
        "or, without a copy, only if {export} has its newest data: {bind}"
    ))?;
    if resource_with_guest(context, &config, |resource, _| resource == name)?.is_some() {
        return Err(has_guest_error(&found, resource, named).into());
    }
    let node = config.node(found.node);
    let other = defined_with_export(node, name, &arguments.disk.domain)?;
    check_no_other_guest(context, &found, name, other)?;
    check_export_unused(&found, named)?;
    check_resource(context, resource, named, &found, &path, yes_lose.as_deref())?;
    if !order.decrypt.yes_decrypt {
        let only = resource.volumes.first().map_or(0, |volume| volume.volume);
        let replicas = replicas_of(hosts, name, named.number.unwrap_or(only), &[])?;
        check_encryption(hosts, &found, replicas)?;
    }
    let backing = backing("raw");
    let steps = steps(Destination::Unused, &found, &format!("into {export}"));
    task.perform(&steps, |step| {
    if *step == Step::Define {
        found.define_copy(context, &backing)?;
        return Ok(retire()?);
    }
    // Record the old disk for its later rename, unless it is a twinblk volume itself.
    let source = found.defined.top.source.as_ref();
    if source.and_then(local_export).is_none() {
        old_disks::note(task, [(arguments.disk.target.clone(), found.path())])?;
    }
    let disk = found.name();
    context.tell(&format!("{disk}: copying it into {export}; the guest keeps running"));
    let next = format!(
        "the guest continues on its old disk; the copy in {export} is incomplete: never `bind` it, but run this \
             command again"
    );
    let copy = Endpoint::nbd_for_pivot(&path, export).backing("raw", EXPORT_TUNING);
    found.copy_to(&copy, next).map_err(|report| {
        // A record with data would count as interrupted, although nothing is left to finish.
        let now = LibvirtDisk::look(context, &config, &status.node, &arguments.disk);
        if now.is_ok_and(|now| !now.is_export(export, &path)) {
            old_disks::forget(task).ok();
        }
        report.into()
    })
})?;
    context.tell_result(&format!(
        "{} is {export} now\n\
         next: when it suits, shut the guest down and start it (a reboot from within is not enough): only then it \
         waits while a daemon restarts, and can follow {name} to the other host (/usr/share/doc/twinblk/guests.md)",
        found.name()
    ));
    Ok(exit::OK)
}

/// The refusal of a resource for which twinblk starts a guest at a failover.
fn has_guest_error(
    found: &LibvirtDisk<'_>,
    resource: &ResourceStatus,
    named: VolumeName<'_>,
) -> ErrorReport {
    let (name, domain) = (named.resource, &found.disk.domain);
    let what = format!("{} is not copied into {name}", found.name());
    let why = format!(
        "{name} has a guest already: after a failure that guest would be started from an incomplete copy"
    );
    let is_own = resource.guest.iter().any(|guest| guest.domain == *domain);
    if is_own && named.number > Some(0) {
        let protect = format!("twinadm guest protect {}", quoted(domain));
        return unfit(&what, &why).next(format!("to copy it to a new volume: {protect}"));
    }
    unfit(&what, &why).steps([
        format!("twinadm down {name} on both nodes, take [resource.{name}.guest] out of its files"),
        format!(
            "then on both: twinadm adjust, twinadm up {name}; here: twinadm primary {name}, and this command again"
        ),
    ])
}

/// `guest migrate-out`.
///
/// # Errors
/// If the place is not fit for it, or libvirt gives up. The guest then runs on from the resource.
pub(crate) fn migrate_out(context: &Context, order: &CopyTo) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let (disk, subject) = (&order.to.disk, subject(&order.to.disk));
    let found = LibvirtDisk::here(context, &config, disk)?;
    let source = found.defined.top.source;
    let mut names = config
        .resources
        .iter()
        .map(|resource| resource.name.clone());
    let name = names.find(|name| {
        source
            .as_ref()
            .is_some_and(|source| is_export_of(source, name))
    });
    // A task is filed under a resource. After the pivot, only the record of the interrupted task names it. For a disk
    // that is on no resource, the disk's own name is used.
    let recorded = || {
        let mut records = task::unfinished(context).ok()?.into_iter();
        records.find(|record| record.subject == subject)
    };
    let name = name
        .or_else(|| Some(recorded()?.resource))
        .unwrap_or_else(|| subject.clone());
    let intent = Intent::new(TaskKind::Release, &name).subject(&subject);
    task::run(context, intent, |task| {
        copy_out(context, task, &config, order)
    })
}

/// Checks the destination, creates it if it is a new file, copies and pivots, and rewrites the guest's definition.
fn copy_out(
    context: &Context,
    task: &Task,
    config: &Config,
    order: &CopyTo,
) -> Result<u8, Failure> {
    let arguments = &order.to;
    let path = arguments.path.to_string_lossy();
    let found = LibvirtDisk::here(context, config, &arguments.disk)?;
    vhost_user::check_copy(&found)?;
    let backing = |format: &str| backing_of_path(&arguments.path, driver(format, TUNING));
    context.note(
        json!({ "domain": arguments.disk.domain, "target": arguments.disk.target, "path": path }),
    );
    if found.is_at(&arguments.path) {
        return finish_after_pivot(context, task, &found, backing, &path);
    }
    let words = RelatedCommands::of(&found, &path);
    found.check_guest_running(&format!(
        "or, without a copy, only if its newest data is there: {}",
        words.unbind
    ))?;
    check_may_leave_resource(context, config, &found, &arguments.path)?;
    check_path_unused(&found, &arguments.path)?;
    if !order.decrypt.yes_decrypt {
        let hosts = &Hosts::of(context, config.clone(), found.node);
        check_encryption(hosts, &found, [Location::here(&arguments.path)])?;
    }
    let len = found.len()?;
    let destination = inspect_destination(config, &found, order, len)?;
    let failed = |error| path_failed(&arguments.path, &error);
    let carry_out = |step| match step {
        Step::CreateFile => create_image(&arguments.path, len).map_err(failed),
        Step::CopyAndPivot => {
            make_private(&arguments.path).map_err(failed)?;
            let if_incomplete = format!(
                "the guest continues on its old disk; the copy in {path} is incomplete: never `unbind` to it, but \
                 run this command again with --yes-overwrite={}",
                quoted(&path)
            );
            found.copy_to(&backing("raw"), if_incomplete)
        }
        Step::Define => found.define_copy(context, &backing("raw")),
    };
    let steps = steps(destination, &found, &format!("to {path}"));
    task.perform(&steps, |step| Ok(carry_out(*step)?))?;
    context.tell_result(&format!("{} is {path} now", found.name()));
    Ok(exit::OK)
}

/// Creates a sparse file that only its owner can read. Fails if the path exists.
fn create_image(path: &Path, len: u64) -> std::io::Result<()> {
    create_private(path)?.set_len(len)?;
    sync_parent(path)
}

/// The steps of a copy, each with its line for a dry run. `place` reads `into VOLUME` or `to PATH`.
fn steps(destination: Destination, found: &LibvirtDisk<'_>, place: &str) -> Vec<(Step, String)> {
    with_texts(plan(destination), |step| match step {
        Step::CopyAndPivot => format!("{}: copied {place} while it runs", found.name()),
        Step::Define if destination == Destination::InUse => {
            format!("{}: complete its definition", found.name())
        }
        Step::CreateFile | Step::Define => String::new(),
    })
}

/// Rewrites the definition for a disk that is already on `place`, as after a command that was killed after the pivot.
fn finish_after_pivot(
    context: &Context,
    task: &Task,
    found: &LibvirtDisk<'_>,
    backing: impl Fn(&str) -> Backing,
    place: &str,
) -> Result<u8, Failure> {
    let backing = backing(&found.defined.top.format);
    // A guest that runs on a volume needs the settings for it, even if the task of its copy was abandoned.
    let lacks_settings =
        found.path().is_none() && found.running.is_some() && !found.is_defined_with(&backing);
    let text = format!("{} is {place} already; nothing is copied", found.name());
    // `previous` is the interrupted task that this command resumes. Without one, there is nothing to finish.
    if task.previous().is_none() && !lacks_settings {
        return context.unchanged(&text);
    }
    task.perform(&steps(Destination::InUse, found, place), |_| {
        Ok(found.define(context, &backing)?)
    })?;
    context.tell_result(&text);
    Ok(exit::OK)
}

/// Refuses to copy an encrypted disk of a running guest into clear text.
fn check_encryption(
    hosts: &Hosts<'_>,
    found: &LibvirtDisk<'_>,
    targets: impl IntoIterator<Item = Location>,
) -> Result<(), ErrorReport> {
    let live = found.running.as_deref().unwrap_or_default();
    let cipher = cipher_of_disk(hosts, live, &found.disk.target)?;
    check_stays_encrypted(hosts.context, &found.name(), cipher, targets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_partial_from_its_first_step_until_one_succeeds() {
        let mut tasks = Vec::new();
        let mut is_partial_after = |state, step: Option<&str>| {
            let mut task = TaskRecord::new(TaskKind::Protect, "web");
            (task.subject, task.state, task.step) =
                ("vda of web".to_owned(), state, step.map(str::to_owned));
            tasks.push(task);
            assert_eq!(partial_copy(&tasks, &TaskKind::Protect, "vdb of web"), None);
            partial_copy(&tasks, &TaskKind::Protect, "vda of web").is_some()
        };
        assert!(!is_partial_after(TaskState::Failed, None));
        assert!(is_partial_after(TaskState::Interrupted, Some("copy")));
        assert!(is_partial_after(TaskState::Failed, None));
        assert!(!is_partial_after(TaskState::Done, None));
    }
}
