//! Runs commands of `twinadm` for clients, and keeps their output. The worker decides which commands are allowed.
//!
//! A task is three files in the state directory: `ID.json` says what it is, `ID.log` is its output, and the command
//! itself writes `ID.result`. It runs while its log is locked, so it outlasts a restart of the daemon.
//!
//! This serves `twinadm tasks --start` and other clients that do not stay connected. The worker is the child process
//! `twinadm worker`. A *query* is a command whose output is returned at once, without a task.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::io::clock;
use rustix::fs::{FlockOperation, flock};
use serde::de::DeserializeOwned;
use twinblk_api::{
    BackgroundRequest, Code, CommandOutput, ErrorReport, Job, Reply, TASK_RESULT_VARIABLE,
    TaskList, TaskRecord, TaskRequest, TaskResult, TaskState, exit,
};

use super::cancel::{Cause, cancel};
use super::{TaskContext, store, text, worker};
use crate::report::progress::Progress;
use crate::state::daemon::Daemon;
use twinblk_host::files::entries;
use twinblk_host::wait::Timeout;
use twinblk_host::{files, rpc};
use twinblk_net::request::{Answers, Asker};

const DIRECTORY: &str = "tasks";

/// The `subject` of a task that was requested from the arbitrator, the cluster's third voter. That machine is less
/// trusted, and may read and cancel only such tasks.
const OF_ARBITRATOR: &str = "arbitrator";

const KILLED: &str = "it was cancelled or killed";

const RUNNING_MAX: usize = 32;
const FINISHED_MAX: usize = 50;

/// How much of the end of a log is sent.
const LOG_LEN_MAX: u64 = 64 << 10;

/// The most output of a query, in bytes. With its JSON escapes, it must fit into one line of a reply between nodes.
const QUERY_LEN_MAX: usize = 2 << 20;

