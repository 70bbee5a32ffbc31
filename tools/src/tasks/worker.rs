//! `twinadm worker`: the hidden command by which the daemon has one [`Job`] carried out in a separate process.
//!
//! Jobs create disks, edit configuration files, take snapshots, run scheduled backups, or recover an interrupted
//! command. The job comes as JSON, in an argument or on standard input, and the answer goes to standard output. This
//! file only dispatches.

use std::io;

use serde::Serialize;
use twinblk_api::{
    Code, ErrorReport, GuestPart, Job, PartReport, Reply, TaskKind, TaskRecord, exit,
};

use crate::cli;
use crate::client::read_job;
use crate::context::{Context, Failure, Output};
use crate::tasks::provision::new_replica::run_replica_part;
use crate::tasks::snapshot::storage;
use crate::tasks::task::background;
use crate::tasks::{backup, protect, provision, qualify, remove, resync_snapshot, snapshot};

/// The hidden verb `worker`.
pub(crate) fn worker(context: &Context, arguments: &cli::Worker) -> Result<u8, Failure> {
    match &arguments.job {
        Some(text) => carry_out(context, read_job(text.as_bytes())?),
        None => match read_job(io::stdin().lock()) {
            Ok(job) => carry_out(context, job),
            Err(report) => put_reply(context, &Reply::Error(report)),
        },
    }
}

fn carry_out(context: &Context, job: Job) -> Result<u8, Failure> {
    // A node's part of a command prints no messages, since its steps are in its reply.
    let quiet = &provision::quiet_substep_context(context);
    let put_report = |report: Result<PartReport, ErrorReport>| {
        put_reply(context, &report.map_or_else(Reply::Error, Reply::Part))
    };
    // The command talks to two nodes, so an error names this one.
    let with_node = |report| provision::attribute_to_node(&context.local_node(), report);
    let put_part = |report: Result<PartReport, ErrorReport>| put_report(report.map_err(with_node));
    match job {
        Job::Part(order) => {
            // This is one node's share of creating a resource. If that is the test resource of `twinadm qualify`, the
            // lock keeps its cleanup waiting until this job has ended.
            let _claim = qualify::delay_cleanup(context, &order.resource);
            put_part(provision::run_part(quiet, &order))
        }
        Job::Backup {
            plan,
            due_unix_seconds,
            is_fallback,
        } => backup::run_due(context, &plan, due_unix_seconds, is_fallback),
        Job::OffsiteCopy { copy, timeout } => backup::copy_off_site(context, &copy, timeout),
        Job::BackupQuery(query) => backup::answer(context, &query),
        Job::Disks(order) => put_part(provision::run_disks_part(quiet, &order)),
        Job::Replica(order) => put_part(run_replica_part(quiet, &order)),
        Job::Guest { resource, part } => put_part(match part {
            GuestPart::CheckName { uuid, name } => {
                protect::check_new_name(quiet, &resource, &uuid, &name)
            }
            GuestPart::Delete { domain, dry_run } => {
                remove::delete_part(quiet, &resource, &domain, dry_run)
            }
        }),
        Job::Remove { resource, step } => put_report(remove::run_part(quiet, &resource, step)),
        Job::ResyncSnapshot { step, disks } => {
            put_reply(context, &resync_snapshot::run_step(step, &disks))
        }
        Job::Command {
            words,
            is_query,
            json,
            is_from_arbitrator,
        } => {
            let context = Context {
                output: if json { Output::Json } else { Output::Plain },
                ..context.clone()
            };
            // This replaces the process with the requested twinadm command, and returns only if that is refused or
            // fails.
            let report = background::exec(&context, &words, is_query, is_from_arbitrator);
            if !json {
                return Err(report.into());
            }
            context.tell_error(&report);
            Ok(report.exit)
        }
        Job::Storage(order) => put_reply(
            context,
            &storage::run(order).unwrap_or_else(|error| Reply::Error(with_node(error))),
        ),
        Job::GrowSnapshots(requests) => {
            put_reply(context, &Ok::<_, ErrorReport>(storage::grow(&requests)))
        }
        Job::ServedDigests {
            volume,
            size_bytes,
            offsets,
        } => put_reply(
            context,
            &storage::read_served(&volume, size_bytes, &offsets),
        ),
        Job::Recover(record) => {
            let quiet = Context {
                quiet: true,
                ..context.clone()
            };
            recover(&quiet, &record)
        }
        Job::CheckGoal(record) => super::goal::check(context, &record),
        Job::Handoff { resource, domain } => protect::run_handoff(context, &resource, &domain),
        Job::Probe { payload, state_dir } => qualify::serve(context, &payload, state_dir),
    }
}

/// Prints the reply for the daemon. The exit code is 0 even if the reply is an error.
fn put_reply(context: &Context, reply: &impl Serialize) -> Result<u8, Failure> {
    context.put_json(reply, true).map(|()| exit::OK)
}

/// Finishes or undoes an interrupted task that has left a guest paused, or volumes locked.
fn recover(context: &Context, record: &TaskRecord) -> Result<u8, Failure> {
    match &record.kind {
        TaskKind::Protect | TaskKind::Release => protect::recover(context, record),
        TaskKind::Backup => backup::recover(context, record),
        TaskKind::Qualify => qualify::recover(context, record),
        kind if kind.replaces_content() => snapshot::recover(context, record),
        kind => {
            let what = format!("this version of twinadm cannot finish that {}", kind.word());
            let why = "a later version has begun it";
            Err(Code::BadRequest.error(what, why).into())
        }
    }
}
