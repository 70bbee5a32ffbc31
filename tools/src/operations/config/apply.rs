//! `apply`: has the daemon send this node's configuration files to the other nodes, and adjust all.

use std::time::Duration;

use replicator::admin::{
    ApplyReport, Delivery, ErrorId, ErrorReport, FileChange, NodeApplied, Request, Response, Verb,
    exit,
};
use twinblk::config::{Scope, load};

use crate::cli::Apply;
use crate::client::orders::unexpected;
use crate::client::{CONNECT_PATIENCE, Conversation};
use crate::context::{Context, Failure, Output};

/// How long the daemon may take if `--timeout` was not given: the nodes adjust one after the other.
const APPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// Applies the files, and prints what changes on each node.
pub(crate) fn apply(context: &Context, arguments: &Apply) -> Result<u8, Failure> {
    let resource = arguments.resource.as_ref();
    let resource = resource.and_then(|it| it.resource.clone());
    // The daemon refuses them, too, but names only the first mistake.
    if resource.is_none() && context.node.is_none() && context.config_dir.is_dir() {
        load(&context.config_dir, Scope::All).map_err(|found| context.refuse(&found))?;
    }
    let node = context.node.clone();
    let report = ask(context, node, resource, context.dry_run, arguments.force)?;
    match context.output {
        Output::Json => context.put_json(&report, true)?,
        Output::Plain => {
            for node in &report.nodes {
                context.put(&text_of(node, report.dry_run))?;
            }
        }
    }
    let changes = |it: &NodeApplied| !it.files.is_empty() || !it.changes.is_empty();
    let is_done = |it: &NodeApplied| it.delivery == Delivery::Reached && it.kept.is_empty();
    if report.nodes.iter().all(|it| is_done(it) && !changes(it)) {
        context.tell("all nodes run with these files already");
    }
    Ok(match report.dry_run && report.nodes.iter().any(changes) {
        true => exit::PENDING,
        false => exit::OK,
    })
}

/// Sends the file that defines `resource` to the other nodes, and adjusts the resource on all. It may be repeated.
pub(crate) fn apply_resource(
    context: &Context,
    resource: &str,
) -> Result<ApplyReport, ErrorReport> {
    let report = ask(context, None, Some(resource.to_owned()), false, false)?;
    check_peer(&report, resource).map(|()| report)
}

/// Refuses, and changes nothing, if an edit of the file that defines `resource` could not reach the peer now.
pub(crate) fn check_resource(context: &Context, resource: &str) -> Result<(), ErrorReport> {
    let report = ask(context, None, Some(resource.to_owned()), true, false)?;
    check_peer(&report, resource)
}

fn check_peer(report: &ApplyReport, resource: &str) -> Result<(), ErrorReport> {
    for peer in report.nodes.iter().filter(|it| !it.arbitrator) {
        let node = &peer.node;
        let what = format!("the file of {resource} cannot be sent to {node}");
        if peer.delivery != Delivery::Reached {
            return Err(
                ErrorReport::new(ErrorId::NodeUnreachable, what, "it is away")
                    .next(format!("when {node} is back, run the command again")),
            );
        }
        if let Some(file) = peer.kept.first() {
            let why = format!("{file} was edited there, and not applied");
            return Err(ErrorReport::new(ErrorId::FilesConflict, what, why)
                .next(format!(
                    "to keep that edit: twinadm apply {resource} --node {node}"
                ))
                .next(format!("to give it up: twinadm apply {resource} --force")));
        }
    }
    Ok(())
}

fn ask(
    context: &Context,
    node: Option<String>,
    resource: Option<String>,
    dry_run: bool,
    force: bool,
) -> Result<ApplyReport, ErrorReport> {
    let verb = Verb::Apply {
        resource,
        dry_run,
        force,
    };
    let request = Request {
        node,
        ..verb.into()
    };
    let wait = Some(context.timeout.unwrap_or(APPLY_TIMEOUT));
    let conversation = Conversation::begin(&context.run_dir, CONNECT_PATIENCE, &request, wait)?;
    match conversation.finish(|message| context.tell(message))? {
        Response::Applied(report) => Ok(report),
        _ => Err(unexpected()),
    }
}

fn text_of(applied: &NodeApplied, dry_run: bool) -> String {
    let node = &applied.node;
    let mut text = match applied.delivery {
        Delivery::Reached => String::new(),
        Delivery::Away => format!("{node}: is away, and gets the files when it returns\n"),
        Delivery::Unsupported => {
            format!("{node}: its version cannot receive files; copy twinblk.toml there by hand\n")
        }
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
    let [from, to] = [&file.from, &file.to].map(|it| it.as_deref().unwrap_or_default());
    let (mut from, mut to) = (from.lines(), to.lines());
    while from
        .clone()
        .next()
        .is_some_and(|it| Some(it) == to.clone().next())
    {
        from.next();
        to.next();
    }
    while from
        .clone()
        .next_back()
        .is_some_and(|it| Some(it) == to.clone().next_back())
    {
        from.next_back();
        to.next_back();
    }
    let removed = from.map(|line| format!("  -{line}\n"));
    let added = to.map(|line| format!("  +{line}\n"));
    removed.chain(added).collect()
}
