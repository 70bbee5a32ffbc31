//! Background tasks: twinadm commands that a daemon runs on behalf of a client (`twinadm tasks --start`), so that they
//! outlive the client.
//!
//! This file has three sides of that. The client sends the command line ([`start`]). A worker process of the daemon
//! checks the line, and executes it ([`exec`]). The command itself records how it has ended ([`note_result`]). If it
//! begins an operation, which is the durable record of a long command, that gets the background task's id, so that both
//! are listed as one.
//!
//! The file also has the clients' other requests to such workers, for a command's output and about backup storage, and
//! merges background tasks into the list of operations.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::de::DeserializeOwned;
use serde_json::json;
use twinblk_api::{
    BackgroundRequest, BackupQuery, Code, CommandOutput, ErrorReport, TASK_RESULT_VARIABLE,
    TaskRecord, TaskRequest, TaskResult, TaskState, exit,
};
use twinblk_host::{files, rpc};

use super::delegation::Delegation;
use crate::client;
use crate::client::orders::missing;
use crate::context::clock::unix_millis;
use crate::context::{Context, FIRST_ERROR, Failure, Output};

/// Whether an operation has the id of this background task.
static IS_ID_TAKEN: AtomicBool = AtomicBool::new(false);

/// `tasks --start`. The output of a command that only reads is printed at once.
pub(crate) fn start(context: &Context, words: &[String]) -> Result<u8, Failure> {
    let mut words = words.to_vec();
    if context.yes && !words.iter().any(|word| word == "-y" || word == "--yes") {
        words.insert(0, "--yes".to_owned());
    }
    let delegation = Delegation::parse(&words).map_err(ErrorReport::from)?;
    let node = context.node.as_deref();
    if context.dry_run || delegation.only_reads {
        if !delegation.only_reads {
            words.insert(0, "--dry-run".to_owned());
        }
        let json = context.output == Output::Json;
        let output = output(context, node, BackgroundRequest::Query { words, json })?;
        io::stderr().write_all(output.stderr.as_bytes()).ok();
        context.put(&output.stdout)?;
        return Ok(output.result.map_or(exit::FAILED, |result| result.exit));
    }
    let wanted = BackgroundRequest::Start(Box::new(delegation.record));
    let started = request(context, node, wanted)?.pop();
    let TaskRecord { id, node, .. } =
        started.ok_or_else(|| missing("the record of the new task"))?;
    match context.output {
        Output::Json => {
            context.put_json(&json!({ "changed": true, "task": id, "node": node }), true)?
        }
        Output::Plain => context.put(&format!("{id}\n"))?,
    }
    context.tell(&format!(
        "it runs on {node}; for its output: twinadm tasks --log {id}"
    ));
    Ok(exit::OK)
}

/// Whether `--node` names another node than that of the daemon here.
pub(crate) fn names_other_node(context: &Context) -> bool {
    let here = context.here();
    context.node.as_ref().is_some_and(|named| {
        let answer = client::query_if_running(&here, rpc::version());
        matches!(answer, Ok(daemon) if daemon.node != *named)
    })
}

/// Sends a request whose answer is a list of task records.
pub(crate) fn request(
    context: &Context,
    node: Option<&str>,
    request: BackgroundRequest,
) -> Result<Vec<TaskRecord>, ErrorReport> {
    let list = super::request(context, node, TaskRequest::Background(request));
    Ok(list?.operations)
}

/// Sends a request whose answer is the output of a command.
pub(crate) fn output(
    context: &Context,
    node: Option<&str>,
    request: BackgroundRequest,
) -> Result<CommandOutput, ErrorReport> {
    let request = rpc::command_output(TaskRequest::Background(request));
    client::send(context, node, request.with_time(context.timeout)).map_err(Into::into)
}

/// Asks about the backup storage of `node`, whose daemon passes the question on to a worker.
pub(crate) fn ask_backup_storage<T: DeserializeOwned>(
    context: &Context,
    node: &str,
    query: BackupQuery,
) -> Result<T, ErrorReport> {
    let answer = output(context, Some(node), BackgroundRequest::Backups(query))?;
    serde_json::from_str(&answer.stdout).map_err(|_| missing("the answer of its twinadm"))
}

/// Adds background tasks to operations. A task and the operation that it has begun are one entry.
pub(crate) fn merge(operations: &mut Vec<TaskRecord>, tasks: Vec<TaskRecord>) {
    use TaskState::{Done, Failed};
    for task in tasks {
        match operations.iter_mut().find(|entry| entry.id == task.id) {
            // The command may still run, or have failed, after its operation has ended. So the task's state wins.
            Some(entry) if matches!(entry.state, Done | Failed) => {
                entry.ended_unix_millis = task.ended_unix_millis;
                (entry.state, entry.error) = (task.state, task.error);
            }
            Some(_) => {}
            None => operations.push(task),
        }
    }
}

/// Runs in the daemon's worker: checks the command line, and replaces this process with the command. Returns only on
/// failure.
pub(crate) fn exec(
    context: &Context,
    words: &[String],
    is_query: bool,
    is_from_arbitrator: bool,
) -> ErrorReport {
    let permitted =
        Delegation::parse(words).and_then(|line| line.permit(is_query, is_from_arbitrator));
    if let Err(refusal) = permitted {
        return refusal.into();
    }
    let error = match own_command(context) {
        Ok(mut command) => command.args(words).stdin(Stdio::null()).exec(),
        Err(error) => error,
    };
    let what = "the command is not started";
    Code::SystemRefused.error(what, error.to_string())
}

/// This program, with the directories and the form of output of `context`.
pub(crate) fn own_command(context: &Context) -> io::Result<std::process::Command> {
    let mut command = std::process::Command::new(std::env::current_exe()?);
    for (flag, path) in [
        ("--config", &context.config_dir),
        ("--run-dir", &context.run_dir),
    ] {
        command.arg(flag).arg(std::path::absolute(path)?);
    }
    command.args((context.output == Output::Json).then_some("--output=json"));
    Ok(command)
}

/// The file for this background task's result; `None` if this process is no such task. Its children inherit the
/// environment variable, so only the leader of the process group counts.
fn result_path() -> Option<PathBuf> {
    let path = std::env::var_os(TASK_RESULT_VARIABLE)?;
    (nix::unistd::getpgrp() == nix::unistd::getpid()).then(|| path.into())
}

/// The id of this background task, for the first operation that it begins.
pub(super) fn take_id() -> Option<String> {
    let path = result_path().filter(|_| !IS_ID_TAKEN.swap(true, Ordering::SeqCst))?;
    Some(path.file_stem()?.to_str()?.to_owned())
}

/// Undoes [`take_id`] for an operation that has left no record.
pub(super) fn release_task_id() {
    IS_ID_TAKEN.store(false, Ordering::SeqCst);
}

/// Records how this process ends, if it is a background task.
pub(crate) fn note_result(exit: u8, error: Option<ErrorReport>) {
    let Some(path) = result_path() else { return };
    // A verb for several resources prints each error itself, and goes on.
    let error = error.or_else(|| FIRST_ERROR.get().filter(|_| exit != exit::OK).cloned());
    let result = TaskResult {
        unix_millis: unix_millis(),
        exit,
        error,
    };
    // Without the file, the task counts as killed.
    files::replace_private(&path, json!(result).to_string()).ok();
}
