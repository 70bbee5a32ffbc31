//! `twinadm apply`: has the local daemon send this node's configuration files to the other nodes, and makes every
//! daemon adjust to them.
//!
//! The daemon does the work and returns a report for each node. This file prints the report, and with `--restart`
//! restarts, one by one, the daemons that cannot take a change while they run. `set` shares that output ([`Outcome`]).
//! Commands that edit the file of one resource use [`check_resource`] before the edit and [`apply_resource`] after it.

use std::iter::zip;

use serde::Serialize;
use twinblk_api::{
    ApplyReport, ChangeEffect, Code, ConfigChange, Delivery, ErrorReport, FileChange, NodeApplied,
    exit,
};
use twinblk_host::config::{Scope, load};
use twinblk_host::rpc;

use super::reexec::Restarted;
use super::rolling;
use crate::cli::ApplyArgs;
use crate::client;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure, Output};

/// Applies the files, and prints what changes on each node.
pub(crate) fn apply(context: &Context, arguments: &ApplyArgs) -> Result<u8, Failure> {
    let resource = arguments.resource.as_ref();
    let resource = resource.and_then(|selector| selector.resource.as_deref());
    // Check the local files here first. The daemon also refuses invalid files, but names only the first mistake.
    if resource.is_none() && context.node.is_none() && context.config_dir.is_dir() {
        load(&context.config_dir, Scope::All).map_err(|found| context.refuse(&found))?;
    }
    super::adjust::check_backup_schedules(context, resource)?;
    if arguments.restart {
        // A dry run first, so that no file is applied if the restart would be refused.
        let preview = ask(context, resource, true, arguments.force)?;
        if preview.nodes.iter().any(waits_for_restart) {
            rolling::check_restart_may_begin(context)?;
        }
    }
    let report = ask(context, resource, context.dry_run, arguments.force)?;
    Outcome::new(report, Vec::new()).finish(context, arguments.restart)
}

/// What `apply` or `set` has done.
#[derive(Serialize)]
pub(super) struct Outcome {
    #[serde(flatten)]
    report: ApplyReport,
    /// The local files that `set` has edited.
    edited: Vec<FileChange>,
    restarted: Vec<Restarted>,
    /// The restarts of a dry run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    would: Vec<String>,
}

impl Outcome {
    pub(super) fn new(report: ApplyReport, edited: Vec<FileChange>) -> Self {
        Self {
            report,
            edited,
            restarted: Vec::new(),
            would: Vec::new(),
        }
    }

    /// Prints edits of the local files that were not applied: those of a dry run or of `--no-apply`.
    pub(super) fn print_unapplied_edits(
        context: &Context,
        edited: Vec<FileChange>,
    ) -> Result<u8, Failure> {
        let (nodes, dry_run) = (Vec::new(), context.dry_run);
        let is_pending = dry_run && !edited.is_empty();
        let outcome = Self::new(ApplyReport { nodes, dry_run }, edited);
        outcome.put_text(context)?;
        outcome.conclude(context, is_pending)
    }

    /// Prints the outcome. With `restart`, then restarts each daemon that needs a restart to take a change.
    pub(super) fn finish(mut self, context: &Context, restart: bool) -> Result<u8, Failure> {
        self.put_text(context)?;
        let (nodes, dry_run) = (&self.report.nodes, self.report.dry_run);
        let changes = |node: &NodeApplied| !node.files.is_empty() || !node.changes.is_empty();
        // `kept` lists files that were edited on that node, and that `apply` has therefore not replaced.
        let is_done =
            |node: &NodeApplied| node.delivery == Delivery::Reached && node.kept.is_empty();
        // A dry run does not know the changes of a node that lacks the files.
        let is_wanted = |name: &str| {
            nodes.iter().any(|node| {
                node.node == name && (waits_for_restart(node) || dry_run && changes(node))
            })
        };
        match (nodes.iter().any(waits_for_restart), restart) {
            (true, true) if dry_run => self.would = rolling::plan(context, is_wanted)?,
            (true, true) => self.restarted = rolling::restart(context, is_wanted)?,
            (true, false) => match nodes
                .iter()
                .try_for_each(|node| rolling::check_rolling_restart_possible(&node.changes))
            {
                Ok(()) => context.tell(
                    "to restart the daemons one by one, while guests run: twinadm apply --restart",
                ),
                Err(report) => context.tell_warning(&report),
            },
            _ if nodes.iter().all(|node| is_done(node) && !changes(node)) => {
                context.tell("all nodes run with these files already")
            }
            _ => {}
        }
        self.conclude(context, dry_run && nodes.iter().any(changes))
    }

    fn put_text(&self, context: &Context) -> Result<(), Failure> {
        let dry_run = self.report.dry_run;
        let edited = self.edited.iter().map(|file| match dry_run {
            true => format!("{} would be edited\n{}", file.name, changed_lines(file)),
            false => format!("{} is edited\n", file.name),
        });
        let applied = self.report.nodes.iter().map(|node| text_of(node, dry_run));
        match context.output {
            Output::Plain => context.put(&String::from_iter(edited.chain(applied))),
            Output::Json => Ok(()),
        }
    }

