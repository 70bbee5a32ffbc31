//! `twinadm status`: fetches the daemon's status, and prints it as text, as JSON (in twinblk's schema or DRBD 9's), or
//! as one line for Nagios. `--check` turns the health into the exit code. `--watch` repeats the query: it redraws a
//! terminal, and prints only the changes to a pipe or as JSON.

use std::io::IsTerminal;
use std::time::Duration;

use twinblk_api::{
    CompressionStatus, DurabilityStatus, ErrorReport, Status, TaskRecord, exit, rfc3339_seconds,
};
use twinblk_host::wait::sleep;

use crate::cli::{self, StatusSchema};
use crate::client::local::node_name;
use crate::client::orders::selected;
use crate::context::clock::unix_millis;
use crate::context::{Context, Failure, Output};
use crate::render::drbd9::drbd9;
use crate::render::health::nagios;
use crate::render::message::error_text;
use crate::render::tasks::{task_line, task_status};
use twinblk_api::text::{Detail, resource_line, status_text};

/// Shortest pause between two updates of `--watch`.
const WATCH_MIN: Duration = Duration::from_millis(100);

/// The exit code by which Nagios plugins report an unknown state.
const NAGIOS_UNKNOWN: u8 = 3;

/// Moves to the top left and erases from there, which avoids flicker.
const REDRAW: &str = "\x1b[H\x1b[J";

/// `status`.
///
/// # Errors
/// If the daemon cannot be reached or there is no such resource.
pub(crate) fn status(context: &Context, arguments: &cli::Status) -> Result<u8, Failure> {
    if arguments.nagios {
        return show_nagios(context, arguments);
    }
    if let Some(interval) = arguments.watch {
        return watch(context, arguments, interval.max(WATCH_MIN));
    }
    let status = selected(context, arguments.selector.as_ref())?;
    match schema(context, arguments) {
        None => context.put(&text(&status, detail(context, arguments)))?,
        Some(schema) => put_status(context, &status, schema, arguments.problems, false)?,
    }
    Ok(if arguments.check {
        status.severity().exit()
    } else {
        exit::OK
    })
}

/// The JSON schema to print in; `None` for text.
fn schema(context: &Context, arguments: &cli::Status) -> Option<StatusSchema> {
    let by_output = (context.output == Output::Json).then_some(StatusSchema::Twinblk);
    arguments.json.or(by_output)
}

/// Chooses what the text shows. `is_read_elsewhere` means that `--node` names another host, so that advice has to say
/// on which host its commands run.
fn detail(context: &Context, arguments: &cli::Status) -> Detail {
    Detail {
        problems_only: arguments.problems,
        verbose: context.verbose > 0,
        is_read_elsewhere: context.node.is_some() && node_name(context, "status").is_err(),
    }
}

fn text(report: &Status, detail: Detail) -> String {
    let mut text = status_text(&report.for_display(), detail);
    if !detail.problems_only {
        if detail.verbose {
            text.extend(report.durability.iter().map(DurabilityStatus::line));
        }
        text.extend(CompressionStatus::summary(&report.compression));
    }
    text.extend(shown_tasks(report, detail.problems_only).map(task_status));
    text
}

/// The *tasks* (long commands of which the daemon keeps a record) to list. Only an interrupted one is a problem.
fn shown_tasks(report: &Status, problems_only: bool) -> impl Iterator<Item = &TaskRecord> {
    report
        .operations
        .iter()
        .filter(move |task| !problems_only || task.is_interrupted())
}

/// Prints the status as JSON; `one_line` is for the stream of `--watch`.
fn put_status(
    context: &Context,
    status: &Status,
    schema: StatusSchema,
    problems_only: bool,
    one_line: bool,
) -> Result<(), Failure> {
    let mut status = status.clone();
    status.by_cause = status.problems_by_cause();
    status
        .resources
        .retain(|resource| !problems_only || resource.problem.is_some());
    match schema {
        StatusSchema::Twinblk => context.put_json(&status, one_line),
        StatusSchema::Drbd9 => context.put_json(&drbd9(&status), one_line),
    }
}

fn show_nagios(context: &Context, arguments: &cli::Status) -> Result<u8, Failure> {
    match selected(context, arguments.selector.as_ref()) {
        Ok(status) => {
            let (line, code) = nagios(&status);
            context.put(&line)?;
            Ok(code)
        }
        Err(report) => {
            context.put(&format!("TWINBLK UNKNOWN - {}\n", report.what))?;
            Ok(NAGIOS_UNKNOWN)
        }
    }
}

/// Shows the status repeatedly, and waits for a daemon that goes away. If the first request fails, that is an
/// error.
fn watch(context: &Context, arguments: &cli::Status, interval: Duration) -> Result<u8, Failure> {
    let on_terminal = std::io::stdout().is_terminal();
    let selector = arguments.selector.as_ref();
    let mut last = Shown::default();
    let mut answer: Result<Status, ErrorReport> = Ok(selected(context, selector)?);
    loop {
        match (schema(context, arguments), on_terminal) {
            (None, true) => {
                let shown = answer.as_ref().map_or_else(error_text, |report| {
                    text(report, detail(context, arguments))
                });
                context.put_styled(&format!(
                    "{REDRAW}{}",
                    twinblk_api::text::printable_lines(&shown)
                ))?;
            }
            (schema, _) => last.put_changes(context, &answer, schema, arguments.problems)?,
        }
        sleep(interval);
        answer = selected(context, selector);
    }
}

/// What was printed last, so that only changes are printed.
#[derive(Default)]
struct Shown {
    /// The name and the line of each resource and task.
    lines: Vec<(String, String)>,
    document: Option<Status>,
    error: Option<String>,
}

impl Shown {
    /// Prints what differs from the last update: changed lines, a changed JSON document, or a new error.
    fn put_changes(
        &mut self,
        context: &Context,
        answer: &Result<Status, ErrorReport>,
        schema: Option<StatusSchema>,
        problems_only: bool,
    ) -> Result<(), Failure> {
        let error = answer.as_ref().err().map(|report| report.what.clone());
        let earlier = std::mem::replace(&mut self.error, error);
        match (answer, schema) {
            (Ok(status), None) => self.put_lines(context, status, problems_only)?,
            (Ok(status), Some(schema)) => {
                // The time stamp alone is no change.
                let mut compared = status.clone();
                compared.generated.clear();
                if self.document.replace(compared) != self.document {
                    put_status(context, status, schema, problems_only, true)?;
                }
            }
            (Err(report), _) if earlier != self.error => context.tell_error(report),
            (Err(_), _) => {}
        }
        Ok(())
    }

    /// Prints, with a time stamp, the line of each resource or task that has changed or disappeared.
    fn put_lines(
        &mut self,
        context: &Context,
        status: &Status,
        problems_only: bool,
    ) -> Result<(), Failure> {
        let displayed = status.for_display();
        let shown = displayed
            .resources
            .iter()
            .filter(|r| !problems_only || r.problem.is_some());
        let lines: Vec<(String, String)> = shown
            .map(|resource| (resource.name.clone(), resource_line(resource)))
            .chain(
                shown_tasks(status, problems_only)
                    .map(|task| (format!("task {}", task.id), task_line(task))),
            )
            .collect();
        let at = rfc3339_seconds(unix_millis());
        for line in &lines {
            if !self.lines.contains(line) {
                context.put(&format!("{at} {}\n", line.1))?;
            }
        }
        for (name, _) in &self.lines {
            if !lines.iter().any(|(other, _)| other == name) {
                context.put(&format!("{at} {name} gone\n"))?;
            }
        }
        self.lines = lines;
        Ok(())
    }
}
