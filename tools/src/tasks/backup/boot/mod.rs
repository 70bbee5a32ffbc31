//! `backup boot`: runs a backup's guest as a new libvirt domain. It needs no daemon and no configuration.
//!
//! ```text
//! guest's QEMU → overlay in NAME.boot/ → Unix socket → qemu-nbd --read-only → the backup's images
//! ```
//!
//! Invariants: libvirt never learns a path of the backup, so it changes no owner or label there, and QEMU's user needs
//! no access. Only `--discard` removes what the guest has written.
//!
//! A [`Survey`] gathers the state of the *instance* (the directory `NAME.boot`) and of its domain. `plan` derives the
//! missing steps from that, so the same command starts, restarts or completes the guest. A *pin* is a file in the
//! backup directory that keeps a *prune* from deleting the backup while an overlay depends on it.

mod disks;
mod instance;
mod plan;
mod refusal;
mod steps;
mod survey;

use serde_json::json;
use twinblk_api::{Code, exit};

use self::survey::Survey;
use super::error::printable;
use super::{files, pins};
use crate::cli::BackupBoot;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};

pub(crate) fn boot(context: &Context, arguments: &BackupBoot) -> Result<u8, Failure> {
    if context.node.is_some() {
        super::here(context, "backup boot")?;
    }
    let mut survey = match Survey::take(context, arguments) {
        Err(report) if arguments.discard && report.id == Code::NoSuchGuest => {
            return context.unchanged(&format!("nothing is discarded: {}", report.why));
        }
        survey => survey?,
    };
    let steps = plan::plan(survey.goal(), survey.facts());
    let name = &survey.instance.name.clone();
    if context.dry_run {
        let lines = steps.iter().map(|it| format!("{name}: {}", it.describe()));
        return put_plan(context, &Vec::from_iter(lines));
    }
    context.note(json!({ "changed": !steps.is_empty() }));
    let pin = pins::path(&arguments.dir, survey.record.number, &survey.record.uuid);
    // Pin the backup while the survey's shared lock still keeps a prune away. A failure is usually only a warning,
    // since a read-only backup directory must not prevent a recovery.
    if survey.backup.is_some()
        && survey.record.has_overlays
        && let Err(cause) = pins::create(&pin)
    {
        let what =
            format!("a prune elsewhere may drop the backup of {name} while that guest is off");
        let warning = Code::BackupNotPinned.error(what, cause.summary());
        // A new guest with network access is a real recovery, not a test: it will write data that exist nowhere else.
        if survey.draft.is_some() && survey.record.network.is_some() {
            let what = format!("{name} is not booted on this backup");
            let why = format!(
                "{}, and its writes would go with it: {}",
                warning.what, warning.why
            );
            let refusal = Code::GuestDiskUnfit.error(what, why);
            return Err(refusal.next("run the same command with --copy").into());
        }
        context.tell_warning(&warning.next(format!(
            "if you need its writes: {} --copy",
            survey.instance.command()
        )));
    }
    let result = steps
        .into_iter()
        .try_for_each(|step| steps::carry_out(context, &mut survey, step));
    if !survey.instance.needs_backup(&survey.record) {
        // A pin that stays only costs space, and each prune names it.
        files::remove(&pin).ok();
    }
    result?;
    match arguments.discard {
        true => context.tell_result(&format!("{name} and its disks are removed")),
        false => report(context, &survey),
    }
    Ok(exit::OK)
}

fn report(context: &Context, survey: &Survey<'_>) {
    let Survey {
        instance, record, ..
    } = survey;
    let (name, needs_backup) = (&instance.name, instance.needs_backup(record));
    let disks = record.disks.iter().map(|(target, volume)| {
        json!({ "target": target, "volume": volume, "file": instance.disk(record.has_overlays, *volume) })
    });
    context.note(json!({
        "domain": name, "uuid": record.uuid, "backup": record.number, "time": record.time,
        "network": record.network.is_some(), "needs_backup": needs_backup,
        "disks": Vec::from_iter(disks), "omitted": record.omitted,
    }));
    let network = match record.network {
        Some(_) => "with the original's MAC addresses",
        None => "without network",
    };
    let earlier = if survey.draft.is_none() {
        " and what it has written since"
    } else {
        ""
    };
    context.tell(&format!(
        "{name} runs on backup {} of {}{earlier}, {network}",
        record.number, record.time
    ));
    if !record.omitted.is_empty() {
        context.tell(&format!(
            "it lacks: {}",
            printable(&record.omitted.join(", "))
        ));
    }
    let command = instance.command();
    context.tell(&format!(
        "to see it, use virt-manager, or: {}",
        instance.virsh("console")
    ));
    if needs_backup {
        context.tell(&format!("after a shutdown, to start it again: {command}"));
    }
    context.tell(&match needs_backup {
        true => format!("to keep it with its writes, independent of the backup: {command} --copy"),
        false => format!("it no longer needs the backup; to mirror it in a new cluster: twinadm guest protect {name}"),
    });
    context.tell(&format!(
        "to remove it with its writes: {command} --discard"
    ));
}