/// Lists, starts or cancels background tasks, returns the log of one, or runs a query.
pub(super) fn answer(
    context: TaskContext<'_>,
    request: BackgroundRequest,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Result<Reply, ErrorReport> {
    let daemon = context.daemon;
    let tasks = Tasks::of(daemon);
    let is_from_arbitrator = asker.relayed_by.is_some_and(|it| !it.is_data());
    let failed = |error: io::Error| {
        let what = format!("{} cannot carry out the command", daemon.name());
        Code::SystemRefused.error(what, error.to_string())
    };
    let find = |id: &str| match tasks.all().into_iter().find(|it| it.id == id) {
        Some(task) if is_from_arbitrator && task.subject != OF_ARBITRATOR => Err(no_access(id)),
        found => found.ok_or_else(|| text::unknown(id)),
    };
    let mut list = TaskList::default();
    daemon.name().clone_into(&mut list.node);
    match request {
        BackgroundRequest::List { with_peer } => {
            list.operations = tasks.all();
            if with_peer {
                list.operations.extend(of_peer(context));
            }
        }
        BackgroundRequest::Start(wanted) => {
            tasks.make_room()?;
            let mut task = store::own(daemon, TaskRecord::new(wanted.kind, &wanted.resource));
            task.subject
                .extend(is_from_arbitrator.then_some(OF_ARBITRATOR));
            task.command.clone_from(&wanted.command);
            let job = Job::Command {
                words: wanted.command,
                is_query: false,
                json: false,
                is_from_arbitrator,
            };
            tasks.start(daemon, &mut task, &job).map_err(failed)?;
            // Wake the task monitor, which watches the task's progress.
            daemon.operations().add_news();
            list.operations.push(task);
        }
        BackgroundRequest::Query { words, json } => {
            let job = Job::Command {
                words,
                is_query: true,
                json,
                is_from_arbitrator,
            };
            let output = query(daemon, &job, Timeout::Storage.get());
            return output.map(Reply::CommandOutput).map_err(failed);
        }
        BackgroundRequest::Backups(question) => {
            let output = query(daemon, &Job::BackupQuery(question), Timeout::Cluster.get());
            return output.map(Reply::CommandOutput).map_err(failed);
        }
        BackgroundRequest::Log { id } => {
            let output = tasks.output(&find(&id)?.id);
            return output.map(Reply::CommandOutput).map_err(failed);
        }
        BackgroundRequest::Cancel { id } => {
            // The id may also be that of a command that was started in the foreground, and has a record in the task
            // store. The arbitrator may cancel only its own background tasks.
            let is_operation = store::records(&daemon.board).iter().any(|it| it.id == id);
            if is_operation && is_from_arbitrator {
                find(&id).map_err(|_| no_access(&id))?;
            } else if !is_operation {
                find(&id)?;
            }
            let progress = &mut Progress::new(answers);
            cancel(daemon, &id, Cause::Operator, progress)?;
        }
    }
    Ok(Reply::Operations(Box::new(list)))
}

/// Runs this host's part of a `twinadm qualify` test in a worker, and returns its output.
pub(super) fn probe(daemon: &Daemon, payload: String) -> Result<Reply, ErrorReport> {
    let output = std::path::absolute(daemon.state_dir()).and_then(|state_dir| {
        query(
            daemon,
            &Job::Probe { payload, state_dir },
            Timeout::Storage + Timeout::Cluster,
        )
    });
    output.map(Reply::CommandOutput).map_err(|error| {
        let what = format!("{} cannot do its part of qualify", daemon.name());
        Code::PartFailed.error(what, error.to_string())
    })
}

fn no_access(id: &str) -> ErrorReport {
    let what = format!("the arbitrator has no access to task {id}");
    Code::NotFromElsewhere
        .error(what, "a host has started it")
        .next("run the command on either host")
}

/// The peer's background tasks; empty if it does not answer.
fn of_peer(context: TaskContext<'_>) -> Vec<TaskRecord> {
    let request = TaskRequest::Background(BackgroundRequest::List { with_peer: false });
    let list = context.peers.ask(rpc::operations(request));
    list.map(|list| list.operations).unwrap_or_default()
}

/// Runs `job` in a worker to its end, and returns its output and exit code.
fn query(daemon: &Daemon, job: &Job, timeout: Duration) -> io::Result<CommandOutput> {
    let program = worker::program(daemon, job)?.output_limit(QUERY_LEN_MAX);
    let ended = program.run(timeout).map_err(io::Error::other)?;
    let code = ended.status.code().and_then(|it| u8::try_from(it).ok());
    if ended.is_truncated {
        return Err(io::Error::other("its output is too long; run it there"));
    }
    let (mut output, mut result) = (CommandOutput::default(), TaskResult::default());
    result.exit = code.ok_or_else(|| io::Error::other(ended.status.to_string()))?;
    output.stdout = String::from_utf8_lossy(&ended.stdout).into_owned();
    output.stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
    output.result = Some(result);
    Ok(output)
}

/// The directory of this node's tasks.
pub(super) struct Tasks(PathBuf);

impl Tasks {
    pub(super) fn of(daemon: &Daemon) -> Self {
        Self(daemon.state_dir().join(DIRECTORY))
    }

    pub(super) fn path(&self, id: &str, extension: &str) -> PathBuf {
        self.0.join(id).with_extension(extension)
    }

    /// The oldest comes first.
    pub(super) fn all(&self) -> Vec<TaskRecord> {
        let records = entries(&self.0).filter(|it| it.extension().is_some_and(|it| it == "json"));
        let mut all: Vec<_> = records
            .filter_map(|path| Some(self.with_state(read(&path)?)))
            .collect();
        all.sort_by_key(|it| it.started_unix_millis);
        all
    }

    /// Fills in the state of `task` from its result file and the lock on its log. With neither, it was killed.
    fn with_state(&self, mut task: TaskRecord) -> TaskRecord {
        // Test the lock before reading the result. A command writes its result before it exits, so in the other order
        // one that ends in between would seem to have been killed.
        let is_alive = File::open(self.path(&task.id, "log"))
            .is_ok_and(|log| flock(log, FlockOperation::NonBlockingLockShared).is_err());
        let result: Option<TaskResult> = read(&self.path(&task.id, "result"));
        task.ended_unix_millis = result.as_ref().map(|it| it.unix_millis);
        let error = result.as_ref().and_then(|it| it.error.as_ref());
        let failed = error.map_or(TaskState::Failed, TaskState::after);
        task.error = match result.map(|it| (it.exit, it.error)) {
            None if is_alive => return task,
            None => Some(KILLED.to_owned()),
            Some((exit::OK, _)) => None,
            Some((_, Some(it))) if it.why.is_empty() => Some(it.what),
            Some((_, Some(it))) => Some(it.summary()),
            Some((code, None)) => Some(format!("it ended with exit code {code}")),
        };
        task.state = match task.error {
            Some(_) => failed,
            None => TaskState::Done,
        };
        task
    }

    /// Deletes the oldest finished tasks, and refuses a new task if too many are running.
    fn make_room(&self) -> Result<(), ErrorReport> {
        let (running, finished): (Vec<_>, Vec<_>) =
            self.all().into_iter().partition(TaskRecord::is_running);
        for task in finished.iter().rev().skip(FINISHED_MAX - 1) {
            self.remove(&task.id);
        }
        if running.len() >= RUNNING_MAX {
            let why = format!("{RUNNING_MAX} are running in the background already");
            return Err(Code::Busy
                .error("the task is not started", why)
                .next("wait for one, or cancel it: twinadm tasks"));
        }
        Ok(())
    }

    fn remove(&self, id: &str) {
        for extension in ["log", "result", "json"] {
            fs::remove_file(self.path(id, extension)).ok();
        }
    }

    /// Spawns the worker, which inherits the locked log and so holds the lock until it exits.
    fn start(&self, daemon: &Daemon, task: &mut TaskRecord, job: &Job) -> io::Result<()> {
        files::create_dir_all(&self.0, 0o700)?;
        let log = File::create_new(self.path(&task.id, "log"))?;
        let spawn = || {
            flock(&log, FlockOperation::LockExclusive)?;
            self.save(task)?;
            let result = std::path::absolute(self.path(&task.id, "result"))?;
            let program = worker::program(daemon, job)?.env(TASK_RESULT_VARIABLE, result);
            let program = program.stdout(log.try_clone()?).stderr(log);
            program.spawn().map_err(io::Error::other)
        };
        let worker = spawn().inspect_err(|_| self.remove(&task.id))?;
        task.pid = i32::try_from(worker.id()).ok();
        // The worker runs even if this write fails. Only cancelling needs the process id.
        self.save(task).ok();
        Ok(())
    }

    pub(super) fn save(&self, task: &TaskRecord) -> io::Result<()> {
        files::replace_private(&self.path(&task.id, "json"), serde_json::to_vec(task)?)
    }

    /// Writes the result of a task whose killed process keeps its log locked.
    pub(super) fn note_killed(&self, id: &str) -> io::Result<()> {
        let mut result = TaskResult::default();
        (result.unix_millis, result.exit) = (clock::unix_millis(), exit::INTERRUPTED);
        result.error = Some(Code::PartFailed.error(KILLED, ""));
        files::replace_private(&self.path(id, "result"), serde_json::to_vec(&result)?)
    }

    fn output(&self, id: &str) -> io::Result<CommandOutput> {
        let (mut output, mut bytes) = (CommandOutput::default(), Vec::new());
        output.result = read(&self.path(id, "result"));
        let mut log = File::open(self.path(id, "log"))?;
        let start = log.metadata()?.len().saturating_sub(LOG_LEN_MAX);
        log.seek(SeekFrom::Start(start))?;
        log.take(LOG_LEN_MAX).read_to_end(&mut bytes)?;
        output.stdout = String::from_utf8_lossy(&bytes).into_owned();
        Ok(output)
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}
