//! `twinadm tasks`: lists the tasks of both hosts, cancels, resumes or abandons one, and starts commands in the
//! background.
//!
//! A *task* (`operation` in JSON) is a long command, such as a backup or a move, of which the daemon keeps a record. It
//! is *interrupted* if its process ended before its work was done; `--resume` runs its recorded command line again, and
//! `--abandon` gives it up. A *background task* is a command that the daemon runs itself, for `--start` or the console,
//! and whose output it keeps. The lists called `started` here hold those. A *delivery* is a set of applied
//! configuration files that still waits for a node.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use twinblk_api::{
    BackgroundRequest, Code, ErrorReport, TaskList, TaskRecord, TaskRequest, TaskState, exit,
};

use crate::cli;
use crate::client::orders::{put_plan, snapshot};
use crate::context::clock::unix_millis;
use crate::context::{Context, Failure, Output};
use crate::render::tasks::{task_status, tasks_text};
use crate::tasks::protect;
use crate::tasks::task::{background, request};

const SCHEMA: &str = "twinblk.tasks/1";

/// How many finished operations the table has without `--verbose`.
const RECENT_MAX: usize = 20;

/// Carries out the one action that the options name, or else lists the tasks.
pub(crate) fn tasks(context: &Context, arguments: &cli::Tasks) -> Result<u8, Failure> {
    if arguments.start {
        return background::start(context, &arguments.words);
    }
    let (list, started) = list_all(context)?;
    if let Some(id) = &arguments.log {
        return log(context, find_started(&list, &started, id)?);
    }
    if let Some(id) = &arguments.cancel {
        return cancel(context, with_started(list, started), id);
    }
    match (&arguments.resume, &arguments.abandon) {
        (Some(id), _) => resume(
            context,
            &list.node,
            &confirmed(find(&list, id)?, arguments.yes_lose.as_deref()),
        ),
        (_, Some(id)) => abandon(context, &list, find(&list, id)?),
        _ => {
            let ids: Vec<_> = started.iter().map(|task| task.id.clone()).collect();
            let resource = arguments.resource.as_deref().filter(|name| *name != "all");
            show(context, with_started(list, started), &ids, resource)
        }
    }
}

/// The operations and the background tasks of both hosts.
fn list_all(context: &Context) -> Result<(TaskList, Vec<TaskRecord>), ErrorReport> {
    let node = context.node.as_deref();
    let list = request(context, node, TaskRequest::Refresh)?;
    let with_peer = list.peer_error.is_none();
    let started = TaskRequest::Background(BackgroundRequest::List { with_peer });
    Ok((list, request(context, node, started)?.operations))
}

fn with_started(mut list: TaskList, started: Vec<TaskRecord>) -> TaskList {
    background::merge(&mut list.operations, started);
    list
}

fn find_started<'a>(
    list: &TaskList,
    started: &'a [TaskRecord],
    id: &str,
) -> Result<&'a TaskRecord, ErrorReport> {
    started.iter().find(|task| task.id == id).ok_or_else(|| {
        let why = match &list.peer_error {
            Some(why) => format!("it may be one of {why}"),
            None => "only the recent tasks of --start and of the console are kept".to_owned(),
        };
        Code::NoSuchTask.error(format!("no background task {id:?} is known"), why)
    })
}

/// Prints the output that the daemon has kept of a background task.
fn log(context: &Context, task: &TaskRecord) -> Result<u8, Failure> {
    let id = task.id.clone();
    let output = background::output(context, Some(&task.node), BackgroundRequest::Log { id })?;
    let document = json!({ "text": output.stdout, "result": output.result });
    context.put_line_as(&document, &output.stdout)
}

/// Asks the task's daemon to interrupt it. Refuses a delivery, and the kinds of task that cannot be withdrawn.
fn cancel(context: &Context, list: TaskList, id: &str) -> Result<u8, Failure> {
    let refused =
        |why: String| Code::TaskNotCancelled.error(format!("task {id} is not cancelled"), why);
    if list.deliveries.iter().any(|delivery| delivery.id == id) {
        let why = "nothing runs; applied files wait for a node that does not have them yet";
        return Err(refused(why.to_owned())
            .next("bring that node back, or apply other files; twinadm status names it")
            .into());
    }
    let task = find(&list, id)?;
    if task.is_running() && task.kind.is_irrevocable() {
        let (what, why) = (
            format!("task {id} is not interrupted"),
            "a start or a shutdown cannot be withdrawn",
        );
        return Err(Code::TaskRunning
            .error(what, why)
            .next("wait until it has ended: twinadm tasks")
            .into());
    }
    if context.dry_run {
        let step = task.is_running().then(|| format!("interrupt task {id}"));
        return put_plan(context, step.as_slice());
    }
    // A task of an unreachable host is listed as interrupted, but may still run. So the cancellation is still
    // attempted.
    let is_unknown = task.is_interrupted() && task.node != list.node && list.peer_error.is_some();
    if !task.is_running() && !is_unknown {
        return context.unchanged(&format!("task {id} has ended already"));
    }
    let (node, wanted) = (&task.node, BackgroundRequest::Cancel { id: id.to_owned() });
    background::request(context, Some(node), wanted)?;
    let (list, started) = list_all(context)?;
    tell_cancelled(context, id, find(&with_started(list, started), id).ok());
    Ok(exit::OK)
}

