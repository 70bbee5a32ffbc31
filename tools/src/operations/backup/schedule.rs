//! Tells both daemons about scheduled backups and their results, and `backup unschedule`.

use std::time::Duration;

use replicator::admin::text::quoted;
use replicator::admin::{BackupEvent, Call, Command, ErrorId, ErrorReport, Status, Verb, exit};
use twinblk::config::duration_text;
use twinblk::host::system_error;

use super::error::Result;
use crate::client::orders::{self, put_plan};
use crate::context::{Context, Failure};
use crate::{cli, client};

const RECORD_TIMEOUT: Duration = Duration::from_secs(30);

/// Most characters of an error that `status` repeats.
const ERROR_LEN_MAX: usize = 500;

pub(crate) fn unschedule(context: &Context, resource: &str) -> std::result::Result<u8, Failure> {
    let status = orders::snapshot(context, Some(resource))?;
    if context.dry_run {
        return put_plan(context, &[format!("{resource}: expect no more backups")]);
    }
    record(context, &status, &BackupEvent::Unscheduled)?;
    context.tell_result(&format!(
        "{resource}: no more backups are expected, unless its timer runs again; the existing ones are kept"
    ));
    Ok(exit::OK)
}

/// The event of a run with `--scheduled`.
pub(super) fn scheduled(arguments: &cli::BackupCreate, age: Duration) -> BackupEvent {
    let to = std::path::absolute(&arguments.to).unwrap_or_else(|_| arguments.to.clone());
    let flag = |is_set: bool, name: &str| is_set.then(|| name.to_owned());
    let options = [
        Some(format!("--to {}", quoted(&to.to_string_lossy()))),
        Some(format!("--scheduled {}", duration_text(age))),
        arguments.keep.map(|it| format!("--keep {it}")),
        arguments.max_rate.map(|it| format!("--max-rate {it}B/s")),
        arguments
            .snapshot_size
            .map(|it| format!("--snapshot-size {it}B")),
        flag(arguments.full, "--full"),
        flag(arguments.no_freeze, "--no-freeze"),
        flag(arguments.no_guest_state, "--no-guest-state"),
    ];
    let options = Vec::from_iter(options.into_iter().flatten()).join(" ");
    BackupEvent::Scheduled {
        age_seconds: age.as_secs(),
        command: format!("twinadm backup {} {options}", quoted(&arguments.resource)),
    }
}

pub(super) fn failed(node: &str, report: &ErrorReport) -> BackupEvent {
    let ErrorReport {
        what, why, next, ..
    } = system_error::attribute(report.clone());
    let short = |text: &str| text.chars().take(ERROR_LEN_MAX).collect();
    BackupEvent::Failed {
        node: node.to_owned(),
        why: short(format!("{what}: {why}").trim_end_matches(": ")),
        next: short(&next.join("; ")),
    }
}

/// Like [`record`], but a backup goes on whatever the daemon answers.
pub(super) fn note(context: &Context, status: &Status, event: &BackupEvent) {
    if !context.dry_run
        && let Err(ErrorReport { what, why, .. }) = record(context, status, event)
    {
        context.tell(&format!(
            "status and metrics will lack this run: {what}: {why}"
        ));
    }
}

fn record(context: &Context, status: &Status, event: &BackupEvent) -> Result<()> {
    let resource = &status.resources[0];
    let here = send(context, &status.node, &resource.name, event);
    for peer in &resource.peers {
        // A peer that is away gets it from the daemon here.
        send(context, &peer.node, &resource.name, event).ok();
    }
    here
}

fn send(context: &Context, node: &str, resource: &str, event: &BackupEvent) -> Result<()> {
    let call =
        |command| client::call(context, &Call::new(command, Some(node)), RECORD_TIMEOUT).map(drop);
    let resource = resource.to_owned();
    let sent = call(Command::BackupEvent {
        resource: resource.clone(),
        event: event.clone(),
        stamp: None,
    });
    let is_older = sent
        .as_ref()
        .is_err_and(|it| it.id == ErrorId::BadRequest.code());
    let unix_seconds = match event {
        BackupEvent::Scheduled { .. } if is_older => 0,
        BackupEvent::Succeeded { unix_seconds } if is_older => *unix_seconds,
        _ => return sent,
    };
    call(Command::Verb(Verb::BackupDone {
        resource,
        unix_seconds,
    }))
}
