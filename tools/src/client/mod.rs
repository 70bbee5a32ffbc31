//! `twinadm`'s connection to the daemon, and the helpers that several commands share (the submodules).
//!
//! The daemon listens on the Unix socket `control.sock`. A [`Conversation`] sends one request as a line of JSON, and
//! reads lines of progress until the reply or an error arrives. This file also turns each failure of the socket into a
//! report for the user.
//!
//! A *job* is the reverse direction: the daemon starts `twinadm` as a worker, and passes it a JSON description of the
//! work ([`read_job`]).

pub(crate) mod bench;
pub(crate) mod drill;
pub(crate) mod dry_run;
pub(crate) mod keys;
pub(crate) mod local;
pub(crate) mod nbd;
pub(crate) mod orders;
pub(crate) mod outage;
mod request;
pub(crate) mod standing;
pub(crate) mod unknown_resource;
pub(crate) mod wait;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use twinblk_api::{Code, ErrorReport, RESPONSE_LEN_MAX, Reply, Request};

pub(crate) use self::request::{
    Pending, begin, hold, query, query_if_running, query_within, send, status_if_running,
};
use crate::context::clock::POLL;
use crate::context::{Context, liveness, slow_host_advice};
use twinblk_host::rpc::is_timeout;
use twinblk_host::wait::{Timeout, Wait};

/// Longest job, in bytes, that [`read_job`] accepts. A job may list all snapshots of a resource.
const JOB_LEN_MAX: u64 = 16 << 20;

/// One request and its answers.
pub(crate) struct Conversation {
    socket: PathBuf,
    reader: BufReader<UnixStream>,
    has_answered: bool,
}

impl Conversation {
    /// Connects within `connect_timeout`, and sends `request`. The daemon may then be silent for `reply_timeout`, plus
    /// a margin.
    fn open(
        run_dir: &Path,
        connect_timeout: Duration,
        request: &Request,
        reply_timeout: Duration,
    ) -> Result<Self, ErrorReport> {
        let socket = run_dir.join("control.sock");
        let connected =
            Wait::new(connect_timeout).retry(is_daemon_starting, || UnixStream::connect(&socket));
        let stream = connected.map_err(|error| unreachable_daemon(&socket, &error))?;
        let mut line = serde_json::to_string(request)
            .map_err(|error| unreachable_daemon(&socket, &error.into()))?;
        line.push('\n');
        stream
            .set_read_timeout(Some(reply_timeout + Timeout::Thread))
            .and_then(|()| stream.set_write_timeout(Some(Timeout::Thread.get())))
            .and_then(|()| (&stream).write_all(line.as_bytes()))
            .map_err(|error| unreachable_daemon(&socket, &error))?;
        Ok(Self {
            socket,
            reader: BufReader::new(stream),
            has_answered: false,
        })
    }

    /// Reads and parses one line of the answer, of at most [`RESPONSE_LEN_MAX`] bytes.
    fn next_reply(&mut self) -> Result<Reply, ErrorReport> {
        let mut line = Vec::new();
        let limit = u64::try_from(RESPONSE_LEN_MAX).unwrap_or(u64::MAX);
        let read = (&mut self.reader).take(limit).read_until(b'\n', &mut line);
        match read {
            Ok(_) if line.last() == Some(&b'\n') => {}
            Ok(_) => return Err(self.gone("the connection ended in the middle of the answer")),
            Err(error) if is_timeout(&error) => return Err(self.silent()),
            Err(error) => return Err(self.gone(&error.to_string())),
        }
        // The daemon keeps sending lines while a long command waits, so each line after the first proves that nothing
        // hangs. The heartbeat keeps this process's task from being reported as stalled.
        if std::mem::replace(&mut self.has_answered, true) {
            liveness::heartbeat();
        }
        serde_json::from_slice(&line).map_err(|error| {
            let what = format!("the answer on {} is not understood", self.socket.display());
            Code::BadRequest.error(what, error.to_string())
        })
    }

    /// Applies `--timeout` to a request that the daemon answers at once.
    fn shorten_timeout(&self, context: &Context) -> Result<(), ErrorReport> {
        let limit = Timeout::Thread.get();
        let timeout = context
            .timeout
            .map_or(limit, |timeout| timeout.clamp(POLL, limit));
        let set = self.reader.get_ref().set_read_timeout(Some(timeout));
        set.map_err(|error| unreachable_daemon(&self.socket, &error))
    }

    /// The error for a connection that ended before the answer was complete.
    fn gone(&self, why: &str) -> ErrorReport {
        let what = format!("the daemon behind {} went away", self.socket.display());
        Code::DaemonGone.error(what, why)
    }

    /// The error for a daemon that accepted the request but did not answer in time.
    fn silent(&self) -> ErrorReport {
        let what = format!(
            "the daemon behind {} does not answer",
            self.socket.display()
        );
        Code::DaemonUnreachable
            .error(what, "it accepted the request, but sends no answer")
            .next("check whether twinblkd is stopped or hangs, and read its log")
            .next(slow_host_advice())
    }
}

/// Reads the JSON job that the daemon passes to a `twinadm` process which it has started as its worker.
pub(crate) fn read_job<T: serde::de::DeserializeOwned>(input: impl Read) -> Result<T, ErrorReport> {
    serde_json::from_reader(input.take(JOB_LEN_MAX)).map_err(|error| {
        Code::BadRequest.error("this is not a job of the daemon", error.to_string())
    })
}

/// Checks that the control socket exists.
pub(crate) fn check_socket(run_dir: &Path) -> Result<(), ErrorReport> {
    let socket = run_dir.join("control.sock");
    socket
        .metadata()
        .map(drop)
        .map_err(|error| unreachable_daemon(&socket, &error))
}

/// Whether a daemon that is starting or restarting causes this error.
fn is_daemon_starting(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused | io::ErrorKind::WouldBlock
    )
}

fn unreachable_daemon(socket: &Path, error: &io::Error) -> ErrorReport {
    let why = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            let what = format!("you may not use {}", socket.display());
            return Code::Permission
                .error(what, "permission denied")
                .next("run it as the daemon's user, or as root")
                .next("to let USER read the status: adduser USER twinblk");
        }
        io::ErrorKind::NotFound => "the socket does not exist",
        io::ErrorKind::ConnectionRefused => "the daemon that created it is not running any more",
        _ => &error.to_string(),
    };
    let what = format!("no daemon answers on {}", socket.display());
    Code::DaemonUnreachable.error(what, why)
}
