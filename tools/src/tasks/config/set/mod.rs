//! `twinadm set`: changes keys in this host's configuration files, and then *applies* them: the daemon sends the files
//! to the other nodes, and all daemons follow them. With `--restart`, those that need a restart get one, in turn.
//!
//! Invariant: all keys change or none. The files are written only if they are valid, and get their old text back if a
//! node would refuse them.

mod error;
mod files;
mod next_run;
mod planned;
mod renumber;
mod schema;

use std::path::Path;

use twinblk_api::{ApplyReport, Code, ErrorReport, FileChange, FileEdit, TaskKind, Verb};
use twinblk_host::config::{
    Config, Diagnostic, Difference, FileKind, SourceFile, parse, read_source, read_sources,
};
use twinblk_host::config_editor::ConfigEditor;
use twinblk_host::rpc;

use self::error::KeyError;
use self::files::Files;
use self::next_run::{keeps_one_a_day, tell_catch_up, tell_next_runs};
use self::renumber::Renumbering;
pub(crate) use self::schema::is_key;
use super::apply::{self, Outcome};
use super::reexec::version;
use super::rolling;
use crate::cli::Set;
use crate::client;
use crate::context::{Context, Failure};
use crate::tasks::guest::vhost_user::check_unused;
use crate::tasks::task::{self, Intent};

/// A key with its new value; `None` unsets it.
type Assignment<'a> = (&'a str, Option<&'a str>);

/// Checked edits that are not written yet.
struct Plan {
    edits: Vec<FileChange>,
    /// The resource to which all changed keys belong; `None` if they are not all of one resource.
    resource: Option<String>,
    /// The configuration without the edits; `None` if that is not valid.
    before: Option<Config>,
    after: Config,
    /// The warnings that the edits cause.
    warnings: Vec<Diagnostic>,
}

/// Edits the files, and applies them.
pub(crate) fn set(context: &Context, arguments: &Set) -> Result<u8, Failure> {
    let assignments = assignments(arguments)?;
    // `--planned` names a resource that an earlier command of a script would have created, had it not been a dry run
    // too. Its keys are checked against a stand-in.
    if let Some(name) = arguments.planned.as_ref().filter(|_| context.dry_run) {
        let config = context.load_config()?.config;
        if config.resource(name).is_none() {
            return planned::check(context, &config, name, &assignments);
        }
    }
    let planned = plan(context, &assignments)?;
    context.tell_diagnostics(&planned.warnings);
    let code = carry_out(context, arguments, &assignments, &planned)?;
    tell_next_runs(context, &assignments);
    tell_catch_up(context, &planned);
    let mut resources = planned.after.resources.iter();
    if assignments.iter().any(|(key, _)| key.contains("backup."))
        && let Some(resource) = resources.find(|it| keeps_one_a_day(&planned.after, &it.name))
    {
        context.tell(&format!(
            "{} is backed up several times a day, but only the last backup of a day is kept; to keep more, set \
             backup.keep-hourly",
            resource.name
        ));
    }
    Ok(code)
}