/// Prints the outcome of a cancellation. `task` is the record after the daemon has answered.
fn tell_cancelled(context: &Context, id: &str, task: Option<&TaskRecord>) {
    context.tell_result(&match task.map(|task| &task.state) {
        Some(TaskState::Running) => {
            format!("task {id} is being interrupted; what it has changed stays")
        }
        Some(TaskState::Done) => format!("task {id} has ended already"),
        _ if task.is_some_and(|task| task.kind.waits_for_moves()) => {
            format!("task {id} is cancelled; the daemon completes a move that has begun")
        }
        _ => format!("task {id} is cancelled; what it has changed stays"),
    });
    if let Some(task) = task.filter(|task| task.is_interrupted()) {
        context.tell(task_status(task).trim_end());
    }
}

fn find<'a>(list: &'a TaskList, id: &str) -> Result<&'a TaskRecord, ErrorReport> {
    list.operations
        .iter()
        .find(|task| task.id == id)
        .ok_or_else(|| {
            let why = format!("{} has no record with that id", list.node);
            Code::NoSuchTask.error(format!("there is no task {id:?}"), why)
        })
}

/// Prints the tasks, the unfinished ones last. `background` has the ids of the background tasks, for JSON.
fn show(
    context: &Context,
    list: TaskList,
    background: &[String],
    resource: Option<&str>,
) -> Result<u8, Failure> {
    let mut all = [list.operations, list.deliveries].concat();
    if let Some(name) = resource {
        // A resource that is removed, or not created yet, is known only by its operations.
        if !all.iter().any(|task| task.resource == name) {
            snapshot(context, resource)?;
        }
        all.retain(|task| task.concerns(name));
    }
    all.sort_by_key(|task| (task.is_unfinished(), task.started_unix_millis));
    if context.output == Output::Json {
        let document = json!({ "schema": SCHEMA, "node": list.node, "peer_error": list.peer_error, "operations": all, "background": background });
        return context.put_json(&document, false).map(|()| exit::OK);
    }
    let verbose = context.verbose > 0;
    if !verbose {
        let finished = all.partition_point(|task| !task.is_unfinished());
        all.drain(..finished.saturating_sub(RECENT_MAX));
    }
    match all.is_empty() {
        true => context.tell("there are no tasks"),
        false => context.put(&tasks_text(&all, unix_millis(), verbose))?,
    }
    if let Some(why) = list.peer_error {
        context.tell(&format!("this list may lack tasks of {why}"));
    }
    Ok(exit::OK)
}

/// A copy of `task` whose `--yes-lose` is replaced by `yes_lose`. The recorded confirmation may name an older state of
/// the cluster, and would then be refused.
fn confirmed(task: &TaskRecord, yes_lose: Option<&str>) -> TaskRecord {
    let mut task = task.clone();
    if let Some(what) = yes_lose.filter(|_| !task.command.is_empty()) {
        // Some commands also take the value as a word of its own.
        if let Some(at) = task.command.iter().position(|word| word == "--yes-lose") {
            task.command.drain(at..task.command.len().min(at + 2));
        }
        task.command.retain(|word| !word.starts_with("--yes-lose="));
        task.command.push(format!("--yes-lose={what}"));
    }
    task
}

