//! The link between `twinadm backup` and the daemons' backup schedule.
//!
//! When a `[backup]` schedule is due, the daemon starts `twinadm` as a worker, which enters at [`run_due`]. Before any
//! backup, the configured mount point is checked and held open, so that a missing NFS mount does not fill the root
//! disk. Schedules and results are sent to both daemons as [`BackupEvent`]s, from which they report overdue or failed
//! backups. `backup unschedule` ends that expectation.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use twinblk_api::text::quoted;
use twinblk_api::{
    BackupEvent, BackupPlan, Code, ErrorReport, Reply, Status, TaskKind, Verb, exit,
};
use twinblk_host::config::parse_zone;
use twinblk_host::rpc;
use twinblk_host::system_error;
use twinblk_host::wait::Deadline;
use twinblk_policy::tasks::stall::STALL_TIMEOUT;

use super::create::run_if_due;
use super::error::{Result, writing};
use super::trigger::Trigger;
use crate::client::orders;
use crate::context::{Context, Failure};
use crate::tasks::task::with_preamble;
use crate::{cli, client};

/// Carries out [`Job::Backup`](twinblk_api::Job::Backup), and prints the reply for the daemon. `is_fallback`: the other
/// host should have made this backup. The daemon records a failure, since it also sees a crash.
pub(crate) fn run_due(
    context: &Context,
    plan: &BackupPlan,
    due_unix_seconds: u64,
    is_fallback: bool,
) -> Result<u8, Failure> {
    let arguments = arguments_of(plan);
    let run = || -> Result<bool, Failure> {
        let context = &super::here(context, "backup")?;
        let deadline = Deadline::after(STALL_TIMEOUT);
        let _mounted = hold_mount(&plan.mount_point)?;
        // The mount hung for so long that the daemon has started other backups meanwhile. Skip this one, or they would
        // all begin at once when the file server returns.
        if deadline.is_over() {
            return Ok(false);
        }
        let due = due_unix_seconds;
        let trigger = Trigger::Schedule { due, is_fallback };
        let has_backed_up = run_if_due(context, &arguments, &plan.to, trigger)?.is_some();
        if has_backed_up {
            let status = orders::snapshot(context, Some(&plan.resource))?;
            record(
                context,
                &status,
                &BackupEvent::Fulfilled { due_unix_seconds },
            )?;
        }
        Ok(has_backed_up)
    };
    let intent = super::intent(TaskKind::Backup, &plan.resource, &plan.to);
    // `with_preamble` has the daemon list the backup as a task even while it hangs on the mount.
    match with_preamble(context, intent.command(arguments.words()), run) {
        Ok(changed) => reply(context, Ok(changed)),
        Err(Failure::Report(report)) => reply(context, Err(system_error::attribute(*report))),
        Err(failure) => Err(failure),
    }
}

/// Prints a worker's reply for the daemon: whether it has changed anything, or its error.
pub(super) fn reply(context: &Context, changed: Result<bool>) -> Result<u8, Failure> {
    let message = String::new();
    let reply = changed.map_or_else(Reply::Error, |changed| Reply::Done { changed, message });
    context.put_json(&reply, true).map(|()| exit::OK)
}

/// The command line that is equivalent to the daemon's configured `plan`.
pub(super) fn arguments_of(plan: &BackupPlan) -> cli::BackupCreateArgs {
    cli::BackupCreateArgs {
        resource: plan.resource.clone(),
        to: Some(plan.to.clone()),
        keep: plan.keep_last,
        max_rate: plan.bytes_per_second_max,
        full: false,
        adopt: false,
        scheduled: None,
        snapshot_size: plan.snapshot_bytes,
        no_freeze: plan.no_freeze,
        no_guest_state: plan.no_guest_state,
        periods: cli::KeepPeriods {
            keep_hourly: plan.keep_hourly,
            keep_daily: plan.keep_daily,
            keep_weekly: plan.keep_weekly,
            keep_monthly: plan.keep_monthly,
            time_zone: plan.time_zone.as_deref().and_then(|it| parse_zone(it).ok()),
        },
        scratch_dir: plan.scratch_dir.clone(),
        verify_every: Some(plan.verify_every.unwrap_or_default()),
    }
}