/// Writes the planned edits and, unless `--no-apply` is given, applies them on all nodes. Returns the exit code.
fn carry_out(
    context: &Context,
    arguments: &Set,
    assignments: &[Assignment<'_>],
    planned: &Plan,
) -> Result<u8, Failure> {
    if arguments.no_apply {
        let edited = write(context, assignments)?;
        return Outcome::print_unapplied_edits(context, edited);
    }
    let context = &local_context(context)?;
    let differences = planned
        .before
        .iter()
        .flat_map(|before| before.differences(&planned.after));
    let keys = differences.filter_map(|difference| match difference {
        Difference::Key { key, .. } => Some(key),
        Difference::Added(_) | Difference::Removed(_) => None,
    });
    super::backup_schedules::check(context, &planned.after, &Vec::from_iter(keys))?;
    // `vhost-user` may be turned off only for a resource whose guest does not need its sockets.
    for old in planned.before.iter().flat_map(|config| &config.resources) {
        if old.vhost_user
            && planned
                .after
                .resource(&old.name)
                .is_some_and(|new| !new.vhost_user)
        {
            check_unused(context, &planned.after, old)?;
        }
    }
    let change =
        |planned: &Plan| match edit_and_apply(context, arguments.restart, assignments, planned)? {
            (edited, Some(report)) => {
                Outcome::new(report, edited).finish(context, arguments.restart)
            }
            (edited, None) => Outcome::print_unapplied_edits(context, edited),
        };
    let before = planned.before.as_ref();
    // With `--restart`, a node that loses all its addresses is renumbered in two phases: add the new ones, then drop
    // the old ones. This requires that only addresses are set, since another key might be refused halfway.
    let is_address =
        |(key, _): &Assignment<'_>| key.starts_with("node.") && key.ends_with(".address");
    let before = before
        .filter(|_| arguments.restart && !context.dry_run && assignments.iter().all(is_address));
    match before.and_then(|before| Renumbering::of(before, &planned.after)) {
        Some(renumbering) => renumbering.around(context, || change(&plan(context, assignments)?)),
        None => change(planned),
    }
}

/// Writes the edits, and applies them on all nodes. Returns the edits and the daemon's report; a dry run with edits has
/// no report.
///
/// The edits are reverted if a dry run of `apply` refuses them, or if the caller `will_restart` the daemons and the
/// rolling restart could not begin.
fn edit_and_apply(
    context: &Context,
    will_restart: bool,
    assignments: &[Assignment<'_>],
    planned: &Plan,
) -> Result<(Vec<FileChange>, Option<ApplyReport>), Failure> {
    let resource = planned.resource.as_deref();
    let intent = Intent::new(TaskKind::Set, resource.unwrap_or_default());
    task::run(context, intent, |_| {
        if !planned.edits.is_empty() {
            check_no_other_edits(context, resource, &planned.edits)?;
        }
        let edited = write(context, assignments)?;
        if context.dry_run && !edited.is_empty() {
            let edits = Vec::from_iter(edited.iter().map(FileEdit::of));
            client::query(context, rpc::verb(Verb::CheckEdits { edits }))
                .map_err(|error| without_edits(error.of_dry_run()))?;
            return Ok((edited, None));
        }
        let checked = apply::preview(context, resource).and_then(|preview| {
            // The dry run cannot tell whether another node needs a restart for one of its own keys, so assume it does.
            let is_of_node = assignments.iter().any(|(key, _)| key.starts_with("node."));
            match will_restart && (is_of_node || preview.nodes.iter().any(apply::waits_for_restart))
            {
                true => rolling::check_restart_may_begin(context),
                false => Ok(()),
            }
        });
        if let Err(refusal) = checked {
            return Err(revert_edits(context, &edited, refusal).into());
        }
        let report =
            apply::ask(context, resource, context.dry_run, false).map_err(with_edits_kept_hint)?;
        Ok((edited, Some(report)))
    })
}

/// Parses `--unset KEY`, `KEY=VALUE` and `KEY VALUE`. Removals come first, so that one command can replace a table.
fn assignments(arguments: &Set) -> Result<Vec<Assignment<'_>>, ErrorReport> {
    let mut all: Vec<_> = arguments
        .unset
        .iter()
        .map(|key| (key.as_str(), None))
        .collect();
    let mut words = arguments.pairs.iter().map(String::as_str);
    while let Some(word) = words.next() {
        let pair = word.split_once('=').or_else(|| Some((word, words.next()?)));
        let (key, value) = pair.ok_or_else(|| KeyError::NoValue.report(word))?;
        all.push((key, Some(value)));
    }
    Ok(all)
}

/// The context for the local daemon. Refuses `--node` with another node, since the user may expect to change only that
/// one.
fn local_context(context: &Context) -> Result<Context, ErrorReport> {
    let here = context.here();
    let daemon = version(&here).map_err(|report| {
        report.next("start the daemon, or add --no-apply to edit only this node's files")
    })?;
    if context.node.as_ref().is_some_and(|it| *it != daemon.node) {
        let why = "all nodes have the same files, and set changes them on all";
        return Err(Code::BadCommandLine
            .error("set takes no other --node", why)
            .next("leave it out; a key of one node has its name, as in node.NAME.guest-memory"));
    }
    Ok(here)
}

/// Edits the files in memory, and validates the result. An already invalid file is left out of the validation unless it
/// is edited, since the edit may correct it.
fn plan(context: &Context, assignments: &[Assignment<'_>]) -> Result<Plan, Failure> {
    let mut sources = read_sources(&context.config_dir).map_err(|found| context.refuse(&found))?;
    let (before, refused) = match context.load_usable() {
        Ok(usable) => (Some(usable.checked), usable.refused),
        Err(found) if found.iter().any(|it| it.id == Code::ConfigSyntax) => {
            return Err(context.refuse(&found));
        }
        Err(_) => (None, Vec::new()),
    };
    // `refused` are the invalid resource files. They are sorted last, so that a key resolves to a valid file if both
    // define its resource.
    let is_refused = |file: &SourceFile| refused.iter().any(|broken| broken.path == file.path);
    sources.sort_by_key(is_refused);
    let mut files = Files::of(&sources);
    for (key, value) in assignments {
        files.change(key, *value).map_err(|error| {
            let broken = refused.iter().filter(|it| it.id() == Code::ConfigSyntax);
            broken.fold(error.report(key), |report, file| {
                report.next(format!(
                    "if {} defines it, correct that file first: twinadm check",
                    file.path
                ))
            })
        })?;
    }
    let (mut edits, mut edited) = (Vec::new(), Vec::new());
    for (nr, mut source) in sources.into_iter().enumerate() {
        if let Some(text) = files.edited(nr) {
            let path = Path::new(&source.path);
            edits.push(FileChange {
                name: path
                    .strip_prefix(&context.config_dir)
                    .unwrap_or(path)
                    .display()
                    .to_string(),
                from: Some(source.text.replace("\r\n", "\n")),
                to: Some(text.clone()),
            });
            source.text = text;
        } else if is_refused(&source) {
            continue;
        }
        edited.push(source);
    }
    let refuse = |mut found: Vec<Diagnostic>| {
        found.retain(|diagnostic| !diagnostic.id.is_warning());
        // If the files were valid, a bad value is on the command line, and no file has it.
        let were_valid = before.is_some() && refused.is_empty();
        for typed in found
            .iter_mut()
            .filter(|found| were_valid && found.id == Code::BadValue)
        {
            let label = typed.place.take().map(|_| typed.label.clone());
            let hints = label.into_iter().chain(typed.next.take());
            typed.next = hints
                .filter(|hint| !hint.is_empty())
                .reduce(|label, next| format!("{label}; {next}"));
        }
        let failure = context.refuse(&found);
        context.tell("no file was changed");
        failure
    };
    let after = parse(&edited).map_err(refuse)?;
    let mut warnings = after.warnings;
    warnings.retain(|new| {
        before
            .iter()
            .flat_map(|checked| &checked.warnings)
            .all(|old| old.message != new.message)
    });
    // A reference to an unknown guest is an error here, as in `twinadm check`: no other file can define the guest.
    if let Some(unknown) = warnings.iter().find(|it| it.id == Code::UnknownGuest) {
        return Err(refuse(vec![Diagnostic {
            id: Code::BadValue,
            ..unknown.clone()
        }]));
    }
    Ok(Plan {
        edits,
        resource: files.only_resource(),
        before: before.map(|checked| checked.config),
        after: after.config,
        warnings,
    })
}

/// Refuses to apply somebody's unfinished edits along with these, or to cause a conflict with those on the peer.
fn check_no_other_edits(
    context: &Context,
    resource: Option<&str>,
    edits: &[FileChange],
) -> Result<(), ErrorReport> {
    // A refusal of this dry run is ignored: the edits may correct its cause, and otherwise the later `apply` refuses
    // too.
    let Ok(report) = apply::preview(context, resource) else {
        return Ok(());
    };
    let refusal = |why: String| Code::FilesConflict.error("no key is changed", why);
    for peer in report.nodes.iter().filter(|node| !node.arbitrator) {
        // `kept` lists the files that were edited on the peer, and that `apply` therefore does not overwrite.
        if let Some(file) = edits.iter().find(|edit| peer.kept.contains(&edit.name)) {
            return Err(refusal(format!(
                "{} was edited on {}, and not applied",
                file.name, peer.node
            ))
            .next(format!(
                "to keep that edit: twinadm apply --node {}",
                peer.node
            ))
            .next("to give it up: twinadm apply --force")
            .next("then run the command again"));
        }
    }
    // The local node is the first in the report.
    let own = report.nodes.iter().take(1).flat_map(|node| &node.changes);
    let pending = own.filter(|change| apply::is_immediate(change));
    let pending: Vec<_> = pending.map(|change| change.key.as_str()).collect();
    if pending.is_empty() || context.yes {
        return Ok(());
    }
    Err(refusal(format!(
        "the files here have edits that are not applied yet: {}",
        pending.join(", ")
    ))
    .next("to see them: twinadm apply --dry-run")
    .next("to apply them, too, add --yes"))
}

/// Takes the lock of the configuration directory, plans the edits again on the current text, and writes them.
fn write(context: &Context, assignments: &[Assignment<'_>]) -> Result<Vec<FileChange>, Failure> {
    if context.dry_run {
        return Ok(plan(context, assignments)?.edits);
    }
    let editor = ConfigEditor::lock(&context.config_dir).map_err(ErrorReport::from)?;
    let edits = plan(context, assignments)?.edits;
    let written = edits.iter().try_for_each(|edit| {
        editor.write(
            &context.config_dir.join(&edit.name),
            edit.to.as_deref().unwrap_or_default(),
        )
    });
    drop(editor);
    written.map_err(|error| revert_edits(context, &edits, error.into()))?;
    Ok(edits)
}

/// Restores the old text of the files, unless somebody has edited them since. Returns `refusal`, amended to say whether
/// the edits are gone or remain.
fn revert_edits(context: &Context, edits: &[FileChange], refusal: ErrorReport) -> ErrorReport {
    let restore = |editor: &ConfigEditor, edit: &FileChange| {
        let path = context.config_dir.join(&edit.name);
        let now = read_source(FileKind::Cluster, &path)
            .ok()
            .map(|file| file.text.replace("\r\n", "\n"));
        now == edit.from
            || now == edit.to
                && editor
                    .write(&path, edit.from.as_deref().unwrap_or_default())
                    .is_ok()
    };
    match ConfigEditor::lock(&context.config_dir) {
        Ok(editor) if edits.iter().all(|edit| restore(&editor, edit)) => without_edits(refusal),
        _ => with_edits_kept_hint(refusal),
    }
}

/// Adds to a daemon's refusal that the files do not have the edits.
fn without_edits(refusal: ErrorReport) -> ErrorReport {
    ErrorReport {
        what: format!("no key is changed: {}", refusal.what),
        ..refusal
    }
}

fn with_edits_kept_hint(report: ErrorReport) -> ErrorReport {
    report.next("the files here have the new values; to finish: twinadm apply")
}
