//! The entry point of `twinadm backup`. It expands `backup all` into one backup for each resource. Without `--to`, it
//! takes the directory and the other options from the `[backup]` tables of the configuration.
//!
//! Both hosts have the configured directory. So if this host cannot make such a backup, because its replica may be
//! stale or its disks have no snapshots, the Primary's daemon runs the command as a background task.

use serde_json::json;
use twinblk_api::{BackgroundRequest, Code, TaskKind, TaskRecord, exit};
use twinblk_host::program::NO_TIMEOUT;
use twinblk_host::wait::Wait;

use super::host::{self, Duty};
use super::retention::Policy;
use super::{can_snapshot, schedule};
use crate::cli::BackupCreateArgs;
use crate::client::orders::{self, missing};
use crate::context::{Context, Failure};
use crate::tasks::task::{background, with_preamble};

/// `backup`. With `all`, a failure ends only the backup of its resource.
pub(crate) fn create(context: &Context, given: &BackupCreateArgs) -> Result<u8, Failure> {
    if given.resource != "all" {
        return create_one(context, given);
    }
    let mut code = exit::OK;
    for resource in orders::snapshot(context, None)?.resources {
        let arguments = BackupCreateArgs {
            to: given.to.as_ref().map(|parent| parent.join(&resource.name)),
            resource: resource.name,
            ..given.clone()
        };
        code = match create_one(context, &arguments) {
            Err(Failure::Report(report)) if report.exit == exit::INTERRUPTED => {
                return Err(Failure::Report(report));
            }
            ended => orders::after(context, code, ended)?,
        };
    }
    Ok(code)
}

/// Backs up one resource. Without `--to`, it completes the arguments from the configuration, and then calls itself or
/// hands the command to the Primary.
fn create_one(context: &Context, given: &BackupCreateArgs) -> Result<u8, Failure> {
    let name = &given.resource;
    if let Some(to) = &given.to {
        let intent = super::intent(TaskKind::Backup, name, to);
        // `with_preamble` has the daemon list the command as a task even if it hangs early, as on a dead mount.
        return with_preamble(context, intent, || {
            super::create::create(context, given, to)
        });
    }
    let status = orders::snapshot(&super::here(context, "backup")?, Some(name))?;
    let table = context.load_config()?.config.backup_of(name);
    let plan = table.plan_at_any_time(name).ok_or_else(|| {
        Code::BackupRefused
            .error(format!("{name} is not backed up"), "no backup directory is configured for it")
            .next("name one with --to DIR, or: twinadm set backup.directory DIR backup.schedule 01:00")
    })?;
    let arguments = with_defaults(given, &schedule::arguments_of(&plan));
    let resource = orders::only_resource(&status)?;
    let is_fit = !matches!(host::duty(resource, &status.node), Duty::Unfit(_));
    match resource.primary_peer() {
        // A timer runs on both hosts.
        Some(primary) if given.scheduled.is_none() && !(is_fit && can_snapshot(resource)) => {
            create_on(context, &primary.node, &arguments)
        }
        _ => create_one(context, &arguments),
    }
}

/// The options that were `given` on the command line, and those of the configuration's `table` for the rest. If any
/// retention rule was given, none of the configured ones applies.
fn with_defaults(given: &BackupCreateArgs, table: &BackupCreateArgs) -> BackupCreateArgs {
    let has_rules = Policy::new(given.keep, &given.periods).count() > 0;
    let rules = if has_rules { given } else { table };
    BackupCreateArgs {
        to: table.to.clone(),
        keep: rules.keep,
        periods: rules.periods.clone(),
        max_rate: given.max_rate.or(table.max_rate),
        snapshot_size: given.snapshot_size.or(table.snapshot_size),
        no_freeze: given.no_freeze || table.no_freeze,
        no_guest_state: given.no_guest_state || table.no_guest_state,
        scratch_dir: given.scratch_dir.clone().or(table.scratch_dir.clone()),
        verify_every: given.verify_every.or(table.verify_every),
        ..given.clone()
    }
}

/// Runs the backup as a background task of `node`, and waits for its end.
fn create_on(context: &Context, node: &str, arguments: &BackupCreateArgs) -> Result<u8, Failure> {
    let name = &arguments.resource;
    let mut record = TaskRecord::new(TaskKind::Backup, name);
    record.command = arguments.words();
    if context.dry_run {
        return background::start(&context.at(node), &record.command);
    }
    let request = |request| background::request(context, Some(node), request);
    let started = request(BackgroundRequest::Start(Box::new(record)))?.pop();
    let id = started
        .ok_or_else(|| missing("the record of the new task"))?
        .id;
    context.tell(&format!(
        "{name} is backed up on its Primary {node}, as task {id}"
    ));
    let is_running = |task: &TaskRecord| task.id == id && task.is_running();
    let mut wait = Wait::new(NO_TIMEOUT).slow();
    while request(BackgroundRequest::List { with_peer: false })?
        .iter()
        .any(is_running)
    {
        wait.pause().ok();
    }
    let log = background::output(
        context,
        Some(node),
        BackgroundRequest::Log { id: id.clone() },
    )?;
    let result = log
        .result
        .ok_or_else(|| missing("the result of that task"))?;
    if let Some(report) = result.error {
        return Err(report.read_elsewhere(node).into());
    }
    context.tell_as(
        json!({ "resource": name, "node": node, "task": id }),
        log.stdout.trim_end(),
    )?;
    Ok(result.exit)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Command, CommandLine};

    fn parse(options: &str) -> BackupCreateArgs {
        let line = format!("twinadm backup web {options}");
        let Command::Backup(backup) = CommandLine::parse_from(line.split_whitespace()).command
        else {
            panic!("{line}");
        };
        backup.create.unwrap()
    }

    #[test]
    fn options_override_the_table_and_retention_rules_are_not_mixed() {
        let table = parse("--to /nas/web --max-rate 9B/s --keep-daily 7 --no-freeze");
        for (given, expected) in [
            ("", "--max-rate 9B/s --keep-daily 7 --no-freeze"),
            (
                "--keep 2 --max-rate 5B/s --full",
                "--keep 2 --max-rate 5B/s --full --no-freeze",
            ),
        ] {
            let words = with_defaults(&parse(given), &table).words();
            assert_eq!(
                words.join(" "),
                format!("backup web --to /nas/web {expected}")
            );
        }
    }
}
