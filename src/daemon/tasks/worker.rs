//! Starts `twinadm worker` for a job, so that an LVM or a libvirt that hangs cannot block a thread that the daemon needs.
//!
//! The worker is a child process. It reads one [`Job`] as JSON from its standard input, and prints its replies as JSON
//! lines.

use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::Stdio;

use twinblk_api::{Code, Job, REQUEST_LEN_MAX, Reply, TaskRecord};

use crate::state::daemon::Daemon;
use twinblk_host::program::{NO_TIMEOUT, Program, Running};
use twinblk_host::wait::Timeout;
use twinblk_net::request::Answers;
use twinblk_os::subprocess;

/// Longest answer line that is passed on: steps and paths.
const LINE_LEN_MAX: u64 = 4 * REQUEST_LEN_MAX as u64;

/// Starts a worker. Its answers come on its standard output.
pub(crate) fn start(daemon: &Daemon, job: &Job) -> io::Result<Running> {
    let program = program(daemon, job)?.stderr(Stdio::inherit());
    program.spawn().map_err(io::Error::other)
}

pub(super) fn program(daemon: &Daemon, job: &Job) -> io::Result<Program> {
    let job = serde_json::to_vec(job)?;
    let beside = daemon.program_path().with_file_name("twinadm");
    let program = match beside.is_file() {
        true => beside,
        false => PathBuf::from("twinadm"),
    };
    let mut command = subprocess::command(program);
    command.arg("--config").arg(daemon.config_dir());
    command.arg("--run-dir").arg(daemon.run_dir());
    command.args(["--node", daemon.name(), "worker"]);
    // The worker gets its own process group, so that a signal to the daemon's group does not end it in the middle of a
    // step.
    Ok(Program::from(command).input(job).process_group())
}

/// Has a worker carry out the job, and passes its answers on.
///
/// # Errors
/// If the client is gone. The job is finished all the same.
pub(crate) fn run(daemon: &Daemon, job: &Job, answers: &mut dyn Answers) -> io::Result<()> {
    let response = match start(daemon, job) {
        Ok(child) => forward_answers(child, answers)?,
        Err(error) => Some(failed(&format!("it cannot be run: {error}"))),
    };
    response.map_or(Ok(()), |response| answers.send(&response))
}

/// Passes the answers of `child` on to the client until the child ends. If none of them was a final reply, returns an
/// error reply for the caller to send.
fn forward_answers(mut child: Running, answers: &mut dyn Answers) -> io::Result<Option<Reply>> {
    let mut delivered = Ok(());
    let mut is_answered = false;
    let mut lines = BufReader::new(&mut child);
    let mut line = Vec::new();
    while !is_answered
        && (&mut lines)
            .take(LINE_LEN_MAX)
            .read_until(b'\n', &mut line)?
            > 0
    {
        let Ok(response) = serde_json::from_slice::<Reply>(&line) else {
            break;
        };
        is_answered = response.is_final();
        // Even if the client is gone, keep reading, so that the child ends after a whole step.
        delivered = delivered.and_then(|()| answers.send(&response));
        line.clear();
    }
    let status = child.finish(NO_TIMEOUT).map_err(io::Error::other)?.status;
    delivered?;
    Ok((!is_answered).then(|| failed(&format!("it ended with {status}"))))
}

/// Waits for a worker whose job has a single answer.
pub(crate) fn answer_of(worker: Running) -> io::Result<Reply> {
    let output = worker.finish(NO_TIMEOUT).map_err(io::Error::other)?;
    serde_json::from_slice(&output.stdout)
        .map_err(|_| io::Error::other(format!("it ended with {}", output.status)))
}

/// Has a worker check whether an interrupted long command has reached its goal after all, so that its `record` can be
/// closed. Any failure counts as no.
pub(crate) fn has_reached_goal(daemon: &Daemon, record: TaskRecord) -> bool {
    let worker = program(daemon, &Job::CheckGoal(Box::new(record))).ok();
    let output = worker.and_then(|worker| worker.run(Timeout::Storage.get()).ok());
    output.is_some_and(|output| {
        let mut lines = output.stdout.split(|byte| *byte == b'\n');
        lines.any(|line| matches!(serde_json::from_slice(line), Ok(Reply::Done { .. })))
    })
}

fn failed(why: &str) -> Reply {
    let what = "twinadm could not do this node's part";
    let report = Code::PartFailed.error(what, why);
    Reply::Error(report)
}
