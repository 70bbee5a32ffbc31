//! The functions with which `twinadm`'s commands send a request to the daemon. An [`Rpc<R>`] is a request together with
//! its timeout and the type `R` of its reply. It always goes to the control socket on this host; that daemon relays it
//! if it names another node.

use std::time::Duration;

use twinblk_api::{ErrorReport, Reply, Status};
use twinblk_host::rpc::{self, Rpc, RpcError, Silence};
use twinblk_host::wait::fixed;

use super::Conversation;
use crate::context::{Context, Failure};

impl From<RpcError> for Failure {
    fn from(error: RpcError) -> Self {
        ErrorReport::from(error).into()
    }
}

/// A request that has been sent.
pub(crate) struct Pending<R> {
    conversation: Conversation,
    request: Rpc<R>,
}

impl<R> Pending<R> {
    /// Sends `request`. If the socket is missing, waits up to `timeout` for a daemon that is starting.
    pub(crate) fn open(
        context: &Context,
        timeout: Duration,
        node: Option<&str>,
        request: Rpc<R>,
    ) -> Result<Self, ErrorReport> {
        let (time, call) = (request.time(), request.call(node));
        let conversation = Conversation::open(&context.run_dir, timeout, &call, time)?;
        // A request without any time limit of its own is one that the daemon answers at once.
        if time.is_zero() && call.timeout_ms.is_none() {
            conversation.shorten_timeout(context)?;
        }
        Ok(Self {
            conversation,
            request,
        })
    }

    /// Waits for the reply, and passes each new line of progress on.
    pub(crate) fn finish(mut self, progress: impl FnMut(&str)) -> Result<R, RpcError> {
        self.next_reply(progress)
    }

    /// Like [`Self::finish`], for a request with many replies.
    pub(crate) fn next_reply(&mut self, mut progress: impl FnMut(&str)) -> Result<R, RpcError> {
        let broken = |report| RpcError::Unknown(Silence::Broken, report);
        let mut last = None;
        loop {
            match self.conversation.next_reply().map_err(broken)? {
                Reply::Progress { message } if last.as_ref() == Some(&message) => {}
                Reply::Progress { message } => progress(last.insert(message)),
                reply => return self.request.read(reply),
            }
        }
    }
}

/// Sends a request to `node`, or to the daemon of this host.
pub(crate) fn begin<R>(
    context: &Context,
    node: Option<&str>,
    request: Rpc<R>,
) -> Result<Pending<R>, ErrorReport> {
    Pending::open(context, fixed::CONNECT, node, request)
}

/// Like [`begin`], but prints the progress, and returns the reply.
pub(crate) fn send<R>(
    context: &Context,
    node: Option<&str>,
    request: Rpc<R>,
) -> Result<R, RpcError> {
    begin(context, node, request)?.finish(|message| context.tell(message))
}

/// Like [`send`], to the node of `--node`.
pub(crate) fn query<R>(context: &Context, request: Rpc<R>) -> Result<R, RpcError> {
    query_within(context, fixed::CONNECT, request)
}

/// Like [`query`], but fails at once if no daemon runs.
pub(crate) fn query_if_running<R>(context: &Context, request: Rpc<R>) -> Result<R, RpcError> {
    query_within(context, Duration::ZERO, request)
}

/// The status, for commands that also work without a daemon.
pub(crate) fn status_if_running(context: &Context) -> Result<Status, RpcError> {
    query_if_running(context, rpc::status(None))
}

/// Like [`query`], but waits up to `timeout` for a missing socket.
pub(crate) fn query_within<R>(
    context: &Context,
    timeout: Duration,
    request: Rpc<R>,
) -> Result<R, RpcError> {
    Pending::open(context, timeout, context.node.as_deref(), request)?
        .finish(|message| context.tell(message))
}

/// Sends a request whose effect, such as the reservation of a volume, lasts until the returned connection is dropped.
pub(crate) fn hold(
    context: &Context,
    node: Option<&str>,
    request: Rpc<()>,
) -> Result<Conversation, ErrorReport> {
    let mut pending = begin(context, node, request)?;
    pending.request.read(pending.conversation.next_reply()?)?;
    Ok(pending.conversation)
}