    /// Prints the JSON output or the planned restarts, and returns the exit code. `is_pending` means that a dry run has
    /// found work.
    fn conclude(&self, context: &Context, is_pending: bool) -> Result<u8, Failure> {
        match context.output {
            Output::Plain => _ = put_plan(context, &self.would)?,
            Output::Json => {
                let has_changed = |node: &NodeApplied| {
                    let has_new_files =
                        node.delivery == Delivery::Reached && !node.files.is_empty();
                    has_new_files || node.changes.iter().any(super::adjust::takes_effect)
                };
                let is_idle = self.edited.is_empty() && self.restarted.is_empty();
                let mut record = serde_json::json!(self);
                record["changed"] = (!is_idle || self.report.nodes.iter().any(has_changed)).into();
                context.put_json(&record, true)?;
            }
        }
        Ok(if is_pending { exit::PENDING } else { exit::OK })
    }
}

/// Sends the file that defines `resource` to the other nodes, and adjusts the resource on all. It may be repeated.
pub(crate) fn apply_resource(context: &Context, resource: &str) -> Result<(), ErrorReport> {
    send_file(context, resource, false)
}

/// Refuses, and changes nothing, if an edit of the file that defines `resource` could not reach the peer now.
pub(crate) fn check_resource(context: &Context, resource: &str) -> Result<(), ErrorReport> {
    send_file(context, resource, true)
}

/// Applies the file of `resource`, and fails if the peer is unreachable or has unapplied edits of its own in that file.
/// The arbitrator's copy does not matter here.
fn send_file(context: &Context, resource: &str, dry_run: bool) -> Result<(), ErrorReport> {
    let report = ask(&context.here(), Some(resource), dry_run, false)?;
    for peer in report.nodes.iter().filter(|node| !node.arbitrator) {
        let node = &peer.node;
        let what = format!("the file of {resource} cannot be sent to {node}");
        if peer.delivery != Delivery::Reached {
            return Err(Code::NodeUnreachable
                .error(what, "it is away")
                .next(format!("when {node} is back, run the command again")));
        }
        if let Some(file) = peer.kept.first() {
            let why = format!("{file} was edited there, and not applied");
            return Err(Code::FilesConflict
                .error(what, why)
                .next(format!(
                    "to keep that edit: twinadm apply {resource} --node {node}"
                ))
                .next(format!("to give it up: twinadm apply {resource} --force")));
        }
    }
    Ok(())
}

/// Asks the daemon to distribute and apply all files, or only the file of `resource`. `force` also replaces files that
/// were edited on another node and not applied there.
pub(super) fn ask(
    context: &Context,
    resource: Option<&str>,
    dry_run: bool,
    force: bool,
) -> Result<ApplyReport, ErrorReport> {
    let request = rpc::apply(resource, dry_run, force);
    Ok(client::query(context, request.with_time(context.timeout))?)
}

/// A dry run of [`ask`], without `force`.
pub(super) fn preview(
    context: &Context,
    resource: Option<&str>,
) -> Result<ApplyReport, ErrorReport> {
    ask(context, resource, true, false)
}

/// The printed lines for one node: its changed files, the local edits that it keeps, and its changed settings.
fn text_of(applied: &NodeApplied, dry_run: bool) -> String {
    let node = &applied.node;
    let mut text = match applied.delivery {
        Delivery::Reached => String::new(),
        Delivery::Away => format!("{node}: is away, and gets the files when it returns\n"),
    };
    for file in &applied.files {
        let is = if dry_run { "would be" } else { "is" };
        let done = match (&file.from, &file.to) {
            (None, _) => "created",
            (_, None) => "deleted",
            _ => "replaced",
        };
        text += &format!("{node}: {} {is} {done}\n", file.name);
        if dry_run {
            text += &changed_lines(file);
        }
    }
    for name in &applied.kept {
        text += &format!("{node}: {name} was edited there, and stays; ");
        text += &match applied.arbitrator {
            true => "--force replaces it\n".to_owned(),
            false => format!("to apply it: twinadm apply --node {node}\n"),
        };
    }
    for change in &applied.changes {
        text += &format!("{node}: {change}\n");
    }
    text
}

/// The lines from the first one that differs to the last one: the old ones, then the new ones.
fn changed_lines(file: &FileChange) -> String {
    let [from, to] = [&file.from, &file.to].map(|text| text.as_deref().unwrap_or_default());
    let is_same = |(old, new): &(&str, &str)| old == new;
    let head = zip(from.lines(), to.lines()).take_while(is_same).count();
    let [from, to] = [from, to].map(|text| Vec::from_iter(text.lines().skip(head)).into_iter());
    let from_end = zip(from.clone().rev(), to.clone().rev());
    let tail = from_end.take_while(is_same).count();
    let [from, to] = [from, to].map(|lines| lines.rev().skip(tail).rev());
    let removed = from.map(|line| format!("  -{line}\n"));
    let added = to.map(|line| format!("  +{line}\n"));
    removed.chain(added).collect()
}

pub(super) fn waits_for_restart(node: &NodeApplied) -> bool {
    let mut changes = node.changes.iter();
    changes.any(|change| change.effect == ChangeEffect::WaitsForRestart)
}

/// Whether `apply` puts the change in force at once.
pub(crate) fn is_immediate(change: &ConfigChange) -> bool {
    use ChangeEffect::{Added, Live, Removed};
    matches!(change.effect, Live | Added | Removed)
}