/// Replaces this process by the recorded command of an interrupted task. `here` is the node that was asked.
fn resume(context: &Context, here: &str, task: &TaskRecord) -> Result<u8, Failure> {
    let refused = |id: Code, why: String| id.error(format!("task {} is not resumed", task.id), why);
    if task.is_running() {
        return Err(refused(Code::TaskRunning, "it is running".to_owned()).into());
    }
    if task.state == TaskState::Done {
        return context.unchanged(&format!("task {} is finished already", task.id));
    }
    if !task.is_interrupted() || task.command.is_empty() {
        let why = format!("it is {}, and has no command to repeat", task.state.word());
        return Err(refused(Code::NoSuchTask, why).into());
    }
    // Only some kinds of task can continue on whichever node is Primary. The others need their original host.
    if task.node != here && !task.kind.follows_primary() {
        let report = refused(Code::NotFromElsewhere, format!("it ran on {}", task.node));
        return Err(report
            .next(format!("run this command on {}", task.node))
            .into());
    }
    context.tell(&task.command_line());
    let error = command_of(context, task).map_or_else(|error| error, |mut command| command.exec());
    Err(refused(Code::SystemRefused, error.to_string()).into())
}

/// The task's command, with the options of this process.
fn command_of(context: &Context, task: &TaskRecord) -> io::Result<Command> {
    let mut command = background::own_command(context)?;
    let has = |flags: &[&str]| task.command.iter().any(|it| flags.contains(&it.as_str()));
    if let Some(node) = context.node.as_ref().filter(|_| !has(&["--node"])) {
        command.args(["--node", node]);
    }
    command.args(context.dry_run.then_some("--dry-run"));
    command.args((context.yes && !has(&["-y", "--yes"])).then_some("--yes"));
    command.args(&task.command);
    if let Some(directory) = task.directory.as_ref().filter(|it| Path::new(it).is_dir()) {
        command.current_dir(directory);
    }
    Ok(command)
}

/// Gives an unfinished task up. For an interrupted `guest protect` or `guest release`, it first deals with the disk
/// copies that may still run in libvirt.
fn abandon(context: &Context, list: &TaskList, task: &TaskRecord) -> Result<u8, Failure> {
    let (id, dry_run) = (task.id.clone(), context.dry_run);
    // Only the task's own node can discard its pending cleanup, so that node is asked if it is reachable.
    let node = if list.peer_error.is_none() {
        &task.node
    } else {
        &list.node
    };
    // Only the task's own host can reach its copies. The dry run lets the daemon refuse before anything is changed.
    if *node == task.node && protect::may_copy(task) {
        let check = TaskRequest::Abandon {
            id: id.clone(),
            dry_run: true,
        };
        request(context, Some(node), check)?;
        let there = context.at(node);
        if background::names_other_node(&there) {
            return background::start(&there, &["tasks", "--abandon", &id].map(str::to_owned));
        }
        // If the guest still has its old disks, its half-copied resource would look like a complete one. So
        // `guest release` runs in place of this process, and removes that resource.
        if let Some(command) = protect::take_back_command(&there, task)? {
            let mut release = task.clone();
            release.command = command;
            return resume(&there, node, &release);
        }
        if !dry_run {
            protect::end_copies(&there, task)?;
        }
    }
    request(context, Some(node), TaskRequest::Abandon { id, dry_run })?;
    let id = &task.id;
    if dry_run {
        let step = task.is_unfinished().then(|| format!("abandon task {id}"));
        return put_plan(context, step.as_slice());
    }
    if !task.is_unfinished() {
        return context.unchanged(&format!("task {id} has ended already"));
    }
    context.tell_result(&format!(
        "task {id} is abandoned; what it has changed stays"
    ));
    Ok(exit::OK)
}

#[cfg(test)]
mod tests {
    use twinblk_api::TaskKind;

    use super::*;

    #[test]
    fn a_resumed_command_gets_the_new_confirmation() {
        let mut task = TaskRecord::new(TaskKind::Remove, "r");
        task.command = ["remove", "--yes-lose=r@3", "r"].map(str::to_owned).into();
        assert_eq!(
            confirmed(&task, Some("r@4")).command,
            ["remove", "r", "--yes-lose=r@4"]
        );
        assert_eq!(confirmed(&task, None), task);
    }

    #[test]
    fn a_confirmation_of_two_words_is_replaced_too() {
        let mut task = TaskRecord::new(TaskKind::Restore, "r");
        task.command = ["restore", "d", "--yes-lose", "r", "--into=r"]
            .map(str::to_owned)
            .into();
        assert_eq!(
            confirmed(&task, Some("r")).command,
            ["restore", "d", "--into=r", "--yes-lose=r"]
        );
    }

    #[test]
    fn the_words_of_a_background_command_arrive_as_its_kind() {
        let kind = |word: &str| serde_json::from_value::<TaskKind>(json!(word)).unwrap();
        for word in ["start", "stop", "restart", "cluster-start"] {
            assert!(kind(word).is_irrevocable() && kind(word).word() == word);
        }
        assert!(kind("node-drain").waits_for_moves() && !kind("node-drain").is_irrevocable());
    }
}