/// Checks and holds open, by [`hold_mount`], each configured `[backup]` mount point below which `to` lies, as written
/// or with its symlinks resolved. Refuses without `--yes` if the configuration cannot be read.
pub(super) fn hold_configured_mounts(
    context: &Context,
    name: &str,
    to: &Path,
) -> Result<Vec<fs::ReadDir>> {
    let configuration = context.usable_config();
    let is_known = configuration
        .as_ref()
        .is_some_and(|known| known.resource(name).is_some());
    if !is_known && !context.yes {
        let what = format!("no backup is written to {}", to.display());
        let why = format!(
            "the configuration of {name} cannot be read, so it is not known what must be mounted there"
        );
        return Err(Code::DirectoryUnusable
            .error(what, why)
            .next("correct the errors that this shows: twinadm check")
            .next("or, if its storage is mounted, add --yes"));
    }
    // The configured paths are not resolved: they may lead to a server that hangs, and that this backup avoids.
    let absolute = std::path::absolute(to).map_err(writing(to))?;
    let resolved = absolute.ancestors().find_map(|existing| {
        Some(
            existing
                .canonicalize()
                .ok()?
                .join(absolute.strip_prefix(existing).ok()?),
        )
    });
    let paths = resolved.into_iter().chain([absolute]);
    let points = paths.filter_map(|path| configuration.as_ref()?.backup_mount_point(name, &path));
    points.map(|point| hold_mount(&point)).collect()
}

/// Refuses unless the target's filesystem is mounted. The open directory triggers an automount, and prevents an unmount.
pub(super) fn hold_mount(point: &Path) -> Result<fs::ReadDir> {
    let open = |point: &Path| -> io::Result<_> {
        let held = fs::read_dir(point)?;
        let attributes = statx(CWD, point, AtFlags::empty(), StatxFlags::empty())?.stx_attributes;
        match attributes.contains(StatxAttributes::MOUNT_ROOT) || point.parent().is_none() {
            true => Ok(held),
            false => Err(io::Error::other("nothing is mounted there")),
        }
    };
    open(point).map_err(|error| {
        let point = point.to_string_lossy();
        Code::DirectoryUnusable.error( format!("cannot use {point}"), error.to_string()).next(format!(
            "mount {}; if the directory belongs on another filesystem, name that as `mount-point` in [backup], such as \"/\"",
            quoted(&point)
        ))
    })
}

pub(crate) fn unschedule(context: &Context, resource: &str) -> Result<u8, Failure> {
    let status = orders::snapshot(context, Some(resource))?;
    if context.dry_run {
        return orders::send_order(context, resource, verb(resource, &BackupEvent::Unscheduled));
    }
    let changed = record(context, &status, &BackupEvent::Unscheduled)?;
    context.note(serde_json::json!({ "resource": resource, "changed": changed }));
    context.tell_result(&format!(
        "{resource}: no more backups are expected, unless a timer or a [backup] table asks for them; the existing ones are kept"
    ));
    Ok(exit::OK)
}

/// The event of a run with `--scheduled`.
pub(super) fn scheduled(words: &[String], age: Duration) -> BackupEvent {
    let words = Vec::from_iter(words.iter().map(|it| quoted(it)));
    BackupEvent::Scheduled {
        age_seconds: age.as_secs(),
        command: format!("twinadm {}", words.join(" ")),
    }
}

pub(super) fn failed(node: &str, report: &ErrorReport) -> BackupEvent {
    BackupEvent::failed(node, &system_error::attribute(report.clone()))
}

/// Like [`record`], but only prints a failure: a backup goes on whatever the daemon answers.
pub(super) fn note(context: &Context, status: &Status, event: &BackupEvent) {
    if !context.dry_run
        && let Err(ErrorReport { what, why, .. }) = record(context, status, event)
    {
        context.tell(&format!(
            "status and metrics will lack this run: {what}: {why}"
        ));
    }
}

/// Sends `event` to both daemons, and returns whether it has changed anything here. Only a failure of this host's
/// daemon is an error.
pub(super) fn record(context: &Context, status: &Status, event: &BackupEvent) -> Result<bool> {
    let resource = &status.resources[0];
    let send =
        |node: &str| client::send(context, Some(node), rpc::verb(verb(&resource.name, event)));
    let here = send(&status.node);
    for peer in &resource.peers {
        // If the peer is away, this host's daemon passes the event on later.
        send(&peer.node).ok();
    }
    Ok(here?.changed)
}

fn verb(resource: &str, event: &BackupEvent) -> Verb {
    Verb::BackupEvent {
        resource: resource.to_owned(),
        event: event.clone(),
        stamp: None,
    }
}
