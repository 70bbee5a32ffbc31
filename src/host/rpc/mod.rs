//! Typed requests to a daemon: each [`Rpc`] knows the type of its reply and its timeout. `twinadm` uses them on the
//! control socket, and a daemon for calls to its peer. This module builds requests and interprets replies, but does not
//! send them.
//!
//! A [`Verb`] is the command in a request. On the wire, any [`Reply`] can follow any verb. A typed request such as
//! [`status`] instead yields a `Status` or an [`RpcError`], so no caller handles a reply of another kind. A verb whose
//! reply is not `Done` has a row in `requests.rs`.

mod requests;
#[cfg(test)]
mod tests;

use std::time::Duration;

use twinblk_api::{Code, ErrorReport, Reply, Request, Verb};

pub use self::requests::*;

/// A request whose reply is an `R`.
#[must_use]
pub struct Rpc<R> {
    call: Request,
    time: Duration,
    extract: fn(Reply) -> Option<R>,
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// `false` if there was nothing to do.
    pub changed: bool,
    /// The result, for the user.
    pub message: String,
}

/// Why a request has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RpcError {
    /// The node has answered with an error.
    Refused(ErrorReport),
    /// No usable answer came. A command may or may not have taken effect.
    Unknown(Silence, ErrorReport),
}

/// Why no usable answer came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// The node could not be reached.
    Unreachable,
    /// It has accepted the request, and the time is over.
    TimedOut,
    /// The connection ended early, or the answer does not fit the request.
    Broken,
}

impl<R> Rpc<R> {
    fn new(verb: Verb, extract: fn(Reply) -> Option<R>) -> Self {
        Self {
            time: verb.work_time(),
            call: Request::new(verb, None),
            extract,
        }
    }

    /// How long the daemon may work on the request. The caller adds the time for the transport to its own timeout.
    pub fn time(&self) -> Duration {
        self.time
    }

    /// Replaces [`Self::time`] by the one that a user has given, if any.
    pub fn with_time(mut self, time: Option<Duration>) -> Self {
        self.time = time.unwrap_or(self.time);
        self
    }

    /// Tells the callee how long it may wait for a state, such as a connected peer.
    pub fn with_callee_timeout(mut self, timeout: Option<Duration>) -> Self {
        self.call.timeout_ms = timeout.map(millis);
        self
    }

    /// The request to send. With `node`, the daemon that receives it relays it to that node; otherwise it answers by
    /// itself.
    pub fn call(&self, node: Option<&str>) -> Request {
        let mut call = self.call.clone();
        call.node = node.map(str::to_owned);
        call
    }

    /// Reads the answer.
    ///
    /// # Errors
    /// If that is an error, or belongs to another request.
    pub fn read(&self, reply: Reply) -> Result<R, RpcError> {
        if let Reply::Error(report) = reply {
            return Err(report.into());
        }
        (self.extract)(reply)
            .ok_or_else(|| RpcError::garbled("the answer belongs to another kind of request"))
    }
}

impl RpcError {
    /// The error for an answer that cannot be read.
    pub fn garbled(why: impl Into<String>) -> Self {
        let what = "the daemon gave an unexpected answer";
        Self::Unknown(Silence::Broken, Code::BadRequest.error(what, why))
    }

    /// The error as users see it.
    pub fn report(&self) -> &ErrorReport {
        let (Self::Refused(report) | Self::Unknown(_, report)) = self;
        report
    }

    /// Whether the node has answered that it does not know the request, as one of the previous release may.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, Self::Refused(_)) && self.is(Code::BadRequest)
    }

    /// The error of a dry run, as users see it. A daemon that does not know the request is reported as too old.
    pub fn of_dry_run(self) -> ErrorReport {
        let why =
            "a daemon that would take part in it is too old for a dry run; nothing was changed";
        match self.is_unsupported() {
            true => Code::CannotCheck.error("cannot check this command", why),
            false => self.into(),
        }
    }

    /// Whether its report has this id.
    pub fn is(&self, id: Code) -> bool {
        self.report().id == id
    }
}

impl std::fmt::Display for RpcError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}", self.report().what, self.report().why)
    }
}

/// A daemon that relays a request reports the other node's silence as an ordinary error. So the error's id decides
/// whether it is a refusal or an unknown outcome.
impl From<ErrorReport> for RpcError {
    fn from(report: ErrorReport) -> Self {
        match report.id {
            Code::NodeUnreachable | Code::DaemonUnreachable => {
                Self::Unknown(Silence::Unreachable, report)
            }
            Code::DaemonGone => Self::Unknown(Silence::Broken, report),
            _ => Self::Refused(report),
        }
    }
}

impl From<RpcError> for ErrorReport {
    fn from(error: RpcError) -> Self {
        let (RpcError::Refused(report) | RpcError::Unknown(_, report)) = error;
        report
    }
}

impl From<Done> for Reply {
    fn from(Done { changed, message }: Done) -> Self {
        Self::Done { changed, message }
    }
}

/// A time in the unit of requests.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Whether a read or write on a socket has failed for its timeout.
pub fn is_timeout(error: &std::io::Error) -> bool {
    matches!(
        error.kind(),
        std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
    )
}
